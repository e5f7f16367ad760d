# SPDX-License-Identifier: Apache-2.0
"""A library whose instrumentation package is missing is reported once."""

from __future__ import annotations

import re
import sys
import sysconfig
from functools import partial
from importlib.metadata import distributions
from types import ModuleType

import pytest
from fastapi import FastAPI

from heliograph.apps.doctor import _examination as examination
from heliograph.otel._auto_instrumentation import missing_instrumentations
from heliograph.otel._auto_instrumentation.instrumentations import _instrument
from tests.otel.auto_instrumentation.stub_packages import (
    install_distribution,
    install_instrumentation,
    install_library,
)
from tests.support.exporting import run_script

SERVICE = """
import fastapi, requests, sqlalchemy  # all observed
import orders
from starlette.requests import Request
from heliograph import otel

bridge = otel.configure("none", auto_instrument=True)
bridge.flush()
import redis
bridge.flush()
bridge.flush()
"""


@pytest.mark.thorough
def test_missing_package_is_reported_once_if_its_library_is_used(tmp_path):
    (tmp_path / "orders.py").write_text("from celery import Celery")
    logged = run_script(SERVICE, cwd=tmp_path).stderr

    named = re.findall(r"pip install (.*) opentelemetry-sdk", logged)
    assert named == [
        "opentelemetry-instrumentation-celery",
        "opentelemetry-instrumentation-redis",
    ], logged


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("package", "named"), [("tillwork", True), ("opentelemetry-instrumentation-tillwork", False)]
)
def test_library_is_reported_if_its_instrumentation_lacks_a_package(tmp_path, package, named):
    about = tmp_path / "tillwork-1.0.dist-info"
    about.mkdir()
    (about / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 1.0\n")
    entry = "[opentelemetry_instrumentor]\ntillwork = tillwork:It\n"
    (about / "entry_points.txt").write_text(entry)
    (tmp_path / "tillwork.py").write_text("import drawer")
    program = "from heliograph import otel; otel.configure('none', auto_instrument=True)"
    logged = run_script(program, cwd=tmp_path).stderr

    text = "tillwork is not instrumented: No module named 'drawer'"
    assert (text in logged) == named, logged


@pytest.mark.thorough
def test_library_is_reported_if_it_lacks_what_its_instrumentation_imports(tmp_path):
    """Without the import hook, the instrumentation imports an extension that needs greenlet."""
    program = (
        "import sys; sys.modules['sqlalchemy.ext.asyncio'] = None\n"
        "from heliograph import otel; otel.configure('none', auto_instrument=True); "
        "import sqlalchemy"
    )
    logged = run_script(
        program,
        cwd=tmp_path,
        HELIOGRAPH_DISABLED_HOOKS="import_hook",
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="django",
    ).stderr

    assert "sqlalchemy is not instrumented: " in logged
    assert logged.count("is not instrumented") == 1, logged


@pytest.mark.medium
def test_installed_libraries_are_reported_unless_another_package_requires_them():
    found = dict(missing_instrumentations.missing_installed_packages())

    assert found["celery"] == "opentelemetry-instrumentation-celery"
    assert {"fastapi", "grpc", "requests", "sqlalchemy", "starlette", "urllib3"}.isdisjoint(found)


@pytest.mark.parametrize("disabled", ["celery", "*", "grpc,celery"])
def test_disabled_instrumentations_are_not_reported(monkeypatch, disabled):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", disabled)
    monkeypatch.setattr(missing_instrumentations, "_imported_libraries", lambda: {"celery"})
    monkeypatch.setattr(missing_instrumentations._findings, "module_count", 0)
    monkeypatch.setattr(missing_instrumentations._findings, "missing", {})
    assert missing_instrumentations.missing_packages() == []


@pytest.mark.medium
def test_driver_imported_by_django_counts_as_used(monkeypatch):
    backend, driver = type(sys)("django.db.backends.own"), type(sys)("psycopg")
    backend.Database = driver
    monkeypatch.setitem(sys.modules, backend.__name__, backend)
    assert "psycopg" in missing_instrumentations._imported_libraries()


@pytest.mark.medium
def test_installed_web_service_counts_as_the_application(monkeypatch):
    """`heliograph collect -- mlflow server` serves one that knows nothing of heliograph."""
    service = type(sys)("installed_service.server")
    service.__file__ = f"{sysconfig.get_path('purelib')}/installed_service/server.py"
    service.remoulade = type(sys)("remoulade")
    monkeypatch.setitem(sys.modules, service.__name__, service)
    assert "remoulade" not in missing_instrumentations._imported_libraries()

    service.app = FastAPI()
    assert "remoulade" in missing_instrumentations._imported_libraries()


def test_version_conflict_is_reported_once_the_library_is_used(monkeypatch, caplog):
    class Old:
        is_instrumented_by_opentelemetry = False

        def instrumentation_dependencies(self):
            return ["sqlalchemy < 1"]

    package = "opentelemetry-instrumentation-sqlalchemy"
    monkeypatch.setattr(missing_instrumentations._findings, "missing", {})
    _instrument("sqlalchemy", package, Old(), [], transport_spans=False)
    for imported in (set(), {"sqlalchemy"}, {"sqlalchemy", "redis"}):
        monkeypatch.setattr(missing_instrumentations, "_imported_libraries", imported.copy)
        monkeypatch.setattr(missing_instrumentations._findings, "module_count", 0)
        missing_instrumentations.missing_packages()
        assert len(caplog.messages) == bool(imported)

    assert "needs sqlalchemy < 1, not sqlalchemy 2" in caplog.text
    packages = caplog.messages[0].partition("pip install --upgrade ")[2]
    assert {"opentelemetry-sdk", package} <= set(packages.split())
    assert "heliograph" not in packages


def test_imported_class_with_a_metaclass_counts_as_its_package():
    class Intercepting(type):
        def __getattribute__(cls, name):
            raise AssertionError(f"the scan has read {name}")

    module = ModuleType("orders")
    module.Redis = Intercepting("Redis", (), {"__module__": "redis.client"})

    assert missing_instrumentations._imported_packages(module) == {"redis"}


@pytest.mark.medium
def test_package_in_another_site_directory_is_not_the_application(monkeypatch):
    library = type(sys)("user_library")
    library.__file__ = "/home/ada/.local/lib/python3/site-packages/user_library.py"
    library.pymssql = type(sys)("pymssql")
    monkeypatch.setitem(sys.modules, library.__name__, library)
    assert "pymssql" not in missing_instrumentations._imported_libraries()


@pytest.mark.parametrize("is_connector_imported", [True, False])
def test_mysql_connector_is_recognized_by_its_namespace_package(is_connector_imported):
    application = ModuleType("shop")
    application.mysql = ModuleType("mysql")
    if is_connector_imported:
        application.mysql.connector = ModuleType("mysql.connector")

    packages = missing_instrumentations._imported_packages(application)

    assert ("mysql.connector" in packages) == is_connector_imported


def warnings_after(imports, directory, **variables):
    """Return what a service with these imports logs."""
    configure = "from heliograph import otel; otel.configure('none', auto_instrument=True).flush()"
    return run_script(f"{imports}\n{configure}", cwd=directory, **variables).stderr


@pytest.mark.thorough
@pytest.mark.parametrize(("library", "package"), [("openai", "genai-openai"), ("httpx2", "httpx")])
def test_advice_names_the_current_package(tmp_path, library, package):
    install_library(tmp_path, library)

    logged = warnings_after(f"import {library}", tmp_path)

    assert f"opentelemetry-instrumentation-{package}" in logged.split()


@pytest.mark.thorough
def test_library_name_disables_the_advice(tmp_path):
    install_library(tmp_path, "openai")

    logged = warnings_after(
        "import openai", tmp_path, OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="openai"
    )

    assert "openai" not in logged


@pytest.mark.thorough
@pytest.mark.parametrize("module", ["genai.openai", "other_maker"])
def test_any_entry_point_with_the_name_of_a_library_instruments_it(tmp_path, module):
    install_library(tmp_path, "openai")
    install_instrumentation(tmp_path, module, "openai")

    assert "openai" not in warnings_after("import openai", tmp_path)


@pytest.mark.thorough
def test_version_conflict_of_another_makers_package_is_reported(tmp_path):
    install_library(tmp_path, "openai")
    install_instrumentation(tmp_path, "other_maker", "openai", dependencies=["openai < 1"])

    logged = warnings_after("import openai", tmp_path)

    assert logged.count("openai is not instrumented") == 1, logged
    assert "opentelemetry-instrumentation-other-maker" in logged


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("module", "is_reported"), [("applications", True), ("middleware.opentelemetry", False)]
)
def test_starlette_is_reported_unless_its_own_middleware_is_imported(tmp_path, module, is_reported):
    pytest.importorskip(f"starlette.{module}")

    logged = warnings_after(f"import starlette.{module}", tmp_path)

    assert ("opentelemetry-instrumentation-starlette" in logged) == is_reported, logged


