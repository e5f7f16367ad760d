# SPDX-License-Identifier: Apache-2.0
"""API instruments export the same data through the aggregate as through the SDK."""

from __future__ import annotations

import logging
import math
import threading
import time
from array import array
from collections.abc import Callable, Iterable
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any

import numpy
import pytest
from opentelemetry.metrics import CallbackOptions, Meter, Observation
from opentelemetry.sdk.metrics.export import Gauge, InMemoryMetricReader, Metric, MetricsData
from opentelemetry.sdk.resources import Resource
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, use_span

from heliograph.metrics import Aggregate
from heliograph.metrics._definitions import Definition
from heliograph.metrics._prometheus_text import exposition
from heliograph.metrics._shared.workers import Workers
from heliograph.otel._auto_instrumentation import library_points, shared_instruments
from heliograph.otel._auto_instrumentation.shared_instruments import Meters
from tests.otel.auto_instrumentation.support import ORDER_COUNTER
from tests.otel.suites.metric_conversion import to_metrics_data
from tests.support.processes import run_in_child
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S

EMPTY_RESOURCE = Resource({})


class Service:
    """The meters of one worker."""

    def __init__(self, directory: Path | None) -> None:
        self.meters = Meters(EMPTY_RESOURCE)
        self.reader = InMemoryMetricReader()
        self.meters.add_own_reader(self.reader)
        self.aggregate = Aggregate(
            [ORDER_COUNTER], workers=None if directory is None else Workers(directory)
        )
        if directory is not None:
            self.meters.instruments.share(self.aggregate)

    def meter(self, name: str = "shop.page") -> Meter:
        found: Meter = self.meters.get_meter(name, "2.1", "https://example.com/1")
        return found

    def workers(self) -> Workers:
        assert self.aggregate.workers is not None
        return self.aggregate.workers

    def end(self) -> None:
        """End as a killed worker does: its slot is free."""
        self.workers().restart()

    def totals(self, days: int = 0) -> dict[str, Any]:
        """What `/metrics` shows of each metric, so many days from now."""
        metrics = self.aggregate.collect(now=time.time_ns() + days * 86400 * 10**9)
        return {
            metric.name: getattr(point, "value", None) or getattr(point, "count", None)
            for metric in metrics
            for point in metric.points
        }

    def exported(self) -> list[Any]:
        """Return the metrics that the SDK and the aggregate would export."""
        self.meters.instruments.observe()
        collected = self.reader.get_metrics_data()
        return [
            *plain(collected),
            *plain(to_metrics_data(self.aggregate.collect(), EMPTY_RESOURCE)),
        ]


def plain(data: MetricsData | None) -> Iterable[Any]:
    for resource in () if data is None else data.resource_metrics:
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                kind = type(metric.data).__name__
                how = {k: v for k, v in vars(metric.data).items() if k != "data_points"}
                of = (scope.scope.name,)  # shared totals have no version or schema URL
                points = [
                    {
                        key: list(value) if isinstance(value, tuple) else value
                        for key, value in vars(point).items()
                        if "time" not in key
                    }
                    for point in metric.data.data_points
                ]
                yield of, metric.name, metric.unit, metric.description, kind, how, points


def use_all(meter: Meter) -> None:
    orders = meter.create_counter("shop.Orders", "{order}", "Orders placed")
    orders.add(2, {"country": "de", "new": True})
    orders.add(1, {"country": "fr", "new": False})
    money = meter.create_counter("shop.money")
    money.add(1.5)
    under_way = meter.create_up_down_counter("shop.requests")
    under_way.add(3, {"kind": 1})
    under_way.add(-1, {"kind": 1})
    duration = meter.create_histogram(
        "shop.duration", "s", "How long it took", explicit_bucket_boundaries_advisory=[0.1, 0.5]
    )
    duration.record(0.25, {"country": "de"})
    duration.record(7.5, {"country": "de"})
    meter.create_histogram("shop.size", "By").record(17.0)
    meter.create_observable_counter("shop.cpu", [lambda _: [Observation(2.5)]], "s")
    meter.create_observable_up_down_counter("shop.threads", [lambda _: [Observation(4)]])


