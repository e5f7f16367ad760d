# SPDX-License-Identifier: Apache-2.0
"""Turn received batches into the lines, tables and JSON objects that `collect` prints.

The caller passes in the current time. The JSON keys are documented in the CLI reference.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from heliograph.apps.collect._model import (
    Batch,
    ExponentialPoint,
    Metric,
    Point,
    Source,
    SpanEvent,
    SpanLink,
    SummaryPoint,
)
from heliograph.apps.collect._redacted_batches import redact_batch
from heliograph.apps.collect._terminal_text import Line, log_line, metric_row, trace_lines
from heliograph.apps.collect._traces import FlushDelays, Traces
from heliograph.catalog._redaction.display_redactor import DisplayRedactor

# Shared by all batches, because it remembers which routes have a secret parameter.
_REDACTOR: Final = DisplayRedactor()


@dataclass(frozen=True, slots=True)
class LineBlock:
    """A block of lines that is printed as a unit."""

    lines: tuple[Line, ...]


@dataclass(frozen=True, slots=True)
class MetricsTable:
    """The metrics table of one service."""

    service: str
    rows: tuple[tuple[str, ...], ...]


type View = "LineBlock | MetricsTable"


class Viewer:
    """Renders log records immediately, and buffers traces and metrics until they seem complete.

    Attributes:
        unmasked: The names of the values that look secret, but that their sender didn't mask.
    """

    def __init__(self, delays: FlushDelays | None = None, capacity: int = 20_000) -> None:
        self.unmasked: set[str] = set()
        self._delays = delays or FlushDelays()
        self._traces = Traces(self._delays, capacity)
        self._capacity = capacity
        self._pending_points: dict[Hashable, tuple[Metric, Point]] = {}
        self._first_arrival = self._last_arrival = 0.0

    def add(self, batch: Batch, now: float) -> list[View]:
        """Add a batch and return the views to print immediately."""
        # The keys come first, because different series may look the same after redaction.
        keys = [_row_key(metric, point) for metric, point in _points(batch)]
        batch = redact_batch(batch, _REDACTOR, self.unmasked)
        for span in batch.spans:
            self._traces.add(span, now)
        views: list[View] = []
        for key, (metric, point) in zip(keys, _points(batch), strict=True):
            if not self._pending_points:
                self._first_arrival = now
            self._last_arrival = now
            _, previous = self._pending_points.get(key, (metric, point))
            if point.time >= previous.time:
                self._pending_points[key] = (metric, point)
            if len(self._pending_points) >= self._capacity:
                views.extend(self._flush_tables())
        if batch.logs:
            views.append(LineBlock(tuple(log_line(log) for log in batch.logs)))
        return views

    def due(self, now: float) -> list[View]:
        """Return the buffered views whose deadline has passed."""
        views: list[View] = [
            LineBlock(tuple(trace_lines(trace))) for trace in self._traces.due(now)
        ]
        if self._pending_points and self._deadline() <= now:
            views.extend(self._flush_tables())
        return views

    def rest(self) -> list[View]:
        """Return all buffered views, regardless of their deadline."""
        traces = self._traces.rest()
        return [*(LineBlock(tuple(trace_lines(trace))) for trace in traces), *self._flush_tables()]

    def next_due(self) -> float | None:
        """Return when the next view is due, or None if nothing is buffered."""
        deadlines = [self._traces.next_due(), self._deadline() if self._pending_points else None]
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def _deadline(self) -> float:
        return min(
            self._last_arrival + self._delays.quiet, self._first_arrival + self._delays.max_delay_s
        )

    def _flush_tables(self) -> Iterator[MetricsTable]:
        by_service: dict[str, list[tuple[str, ...]]] = {}
        for metric, point in self._pending_points.values():
            by_service.setdefault(metric.source.service, []).append(metric_row(metric, point))
        self._pending_points.clear()
        for service, rows in sorted(by_service.items()):
            yield MetricsTable(service, tuple(sorted(rows)))


def _points(batch: Batch) -> Iterator[tuple[Metric, Point]]:
    return ((metric, point) for metric in batch.metrics for point in metric.points)


def _row_key(metric: Metric, point: Point) -> Hashable:
    """Return a key that a point only shares with the earlier points that it supersedes."""
    return (
        repr(sorted(metric.source.resource.items())),
        repr(metric.source.scope),
        metric.name,
        metric.unit,
        metric.kind,
        repr(sorted(point.attributes.items())),
        # Workers may have identical resources, but their totals start at different times.
        None if metric.kind == "gauge" else point.start,
        # A delta adds to the previous one instead of replacing it.
        point.time if metric.temporality == "delta" else None,
    )


def json_objects(batch: Batch, unmasked: set[str]) -> Iterator[dict[str, Any]]:
    """Yield one JSON object per span, point and log record. See `redact_batch` for `unmasked`."""
    batch = redact_batch(batch, _REDACTOR, unmasked)
    for span in batch.spans:
        yield {"kind": "span", **_fields(span), **_source(span.source)}
    for metric, point in _points(batch):
        yield {"kind": "point", **_fields(metric), **_point(point), **_source(metric.source)}
    for log in batch.logs:
        yield {"kind": "log", **_fields(log), **_source(log.source)}


def _fields(data: Any) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name in data.__slots__:
        if name == "kind":  # the key `kind` is reserved for the object's type
            fields[f"{type(data).__name__.lower()}_kind"] = data.kind
        elif name not in {"source", "points"}:
            fields[name] = _to_json(getattr(data, name))
        if name == "end":
            fields["duration"] = data.duration
    return fields


def _point(point: Point) -> dict[str, Any]:
    fields = _fields(point)
    if isinstance(point, ExponentialPoint):
        for side in ("positive", "negative"):
            fields[side] = {"offset": fields.pop(f"{side}_offset"), "bucket_counts": fields[side]}
    elif isinstance(point, SummaryPoint):
        fields["quantiles"] = [
            {"quantile": share, "value": value} for share, value in fields["quantiles"]
        ]
    return fields


def _source(source: Source) -> dict[str, Any]:
    return {"resource": _to_json(source.resource), "scope": _fields(source.scope)}


def _to_json(value: Any) -> Any:
    """Convert a value for JSON: bytes become hex strings, and non-finite floats their names."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, float) and not math.isfinite(value):
        if math.isnan(value):
            return "NaN"
        return "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, list | tuple):
        return [_to_json(item) for item in value]
    if isinstance(value, SpanEvent | SpanLink):
        return _fields(value)
    if isinstance(value, dict):
        return {key: _to_json(item) for key, item in value.items()}
    return value
