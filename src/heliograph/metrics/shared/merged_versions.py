# SPDX-License-Identifier: Apache-2.0
"""Merging of metrics that different versions of a service declare under the same name.

During a rolling restart, old and new code record concurrently, and the old totals persist
afterward. The latest declaration wins. Counts and sums stay exact. If a histogram's bounds have
changed, the values in an old bucket are counted at that bucket's upper bound.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from heliograph.metrics.exponential_buckets import ExponentialBuckets
from heliograph.metrics.points import ExponentialPoint, HistogramPoint, NumberPoint

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from heliograph.metrics.definitions import Definition
    from heliograph.metrics.points import MetricPoints, Point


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
    """Merge compatible metrics. The latest declaration must come first."""
    latest = metrics[0]
    found: dict[Any, Point] = {}
    for metric in metrics:
        for point in metric.points:
            key = frozenset((name, repr(value)) for name, value in point.attributes.items())
            if key not in found:
                found[key] = _rebucket(point, latest.definition)
            elif latest.instrument != "last_value":
                found[key] = add_points(found[key], _rebucket(point, latest.definition))
    return replace(latest, points=tuple(found.values()))


def add_points(one: Point, other: Point) -> Point:
    """Return the sum of two points. Explicit histograms must have the same bounds."""
    start = min(one.start_time or 0, other.start_time or 0)
    if isinstance(one, NumberPoint) or isinstance(other, NumberPoint):
        value = getattr(one, "value", 0) + getattr(other, "value", 0)
        return NumberPoint(one.attributes, start, one.time, value, one.exemplars)
    common: dict[str, Any] = {
        "start_time": start,
        "count": one.count + other.count,
        "sum": one.sum + other.sum,
        "min": min(one.min, other.min),
        "max": max(one.max, other.max),
    }
    if isinstance(one, HistogramPoint):
        counts = tuple(map(sum, zip(one.counts, other.counts, strict=True)))
        return replace(one, counts=counts, **common)
    return replace(
        one,
        **_build_exponential_buckets([*_list_bucket_counts(one), *_list_bucket_counts(other)]),
        **common,
    )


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
        bounds: Sequence[float] = (*point.bounds, max(point.max, *point.bounds[-1:]))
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
        one = ExponentialBuckets()
        one.add(value)
        one.zeros, one.counts = one.zeros * count, dict.fromkeys(one.counts, count)
        buckets.merge(one)
    offset, counts = buckets.dense()
    return {
        "scale": buckets.scale if counts else 0,
        "zero_count": buckets.zeros,
        "offset": offset,
        "counts": counts,
    }
