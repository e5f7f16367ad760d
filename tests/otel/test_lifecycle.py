# SPDX-License-Identifier: Apache-2.0
"""Replacing a bridge loses no event and repeats no total, and a failed call changes nothing."""

from __future__ import annotations

import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import Mock

import pytest
from opentelemetry import trace

from heliograph.catalog import load
from heliograph.otel import ConfigurationError, TailSampling, instrument
from heliograph.otel._process import grace_period, hooks
from tests.support.exporting import run_script
from tests.support.processes import BIN
from tests.support.scripted_collector import Response, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S

needs_posix = pytest.mark.skipif(sys.platform == "win32", reason="needs fork and file locks")

SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  count: {type: int, brief: Count}
events:
  shop.sold: {brief: A sale, measurements: [count]}
spans:
  shop.checkout: {brief: A checkout}
metrics:
  shop.sales: {instrument: counter, event: shop.sold, brief: Sales}
  shop.basket: {instrument: last_value, event: shop.sold, measurement: count, brief: Items}
  shop.shelved:
    {instrument: last_value, event: shop.sold, measurement: count, workers: sum, brief: Items}
"""


@pytest.fixture
def start(start_export, receiver, telemetry, monkeypatch):
    """A function that configures the export of `SHOP`, and returns the bridge."""
    monkeypatch.setattr(grace_period, "_GRACE_PERIOD_S", WAIT_TIMEOUT_S)
    return partial(start_export, receiver, SHOP, telemetry=telemetry, undeclared="export")


def values(receiver, name):
    return [
        point.as_int or point.as_double
        for metric in receiver.accepted("metrics")
        if metric.name == name
        for point in (*metric.sum.data_points, *metric.gauge.data_points)
        if point.start_time_unix_nano != point.time_unix_nano  # omits the first zeros
    ]


def is_orphan(span):
    return any(attribute.key == "heliograph.orphan" for attribute in span.attributes)


@pytest.mark.medium
def test_events_of_another_thread_are_exported_once(start, receiver, telemetry):
    done = threading.Event()

    def sell():
        count = 0
        while not done.wait(0.001) and count < 1000:
            with telemetry.span("shop.checkout"):
                telemetry.execute("shop.sold", {"count": 1})
                telemetry.execute("mill.ground")
            count += 1
        return count

    start(temporality="delta")
    with ThreadPoolExecutor(1) as pool:
        selling = pool.submit(sell)
        for key in "abc":
            bridge = start(temporality="delta", headers={"api-key": key})
        done.set()
    assert bridge.shutdown(WAIT_TIMEOUT_S)

    count = selling.result()
    assert [is_orphan(span) for span in receiver.accepted("traces")] == [False] * count
    assert len(receiver.accepted("logs")) == 2 * count
    assert sum(values(receiver, "shop.sales")) == count


def test_final_export_waits_for_an_event_in_flight(start, receiver, telemetry, monkeypatch):
    entered = threading.Event()
    resume = threading.Event()
    clock = Mock(monotonic=time.monotonic, sleep=lambda _: resume.set())
    monkeypatch.setattr(grace_period, "time", clock)
    telemetry.attach("slow", "shop.sold", lambda *_: entered.set() or resume.wait(WAIT_TIMEOUT_S))
    start()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(telemetry.execute, "shop.sold", {"count": 1})
        assert entered.wait(WAIT_TIMEOUT_S)
        start(service_name="new")

    assert values(receiver, "shop.sales") == [1]


@pytest.mark.medium
def test_replacement_does_not_wait_without_events_in_flight(start, telemetry, monkeypatch):
    clock = Mock(monotonic=time.monotonic, sleep=Mock(side_effect=AssertionError))
    monkeypatch.setattr(grace_period, "time", clock)
    start()
    with telemetry.span("shop.checkout"):
        start(service_name="new")

    clock.sleep.assert_not_called()


@pytest.mark.medium
@pytest.mark.parametrize("tail_sampling", [None, TailSampling(1.0)])
@pytest.mark.parametrize("name", ["shop.checkout", "mill.grind"])
def test_open_span_outlives_replacements(name, tail_sampling, start, receiver, telemetry):
    start(tail_sampling=tail_sampling)
    with telemetry.span(name):
        for key in "ab":
            bridge = start(tail_sampling=tail_sampling, headers={"api-key": key})
        with telemetry.span(name):
            pass
    assert bridge.shutdown(WAIT_TIMEOUT_S)

    child, parent = receiver.accepted("traces")
    assert child.parent_span_id == parent.span_id
    assert not is_orphan(parent)
    assert not trace.get_current_span().get_span_context().is_valid


@pytest.mark.medium
def test_open_span_that_the_new_bridge_omits_ends_as_an_orphan(start, receiver, telemetry):
    start()
    with telemetry.span("mill.grind"):
        start(undeclared="drop")

    assert [is_orphan(span) for span in receiver.accepted("traces")] == [True]
    assert not trace.get_current_span().get_span_context().is_valid


@pytest.mark.medium
def test_open_span_of_a_provider_outlives_a_replacement(application, telemetry):
    options = {"telemetry": telemetry, "undeclared": "export", **application.providers()}
    instrument("heliograph", **options)
    with telemetry.span("mill.grind"):
        bridge = instrument("heliograph", record_exceptions=True, **options)
    bridge.shutdown(WAIT_TIMEOUT_S)

    (span,) = application.spans.get_finished_spans()
    assert "heliograph.orphan" not in span.attributes


@pytest.mark.medium
@pytest.mark.parametrize(("capacity", "delivered"), [(10, 3), (2, 2)])
def test_new_bridge_delivers_the_backlog_in_memory(capacity, delivered, start, receiver, telemetry):
    old = start(signals=["logs"])
    receiver.choose_response = lambda *_: Response(503)
    for _ in range(3):
        telemetry.execute("shop.sold", {"count": 1})
    new = start(signals=["logs"], queue_size=capacity, batch_size=capacity)
    del receiver.choose_response

    assert new.shutdown(WAIT_TIMEOUT_S)
    assert len(receiver.accepted("logs")) == delivered
    assert sum(old.health().signals["logs"].dropped.values()) == 3 - delivered


@needs_posix
def test_new_bridge_delivers_the_backlog_on_disk(start, receiver, telemetry, tmp_path):
    start(disk_buffer=tmp_path, signals=["logs"])
    receiver.choose_response = lambda *_: Response(503)
    telemetry.execute("shop.sold", {"count": 1})
    bridge = start(disk_buffer=tmp_path, signals=["logs"], service_name="new")
    assert bridge.store.waiting("logs").items == 1
    del receiver.choose_response

    assert bridge.shutdown(WAIT_TIMEOUT_S)
    assert len(receiver.accepted("logs")) == 1


@pytest.mark.medium
@needs_posix
def test_multiprocess_metrics_continue_as_one_worker(start, receiver, telemetry, tmp_path):
    for count in (1, 2):
        bridge = start(multiprocess_dir=tmp_path, headers={"version": str(count)})
        telemetry.execute("shop.sold", {"count": count})
    assert bridge.shutdown(WAIT_TIMEOUT_S)

    assert values(receiver, "shop.sales")[-1] == 2
    *_, basket = (metric for metric in receiver.accepted("metrics") if metric.name == "shop.basket")
    assert [point.as_int for point in basket.gauge.data_points] == [2]


@pytest.mark.medium
@needs_posix
def test_stopped_bridge_does_not_count_as_a_worker(start, receiver, telemetry, tmp_path):
    bridges = []  # the references keep the garbage collector from releasing their slots
    for count in (1, 2):
        bridges.append(start(multiprocess_dir=tmp_path))
        telemetry.execute("shop.sold", {"count": count})
        assert bridges[-1].shutdown(WAIT_TIMEOUT_S)

    assert values(receiver, "shop.sales") == [1, 2]
    assert values(receiver, "shop.shelved") == [1, 2]


@pytest.mark.medium
def test_force_flush_takes_milliseconds_and_returns_a_boolean(start, receiver, telemetry):
    release = threading.Event()
    receiver.enqueue(Response(release=release))
    bridge = start(signals=["logs"])
    telemetry.execute("shop.sold", {"count": 1})

    assert bridge.force_flush(timeout_millis=200) is False
    release.set()
    assert bridge.force_flush(WAIT_TIMEOUT_S * 1000) is True
    assert len(receiver.accepted("logs")) == 1


def test_loaded_catalog_in_a_list_is_rejected_with_the_fix():
    with pytest.raises(TypeError, match="pass a Catalog without"):
        instrument([load("modboss")])


@pytest.mark.medium
def test_rejected_call_changes_nothing(start):
    bridge = start()
    with pytest.raises(ConfigurationError, match="second time"):
        start(signals=["traces"], disabled_hooks="all")

    assert hooks.is_enabled("signals")
    assert start() is bridge


@pytest.mark.medium
def test_bridge_keeps_running_if_its_replacement_fails(start, receiver, telemetry, monkeypatch):
    bridge = start()
    handlers = telemetry.list_handlers()
    failure = Mock(side_effect=RuntimeError("can't start new thread"))
    monkeypatch.setattr("heliograph.otel._delivery.export_thread.Sender.start", failure)
    with telemetry.span("shop.checkout"):
        assert start(disabled_hooks="all").disabled

    assert telemetry.list_handlers() == handlers
    assert start() is bridge
    assert bridge.flush(WAIT_TIMEOUT_S)
    assert [is_orphan(span) for span in receiver.accepted("traces")] == [False]


PRELUDE = """
import functools, logging, multiprocessing, sys
from opentelemetry import metrics, trace
import heliograph
from heliograph import otel

