# SPDX-License-Identifier: Apache-2.0
"""An aggregate continues the series of the one that it replaces, if their metrics are the same."""

from dataclasses import replace
from decimal import Decimal
from functools import partial

import pytest

from heliograph import metrics
from heliograph.catalog import Catalog, load_text
from heliograph.metrics._series.values_without_events import VALUE, scalars
from tests.metrics.support import FakeWorker

CATALOG = """
catalog: mill
version: 1.0.0
brief: A mill
spans:
  mill.grind: {brief: Grinding, schedule: {every: 1h}}
metrics:
  mill.grinding: {brief: Running, instrument: sum, event: mill.grind, measurement: under_way}
"""


def orders(name="orders", **options):
    return metrics.counter(name, event="shop.sold", **options)


def values(aggregate):
    return {metric.name: metric.points[0].value for metric in aggregate.collect()}


@pytest.mark.parametrize(
    ("definitions", "expected"),
    [
        ([orders()], {"orders": 2}),
        ([orders("added"), orders()], {"added": 1, "orders": 2}),
        ([orders(tags=["country"])], {"orders": 1}),
        ([orders("renamed")], {"renamed": 1}),
    ],
)
def test_only_unchanged_metrics_continue(telemetry, definitions, expected):
    with metrics.Aggregate([orders()], telemetry=telemetry) as old:
        telemetry.execute("shop.sold")
    with metrics.Aggregate(definitions, telemetry=telemetry, continues=[old]) as new:
        telemetry.execute("shop.sold")

    assert values(new) == expected
    assert [new.is_inherited(metric) for metric in new.collect()] == [
        count == 2 for count in expected.values()
    ]


def test_up_down_counter_continues_if_another_metric_of_its_event_is_removed(telemetry):
    stock = metrics.sum("stock", event="shop.sold", measurement="change", monotonic=False)
    with metrics.Aggregate([stock, orders()], telemetry=telemetry) as old:
        telemetry.execute("shop.sold", {"change": 10})
    with metrics.Aggregate([stock], telemetry=telemetry, continues=[old]) as new:
        telemetry.execute("shop.sold", {"change": -1})

    assert values(new) == {"stock": 9}


def has_more_than(minimum, metadata):
    return metadata["items"] > minimum


class Threshold:
    def __init__(self, minimum):
        self.minimum = minimum

    def __call__(self, metadata):
        return has_more_than(self.minimum, metadata)


@pytest.mark.parametrize(
    "create_filter",
    [
        lambda minimum: lambda metadata: metadata["items"] > minimum,
        lambda minimum: lambda metadata, measurements: metadata["items"] > minimum,
        lambda minimum: lambda metadata, *, minimum=minimum: metadata["items"] > minimum,
        lambda minimum: partial(has_more_than, minimum),
        lambda minimum: Threshold(minimum).__call__,
        Threshold,
    ],
    ids=["one argument", "two arguments", "default", "partial", "method", "object"],
)
def test_metric_continues_with_a_new_closure(telemetry, create_filter):
    with metrics.Aggregate([orders(keep=create_filter(0))], telemetry=telemetry) as old:
        telemetry.execute("shop.sold", {}, {"items": 1})
    definitions = [orders(keep=create_filter(3), description="Large orders")]
    with metrics.Aggregate(definitions, telemetry=telemetry, continues=[old]) as new:
        telemetry.execute("shop.sold", {}, {"items": 1})
        telemetry.execute("shop.sold", {}, {"items": 5})

    assert values(new) == {"orders": 2}


def test_series_of_another_tag_function_do_not_continue(telemetry):
    with metrics.Aggregate([orders(tags=lambda tags: tags)], telemetry=telemetry) as old:
        telemetry.execute("shop.sold", {}, {"email": "ann@example.com"})

    assert metrics.Aggregate([orders(tags=lambda _: {})], continues=[old]).collect() == ()


def test_metrics_that_no_longer_share_a_closure_use_their_own(telemetry):
    def create_filter(minimum):
        return lambda metadata, _measurements: has_more_than(minimum, metadata)

    shared = create_filter(0)
    old = metrics.Aggregate([orders("all", keep=shared), orders("large", keep=shared)])
    definitions = [orders("all", keep=create_filter(0)), orders("large", keep=create_filter(3))]
    with metrics.Aggregate(definitions, telemetry=telemetry, continues=[old]) as new:
        telemetry.execute("shop.sold", {}, {"items": 1})

    assert values(new) == {"all": 1}


@pytest.mark.parametrize("kept", [0, 1, 2])
@pytest.mark.parametrize("number", [int, Decimal], ids=["fast path", "slow path"])
def test_metric_continues_if_others_with_its_event_and_tags_change(telemetry, kept, number):
    def define(kind, name, key="items"):
        return kind(name, event="shop.sold", measurement=key)

    def create(definitions, *continues):
        return metrics.Aggregate(
            definitions, telemetry=telemetry, exemplar=lambda: (1, 2), continues=continues
        )

    def total(metric):
        (point,) = metric.points
        return point.sum if metric.instrument == "histogram" else point.value

    kinds = [(metrics.sum, "a"), (metrics.histogram, "b"), (metrics.sum, "c")]
    with create([define(*kind) for kind in kinds]) as old:
        telemetry.execute("shop.sold", {"items": number(10)})
    old.collect()
    definitions = [define(*kind, "items" if kind is kinds[kept] else "price") for kind in kinds]
    with create(definitions, old) as new:
        telemetry.execute("shop.sold", {"items": number(1), "price": number(7)})

    before, after = old.collect(looking=True), new.collect(looking=True)
    assert list(map(total, before)) == [11 if index == kept else 10 for index in range(3)]
    assert list(map(total, after)) == [11 if index == kept else 7 for index in range(3)]
    assert [len(metric.points[0].exemplars) for metric in before] == [
        index == kept for index in range(3)
    ]
    assert [metric.points[0].exemplars[0].value for metric in after] == [
        1 if index == kept else 7 for index in range(3)
    ]


