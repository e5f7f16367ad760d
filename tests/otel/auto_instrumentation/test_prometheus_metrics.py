# SPDX-License-Identifier: Apache-2.0
"""A service that migrates from prometheus_client keeps the same series in `/metrics`."""

from __future__ import annotations

import json
import os
import queue
import subprocess
import sys
import threading
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import prometheus_client
import pytest
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, use_span
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, SummaryMetricFamily
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families as plain

from heliograph.metrics._points import NumberPoint
from heliograph.otel._auto_instrumentation import prometheus_metrics
from heliograph.otel._auto_instrumentation.prometheus import collectors, ledger
from heliograph.otel._auto_instrumentation.prometheus.families import texts
from tests.otel.auto_instrumentation.support import StubPrometheusCollector
from tests.support.processes import clean_environment, run_in_child
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SERVICE = Path(__file__).with_name("prometheus_service.py")
VOLATILE_PREFIXES = ("process_", "python_gc_")
CUMULATIVE_TYPES = {"counter", "histogram", "summary"}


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
            None if each.name.startswith(VOLATILE_PREFIXES) else round(each.value, 9),
            each.exemplar,
        )
        for family in parse(text)
        for each in family.samples
        if "otel_scope_name" not in each.labels and each.name != "target_info"
    }


@pytest.mark.thorough
def test_single_process_has_the_same_series_as_prometheus_client():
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
def test_scrape_includes_metrics_that_are_not_exported(variables):
    service = Service(**variables)
    try:
        service.do("work", 3)
        for ours, theirs in service.texts():
            assert ours == theirs
    finally:
        service.kill()


@pytest.mark.thorough
def test_four_workers_have_the_same_series_as_prometheus_client(tmp_path):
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
            lasting = {key: each for key, each in theirs.items() if key[1] in CUMULATIVE_TYPES}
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

    def describe(self):
        return []

    def collect(self):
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


