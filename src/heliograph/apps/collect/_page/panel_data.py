# SPDX-License-Identifier: Apache-2.0
"""Converts received OTLP spans, log records and metrics to the JSON that the panels display."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from heliograph._plain import Plain
from heliograph.apps.collect._model import (
    ExponentialPoint,
    HistogramPoint,
    Log,
    Metric,
    NumberPoint,
    Point,
    Source,
    Span,
)
from heliograph.apps.collect._quantiles import quantile
from heliograph.web._panels import display_data as shapes
from heliograph.web._panels.display_data import attributes, finite

_QUANTILES: Final = (0.5, 0.95, 0.99)


def sender(source: Source) -> str:
    """Return the name of the sending process: its instance ID, or else its service name."""
    instance = source.resource.get("service.instance.id")
    return str(instance or source.service)[:80]


def span(received: Span, name: Callable[[Source], str] = sender) -> dict[str, Any]:
    """Return the display form of a span. `name` returns the name of its process."""
    return shapes.span(
        received.span_id,
        received.parent_id,
        name=received.name,
        kind=received.kind,
        sender=name(received.source),
        start=received.start,
        end=received.end,
        status=received.status,
        message=received.status_message,
        attributes=received.attributes,
        events=[(event.time, event.name, event.attributes) for event in received.events],
        links=len(received.links),
        dropped_attributes=received.dropped_attributes,
        dropped_events=received.dropped_events,
    )


def log(record: Log, name: Callable[[Source], str] = sender) -> dict[str, Any]:
    """Return the display form of a log record. `name` returns the name of its process."""
    return shapes.log(
        time=record.time or record.observed,
        severity=record.severity,
        name=record.event_name,
        body=record.body,
        sender=name(record.source),
        attributes=record.attributes,
        trace_id=record.trace_id,
        span_id=record.span_id,
    )


def metric(
    received: Metric, point: Point, name: Callable[[Source], str] = sender
) -> dict[str, Plain]:
    """Return the display form of a metric's data point. `name` returns the name of its process.

    Sums and gauges have a `value`. Histograms and summaries have `count`, `sum` and quantiles.
    """
    return {
        "name": received.name[:120],
        "unit": received.unit[:40],
        "about": received.description[:400],
        "kind": "counter" if received.monotonic else received.kind,
        "delta": received.temporality == "delta",
        "from": name(received.source),
        "scope": f"{received.source.scope.name} {received.source.scope.version}".strip()[:80],
        "attributes": attributes(point.attributes),
        "at": point.time // 1_000_000,
        **_point_values(point),
    }


def _point_values(point: Point) -> dict[str, Plain]:
    if isinstance(point, NumberPoint):
        return {"value": finite(point.value)}
    values: dict[str, Plain] = {"count": point.count, "sum": finite(point.sum)}
    if isinstance(point, HistogramPoint | ExponentialPoint):
        values["max"] = finite(point.max)
        for fraction in _QUANTILES:
            values[f"p{100 * fraction:g}"] = finite(quantile(point, fraction))
    else:
        for fraction, value in point.quantiles[:8]:
            values[f"p{100 * fraction:g}"] = finite(value)
    return values
