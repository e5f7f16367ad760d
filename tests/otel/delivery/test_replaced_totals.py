# SPDX-License-Identifier: Apache-2.0
"""Replacing a bridge loses and repeats no count, whatever the collector responds."""

import gc
import threading
import weakref
from functools import partial

import pytest

from heliograph import metrics
from heliograph.apps.collect import decode
from heliograph.otel._delivery.export_thread import Sender
from heliograph.otel._process import grace_period
from heliograph.store import DiskBuffer
from tests.support.exporting import configure_app, run_script
from tests.support.scripted_collector import (
    Response,
    ScriptedCollector,
    is_first_zero,
    metrics_of,
    serve_otlp_http,
)
from tests.support.stream_consumers import count_events
from tests.support.timeouts import WAIT_TIMEOUT_S

CATALOG = """
catalog: mill
version: 1.0.0
brief: A mill
fields:
  change: {type: int, brief: The change, unit: "{sack}"}
events:
  mill.ground: {brief: A sack was ground, log: false}
  mill.stored: {brief: Sacks were stored, measurements: [change], log: false}
metrics:
  mill.sacks: {brief: Sacks, instrument: counter, event: mill.ground}
  mill.stock:
    {brief: Stock, instrument: sum, event: mill.stored, measurement: change, monotonic: false}
"""
ORDERS = metrics.counter("mill.orders", event="mill.ground")
COUNTERS = ("mill.sacks", "mill.orders")


class KeyedBackend(ScriptedCollector):
    """Responds to the key `old` with `old_response`, and accepts every other key."""

    old_response = Response()

    def handle_request(self, signal, headers, body):
        self.enqueue(self.old_response if headers.get("api-key") == "old" else Response())
        return super().handle_request(signal, headers, body)

    @property
    def metrics(self):
        return [
            metric
            for received in self.requests("metrics")
            if received.response.status == 200
            for metric in decode(
                "metrics", received.request.SerializeToString(), "protobuf"
            ).metrics
        ]

    def values(self, name):
        points = [
            point for metric in self.metrics if metric.name == name for point in metric.points
        ]
        return [point.value for point in sorted(points, key=lambda point: point.time)]

    def count(self, name, temporality="cumulative"):
        values = self.values(name)
        if temporality == "delta":
            return sum(values)
        assert values[0] == 0, "without a zero, `increase` misses the first value"
        by_time = sorted(
            (metric for metric in self.metrics if metric.name == name),
            key=lambda metric: metric.points[0].time,
        )
        return count_events(by_time, name, "VictoriaMetrics")


@pytest.fixture
def backend():
    with serve_otlp_http(receiver=KeyedBackend()) as backend:
        yield backend


@pytest.fixture
def start(start_export, backend):
    def start(key, **options):
        options = {"metrics": [ORDERS], "signals": ["metrics"], **options}
        return start_export(backend, CATALOG, headers={"api-key": key}, **options)

    return start


@pytest.fixture
def grind(telemetry):
    def grind(count):
        for _ in range(count):
            telemetry.execute("mill.ground")

    return grind


CHANGES = {
    "key": {},
    "resource": {"service_name": "other"},
    "definition": {"metrics": [metrics.counter("mill.orders", event="mill.ground", unit="{a}")]},
}


@pytest.mark.medium
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
@pytest.mark.parametrize("status", [200, 401, 503])
def test_counts_are_exact_across_a_replacement(backend, start, grind, status, temporality, change):
    old = start("old", temporality=temporality)
    grind(100)
    assert old.flush(WAIT_TIMEOUT_S)
    backend.old_response = Response(status)
    grind(20)
    old.flush(WAIT_TIMEOUT_S)
    grind(30)
    new = start("new", temporality=temporality, **CHANGES[change])
    grind(10)

    assert new.shutdown(WAIT_TIMEOUT_S)
    assert [backend.count(name, temporality) for name in COUNTERS] == [160, 160]
    assert not any(old.health().signals["metrics"].dropped.values())