@pytest.fixture
def diagnose(tmp_path, monkeypatch):
    """A function that returns the doctor's findings by library, for `tmp_path` only."""
    monkeypatch.syspath_prepend(tmp_path)
    installed = partial(distributions, path=[str(tmp_path)])
    monkeypatch.setattr(missing_instrumentations, "distributions", installed)
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "*")  # loading them is slow
    return lambda: {finding.subject: finding for finding in examination._check_libraries()}


@pytest.mark.parametrize(
    ("requirements", "is_reported"),
    [
        pytest.param({"shop": ["heliograph[otel]>=0.7", "pika"]}, True, id="application"),
        pytest.param({"shop": ["Heliograph @ file:///src", "pika>=1"]}, True, id="from a URL"),
        pytest.param({"shop": ["heliograph", "pika"], "plugin": ["pika"]}, True, id="both"),
        pytest.param({"shop": ["heliograph", "plugin"], "plugin": ["pika"]}, False, id="indirect"),
        pytest.param({"plugin": ["heliograph; extra == 'otel'", "pika"]}, False, id="optional"),
    ],
)
def test_doctor_reports_the_requirements_of_an_installed_application(
    tmp_path, diagnose, requirements, is_reported
):
    install_library(tmp_path, "pika")
    for name, requires in requirements.items():
        install_distribution(tmp_path, name, requires)

    assert ("pika" in diagnose()) == is_reported


def test_doctor_accepts_any_entry_point_with_the_name_of_a_library(tmp_path, diagnose):
    install_library(tmp_path, "openai")
    install_library(tmp_path, "pika")
    install_instrumentation(tmp_path, "other_maker", "openai")

    assert set(diagnose()) == {"pika"}


def test_doctor_names_starlettes_middleware_as_an_exception(tmp_path, diagnose, monkeypatch):
    monkeypatch.delitem(sys.modules, "starlette.middleware.opentelemetry", raising=False)
    (install_distribution(tmp_path, "starlette") / "top_level.txt").write_text("starlette")

    assert "OpenTelemetryMiddleware" in diagnose()["starlette"].text
