# SPDX-License-Identifier: Apache-2.0
"""Validation and defaults of metric definitions."""

from __future__ import annotations

import inspect
import operator
import pickle
from bisect import bisect_left
from dataclasses import replace
from fractions import Fraction
from typing import Any

import pytest

from heliograph import metrics
from heliograph.metrics import Condition, DefinitionError, Tag

EVENT = "shop.order.placed"


class Unshowable:
    def __repr__(self) -> str:
        raise RuntimeError("no representation")


def test_name_selects_the_event_and_measurement() -> None:
    definition = metrics.sum("shop.order.placed.total")
    assert (definition.events, definition.measurement) == (("shop.order.placed",), "total")


def test_event_and_measurement_can_be_explicit() -> None:
    definition = metrics.sum("shop.total", event=["a.b", "c.d"], measurement="amount")
    assert (definition.events, definition.measurement) == (("a.b", "c.d"), "amount")


@pytest.mark.parametrize("measurement", ["amount", lambda measurements: measurements["amount"]])
def test_counter_rejects_a_measurement_and_names_the_alternatives(measurement: Any) -> None:
    with pytest.raises(metrics.DefinitionError, match=r"metrics\.sum.*keep="):
        metrics.counter("shop.revenue", event="shop.paid", measurement=measurement)


def test_pickled_counter_with_a_measurement_counts_the_events_that_have_it(telemetry) -> None:
    stored = replace(metrics.counter("shop.payments", event="shop.paid"), measurement="amount")
    with metrics.Aggregate([pickle.loads(pickle.dumps(stored))], telemetry=telemetry) as aggregate:
        telemetry.execute("shop.paid", {"amount": 1250})
        telemetry.execute("shop.paid", {})

    assert aggregate.collect()[0].points[0].value == 1


def test_counter_has_no_default_measurement() -> None:
    assert metrics.counter("shop.order.placed.count").measurement is None


@pytest.mark.parametrize(
    ("unit", "measured", "expected", "factor"),
    [
        (None, None, "1", 1),
        ("s", None, "s", 1),
        (None, "ns", "ns", 1),
        ("s", "ns", "s", Fraction(1, 10**9)),
        ("By", "KiBy", "By", 1024),
        ("{a}", "1", "{a}", 1),
    ],
)
def test_units_default_to_each_other(unit: Any, measured: Any, expected: str, factor: Any) -> None:
    definition = metrics.sum("a.b", unit=unit, measurement_unit=measured)
    assert (definition.unit, definition.factor) == (expected, factor)


def test_tags_can_map_keys_to_attribute_names() -> None:
    definition = metrics.counter("a.b", tags={"x": "shop.x", "error.type": "error.type"})
    assert definition.tags == (Tag("x", "shop.x"),)
    assert definition.error_type
    assert not metrics.counter("a.b", tags=["x"]).error_type


def test_filter_mapping_becomes_conditions() -> None:
    definition = metrics.counter("a.b", drop={"x": [1, 2], "y": "z"})
    assert definition.keep == (Condition("x", (1, 2)), Condition("y", ("z",)))
    assert definition.inverted


@pytest.mark.parametrize(
    "function",
    [
        lambda metadata: 1,
        lambda metadata, measurements: 1,
        lambda *anything: 1,
        lambda metadata, other=1: 1,
        lambda metadata, other, third=1: 1,
        bool,
        len,
        type("Callable", (), {"__call__": lambda self, metadata: 1})(),
    ],
    ids=["one", "two", "any number", "a default", "two and a default", "class", "len", "object"],
)
def test_filter_function_may_have_various_signatures(function: Any) -> None:
    definition = metrics.counter("a.b", keep=function)
    assert definition.predicate is not None
    definition.predicate({}, {})