def test_totals_continue_if_the_old_key_was_never_accepted(backend, start, grind, telemetry):
    backend.old_response = Response(401)
    start("old")
    grind(5)
    telemetry.execute("mill.stored", {"change": 50})
    new = start("new")
    grind(1)
    telemetry.execute("mill.stored", {"change": -1})

    assert new.shutdown(WAIT_TIMEOUT_S)
    assert backend.values("mill.sacks") == [0, 5, 6]
    assert backend.values("mill.stock") == [50, 49]


@pytest.mark.medium
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize(
    ("temporality", "has_disk_buffer"), [("cumulative", False), ("delta", False), ("delta", True)]
)
def test_counts_are_exact_if_a_request_outlasts_the_final_export(
    backend, start, grind, monkeypatch, tmp_path, temporality, has_disk_buffer, change
):
    release = threading.Event()
    join = Sender.join

    def respond_and_join(sender, timeout):
        release.set()
        join(sender, timeout)

    options = {"temporality": temporality, "timeout": WAIT_TIMEOUT_S}
    if has_disk_buffer:
        options["disk_buffer"] = DiskBuffer(tmp_path / "buffer", journal=tmp_path / "journal")
    backend.old_response = Response(release=release)
    old = start("old", exit_timeout=0, **options)
    grind(100)
    old.backend.pipeline.export_soon("metrics")
    backend.wait_until(lambda: backend.received)
    grind(50)
    monkeypatch.setattr(Sender, "join", respond_and_join)
    new = start("new", **options, **CHANGES[change])
    grind(10)

    assert new.shutdown(WAIT_TIMEOUT_S)
    assert [backend.count(name, temporality) for name in COUNTERS] == [160, 160]


@pytest.mark.medium
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
def test_event_that_outlasts_the_replacement_is_counted(
    backend, start, grind, telemetry, monkeypatch, temporality, change
):
    has_started = threading.Event()
    is_replaced = threading.Event()

    def stall(*_):
        has_started.set()
        is_replaced.wait(WAIT_TIMEOUT_S)

    monkeypatch.setattr(grace_period, "_GRACE_PERIOD_S", 0.01)
    telemetry.attach("stall", "mill.ground", stall)
    start("old", temporality=temporality)
    emitter = threading.Thread(target=grind, args=(1,))
    emitter.start()
    assert has_started.wait(WAIT_TIMEOUT_S)
    new = start("new", temporality=temporality, **CHANGES[change])
    is_replaced.set()
    emitter.join()

    assert new.shutdown(WAIT_TIMEOUT_S)
    assert [backend.count(name, temporality) for name in COUNTERS] == [1, 1]


@pytest.mark.medium
def test_totals_survive_several_rejected_keys(backend, start, grind):
    backend.old_response = Response(401)
    for version in range(3):
        start("old", resource_attributes={"service.version": str(version)}, exit_timeout=0)
        grind(5)

    assert start("new").shutdown(WAIT_TIMEOUT_S)
    assert backend.count("mill.sacks") == 15


@pytest.mark.medium
def test_another_tenant_gets_no_earlier_count(backend, start, start_export, grind):
    backend.old_response = Response(401)
    old = start("old")
    grind(5)
    new = start_export(backend, CATALOG, headers={"x-scope-orgid": "b"})
    grind(1)

    assert new.shutdown(WAIT_TIMEOUT_S)
    assert backend.values("mill.sacks") == [0, 1]
    assert old.health().signals["metrics"].dropped["shutdown"]


@pytest.mark.medium
def test_series_restart_if_a_new_catalog_makes_their_tag_sensitive(
    backend, start_export, telemetry
):
    start = partial(start_export, backend, signals=["metrics"])
    by_owner = [metrics.counter("mill.orders", event="mill.ground", tags=["owner"])]
    start(CATALOG, metrics=by_owner)
    telemetry.execute("mill.ground", {}, {"owner": "ada"})
    owner = "fields:\n  owner: {type: string, brief: Owner, sensitivity: sensitive}"

    new = start(CATALOG.replace("fields:", owner).replace("1.0.0", "1.1.0"), metrics=by_owner)

    assert "ada" not in repr(new.aggregate.collect())


