# SPDX-License-Identifier: Apache-2.0
"""A real collector between the bridge and the backend: all signals, both protocols, and outages."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

import pytest

import heliograph.modboss.events
import heliograph.otel
from heliograph import Error, Telemetry, default
from heliograph.apps.collect import HistogramPoint, NumberPoint
from heliograph.catalog import Catalog, load, load_text
from heliograph.otel import AttributeLimits, Backoff
from heliograph.otel._settings.configuration import Protocol, Signal
from tests.otel.delivery.weaver_conformance import RegistryChecker, execute_everything
from tests.support.bakery import BAKERY_YAML
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import exporting
from tests.support.plant import PLANT_YAML
from tests.support.timeouts import WAIT_TIMEOUT_S

CATALOG = (
    BAKERY_YAML
    + """
metrics:
  bakery.customers:
    {brief: Customers, instrument: counter, event: bakery.door.opened, unit: "{customer}",
     tags: [oven]}
  bakery.loaves:
    {brief: Loaves baked, instrument: sum, event: bakery.bake.stop, measurement: loaves,
     tags: [oven]}
  bakery.people:
    {brief: People inside, instrument: sum, monotonic: false, event: bakery.door.opened,
     measurement: count, unit: "{person}"}
  bakery.batch:
    {brief: Loaves of the last batch, instrument: last_value, event: bakery.bake.stop,
     measurement: loaves}
  bakery.bake.duration:
    {brief: Time of baking, instrument: histogram, unit: s, measurement: duration,
     event: [bakery.bake.stop, bakery.bake.exception], tags: [oven, error.type],
     buckets: [0.1, 1, 10]}
  bakery.knead.duration:
    {brief: Time of kneading, instrument: histogram, event: bakery.knead.stop,
     measurement: duration, unit: ms, buckets: exponential}
  bakery.pay.duration:
    {brief: Time of paying, instrument: summary, event: bakery.pay.stop, measurement: duration,
     unit: s}
