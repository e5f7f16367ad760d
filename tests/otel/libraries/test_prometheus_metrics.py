# SPDX-License-Identifier: Apache-2.0
"""A service that moves over from prometheus_client finds the same series in `/metrics`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from decimal import Decimal
from pathlib import Path

import prometheus_client
import pytest
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, use_span
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, SummaryMetricFamily
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families as plain

from heliograph.metrics import Aggregate
from heliograph.metrics.points import NumberPoint
from heliograph.metrics.shared.workers import Workers
from heliograph.otel.libraries import prometheus_families, prometheus_metrics
from heliograph.otel.libraries.prometheus_metrics import PrometheusMetrics
from tests.metrics.support import ORDER_COUNTER
from tests.support.processes import fork_child

SERVICE = Path(__file__).with_name("prometheus_service.py")
MOVING = ("process_", "python_gc_")
LASTING = {"counter", "histogram", "summary"}


class Service:
    """One process of the service."""

    def __init__(self, **variables):
        env = {key: value for key, value in os.environ.items() if "OTEL" not in key} | variables
        self.process = subprocess.Popen(
            [sys.executable, SERVICE],
            env=env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def do(self, *command):
        print(*command, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def texts(self):
        """Yield heliograph's series and prometheus_client's, of both formats."""
        ours, theirs, *others = self.do("show")
        yield samples(ours, plain), samples(theirs, plain)
        yield tuple(samples(each, openmetrics.text_string_to_metric_families) for each in others)

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


def samples(text, parse):
    return {
        (family.name, family.type, family.documentation, each.name, *sorted(each.labels.items())): (
            None if each.name.startswith(MOVING) else round(each.value, 9),
            each.exemplar,
        )
        for family in parse(text)
        for each in family.samples
        if "otel_scope_name" not in each.labels and each.name != "target_info"
    }


@pytest.mark.thorough
def test_a_process_alone_has_the_series_of_prometheus_client():
    service = Service()
    try:
        service.do("work", 3)
        service.do("alone")
        for ours, theirs in service.texts():
            assert ours == theirs
            assert len(ours) > 40
    finally:
        service.kill()


@pytest.mark.thorough
@pytest.mark.parametrize(
    "variables", [{"OTEL_METRICS_EXPORTER": "none"}, {"OTEL_EXPORTER_OTLP_ENDPOINT": "ftp://a"}]
)
def test_metrics_that_are_not_exported_are_shown(variables):
    service = Service(**variables)
    try:
        service.do("work", 3)
        for ours, theirs in service.texts():
            assert ours == theirs
    finally:
        service.kill()


@pytest.mark.thorough
def test_four_workers_have_the_series_of_prometheus_client(tmp_path):
    (tmp_path / "theirs").mkdir()
    folders = {
        "HELIOGRAPH_WORKERS": str(tmp_path / "ours"),
        "PROMETHEUS_MULTIPROC_DIR": str(tmp_path / "theirs"),
    }
    services = [Service(**folders) for _ in range(4)]
    try:
        for number, service in enumerate(services):
            service.do("work", number)
        for ours, theirs in services[0].texts():
            known = {name for _, _, _, name, *_ in theirs}
            assert {key: each for key, each in ours.items() if key[3] in known} == theirs
            assert len(theirs) > 40

        services[3].do("work", 9)
        services[3].kill()
        for ours, theirs in services[1].texts():
            lasting = {key: each for key, each in theirs.items() if key[1] in LASTING}
            assert lasting.items() <= ours.items()

        services[0].do("private")
        (ours, _), _ = services[0].texts()
        orders = {key[4:]: value for key, (value, _) in ours.items() if key[0] == "shop_orders"}
        assert orders[("country", "de"),] == 5
    finally:
        for service in services:
            service.kill()


class Rooms:
    """A collector of the program's own, whose metrics change."""

    def __init__(self, *names):
        self.names = names
        self.answers = threading.Event()
        self.answers.set()

    def describe(self):
        return []

    def collect(self):
        assert self.answers.wait(60)
        for name in self.names:
            yield CounterMetricFamily(name, "", self.total(name))

    def total(self, _name):
        return 3


class Broken(Rooms):
    def total(self, name):
        raise LookupError(name)


@pytest.fixture
def register():
    made = []

    def add(collector):
        made.append(collector)
        if collector not in prometheus_client.REGISTRY._collector_to_names:
            prometheus_client.REGISTRY.register(collector)
        return collector

    yield add
    for each in made:
        prometheus_client.REGISTRY.unregister(each)


