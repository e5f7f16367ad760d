# SPDX-License-Identifier: Apache-2.0
"""Merging of metrics that different versions of a service declare under the same name.

During a rolling restart, old and new code record concurrently, and the old totals persist
afterward. The latest declaration wins. Counts and sums stay exact. If a histogram's bounds have
changed, the values in an old bucket are counted at that bucket's upper bound. A summary is a
histogram with one bucket, whose upper bound is the maximum.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import replace
from math import inf
from typing import Any

from heliograph.metrics._definitions import Definition
from heliograph.metrics._exponential_buckets import ExponentialBuckets
from heliograph.metrics._points import (
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
)


def merge_key(definition: Definition) -> tuple[str, str, str, str]:
    """Return a key that is equal for definitions that can be merged."""
    if definition.instrument in {"histogram", "summary"}:
        kind = "histogram"
    elif definition.instrument == "last_value":
        kind = "last_value"
    else:
        kind = "total" if definition.monotonic else "present"
    return definition.scope.name, definition.name, definition.unit, kind


def merge_versions(metrics: Sequence[MetricPoints]) -> MetricPoints:
    """Add up compatible totals. The latest declaration must come first."""
    latest = metrics[0]
    if len(metrics) == 1:
        return latest
    merged: dict[Any, Point] = {}
    for metric in metrics:
        for point in metric.points:
            key = frozenset((name, repr(value)) for name, value in point.attributes.items())
            if key not in merged:
                merged[key] = _rebucket(point, latest.definition)
            else:
                merged[key] = add_points(merged[key], _rebucket(point, latest.definition))
    return replace(latest, points=tuple(merged.values()))


def add_points(first: Point, second: Point) -> Point:
    """Return the sum of two points. Explicit histograms must have the same bounds."""
    start = min(first.start_time or 0, second.start_time or 0)
    if isinstance(first, NumberPoint) or isinstance(second, NumberPoint):
        value = getattr(first, "value", 0) + getattr(second, "value", 0)
        return NumberPoint(first.attributes, start, first.time, value, first.exemplars)
    common: dict[str, Any] = {
        "start_time": start,
        "count": first.count + second.count,
        "sum": first.sum + second.sum,
        "min": min(first.min, second.min),
        "max": max(first.max, second.max),
    }
    if isinstance(first, HistogramPoint):
        counts = tuple(map(sum, zip(first.counts, second.counts, strict=True)))
        return replace(first, counts=counts, **common)
    assert isinstance(second, ExponentialPoint), "both points belong to one metric"
    buckets = _restore_buckets(first)
    buckets.merge(_restore_buckets(second))
    return replace(first, **_describe_buckets(buckets), **common)


def _restore_buckets(point: ExponentialPoint) -> ExponentialBuckets:
    buckets = ExponentialBuckets()
    buckets.zeros = point.zero_count
    if point.counts:
        buckets.scale = point.scale
        buckets.counts = dict(enumerate(point.counts, start=point.offset))
        buckets.low = point.offset
        buckets.high = point.offset + len(point.counts) - 1
    return buckets


def _rebucket(point: Point, definition: Definition) -> Point:
    """Convert a point to the buckets of a definition."""
    if isinstance(point, NumberPoint):
        return point
    bounds = None if definition.exponential else definition.buckets
    if bounds == (point.bounds if isinstance(point, HistogramPoint) else None):
        return point
    common: dict[str, Any] = {
        "attributes": point.attributes,
        "start_time": point.start_time,
        "time": point.time,
        "count": point.count,
        "sum": point.sum,
        "min": point.min,
        "max": point.max,
    }
    if bounds is None:
        return ExponentialPoint(**common, **_build_exponential_buckets(_list_bucket_counts(point)))
    counts = [0] * (len(bounds) + 1)
    for value, count in _list_bucket_counts(point):
        counts[bisect_left(bounds, value)] += count
    return HistogramPoint(**common, bounds=bounds, counts=tuple(counts))


def _list_bucket_counts(point: HistogramPoint | ExponentialPoint) -> Sequence[tuple[float, int]]:
    """Return the upper bound and the count of each non-empty bucket."""
    if isinstance(point, HistogramPoint):
        # A summary has no bounds, and prometheus_client's totals have no maximum.
        is_max_known = point.max > max(point.bounds, default=-inf)
        bounds = (*point.bounds, point.max if is_max_known else inf)
        return [(bound, count) for bound, count in zip(bounds, point.counts, strict=True) if count]
    indexes = enumerate(point.counts, start=point.offset + 1)
    # The upper bound of the highest possible bucket would overflow a float.
    powers = [
        (min(index * 2.0**-point.scale, 1023.999), count) for index, count in indexes if count
    ]
    return [(0.0, point.zero_count), *((2.0**power, count) for power, count in powers)]


def _build_exponential_buckets(values: Iterable[tuple[float, int]]) -> dict[str, Any]:
    buckets = ExponentialBuckets()
    for value, count in values:
        single = ExponentialBuckets()
        single.add(value)
        single.zeros = single.zeros * count
        single.counts = dict.fromkeys(single.counts, count)
        buckets.merge(single)
    return _describe_buckets(buckets)


def _describe_buckets(buckets: ExponentialBuckets) -> dict[str, Any]:
    """Return the fields of an `ExponentialPoint` that hold its buckets."""
    offset, counts = buckets.dense()
    return {
        "scale": buckets.scale,
        "zero_count": buckets.zeros,
        "offset": offset,
        "counts": counts,
    }
