# SPDX-License-Identifier: Apache-2.0
"""The parts of the engines guide that need no engine. For Dask, see `dask_recipe.py`."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.docs.engines_guide import assert_job_is_complete, write_files
from tests.docs.page_runner import CODE_BLOCK, PageRunner
from tests.support.exporting import run_script
from tests.support.processes import EXAMPLES, REPOSITORY

PAGE = (REPOSITORY / "examples/engines/README.md").read_text("utf-8")


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    directory = tmp_path_factory.mktemp("etl")
    write_files(directory)
    return directory


@pytest.mark.thorough
def test_airflow_catalog_generates_the_module_that_the_dag_imports(tmp_path):
    blocks = dict(CODE_BLOCK.findall(PAGE.partition("## Airflow")[2]))

    with PageRunner(tmp_path) as reader:
        reader.write("billing.yaml", blocks["yaml"])
        reader.run_console_block(blocks["console"])
        reader.run_command("cd dags && python -c 'from billing_events import RUN'")

    assert "from billing_events import RUN\n" in blocks["python"]
    compile(blocks["python"], "billing.py", "exec")


def test_page_shows_the_pool_driver_of_the_example():
    shown = PAGE.split("# on_pool.py\n")[1].partition("```")[0]

    assert (EXAMPLES / "engines/on_pool.py").read_text("utf-8").endswith(shown)


@pytest.mark.slow
@pytest.mark.parametrize("start_method", ["fork", "forkserver", "spawn"])
def test_process_pool_exports_the_whole_job(start_method, project, collector, tmp_path):
    shutil.copytree(project, tmp_path, dirs_exist_ok=True)
    driver = tmp_path / "on_pool.py"
    selection = (
        f"import multiprocessing\nmultiprocessing.set_start_method({start_method!r}, True)\n"
    )
    driver.write_text(selection + driver.read_text("utf-8"), "utf-8")

    run_script(driver, cwd=tmp_path, export_to=collector)

    assert_job_is_complete(collector)


@pytest.mark.slow
def test_joblib_exports_the_whole_job(project, collector):
    pytest.importorskip("joblib")

    run_script(Path("on_joblib.py"), cwd=project, export_to=collector)

    assert_job_is_complete(collector)


@pytest.mark.thorough
def test_job_environment_has_no_credentials(project, collector):
    completed = run_script(
        "import telemetry; print(telemetry.JOB_ENVIRONMENT)",
        cwd=project,
        export_to=collector.http.replace("//", "//etl:password@"),
        OTEL_EXPORTER_OTLP_HEADERS="api-key=first",
        OTEL_EXPORTER_OTLP_TRACES_HEADERS="api-key=second",
        OTEL_RESOURCE_ATTRIBUTES="team=data",
    )

    assert completed.stdout == "{'OTEL_RESOURCE_ATTRIBUTES': 'team=data'}\n"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "variables", [{"OTEL_SDK_DISABLED": "true"}, {"OTEL_LOGS_EXPORTER": "none"}], ids=str
)
def test_task_runs_while_logs_are_turned_off(variables, project, collector):
    script = "import tasks, telemetry; telemetry.TracedTask(tasks.load)(7)"

    completed = run_script(script, cwd=project, export_to=collector, **variables)

    assert "No consent" in completed.stderr
    assert collector.logs == []