@pytest.fixture
def exported():
    """Start the export of a bridge, and end it after the test."""
    begun = []

    def begin(temporality="cumulative", folder=None):
        programs = PrometheusMetrics(temporality)
        begun.append(programs)
        workers = None if folder is None else Workers(folder)
        programs.begin(Aggregate([ORDER_COUNTER], workers=workers))
        return programs

    yield begin
    for each in begun:
        each.end()


def totals(metrics):
    return {
        metric.name: point.value if isinstance(point, NumberPoint) else point.count
        for metric in metrics
        for point in metric.points
        if not metric.name.startswith(("python", "process"))
    }


def test_a_collector_that_hangs_or_raises_costs_only_itself(
    register, exported, monkeypatch, caplog
):
    monkeypatch.setattr(prometheus_families, "_COLLECT_TIMEOUT_S", 0.05)
    slow, rooms = register(Rooms("slow")), register(Rooms("rooms"))
    register(Broken("broken"))
    programs = exported()
    slow.answers.clear()

    assert totals(programs.collect()) == {"rooms": 3}
    rooms.names = ("rooms", "attic")
    assert totals(programs.collect()) == {"rooms": 3, "attic": 3}
    assert ["Broken" in each or "Rooms" in each for each in caplog.messages] == [True, True]

    (late,) = programs._reader._timed_out.values()
    slow.answers.set()
    late.join()
    assert totals(programs.collect()) == {"rooms": 3, "attic": 3, "slow": 3}


def test_differences_are_exported_once(register, exported):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    sizes = register(prometheus_client.Histogram("sizes", "Sizes", buckets=[1, 5]))
    orders.inc(2)
    programs = exported("delta")
    sizes.observe(3)

    assert totals(programs.collect()) == {"orders": 2, "sizes": 1}
    orders.inc(5)
    sizes.observe(4)
    sizes.observe(9)
    found = {each.name: each for each in programs.collect()}
    assert totals(found.values()) == {"orders": 5, "sizes": 2}
    assert found["sizes"].points[0].counts == (0, 1, 1)
    assert found["sizes"].temporality == "delta"


class Saying:
    """A collector that says the families that the test has given it."""

    def __init__(self):
        self.families = []

    def collect(self):
        return self.families


@pytest.mark.parametrize("number", [int, Decimal, str])
def test_the_total_of_a_collector_is_added_once(register, exported, tmp_path, number):
    """The driver of a database gives a sum as `Decimal`, and a file gives it as text."""
    collector, programs = register(Saying()), exported(folder=tmp_path)
    for total in (5, 5, 7):
        collector.families = [CounterMetricFamily("paid", "Paid", number(total))]
        programs.observe()
        assert totals(programs._shared._aggregate.collect()) == {"paid": total}


def test_a_sum_may_fall_and_be_negative(register, exported):
    balance = register(prometheus_client.Summary("balance", "Balance"))
    programs = exported("delta")
    for amount in (10, -3, -20, 1):
        balance.observe(amount)
        (point,) = next(each.points for each in programs.collect() if each.name == "balance")
        assert (point.count, point.sum) == (1, amount)


def test_a_histogram_begins_anew_with_all_of_its_buckets(register, exported):
    collector, programs = register(Saying()), exported("delta")
    for small, count, total in ((4, 5, 9), (1, 6, 50)):
        buckets = [("1", small), ("+Inf", count)]
        collector.families = [HistogramMetricFamily("waits", "Waits", buckets, total)]
        (point,) = next(each.points for each in programs.collect() if each.name == "waits")
        assert (point.counts, point.sum) == ((small, count - small), total)


def test_totals_of_vanished_series_are_kept_up_to_a_limit(register, exported, monkeypatch):
    monkeypatch.setattr(prometheus_metrics, "_MAX_ABSENT_SAMPLES", 1)
    collector, programs = register(Saying()), exported("delta")
    for names in (["old"], ["recent"], []):
        collector.families = [CounterMetricFamily(name, "Paid", 5) for name in names]
        programs.collect()
    collector.families = [CounterMetricFamily(name, "Paid", 7) for name in ("old", "recent")]

    assert totals(programs.collect()) == {"old": 7, "recent": 2}


def test_quantiles_are_named_and_make_no_series(register, exported, caplog):
    family = SummaryMetricFamily("pauses", "Pauses", labels=["le"])
    family.add_metric(["a label like any other"], 2, 4.0)
    family.add_sample("pauses", {"le": "a label like any other", "quantile": "0.5"}, 1.5)
    register(Saying()).families = [family]

    (point,) = next(each.points for each in exported().collect() if each.name == "pauses")
    assert (point.attributes, point.count, point.sum) == ({"le": "a label like any other"}, 2, 4)
    assert "quantiles of pauses: only counts" in caplog.text


