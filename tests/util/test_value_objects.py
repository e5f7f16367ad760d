# SPDX-License-Identifier: Apache-2.0
"""`ValueObject` provides the methods that a frozen dataclass would generate."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from unittest.mock import ANY

from heliograph._util.value_objects import ValueObject


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Reading(ValueObject):
    sensor: str
    value: float = field(repr=False)
    note: str = field(default="", compare=False)


class CalibratedReading(Reading):
    pass


def test_repr_shows_the_class_and_omits_hidden_fields() -> None:
    assert repr(Reading("flow", 1)) == "Reading(sensor='flow', note='')"
    assert repr(CalibratedReading("flow", 1)) == "CalibratedReading(sensor='flow', note='')"


def test_equality_and_hash_use_only_the_compared_fields() -> None:
    reading = Reading("flow", 1, "first")

    assert reading == Reading("flow", 1, "second")
    assert hash(reading) == hash(Reading("flow", 1, "second"))
    assert reading != Reading("flow", 2, "first")
    assert reading != Reading("return", 1, "first")


def test_comparison_with_another_class_is_left_to_that_class() -> None:
    assert Reading("flow", 1) != CalibratedReading("flow", 1)
    assert Reading("flow", 1) == ANY


def test_instance_with_nan_equals_itself() -> None:
    reading = same_reading = Reading("flow", math.nan)

    assert reading == same_reading
