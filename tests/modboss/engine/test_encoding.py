# SPDX-License-Identifier: Apache-2.0
"""The fast encoders of a write agree with `Mapping.encode`, in their results and their errors."""

from __future__ import annotations

import math
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph.modboss import ModbossError, Schema, encode, holding_register, write
from heliograph.modboss._engine.encoding import build_encoder
from heliograph.modboss.codecs._numbers import FloatName, IntName

SCALINGS: list[dict[str, Any]] = [
    {},
    {"scale": "0.1"},
    {"scale": -0.25, "offset": 40},
    {"scale": 10, "offset": "-273.15"},
    {"scale": "1e-40"},
    {"scale": "0.001", "offset": 10**15},
]
LIMITS: list[dict[str, Any]] = [
    {},
    {"minimum": 0, "maximum": 100},
    {"minimum": "-2.55", "maximum": "21.45"},
    {"missing": 7},
]
EDGES = [
    *(sign * 2**bits + step for sign in (1, -1) for bits in (7, 8, 15, 16, 32) for step in (-1, 0)),
    *(0, 7, 100, 101, -3, -2, 21, 22, 2**64, 10**400),
    *(0.0, -0.0, 0.7, 0.05, 0.15, 0.25, 21.4, 21.45, 21.46, 100.0, 100.01, -0.01, -2.55, -2.56),
    *(65504.0, 65520.0, 3.5e38, 1e308, math.inf, math.nan),
    *(True, None, "1", Decimal("1.5")),
]


def outcome_of(call: Callable[[], object]) -> object:
    try:
        return call()
    except ModbossError as error:
        return type(error), str(error)


def build_mapping(codec: str, **options: Any) -> Any:
    mapping = {"name": "level", "type": "holding_register", "address": 0, "mode": "rw"}
    return Schema.from_mappings("Tank", [{**mapping, "codec": codec, **options}]).mappings["level"]


def assert_encoders_agree(mapping: Any, values: list[Any]) -> None:
    fast = build_encoder(mapping)
    for value in values:
        expected = outcome_of(partial(mapping.encode, value))
        assert outcome_of(partial(fast, value, {})) == expected, value


@pytest.mark.medium
@pytest.mark.parametrize("codec", [*get_args(IntName), *get_args(FloatName), "bcd"])
def test_encoder_agrees_at_the_edges(codec: str) -> None:
    for scaling in SCALINGS:
        for limits in LIMITS:
            assert_encoders_agree(build_mapping(codec, **scaling, **limits), EDGES)


@pytest.mark.parametrize("codec", ["int16", "uint32", "float32"])
@pytest.mark.parametrize("order", ["word_order", "byte_order"])
def test_encoder_keeps_the_word_and_byte_order(codec: str, order: str) -> None:
    assert_encoders_agree(build_mapping(codec, **{order: "little"}), [0x1234, 21.5])


@pytest.mark.thorough
@settings(max_examples=300)
@given(
    codec=st.sampled_from(["int16", "uint32", "int64"]),
    scale=st.decimals(-1000, 1000, places=6).filter(bool),
    offset=st.decimals(-(10**6), 10**6, places=3),
    steps=st.integers(-(2**16), 2**16) | st.integers(-(2**42), 2**42),
    fraction=st.sampled_from(["0", "0.3", "0.489", "0.499999", "0.5", "0.500001", "0.511"]),
)
def test_scaled_encoder_rounds_like_exact_arithmetic(
    codec: str, scale: Decimal, offset: Decimal, steps: int, fraction: str
) -> None:
    value = (steps + Decimal(fraction)) * scale + offset
    mapping = build_mapping(codec, scale=scale, offset=offset)
    assert_encoders_agree(mapping, [float(value), int(value)])


class Drive(Schema):
    mode = holding_register(0, "uint16", mode="rw")
    torque = holding_register(1, "int32", mode="rw")
    speed = holding_register(3, "float32", mode="rw")
    ramp = holding_register(10, "int16", mode="rw")


def record_write(values: dict[str, Any]) -> dict[tuple[str, int], int]:
    registers = {}

    def write_block(object_type: str, address: int, payload: Any) -> None:
        assert type(payload) is int or len(payload) > 1
        for offset, register in enumerate(payload if type(payload) is list else [payload]):
            registers[object_type, address + offset] = register

    write(Drive, values, write_block)
    return registers


@pytest.mark.parametrize(
    "valid",
    [
        {"mode": 1},
        {"mode": 1, "torque": -70_000},
        {"ramp": -1, "speed": 1.5, "mode": 2, "torque": 3},
    ],
    ids=["one value", "address order", "two batches"],
)
def test_repeated_write_of_plain_numbers_agrees_with_encode(valid: dict[str, Any]) -> None:
    record_write(valid)  # only a cached plan encodes in bulk
    for name in valid:
        for value in EDGES:
            values = {**valid, name: value}
            expected = outcome_of(partial(encode, Drive, values))
            assert outcome_of(partial(record_write, values)) == expected, values