@pytest.fixture
def clock(monkeypatch):
    """The clock of the collectors' time limit, which only advances when a test sets `now`."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(collectors, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(
        collectors._CollectorThread,
        "join",
        lambda thread, _timeout: threading.Thread.join(thread, 0.001),
    )
    return clock


class SlowCollector:
    """Counts its runs. Each takes `duration_s` on the clock, and waits for `finish_run`."""

    def __init__(self, clock):
        self.clock = clock
        self.duration_s = 7
        self.runs = 0
        self.threads = queue.Queue()
        self.permits = threading.Semaphore(0)

    def describe(self):
        return []

    def collect(self):
        self.runs += 1
        self.clock.now += self.duration_s
        self.threads.put(threading.current_thread())
        assert self.permits.acquire(timeout=WAIT_TIMEOUT_S)
        yield CounterMetricFamily("runs", "", self.runs)

    def finish_run(self):
        thread = self.threads.get(timeout=WAIT_TIMEOUT_S)
        self.permits.release()
        threading.Thread.join(thread, WAIT_TIMEOUT_S)


def test_hung_or_failing_collector_does_not_affect_others(
    register, start_prometheus_bridge, clock, caplog
):
    slow = register(SlowCollector(clock))
    rooms = register(Rooms("rooms"))
    register(Broken("broken"))
    bridge = start_prometheus_bridge()

    assert totals(bridge.collect()) == {"rooms": 3}
    rooms.names = ("rooms", "attic")
    assert totals(bridge.collect()) == {"rooms": 3, "attic": 3}
    timeout, failure = caplog.messages
    assert "SlowCollector" in timeout
    assert "Broken" in failure
    slow.finish_run()


def test_slow_collector_appears_in_every_read_after_its_first_result(clock):
    slow = SlowCollector(clock)
    reader = collectors.CollectorReader()

    def read():
        return [family.samples[0].value for family in reader.families([slow])]

    assert read() == []
    for run in (1, 2):
        slow.finish_run()
        assert read() == [run]
        assert read() == [run]
    slow.finish_run()


def test_slow_collector_disappears_if_it_hangs(clock):
    slow = SlowCollector(clock)
    reader = collectors.CollectorReader()
    reader.families([slow])
    slow.finish_run()
    slow.duration_s = 301
    assert reader.families([slow])
    wait_until(lambda: not slow.threads.empty())

    assert not reader.families([slow])
    slow.finish_run()


def test_slow_collector_is_awaited_again_once_it_is_fast(clock):
    slow = SlowCollector(clock)
    reader = collectors.CollectorReader()
    reader.families([slow])
    slow.finish_run()
    slow.duration_s = 0
    reader.families([slow])
    slow.finish_run()
    slow.permits.release()

    (family,) = reader.families([slow])
    assert family.samples[0].value == 3


def test_deltas_are_exported_once(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    sizes = register(prometheus_client.Histogram("sizes", "Sizes", buckets=[1, 5]))
    orders.inc(2)
    bridge = start_prometheus_bridge("delta")
    sizes.observe(3)

    assert totals(bridge.collect()) == {"orders": 2, "sizes": 1}
    orders.inc(5)
    sizes.observe(4)
    sizes.observe(9)
    found = {each.name: each for each in bridge.collect()}
    assert totals(found.values()) == {"orders": 5, "sizes": 2}
    assert found["sizes"].points[0].counts == (0, 1, 1)
    assert found["sizes"].temporality == "delta"


@pytest.mark.parametrize("number", [int, Decimal, str])
def test_collector_total_is_added_once(register, start_prometheus_bridge, tmp_path, number):
    """The driver of a database gives a sum as `Decimal`, and a file gives it as text."""
    collector, bridge = (
        register(StubPrometheusCollector()),
        start_prometheus_bridge(directory=tmp_path),
    )
    for total in (5, 5, 7):
        collector.families = [CounterMetricFamily("paid", "Paid", number(total))]
        bridge.observe()
        assert totals(bridge._aggregate.collect()) == {"paid": total}


def test_summary_sum_may_decrease_and_be_negative(register, start_prometheus_bridge):
    balance = register(prometheus_client.Summary("balance", "Balance"))
    bridge = start_prometheus_bridge("delta")
    for amount in (10, -3, -20, 1):
        balance.observe(amount)
        (point,) = next(each.points for each in bridge.collect() if each.name == "balance")
        assert (point.count, point.sum) == (1, amount)


def test_histogram_reset_applies_to_all_buckets(register, start_prometheus_bridge):
    collector, bridge = register(StubPrometheusCollector()), start_prometheus_bridge("delta")
    for small, count, total in ((4, 5, 9), (1, 6, 50)):
        buckets = [("1", small), ("+Inf", count)]
        collector.families = [HistogramMetricFamily("waits", "Waits", buckets, total)]
        (point,) = next(each.points for each in bridge.collect() if each.name == "waits")
        assert (point.counts, point.sum) == ((small, count - small), total)


def test_totals_of_vanished_series_are_kept_up_to_a_limit(
    register, start_prometheus_bridge, monkeypatch
):
    monkeypatch.setattr(ledger, "_MAX_ABSENT_SAMPLES", 1)
    collector, bridge = register(StubPrometheusCollector()), start_prometheus_bridge("delta")
    for names in (["old"], ["recent"], []):
        collector.families = [CounterMetricFamily(name, "Paid", 5) for name in names]
        bridge.collect()
    collector.families = [CounterMetricFamily(name, "Paid", 7) for name in ("old", "recent")]

    assert totals(bridge.collect()) == {"old": 7, "recent": 2}


def test_quantiles_are_omitted_with_a_warning(register, start_prometheus_bridge, caplog):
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


def test_unreadable_label_only_omits_its_metric_from_the_scrape(caplog):
    class Unreadable:
        def __repr__(self):
            raise RuntimeError

    odd = CounterMetricFamily("unreadable", "Odd")
    odd.add_sample("unreadable_total", {"of": Unreadable()}, 1)
    families = [odd, CounterMetricFamily("paid", "Paid", 5)]

    (text,) = texts(families, openmetrics=False)
    assert "paid_total 5" in text
    assert "metric unreadable: AttributeError" in caplog.text


@pytest.mark.medium
def test_forked_child_excludes_inherited_totals(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(40)
    bridge = start_prometheus_bridge()

    def child():
        bridge.restart()
        orders.inc(2)
        assert totals(bridge.collect())["orders"] == 2

    assert run_in_child(child) == 0


def test_values_get_the_sampled_span_as_an_exemplar(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    sizes = register(prometheus_client.Histogram("sizes", "Sizes", buckets=[1, 5]))
    bridge = start_prometheus_bridge()
    sampled = SpanContext(10, 11, is_remote=False, trace_flags=TraceFlags(TraceFlags.SAMPLED))
    with use_span(NonRecordingSpan(sampled)):
        orders.inc(2)
        sizes.observe(3)
        sizes.observe(9, {"trace_id": "c", "span_id": "d", "of": "theirs"})

    found = {each.name: each.points[0].exemplars for each in bridge.collect() if each.points}
    spans = {
        name: [(each.value, each.trace_id, each.span_id, each.attributes) for each in found[name]]
        for name in ("orders", "sizes")
    }
    assert spans == {
        "orders": [(2, 10, 11, {})],
        "sizes": [(3, 10, 11, {}), (9, 12, 13, {"of": "theirs"})],
    }


def test_shared_totals_continue_across_bridges(register, start_prometheus_bridge, tmp_path):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(2)
    first = start_prometheus_bridge(directory=tmp_path)
    orders.inc()
    first.end()
    orders.inc()
    second = start_prometheus_bridge(directory=tmp_path)
    orders.inc()

    assert totals(second._aggregate.collect())["orders"] == 5


@pytest.mark.medium
def test_new_worker_does_not_overwrite_a_mostrecent_gauge(
    register, start_prometheus_bridge, tmp_path
):
    def worker_before():
        start_prometheus_bridge(directory=tmp_path)
        prometheus_client.Gauge("succeeded", "Time", multiprocess_mode="mostrecent").set(11)

    assert run_in_child(worker_before) == 0

    bridge = start_prometheus_bridge(directory=tmp_path)
    succeeded = prometheus_client.Gauge("succeeded", "Time", multiprocess_mode="mostrecent")
    register(succeeded)
    assert totals(bridge._aggregate.collect())["succeeded"] == 11
    succeeded.set(0)
    assert totals(bridge._aggregate.collect())["succeeded"] == 0


def test_function_gauge_has_no_value_until_it_is_polled(
    register, start_prometheus_bridge, tmp_path
):
    bridge = start_prometheus_bridge(directory=tmp_path)
    register(prometheus_client.Gauge("depth", "Asked")).set_function(lambda: 12)
    assert "depth" not in totals(bridge._aggregate.collect())
    bridge.observe()
    assert totals(bridge._aggregate.collect())["depth"] == 12


def test_nested_registry_is_shared(register, start_prometheus_bridge, tmp_path):
    own = prometheus_client.CollectorRegistry()
    prometheus_client.Counter("before", "Before", registry=own).inc(2)
    register(own)
    bridge = start_prometheus_bridge(directory=tmp_path)
    waiting = prometheus_client.Gauge("after", "After", registry=own, multiprocess_mode="livesum")
    waiting.set(3)

    found = bridge._aggregate.collect()
    assert totals(found) == {"before": 2, "after": 3}
    assert next(each for each in found if each.name == "after").definition.workers == "sum"


def shared_totals(bridge):
    bridge.observe()
    return totals(bridge._aggregate.collect())


def shared_text(bridge):
    aggregate = bridge._aggregate
    _, families = prometheus_metrics.prometheus_client_texts(
        aggregate.collect(), aggregate.workers.process_of, openmetrics=False
    )
    return "".join(families)


@pytest.mark.medium
def test_reset_does_not_lower_a_shared_counter(register, start_prometheus_bridge, tmp_path):
    bridge = start_prometheus_bridge(directory=tmp_path)
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(10)
    orders.reset()
    orders.inc()

    assert shared_totals(bridge) == {"orders": 11}


def test_next_bridge_does_not_repeat_exported_deltas(register, start_prometheus_bridge):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    for amount in (5, 2):
        orders.inc(amount)
        bridge = start_prometheus_bridge("delta")
        assert totals(bridge.collect()) == {"orders": amount}
        bridge.end()

    assert totals(start_prometheus_bridge("cumulative").collect()) == {"orders": 7}


@pytest.mark.medium
def test_next_bridge_does_not_add_a_collectors_total_again(
    register, start_prometheus_bridge, tmp_path
):
    register(Rooms("rooms"))
    for _ in range(2):
        bridge = start_prometheus_bridge(directory=tmp_path)
        assert shared_totals(bridge) == {"rooms": 3}
        bridge.end()


def test_series_recreated_between_bridges_is_counted_in_full(
    register, start_prometheus_bridge, tmp_path
):
    orders = register(prometheus_client.Counter("orders", "Orders", ["shop"]))
    orders.labels("a").inc(5)
    orders.labels("a")._created -= 1  # the system clock may not advance during the test
    start_prometheus_bridge(directory=tmp_path).end()
    orders.clear()
    orders.labels("a").inc(2)

    assert shared_totals(start_prometheus_bridge(directory=tmp_path)) == {"orders": 7}


@pytest.mark.medium
@pytest.mark.parametrize(("method", "expected"), [("inc", 8), ("dec", 4), ("set", 8)])
def test_shared_gauge_starts_at_zero_in_a_forked_child(
    register, start_prometheus_bridge, tmp_path, method, expected
):
    bridge = start_prometheus_bridge(directory=tmp_path)
    running = register(prometheus_client.Gauge("running", "Jobs", multiprocess_mode="livesum"))
    running.inc(5)

    def child():
        bridge.restart()
        getattr(running, method)(2)
        running.inc()
        assert shared_totals(bridge) == {"running": expected}

    assert run_in_child(child) == 0


@pytest.mark.medium
def test_livemostrecent_gauge_ignores_exited_workers(register, start_prometheus_bridge, tmp_path):
    bridge = start_prometheus_bridge(directory=tmp_path)
    leader = register(prometheus_client.Gauge("leader", "", multiprocess_mode="livemostrecent"))
    leader.set(9)

    def child():
        bridge.restart()
        leader.set(1)
        assert shared_totals(bridge) == {"leader": 1}

    assert run_in_child(child) == 0
    assert shared_totals(bridge) == {"leader": 9}


@pytest.mark.parametrize("is_shared", [True, False])
def test_gauge_keeps_a_label_named_worker(register, start_prometheus_bridge, tmp_path, is_shared):
    if not is_shared:
        tmp_path.chmod(0o777)  # a world-writable directory is rejected
    bridge = start_prometheus_bridge(directory=tmp_path)
    register(prometheus_client.Gauge("tasks", "Tasks", ["worker"])).labels("celery@one").set(3)

    assert f'tasks{{pid="{os.getpid()}",worker="celery@one"}} 3' in shared_text(bridge)


@pytest.mark.medium
def test_summary_changed_to_a_histogram_keeps_its_count(
    register, start_prometheus_bridge, tmp_path
):
    def old_release():
        prometheus_client.Summary("checkout", "Time").observe(0.2)
        start_prometheus_bridge(directory=tmp_path)

    assert run_in_child(old_release) == 0
    bridge = start_prometheus_bridge(directory=tmp_path)
    register(prometheus_client.Histogram("checkout", "Time", buckets=[1])).observe(0.3)

    text = shared_text(bridge)
    assert "checkout_count 2" in text
    assert 'checkout_bucket{le="1.0"} 1' in text  # the summary's maximum is unknown


@pytest.mark.parametrize("name", ["requests_total", "requests"])
def test_counter_named_like_its_samples_is_exported(register, start_prometheus_bridge, name):
    collector = register(StubPrometheusCollector())
    bridge = start_prometheus_bridge("delta")
    for total, delta in ((42, 42), (45, 3), (2, 2)):
        family = prometheus_client.Metric(name, "Requests", "counter")
        family.add_sample(name, {}, total)
        collector.families = [family]
        assert totals(bridge.collect()) == {"requests": delta}


def test_sample_with_an_unrelated_name_is_reported(register, start_prometheus_bridge, caplog):
    family = prometheus_client.Metric("pool", "Pool", "gauge")
    family.add_sample("pool_idle", {}, 1)
    register(StubPrometheusCollector()).families = [family]

    assert not totals(start_prometheus_bridge().collect())
    assert "pool_idle" in caplog.text


@pytest.mark.parametrize(
    ("trace_id", "span_id"), [(str(2**127), "b"), ("a", str(2**63)), ("-a", "b"), ("0", "0")]
)
def test_exemplar_with_invalid_ids_is_omitted(register, start_prometheus_bridge, trace_id, span_id):
    orders = register(prometheus_client.Counter("orders", "Orders"))
    orders.inc(1, {"trace_id": trace_id, "span_id": span_id})

    metrics = {metric.name: metric for metric in start_prometheus_bridge().collect()}
    (point,) = metrics["orders"].points
    assert (point.value, point.exemplars) == (1, ())


@pytest.mark.parametrize("is_nested", [False, True])
def test_registering_again_does_not_repeat_shared_totals(
    register, start_prometheus_bridge, tmp_path, is_nested
):
    bridge = start_prometheus_bridge(directory=tmp_path)
    nested = prometheus_client.CollectorRegistry()
    orders = prometheus_client.Counter("orders", "Orders", registry=nested)
    collector = register(nested if is_nested else orders)
    orders.inc(5)
    prometheus_client.REGISTRY.unregister(collector)
    prometheus_client.REGISTRY.register(collector)

    assert shared_totals(bridge) == {"orders": 5}


@pytest.mark.parametrize(
    ("kind", "method", "options"),
    [("Gauge", "set", {}), ("Histogram", "observe", {"buckets": [1, 2, 3]})],
)
def test_name_reused_for_another_kind_of_metric_is_not_shared(
    register, start_prometheus_bridge, tmp_path, caplog, kind, method, options
):
    bridge = start_prometheus_bridge(directory=tmp_path)
    original = prometheus_client.Histogram("sizes", "Sizes", buckets=[1])
    original.observe(1)
    prometheus_client.REGISTRY.unregister(original)
    replacement = register(getattr(prometheus_client, kind)("sizes", "Sizes", **options))
    getattr(replacement, method)(2)

    assert shared_totals(bridge) == {"sizes": 1}
    assert "not shared" in caplog.text
