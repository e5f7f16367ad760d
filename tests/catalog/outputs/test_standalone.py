# SPDX-License-Identifier: Apache-2.0
"""Standalone modules fit into any library. What they do, `tests/otel/test_standalone.py` tests."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from heliograph.catalog.errors import CatalogError
from heliograph.catalog.loading.loader import load_document as load_one
from heliograph.catalog.loading.loader import load_text
from heliograph.catalog.loading.module_data import load_module_data
from heliograph.catalog.new import starter
from heliograph.catalog.outputs import standalone
from tests.support.processes import REPOSITORY, run_process

EVERYTHING = (REPOSITORY / "tests/data/everything.yaml").read_text("utf-8")

USE = """
from typing import Literal

from everything import EVERYTHING, OLDER, QUIET, REST, WORK, WORKED


def right(host: str) -> None:
    with WORK(host=host, flag=True, level=1) as work:
        work.measurements["number"] = 2.5
        work.metadata["colour"] = "red"
    with WORK(host=host, flag=True, level=None) as work:
        work.measurements = {"number": None}
    with REST():
        pass
    if QUIET.handlers:
        QUIET.execute({})


@REST
def rest(hours: int) -> int:
    return hours


hours: Literal["no number"] = rest(8)  # WRONG: it returns an int


def wrong(host: str) -> None:
    with WORK(host=host):  # WRONG: flag is missing
        pass
    with WORK(host=None, flag=True):  # WRONG: the host is required
        pass
    with WORK(host=host, flag=True) as work:
        work.measurements["numbr"] = 1  # WRONG: no such measurement
        work.metadata["colour"] = "pink"  # WRONG: no such colour
    EVERYTHING.execute({"number": "1"})  # WRONG: text for a number
    OLDER.execute({"number": "1"})  # WRONG: likewise, by its old name
    with WORKED(host=host):  # WRONG: flag is missing
        pass


@WORK  # WRONG: needs a host
def work() -> None: ...
"""


def run(folder: Path, *command: str | Path) -> str:
    done = run_process(sys.executable, *command, cwd=folder)
    return f"{done.stdout}{done.stderr}exit {done.returncode}"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A stranger's project that has the module."""
    found = tmp_path_factory.mktemp("project")
    text = standalone.render(load_text(EVERYTHING), licence="MIT")
    (found / "everything.py").write_text(text, "utf-8")
    (found / "use.py").write_text(USE.lstrip(), "utf-8")
    settings = '{"typeCheckingMode": "strict", "pythonVersion": "3.10"}'
    (found / "pyrightconfig.json").write_text(settings)
    return found


def test_module_has_only_the_library_license(folder: Path) -> None:
    text = (folder / "everything.py").read_text("utf-8")

    assert text.startswith('# SPDX-License-Identifier: MIT\nr"""Everything: ')
    assert text.count("SPDX") == 1
    assert "Apache" not in text


@pytest.mark.medium
@pytest.mark.parametrize("length", ["79", "88", "120"])
def test_a_linter_and_a_formatter_leave_it_alone(folder: Path, length: str) -> None:
    options = ("--isolated", "--no-cache", "--config", f"line-length={length}")

    assert run(folder, "-m", "ruff", "format", "--check", *options, "everything.py").endswith(
        "exit 0"
    )
    assert run(folder, "-m", "ruff", "check", *options, "everything.py").endswith("exit 0")


def test_black_has_nothing_to_add_either(folder: Path) -> None:
    """It wants an empty line below the docstring, also where formatting is off."""
    assert '"""\n\n# fmt: off\n' in (folder / "everything.py").read_text("utf-8")


def test_module_lines_fit_in_88_columns() -> None:
    text = standalone.render(load_text(starter.render("shop")))

    assert [line for line in text.splitlines() if len(line) > 88] == []


