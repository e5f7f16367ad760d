# SPDX-License-Identifier: Apache-2.0
"""An aggregate continues the series of the one that it replaces, if their metrics are the same."""

from dataclasses import replace

import pytest

from heliograph import metrics
from heliograph.catalog import Catalog, load_text
from heliograph.metrics._series.values_without_events import VALUE, scalars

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


@pytest.mark.parametrize(
    ("create_filter", "expected"),
    [
        (lambda minimum: lambda metadata: metadata["items"] > 0, 2),
        (lambda minimum: lambda metadata, measurements: metadata["items"] > 0, 2),
        (lambda minimum: lambda metadata: metadata["items"] > minimum, 1),
        (lambda minimum: lambda metadata, *, minimum=minimum: metadata["items"] > minimum, 1),
    ],
    ids=["one argument", "two arguments", "closure", "default"],
)
def test_recreated_function_is_unchanged_unless_it_captures_a_value(
    telemetry, create_filter, expected
):
    with metrics.Aggregate([orders(keep=create_filter(0))], telemetry=telemetry) as old:
        telemetry.execute("shop.sold", {}, {"items": 5})
    definitions = [orders(keep=create_filter(1))]
    with metrics.Aggregate(definitions, telemetry=telemetry, continues=[old]) as new:
        telemetry.execute("shop.sold", {}, {"items": 5})

    assert values(new) == {"orders": expected}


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