configure = functools.partial(otel.configure, exit_timeout=120, disabled_hooks=["instrumentations"])
automatic = functools.partial(configure, auto_instrument=True)
tracer, meter = trace.get_tracer("library"), metrics.get_meter("library")
"""

TOTALS = """
from heliograph.metrics import counter
from heliograph.otel.metrics import MeterBridge

automatic()
MeterBridge([counter("shop.sales", event="shop.sold")], metrics.get_meter_provider()).attach()
calls = meter.create_counter("library.calls")

def sell():
    heliograph.execute("shop.sold")
    calls.add(1)

for _ in range(100):
    sell()
bridge = automatic(headers={"api-key": "new"})
sell()
worker = multiprocessing.get_context("fork").Process(target=sell)
worker.start()
worker.join()
bridge.shutdown(120)
automatic()
sell()
"""


@needs_posix
@pytest.mark.thorough
def test_sigterm_waits_for_the_final_export_of_a_replaced_bridge(receiver):
    script = """
import signal, threading
from heliograph.otel import _bridge as bridge

configure(signals=["logs"], delay=600)
heliograph.execute("mill.ground")
bridge.wait_until_unused = lambda _: signal.raise_signal(signal.SIGTERM)
configure(signals=["logs"], headers={"api-key": "new"})
threading.Event().wait()
"""
    run_script(PRELUDE + script, export_to=receiver, exit_code=-signal.SIGTERM)

    assert len(receiver.accepted("logs")) == 1


def service_names(receiver, signal):
    return [
        attribute.value.string_value
        for received in receiver.requests(signal)
        for _, blocks in received.request.ListFields()
        for block in blocks
        for attribute in block.resource.attributes
        if attribute.key == "service.name"
    ]


@pytest.mark.thorough
class TestGlobalProviders:
    @needs_posix
    def test_deltas_repeat_no_total(self, receiver):
        run_script(
            PRELUDE + TOTALS,
            export_to=receiver,
            OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE="delta",
        )

        assert sum(values(receiver, "shop.sales")) == sum(values(receiver, "library.calls")) == 103

    @needs_posix
    def test_multiprocess_metrics_repeat_no_total(self, receiver, tmp_path):
        run_script(PRELUDE + TOTALS, export_to=receiver, HELIOGRAPH_MULTIPROCESS_DIR=str(tmp_path))

        assert values(receiver, "shop.sales")[-1] == values(receiver, "library.calls")[-1] == 103

    @needs_posix
    def test_multiprocess_library_metrics_continue_with_their_values(self, receiver, tmp_path):
        script = """