def test_module_imports_only_the_standard_library(folder: Path) -> None:
    code = (
        "import sys; sys.path.insert(0, ''); import everything; "
        "print(sorted({name.partition('.')[0] for name in sys.modules} - sys.stdlib_module_names))"
    )

    assert run(folder, "-I", "-S", "-c", code) == "['__main__', 'everything']\nexit 0"


@pytest.mark.slow
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_type_checkers_know_what_is_wrong_with_its_uses(folder: Path, checker: str) -> None:
    command = ["mypy", "--strict", "--python-version", "3.10", "--cache-dir", "cache"]
    files = ["everything.py", "use.py"]
    if checker == "pyright":
        command = ["pyright", "--pythonpath", sys.executable]

    found = run(folder, "-m", *command, *files)

    wrong = {number for number, line in enumerate(USE.lstrip().splitlines(), 1) if "WRONG" in line}
    lines = [line for line in found.splitlines() if " error: " in line or " - error: " in line]
    assert {int(line.split("use.py:")[1].split(":")[0]) for line in lines} == wrong, found


def test_heliograph_makes_the_same_catalog_of_its_data() -> None:
    data = {}
    exec(standalone.render(load_text(EVERYTHING)), data)
    again = load_module_data(data["_CATALOG"])
    data_again = {}
    exec(standalone.render(again), data_again)

    assert data_again["_CATALOG"] == data["_CATALOG"]


JOBS = """
catalog: jobs
version: 1.0.0
brief: Jobs
fields:
  depth: {type: int, brief: Jobs that wait}
  tenant: {type: string, brief: Tenant, context: local}
  done: {key: count, type: int, brief: Steps that were done}
  left: {key: count, type: int, brief: Steps that are left}
spans:
  jobs.run: {brief: A job runs, start: {measurements: [depth]}}
"""


@pytest.mark.parametrize(
    ("metric", "said"),
    [
        ("sum, event: jobs.run.start, measurement: depth", "'depth' of 'jobs.run.start'.*`stop`"),
        ("sum, event: jobs.run.stop, measurement: monotonic_time", "'monotonic_time'.*`duration`"),
        ("counter, event: jobs.run.exception, drop: {kind: cancelled}", "'kind' of .*error.type"),
        ("counter, event: jobs.run.stop, tags: [tenant]", "'tenant' of .*pass it in the call"),
    ],
)
def test_render_rejects_a_metric_without_values(metric: str, said: str) -> None:
    document = load_text(f"{JOBS}metrics:\n  jobs.all: {{brief: All, instrument: {metric}}}")

    with pytest.raises(ValueError, match=f"metric 'jobs.all' needs {said}"):
        standalone.render(document)


def test_render_rejects_a_catalog_with_unloadable_module_data() -> None:
    stages = "stop: {measurements: [done]}, exception: {measurements: [left]}"
    document = load_text(f"{JOBS}  jobs.end: {{brief: A job ends, {stages}}}")

    with pytest.raises(CatalogError, match=r"module jobs.*count"):
        standalone.render(document)


def test_module_omits_fields_sensitive_in_a_shared_catalog(tmp_path: Path) -> None:
    field = "type: string, brief: Name, attribute: buyer.name"
    (tmp_path / "common.yaml").write_text(
        "{catalog: common, version: 1.0.0, brief: Shared,"
        f" fields: {{customer: {{{field}, sensitivity: sensitive}}}}}}"
    )
    source = (
        "{catalog: shop, version: 1.0.0, brief: Shop,"
        f" fields: {{from: common.yaml, buyer: {{{field}}}}},"
        " events: {shop.sold: {brief: Sold, metadata: [buyer]}}}"
    )
    (tmp_path / "shop.yaml").write_text(source)

    assert "buyer.name" not in standalone.render(load_one(str(tmp_path / "shop.yaml")))


def test_renamed_events_keep_their_old_names() -> None:
    made = {}
    exec(standalone.render(load_text(EVERYTHING)), made)

    assert made["OLDER"] is made["EVERYTHING"]
    assert made["WORKED"] is made["WORK"]


