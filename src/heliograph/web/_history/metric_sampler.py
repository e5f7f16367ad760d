# SPDX-License-Identifier: Apache-2.0
"""Metric snapshots for the live page: each series' current values, plus one point for its chart.

A counter is charted as its rate, a histogram as the p95 of the values recorded since the previous
snapshot, and any other metric as its value.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from heliograph.metrics._aggregate import Aggregate, attached, instrument_of
from heliograph.metrics._points import (
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
)
from heliograph.metrics._quantiles import Bucket, explicit, exponential, quantile
from heliograph.otel._auto_instrumentation.library_points import library_points
from heliograph.otel._auto_instrumentation.prometheus_metrics import prometheus_client_points
from heliograph.web._history.batches import Series
from heliograph.web._panels import display_data as shapes

MAX_SERIES_PER_WORKER: Final = 500
"""Further series are left out of a snapshot."""
_QUANTILES: Final = {"p50": 0.5, "p95": 0.95, "p99": 0.99}


class MetricSampler:
    """Takes snapshots of the metrics, and keeps the previous one to compute deltas."""

    def __init__(self) -> None:
        self._last: dict[str, tuple[int, Any]] = {}
        self._unshared: list[Aggregate] = []

    def snapshot(self, *, is_final: bool = False) -> list[Series]:
        """Return a snapshot of every series in this process, up to the limit.

        Shutdown detaches the aggregates before the final snapshot, which therefore also reads those
        of the previous one. Multiprocess metrics are exempt, because they outlive the process.
        """
        aggregates = attached()
        if is_final:
            aggregates = list(dict.fromkeys([*self._unshared, *aggregates]))
        self._unshared = [aggregate for aggregate in aggregates if aggregate.workers is None]
        series: list[Series] = []
        last, self._last = self._last, {}
        for sender, metric, point in _iter_points(aggregates):
            if len(series) == MAX_SERIES_PER_WORKER:
                break
            series.append(self._build_series(sender, metric, point, last))
        return series

    def _build_series(
        self, sender: str, metric: MetricPoints, point: Point, last: Mapping[str, tuple[int, Any]]
    ) -> Series:
        data: dict[str, Any] = {
            "name": metric.name[:120],
            "unit": metric.unit[:40],
            "about": metric.description[:400],
            "kind": "gauge" if isinstance(point, NumberPoint) else "histogram",
            "from": sender,
            "scope": f"{metric.scope.name} {metric.scope.version or ''}".strip()[:80],
            "attributes": shapes.attributes(point.attributes),
        }
        key = shapes.series_key(data)
        time, before = last.get(key, (0, None))
        if not isinstance(point, NumberPoint):
            buckets = _extract_buckets(point)
            self._last[key] = (point.time, buckets)
            data |= {"count": point.count, "max": shapes.finite(point.max)}
            for label, fraction in _QUANTILES.items():
                data[label] = shapes.finite(quantile(buckets, fraction, point.min, point.max))
            return Series(data, quantile(_bucket_deltas(buckets, before), 0.95))
        data["value"] = shapes.finite(point.value)
        if instrument_of(metric.definition) != "counter":
            return Series(data, data["value"])
        self._last[key] = (point.time, point.value)
        data["kind"] = "counter"
        seconds = (point.time - time) / 1e9
        rate = None if before is None or seconds <= 0 else max(0.0, point.value - before) / seconds
        return Series(data, rate)


def _iter_points(aggregates: Iterable[Aggregate]) -> Iterator[tuple[str, MetricPoints, Point]]:
    """Yield the name of the reporting process, the metric and the data point for each series."""
    process = str(os.getpid())
    for aggregate in aggregates:
        # With multiprocess metrics, one worker writes the aggregate for all of them.
        if aggregate.workers is None or aggregate.workers.exports():
            sender = process if aggregate.workers is None else "all"
            for metric in aggregate.collect(looking=True):
                yield from ((sender, metric, point) for point in metric.points)
    for metric in (*library_points(), *prometheus_client_points()):
        yield from ((process, metric, point) for point in metric.points)


def _extract_buckets(point: HistogramPoint | ExponentialPoint) -> list[Bucket]:
    if isinstance(point, HistogramPoint):
        return list(explicit(point.bounds, point.counts))
    return list(exponential(point.scale, point.zero_count, (point.offset, point.counts)))


def _bucket_deltas(buckets: Sequence[Bucket], before: Sequence[Bucket] | None) -> Sequence[Bucket]:
    """Return the increase of each bucket, or the full counts if the histogram was reset."""
    previous = {(low, high): count for low, high, count in before or ()}
    if any(previous.get((low, high), 0) > count for low, high, count in buckets):
        return buckets
    return [(low, high, count - previous.get((low, high), 0)) for low, high, count in buckets]
