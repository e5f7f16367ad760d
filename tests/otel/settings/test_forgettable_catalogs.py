# SPDX-License-Identifier: Apache-2.0
"""A catalog with sensitive fields is rejected if only pyproject.toml lists it."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import pytest

from heliograph import catalog, otel
from heliograph.beam._catalogs import read
from heliograph.catalog._find import load_installed
from tests.support.exporting import run_script
from tests.support.processes import BIN, run_process

FERRY = """
catalog: ferry
version: 1.0.0
brief: A ferry
fields:
  captain: {type: string, brief: Name of the captain, sensitivity: sensitive}
events:
  ferry.left: {brief: A ferry left, metadata: [captain]}
"""
ENTRY = '[[tool.heliograph.catalogs]]\ncatalog = "ferry.yaml"\n'


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("ferry.yaml").write_text(FERRY)
    Path("pyproject.toml").write_text(ENTRY)


@pytest.fixture(params=["configure", "instrument"])
def start(request, telemetry):
    function = partial(otel.configure, "none") if request.param == "configure" else otel.instrument
    return partial(function, telemetry=telemetry)


def exports_ferry(bridge):
    with bridge:
        return "ferry.left" in bridge.catalog.events


@pytest.mark.security
def test_catalog_is_rejected_with_the_fixes_in_order(start, telemetry):
    with pytest.raises(otel.ConfigurationError, match=r"ferry\.yaml has sensitive") as raised:
        start()

    [fault] = raised.value.faults
    positions = [fault.fix.index(fix) for fix in ("python =", "load(", "HELIOGRAPH_CATALOGS")]
    assert positions == sorted(positions)
    assert "catalogs=" not in fault.fix
    assert telemetry.list_handlers() == []


def test_catalog_is_rejected_if_load_discovers_it(start):
    with pytest.raises(otel.ConfigurationError, match="ferry"):
        start(catalogs=catalog.load())


def test_catalog_is_rejected_if_it_protects_undeclared_events(start):
    with pytest.raises(otel.ConfigurationError, match="ferry"):
        start(catalogs="heliograph", undeclared="export")


def test_catalog_without_sensitive_fields_is_accepted(start):
    Path("ferry.yaml").write_text(FERRY.replace(", sensitivity: sensitive", ""))

    assert exports_ferry(start())


@pytest.mark.parametrize("output", ["python", "standalone"])
def test_catalog_with_a_generated_module_is_accepted(start, output):
    Path("pyproject.toml").write_text(f'{ENTRY}{output} = "ferry_events.py"\n')

    assert exports_ferry(start())


@pytest.mark.parametrize("name_or_path", ["ferry", "ferry.yaml"])
def test_catalog_that_the_code_loads_is_accepted(start, name_or_path):
    catalog.load(name_or_path)

    assert exports_ferry(start())


def test_catalog_in_the_environment_variable_is_accepted(start, monkeypatch):
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "ferry.yaml")

    assert exports_ferry(start())


def test_catalog_in_the_catalogs_argument_is_accepted(start):
    assert exports_ferry(start(catalogs=["ferry.yaml"], undeclared="export"))


def test_toolkits_own_project_is_accepted(start):
    Path("pyproject.toml").write_text(f'[project]\nname = "heliograph"\n{ENTRY}')

    assert exports_ferry(start())


def test_disabled_sdk_rejects_nothing(start, monkeypatch):
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")

    assert start().shutdown()


def test_exports_of_the_gateway_and_the_observer_start_in_the_project(start):
    catalog.load()  # as a built-in handler does

    assert not exports_ferry(start(catalogs=catalog.Catalog(load_installed())))
    assert exports_ferry(start(catalogs=read(["ferry.yaml"])))


SPAWNING = """
import multiprocessing
from heliograph import catalog, execute, otel

def depart():
    execute("ferry.left", {}, {"captain": "Ada"})

if __name__ == "__main__":
    PREPARE
    otel.configure(exit_timeout=120)
    child = multiprocessing.get_context("spawn").Process(target=depart)
    child.start()
    child.join()
"""


@pytest.mark.thorough
@pytest.mark.parametrize("prepare", ["catalog.load('ferry.yaml')", "import ferry_events"])
def test_spawned_child_inherits_the_exemption(prepare, collector):
    run_process(
        BIN / "heliograph", "catalog", "python", "ferry.yaml", "--output", "ferry_events.py"
    )
    Path("app.py").write_text(SPAWNING.replace("PREPARE", prepare))

    run_script(Path("app.py"), export_to=collector, cwd=Path.cwd())

    assert collector.log("ferry.left").attributes == {}


WITHOUT_AN_EXPORT = """
import flask

app = flask.Flask("ferry")
app.get("/")(lambda: "")
assert app.test_client().get("/").status_code == 200
"""


@pytest.mark.thorough
def test_collect_instruments_a_service_that_has_no_export():
    command = [BIN / "heliograph", "collect", "--", sys.executable, "-c", WITHOUT_AN_EXPORT]

    completed = run_process(*command, cwd=Path.cwd())

    assert completed.returncode == 0, completed.stderr
    assert "GET /" in completed.stdout