def test_invalid_family_does_not_affect_other_metrics(register, exported, caplog):
    odd = CounterMetricFamily("odd", "Odd")
    odd.add_sample("odd_total", None, 1)
    register(Saying()).families = [None, odd, CounterMetricFamily("paid", "Paid", 5)]

    assert totals(exported("delta").collect()) == {"paid": 5}
    assert "metric None: " in caplog.text
    assert "metric odd: " in caplog.text


def test_a_label_that_cannot_be_read_costs_the_scrape_only_its_metric(caplog):
    class Unreadable:
        def __repr__(self):
            raise RuntimeError

    odd = CounterMetricFamily("unreadable", "Odd")
    odd.add_sample("unreadable_total", {"of": Unreadable()}, 1)
    families = [odd, CounterMetricFamily("paid", "Paid", 5)]

    (text,) = prometheus_families.texts(families, openmetrics=False)
    assert "paid_total 5" in text
    assert "metric unreadable: AttributeError" in caplog.text


def test_a_child_exports_what_it_has_counted_itself(register, exported):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(40)
    programs = exported()

    def child():
        programs.restart()
        orders.inc(2)
        assert totals(programs.collect())["orders"] == 2

    assert os.waitpid(fork_child(child), 0)[1] == 0


def test_values_name_the_sampled_span_that_they_are_of(register, exported):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    sizes = register(prometheus_client.Histogram("sizes", "Sizes", buckets=[1, 5]))
    programs = exported()
    sampled = SpanContext(10, 11, is_remote=False, trace_flags=TraceFlags(TraceFlags.SAMPLED))
    with use_span(NonRecordingSpan(sampled)):
        orders.inc(2)
        sizes.observe(3)
        sizes.observe(9, {"trace_id": "c", "span_id": "d", "of": "theirs"})

    found = {each.name: each.points[0].exemplars for each in programs.collect() if each.points}
    spans = {
        name: [(each.value, each.trace_id, each.span_id, each.attributes) for each in found[name]]
        for name in ("orders", "sizes")
    }
    assert spans == {
        "orders": [(2, 10, 11, {})],
        "sizes": [(3, 10, 11, {}), (9, 12, 13, {"of": "theirs"})],
    }


def test_workers_go_on_where_the_bridge_before_has_ended(register, exported, tmp_path):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(2)
    first = exported(folder=tmp_path)
    orders.inc()
    first.end()
    orders.inc()
    second = exported(folder=tmp_path)
    orders.inc()

    assert totals(second._shared._aggregate.collect())["orders"] == 5
    orders.reset()
    assert not totals(second._shared._aggregate.collect())["orders"]


def test_a_new_worker_leaves_the_most_recent_value_as_it_is(register, exported, tmp_path):
    def worker_before():
        exported(folder=tmp_path)
        prometheus_client.Gauge("succeeded", "Time", multiprocess_mode="mostrecent").set(11)

    assert os.waitpid(fork_child(worker_before), 0)[1] == 0

    programs = exported(folder=tmp_path)
    succeeded = prometheus_client.Gauge("succeeded", "Time", multiprocess_mode="mostrecent")
    register(succeeded)
    assert totals(programs._shared._aggregate.collect())["succeeded"] == 11
    succeeded.set(0)
    assert totals(programs._shared._aggregate.collect())["succeeded"] == 0


def test_a_gauge_has_no_value_before_its_function_was_asked(register, exported, tmp_path):
    programs = exported(folder=tmp_path)
    register(prometheus_client.Gauge("depth", "Asked")).set_function(lambda: 12)
    assert "depth" not in totals(programs._shared._aggregate.collect())
    programs.observe()
    assert totals(programs._shared._aggregate.collect())["depth"] == 12


def test_a_registry_of_the_program_is_shared_if_it_is_registered(register, exported, tmp_path):
    own = prometheus_client.CollectorRegistry()
    prometheus_client.Counter("before", "Before", registry=own).inc(2)
    register(own)
    programs = exported(folder=tmp_path)
    waiting = prometheus_client.Gauge("after", "After", registry=own, multiprocess_mode="livesum")
    waiting.set(3)

    found = programs._shared._aggregate.collect()
    assert totals(found) == {"before": 2, "after": 3}
    assert next(each for each in found if each.name == "after").definition.workers == "sum"
