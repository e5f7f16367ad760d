# SPDX-License-Identifier: Apache-2.0
"""The zero that precedes the first value of each pushed total.

Prometheus and VictoriaMetrics ignore start times. Without the zero, `increase` misses the first
value of a new series, and a series that restarts from zero only counts if its value drops.

The zero is stamped just after the previous export. An earlier one would be out of order, and a
later one would make `irate`, and VictoriaMetrics's `rate`, spike. A total that has already been
exported must never get one, because it would be counted twice. If in doubt, there is no zero.

Deltas and observed totals get none.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from math import inf
from typing import Final

from heliograph._core import spans
from heliograph.metrics._points import (
    TIMESTAMP_RESOLUTION_NS,
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
    is_total,
)

_MAX_AGE_NS: Final = 600 * 10**9
"""Backends reject old points, such as one from before the clock was set."""


class FirstZeros:
    """Finds the totals that have started since the previous collection, and creates their zeros.

    Attributes:
        collected_ns: A total has been exported unless it started after this time.
    """

    def __init__(self, is_inherited: Callable[[MetricPoints], bool]) -> None:
        self.collected_ns: int = spans.wall_clock()
        self._is_inherited = is_inherited
        self._inherited_ns = 0
        """Like `collected_ns`, for the totals that continue those of a replaced bridge."""
        self._sent_ns = 0

    def follow(self, previous: FirstZeros) -> None:
        """Continue after the final collection of a replaced bridge, which has the same series."""
        self._inherited_ns = max(self._inherited_ns, previous.collected_ns)
        self._sent_ns = max(self._sent_ns, previous._sent_ns, previous.collected_ns)

    def note_sent(self) -> None:
        """Record that points up to the current time are being sent, so that zeros follow them."""
        self._sent_ns = spans.wall_clock()

    def wait_for_room(self) -> None:
        """Wait until a zero fits between the previous export and a new collection."""
        room_ns = 2 * TIMESTAMP_RESOLUTION_NS
        elapsed_ns = spans.wall_clock() - max(self.collected_ns, self._sent_ns)
        if 0 <= elapsed_ns < room_ns:
            time.sleep((room_ns - elapsed_ns) / 1e9)

    def update(
        self,
        metrics: Sequence[MetricPoints],
        starts_at_zero: Callable[[MetricPoints], bool],
        *,
        ended: Sequence[MetricPoints] = (),
        is_peek: bool = False,
    ) -> list[MetricPoints]:
        """Record a collection, and return the zeros of its new totals.

        `ended` has the final totals of expired series. If such a series has returned, its zero
        would precede its final total, so it is left to `restart_returned`. The values of a peek
        aren't sent, so its zeros take their place.
        """
        collected_ns = self.collected_ns
        times = [point.time for metric in metrics for point in metric.points[:1]]
        self.collected_ns = max(times, default=collected_ns)
        seen: set[object] = set()
        zeros = []
        for metric in filter(is_total, [*ended, *metrics]):
            exported_ns = max(collected_ns, self._inherited_ns if self._is_inherited(metric) else 0)
            new = [point for point in metric.points if (point.start_time or 0) > exported_ns]
            if metric.definition.ended_by:
                new = _omit_returned(metric, new, seen)
            if new and starts_at_zero(metric):
                time_ns = new[0].time if is_peek else self._find_time(new[0].time, collected_ns)
                if time_ns is not None:
                    points = tuple(zero_of(point, time_ns) for point in new)
                    zeros.append(replace(metric, points=points))
        return zeros

    def restart_returned(
        self, ended: Sequence[MetricPoints], metrics: Sequence[MetricPoints]
    ) -> list[MetricPoints]:
        """Return zeros for the totals that have expired and returned, to follow all of `ended`."""
        expired = {_identify(metric, point) for metric in ended for point in metric.points}
        ended_ns = max((point.time for metric in ended for point in metric.points), default=0)
        zeros = []
        for metric in metrics:
            if expired and metric.definition.ended_by and is_total(metric):
                returned = [point for point in metric.points if _identify(metric, point) in expired]
                # There is no room if a series has expired after its value was collected.
                if returned and (time_ns := self._find_time(returned[0].time, ended_ns)):
                    points = tuple(zero_of(point, time_ns) for point in returned)
                    zeros.append(replace(metric, points=points))
        return zeros

    def _find_time(self, value_ns: int, collected_ns: int) -> int | None:
        """Return a time between the previous export and a value, or None if there is no room."""
        # The disk buffer may have batched readings since the values were collected.
        sent_ns = min(self._sent_ns, value_ns - 2 * TIMESTAMP_RESOLUTION_NS)
        previous_ns = max(collected_ns, sent_ns, value_ns - _MAX_AGE_NS)
        time_ns = previous_ns + TIMESTAMP_RESOLUTION_NS
        return time_ns if value_ns - time_ns >= TIMESTAMP_RESOLUTION_NS else None


def _omit_returned(metric: MetricPoints, new: Iterable[Point], seen: set[object]) -> list[Point]:
    """Return the new points whose series is not in `seen`, and add the metric's series to it."""
    first = [point for point in new if _identify(metric, point) not in seen]
    seen.update(_identify(metric, point) for point in metric.points)
    return first


def _identify(metric: MetricPoints, point: Point) -> object:
    return metric.scope.name, metric.name, frozenset(point.attributes.items())


def zero_of(point: Point, time_ns: int) -> Point:
    """Return the point with which a series starts at `time_ns`."""
    series = point.attributes, time_ns, time_ns
    if isinstance(point, NumberPoint):
        return NumberPoint(*series, type(point.value)(0))
    counts = (0,) * len(point.counts)
    if isinstance(point, HistogramPoint):
        return HistogramPoint(*series, 0, 0, inf, -inf, point.bounds, counts)
    return ExponentialPoint(*series, 0, 0, inf, -inf, point.scale, 0, point.offset, counts)
