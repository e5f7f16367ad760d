# SPDX-License-Identifier: Apache-2.0
"""Arrays: consecutive values with the same encoding."""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import CodecError, CodecInputError, Metadata
from heliograph.modboss.codecs import Codec, array, codec
from heliograph.modboss.codecs._arrays import Array
from heliograph.modboss.codecs._numbers import integer
from heliograph.modboss.codecs._strings import Utf8


def metadata_for(count: int) -> Metadata:
    return Metadata("m", "holding_register", count, {})


def round_trip(converter: Codec[Any], value: Any, count: int) -> Any:
    """Encode a value and decode it again, both directly and through the batch decoder."""
    fitted = converter.fitted(count)
    registers = fitted.encode(value, metadata_for(count))
    assert len(registers) == count
    back = fitted.decode(registers, metadata_for(count))
    code, finish = fitted.compiled(count)
    (raw,) = struct.unpack(f">{code}", struct.pack(f">{count}H", *registers))
    assert finish is not None
    assert finish(raw) == back
    return back


@pytest.mark.medium
@given(st.lists(st.integers(-(2**31), 2**31 - 1), min_size=1, max_size=20))
def test_integer_array_round_trips(values: list[int]) -> None:
    for word_order in ("big", "little"):
        assert round_trip(array("int32", word_order=word_order), values, 2 * len(values)) == values


@pytest.mark.medium
@given(st.lists(st.floats(width=32, allow_nan=False, allow_infinity=False), min_size=1, max_size=9))
def test_float_array_round_trips(values: list[float]) -> None:
    assert round_trip(array("float32", len(values)), values, 2 * len(values)) == values


def test_word_order_applies_within_each_element() -> None:
    converter = array("uint32", word_order="little")

    assert converter.encode([0x00010002, 0x00030004], metadata_for(4)) == [2, 1, 4, 3]


def test_elements_may_be_scaled() -> None:
    assert round_trip(codec("int16[2]", scale="0.1"), [21.5, -0.1], 2) == [21.5, -0.1]


def test_array_accepts_any_fixed_size_codec() -> None:
    assert round_trip(Array(codec("ipv4")), ["10.0.0.1", "10.0.0.2"], 4) == [
        codec("ipv4").decode([0x0A00, each], metadata_for(2)) for each in (1, 2)
    ]


@pytest.mark.parametrize("name", ["int16[]", "int16[3]"])
def test_array_codec_is_created_by_name(name: str) -> None:
    converter = codec(name)

    assert converter.name == name
    assert round_trip(converter, [1, -2, 3], 3) == [1, -2, 3]


@pytest.mark.parametrize("value", [[], [1], [1, 2, 3, 4]])
def test_array_write_requires_all_elements(value: list[int]) -> None:
    with pytest.raises(
        CodecError, match=f"{len(value)} elements were given, but the registers hold 3"
    ) as caught:
        array("int16").encode(value, metadata_for(3))

    assert caught.value.parameters == {"expected": 3, "received": len(value)}


@pytest.mark.parametrize("value", [5, "123", None, {1: 2}])
def test_array_rejects_non_lists(value: Any) -> None:
    with pytest.raises(CodecInputError, match="an array is encoded from a list"):
        array("int16").encode(value, metadata_for(3))


def test_encode_error_has_the_element_index() -> None:
    with pytest.raises(CodecError, match="element 1: 70000 is out of the range") as caught:
        array("int16").encode([1, 70000, 3], metadata_for(3))

    assert caught.value.code == "out_of_range"
    assert caught.value.parameters == {"codec": "int16", "value": 70000, "element": 1}


def test_decode_error_has_the_element_index() -> None:
    with pytest.raises(CodecError, match="element 1: 10000, 1, 1 is not a date") as caught:
        Array(codec("date")).decode([2026, 1, 1, 10000, 1, 1], metadata_for(6))

    assert caught.value.parameters["element"] == 1


@pytest.mark.parametrize(
    ("converter", "count", "text"),
    [
        (array("int32"), 3, r"int32\[\] takes multiples of 2 registers, not 3"),
        (array("int32", 2), 6, r"int32\[2\] takes 4 registers, not 6"),
    ],
)
def test_register_count_must_fit_whole_elements(
    converter: Codec[Any], count: int, text: str
) -> None:
    with pytest.raises(ValueError, match=text):
        converter.fitted(count)


@pytest.mark.parametrize("element", [Utf8(), codec("raw"), codec("bits")])
def test_variable_size_element_is_rejected(element: Codec[Any]) -> None:
    with pytest.raises(ValueError, match="needs elements with a fixed number of registers"):
        Array(element)


@pytest.mark.parametrize("length", [0, -1, 1.5, True])
def test_invalid_array_length_is_rejected(length: Any) -> None:
    with pytest.raises(ValueError, match=f"the length of an array is {length}"):
        Array(integer("int16"), length)
