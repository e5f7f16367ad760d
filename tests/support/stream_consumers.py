# SPDX-License-Identifier: Apache-2.0
"""Models of how backends tell cumulative series apart, and count the events in them."""

from __future__ import annotations

from itertools import groupby, takewhile

from heliograph.apps.collect import NumberPoint, decode
from tests.support.scripted_collector import Response, ScriptedCollector


class MetricsBackend(ScriptedCollector):
    """Stores all accepted points, including the first zeros that `FakeCollector` omits."""

    def __init__(self):
        super().__init__()
        self.metrics = []
        self.is_down = False

    def choose_response(self, signal, request):
        if self.is_down:
            return Response(503)
        if signal == "metrics":
            self.metrics += decode(signal, request.SerializeToString(), "protobuf").metrics
        return Response()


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
    series = _group_samples(metrics, name, consumer)
    return sum(count_increase(value for _, value in samples) for samples in series)


def prometheus_increase(metrics, name):
    """Return `sum(increase(name[...]))` over all samples, without extrapolation.

    A series' first sample is only a reference. Prometheus ignores a repeat of the latest sample.
    It rejects any other whose millisecond isn't later, so this fails on such a sample. First zeros
    are exempt, because another worker may send them again, and their order can't change a count.
    """
    total = 0
    for samples in _group_samples(metrics, name, "Prometheus"):
        first_zeros = list(takewhile(lambda sample: sample[1] == 0, samples))
        stored = sorted(first_zeros) + samples[len(first_zeros) :]
        times, values = zip(*(sample for sample, _ in groupby(stored)), strict=True)
        assert list(times) == sorted(set(times)), f"out of order: {name} {samples}"
        total += count_increase(values) - values[0]
    return total


def prometheus_sum(metrics, name):
    """Return `sum(name)` for a gauge: that of the latest samples that aren't staleness markers."""
    return sum(samples[-1][1] or 0 for samples in _group_samples(metrics, name, "Prometheus"))


def _group_samples(metrics, name, consumer):
    """Return the time in milliseconds and the value of each sample, in a list for each series."""
    series = {}
    for metric in metrics:
        for point in metric.points if metric.name == name else ():
            key = CONSUMERS[consumer](metric.source, point), sorted(point.attributes.items())
            value = point.value if isinstance(point, NumberPoint) else point.count
            series.setdefault(repr(key), []).append((point.time // 10**6, value))
    return series.values()
