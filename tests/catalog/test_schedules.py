# SPDX-License-Identifier: Apache-2.0
"""A span's `schedule`: its validation, its outputs, and modules that embed it."""

import io
import subprocess
import zipfile

import pytest
import yaml

from heliograph.catalog import CatalogError
from heliograph.catalog.checks.diff import diff
from heliograph.catalog.embedded_catalog import serialize_embedded
from heliograph.catalog.loading.loader import load_module_data, load_text
from heliograph.catalog.outputs import alerts, grafana, markdown, python, standalone, vmui, weaver
from tests.released.releases import RECORDS_DIR, ROOT, Release
from tests.support.exporting import run_script

CATALOG = """
catalog: mill
version: 1.0.0
brief: Jobs
fields:
  task: {type: string, brief: Task, values: [dump, mail]}
  owner: {type: string, brief: Owner, sensitivity: sensitive}
spans:
  mill.job: {brief: A job, metadata: [task, "owner?"], schedule: SCHEDULE}
metrics:
  mill.jobs: {brief: Jobs, instrument: counter, event: mill.job}
"""
NAMED = "[{keep: {task: dump}, every: 1d, retired: {job: old}, labels: {team: a}}]"


def load(schedule):
    return load_text(CATALOG.replace("SCHEDULE", schedule))


@pytest.mark.parametrize(("every", "grace"), [("5m", "5m"), ("6h", "36m"), ("31d", "120m")])
def test_default_grace(every, grace):
    assert load(f"{{every: {every}}}").spans["mill.job"].schedules[0].grace == grace


@pytest.mark.parametrize(
    ("schedule", "message"),
    [
        ("{every: 10s}", "too short"),
        ("{grace: 1h}", "every"),
        ("{every: '0 2 * * *'}", "duration"),
        ("1d", "expected"),
        ("{every: 1d, keep: {owner: ada}}", "can't name a job"),
        ("{every: 1d, keep: {task: dunp}}", "dunp"),
        ("{every: 1d, labels: {job: a}}", "reserved"),
        ("{every: 1d, retired: {host: a}}", "host"),
        ("[{every: 1d}, {every: 2d}]", "two schedules"),
        ("[{every: 1d}, {every: 2d, keep: {task: dump}}]", "different fields"),
    ],
)
def test_invalid_schedule(schedule, message):
    with pytest.raises(CatalogError, match=message):
        load(schedule)


@pytest.mark.parametrize("generator", [alerts, grafana, markdown, python, standalone, vmui, weaver])
def test_every_output_is_generated(generator):
    assert generator.render(load(NAMED))


def test_embedded_catalog_has_the_same_rules():
    document = load(NAMED)
    embedded = load_module_data(serialize_embedded(document))

    assert alerts.render(embedded) == alerts.render(document)
    assert len(yaml.safe_load(alerts.render(document))["groups"][0]["rules"]) == 5
    assert not diff(document, embedded).changes


EXPORT_SCRIPT = """
import sys, mill
from heliograph import otel

assert otel.__file__.startswith(sys.argv[1])
with otel.configure(exit_timeout=60), mill.JOB(task="dump"):
    pass
"""


@pytest.mark.slow
@pytest.mark.parametrize("generator", [python, standalone])
@pytest.mark.parametrize("version", ["0.4.0", "0.5.0", None])
def test_release_exports_a_module_with_a_schedule(generator, version, collector, tmp_path):
    source = ROOT / "src"
    if version:
        commit = Release(RECORDS_DIR / version).commit
        command = ["git", "archive", "--format=zip", commit, "src", "catalogs"]
        with zipfile.ZipFile(io.BytesIO(subprocess.check_output(command, cwd=ROOT))) as files:
            files.extractall(tmp_path)
        source = tmp_path / "src"
    (tmp_path / "mill.py").write_text(generator.render(load(NAMED)))

    run_script(
        EXPORT_SCRIPT, str(source), export_to=collector, cwd=tmp_path, PYTHONPATH=str(source)
    )

    assert [point.value for point in collector.metric("mill.jobs").points] == [1]
    if not version:
        assert collector.metric("mill.job.last_end").points[0].value > 1e9