def test_overflow_and_deltas_are_collected_once_by_either_aggregate(telemetry):
    definition = orders(tags=["country"], cardinality_limit=1)
    with metrics.Aggregate([definition], telemetry=telemetry) as old:
        new = metrics.Aggregate([definition], continues=[old])
        for country in ("fi", "se"):
            telemetry.execute("shop.sold", {}, {"country": country})

    assert new.series == 2
    assert len(old.collect("delta")[0].points) == 2
    assert new.collect("delta") == ()


def test_metric_that_is_added_later_does_not_lose_its_deltas_to_another(telemetry):
    old = metrics.Aggregate([orders(), orders("later")])
    new = metrics.Aggregate([orders()], telemetry=telemetry, continues=[old])
    new.extend([orders("later")])
    with new:
        telemetry.execute("shop.sold")

    assert [metric.points[0].value for metric in new.collect("delta")] == [1, 1]


def test_directly_recorded_metric_continues_when_it_is_added():
    direct = replace(metrics.sum("sold", event="x", measurement=VALUE), events=(), tagging=scalars)
    old = metrics.Aggregate([])
    old.recorder(direct)(5)
    new = metrics.Aggregate([], continues=[old])
    new.recorder(replace(direct))(1)

    assert values(new) == {"sold": 6}


def test_open_spans_and_the_gauges_of_a_schedule_continue(telemetry):
    def create(*continues):
        definitions = metrics.from_catalog(Catalog([load_text(CATALOG)]))
        return metrics.Aggregate(definitions, telemetry=telemetry, continues=continues)

    with create() as old, telemetry.span("mill.grind"):
        before = values(old)
        old.detach()
        new = create(old)
        new.attach()
        assert values(new) == before
    new.detach()

    assert len(before) > 1
    assert (before["mill.grinding"], values(new)["mill.grinding"]) == (1, 0)


def test_readings_go_to_the_new_sink(telemetry):
    level = metrics.gauge("level", event="tank.read", measurement="mm", readings=True)
    readings = []

    def create_sink(name):
        return lambda *_: lambda _time, value: readings.append((name, value))

    old = metrics.Aggregate([level], readings=create_sink("old"))
    with metrics.Aggregate(
        [level], telemetry=telemetry, readings=create_sink("new"), continues=[old]
    ):
        telemetry.execute("tank.read", {"mm": 7})

    assert readings == [("new", 7)]


STOCK = metrics.sum("stock", event="shop.sold", measurement="change", monotonic=False)
PRICE = metrics.gauge("price", event="shop.sold", measurement="price")


@pytest.mark.parametrize("workers", ["last", "sum"])
def test_current_values_move_to_the_successors_slot(tmp_path, workers):
    definitions = STOCK, replace(PRICE, workers=workers), orders()
    old, new = FakeWorker(tmp_path, *definitions), FakeWorker(tmp_path, *definitions)
    old.telemetry.execute("shop.sold", {"change": 10, "price": 3})
    new.telemetry.execute("shop.sold", {"change": -1})

    new.aggregate.take_over(old.aggregate)

    assert new.read() == {("stock",): 9, ("price",): 3, ("orders",): 2}
    old.kill()
    assert new.read() == {("stock",): 9, ("price",): 3, ("orders",): 2}


def test_gauge_that_has_ended_in_the_successor_is_not_taken_over(tmp_path):
    price = metrics.gauge("price", event="shop.sold", tags=["item"], ended_by="shop.delisted")
    old, new = FakeWorker(tmp_path, price), FakeWorker(tmp_path, price)
    old.telemetry.execute("shop.sold", {"price": 3}, {"item": "rye"})
    new.telemetry.execute("shop.delisted", {}, {"item": "rye"})

    new.aggregate.take_over(old.aggregate)

    assert new.read() == {}


def test_take_over_copies_unshared_values_and_keeps_newer_gauges(telemetry):
    price = metrics.gauge("price", event="shop.sold", tags=["item"], cardinality_limit=2)
    with metrics.Aggregate([price, STOCK], telemetry=telemetry) as old:
        for item in ("rye", "oats", "corn"):
            telemetry.execute("shop.sold", {"price": 3, "change": 1}, {"item": item})
    before = old.collect(now=2**62)
    with metrics.Aggregate([price, replace(STOCK, unit="kg")], telemetry=telemetry) as new:
        telemetry.execute("shop.sold", {"price": 4}, {"item": "rye"})

    new.take_over(old)

    (metric,) = new.collect()
    assert [(*point.attributes.values(), point.value) for point in metric.points] == [
        ("rye", 4),
        ("oats", 3),
        (True, 3),
    ]
    assert old.collect(now=2**62) == before


def test_take_over_skips_what_is_inherited_observed_or_in_flight(telemetry):
    direct = replace(STOCK, name="direct", events=(), measurement=VALUE, tagging=scalars)
    grinding = metrics.from_catalog(Catalog([load_text(CATALOG)]))
    old = metrics.Aggregate([STOCK], telemetry=telemetry)
    new = metrics.Aggregate([STOCK], continues=[old])
    new.extend(grinding)
    new.recorder(direct, is_observed=True)
    old.extend(grinding)
    old.recorder(direct, is_observed=True)(5)
    with old, telemetry.span("mill.grind"):
        telemetry.execute("shop.sold", {"change": 10})
        new.take_over(old)

    assert values(new)["stock"] == 10
    assert values(new).keys().isdisjoint({"direct", "mill.grinding"})