@pytest.mark.medium
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ({"multiprocess_dir": "a"}, {"multiprocess_dir": "a"}, 49),
        ({}, {"multiprocess_dir": "a"}, 49),
        ({"multiprocess_dir": "a"}, {}, 49),
        ({}, {"temporality": "delta"}, 49),
        ({}, {"service_name": "other"}, -1),
    ],
)
def test_up_down_counter_continues_unless_it_is_another_services(
    start, telemetry, monkeypatch, tmp_path, old, new, expected
):
    monkeypatch.chdir(tmp_path)
    start("a", **old)
    telemetry.execute("mill.stored", {"change": 50})
    bridge = start("b", **new)
    telemetry.execute("mill.stored", {"change": -1})

    (stock,) = [metric for metric in bridge.aggregate.collect() if metric.name == "mill.stock"]
    assert stock.points[0].value == expected


@pytest.mark.medium
def test_replaced_aggregates_are_freed(backend, grind, telemetry, caplog):
    caplog.set_level("ERROR", "heliograph.otel")  # a captured warning refers to its bridge

    def replace(unit):
        orders = metrics.counter("mill.orders", event="mill.ground", unit=unit)
        grind(1)
        return configure_app(backend, CATALOG, telemetry=telemetry, metrics=[orders]).bridge

    first = weakref.ref(replace("{a}").aggregate)
    replace("{b}")
    with replace("{c}"):
        gc.collect()
        assert first() is None


@pytest.mark.thorough
@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
def test_api_instruments_continue(backend, temporality):
    backend.old_response = Response(401)
    script = f"""

from heliograph import otel
from opentelemetry import metrics

def configure(key):
    otel.configure(
        headers={{"api-key": key}}, signals=["metrics"], temporality={temporality!r},
        auto_instrument=True, disabled_hooks=["instrumentations"],
    )

configure("old")
meter = metrics.get_meter("mill")
orders = meter.create_counter("mill.orders")
active = meter.create_up_down_counter("mill.active")
orders.add(150)
active.add(3)
configure("new")
orders.add(10)
active.add(-1)
"""
    run_script(script, export_to=backend)

    assert backend.count("mill.orders", temporality) == 160
    assert backend.values("mill.active") == [3, 2]


# -- Rejected zeros --------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("status", [400, 401, 404, 500])
def test_zero_is_sent_again_after_the_collector_has_rejected_everything(
    backend, start, grind, status
):
    bridge = start("old")
    backend.old_response = Response(status)
    for _ in range(3):
        grind(50)
        assert not bridge.flush(WAIT_TIMEOUT_S)
    backend.old_response = Response()
    grind(10)

    assert bridge.shutdown(WAIT_TIMEOUT_S)
    arrived = [metric.points[0].value for metric in backend.metrics if metric.name == "mill.sacks"]
    assert arrived == [0, 160]


def zeros_and_values(receiver):
    return [
        metric.sum.data_points[0].as_int
        for metric in receiver.accepted("metrics")
        if metric.name == "mill.sacks"
    ]


@pytest.mark.medium
@pytest.mark.parametrize(("status", "arrived"), [(401, [0, 5]), (500, [5, 0])])
def test_zero_is_sent_again_after_a_single_rejection(
    start_export, receiver, grind, status, arrived
):
    bridge = start_export(receiver, CATALOG, signals=["metrics"])
    receiver.enqueue(Response(status))
    grind(5)
    bridge.flush(WAIT_TIMEOUT_S)

    assert zeros_and_values(receiver) == arrived


@pytest.mark.medium
def test_zero_that_is_always_rejected_does_not_block_the_totals(start_export, receiver, grind):
    bridge = start_export(receiver, CATALOG, signals=["metrics"])
    receiver.choose_response = lambda *_: Response(500)
    grind(5)
    bridge.flush(WAIT_TIMEOUT_S)
    receiver.choose_response = lambda _, request: Response(
        500 if any(map(is_first_zero, metrics_of(request))) else 200
    )
    bridge.flush(WAIT_TIMEOUT_S)

    assert zeros_and_values(receiver) == [5]
    assert bridge.health().signals["metrics"].queued == 0
