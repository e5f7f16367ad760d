# SPDX-License-Identifier: Apache-2.0
"""`auto_instrument=True` instruments a library when the application imports it, and no earlier."""

from __future__ import annotations

import pytest

from tests.otel.auto_instrumentation.stub_packages import install_instrumentation, install_library
from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

CONFIGURE = """
import sys
from heliograph import otel
otel.configure(auto_instrument=True, signals=["traces"], exit_timeout=120)
"""

IMPORTED_LATER = """
libraries = {"django", "fastapi", "flask", "grpc", "requests", "sqlalchemy", "sqlite3"}
assert libraries.isdisjoint(sys.modules), libraries.intersection(sys.modules)

from sqlite3 import connect
connect(":memory:").execute("SELECT 1")

import opentelemetry.instrumentation.flask  # this is what first imports Flask
from flask import Flask
app = Flask("shop")
app.get("/orders")(lambda: "none")
app.test_client().get("/orders")
"""


def test_libraries_are_instrumented_on_import(collector):
    run_script(CONFIGURE + IMPORTED_LATER, export_to=collector)

    assert sorted(span.name for span in collector.spans) == ["GET /orders", "SELECT"]


SQLALCHEMY = """
import sqlalchemy
with sqlalchemy.create_engine("sqlite://").connect() as connection:
    connection.execute(sqlalchemy.text("SELECT 1"))
assert "sqlalchemy.orm" not in sys.modules

import wrapt
from sqlalchemy.ext import asyncio
assert isinstance(asyncio.create_async_engine, wrapt.FunctionWrapper)

from opentelemetry.instrumentation.sqlalchemy import SQLAlchemyInstrumentor
SQLAlchemyInstrumentor().uninstrument()
assert not isinstance(asyncio.create_async_engine, wrapt.FunctionWrapper)
"""


def test_sqlalchemy_asyncio_extension_is_only_instrumented_on_import(collector):
    run_script(CONFIGURE + SQLALCHEMY, export_to=collector)

    assert any(span.name.startswith("SELECT") for span in collector.spans)


SETTINGS = """
from django.http import HttpResponse
from django.urls import path
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "key", __name__, ["*"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
urlpatterns = [path("orders", lambda request: HttpResponse())]
"""

DJANGO = """
import os, wsgiref.util
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
os.environ["DJANGO_SETTINGS_MODULE"] = "shop_settings"

query = "from django.db import connection; connection.cursor().execute('VACUUM')"
execute_from_command_line(["manage.py", "shell", "-c", query])

request = {"PATH_INFO": "/orders", "SCRIPT_NAME": ""}
wsgiref.util.setup_testing_defaults(request)
get_wsgi_application()(request, lambda *_: None).close()
"""


def test_django_may_get_its_settings_after_configure(collector, tmp_path):
    (tmp_path / "shop_settings.py").write_text(SETTINGS, encoding="utf-8")

    run_script(f"{CONFIGURE}sys.path.append({str(tmp_path)!r}){DJANGO}", export_to=collector)

    names = [span.name for span in collector.spans]
    assert (names.count("VACUUM"), names.count("GET orders")) == (1, 1), names


def test_disabled_import_hook_instruments_immediately(collector):
    check = "assert hasattr(sys.modules['sqlite3'].connect, '__wrapped__')"
    run_script(
        CONFIGURE + check,
        export_to=collector,
        HELIOGRAPH_DISABLED_HOOKS="import_hook",
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="django,fastapi,flask,sqlalchemy",
    )


WITHOUT_IMPORT_HOOK = """
import logging.handlers, sys
sys.path.append({directory!r})
log = logging.handlers.BufferingHandler(100)
logging.getLogger("heliograph.otel").addHandler(log)
{configure}
assert any("DJANGO_SETTINGS_MODULE" in each.getMessage() for each in log.buffer) == {warns}
"""


