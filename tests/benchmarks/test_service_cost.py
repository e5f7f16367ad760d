# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the web request overhead benchmark."""

from __future__ import annotations

import json
from importlib.util import find_spec

import pytest

from benchmarks.harness import Row, amounts
from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


def test_request_and_startup_overhead_are_measured() -> None:
    arguments = ["--only", "service", "--rounds", "2", "--share", "0.1", "--json"]
    done = run_module("benchmarks", *arguments)

    assert done.returncode == 0, done.stderr
    rows = json.loads(done.stdout)["service"]["rows"]
    case = "CPU time that configure() adds to a FastAPI request"
    found = [(row["case"], row["baseline"]) for row in rows]
    assert (case, "OpenTelemetry SDK, manual setup") in found
    assert (case, "opentelemetry-instrument") in found
    against_sdk = [row for row in rows if row["baseline"] == "OpenTelemetry SDK, manual setup"]
    assert [row["threshold"] for row in against_sdk if "request" in row["case"]] == [0.45, 0.35]
    for baseline, module in (("logfire", "logfire"), ("sentry-sdk", "sentry_sdk")):
        (row,) = [each for each in rows if each["baseline"] == baseline]
        result = amounts(Row.from_json(row))["baseline result"]
        assert (result == "not measured") == (find_spec(module) is None)
    [startup] = [row for row in rows if "startup" in row["case"]]
    assert (startup["baseline"], startup["threshold"]) == ("OpenTelemetry SDK, manual setup", None)