def test_shared_metrics_match_the_sdk(tmp_path: Path) -> None:
    alone, shared = Service(None), Service(tmp_path)
    for service in (alone, shared):
        use_all(service.meter())
    expected = alone.exported()

    assert len(expected) == 7
    assert shared.exported() == expected
    assert shared.reader.get_metrics_data() is None


def test_meter_name_that_is_not_a_string_does_not_raise() -> None:
    """The SDK accepts it, and `dbapi.wrap_connect` passes on whatever it is given."""
    service = Service(None)
    service.meters.instruments.share(service.aggregate)

    service.meter(4711).create_counter("shop.visits").add(2)

    (metric,) = service.aggregate.collect()
    assert (metric.scope.name, metric.points[0].value) == ("4711", 2)


def test_single_process_and_application_reader_match_the_sdk() -> None:
    alone, kept, read = Service(None), Service(None), Service(None)
    own = InMemoryMetricReader()
    for service in (kept, read):
        service.meters.instruments.share(service.aggregate)
    use_all(read.meter("shop.before"))
    read.meters.add_metric_reader(own)
    for service in (alone, kept, read):
        use_all(service.meter())

    expected = [*plain(alone.reader.get_metrics_data())]
    assert sorted(kept.exported(), key=str) == sorted(expected, key=str)
    assert [each for each in plain(own.get_metrics_data()) if each[0][0] == "shop.page"] == expected
    of_sdk = read.reader.get_metrics_data()
    assert of_sdk is not None
    scopes = of_sdk.resource_metrics[0].scope_metrics
    once = {
        each.name: read.meters.instruments.is_duplicate(scope.scope.name, each)
        for scope in scopes
        if scope.scope.name == "shop.page"
        for each in scope.metrics
    }
    assert [name for name, twice in once.items() if not twice] == ["shop.cpu", "shop.threads"]


def test_instruments_may_be_created_during_an_export(frequent_thread_switches: None) -> None:
    service = Service(None)
    instruments = service.meters.instruments
    instruments.share(service.aggregate)
    instruments.forward_to_sdk()
    unknown = Metric("shop.unknown", "", "", Gauge([]))

    def make() -> None:
        for number in range(100):
            service.meter().create_counter(f"shop.count{number}")

    def export() -> None:
        assert not any(instruments.is_duplicate("shop.page", unknown) for _ in range(3_000))

    run_concurrently(make, export)


def test_scrape_is_the_same_with_and_without_workers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    alone, shared = Service(None), Service(tmp_path)
    for service in (alone, shared):
        use_all(service.meter())
    shared.meters.instruments.observe()
    data = alone.reader.get_metrics_data()
    assert data is not None
    [scope] = data.resource_metrics[0].scope_metrics
    found = [(scope.scope, metric) for metric in scope.metrics]
    monkeypatch.setattr(library_points, "library_metrics", lambda: found)
    of_one = exposition(library_points.library_points())
    of_all = exposition(shared.aggregate.collect())

    assert "shop_duration_seconds_bucket" in of_one
    assert of_all == of_one


def use(service: Service) -> None:
    """Make instruments as a library does with its first request of a kind."""
    service.meter().create_counter("shop.refunds").add(1)
    service.meter().create_histogram("shop.refund.time").record(1)
    service.meter().create_up_down_counter("shop.refunds.under_way").add(1)


def test_totals_stay_until_a_new_worker_uses_them(tmp_path: Path) -> None:
    old = Service(tmp_path)
    use(old)
    old.end()
    new = Service(tmp_path)
    new.workers().join()

    assert new.totals() == new.totals(days=6) == {"shop.refunds": 1, "shop.refund.time": 1}
    use(new)
    assert new.totals(days=8) == {
        "shop.refunds": 2,
        "shop.refund.time": 2,
        "shop.refunds.under_way": 1,
    }