from prometheus_client import Counter, Gauge
from heliograph.otel._backends import pipeline_metrics
pipeline_metrics._ELECTION_INTERVAL_S = 600
bridge = automatic()
meter.create_observable_up_down_counter("pool.size", [lambda _: [metrics.Observation(5)]])
Gauge("busy", "Busy", multiprocess_mode="livesum").set(3)
jobs = Counter("jobs", "Jobs")
jobs.inc()
bridge.flush(120)
automatic(headers={"api-key": "new"})
jobs.inc()
"""
        run_script(PRELUDE + script, export_to=receiver, HELIOGRAPH_MULTIPROCESS_DIR=str(tmp_path))

        assert values(receiver, "jobs")[-1] == 2
        assert values(receiver, "pool.size")[-2:] == [5, 5]
        assert values(receiver, "busy")[-2:] == [3, 3]

    def test_libraries_get_the_resource_and_limits_of_each_bridge(self, receiver):
        script = """
for name, limit in ("old", 100), ("new", 50):
    automatic(service_name=name, attribute_limits=otel.AttributeLimits(text=limit))
    tracer.start_span("INSERT", attributes={"db.statement": "x" * 1000}).end()
"""
        run_script(PRELUDE + script, export_to=receiver, OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT="10")

        spans = receiver.accepted("traces")
        assert [len(span.attributes[0].value.string_value) for span in spans] == [100, 50]
        assert service_names(receiver, "traces") == ["old", "new"]

    @pytest.mark.parametrize(("variable", "length"), [("", 5000), ("10", 10)])
    def test_other_limits_leave_the_length_of_library_attributes(self, receiver, variable, length):
        script = """
