# SPDX-License-Identifier: Apache-2.0
"""Run the same processors under `configure` and under the SDK, and compare what they receive."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from opentelemetry.sdk.trace.sampling import Decision

from tests.otel.auto_instrumentation import processor_workload as workload
from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

SPAN_STAGES = {
    Decision.DROP: set(),
    Decision.RECORD_ONLY: {"on_start", "on_ending", "on_end"},
    Decision.RECORD_AND_SAMPLE: {"on_start", "on_ending", "on_end", "export"},
}


def run_workload(providers):
    script = f"from {workload.__name__} import main; main({providers!r})"
    return json.loads(run_script(script, cwd=Path(__file__).parents[3]).stdout)


@pytest.fixture(scope="module")
def sdk_calls():
    return run_workload("sdk")


@pytest.fixture(scope="module")
def configure_calls():
    return run_workload("configure")


@pytest.mark.parametrize("decision", Decision)
@pytest.mark.parametrize("source", [*workload.SPAN_SOURCES, *workload.LOG_SOURCES])
def test_processors_and_exporters_receive_the_same_as_with_the_sdk(
    source, decision, sdk_calls, configure_calls
):
    key = f"{decision.name} {source.__name__}"
    calls = configure_calls.get(key, [])

    assert calls == sdk_calls.get(key, [])
    expected = SPAN_STAGES[decision] if source in workload.SPAN_SOURCES else {"on_emit", "export"}
    assert {stage for stage, item in calls if item["name"] != "request"} >= expected
    assert workload.PASSWORD not in str(calls)
    assert workload.ADDRESS not in str([item for stage, item in calls if stage == "export"])
