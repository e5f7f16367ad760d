# SPDX-License-Identifier: Apache-2.0
"""Numbered telemetry of a plant, with which tests of the disk buffer check what is delivered."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from heliograph import Telemetry
from tests.support.scripted_collector import ScriptedCollector, metrics_of

PLANT_YAML = """
catalog: plant
version: 1.0.0
brief: A plant
fields:
  level: {type: number, brief: Level, unit: mm}
  tank: {type: string, brief: Tank}
events:
  plant.read: {brief: A level was read, measurements: [level], metadata: [tank], log: false}
  plant.alarm: {brief: An alarm, metadata: [tank]}
spans:
  plant.fill: {brief: Filling, metadata: [tank]}
metrics:
  plant.level:
    {brief: Level, instrument: last_value, event: plant.read, measurement: level, unit: mm,
     tags: [tank], readings: true}
"""
SIGNALS = ("traces", "metrics", "logs")
_BASE_TIME_NS = 1_766_000_000_000_000_000
"""A reading's timestamp is this plus its number."""


def emit_numbered(telemetry: Telemetry, *numbers: int) -> None:
    """Emit a reading, a log event and a span for each number."""
    for number in numbers:
        measurements = {"level": number / 10, "system_time": _BASE_TIME_NS + number}
        telemetry.execute("plant.read", measurements, {"tank": f"tank {number % 2}"})
        telemetry.execute("plant.alarm", {}, {"tank": str(number)})
        with telemetry.span("plant.fill", {"tank": str(number)}):
            pass


def readings_in(metrics: Iterable[Any]) -> list[tuple[int, float]]:
    """Return the number and the value of each reading in these protobuf metrics."""
    return [
        (point.time_unix_nano - _BASE_TIME_NS, point.as_double)
        for metric in metrics
        if metric.name == "plant.level"
        for point in metric.gauge.data_points
    ]


def reading_numbers(request: Any) -> list[int]:
    """Return the number of each reading in an `ExportMetricsServiceRequest`."""
    return [number for number, _ in readings_in(metrics_of(request))]


def accepted_numbers(receiver: ScriptedCollector, signal: str) -> list[int]:
    """Return the numbers of the accepted items of `signal`, in order of arrival."""
    items = receiver.accepted(signal)
    if signal == "metrics":
        readings = readings_in(items)
        assert all(value == number / 10 for number, value in readings)
        return [number for number, _ in readings]
    return [
        int(attribute.value.string_value)
        for item in items
        for attribute in item.attributes
        if attribute.key.endswith("tank")
    ]
