# SPDX-License-Identifier: Apache-2.0
"""A metric that doesn't fit its events logs one warning, and a correct one logs none."""

from __future__ import annotations

import sys
from dataclasses import replace
from unittest.mock import Mock

import pytest
from opentelemetry.sdk.metrics import MeterProvider

import heliograph
from heliograph import metrics, otel
from heliograph.metrics._definition_warnings import DefinitionWarnings
from tests.metrics.support import ORDER_EVENT, FakeWorker

KINDS = [metrics.sum, metrics.gauge, metrics.histogram, metrics.summary]
ORDERS = metrics.counter("shop.orders", event=ORDER_EVENT)
ADDRESS = "ann@example.org"
needs_shared_directory = pytest.mark.skipif(sys.platform == "win32", reason="uses POSIX locks")


def raise_address(_mapping):
    raise ValueError(ADDRESS)


@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
@pytest.mark.parametrize("kind", KINDS)
def test_absent_measurement_warns_once(telemetry, caplog, kind, temporality):
    revenue = kind("shop.revenue", event=ORDER_EVENT)
    with metrics.Aggregate([ORDERS, revenue], telemetry=telemetry) as aggregate:
        aggregate.collect(temporality)
        assert not caplog.messages
        for _ in range(2):
            telemetry.execute(ORDER_EVENT, {ADDRESS: 3})
            aggregate.collect(temporality)

    (message,) = caplog.messages
    assert "shop.revenue" in message
    assert "'revenue'" in message
    assert ADDRESS not in message


@pytest.mark.parametrize("argument", ["measurement", "tags", "tag_values", "keep", "drop"])
def test_function_that_raises_warns_once_without_the_exception(telemetry, caplog, argument):
    definition = metrics.sum("shop.orders", event=ORDER_EVENT, **{argument: raise_address})
    with metrics.Aggregate([definition], telemetry=telemetry) as aggregate:
        for _ in range(2):
            telemetry.execute(ORDER_EVENT, {"orders": 1})
            aggregate.collect()

    (message,) = caplog.messages
    assert "shop.orders" in message
    assert "exception" in message
    assert ADDRESS not in caplog.text


@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
@pytest.mark.parametrize("kind", KINDS)
def test_optional_measurement_that_has_occurred_does_not_warn(telemetry, caplog, kind, temporality):
    tip = kind("shop.tip", event=ORDER_EVENT)
    with metrics.Aggregate([ORDERS, tip], telemetry=telemetry) as aggregate:
        for measurements in {"tip": 0}, {}, {}:
            telemetry.execute(ORDER_EVENT, measurements)
            aggregate.collect(temporality)

    assert aggregate.skipped == {("shop.tip", "missing"): 2}
    assert not caplog.messages


def test_gauge_whose_series_has_ended_does_not_warn(telemetry, caplog):
    length = metrics.gauge("shop.queue.length", tags=["till"], ended_by="shop.closed")
    with metrics.Aggregate([length], telemetry=telemetry) as aggregate:
        telemetry.execute("shop.queue", {"length": 3}, {"till": "north"})
        telemetry.execute("shop.queue", {}, {"till": "north"})
        telemetry.execute("shop.closed", {}, {"till": "north"})

    assert aggregate.collect() == ()
    assert not caplog.messages


@pytest.mark.parametrize(
    "definition",
    [
        replace(metrics.counter("shop.refunds", event=ORDER_EVENT), measurement="refund"),
        metrics.sum("shop.refunds", event=ORDER_EVENT, measurement=lambda m: m.get("refund")),
        replace(metrics.sum("shop.refunds", event=ORDER_EVENT), scope=metrics.Scope("shop")),
    ],
    ids=["counter", "function", "catalog"],
)
def test_measurement_that_may_be_absent_does_not_warn(telemetry, caplog, definition):
    with metrics.Aggregate([definition], telemetry=telemetry) as aggregate:
        telemetry.execute(ORDER_EVENT, {})

    assert aggregate.collect() == ()
    assert aggregate.skipped == {("shop.refunds", "missing"): 1}
    assert not caplog.messages


@needs_shared_directory
@pytest.mark.parametrize("kind", KINDS)
def test_absent_measurement_warns_in_each_run_with_a_shared_directory(tmp_path, caplog, kind):
    for _ in range(2):
        caplog.clear()
        revenue = kind("shop.revenue", event=ORDER_EVENT)
        amount = kind("shop.amount", event=ORDER_EVENT, measurement="m")
        worker = FakeWorker(tmp_path, ORDERS, revenue, amount)
        worker.emit(3)
        worker.telemetry.execute(ORDER_EVENT, {})
        worker.read()
        worker.kill()

        (message,) = caplog.messages
        assert "shop.revenue" in message


@pytest.mark.parametrize("kind", KINDS)
def test_flush_warns_with_the_providers_of_the_application(caplog, kind):
    definitions = [kind("shop.revenue", event="shop.paid"), kind("shop.tip", event=ORDER_EVENT)]
    bridge = otel.instrument(meter_provider=MeterProvider(), metrics=definitions)
    try:
        heliograph.execute("shop.paid", {"amount": 3})
        heliograph.execute(ORDER_EVENT, {"tip": 1})
        heliograph.execute(ORDER_EVENT, {})
        bridge.flush()
    finally:
        bridge.shutdown()

    (message,) = [message for message in caplog.messages if "measurement" in message]
    assert "shop.revenue" in message


@pytest.mark.parametrize(
    ("schema_url", "fields", "warning_count"),
    [
        (None, {"tenant": "acme"}, 1),
        (None, {}, 0),
        ("https://heliograph.example/schemas/modboss/0.4.2", {"tenant": "acme"}, 0),
    ],
    ids=["bound", "absent", "built in"],
)
def test_catalog_metric_warns_if_its_tag_is_only_bound(
    telemetry, caplog, schema_url, fields, warning_count
):
    orders = metrics.counter("shop.orders", event=ORDER_EVENT, tags=["tenant"])
    declared = replace(orders, scope=metrics.Scope("shop", "0.1.0", schema_url))
    with metrics.Aggregate([declared], telemetry=telemetry) as aggregate:
        with heliograph.bind(**fields):
            telemetry.execute(ORDER_EVENT, {})
        aggregate.collect()

    assert ["context: local" in message for message in caplog.messages] == [True] * warning_count


def test_optional_tag_that_no_event_has_had_does_not_warn(telemetry, caplog):
    orders = metrics.counter("shop.orders", event=ORDER_EVENT, tags=["coupon"])
    with metrics.Aggregate([orders], telemetry=telemetry) as aggregate:
        telemetry.execute(ORDER_EVENT, {})
        aggregate.collect()

    assert not caplog.messages


def test_metric_without_events_does_not_warn_of_a_bound_field(telemetry, caplog):
    """Such a metric is another library's instrument, which has no catalog to change."""
    orders = metrics.counter("shop.orders", event=ORDER_EVENT, tags=["tenant"])
    instrument = replace(orders, events=(), scope=metrics.Scope("library"))
    table = Mock(aggregators=[Mock(definition=instrument)], ignored_bound_field="tenant")

    DefinitionWarnings().check(table, skipped=())

    assert not caplog.messages