@pytest.mark.parametrize(("settings", "requests"), [("", 0), ("shop_settings", 1)])
def test_django_keeps_its_settings_without_the_import_hook(collector, tmp_path, settings, requests):
    (tmp_path / "shop_settings.py").write_text(SETTINGS, encoding="utf-8")
    script = WITHOUT_IMPORT_HOOK.format(
        directory=str(tmp_path), configure=CONFIGURE, warns=not settings
    )

    run_script(
        script + DJANGO,
        export_to=collector,
        HELIOGRAPH_DISABLED_HOOKS="import_hook",
        DJANGO_SETTINGS_MODULE=settings,
    )

    names = [span.name for span in collector.spans]
    assert (names.count("VACUUM"), names.count("GET orders")) == (1, requests), names


EXISTING = """
import importlib.util, sys
from sqlite3 import connect
spec = importlib.util.find_spec("this")
spec.loader = importlib.util.LazyLoader(spec.loader)
sys.modules["this"] = lazy = importlib.util.module_from_spec(spec)
spec.loader.exec_module(lazy)
"""


@pytest.mark.parametrize(("disabled", "expected"), [("", ["SELECT"]), ("existing_objects", [])])
def test_imported_functions_are_rebound_without_loading_lazy_modules(collector, disabled, expected):
    check = "assert type(lazy) is not type(sys); connect(':memory:').execute('SELECT 1')"

    run_script(
        EXISTING + CONFIGURE + check, export_to=collector, HELIOGRAPH_DISABLED_HOOKS=disabled
    )

    assert [span.name for span in collector.spans] == expected


def configure_and_import(directory, library):
    """Return the entry points that `configure` enables, and those that the import then enables."""
    script = f"""
from heliograph import otel
otel.configure("none", auto_instrument=True)
print("---")
import {library}
"""
    before, _, after = run_script(script, cwd=directory).stdout.partition("---")
    return sorted(before.split()), sorted(after.split())


@pytest.mark.parametrize("library", ["httpx2", "httpx99"])
def test_second_entry_point_of_a_package_is_enabled_by_its_own_library(tmp_path, library):
    install_library(tmp_path, library)
    install_instrumentation(tmp_path, "httpx", "httpx", library)

    before, after = configure_and_import(tmp_path, library)

    assert before == []
    assert library in after


@pytest.mark.parametrize(
    ("module", "name", "library"),
    [
        ("aiohttp_server", "aiohttp-server", "aiohttp"),
        ("genai.openai", "openai", "openai"),
        ("kafka", "kafka", "kafka"),
        ("mysqlclient", "mysqlclient", "MySQLdb"),
        ("openai_v2", "openai", "openai"),
        ("tortoiseorm", "tortoiseorm", "tortoise"),
    ],
)
def test_instrumentation_is_deferred_until_its_library_is_imported(tmp_path, module, name, library):
    install_library(tmp_path, library)
    install_instrumentation(tmp_path, module, name)

    assert configure_and_import(tmp_path, library) == ([], [name])


def test_entry_points_with_the_same_name_are_all_enabled(tmp_path):
    install_library(tmp_path, "openai")
    install_instrumentation(tmp_path, "openai_v2", "openai")
    install_instrumentation(tmp_path, "genai.openai", "openai")

    assert configure_and_import(tmp_path, "openai") == ([], ["openai", "openai"])


@pytest.mark.parametrize(
    ("module", "name", "namesake"),
    [
        ("aws_lambda", "aws-lambda", "aws"),
        ("exceptions", "exceptions", "exceptions"),
        ("langchain", "langchain", "langchain"),  # it patches langchain_core
        ("openai_agents", "openai_agents", "openai"),
    ],
)
def test_unknown_instrumentation_does_not_wait_for_a_namesake(tmp_path, module, name, namesake):
    install_library(tmp_path, namesake)
    install_instrumentation(tmp_path, module, name)

    assert configure_and_import(tmp_path, namesake) == ([name], [])
