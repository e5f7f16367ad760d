# SPDX-License-Identifier: Apache-2.0
"""Metrics that count the spans in flight."""

from __future__ import annotations

from enum import Enum

from heliograph import Telemetry
from heliograph.metrics import Aggregate
from tests.metrics.support import in_flight_checkouts


def read_values(aggregate: Aggregate) -> list[float]:
    return [point.value for metric in aggregate.collect() for point in metric.points]


def test_aggregates_with_the_same_definition_both_return_to_zero(telemetry: Telemetry) -> None:
    definitions = [in_flight_checkouts()]
    first = Aggregate(definitions, telemetry=telemetry)
    second = Aggregate(definitions, telemetry=telemetry)
    with first, second, telemetry.span("shop.checkout", {"country": "de"}):
        assert read_values(first) == read_values(second) == [1]

    assert read_values(first) == read_values(second) == [0]


def test_span_that_started_before_a_reset_is_not_subtracted(telemetry: Telemetry) -> None:
    aggregate = Aggregate([in_flight_checkouts()], telemetry=telemetry)
    with aggregate, telemetry.span("shop.checkout", {"country": "de"}):
        aggregate.clear()  # as in a forked child

    assert read_values(aggregate) == [0]


def test_filter_matches_an_enum_member(telemetry: Telemetry) -> None:
    country = Enum("country", {"GERMANY": "de"})
    aggregate = Aggregate([in_flight_checkouts("keep: {country: de}")], telemetry=telemetry)
    with aggregate, telemetry.span("shop.checkout", {"country": country.GERMANY}):
        assert read_values(aggregate) == [1]