def test_unused_totals_expire_after_a_week(tmp_path: Path) -> None:
    old = Service(tmp_path)
    use(old)
    old.end()
    ended = []
    for _ in range(2):
        new = Service(tmp_path)
        new.workers().join()
        cells = array("d", (tmp_path / "0.cells").read_bytes())
        ended.append({cell for cell in cells if -math.inf < cell < 0})
        assert new.totals(days=8) == {}
        new.end()

    assert ended[0] == ended[1] != set()  # the second worker has not prolonged the week


def test_vacant_slot_keeps_its_totals(tmp_path: Path) -> None:
    """As while a server starts again, worker by worker."""
    first, second = Service(tmp_path), Service(tmp_path)
    for service in (first, second):
        service.workers().join()
    use(second)
    first.end()
    second.end()
    new = Service(tmp_path)
    new.workers().join()

    assert new.totals(days=30)["shop.refunds"] == 1


def test_gauges_are_reported_per_worker(tmp_path: Path) -> None:
    first, second = Service(tmp_path), Service(tmp_path)
    for number, service in enumerate((first, second), start=5):
        service.meter().create_gauge("shop.queue").set(number, {"queue": "a"})
    [(*_, kind, _, points)] = first.exported()

    assert kind == "Gauge"
    assert [(point["attributes"], point["value"]) for point in points] == [
        ({"queue": "a", "worker": 0}, 5),
        ({"queue": "a", "worker": 1}, 6),
    ]


class Odd(Decimal):
    """A number whose methods raise."""

    def is_finite(self) -> bool:
        raise ArithmeticError


