# SPDX-License-Identifier: Apache-2.0
"""The Dask driver of the engines guide, on real clusters.

Only the environment of `.ci/engines` has Dask, so this file is named to escape collection.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.docs.engines_guide import assert_job_is_complete, assert_nothing_private, write_files
from tests.docs.loopback import fail_unless_loopback_only
from tests.support.exporting import run_script
from tests.support.ports import free_port
from tests.support.processes import clean_environment

pytestmark = pytest.mark.slow

FAILING_TASK = """
def load(number):
    raise LookupError("no such partition")
"""


@pytest.fixture(autouse=True)
def require_loopback_only():
    """Dask finds its own address by routing to a public one, so it must have no route."""
    fail_unless_loopback_only(".ci/engines")


@pytest.fixture
def project(tmp_path):
    write_files(tmp_path / "project")
    return tmp_path / "project"


@contextmanager
def dask_process(*arguments, cwd, collector):
    """Run a `dask` command, and then kill it with its children, so that none can flush at exit."""
    environment = clean_environment(
        OTEL_EXPORTER_OTLP_ENDPOINT=collector.http, PYTHONWARNINGS="", PYTHONDONTWRITEBYTECODE=""
    )
    command = [sys.executable, "-m", "dask", *arguments, "--host=127.0.0.1", "--no-dashboard"]
    with subprocess.Popen(command, cwd=cwd, env=environment, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def separate_cluster(directory, collector):
    """Yield the address of a cluster whose two workers can't import the project's files."""
    directory.mkdir()
    port = free_port()
    address = f"tcp://127.0.0.1:{port}"
    with (
        dask_process("scheduler", f"--port={port}", cwd=directory, collector=collector),
        dask_process("worker", address, "--nworkers=2", cwd=directory, collector=collector),
    ):
        yield address


def test_local_cluster_exports_the_whole_job(project, collector):
    run_script(Path("on_dask.py"), cwd=project, export_to=collector)

    assert_job_is_complete(collector)


def test_killed_workers_have_exported_the_whole_job(project, collector, tmp_path):
    with separate_cluster(tmp_path / "cluster", collector) as address:
        run_script(
            Path("on_dask.py"), cwd=project, export_to=collector, DASK_SCHEDULER_ADDRESS=address
        )

    assert_job_is_complete(collector)


def test_log_of_a_failed_task_has_no_sensitive_field(project, collector):
    """Dask logs the `repr` of a task that has failed, and the task holds the bound fields."""
    (project / "tasks.py").write_text(FAILING_TASK, "utf-8")

    run_script(Path("on_dask.py"), cwd=project, export_to=collector, exit_code=1)

    assert any("no such partition" in str(log.body) for log in collector.logs)
    assert_nothing_private(collector)
