# SPDX-License-Identifier: Apache-2.0
"""A service that moves over from prometheus_client finds the same series in `/metrics`."""

from __future__ import annotations

import json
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

from heliograph.metrics.points import NumberPoint
from heliograph.otel.libraries import prometheus_families, prometheus_metrics
from tests.otel.libraries.support import StubPrometheusCollector
from tests.support.processes import clean_environment, run_in_child
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SERVICE = Path(__file__).with_name("prometheus_service.py")
MOVING = ("process_", "python_gc_")
LASTING = {"counter", "histogram", "summary"}


class Service:
    """One process of the service."""

    def __init__(self, **variables):
        self.process = subprocess.Popen(
            [sys.executable, SERVICE],
            env=clean_environment(**variables),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def do(self, *command):
        print(*command, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def texts(self):
        """Yield heliograph's series and prometheus_client's, of both formats."""
        ours, theirs, *others = self.do("scrape")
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
        service.do("use_single_process_features")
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
        "HELIOGRAPH_MULTIPROCESS_DIR": str(tmp_path / "ours"),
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

        services[0].do("count_in_private_registry")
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
        assert self.answers.wait(WAIT_TIMEOUT_S)
        for name in self.names:
            yield CounterMetricFamily(name, "", self.total(name))

    def total(self, _name):
        return 3


class Broken(Rooms):
    def total(self, name):
        raise LookupError(name)


def totals(metrics):
    return {
        metric.name: point.value if isinstance(point, NumberPoint) else point.count
        for metric in metrics
        for point in metric.points
        if not metric.name.startswith(("python", "process"))
    }


def test_a_collector_that_hangs_or_raises_costs_only_itself(
    register, start_prometheus_bridge, monkeypatch, caplog
):
    slow, rooms = register(Rooms("slow")), register(Rooms("rooms"))
    register(Broken("broken"))
    programs = start_prometheus_bridge()
    slow.answers.clear()

    def join_or_time_out(thread, _timeout=None):
        """Let the time limit expire immediately for the blocked collector, and never for others."""

        def is_blocked():
            return thread.collector is slow and not slow.answers.is_set()

        wait_until(lambda: is_blocked() or not thread.is_alive(), interval=0.001)

    monkeypatch.setattr(prometheus_families._CollectorThread, "join", join_or_time_out)

    assert totals(programs.collect()) == {"rooms": 3}
    rooms.names = ("rooms", "attic")
    assert totals(programs.collect()) == {"rooms": 3, "attic": 3}
    assert ["Broken" in each or "Rooms" in each for each in caplog.messages] == [True, True]

    (late,) = programs._reader._timed_out.values()
    slow.answers.set()
    late.join()
    assert totals(programs.collect()) == {"rooms": 3, "attic": 3, "slow": 3}


def test_differences_are_exported_once(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    sizes = register(prometheus_client.Histogram("sizes", "Sizes", buckets=[1, 5]))
    orders.inc(2)
    programs = start_prometheus_bridge("delta")
    sizes.observe(3)

    assert totals(programs.collect()) == {"orders": 2, "sizes": 1}
    orders.inc(5)
    sizes.observe(4)
    sizes.observe(9)
    found = {each.name: each for each in programs.collect()}
    assert totals(found.values()) == {"orders": 5, "sizes": 2}
    assert found["sizes"].points[0].counts == (0, 1, 1)
    assert found["sizes"].temporality == "delta"


@pytest.mark.parametrize("number", [int, Decimal, str])
def test_the_total_of_a_collector_is_added_once(
    register, start_prometheus_bridge, tmp_path, number
):
    """The driver of a database gives a sum as `Decimal`, and a file gives it as text."""
    collector, programs = (
        register(StubPrometheusCollector()),
        start_prometheus_bridge(directory=tmp_path),
    )
    for total in (5, 5, 7):
        collector.families = [CounterMetricFamily("paid", "Paid", number(total))]
        programs.observe()
        assert totals(programs._shared._aggregate.collect()) == {"paid": total}


def test_a_sum_may_fall_and_be_negative(register, start_prometheus_bridge):
    balance = register(prometheus_client.Summary("balance", "Balance"))
    programs = start_prometheus_bridge("delta")
    for amount in (10, -3, -20, 1):
        balance.observe(amount)
        (point,) = next(each.points for each in programs.collect() if each.name == "balance")
        assert (point.count, point.sum) == (1, amount)


def test_a_histogram_begins_anew_with_all_of_its_buckets(register, start_prometheus_bridge):
    collector, programs = register(StubPrometheusCollector()), start_prometheus_bridge("delta")
    for small, count, total in ((4, 5, 9), (1, 6, 50)):
        buckets = [("1", small), ("+Inf", count)]
        collector.families = [HistogramMetricFamily("waits", "Waits", buckets, total)]
        (point,) = next(each.points for each in programs.collect() if each.name == "waits")
        assert (point.counts, point.sum) == ((small, count - small), total)


def test_totals_of_vanished_series_are_kept_up_to_a_limit(
    register, start_prometheus_bridge, monkeypatch
):
    monkeypatch.setattr(prometheus_metrics, "_MAX_ABSENT_SAMPLES", 1)
    collector, programs = register(StubPrometheusCollector()), start_prometheus_bridge("delta")
    for names in (["old"], ["recent"], []):
        collector.families = [CounterMetricFamily(name, "Paid", 5) for name in names]
        programs.collect()
    collector.families = [CounterMetricFamily(name, "Paid", 7) for name in ("old", "recent")]

    assert totals(programs.collect()) == {"old": 7, "recent": 2}


def test_quantiles_are_named_and_make_no_series(register, start_prometheus_bridge, caplog):
    family = SummaryMetricFamily("pauses", "Pauses", labels=["le"])
    family.add_metric(["a label like any other"], 2, 4.0)
    family.add_sample("pauses", {"le": "a label like any other", "quantile": "0.5"}, 1.5)
    register(StubPrometheusCollector()).families = [family]

    (point,) = next(
        each.points for each in start_prometheus_bridge().collect() if each.name == "pauses"
    )
    assert (point.attributes, point.count, point.sum) == ({"le": "a label like any other"}, 2, 4)
    assert "quantiles of pauses: only counts" in caplog.text


def test_invalid_family_does_not_affect_other_metrics(register, start_prometheus_bridge, caplog):
    odd = CounterMetricFamily("odd", "Odd")
    odd.add_sample("odd_total", None, 1)
    register(StubPrometheusCollector()).families = [
        None,
        odd,
        CounterMetricFamily("paid", "Paid", 5),
    ]

    assert totals(start_prometheus_bridge("delta").collect()) == {"paid": 5}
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


def test_a_child_exports_what_it_has_counted_itself(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(40)
    programs = start_prometheus_bridge()

    def child():
        programs.restart()
        orders.inc(2)
        assert totals(programs.collect())["orders"] == 2

    assert run_in_child(child) == 0


def test_values_name_the_sampled_span_that_they_are_of(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    sizes = register(prometheus_client.Histogram("sizes", "Sizes", buckets=[1, 5]))
    programs = start_prometheus_bridge()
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


def test_workers_go_on_where_the_bridge_before_has_ended(
    register, start_prometheus_bridge, tmp_path
):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(2)
    first = start_prometheus_bridge(directory=tmp_path)
    orders.inc()
    first.end()
    orders.inc()
    second = start_prometheus_bridge(directory=tmp_path)
    orders.inc()

    assert totals(second._shared._aggregate.collect())["orders"] == 5
    orders.reset()
    assert not totals(second._shared._aggregate.collect())["orders"]


def test_a_new_worker_leaves_the_most_recent_value_as_it_is(
    register, start_prometheus_bridge, tmp_path
):
    def worker_before():
        start_prometheus_bridge(directory=tmp_path)
        prometheus_client.Gauge("succeeded", "Time", multiprocess_mode="mostrecent").set(11)

    assert run_in_child(worker_before) == 0

    programs = start_prometheus_bridge(directory=tmp_path)
    succeeded = prometheus_client.Gauge("succeeded", "Time", multiprocess_mode="mostrecent")
    register(succeeded)
    assert totals(programs._shared._aggregate.collect())["succeeded"] == 11
    succeeded.set(0)
    assert totals(programs._shared._aggregate.collect())["succeeded"] == 0


def test_a_gauge_has_no_value_before_its_function_was_asked(
    register, start_prometheus_bridge, tmp_path
):
    programs = start_prometheus_bridge(directory=tmp_path)
    register(prometheus_client.Gauge("depth", "Asked")).set_function(lambda: 12)
    assert "depth" not in totals(programs._shared._aggregate.collect())
    programs.observe()
    assert totals(programs._shared._aggregate.collect())["depth"] == 12


def test_a_registry_of_the_program_is_shared_if_it_is_registered(
    register, start_prometheus_bridge, tmp_path
):
    own = prometheus_client.CollectorRegistry()
    prometheus_client.Counter("before", "Before", registry=own).inc(2)
    register(own)
    programs = start_prometheus_bridge(directory=tmp_path)
    waiting = prometheus_client.Gauge("after", "After", registry=own, multiprocess_mode="livesum")
    waiting.set(3)

    found = programs._shared._aggregate.collect()
    assert totals(found) == {"before": 2, "after": 3}
    assert next(each for each in found if each.name == "after").definition.workers == "sum"
