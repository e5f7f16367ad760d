# SPDX-License-Identifier: Apache-2.0
"""A variable that only a missing instrumentation package would apply is reported once."""

from __future__ import annotations

import re
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.exporting import run_script
from tests.support.processes import run_process

pytestmark = pytest.mark.thorough

SERVICE = """
from heliograph import otel

bridge = otel.configure("none", auto_instrument=True)
{imports}
bridge.flush()
bridge.flush()
"""
SHARED = {
    "OTEL_PYTHON_EXCLUDED_URLS": "healthz",
    "OTEL_PYTHON_INSTRUMENTATION_HTTP_CAPTURE_ALL_METHODS": "true",
    "OTEL_SEMCONV_STABILITY_OPT_IN": "database,http/dup",
}
SERVER = "OTEL_INSTRUMENTATION_HTTP_CAPTURE_HEADERS_SERVER_REQUEST"
CLIENT = "OTEL_INSTRUMENTATION_HTTP_CAPTURE_HEADERS_CLIENT_REQUEST"
FASTAPI = "OTEL_PYTHON_FASTAPI_EXCLUDED_URLS"
FLASK = "OTEL_PYTHON_FLASK_EXCLUDED_URLS"
VARIABLES = SHARED | dict.fromkeys([SERVER, CLIENT, FASTAPI, FLASK], "secret")


@pytest.fixture(scope="module")
def run_without_instrumentations(tmp_path_factory):
    """Return a function that runs the service without instrumentation packages, for its log."""
    site = tmp_path_factory.mktemp("environment") / "site-packages"
    site.mkdir()
    for entry in Path(sysconfig.get_path("purelib")).iterdir():
        if not entry.name.startswith(("opentelemetry_instrumentation_", "opentelemetry_distro")):
            (site / entry.name).symlink_to(entry)

    def run(imports, **variables):
        script = f"import site; site.addsitedir({str(site)!r})" + SERVICE.format(imports=imports)
        completed = run_process(sys.executable, "-S", "-c", script, **variables)
        assert completed.returncode == 0, completed.stderr
        return completed.stderr

    return run


@pytest.mark.parametrize(
    ("module", "name", "expected"),
    [
        ("fastapi", "fastapi", {*SHARED, SERVER, FASTAPI}),
        ("starlette.middleware.opentelemetry", "starlette", {*SHARED, SERVER}),
        ("flask", "flask", {*SHARED, SERVER, FLASK}),
        ("requests", "requests", {*SHARED, CLIENT}),
    ],
)
def test_ignored_variables_are_logged_once_with_the_package(
    run_without_instrumentations, module, name, expected
):
    logged = run_without_instrumentations(f"import {module}", **VARIABLES)

    (line,) = [line for line in logged.splitlines() if "ignores OTEL_" in line]
    assert set(re.findall(r"OTEL_\w+", line)) == expected
    assert f"pip install opentelemetry-instrumentation-{name} " in line
    assert "secret" not in line


@pytest.mark.parametrize(
    ("imports", "variables"),
    [
        pytest.param("", VARIABLES, id="no library"),
        pytest.param("import redis", VARIABLES, id="unrelated library"),
        pytest.param("import fastapi", {FASTAPI: ""}, id="empty"),
        pytest.param("import fastapi", {"OTEL_SEMCONV_STABILITY_OPT_IN": "http"}, id="stable"),
        pytest.param(
            "import flask",
            {**VARIABLES, "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS": "flask"},
            id="disabled",
        ),
    ],
)
def test_variables_are_not_logged_if_no_package_would_help(
    run_without_instrumentations, imports, variables
):
    assert "ignores OTEL_" not in run_without_instrumentations(imports, **variables)


def test_variables_are_not_logged_if_the_package_is_installed():
    logged = run_script(SERVICE.format(imports="import fastapi, flask"), **VARIABLES).stderr

    assert "ignores OTEL_" not in logged


def test_capturing_all_methods_selects_the_fastapi_instrumentation(collector):
    script = """
import asyncio
from heliograph import otel

otel.configure(auto_instrument=True)
from fastapi import FastAPI

scope = {"type": "http", "method": "PURGE", "path": "/", "headers": [], "query_string": b""}
asyncio.run(FastAPI()(scope, asyncio.Queue().get, asyncio.Queue().put))
"""
    run_script(
        script,
        export_to=collector,
        OTEL_SEMCONV_STABILITY_OPT_IN="http",
        OTEL_PYTHON_INSTRUMENTATION_HTTP_CAPTURE_ALL_METHODS="true",
    )

    assert {span.attributes["http.request.method"] for span in collector.spans} == {"PURGE"}
