# SPDX-License-Identifier: Apache-2.0
"""Compare the exported totals with those that prometheus_client reports itself."""

from __future__ import annotations

import time
from collections import Counter as Totals

import pytest
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, use_span
from prometheus_client import Counter, Gauge, Histogram, Summary
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.samples import Timestamp

from heliograph.otel._auto_instrumentation.prometheus import internals, ledger, write_through
from heliograph.otel._auto_instrumentation.prometheus.families import family_of
from heliograph.otel._process import hooks
from tests.otel.auto_instrumentation.support import StubPrometheusCollector
from tests.support.exporting import run_script
from tests.support.processes import run_in_child

SAMPLED = NonRecordingSpan(SpanContext(10, 11, False, TraceFlags(TraceFlags.SAMPLED)))
MODES = pytest.mark.parametrize("mode", ["cumulative", "delta", "workers"])


class Tolerant(Counter):
    def inc(self, amount=1):
        super().inc(max(amount, 0))


class Direct(Counter):
    def add(self, amount):
        Counter.inc(self, 2 * amount)


class Milliseconds(Histogram):
    def observe(self, amount):
        super().observe(amount / 1000)


class Twice(Summary):
    def observe(self, amount):
        super().observe(amount)
        super().observe(amount)


class Percent(Gauge):
    def set(self, value):
        super().set(100 * value)


METRICS = pytest.mark.parametrize(
    ("kind", "method"),
    [
        *((Counter, "inc"), (Tolerant, "inc"), (Direct, "add")),
        *((Histogram, "observe"), (Milliseconds, "observe")),
        *((Summary, "observe"), (Twice, "observe")),
        *((Gauge, "set"), (Gauge, "dec"), (Percent, "set")),
    ],
)


def totals_of(families):
    return {
        (each.name, each.labels.get("shop"), each.labels.get("le")): each.value
        for family in families
        for each in family.samples
        if family.name == "compared" and not each.name.endswith("_created")
    }


class Backend:
    """Reconstructs the totals from what a bridge exports."""

    def __init__(self, start_prometheus_bridge, mode, directory):
        self.mode, self.totals = mode, Totals()
        self.source = (
            start_prometheus_bridge(directory=directory)
            if mode == "workers"
            else start_prometheus_bridge(mode)
        )

    def metrics(self):
        self.source.observe()
        source = self.source._aggregate if self.mode == "workers" else self.source
        return [each for each in source.collect() if each.name.startswith("compared")]

    def read(self):
        metrics = self.metrics()
        found = totals_of(family_of(each, str) for each in metrics)
        if self.mode != "delta" or any(each.instrument == "last_value" for each in metrics):
            return found
        self.totals.update(found)
        return dict(self.totals)


@MODES
@METRICS
def test_totals_match(register, start_prometheus_bridge, tmp_path, mode, kind, method):
    metric = register(kind("compared", "Compared", ["shop"]))
    getattr(metric.labels("early"), method)(2)
    backend = Backend(start_prometheus_bridge, mode, tmp_path)
    for amount in (250, 0.5, True):
        with use_span(SAMPLED):
            getattr(metric.labels("early"), method)(amount)
        getattr(metric.labels("late"), method)(amount)

        assert backend.read() == pytest.approx(totals_of(metric.collect()))


@pytest.mark.medium
@MODES
@pytest.mark.parametrize("kind", [Counter, Tolerant, Histogram, Milliseconds, Summary])
def test_forked_child_exports_only_its_increase(
    register, start_prometheus_bridge, tmp_path, monkeypatch, mode, kind
):
    metric = register(kind("compared", "Compared", ["shop"]))
    backend = Backend(start_prometheus_bridge, mode, tmp_path)
    record = getattr(metric.labels("a"), "inc" if issubclass(kind, Counter) else "observe")
    record(3)
    inherited = totals_of(metric.collect())
    if mode == "workers":  # the parent's totals are in the same directory
        backend.read()
        inherited = dict.fromkeys(inherited, 0)

    def child():
        monkeypatch.undo()
        backend.source.restart()
        if mode == "workers":
            backend.source._aggregate.workers.restart()
            backend.source._aggregate.clear()
        record(7)
        increase = {key: each - inherited[key] for key, each in totals_of(metric.collect()).items()}
        assert backend.read() == pytest.approx(increase)

    collections = []
    monkeypatch.setattr(metric, "collect", lambda: collections.append(1) or [])
    assert run_in_child(child) == 0
    assert not collections


@pytest.mark.parametrize("mode", ["cumulative", "delta"])
@pytest.mark.parametrize("amount", [2, 7])
def test_recreated_series_starts_over(register, start_prometheus_bridge, mode, amount):
    metric, backend = (
        register(Counter("compared", "", ["shop"])),
        Backend(start_prometheus_bridge, mode, None),
    )
    for each in (5, amount):
        time.sleep(0.02)  # longer than the resolution of the system clock
        metric.clear()
        metric.labels("a").inc(each)
        (point,) = backend.metrics()[0].points
        total, created = metric.collect()[0].samples

        assert point.value == total.value
        assert point.start_time == pytest.approx(created.value * 1e9, abs=1000)


