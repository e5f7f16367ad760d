# SPDX-License-Identifier: Apache-2.0
"""When spans are exported too, exemplars refer to the span that was measured."""

from __future__ import annotations

from heliograph import Ok, Telemetry
from tests.support.exporting import exporting
from tests.support.scripted_collector import ScriptedCollector


def test_exemplars_refer_to_the_measured_span(
    telemetry: Telemetry, receiver: ScriptedCollector
) -> None:
    base = {"schema": "Thermostat", "names": ["a"], "context": {}}
    request = {
        **base,
        "object_type": "coil",
        "starting_address": 1,
        "address_count": 1,
        "attempt": 1,
        "max_attempts": 1,
    }
    with exporting(receiver, "modboss", telemetry=telemetry) as app:
        with telemetry.span("modboss.read", base) as read:
            with telemetry.span("modboss.read_callback", request) as callback:
                callback.metadata["result"] = Ok()
                callback.measurements["largest_gap"] = 0
            read.metadata["result"] = Ok()
            read.measurements["batches"] = 1
        app.flush()
        metrics = {metric.name: metric for metric in receiver.accepted("metrics")}
    spans = {span.name: span.span_id for span in receiver.accepted("traces")}
    expected = {
        "modbus.client.requests": "modboss.read_callback",
        "modbus.client.operation.duration": "modboss.read_callback",
        "modboss.read.duration": "modboss.read",
        "modboss.read.batches": "modboss.read",
    }
    for name, span in expected.items():
        metric = metrics[name]
        [point] = (metric.histogram if metric.HasField("histogram") else metric.sum).data_points
        assert [exemplar.span_id for exemplar in point.exemplars] == [spans[span]], name
