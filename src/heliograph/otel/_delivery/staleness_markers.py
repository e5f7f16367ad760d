# SPDX-License-Identifier: Apache-2.0
"""Staleness markers for aggregated gauges. Those for readings are in `readings`.

Prometheus treats a pushed sample as current for five minutes, unless a point with OTLP's
`NO_RECORDED_VALUE` flag follows it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import nan

from heliograph._core import spans
from heliograph.metrics._points import TIMESTAMP_RESOLUTION_NS, MetricPoints, NumberPoint


class StalenessMarker(NumberPoint):
    """A point that ends its series. It is encoded with the flag, and without a value of NaN."""

    __slots__ = ()


def mark_ended(metric: MetricPoints) -> MetricPoints:
    """Return a marker for each point of a gauge or an up-down counter.

    A gauge's marker carries its value, so that a backend that ignores the flag stores no zero.
    """
    markers = []
    for point in metric.points:
        assert isinstance(point, NumberPoint), "distributions are totals"
        value = type(point.value)(0) if metric.instrument == "sum" else point.value
        markers.append(StalenessMarker(point.attributes, point.start_time, point.time, value))
    return replace(metric, points=tuple(markers))


def end_up_down_counters(metrics: Sequence[MetricPoints]) -> list[MetricPoints]:
    """Return markers to follow the last values of a process's own up-down counters.

    They need no setting, because the zero that a backend may store instead is right too.
    """
    ended = [
        mark_ended(metric)
        for metric in metrics
        if metric.instrument == "sum" and not (metric.monotonic or metric.lasting)
    ]
    for metric in ended:
        for marker in metric.points:
            marker.time += TIMESTAMP_RESOLUTION_NS
    return ended


class StalenessTracker:
    """Finds the gauge series that have disappeared between two collections.

    Comparing collections, as a scraper does, also detects series that another worker has ended.
    """

    def __init__(self) -> None:
        self._gauges: dict[tuple[str, str], MetricPoints] = {}

    def update(self, metrics: Sequence[MetricPoints]) -> list[MetricPoints]:
        """Record a collection, and return markers for the series that it no longer contains."""
        previous = self._gauges
        self._gauges = {
            (metric.scope.name, metric.name): metric
            for metric in metrics
            if metric.instrument == "last_value"
        }
        # Markers share the collection's timestamp, so that neither is out of order.
        times = (point.time for metric in metrics for point in metric.points)
        time_ns = max(times, default=spans.wall_clock())
        ended = []
        for identity, metric in previous.items():
            points = self._gauges[identity].points if identity in self._gauges else ()
            current = {frozenset(point.attributes.items()) for point in points}
            markers = tuple(
                StalenessMarker(point.attributes, None, time_ns, nan)
                for point in metric.points
                if frozenset(point.attributes.items()) not in current
            )
            if markers:
                ended.append(replace(metric, points=markers))
        return ended