automatic(attribute_limits=otel.AttributeLimits(items=5))
tracer.start_span("INSERT", attributes={"db.statement": "x" * 5000}).end()
"""
        run_script(PRELUDE + script, export_to=receiver, OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT=variable)

        (span,) = receiver.accepted("traces")
        assert len(span.attributes[0].value.string_value) == length

    def test_disconnected_tracer_passes_its_parent_on(self, receiver):
        script = """
automatic()
configure()
with tracer.start_as_current_span("request"), heliograph.span("mill.grind"):
    with tracer.start_as_current_span("call"), heliograph.span("mill.sift"):
        pass
"""
        run_script(PRELUDE + script, export_to=receiver)

        child, root = receiver.accepted("traces")
        assert (root.parent_span_id, child.parent_span_id) == (b"", root.span_id)

    def test_second_bridge_takes_over_when_the_first_shuts_down(self, receiver):
        script = """
import prometheus_client
first = automatic(sys.argv[1])
automatic()
first.shutdown(120)
tracer.start_span("call").end()
meter.create_counter("library.calls").add(1)
prometheus_client.Gauge("jobs", "Jobs").set(3)
logging.warning("moved")
"""
        with serve_otlp_http() as first:
            run_script(PRELUDE + script, first.endpoint(), export_to=receiver)

        assert [span.name for span in receiver.accepted("traces")] == ["call"]
        assert [record.body.string_value for record in receiver.accepted("logs")] == ["moved"]
        assert (values(receiver, "library.calls"), values(receiver, "jobs")) == ([1], [3])

    def test_instrument_reports_the_arguments_that_it_ignores(self):
        script = """
bridge = automatic("none", record_exceptions=True)
assert otel.instrument() is otel.instrument(undeclared="drop") is bridge
"""
        stderr = run_script(PRELUDE + script).stderr

        assert stderr.count("instrument() ignores") == 1
        assert "ignores undeclared, because" in stderr


@pytest.mark.slow
def test_distro_enables_auto_instrumentation_for_every_call(receiver):
    script = """
configure(service_name="shop")
configure(service_name="worker")
tracer.start_span("job").end()
"""
    launcher = [BIN / "opentelemetry-instrument"]
    run_script(
        PRELUDE + script, export_to=receiver, launcher=launcher, OTEL_PYTHON_DISTRO="heliograph"
    )

    assert service_names(receiver, "traces") == ["worker"]