@pytest.mark.parametrize("shared", [False, True])
def test_numeric_types_are_all_accepted(
    shared: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    service = Service(tmp_path if shared else None)
    if not shared:
        service.meters.instruments.share(service.aggregate)
    meter = service.meter()
    numbers = [True, Fraction(3, 4), Decimal("1.25"), numpy.int64(2), numpy.float32(0.5)]
    given: dict[str, Any] = {str(place): each for place, each in enumerate(numbers)}
    total, level = meter.create_counter("total"), meter.create_gauge("level")
    seen = f"seen.{shared}".lower()  # the log names each metric once
    meter.create_observable_gauge(
        seen,
        [lambda _: [Observation(v, {"n": n}) for n, v in {"odd": Odd(), **given}.items()]],
    )
    for name, value in given.items():
        total.add(value)
        level.set(value, {"n": name})

    found: dict[str, list[float]] = {}
    for _, name, _, _, _, _, points in service.exported():
        found[name] = [point["value"] for point in points]

    expected = [1, 0.75, 1.25, 2, 0.5]
    assert found == {"total": [5.5], "level": expected, seen: expected}
    assert {type(value) for values in found.values() for value in values} <= {int, float}
    (warning,) = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
    assert warning.startswith(f"A callback of the metric {seen} returned a value of type Odd")


@pytest.fixture
def observed() -> dict[str, float]:
    return {}


@pytest.fixture
def callback(observed: dict[str, float]) -> Callable[[CallbackOptions], list[Observation]]:
    return lambda _: [Observation(value, {"of": name}) for name, value in observed.items()]


def values(service: Service) -> dict[str, float]:
    return {
        point["attributes"]["of"]: point["value"]
        for *_, points in service.exported()
        for point in points
    }


def test_observed_totals_are_summed_across_workers(
    tmp_path: Path, observed: dict[str, float], callback: Any
) -> None:
    services = Service(tmp_path), Service(tmp_path)
    for service in services:
        service.meter().create_observable_counter("shop.cpu", [callback])
    observed["a"] = 3
    assert [values(service)["a"] for service in services] == [3, 6]
    observed["a"] = 4
    assert [values(service)["a"] for service in services] == [7, 8]
    observed["a"] = 1  # what is observed has begun anew
    assert [values(service)["a"] for service in services] == [9, 10]


def test_observation_with_a_list_attribute_is_collected() -> None:
    service = Service(None)
    observation = Observation(1, {"ports": [80, 443]})
    service.meter().create_observable_gauge("shop.open", [lambda _: [observation]])

    ((*_, (point,)),) = service.exported()

    assert point["attributes"] == {"ports": (80, 443)}


def test_total_is_not_recounted_after_its_callback_fails(
    tmp_path: Path, observed: dict[str, float]
) -> None:
    service = Service(tmp_path)
    service.meter().create_observable_counter("shop.paid", [lambda _: [Observation(observed["a"])]])
    found = []
    for said in ({"a": 30}, {}, {"a": math.nan}, {"a": 32}):
        observed.clear()
        observed |= said
        service.meters.instruments.observe()
        found.append(service.totals()["shop.paid"])

    assert found == [30, 30, 30, 32]


def test_series_that_are_no_longer_observed_disappear(
    tmp_path: Path, observed: dict[str, float], callback: Any
) -> None:
    gauges, sums = Service(tmp_path / "gauges"), Service(tmp_path / "sums")
    gauges.meter().create_observable_gauge("shop.queue", [callback])
    sums.meter().create_observable_up_down_counter("shop.threads", [callback])
    observed |= {"a": 3, "b": 2}
    assert values(gauges) == values(sums) == {"a": 3, "b": 2}
    del observed["a"]

    assert values(gauges) == {"b": 2}
    assert values(sums) == {"a": 0, "b": 2}


def test_host_totals_are_not_summed_across_workers(
    tmp_path: Path, observed: dict[str, float], callback: Any
) -> None:
    service = Service(tmp_path)
    service.meter().create_observable_counter("system.cpu.time", [callback], "s")
    observed["a"] = 3

    assert values(service) == {"a": 3}
    assert service.aggregate.collect() == ()


def test_name_conflict_is_reported_without_data_loss(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    service = Service(tmp_path)
    meter = service.meter()
    with caplog.at_level(logging.WARNING):
        meter.create_counter("shop.orders").add(1)
        meter.create_counter("shop.orders").add(1)
        assert caplog.text == ""
        meter.create_up_down_counter("shop.orders").add(5)

    assert "Each worker exports it separately, and /metrics omits it" in caplog.text
    assert sorted(points[0]["value"] for *_, points in service.exported()) == [2, 5]


def test_instruments_follow_the_current_bridge(tmp_path: Path) -> None:
    service = Service(None)
    orders = service.meter().create_counter("shop.orders")
    orders.add(1)
    service.meters.instruments.share(service.aggregate)
    orders.add(2)
    assert [points[0]["value"] for *_, points in service.exported()] == [1, 2]

    service.meters.instruments.share(None)
    orders.add(3)
    assert [points[0]["value"] for *_, points in service.exported()] == [4, 2]


def test_exponential_buckets_are_kept(tmp_path: Path) -> None:
    service = Service(tmp_path)
    service.meters.instruments.share(service.aggregate, exponential=True)
    service.meter().create_histogram("shop.size").record(17)

    [(*_, kind, _, points)] = service.exported()
    assert (kind, points[0]["count"]) == ("ExponentialHistogram", 1)


@pytest.mark.medium
def test_forked_child_excludes_inherited_totals(
    tmp_path: Path, observed: dict[str, float], callback: Any
) -> None:
    """A server that preloads the application forks a worker again and again."""
    service = Service(tmp_path)
    service.meter().create_observable_counter("shop.collections", [callback])
    observed |= {"a": 100, "b": 100}

    def work() -> None:  # pragma: no cover - runs in a child
        observed["b"] = 1  # as the time of the processor, which begins at 0 in each process
        service.meters.instruments.observe()
        observed["a"] += 5
        service.meters.instruments.observe()

    for _ in range(3):
        assert run_in_child(work) == 0

    assert values(service) == {"a": 100 + 3 * 5, "b": 100 + 3 * 1}


def test_observations_of_the_same_series_are_summed(tmp_path: Path) -> None:
    alone, shared = Service(None), Service(tmp_path)
    for service in (alone, shared):
        callbacks = [lambda _: [Observation(2)], lambda _: [Observation(3)]]
        service.meter().create_observable_counter("shop.cpu", callbacks)
    expected = alone.exported()

    assert shared.exported() == expected
    assert expected[0][-1][0]["value"] == 5


def test_callback_may_create_an_instrument() -> None:
    service = Service(None)
    meter = service.meter()

    def rooms(_: CallbackOptions) -> list[Observation]:
        meter.create_observable_gauge("attic", [lambda _: [Observation(2)]])
        return [Observation(1)]

    meter.create_observable_gauge("rooms", [rooms])
    # With the SDK's own lock, this thread would wait for itself for ever.
    reading = threading.Thread(target=service.exported, daemon=True)
    reading.start()
    reading.join(WAIT_TIMEOUT_S)

    assert not reading.is_alive()
    assert {name for _, name, *_ in service.exported()} == {"rooms", "attic"}


HOST_LABELS = {
    "http.host": "a.example:80",
    "http.server_name": "a.example",
    "net.host.name": "a.example",
    "net.host.port": 80,
}


def test_host_labels_are_dropped_from_server_metrics_only(tmp_path: Path) -> None:
    service = Service(tmp_path)
    labels = {"http.status_code": 500, **HOST_LABELS}
    for name in ("http.server.duration", "http.client.duration"):
        service.meter().create_histogram(name).record(1, labels)

    assert {metric.name: metric.points[0].attributes for metric in service.aggregate.collect()} == {
        "http.server.duration": {"http.status_code": 500},
        "http.client.duration": labels,
    }


@pytest.mark.medium
def test_stored_host_series_do_not_count_toward_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as old_release:
        old_release.setattr(shared_instruments, "_HOST_LABELS", frozenset())
        old = Service(tmp_path)
        duration = old.meter().create_histogram("http.server.duration")
        for number in range(Definition("a", "counter", ()).cardinality_limit):
            duration.record(1, {"http.host": f"{number}.example"})
        old.end()
    new = Service(tmp_path)
    new.meter().create_histogram("http.server.duration").record(1, {"http.status_code": 500})

    (metric,) = new.aggregate.collect()
    assert [point.attributes for point in metric.points] == [{"http.status_code": 500}]


def test_invalid_observation_does_not_affect_other_instruments(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    service = Service(tmp_path)
    invalid = Observation(1, {"rooms": {"unhashable"}})
    service.meter().create_observable_gauge("shop.unhashable", [lambda _: [invalid]])
    service.meter().create_observable_gauge("shop.stock", [lambda _: [Observation(7)]])
    service.meters.instruments.observe()

    assert service.totals()["shop.stock"] == 7
    assert "shop.unhashable" in service.totals() or "shop.unhashable" in caplog.text


def test_exemplars_of_sdk_metrics_reach_the_metrics_endpoint(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    service = Service(None)
    sampled = SpanContext(10, 11, is_remote=False, trace_flags=TraceFlags(TraceFlags.SAMPLED))
    with use_span(NonRecordingSpan(sampled)):
        service.meter().create_counter("shop.refunds").add(1)
    data = service.reader.get_metrics_data()
    assert data is not None
    (scope,) = data.resource_metrics[0].scope_metrics
    monkeypatch.setattr(library_points, "library_metrics", lambda: [(scope.scope, *scope.metrics)])

    text = exposition(library_points.library_points(), openmetrics=True)
    assert f'# {{trace_id="{10:032x}",span_id="{11:016x}"}} 1' in text


@pytest.mark.medium
def test_observable_instrument_may_be_created_repeatedly() -> None:
    service = Service(None)
    meter = service.meter()
    for _ in range(1500):  # more than the recursion limit
        meter.create_observable_gauge("pool", [lambda _: [Observation(3)]])

    (metric,) = service.reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    assert metric.data.data_points[0].value == 3


def test_bytes_attributes_keep_their_series_apart(tmp_path: Path) -> None:
    service = Service(tmp_path)
    counter = service.meter().create_counter("library.calls")
    for queue in b"mail", bytearray(b"mail"), b"\xff", None:
        counter.add(1, {"queue": queue})

    (metric,) = service.aggregate.collect()
    totals = {point.attributes.get("queue"): point.value for point in metric.points}
    assert totals == {"mail": 2, "\\xff": 1, None: 1}
