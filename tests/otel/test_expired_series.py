# SPDX-License-Identifier: Apache-2.0
"""`expired_by` removes the series of every instrument, and no final total is lost."""

from __future__ import annotations

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from heliograph import metrics, otel
from heliograph.catalog import Catalog, load_text
from heliograph.metrics._series import past_totals
from heliograph.store import DiskBuffer
from tests.support.fake_backends import FakePrometheus
from tests.support.scripted_collector import metrics_of, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S

CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  items: {type: int, brief: Items, unit: "{item}"}
  till: {type: string, brief: Till}
events:
  shop.sold: {brief: A sale, measurements: [items], metadata: [till]}
  shop.retired: {brief: A till was retired some minutes ago, metadata: [till]}
metrics:
  shop.sales: {brief: Sales, instrument: counter, COMMON}
  shop.items: {brief: Items, instrument: sum, measurement: items, COMMON}
  shop.stock: {brief: Stock, instrument: sum, measurement: items, monotonic: false, COMMON}
  shop.sizes: {brief: Sizes, instrument: histogram, measurement: items, buckets: [-1, 5], COMMON}
  shop.spread:
    {brief: Sizes, instrument: histogram, measurement: items, buckets: exponential, COMMON}
  shop.latest: {brief: Latest sale, instrument: gauge, measurement: items, COMMON}
""".replace("COMMON", "event: shop.sold, tags: [till], expired_by: shop.retired")
TOTALS = {"shop.sales", "shop.items", "shop.stock", "shop.sizes", "shop.spread"}
GAUGE = "shop.latest"


@pytest.fixture
def prometheus(request):
    """A receiver that rejects points that are out of order, unless a test sets a window."""
    window_s = getattr(request, "param", 0)
    with serve_otlp_http(receiver=FakePrometheus(window_s)) as receiver:
        yield receiver


@pytest.fixture
def catalog():
    return Catalog([load_text(CATALOG)])


@pytest.fixture
def sell(telemetry):
    return lambda till: telemetry.execute("shop.sold", {"items": 3}, {"till": till})


@pytest.fixture
def retire(telemetry):
    return lambda till: telemetry.execute("shop.retired", {}, {"till": till})


def points_of(prometheus, name, till):
    points = prometheus.points(name)
    return [point for point in points if point.attributes[0].value.string_value == till]


def last_exported_names(prometheus, till):
    """Return the metrics that have a series for `till` in the last request."""
    return {
        metric.name
        for metric in metrics_of(prometheus.received[-1].request)
        for point in getattr(metric, metric.WhichOneof("data")).data_points
        if till in [attribute.value.string_value for attribute in point.attributes]
    }


def collected_names(collected, till):
    return {
        metric.name
        for metric in collected
        for point in metric.points
        if point.attributes["shop.till"] == till
    }


def test_every_instrument_ends_and_frees_its_series(catalog, telemetry, sell, retire):
    with metrics.Aggregate(metrics.from_catalog(catalog), telemetry=telemetry) as aggregate:
        sell("south")
        series_of_one_till = aggregate.series
        sell("north")
        retire("north")

    assert collected_names(aggregate.collect(), "north") == set()
    assert collected_names(aggregate.collect(), "south") == {*TOTALS, GAUGE}
    assert aggregate.series == series_of_one_till
    assert aggregate.ended() == (), "nothing is retained without an exporter"


@pytest.mark.parametrize(
    ("mode", "prometheus"),
    [("memory", 0), ("delta", 0), ("disk", 3600)],  # a disk buffer sends its backlog last
    indirect=["prometheus"],
)
def test_final_totals_survive_a_collector_outage(
    mode, start_export, prometheus, sell, retire, tmp_path
):
    options = {
        "memory": {},
        "delta": {"temporality": "delta"},
        "disk": {"disk_buffer": DiskBuffer(tmp_path / "spool", journal=tmp_path)},
    }
    bridge = start_export(prometheus, CATALOG, signals=["metrics"], **options[mode])
    sell("north")
    assert bridge.flush(WAIT_TIMEOUT_S)

    prometheus.is_down = True
    sell("north")
    assert not bridge.flush(WAIT_TIMEOUT_S)
    sell("north")
    retire("north")
    for _ in range(2):
        assert not bridge.flush(WAIT_TIMEOUT_S)
    prometheus.is_down = False
    sell("south")
    for _ in range(2):
        assert bridge.flush(WAIT_TIMEOUT_S)

    combine = sum if mode == "delta" else max
    assert combine(point.as_int for point in points_of(prometheus, "shop.sales", "north")) == 3
    assert combine(point.count for point in points_of(prometheus, "shop.spread", "north")) == 3
    assert max(point.as_int for point in points_of(prometheus, "shop.stock", "north")) == 9
    assert last_exported_names(prometheus, "north") == set()


def test_returning_series_has_a_new_start_time(start_export, prometheus, sell, retire):
    bridge = start_export(prometheus, CATALOG, signals=["metrics"])
    sell("north")
    sell("north")
    assert bridge.flush(WAIT_TIMEOUT_S)
    retire("north")
    sell("north")
    assert bridge.flush(WAIT_TIMEOUT_S)

    # The series only returns with a zero if the flush comes late enough to leave room for one.
    assert prometheus.values("shop.sales") in ([0, 2, 2, 1], [0, 2, 2, 0, 1])
    for name in TOTALS:
        points = prometheus.points(name)
        first, final = points[1:3] if len(points) > 3 else points[:2]
        returned = points[-1]
        assert first.start_time_unix_nano == final.start_time_unix_nano, name
        assert returned.start_time_unix_nano >= final.time_unix_nano, name


def test_final_delta_starts_at_the_previous_export(start_export, prometheus, sell, retire):
    bridge = start_export(prometheus, CATALOG, signals=["metrics"], temporality="delta")
    sell("north")
    assert bridge.flush(WAIT_TIMEOUT_S)
    sell("north")
    retire("north")
    assert bridge.flush(WAIT_TIMEOUT_S)

    first, final = prometheus.points("shop.sales")
    assert final.start_time_unix_nano == first.time_unix_nano
    first, final = prometheus.points("shop.stock")  # an up-down counter stays cumulative
    assert final.start_time_unix_nano == first.start_time_unix_nano


def test_series_leaves_the_scrape_while_deltas_are_exported(
    catalog, telemetry, sell, retire, monkeypatch
):
    monkeypatch.setattr(past_totals, "_totals_required", True)
    with metrics.Aggregate(metrics.from_catalog(catalog), telemetry=telemetry) as aggregate:
        sell("north")
        sell("south")
        aggregate.collect("delta")
        retire("north")
        retire("")  # only matches the series without a till

    scraped = aggregate.collect(looking=True)
    assert collected_names(scraped, "north") == set()
    assert collected_names(scraped, "south") == {*TOTALS, GAUGE}


def test_count_of_open_spans_only_expires_at_zero(telemetry, retire):
    text = CATALOG.replace(
        "metrics:",
        """spans: {shop.checkout: {brief: A checkout, metadata: [till]}}
