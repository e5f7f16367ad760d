# SPDX-License-Identifier: Apache-2.0
"""Inspecting an application's callable never evaluates its annotations."""

import inspect
from dataclasses import dataclass
from functools import cache, partial, wraps

import pytest

from heliograph import Span, metrics
from heliograph._util.signatures import signature_of
from heliograph.modboss import Schema, holding_register
from heliograph.modboss.virtual import Script
from heliograph.poller import Poller


class Evaluated(BaseException):
    """Unlike an `Exception`, `annotationlib` doesn't swallow it."""


def trap():
    raise Evaluated


def scale(value: trap(), factor: trap() = 2, *, unit: trap() = "kg") -> trap():
    return value * factor


def double(value: trap()):
    return value * 2


class Scale:
    def __init__(self, tare: trap() = 0): ...
    def __call__(self, value: trap()): ...
    def weigh(self, value: trap(), /): ...
    @classmethod
    def create(cls, *values: trap()): ...


class StaticScale:
    @staticmethod
    def __call__(value: trap()): ...


class Weight(float):
    def __new__(cls, value: trap()): ...


@dataclass
class Parcel:
    weight: Missing  # noqa: F821 - as if it were only imported for type checkers


def declared(*values: trap()): ...


declared.__signature__ = inspect.signature(lambda value: None)

CALLABLES = {
    "function": (scale, "(value, factor=2, *, unit='kg')"),
    "partial": (partial(scale, 1, unit="g"), "(factor=2, *, unit='g')"),
    "cached": (cache(scale), "(value, factor=2, *, unit='kg')"),
    "wrapped method": (wraps(Scale().weigh)(lambda *_: None), "(value, /)"),
    "class method": (Scale.create, "(*values)"),
    "instance": (Scale(), "(value)"),
    "static call": (StaticScale(), "(value)"),
    "class": (Scale, "(tare=0)"),
    "constructor": (Weight, "(value)"),
    "dataclass": (Parcel, "(weight)"),
    "declared": (declared, "(value)"),
    "builtin": (len, "(obj, /)"),
}


@pytest.mark.parametrize("kind", CALLABLES)
def test_signature_has_the_parameters_without_their_annotations(kind):
    function, expected = CALLABLES[kind]
    assert str(signature_of(function)) == expected


@pytest.mark.parametrize("argument", ["measurement", "keep", "drop", "tags", "tag_values"])
def test_metric_accepts_an_annotated_function(argument):
    assert metrics.sum("mill.ground.kg", **{argument: scale}).events == ("mill.ground",)


def test_codec_accepts_annotated_functions():
    class Kiln(Schema):
        heat = holding_register(0, "doubled")
        decode_doubled = staticmethod(double)

    assert Kiln.mappings["heat"].decode([3]) == 6


def test_script_accepts_an_annotated_function():
    assert Script.of(scale).at(3, 0) == 6


def test_handlers_spans_and_pollers_accept_annotated_functions(telemetry):
    weights = []

    def handle(event: trap(), measurements: trap(), metadata: trap(), config: trap()):
        weights.append(measurements["kg"])

    @Span("mill.weigh")()
    def measure() -> trap():
        return {"kg": 4}

    telemetry.attach("test", "mill.ground", handle)
    poller = Poller(telemetry=telemetry)
    poller.add("mill.ground", measure)
    poller.poll()
    assert weights == [4]
