# SPDX-License-Identifier: Apache-2.0
"""Run examples/standard_packages.py against a real collector, and count what arrives."""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.support.collectors import FakeCollector, Rotel
from tests.support.processes import run_python

pytestmark = pytest.mark.thorough

EXAMPLE = "standard_packages.py"
READINGS = ["boiler 1: 55.5 Cel at 1.53 bar", "boiler 2: 61.2 Cel at 1.48 bar"]


def test_all_signals_pass_through_a_real_collector(
    collector: FakeCollector, tmp_path: Path
) -> None:
    with Rotel(collector.http, "http", tmp_path) as rotel:
        output = run_python(EXAMPLE, OTEL_EXPORTER_OTLP_ENDPOINT=rotel.endpoint())
        collector.wait_until(lambda: collector.spans and collector.metrics and collector.logs)
        rotel.stop()  # forwards the rest, so the counts below are final

    assert sorted(line for line in output.splitlines() if line.startswith("boiler")) == READINGS

    root = collector.span("poll boilers")
    span_names = {span.span_id: span.name for span in collector.spans}
    assert Counter((span_names.get(span.parent_id), span.name) for span in collector.spans) == {
        (None, "poll boilers"): 1,
        ("poll boilers", "modboss.read"): 2,
        ("modboss.read", "modboss.read_callback"): 2,
    }

    (requests,) = collector.metric("modbus.client.requests").points
    (durations,) = collector.metric("modbus.client.operation.duration").points
    assert requests.value == 2
    assert durations.count == 2

    assert [log.event_name for log in collector.logs] == ["plant.boiler.polled"] * 2
    assert sorted(log.attributes["plant.flow_temp"] for log in collector.logs) == [55.5, 61.2]
    assert {log.trace_id for log in collector.logs} == {root.trace_id}

    received = [*collector.spans, *collector.metrics, *collector.logs]
    assert {item.source.service for item in received} == {"plant"}


def test_example_runs_under_collect() -> None:
    output = run_python("-m", "heliograph", "collect", "--", sys.executable, EXAMPLE)

    assert "Received 5 spans" in output
    assert "2 log records" in output
