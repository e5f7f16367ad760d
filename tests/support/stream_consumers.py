# SPDX-License-Identifier: Apache-2.0
"""Models of how backends tell cumulative series apart, and count the events in them."""

from __future__ import annotations

from heliograph.apps.collect import NumberPoint


def _job_and_instance(source):
    keys = ("service.namespace", "service.name", "service.instance.id")
    return [source.resource.get(key) for key in keys]


CONSUMERS = {
    "cumulativetodelta": lambda source, point: (
        sorted(source.resource.items()),
        source.scope,
        point.start,
    ),
    "VictoriaMetrics": lambda source, _point: sorted(source.resource.items()),
    "the Collector's exporters": lambda source, _point: (_job_and_instance(source), source.scope),
    "Prometheus": lambda source, _point: _job_and_instance(source),
}
"""The identity that each consumer gives a point's series, apart from its name and attributes."""


def count_increase(values):
    """Count a series as the generated rules do: from zero, and from zero again after a drop."""
    total = previous = 0
    for value in values:
        total += value - previous if value >= previous else value
        previous = value
    return total


def count_events(metrics, name, consumer):
    """Return a consumer's total for a counter, or for a histogram's count."""
    series = {}
    for metric in metrics:
        for point in metric.points if metric.name == name else ():
            key = CONSUMERS[consumer](metric.source, point), sorted(point.attributes.items())
            value = point.value if isinstance(point, NumberPoint) else point.count
            series.setdefault(repr(key), []).append(value)
    return sum(map(count_increase, series.values()))
