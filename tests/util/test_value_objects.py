# SPDX-License-Identifier: Apache-2.0
"""`ValueObject` and `@frozen` provide the methods that a frozen dataclass would generate."""

from __future__ import annotations

import copy
import inspect
import logging
import math
import pickle
from dataclasses import KW_ONLY, FrozenInstanceError, asdict, dataclass, field, replace
from itertools import combinations
from unittest.mock import ANY

import pytest

from heliograph._util import value_objects
from heliograph._util.value_objects import ValueObject, frozen


@frozen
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


def define_order(decorator):
    @decorator
    class Order(ValueObject):
        item: str
        count: int = 1
        notes: list[str] = field(default_factory=list)
        _: KW_ONLY
        customer: str

    return Order


def result_of(cls, args, kwargs):
    try:
        return asdict(cls(*args, **kwargs))
    except TypeError:
        return TypeError


@pytest.mark.parametrize("positional_count", range(5))
def test_initializer_accepts_the_same_calls_as_a_dataclass(positional_count):
    ours = define_order(frozen)
    standard = define_order(dataclass(frozen=True, slots=True))
    args = range(positional_count)

    for keyword_count in range(6):
        for names in combinations(["item", "count", "notes", "customer", "self"], keyword_count):
            kwargs = {name: name.upper() for name in names}
            assert result_of(ours, args, kwargs) == result_of(standard, args, kwargs)


def test_invalid_call_names_the_class_and_the_argument():
    with pytest.raises(TypeError, match=r"Reading.*'unit'"):
        Reading("flow", 1, unit="m")


def test_default_factory_is_called_for_each_instance():
    order = define_order(frozen)

    assert order("tea", customer="A").notes is not order("tea", customer="A").notes


def test_fields_are_read_only():
    reading = Reading("flow", 1)

    with pytest.raises(FrozenInstanceError):
        reading.value = 2
    with pytest.raises(FrozenInstanceError):
        del reading.value
    assert replace(reading, value=2) == Reading("flow", 2)


def test_subclass_can_set_its_own_attributes():
    reading = CalibratedReading("flow", 1)

    reading.offset = 2
    assert vars(reading) == {"offset": 2}
    del reading.offset
    assert not vars(reading)


def test_standard_dataclass_can_add_fields():
    @dataclass(frozen=True)
    class ScaledReading(Reading):
        scale: int = 1

    assert ScaledReading("flow", 1, scale=10).scale == 10
    assert list(inspect.signature(Reading).parameters) == ["sensor", "value", "note"]
    assert list(inspect.signature(ScaledReading).parameters) == ["sensor", "value", "note", "scale"]


def test_pickled_state_is_that_of_a_dataclass_with_slots():
    ours = define_order(frozen)("tea", customer="A")
    standard = define_order(dataclass(frozen=True, slots=True))("tea", customer="A")

    assert ours.__getstate__() == standard.__getstate__()
    assert copy.deepcopy(ours) == ours
    assert pickle.loads(pickle.dumps(Reading("flow", 1))) == Reading("flow", 1)


def test_standard_decorator_is_used_if_its_private_flag_is_renamed(monkeypatch, caplog):
    def renamed_dataclass(cls, **options):
        record = dataclass(cls, **options)
        del record.__dataclass_params__
        return record

    assert value_objects._can_mark_frozen()
    uncached = value_objects._can_mark_frozen.__wrapped__
    monkeypatch.setattr(value_objects, "_can_mark_frozen", uncached)
    monkeypatch.setattr(value_objects, "dataclass", renamed_dataclass)
    caplog.set_level(logging.INFO, "heliograph")

    order = define_order(frozen)("tea", customer="A")

    with pytest.raises(FrozenInstanceError):
        order.count = 2
    assert "__dataclass_params__" in caplog.text
