# SPDX-License-Identifier: Apache-2.0
"""Metrics that are defined in code omit the fields that a known catalog marks as sensitive."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heliograph import Error, Telemetry, metrics
from heliograph._core.policy import ALL_NAMESPACES, set_unreadable
from heliograph.catalog import Catalog, load_text
from heliograph.testing.reporters import reported
from tests.metrics.support import in_flight_checkouts

PAYROLL = """\
catalog: payroll
version: 1.0.0
brief: Payroll
fields:
  salary: {type: int, unit: "1", brief: The amount, sensitivity: sensitive}
  days: {type: int, unit: d, brief: Days worked}
  employee: {type: string, brief: Who was paid, sensitivity: sensitive}
  result: {type: result, brief: The outcome, sensitivity: sensitive}
events:
  payroll.paid: {brief: Paid, measurements: [salary, days], metadata: [employee, "result?"]}
"""
SALARY = metrics.sum("payroll.paid.salary")
DAYS = metrics.sum("payroll.paid.days")


def record_payment(*definitions: metrics.Definition, **metadata: Any) -> dict[str, Any]:
    """Emit one payment, and return the attributes and the value of each metric."""
    telemetry = Telemetry()
    Catalog([load_text(PAYROLL)]).govern(telemetry)
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        measurements = {"salary": 987654, "days": 20}
        telemetry.execute("payroll.paid", measurements, {"employee": "ada", **metadata})
    return {
        metric.name: (point.attributes, point.value)
        for metric in aggregate.collect()
        for point in metric.points
    }


@pytest.mark.security
@pytest.mark.parametrize("definitions", [(SALARY, DAYS), (DAYS, SALARY)])
def test_sensitive_measurement_is_skipped_in_any_order(definitions: Any) -> None:
    assert record_payment(*definitions) == {"payroll.paid.days": ({}, 20)}


def test_counter_of_a_sensitive_measurement_counts_alongside_its_sum() -> None:
    payments = replace(metrics.counter("payroll.paid.count"), measurement="salary")
    assert record_payment(SALARY, payments) == {"payroll.paid.count": ({}, 1)}


def test_sensitive_tag_is_still_available_to_filters() -> None:
    tagged = metrics.counter("payroll.paid.tagged", tags=["employee"], keep={"employee": "ada"})
    others = metrics.counter("payroll.paid.others", drop={"employee": "ada"})
    assert record_payment(tagged, others) == {"payroll.paid.tagged": ({}, 1)}


@pytest.mark.security
def test_sensitive_tag_is_omitted_from_the_result_of_tag_values() -> None:
    tagged = metrics.counter(
        "payroll.paid.count",
        tags=["employee", "length"],
        tag_values=lambda metadata: {**metadata, "length": len(metadata["employee"])},
    )
    assert record_payment(tagged) == {"payroll.paid.count": ({"length": 3}, 1)}


def test_error_type_does_not_reveal_a_sensitive_result() -> None:
    payments = metrics.counter("payroll.paid.count", tags=["error.type"])
    ((attributes, _),) = record_payment(payments, result=Error("garnished")).values()
    assert attributes["error.type"] != "garnished"


@pytest.mark.parametrize("namespace", ["payroll", ALL_NAMESPACES])
def test_unreadable_catalog_leaves_only_counts_and_durations(
    telemetry: Telemetry, namespace: str
) -> None:
    definitions = [
        SALARY,
        metrics.sum("payroll.paid.duration"),
        metrics.counter("payroll.paid.count", tags=["employee", "error.type"]),
    ]
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        set_unreadable("test", [namespace])
        metadata = {"employee": "ada", "result": Error("garnished")}
        telemetry.execute("payroll.paid", {"salary": 987654, "duration": 5}, metadata)

    assert reported(aggregate.collect()) == {
        "payroll.paid.duration": [({}, 5)],
        "payroll.paid.count": [({"error.type": "_OTHER"}, 1)],
    }


def test_unreadable_catalog_does_not_affect_declared_events() -> None:
    set_unreadable("test", [ALL_NAMESPACES])
    assert record_payment(DAYS) == {"payroll.paid.days": ({}, 20)}


def test_unreadable_catalog_does_not_affect_the_metrics_of_another_catalog(
    telemetry: Telemetry,
) -> None:
    set_unreadable("test", [ALL_NAMESPACES])
    with (
        metrics.Aggregate([in_flight_checkouts("tags: [country]")], telemetry=telemetry) as active,
        telemetry.span("shop.checkout", {"country": "de"}),
    ):
        (metric,) = active.collect()

    assert metric.points[0].attributes == {"shop.country": "de"}


def test_remotely_aggregated_values_are_redacted(telemetry: Telemetry) -> None:
    Catalog([load_text(PAYROLL)]).govern(telemetry)
    payments = metrics.counter("payroll.paid.count", tags=["employee"])
    aggregate = metrics.Aggregate([SALARY, payments], telemetry=telemetry)

    aggregate.feed(SALARY, "node").add("payroll.paid", {}, [987654])
    aggregate.feed(payments, "node").add("payroll.paid", {"employee": "ada"}, [3])

    assert reported(aggregate.collect()) == {"payroll.paid.count": [({}, 3)]}


def test_batch_of_readings_omits_a_sensitive_tag(telemetry: Telemetry) -> None:
    Catalog([load_text(PAYROLL)]).govern(telemetry)
    days = metrics.last_value("payroll.paid.days", tags=["employee"], readings=True)
    readings: list[Any] = []

    def create_sink(_definition: metrics.Definition, attributes: Any) -> Any:
        return lambda _time, value: readings.append((attributes, value))

    with metrics.Aggregate([days], telemetry=telemetry, readings=create_sink):
        telemetry.event("payroll.paid").execute_many([({"days": 20}, {"employee": "ada"})])

    assert readings == [({}, 20)]
