# SPDX-License-Identifier: Apache-2.0
"""Conversion to the SDK's data model, and `MeterBridge` on an application's provider."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

import pytest
from opentelemetry import metrics as api
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics
from opentelemetry.sdk.metrics import MeterProvider, ObservableCounter
from opentelemetry.sdk.metrics.export import (
    AggregationTemporality,
    ExponentialHistogram,
    Gauge,
    Histogram,
    InMemoryMetricReader,
    MetricsData,
    Sum,
)
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation, View
from opentelemetry.sdk.resources import Resource
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags

from heliograph import Telemetry, metrics
from heliograph.metrics import Aggregate, Definition, Scope
from heliograph.metrics._points import OVERFLOW
from heliograph.otel._conversion.metrics import FALLBACK_BUCKETS, MeterBridge, sampled_span
from tests.metrics.support import in_flight_checkouts
from tests.otel.suites.metric_conversion import to_metrics_data

EVENT = "shop.order.placed"
ORDERS = metrics.counter("shop.orders", event=EVENT, tags=["id"], description="All")
STOCK = metrics.sum("shop.stock", event=EVENT, tags=["id"], monotonic=False)
OPEN = metrics.last_value("shop.open", event=EVENT, tags=["id"])
SIZES = metrics.histogram("shop.sizes", event=EVENT, buckets=[1, 2], unit="By", tags=["id"])
SPREAD = metrics.histogram(
    "shop.spread", event=EVENT, buckets="exponential", unit="s", measurement_unit="ms", tags=["id"]
)
RANGE = metrics.summary("shop.range", event=EVENT, tags=["id"])
ALL = (ORDERS, STOCK, OPEN, SIZES, SPREAD, RANGE)


def place(telemetry: Telemetry, number: float = 1, identity: str = "a") -> None:
    measurements = dict.fromkeys(["orders", "stock", "open", "sizes", "spread", "range"], number)
    telemetry.execute(EVENT, measurements, {"id": identity})


def metrics_by_name(data: MetricsData | None) -> dict[str, Any]:
    assert data is not None
    return {
        metric.name: metric
        for resource in data.resource_metrics
        for scope in resource.scope_metrics
        for metric in scope.metrics
    }


def values(reader: InMemoryMetricReader, name: str = "shop.orders") -> dict[str, Any]:
    points = metrics_by_name(reader.get_metrics_data())[name].data.data_points
    return {point.attributes.get("id", OVERFLOW): point.value for point in points}


def provider(**options: Any) -> tuple[MeterProvider, InMemoryMetricReader]:
    reader = InMemoryMetricReader(**options)
    return MeterProvider([reader], shutdown_on_exit=False), reader


# -- Built-in pipeline -----------------------------------------------------------------------------


def test_points_convert_to_the_sdk_data_model(telemetry: Telemetry) -> None:
    span = NonRecordingSpan(SpanContext(7, 8, False, TraceFlags(1)))
    aggregate = Aggregate(ALL, telemetry=telemetry, exemplar=sampled_span())
    with aggregate, trace.use_span(span):
        place(telemetry, 2)
    resource = Resource({"service.name": "shop"}, "https://shop.example/1")
    data = to_metrics_data(aggregate.collect(now=1000), resource)
    reported = metrics_by_name(data)
    assert {name: type(each.data) for name, each in reported.items()} == {
        "shop.orders": Sum,
        "shop.stock": Sum,
        "shop.open": Gauge,
        "shop.sizes": Histogram,
        "shop.spread": ExponentialHistogram,
        "shop.range": Histogram,
    }
    orders = reported["shop.orders"]
    assert (orders.unit, orders.description) == ("{event}", "All")
    assert orders.data.is_monotonic
    assert not reported["shop.stock"].data.is_monotonic
    spread = reported["shop.spread"].data.data_points[0]
    assert (spread.count, spread.sum, spread.positive.bucket_counts) == (1, 0.002, (1,))
    assert [(e.value, e.trace_id, e.span_id) for e in spread.exemplars] == [(0.002, 7, 8)]
    [of_resource] = data.resource_metrics
    assert of_resource.resource == resource
    assert of_resource.schema_url == "https://shop.example/1"
    encoded = encode_metrics(data)
    assert len(encoded.resource_metrics[0].scope_metrics[0].metrics) == 6


def test_exponential_histogram_of_only_zeros_is_encodable(telemetry: Telemetry) -> None:
    with Aggregate([SPREAD], telemetry=telemetry) as aggregate:
        place(telemetry, 0)
    data = to_metrics_data(aggregate.collect(), Resource.get_empty())
    [point] = metrics_by_name(data)["shop.spread"].data.data_points
    assert (point.zero_count, point.scale, list(point.positive.bucket_counts)) == (1, 9, [0])
    encode_metrics(data)


def test_metrics_are_grouped_by_scope(telemetry: Telemetry) -> None:
    from dataclasses import replace

    ours = replace(ORDERS, scope=Scope("shop", "1.2", "https://shop.example/1.2"))
    with Aggregate([ours, STOCK], telemetry=telemetry) as aggregate:
        place(telemetry)
    data = to_metrics_data(aggregate.collect(), Resource.get_empty())
    scopes = data.resource_metrics[0].scope_metrics
    assert [(s.scope.name, s.scope.version, s.schema_url) for s in scopes] == [
        ("shop", "1.2", "https://shop.example/1.2"),
        ("heliograph.metrics", None, ""),
    ]


@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
def test_temporality_is_preserved(telemetry: Telemetry, temporality: Any) -> None:
    with Aggregate([ORDERS], telemetry=telemetry) as aggregate:
        place(telemetry)
    reported = metrics_by_name(
        to_metrics_data(aggregate.collect(temporality), Resource.get_empty())
    )
    assert reported["shop.orders"].data.aggregation_temporality.name.lower() == temporality


def test_sampled_span_follows_the_current_context() -> None:
    sampled = sampled_span()
    assert sampled() is None
    with trace.use_span(NonRecordingSpan(SpanContext(7, 8, False, TraceFlags(1)))):
        assert sampled() == (7, 8)
        assert sampled() == (7, 8)
        with trace.use_span(NonRecordingSpan(SpanContext(7, 9, False, TraceFlags(0)))):
            assert sampled() is None
        assert sampled() == (7, 8)
    assert sampled() is None


# -- The application's provider --------------------------------------------------------------------


def test_reattached_bridge_continues_its_totals(telemetry: Telemetry) -> None:
    meter_provider, reader = provider()
    bridge = MeterBridge(ALL, meter_provider, telemetry)
    bridge.attach()
    bridge.attach()
    place(telemetry)
    bridge.detach()
    assert telemetry.list_handlers() == []
    place(telemetry)
    assert values(reader) == {"a": 1}
    bridge.attach()
    place(telemetry)
    assert values(reader) == {"a": 2}
    assert values(reader, "shop.stock") == {"a": 2}
    assert values(reader, "shop.open") == {"a": 1}


def test_deltas_stay_non_negative_across_a_detach(telemetry: Telemetry) -> None:
    delta = {ObservableCounter: AggregationTemporality.DELTA}
    meter_provider, reader = provider(preferred_temporality=delta)
    bridge = MeterBridge(ALL, meter_provider, telemetry)
    reported = []
    for _ in range(3):
        bridge.attach()
        place(telemetry)
        place(telemetry)
        reported.append(values(reader)["a"])
        bridge.detach()
        reported.append(values(reader)["a"])
    assert reported == [2, 0, 2, 0, 2, 0]


def test_removed_series_is_no_longer_observed(telemetry: Telemetry) -> None:
    reader = InMemoryMetricReader()
    level = metrics.last_value(
        "shop.level", event=EVENT, measurement="count", tags=["country"], ended_by="shop.closed"
    )
    bridge = MeterBridge([level], MeterProvider([reader]), telemetry)
    bridge.attach()
    for country in ("de", "at"):
        telemetry.execute(EVENT, {"count": 3}, {"country": country})

    def countries() -> list[object]:
        data = reader.get_metrics_data()
        assert data is not None
        [metric] = data.resource_metrics[0].scope_metrics[0].metrics
        return [dict(point.attributes or {})["country"] for point in metric.data.data_points]

    assert countries() == ["de", "at"]
    telemetry.execute("shop.closed", {}, {"country": "de"})
    assert countries() == ["at"]
    bridge.detach()


def test_retained_totals_of_detached_bridges_are_bounded(telemetry: Telemetry) -> None:
    few = metrics.counter("shop.orders", event=EVENT, tags=["id"], cardinality_limit=2)
    meter_provider, reader = provider()
    bridge = MeterBridge([few], meter_provider, telemetry)
    for number in range(5):
        bridge.attach()
        place(telemetry, identity=f"id{number}")
        bridge.detach()
    assert values(reader) == {"id0": 1, "id1": 1, "id2": 1, OVERFLOW: 2}


def test_bridges_on_one_provider_are_summed(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    meter_provider, reader = provider()
    other = Telemetry()
    with caplog.at_level(logging.WARNING):
        bridges = [MeterBridge(ALL, meter_provider, each) for each in (telemetry, other)]
        for bridge in bridges:
            bridge.attach()
    for each in (telemetry, other, other):
        place(each)
    assert values(reader) == {"a": 3}
    [point] = metrics_by_name(reader.get_metrics_data())["shop.sizes"].data.data_points
    assert point.count == 3
    bridges[0].detach()
    place(telemetry)
    place(other)
    assert values(reader) == {"a": 4}
    assert caplog.records == []


def test_separate_bridges_feed_separate_providers(telemetry: Telemetry) -> None:
    readers = []
    for _ in range(2):
        meter_provider, reader = provider()
        readers.append(reader)
        MeterBridge(ALL, meter_provider, telemetry).attach()
    place(telemetry)
    assert [values(reader) for reader in readers] == [{"a": 1}, {"a": 1}]


def test_view_can_drop_attributes(telemetry: Telemetry) -> None:
    reader = InMemoryMetricReader()
    views = [View(instrument_name="shop.*", attribute_keys=set())]
    meter_provider = MeterProvider([reader], views=views, shutdown_on_exit=False)
    MeterBridge(ALL, meter_provider, telemetry).attach()
    place(telemetry, 2, "a")
    place(telemetry, 3, "b")
    for _ in range(2):
        reported = metrics_by_name(reader.get_metrics_data())
        [orders], [stock] = (reported[n].data.data_points for n in ("shop.orders", "shop.stock"))
        assert (orders.value, stock.value, orders.attributes) == (2, 5, {})
        [sizes] = reported["shop.sizes"].data.data_points
        assert (sizes.count, sizes.sum) == (2, 5)


def test_view_can_select_exponential_buckets(telemetry: Telemetry) -> None:
    reader = InMemoryMetricReader()
    views = [
        View(instrument_name="shop.spread", aggregation=ExponentialBucketHistogramAggregation())
    ]
    meter_provider = MeterProvider([reader], views=views, shutdown_on_exit=False)
    MeterBridge(ALL, meter_provider, telemetry).attach()
    place(telemetry)
    reported = metrics_by_name(reader.get_metrics_data())
    assert isinstance(reported["shop.spread"].data, ExponentialHistogram)


def bounds(reader: InMemoryMetricReader, name: str) -> Sequence[float]:
    [point] = metrics_by_name(reader.get_metrics_data())[name].data.data_points
    explicit: Sequence[float] = point.explicit_bounds
    return explicit


def test_exponential_durations_use_fallback_bounds_without_a_view(
    telemetry: Telemetry,
) -> None:
    meter_provider, reader = provider()
    MeterBridge(ALL, meter_provider, telemetry).attach()
    place(telemetry)
    assert tuple(bounds(reader, "shop.spread")) == FALLBACK_BUCKETS
    assert tuple(bounds(reader, "shop.sizes")) == (1, 2)
    assert tuple(bounds(reader, "shop.range")) == ()


@pytest.mark.parametrize(
    "meter_provider", [api.NoOpMeterProvider(), api.get_meter_provider()], ids=["none", "proxy"]
)
def test_no_op_provider_is_accepted(
    telemetry: Telemetry, meter_provider: api.MeterProvider
) -> None:
    bridge = MeterBridge(ALL, meter_provider, telemetry)
    bridge.attach()
    place(telemetry)
    bridge.detach()
    assert bridge.aggregate.skipped == {}


@pytest.mark.medium
def test_bridge_accepts_a_catalog_or_definitions() -> None:
    from heliograph.catalog import load

    meter_provider, _ = provider()
    catalog = load("modboss")
    bridge = MeterBridge(catalog, meter_provider)
    assert [each.name for each in bridge.aggregate.definitions] == list(catalog.metrics)
    definitions: list[Definition] = [ORDERS]
    assert MeterBridge(iter(definitions), meter_provider).aggregate.definitions == (ORDERS,)


def test_observations_carry_the_exemplars_of_measurements(telemetry: Telemetry) -> None:
    reader = InMemoryMetricReader()
    bridge = MeterBridge([ORDERS, STOCK, OPEN], MeterProvider([reader]), telemetry)
    bridge.attach()

    def seen() -> dict[str, Any]:
        return {
            name: (
                metric.data.data_points[0].value,
                [(e.value, e.trace_id, e.span_id) for e in metric.data.data_points[0].exemplars],
            )
            for name, metric in metrics_by_name(reader.get_metrics_data()).items()
        }

    place(telemetry, 5)
    sampled = NonRecordingSpan(SpanContext(1, 2, is_remote=False, trace_flags=TraceFlags(1)))
    with trace.use_span(sampled):
        place(telemetry, 3)
        # The collecting thread's span must not become an exemplar.
        first = seen()
    place(telemetry, 4)
    assert first == {
        "shop.orders": (2, [(1, 1, 2)]),
        "shop.stock": (8, [(3, 1, 2)]),
        "shop.open": (3, [(3, 1, 2)]),
    }
    assert seen() == {"shop.orders": (3, []), "shop.stock": (12, []), "shop.open": (4, [])}
    bridge.detach()


def test_exemplar_does_not_change_the_value_of_a_sum(
    telemetry: Telemetry,
) -> None:
    reader = InMemoryMetricReader()
    bridge = MeterBridge([STOCK], MeterProvider([reader]), telemetry)
    bridge.attach()
    place(telemetry, 0.1)
    sampled = NonRecordingSpan(SpanContext(1, 2, is_remote=False, trace_flags=TraceFlags(1)))
    with trace.use_span(sampled):
        place(telemetry, 1e100)
        place(telemetry, -1e100)
    [point] = metrics_by_name(reader.get_metrics_data())["shop.stock"].data.data_points
    [(_, exact, _)] = bridge.aggregate.numbers(STOCK)
    assert point.value == exact
    bridge.detach()


def test_bridge_extended_before_attaching_reports_all_metrics(telemetry: Telemetry) -> None:
    meter_provider, reader = provider()
    bridge = MeterBridge([ORDERS], meter_provider, telemetry)
    bridge.extend([STOCK])
    bridge.attach()
    place(telemetry)

    assert values(reader, "shop.orders") == values(reader, "shop.stock") == {"a": 1}


def test_detached_bridge_retains_no_spans_in_flight(telemetry: Telemetry) -> None:
    meter_provider, reader = provider()
    bridge = MeterBridge([in_flight_checkouts()], meter_provider, telemetry)
    bridge.attach()
    with telemetry.span("shop.checkout", {"country": "de"}):
        bridge.detach()
    bridge.attach()

    with telemetry.span("shop.checkout", {"country": "de"}):
        assert list(values(reader, "shop.checkout.active").values()) == [1]


@pytest.mark.parametrize("through_proxy", [True, False])
def test_counter_continues_after_the_global_provider_is_set(
    telemetry: Telemetry, through_proxy: bool
) -> None:
    proxy = api._internal._ProxyMeterProvider()
    meter_provider, reader = provider()
    first = MeterBridge([ORDERS], proxy, telemetry)
    first.attach()
    place(telemetry)
    proxy.on_set_meter_provider(meter_provider)
    first.detach()

    MeterBridge([ORDERS], proxy if through_proxy else meter_provider, telemetry).attach()
    place(telemetry)

    (metric,) = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    assert [point.value for point in metric.data.data_points] == [2]
