# SPDX-License-Identifier: Apache-2.0
"""Conversion of values in attributes, tags, measurements and the resource."""

from __future__ import annotations

import datetime
import enum
import ipaddress
import math
import pathlib
import uuid
from decimal import Decimal
from fractions import Fraction

import numpy
import pytest

from heliograph import Error
from tests.support.exporting import exporting
from tests.support.scripted_collector import serve_otlp_http

CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  text: {type: string, brief: A text}
  whole: {type: int, brief: A whole number}
  number: {type: number, brief: A number}
  flag: {type: bool, brief: True or false}
  free: {type: any, brief: Anything}
  numbers: {type: "float[]", brief: Numbers}
  count: {type: int, unit: "1", brief: Things}
  price: {type: float, unit: "{EUR}", brief: What they cost}
  result: {type: result, brief: How it went}
events:
  shop.sold:
    brief: Something was sold
    measurements: ["count?", "price?"]
    metadata: ["text?", "whole?", "number?", "flag?", "free?", "numbers?"]
spans:
  shop.pay: {brief: Someone pays, stop: {metadata: [result]}}
metrics:
  shop.things: {brief: Things, instrument: sum, event: shop.sold, measurement: count}
  shop.turnover:
    {brief: Money, instrument: sum, event: shop.sold, measurement: price, unit: "{EUR}"}
  shop.sales:
    {brief: Sales, instrument: counter, event: shop.sold, tags: [text, whole, number, flag]}
  shop.red: {brief: Red things, instrument: counter, event: shop.sold, keep: {text: [red, "/a b"]}}
"""
ID = uuid.UUID("7b0c1f0e-0000-4000-8000-000000000001")


class Colour(enum.Enum):
    RED = "red"
    SEVEN = 7


class Method(enum.StrEnum):
    CARD = "card"


TEXTS = [
    (ID, str(ID)),
    (Colour.RED, "red"),
    (Method.CARD, "card"),
    (pathlib.PurePosixPath("/a b"), "/a b"),
    (datetime.date(2026, 1, 2), "2026-01-02"),
    (datetime.datetime(2026, 1, 2, 3, tzinfo=datetime.UTC), "2026-01-02 03:00:00+00:00"),
    (Decimal("12.50"), "12.50"),
    (ipaddress.ip_address("127.0.0.1"), "127.0.0.1"),
    (numpy.str_("a"), "a"),
    (numpy.int64(3), "3"),
]
NUMBERS = [
    (Decimal("12.5"), 12.5),
    (Decimal(3), 3),
    (numpy.float32(0.5), 0.5),
    (numpy.int64(2**60 + 1), 2**60 + 1),
    (numpy.array(7), 7),
    (Fraction(1, 4), 0.25),
    (Colour.SEVEN, 7),
]


def sell(*events, **options):
    """Emit the events, and return the exported log attributes and metric points."""
    with serve_otlp_http() as receiver:
        with exporting(receiver, CATALOG, **options) as app:
            for measurements, metadata in events:
                app.telemetry.execute("shop.sold", measurements, metadata)
        logs = [decode_attributes(item.attributes) for item in receiver.accepted("logs")]
        points = {
            metric.name: [
                (decode_attributes(point.attributes), getattr(point, point.WhichOneof("value")))
                for point in metric.sum.data_points
            ]
            for metric in receiver.accepted("metrics")
        }
        (block,) = receiver.requests("metrics")[0].request.resource_metrics
        return logs, points, decode_attributes(block.resource.attributes)


def decode_attributes(attributes):
    def one(value):
        kind = value.WhichOneof("value")
        if kind == "array_value":
            return [one(item) for item in value.array_value.values]
        return getattr(value, kind)

    return {item.key.removeprefix("shop."): one(item.value) for item in attributes}


def test_string_like_values_become_unquoted_attributes_and_tags():
    logs, points, _ = sell(*(({}, {"text": value, "free": value}) for value, _ in TEXTS))

    assert [item["text"] for item in logs] == [text for _, text in TEXTS]
    assert [item["free"] for item in logs] == [text for _, text in TEXTS]
    assert sorted(tags["text"] for tags, _ in points["shop.sales"]) == sorted(t for _, t in TEXTS)
    assert points["shop.red"] == [({}, 2)]


@pytest.mark.medium
def test_numeric_values_become_numeric_attributes_and_tags():
    logs, points, _ = sell(*(({}, {"number": value}) for value, _ in NUMBERS))

    assert [item["number"] for item in logs] == [float(number) for _, number in NUMBERS]
    tags = {tags["number"] for tags, _ in points["shop.sales"]}
    assert tags == {float(number) for _, number in NUMBERS}


@pytest.mark.medium
def test_numpy_booleans_and_arrays_are_converted():
    ((attributes,), points, _) = sell(
        ({}, {"flag": numpy.bool_(True), "numbers": numpy.array([0.5, 2]), "whole": Decimal(4)})
    )

    assert attributes == {"flag": True, "numbers": [0.5, 2.0], "whole": 4}
    assert points["shop.sales"] == [({"flag": True, "whole": 4}, 1)]


@pytest.mark.medium
def test_measurements_of_any_numeric_type_are_aggregated():
    events = [({"price": value, "count": numpy.int32(2)}, {}) for value, _ in NUMBERS]
    _, points, _ = sell(
        *events, ({"price": Decimal("NaN")}, {}), ({"price": Decimal("1E+999")}, {})
    )

    ((_, turnover),) = points["shop.turnover"]
    assert turnover == pytest.approx(math.fsum(number for _, number in NUMBERS))
    assert points["shop.things"] == [({}, 2 * len(NUMBERS))]


@pytest.mark.medium
def test_resource_attributes_are_converted():
    chosen = {value_name(value): value for value, _ in TEXTS}
    _, _, resource = sell(({}, {}), resource_attributes={**chosen, "several": [ID, Colour.RED]})

    assert resource["several"] == [str(ID), "red"]
    assert resource["UUID"] == str(ID)
    assert resource["PurePosixPath"] == "/a b"
    assert resource["int64"] == 3


def value_name(value):
    return type(value).__name__


@pytest.mark.medium
def test_error_reason_is_converted_to_a_string(receiver):
    with exporting(receiver, CATALOG) as app, app.telemetry.span("shop.pay") as paying:
        paying.metadata["result"] = Error(pathlib.PurePosixPath("/a b"))
    (span,) = receiver.accepted("traces")

    assert span.status.message == "/a b"