INVALID_ARGUMENTS: list[tuple[str, dict[str, Any], str]] = [
    ("counter", {"name": ""}, "counter '': malformed name; use dotted segments"),
    ("counter", {"name": "a..b"}, "malformed name"),
    ("counter", {"name": ".a"}, "malformed name"),
    ("counter", {"name": "a b"}, "malformed name"),
    ("counter", {"name": "a.\n"}, "malformed name"),
    ("counter", {"name": "\u00e4.b"}, "malformed name"),
    ("counter", {"name": 3}, "counter 3: name is 3; expected a string"),
    ("counter", {"name": Unshowable()}, "name is a Unshowable"),
    ("counter", {"name": "a." + "b" * 254}, "name has 256 characters; the maximum is 255"),
    ("counter", {"name": "orders"}, "no event; add event=..."),
    ("counter", {"event": ()}, "no event; name at least one"),
    ("counter", {"event": 3}, "pass an event name"),
    ("counter", {"event": [3]}, "pass an event name"),
    ("counter", {"event": "a..b"}, "pass an event name"),
    ("counter", {"event": "Shop"}, "pass an event name"),
    ("counter", {"event": ["a.b", "a.b"]}, "an event is listed twice; remove the duplicate"),
    ("counter", {"unit": "s"}, "unit 's' on a counter; a counter counts events"),
    ("counter", {"unit": 3}, "unit is 3; expected a string"),
    ("counter", {"description": None}, "description is None; expected a string"),
    ("counter", {"cardinality_limit": 0}, "cardinality_limit is 0; expected a positive integer"),
    ("counter", {"cardinality_limit": True}, "cardinality_limit is True"),
    ("counter", {"cardinality_limit": 1.5}, "cardinality_limit is 1.5"),
    ("last_value", {"readings": 1}, "readings is 1; expected True or False"),
    ("last_value", {"ended_by": "b.c"}, "ended_by without tags; add the tags that identify"),
    ("last_value", {"ended_by": "", "tags": ["a"]}, "pass an event name"),
    ("last_value", {"ended_by": EVENT, "tags": ["a"]}, "both sets the value and ends it"),
    (
        "last_value",
        {"ended_by": "b", "tags": dict},
        "ended_by needs tags that are keys, not a function",
    ),
    (
        "last_value",
        {"ended_by": "b", "tags": ["a"], "tag_values": dict},
        "ended_by needs tags that are keys, not a function",
    ),
    ("sum", {"measurement": ""}, "measurement is empty"),
    ("sum", {"measurement": 3}, "measurement is 3; expected a string"),
    ("sum", {"measurement": lambda: 1}, "cannot be called with (measurements) or (measurements, m"),
    ("sum", {"measurement": lambda a, b, c: 1}, "measurement is a function that cannot be called"),
    ("sum", {"measurement": lambda a, *, b: 1}, "measurement is a function that cannot be called"),
    ("sum", {"monotonic": 1}, "monotonic is 1; expected True or False"),
    ("sum", {"unit": ""}, "empty unit; expected a UCUM code"),
    ("sum", {"unit": 3}, "unit is 3"),
    (
        "sum",
        {"unit": "s", "measurement_unit": "By"},
        "cannot convert 'By' to unit 's'; expected one",
    ),
    ("sum", {"unit": "seconds", "measurement_unit": "ns"}, "did you mean 's'?"),
    (
        "last_value",
        {"unit": "Cel", "measurement_unit": "ns"},
        "cannot convert 'ns' to unit 'Cel'",
    ),
    ("histogram", {"buckets": "many"}, "buckets is 'many'; expected bounds or \"exponential\""),
    ("histogram", {"buckets": 3}, "buckets is 3; expected a list"),
    ("histogram", {"buckets": [1, "2"]}, "bucket '2'; expected a number"),
    ("histogram", {"buckets": [True]}, "bucket True; expected a number"),
    ("histogram", {"buckets": [float("inf"), 1]}, "bucket inf; omit it"),
    ("histogram", {"buckets": [float("nan")]}, "bucket nan; omit it"),
    ("histogram", {"buckets": [1, 1]}, "bucket 1 is not above 1; bounds must be increasing"),
    ("summary", {"tags": "ab"}, "tags is the string 'ab'; write ['ab']"),
    ("summary", {"tags": 3}, "tags is 3; expected a list"),
    ("summary", {"tags": [3]}, "tag is 3; expected a string"),
    ("summary", {"tags": [""]}, "empty tag"),
    ("summary", {"tags": ["a", "a"]}, "a tag is listed twice"),
    ("summary", {"tags": {"a": "c", "b": "c"}}, "a tag is listed twice"),
    ("summary", {"tags": {"a": 3}}, "tag is 3"),
    (
        "summary",
        {"tags": lambda: {"a": 1}},
        "tags is a function that cannot be called with",
    ),
    (
        "summary",
        {"tags": dict, "tag_values": dict},
        "tags is a function, so tag_values is never used",
    ),
    ("summary", {"tag_values": lambda: {"a": 1}}, "tag_values is a function that cannot be called"),
    (
        "counter",
        {"keep": {"a": 1}, "drop": {"a": 2}},
        "both keep and drop; use only one of them",
    ),
    ("counter", {"keep": {}}, "keep is {}; use {key: value or [values]}"),
    ("counter", {"drop": 3}, "drop is 3"),
    (
        "counter",
        {"keep": {"error.type": "x"}},
        "compares 'error.type', which is not a metadata key",
    ),
    ("counter", {"drop": {"a": []}}, "drop compares 'a' with no value; name a value"),
    ("counter", {"keep": {3: 1}}, "key of keep is 3"),
    ("counter", {"drop": {"a": {"b": 1}}}, "drop compares 'a' with {'b': 1}; compare scalars"),
    (
        "counter",
        {"keep": lambda: 1},
        "cannot be called with (metadata) or (metadata, measurements)",
    ),
]


