# SPDX-License-Identifier: Apache-2.0
"""Metrics in code on a span's events: the unit of its duration, and its error type."""

from __future__ import annotations

import pytest

import heliograph
from heliograph import Error, metrics

GRIND = heliograph.Span("mill.grind")
SIFT = heliograph.Span("mill.sift")
KINDS = [metrics.histogram, metrics.summary, metrics.sum, metrics.gauge, metrics.last_value]
TWENTY_MS = {"duration": 20_000_000}


def record(telemetry, definition, measurements):
    with metrics.Aggregate([definition], telemetry=telemetry) as aggregate:
        telemetry.execute("mill.grind.stop", measurements)
    [point] = aggregate.collect()[0].points
    return point.sum if hasattr(point, "sum") else point.value


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("unit", "expected"), [("s", 0.02), ("ms", 20), ("ns", 20_000_000)])
def test_duration_of_a_span_handle_is_converted(telemetry, caplog, kind, unit, expected):
    definition = kind("mill.grind.duration", event=GRIND, unit=unit)

    assert record(telemetry, definition, TWENTY_MS) == expected
    assert caplog.records == []


def test_duration_of_several_span_handles_is_converted(telemetry):
    spans = iter([GRIND, SIFT])
    definition = metrics.sum("mill.busy", event=spans, measurement="duration", unit="s")

    assert record(telemetry, definition, TWENTY_MS) == 0.02


@pytest.mark.parametrize(
    "options",
    [
        {"event": GRIND, "measurement": "wait", "unit": "s"},
        {"event": GRIND, "unit": "s", "measurement_unit": "s"},
        {"event": GRIND, "unit": "{tick}"},
        {"event": GRIND, "measurement_unit": "ns"},
        {"event": "mill.grind.stop", "unit": "s", "measurement_unit": "s"},
    ],
)
def test_other_measurements_and_units_are_unchanged(telemetry, caplog, options):
    definition = metrics.sum("mill.grind.duration", **options)

    assert record(telemetry, definition, {"duration": 3, "wait": 3}) == 3
    assert caplog.records == []


@pytest.mark.parametrize(
    "event", ["mill.grind.stop", "mill.grind.exception", SIFT.stop, [GRIND, "mill.sift.stop"]]
)
def test_duration_of_an_event_name_needs_a_measurement_unit(event):
    with pytest.raises(metrics.DefinitionError, match="measurement_unit"):
        metrics.sum("mill.named.duration", event=event, unit="s")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("event", [GRIND, "mill.grind.stop"])
def test_duration_without_a_unit_is_unchanged_and_warns(telemetry, caplog, kind, event):
    name = f"mill.{kind.__name__}.{type(event).__name__}.duration"  # each name only warns once
    definition = kind(name, event=event)

    [warning] = caplog.messages
    assert name in warning
    assert "nanoseconds" in warning
    assert record(telemetry, definition, TWENTY_MS) == 20_000_000


@pytest.mark.parametrize("event", [GRIND, "mill.grind.stop"])
def test_histogram_without_a_unit_has_buckets_in_nanoseconds(event):
    definition = metrics.histogram("mill.grind.duration", event=event)
    in_nanoseconds = metrics.histogram("mill.grind.duration", event=event, unit="ns")

    assert set(definition.buckets) >= set(in_nanoseconds.buckets)
    assert definition.unit == "1"  # its name in Prometheus has no suffix


def test_histogram_of_an_event_that_may_not_be_a_spans_also_has_the_usual_buckets():
    usual = metrics.histogram("mill.waited.duration").buckets
    buckets = metrics.histogram("mill.job.stop.duration").buckets

    assert buckets[: len(usual)] == usual
    assert list(buckets) == sorted(buckets)


def test_duration_of_an_event_that_ends_no_span_does_not_warn(caplog):
    assert metrics.sum("mill.waited.duration", unit="s").factor == 1
    assert caplog.records == []


def test_exception_takes_precedence_over_an_error_result(telemetry):
    definition = metrics.counter("mill.grinds", event=GRIND, tags=["error.type"])

    def grind():
        with telemetry.span("mill.grind") as span:
            span.metadata["result"] = Error("jam")
            raise ValueError

    with (
        metrics.Aggregate([definition], telemetry=telemetry) as aggregate,
        pytest.raises(ValueError, match=r"^$"),
    ):
        grind()

    assert aggregate.collect()[0].points[0].attributes == {"error.type": "ValueError"}
