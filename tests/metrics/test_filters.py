# SPDX-License-Identifier: Apache-2.0
"""Filters and functions select the events and values of each metric independently."""

from __future__ import annotations

from dataclasses import dataclass
from operator import itemgetter, methodcaller
from typing import Any

from heliograph import Telemetry, metrics

EVENT = "shop.order"


def count_event(*definitions: metrics.Definition, **metadata: Any) -> list[str]:
    """Emit one event, and return the names of the metrics that recorded it."""
    telemetry = Telemetry()
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        telemetry.execute(EVENT, {"items": 2}, metadata)
    return [metric.name for metric in aggregate.collect()]


def test_filters_on_true_and_1_are_distinct() -> None:
    flag = metrics.counter("flag", event=EVENT, keep={"retry": True})
    number = metrics.counter("number", event=EVENT, keep={"retry": 1})
    assert count_event(flag, number, retry=1) == ["number"]


def test_default_argument_that_captures_a_loop_variable_is_not_overwritten() -> None:
    counters = [
        metrics.counter(code, event=EVENT, keep=lambda tags, code=code: tags["country"] == code)
        for code in ("de", "fr")
    ]
    assert count_event(*counters, country="fr") == ["fr"]


def test_optional_second_argument_receives_the_measurements() -> None:
    large = metrics.counter("large", event=EVENT, keep=lambda _, sizes=None: sizes["items"] > 1)
    assert count_event(large) == ["large"]


def test_filter_may_be_an_unhashable_callable() -> None:
    @dataclass
    class FromCountry:
        code: str

        def __call__(self, metadata: Any, _measurements: Any) -> bool:
            return bool(metadata["country"] == self.code)

    german = metrics.counter("german", event=EVENT, keep=FromCountry("de"))
    assert count_event(german, country="de") == ["german"]


def test_operator_functions_receive_one_argument(telemetry: Telemetry) -> None:
    weight = metrics.sum(
        "shop.parcel.weight", measurement=itemgetter("grams"), keep=methodcaller("get", "paid")
    )
    with metrics.Aggregate([weight], telemetry=telemetry) as aggregate:
        telemetry.execute("shop.parcel", {"grams": 2}, {"paid": True})
        telemetry.execute("shop.parcel", {"grams": 5}, {})

    assert aggregate.collect()[0].points[0].value == 2
