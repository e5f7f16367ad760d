# SPDX-License-Identifier: Apache-2.0
"""Turn received batches into the lines, tables and JSON objects that `collect` prints.

The caller passes in the current time. The JSON keys are documented in the CLI reference.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from heliograph.apps.collect.model import ExponentialPoint, SpanEvent, SpanLink, SummaryPoint
from heliograph.apps.collect.redacted_batches import redact_batch
from heliograph.apps.collect.terminal_text import log_line, metric_row, trace_lines
from heliograph.apps.collect.traces import FlushDelays, Traces
from heliograph.catalog.redaction import Secrets

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator

    from heliograph.apps.collect.model import Batch, Metric, Point, Source
    from heliograph.apps.collect.terminal_text import Line

# Shared by all batches, because it remembers which routes have a secret parameter.
_SECRETS: Final = Secrets()


@dataclass(frozen=True, slots=True)
class LineBlock:
    """A block of lines that is printed as a unit."""

    lines: tuple[Line, ...]


@dataclass(frozen=True, slots=True)
class MetricsTable:
    """The metrics table of one service."""

    service: str
    rows: tuple[tuple[str, ...], ...]


View: TypeAlias = "LineBlock | MetricsTable"


class Viewer:
    """Renders log records immediately, and buffers traces and metrics until they seem complete."""

    def __init__(self, delays: FlushDelays | None = None, capacity: int = 20_000) -> None:
        self._delays = delays or FlushDelays()
        self._traces = Traces(self._delays, capacity)
        self._capacity = capacity
        self._series: dict[Hashable, tuple[Metric, Point]] = {}
        self._first = self._last = 0.0

    def add(self, batch: Batch, now: float) -> list[View]:
        """Add a batch and return the views to print immediately."""
        # The keys come first, because different series may look the same after redaction.
        keys = [_row_key(metric, point) for metric, point in _points(batch)]
        batch = redact_batch(batch, _SECRETS)
        for span in batch.spans:
            self._traces.add(span, now)
        views: list[View] = []
        for key, (metric, point) in zip(keys, _points(batch), strict=True):
            if not self._series:
                self._first = now
            self._last = now
            self._series[key] = (metric, point)
            if len(self._series) >= self._capacity:
                views.extend(self._rows())
        if batch.logs:
            views.append(LineBlock(tuple(log_line(log) for log in batch.logs)))
        return views

    def due(self, now: float) -> list[View]:
        views: list[View] = [LineBlock(tuple(trace_lines(each))) for each in self._traces.due(now)]
        if self._series and self._deadline() <= now:
            views.extend(self._rows())
        return views

    def rest(self) -> list[View]:
        traces = self._traces.rest()
        return [*(LineBlock(tuple(trace_lines(each))) for each in traces), *self._rows()]

    def next_due(self) -> float | None:
        deadlines = [self._traces.next_due(), self._deadline() if self._series else None]
        return min((each for each in deadlines if each is not None), default=None)

    def _deadline(self) -> float:
        return min(self._last + self._delays.quiet, self._first + self._delays.max_delay_s)

    def _rows(self) -> Iterator[MetricsTable]:
        by_service: dict[str, list[tuple[str, ...]]] = {}
        for metric, point in self._series.values():
            by_service.setdefault(metric.source.service, []).append(metric_row(metric, point))
        self._series.clear()
        for service, rows in sorted(by_service.items()):
            yield MetricsTable(service, tuple(sorted(rows)))


def _points(batch: Batch) -> Iterator[tuple[Metric, Point]]:
    return ((metric, point) for metric in batch.metrics for point in metric.points)


def _row_key(metric: Metric, point: Point) -> Hashable:
    """Return a key that a point only shares with the earlier points that it supersedes."""
    return (
        repr(sorted(metric.source.resource.items())),
        metric.source.scope.name,
        metric.name,
        repr(sorted(point.attributes.items())),
        # Workers may have identical resources, but their totals start at different times.
        None if metric.kind == "gauge" else point.start,
        # A delta adds to the previous one instead of replacing it.
        point.time if metric.temporality == "delta" else None,
    )


def json_objects(batch: Batch) -> Iterator[dict[str, Any]]:
    """Yield one JSON object per span, metric point and log record."""
    batch = redact_batch(batch, _SECRETS)
    for span in batch.spans:
        yield {"kind": "span", **_fields(span), **_source(span.source)}
    for metric, point in _points(batch):
        yield {"kind": "point", **_fields(metric), **_point(point), **_source(metric.source)}
    for log in batch.logs:
        yield {"kind": "log", **_fields(log), **_source(log.source)}


def _fields(data: Any) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name in data.__slots__:
        if name == "kind":  # the key `kind` is reserved for the object's type
            found[f"{type(data).__name__.lower()}_kind"] = data.kind
        elif name not in {"source", "points"}:
            found[name] = _to_json(getattr(data, name))
        if name == "end":
            found["duration"] = data.duration
    return found


def _point(point: Point) -> dict[str, Any]:
    found = _fields(point)
    if isinstance(point, ExponentialPoint):
        for side in ("positive", "negative"):
            found[side] = {"offset": found.pop(f"{side}_offset"), "bucket_counts": found[side]}
    elif isinstance(point, SummaryPoint):
        found["quantiles"] = [
            {"quantile": share, "value": value} for share, value in found["quantiles"]
        ]
    return found


def _source(source: Source) -> dict[str, Any]:
    return {"resource": _to_json(source.resource), "scope": _fields(source.scope)}


def _to_json(value: Any) -> Any:
    """Convert a value for JSON: bytes become hex strings, and non-finite floats their names."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, list | tuple):
        return [_to_json(each) for each in value]
    if isinstance(value, SpanEvent | SpanLink):
        return _fields(value)
    return (
        {key: _to_json(each) for key, each in value.items()} if isinstance(value, dict) else value
    )