def test_a_catalog_without_events_makes_a_module() -> None:
    text = standalone.render(load_text("{catalog: shop, version: 1.0.0, brief: None yet}"))

    exec(text, {})
    assert "TYPE_CHECKING" not in text


def test_url_redaction_is_generated_only_for_a_url_attribute() -> None:
    catalog = (
        "{catalog: shop, version: 1.0.0, brief: A shop, events: {shop.got: {brief: A, metadata: "
        "[url]}}, fields: {url: {type: string, brief: A URL, attribute: %s}}}"
    )
    text = standalone.render(load_text(catalog % "url.full"))

    assert "def redact_url(" in text
    assert [line for line in text.splitlines() if len(line) > 88] == []
    assert "redact" not in standalone.render(load_text(catalog % "shop.url"))


ONE_SPAN = """
catalog: tinydb
version: 4.9.0
brief: A document database in one file
fields:
  system: {type: string, brief: System, attribute: db.system.name, values: [tinydb]}
  operation: {type: string, brief: Operation, attribute: db.operation.name}
  table: {type: string, brief: Table, attribute: db.collection.name}
  rows: {type: int, unit: "{row}", brief: Rows, attribute: db.response.returned_rows}
spans:
  tinydb.operation:
    brief: An operation on a table
    kind: client
    span_name: "{operation} {table}"
    metadata: [system, operation, table]
    stop: {measurements: [rows]}
metrics:
  db.client.operation.duration:
    brief: Duration of database client operations.
    instrument: histogram
    event: [tinydb.operation.stop, tinydb.operation.exception]
    measurement: duration
    unit: s
    tags: [system, operation, table, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10]
"""


def test_module_for_one_span_and_one_histogram_is_small() -> None:
    text = standalone.render(load_text(ONE_SPAN), licence="MIT")

    assert len(text.splitlines()) <= 370


def test_module_uses_no_threads_frames_or_provider_variables(folder: Path) -> None:
    text = (folder / "everything.py").read_text("utf-8")

    assert re.findall(r"_thread|threading|_getframe|_internal|_[A-Z]+_PROVIDER", text) == []


@pytest.mark.medium
def test_modules_with_few_features_have_no_undefined_or_unused_names(tmp_path: Path) -> None:
    fields = """{
      text: {type: string, brief: A}, result: {type: result, brief: A},
      url: {type: string, brief: A, attribute: url.full}, sizes: {type: "int[]", brief: A},
      status: {type: int, brief: A, attribute: http.response.status_code},
      share: {type: float, brief: A}, extra: {type: any, brief: A}}"""
    metric = ", metrics: {a.m: {brief: A, instrument: %s}}"
    span = "spans: {a.b: {brief: A, metadata: [text]}}"
    bodies = [
        *(
            f"{section}: {{a.b: {{brief: A, metadata: [{field}]}}}}"
            for section in ("events", "spans")
            for field in ("", "text", "result", "url", "sizes", "status", "share", "extra")
        ),
        "spans: {a.b: {brief: A, expected: [KeyError], span_name: '{text}', metadata: [text]}}",
        "events: {a.b: {brief: A, metadata: [result]}}" + metric % "counter, event: a.b",
        span + metric % "counter, event: a.b.start, keep: {text: x}",
        span + metric % "sum, event: a.b, measurement: under_way",
    ]
    for number, body in enumerate(bodies):
        catalog = f"{{catalog: a, version: 1.0.0, brief: A, fields: {fields}, {body}}}"
        text = standalone.render(load_text(catalog))
        assert max(map(len, text.splitlines())) <= 88
        (tmp_path / f"module_{number}.py").write_text(text, "utf-8")

    options = ("--isolated", "--no-cache", "--ignore-noqa", "--select", "F")
    found = run(tmp_path, "-m", "ruff", "check", *options)
    assert found.endswith("exit 0"), found