metrics:
  shop.open: {brief: Open checkouts, instrument: sum, event: shop.checkout, tags: [till],
              measurement: under_way, expired_by: shop.retired}""",
    )
    definitions = metrics.from_catalog(Catalog([load_text(text)]))
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        with telemetry.span("shop.checkout", {"till": "north"}):
            retire("north")
        [metric] = aggregate.collect()
        assert [point.value for point in metric.points] == [0]

        retire("north")
        assert aggregate.collect() == ()


def test_total_of_a_remote_source_neither_expires_nor_is_doubled(catalog, telemetry, sell, retire):
    sales = metrics.from_catalog(catalog)[0]
    with metrics.Aggregate([sales], telemetry=telemetry) as aggregate:
        aggregate.retain_final_totals()
        feed = aggregate.feed(sales, "shop@127.0.0.1")
        feed.add("shop.sold", {"till": "north"}, [1])
        sell("north")
        retire("north")

    assert aggregate.ended() == ()
    assert collected_names(aggregate.collect(), "north") == {sales.name}


def test_clear_discards_the_final_totals(catalog, telemetry, sell, retire):
    """A forked child clears its aggregates, because the parent exports their values."""
    with metrics.Aggregate(metrics.from_catalog(catalog), telemetry=telemetry) as aggregate:
        aggregate.retain_final_totals()
        sell("north")
        retire("north")
        aggregate.clear()

    assert aggregate.ended() == ()


def test_only_gauges_end_with_multiprocess_metrics(
    start_export, prometheus, sell, retire, tmp_path
):
    bridge = start_export(prometheus, CATALOG, signals=["metrics"], multiprocess_dir=tmp_path)
    sell("north")
    retire("north")
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert last_exported_names(prometheus, "north") == TOTALS


def test_only_gauges_end_under_instrument(catalog, telemetry, sell, retire):
    reader = InMemoryMetricReader()
    bridge = otel.instrument(
        catalogs=catalog, meter_provider=MeterProvider([reader]), telemetry=telemetry
    )
    sell("north")
    reader.get_metrics_data()
    retire("north")
    [resource] = reader.get_metrics_data().resource_metrics
    bridge.shutdown()

    names = {metric.name for scope in resource.scope_metrics for metric in scope.metrics}
    assert {name for name in names if name.startswith("shop.")} == TOTALS
