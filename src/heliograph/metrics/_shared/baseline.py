# SPDX-License-Identifier: Apache-2.0
"""A snapshot of the shared totals, and the increase since then."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from math import inf
from operator import sub
from typing import Any, NamedTuple

from heliograph.metrics._definitions import Definition
from heliograph.metrics._points import (
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
    TagValue,
)
from heliograph.metrics._shared.metric_identity import identity_of


class Baseline(NamedTuple):
    """The totals at one time, as JSON data."""

    time: int
    totals: dict[str, dict[str, list[Any]]]
    """The numbers of each series, for each version of a metric."""

    @classmethod
    def from_totals(cls, time: int, versions: Iterable[MetricPoints]) -> Baseline:
        totals = {
            _version_key(version.definition): {
                series_key(point.attributes): _numbers(point) for point in version.points
            }
            for version in versions
        }
        return cls(time, totals)

    def find_series(self, version: Definition) -> Mapping[str, Sequence[Any]]:
        """Return the numbers to `subtract` from each series of a metric's version."""
        return self.totals.get(_version_key(version), {})

    def trim(self, points: Iterable[Point]) -> None:
        """Remove what can't be subtracted: the start time, exemplars, minimum and maximum."""
        start = self.time
        for point in points:
            if (point.start_time or 0) < start:
                point.start_time = min(start, point.time)
                if point.exemplars and point.exemplars[0].time < start:
                    point.exemplars = ()
                if not isinstance(point, NumberPoint):
                    point.min = inf
                    point.max = -inf


# The keys are stored, so they use `ascii`. `repr` depends on Python's version of Unicode.
def _version_key(version: Definition) -> str:
    return ascii(identity_of(version))


def series_key(attributes: Mapping[str, TagValue]) -> str:
    """Return a key that distinguishes values such as 1, 1.0 and True."""
    return ascii(sorted(attributes.items()))


def _numbers(point: Point) -> list[Any]:
    if isinstance(point, NumberPoint):
        return [point.value]
    if isinstance(point, HistogramPoint):
        return [point.sum, point.counts]
    return [point.sum, point.counts, point.scale, point.offset, point.zero_count]


def subtract(point: Point, numbers: Sequence[Any]) -> None:
    """Subtract earlier numbers. A power loss can roll back the totals, so counts stop at zero."""
    if isinstance(point, NumberPoint):
        point.value = max(point.value - numbers[0], 0)
        return
    point.sum -= numbers[0]
    counts = numbers[1] if isinstance(point, HistogramPoint) else _rescale(point, *numbers[1:4])
    point.counts = tuple(map(sub, point.counts, counts, strict=False))
    if point.counts and min(point.counts) < 0:  # checking is much faster than clamping
        point.counts = tuple(max(count, 0) for count in point.counts)
    point.count = sum(point.counts)
    if isinstance(point, ExponentialPoint):
        point.zero_count = max(point.zero_count - numbers[4], 0)
        point.count += point.zero_count


def _rescale(point: ExponentialPoint, counts: Sequence[int], scale: int, offset: int) -> list[int]:
    """Convert earlier counts to the buckets of a point, whose scale can only have decreased."""
    rescaled = [0] * len(point.counts)
    for index, count in enumerate(counts, offset):
        position = (index >> max(scale - point.scale, 0)) - point.offset
        if 0 <= position < len(rescaled):
            rescaled[position] += count
    return rescaled