"""
)
PROTOCOLS: tuple[Protocol, ...] = ("http/protobuf", "grpc")
QUEUED: tuple[Signal, ...] = ("traces", "logs")


def bakery() -> Catalog:
    return Catalog([load_text(CATALOG, "bakery.yaml")])


@pytest.mark.medium
@pytest.mark.parametrize("onward", ["http", "grpc"])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_signals_pass_through_a_real_collector(
    protocol: Protocol, onward: str, tmp_path: Path
) -> None:
    telemetry = Telemetry()
    with FakeCollector() as collector, Rotel(getattr(collector, onward), onward, tmp_path) as rotel:
        with exporting(
            rotel,
            protocol=protocol,
            compression="gzip",
            catalogs=bakery(),
            service_name="bakery-1",
            resource_attributes={"deployment.environment.name": "test"},
            telemetry=telemetry,
        ) as app:
            with telemetry.span("bakery.bake", {"oven": "large"}) as baking:
                telemetry.execute("bakery.door.opened", {"count": 2}, {"oven": "large"})
                with telemetry.span("bakery.knead"):
                    pass
                baking.measurements["loaves"] = 40
                baking.metadata["result"] = Error("burnt")
            app.flush()
        bake, knead = collector.span("bake bread"), collector.span("bakery.knead")
        opened, loaves = collector.log("bakery.door.opened"), collector.metric("bakery.loaves")
        duration = collector.metric("bakery.bake.duration")
        exponential = collector.metric("bakery.knead.duration")

    assert (bake.parent_id, bake.kind, bake.status) == (None, "producer", "error")
    assert bake.attributes == {"bakery.oven": "large", "bakery.loaves": 40, "error.type": "burnt"}
    assert (knead.trace_id, knead.parent_id) == (bake.trace_id, bake.span_id)
    assert bake.start <= knead.start <= knead.end <= bake.end

    assert (opened.trace_id, opened.span_id) == (bake.trace_id, bake.span_id)
    assert (opened.severity, opened.severity_text) == (13, "WARN")
    assert bake.start <= opened.time <= bake.end
    assert opened.attributes == {"bakery.count": 2, "bakery.oven": "large"}

    assert (loaves.unit, loaves.kind, loaves.temporality) == ("{loaf}", "sum", "cumulative")
    assert loaves.monotonic is True
    (number,) = loaves.points
    assert isinstance(number, NumberPoint)
    assert number.value == 40
    assert number.attributes == {"bakery.oven": "large", "deployment.environment.name": "test"}
    assert (duration.unit, duration.kind) == ("s", "histogram")
    (histogram,) = duration.points
    assert isinstance(histogram, HistogramPoint)
    assert list(histogram.bounds) == [0.1, 1, 10]
    assert histogram.count == 1
    assert histogram.sum == pytest.approx(bake.duration / 1e9, rel=0.1)
    assert (exponential.unit, exponential.kind) == ("ms", "exponential_histogram")

    for item in (bake, knead, opened, loaves, duration):
        assert item.source.service == "bakery-1"
        assert item.source.resource["deployment.environment.name"] == "test"
        scope = item.source.scope
        assert (scope.name, scope.version) == ("bakery", "2.1.0")
        assert scope.schema_url == "https://bakery.example/schemas/2.1.0"


@pytest.mark.medium
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_delta_metrics_pass_through_a_real_collector(protocol: Protocol, tmp_path: Path) -> None:
    telemetry = Telemetry()
    with FakeCollector() as collector, Rotel(collector.grpc, "grpc", tmp_path) as rotel:
        with exporting(
            rotel,
            protocol=protocol,
            catalogs=bakery(),
            telemetry=telemetry,
            temporality="delta",
        ) as app:
            for count in (1, 2):
                for _ in range(count):
                    telemetry.execute("bakery.door.opened", {"count": 1}, {"oven": "large"})
                app.flush()
        collector.wait_until(
            lambda: len([item for item in collector.metrics if item.name == "bakery.customers"]) > 1
        )
        customers = [item for item in collector.metrics if item.name == "bakery.customers"]

    assert {item.temporality for item in customers} == {"delta"}
    points = [point for item in customers for point in item.points]
    points.sort(key=lambda point: point.time)  # rotel forwards requests concurrently
    assert [point.value for point in points if isinstance(point, NumberPoint)] == [1, 2]


@pytest.mark.medium
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_export_resumes_after_an_outage_and_drops_are_counted(
    protocol: Protocol, tmp_path: Path
) -> None:
    telemetry, queue_size = Telemetry(), 100
    with (
        FakeCollector() as collector,
        Rotel(collector.http, "http", tmp_path) as rotel,
        heliograph.otel.configure(
            rotel.endpoint(protocol),
            protocol=protocol,
            catalogs=bakery(),
            queue_size=queue_size,
            batch_size=20,
            delay=0.01,
            backoff=Backoff(0.01, 0.05),
            telemetry=telemetry,
        ) as bridge,
    ):
        sent = 0

        def open_doors(count: int) -> list[str]:
            nonlocal sent
            orders = [f"order-{sent + number}" for number in range(count)]
            sent += count
            for order in orders:
                with telemetry.span("bakery.bake", {"oven": "large", "order": order}):
                    telemetry.execute("bakery.door.opened", {"count": 1}, {"order": order})
            return orders

        def arrived() -> list[object]:
            return [span.attributes["order.id"] for span in collector.spans]

        def arrived_logs() -> list[object]:
            return [log.attributes["order.id"] for log in collector.logs]

        def customers() -> list[float]:
            metrics = [item for item in collector.metrics if item.name == "bakery.customers"]
            points = [point for item in metrics for point in item.points]
            return [p.value or 0 for p in points if isinstance(p, NumberPoint)]

        before = open_doors(10)
        assert bridge.flush(timeout=WAIT_TIMEOUT_S)
        collector.wait_until(lambda: len(collector.spans) == len(collector.logs) == 10)

        rotel.kill()
        during = open_doors(5 * queue_size)
        failed = bridge.flush(timeout=WAIT_TIMEOUT_S)  # the connection is refused
        health = bridge.health()
        assert failed.status == "failed"
        for signal in QUEUED:
            state = health.signals[signal]
            assert state.unavailable
            assert state.error
            assert state.dropped["queue_full"] + state.queued == len(during)
            assert queue_size <= state.queued <= queue_size + 20  # a batch may be in flight

        rotel.start()
        assert bridge.flush(timeout=WAIT_TIMEOUT_S)
        after = open_doors(50)
        assert bridge.flush(timeout=WAIT_TIMEOUT_S)
        health = bridge.health()
        dropped = {signal: health.signals[signal].dropped["queue_full"] for signal in QUEUED}
        collector.wait_until(lambda: len(collector.spans) == sent - dropped["traces"])
        collector.wait_until(lambda: len(collector.logs) == sent - dropped["logs"])
        # Metrics are kept as sums, so an outage loses none of them.
        collector.wait_until(lambda: max(customers(), default=0) == sent)
        spans, logs = arrived(), arrived_logs()

    for received, signal in zip((spans, logs), QUEUED, strict=True):
        # No duplicates, and only items that overflowed during the outage are missing.
        assert len(set(received)) == len(received)
        assert set(before) | set(after) <= set(received)
        assert health.signals[signal].exported == len(received)
        assert health.signals[signal].queued == 0
        assert not health.signals[signal].unavailable
        assert dropped[signal] == sent - len(received)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("name", "handles"),
    [
        ("bakery", None),
        ("modboss", heliograph.modboss.events),
        ("partisan", None),
        ("heliograph", None),
    ],
)
def test_weaver_registry_matches_the_received_telemetry(
    name: str, handles: ModuleType | None, tmp_path: Path
) -> None:
    catalog = bakery() if name == "bakery" else load(name)
    (document,) = catalog.documents
    telemetry = Telemetry() if handles is None else default()
    registry = RegistryChecker(document)
    with FakeCollector() as collector, Rotel(collector.http, "http", tmp_path) as rotel:
        with exporting(rotel, catalog, telemetry=telemetry):
            execute_everything(document, telemetry, handles)
        rotel.stop()
        differences = registry.check(collector.spans, collector.metrics, collector.logs)

    assert differences == []


@pytest.mark.medium
@pytest.mark.parametrize("buffered", [False, True], ids=["memory", "disk"])
def test_batch_above_the_grpc_limit_passes_through_a_real_collector(
    buffered: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry = Telemetry()
    with (
        FakeCollector() as collector,
        Rotel(collector.http, "http", tmp_path) as rotel,
        exporting(
            rotel,
            PLANT_YAML,
            protocol="grpc",
            telemetry=telemetry,
            signals=["traces"],
            attribute_limits=AttributeLimits(text=10_000_000),
            compression="none",
            disk_buffer=tmp_path / "buffer" if buffered else None,
        ) as app,
    ):
        # The span of 5 MB exceeds rotel's limit of 4 MiB even when it is sent alone.
        for size in [*[18_000] * 300, 5_000_000, 1]:
            with telemetry.span("plant.fill", {"tank": "x" * size}):
                pass
        result = app.bridge.flush(WAIT_TIMEOUT_S)

        assert (result.exported["traces"], result.dropped["traces"]) == (301, 1)
        assert "OUT_OF_RANGE" in caplog.text
        collector.wait_until(lambda: len(collector.spans) == 301)