@pytest.mark.parametrize(
    ("kind", "arguments", "message"),
    INVALID_ARGUMENTS,
    ids=[str(number) for number in range(len(INVALID_ARGUMENTS))],
)
def test_invalid_argument_raises_definition_error(
    kind: str, arguments: dict[str, Any], message: str
) -> None:
    arguments = {
        "name": "shop.orders",
        **({} if "name" in arguments else {"event": EVENT}),
        **arguments,
    }
    with pytest.raises(DefinitionError) as caught:
        getattr(metrics, kind)(**arguments)
    assert message in str(caught.value)
    assert str(caught.value).startswith(f"{kind} ")


def test_duplicate_metric_name_is_rejected() -> None:
    with pytest.raises(DefinitionError, match=r"duplicate metric name Shop\.orders; rename one"):
        metrics.Aggregate([metrics.counter("shop.orders"), metrics.sum("Shop.orders", event="a.b")])


def test_aggregate_rejects_non_definitions() -> None:
    with pytest.raises(TypeError, match=r"expected a metric definition, got 'shop\.orders'"):
        metrics.Aggregate(["shop.orders"])  # type: ignore[list-item]  # the invalid argument under test


@pytest.mark.parametrize(
    ("unit", "typical"),
    [
        ("s", [0.004, 0.03, 0.19, 4, 11]),
        ("ms", [4, 30, 190, 4000, 11_000]),
        ("us", [4e3, 3e4, 1.9e5, 4e6, 1.1e7]),
        ("ns", [4e6, 3e7, 1.9e8, 4e9, 1.1e10]),
        ("By", [60, 900, 70_000, 5_000_000, 10**9]),
        ("{item}", [3, 30, 300, 3000, 30_000]),
    ],
)
def test_default_bounds_separate_typical_values_of_the_unit(unit, typical):
    definition = metrics.histogram("shop.sold.size", unit=unit)

    assert len({bisect_left(definition.buckets, value) for value in typical}) == len(typical)


def test_explicit_bounds_override_the_default():
    definition = metrics.histogram("shop.sold.size", unit="s", buckets=metrics.DEFAULT_BUCKETS)

    assert definition.buckets == metrics.DEFAULT_BUCKETS


def test_final_infinite_bucket_is_ignored() -> None:
    assert metrics.histogram("shop.order.size", buckets=(1, 5, float("inf"))).buckets == (1, 5)


@pytest.mark.parametrize(
    ("options", "unit"),
    [({}, ""), ({"unit": "1"}, "1"), ({"unit": "By"}, "By"), ({"measurement_unit": "s"}, "s")],
)
def test_gauge_has_no_unit_by_default(options: dict[str, Any], unit: str) -> None:
    assert metrics.gauge("shop.queue.length", **options).unit == unit
    assert metrics.last_value("shop.queue.length", **options).unit == (unit or "1")


@pytest.mark.parametrize(
    "options",
    [
        {"tags": ["till"], "ended_by": "shop.closed", "keep": {"open": True}, "readings": True},
        {"event": "shop.polled", "measurement": "wait", "measurement_unit": "ms", "drop": {"a": 1}},
        {"tag_values": operator.itemgetter("till"), "cardinality_limit": 3, "description": "Wait"},
    ],
)
def test_gauge_takes_the_arguments_of_last_value(options: dict[str, Any]) -> None:
    gauge = metrics.gauge("shop.queue.time", unit="s", **options)

    assert repr(gauge) == repr(metrics.last_value("shop.queue.time", unit="s", **options))
    assert inspect.signature(metrics.gauge) == inspect.signature(metrics.last_value)


@pytest.mark.parametrize("method", ["labels", "inc", "dec", "set", "observe"])
def test_prometheus_client_methods_name_the_event_to_emit(method: str) -> None:
    definition = metrics.counter("shop.orders", event=EVENT, tags=["country"])

    with pytest.raises(AttributeError, match=rf"heliograph\.execute\('{EVENT}'"):
        getattr(definition, method)