@MODES
@pytest.mark.parametrize(
    ("unit", "expected"), [("", ""), ("bytes", "By"), ("seconds", "s"), ("loaves", "loaves")]
)
def test_units_are_translated(register, start_prometheus_bridge, tmp_path, mode, unit, expected):
    register(Counter("compared", "Compared", unit=unit)).inc()

    assert Backend(start_prometheus_bridge, mode, tmp_path).metrics()[0].unit == expected


@pytest.mark.parametrize("timestamp", [1000, 1000.0, Timestamp(1000, 0)])
def test_timestamps_are_kept(register, start_prometheus_bridge, timestamp):
    register(StubPrometheusCollector()).families = gauge, counter, histogram = [
        GaugeMetricFamily("compared_gauge", ""),
        CounterMetricFamily("compared_counter", ""),
        HistogramMetricFamily("compared_histogram", ""),
    ]
    gauge.add_metric([], 1, timestamp)
    counter.add_metric([], 1, 900, timestamp)
    histogram.add_metric([], [("+Inf", 1)], 1, timestamp)

    points = [
        each.points[0] for each in Backend(start_prometheus_bridge, "cumulative", None).metrics()
    ]
    assert [each.time for each in points] == [10**12] * 3
    assert [each.start_time for each in points] == [None, 9 * 10**11, 10**12]


@pytest.mark.medium
@pytest.mark.parametrize("kind", [Counter, Tolerant, Histogram, Milliseconds, Summary])
def test_next_bridge_continues_the_totals(register, start_prometheus_bridge, tmp_path, kind):
    metric = register(kind("compared", "Compared"))
    for _ in range(3):
        getattr(metric, "inc" if issubclass(kind, Counter) else "observe")(2)
        backend = Backend(start_prometheus_bridge, "workers", tmp_path)
        assert backend.read() == totals_of(metric.collect())
        backend.source.end()


@pytest.mark.medium
def test_polled_gauge_keeps_the_most_recent_value(register, start_prometheus_bridge, tmp_path):
    backend = Backend(start_prometheus_bridge, "workers", tmp_path)
    gauge = register(Percent("compared", "Compared", multiprocess_mode="mostrecent"))
    gauge.set(1)
    assert [*backend.read().values()] == [100]
    write_through.hooks.series["compared"].set({}, 50)  # as another worker would
    assert [*backend.read().values()] == [50]
    gauge.set(2)
    assert [*backend.read().values()] == [200]


@pytest.mark.parametrize("early", [True, False])
def test_renamed_internals_fall_back_to_polling(
    register, start_prometheus_bridge, tmp_path, monkeypatch, caplog, early
):
    def renamed(child):
        return child._renamed

    monkeypatch.setattr(internals, "cells_of", renamed)
    monkeypatch.setattr(ledger, "cells_of", renamed)
    monkeypatch.setattr(write_through.hooks, "unsupported", set())
    monkeypatch.setattr(hooks, "_failed_features", set())
    metric = register(Counter("compared", "Compared", ["shop"]))
    if early:
        metric.labels("a").inc(2)
    backend = Backend(start_prometheus_bridge, "workers", tmp_path)
    metric.labels("a").inc(3)
    metric.labels("b").inc(4)

    assert backend.read() == totals_of(metric.collect())
    assert len(caplog.records) == 1


def test_disabled_hook_leaves_metrics_alone(register, start_prometheus_bridge, monkeypatch):
    monkeypatch.setenv("HELIOGRAPH_DISABLED_HOOKS", "prometheus_client")
    metric = register(Counter("compared", "Compared"))

    assert not start_prometheus_bridge().collect()
    assert type(metric) is Counter


@pytest.mark.medium
def test_probe_before_the_import_loses_nothing():
    program = """
import importlib.util, sys
from heliograph.otel._auto_instrumentation.prometheus_metrics import PrometheusMetrics
finders = list(sys.meta_path)
PrometheusMetrics("cumulative").begin(None)
for _ in range(2):
    assert importlib.util.find_spec("prometheus_client")
import prometheus_client
assert type(prometheus_client.Counter("orders", "Orders")) is not prometheus_client.Counter
assert sys.meta_path == finders
"""
    run_script(program)


IMPORTED_LATE = """
import sys
from heliograph import otel
from heliograph.otel._auto_instrumentation.prometheus_metrics import prometheus_client_texts

finders = list(sys.meta_path)
bridge = otel.configure(service_name="shop", auto_instrument=True)
assert bridge.flush(60)
assert "heliograph.otel._auto_instrumentation.prometheus.exporter" not in sys.modules
assert prometheus_client_texts([], str, openmetrics=False) == ([], [])
assert "heliograph.otel._auto_instrumentation.prometheus.families" not in sys.modules
if "without_hook" in sys.argv:
    sys.meta_path[:] = finders

import prometheus_client
prometheus_client.Counter("orders", "Orders").inc(3)
assert bridge.shutdown(60)
"""


@pytest.mark.thorough
@pytest.mark.parametrize("arguments", [[], ["without_hook"]])
def test_exporter_is_only_loaded_with_prometheus_client(collector, arguments):
    run_script(IMPORTED_LATE, *arguments, export_to=collector)

    assert [point.value for point in collector.metric("orders").points] == [3]
