# SPDX-License-Identifier: Apache-2.0
"""Mappings: encoding, decoding, and errors that identify the mapping."""

from __future__ import annotations

import logging
import math
import pickle
import struct
from typing import Any

import pytest

from heliograph.modboss import (
    BadValueError,
    CodecError,
    DecodeError,
    EncodeError,
    Mapping,
    MappingValueError,
    Metadata,
    ModbossError,
    Schema,
)
from heliograph.modboss.codecs._enums_and_flags import Choice
from heliograph.modboss.codecs._numbers import integer


def mapping(**options: Any) -> Mapping:
    given = {"name": "x", "type": "holding_register", "address": 7, **options}
    codecs = {"own": given.pop("own")} if "own" in given else {}
    schema = Schema.from_mappings("Device", [given], codecs=codecs)
    return schema.mappings["x"]


class Twice:
    def encode(self, value: int) -> int:
        return value // 2

    def decode(self, value: int) -> int:
        return value * 2


class Told:
    """A codec that returns its arguments."""

    def encode(self, value: Any, metadata: Metadata) -> list[Any]:
        return [value, metadata]

    def decode(self, value: Any, metadata: Metadata) -> tuple[Any, Metadata]:
        return value, metadata


class Raising:
    def __init__(self, error: Exception) -> None:
        self.error = error

    def encode(self, value: Any) -> Any:
        raise self.error

    def decode(self, value: Any) -> Any:
        raise self.error


def test_mapping_exposes_its_addresses() -> None:
    subject = mapping(address=range(10, 14), mode="rw")

    assert (subject.starting_address, subject.address_count, subject.end_address) == (10, 4, 14)
    assert subject.addresses == range(10, 14)
    assert (subject.readable, subject.writable) == (True, True)
    assert repr(subject) == "<Mapping x: holding_register 10 to 13, raw, rw>"
    assert repr(mapping()) == "<Mapping x: holding_register 7, raw, r>"


@pytest.mark.parametrize(
    ("mode", "readable", "writable"), [("r", True, False), ("rw", True, True), ("w", False, True)]
)
def test_mode_determines_readable_writable_and_gap_safe(
    mode: str, readable: bool, writable: bool
) -> None:
    subject = mapping(mode=mode)

    assert (subject.readable, subject.writable, subject.gap_safe) == (readable, writable, readable)


def test_mapping_is_immutable() -> None:
    with pytest.raises(AttributeError):
        mapping().name = "y"  # type: ignore[misc]  # on purpose


def test_raw_mapping_is_a_number_or_a_list_by_register_count() -> None:
    assert mapping().decode([5]) == 5
    assert mapping(address=range(7, 8)).decode((5,)) == 5
    assert mapping(count=2).decode((5, 6)) == [5, 6]
    assert mapping().encode(5) == [5]
    assert mapping().encode([5]) == [5]
    assert mapping(count=2).encode((5, 6)) == [5, 6]


def test_raw_values_are_not_converted() -> None:
    for value in (-1, 70000, "text", 1.5, {"a": 1}):
        assert mapping().encode(value) == [value]
        assert mapping().decode([value]) == value


@pytest.mark.parametrize(
    ("count", "value", "received"),
    [(1, None, 0), (1, [1, 2], 2), (1, [], 0), (3, 5, 1), (3, [1, 2], 2), (3, (1, 2, 3, 4), 4)],
)
def test_encode_rejects_a_value_count_mismatch(count: int, value: Any, received: int) -> None:
    with pytest.raises(EncodeError, match=f"the codec returned {received} values") as caught:
        mapping(count=count).encode(value)

    assert caught.value.code == "value_count_mismatch"
    assert caught.value.parameters == {"expected": count, "received": received}


@pytest.mark.parametrize(("count", "values"), [(1, []), (1, [1, 2]), (2, [1]), (2, [1, 2, 3])])
@pytest.mark.parametrize("codec", ["raw", "int16[]"])
def test_decode_rejects_a_value_count_mismatch(count: int, values: list[int], codec: str) -> None:
    with pytest.raises(BadValueError, match=f"has {count} addresses, not {len(values)}"):
        mapping(count=count, codec=codec).decode(values)


# -- Custom codecs ---------------------------------------------------------------------------------


def test_custom_codec_encodes_and_decodes() -> None:
    subject = mapping(codec=Twice())

    assert (subject.encode(10), subject.decode([5])) == ([5], 10)
    assert (subject.codec_name, subject.struct_code, subject.finish) == ("Twice", None, None)


def test_custom_codec_may_accept_metadata() -> None:
    subject = mapping(codec=Told(), count=2)
    context = {"unit": 5}
    metadata = Metadata("x", "holding_register", 2, context)

    assert subject.encode(1, context) == [1, metadata]
    assert subject.decode([3, 4], context) == ([3, 4], metadata)
    assert subject.encode(1) == [1, metadata._replace(context={})]


def test_codec_error_identifies_the_mapping() -> None:
    error = CodecError("not today", "closed", day="Sunday")
    subject = mapping(codec=Raising(error))

    with pytest.raises(EncodeError) as encoding:
        subject.encode("v")
    with pytest.raises(DecodeError) as decoding:
        subject.decode([5])

    assert str(encoding.value) == "x (holding_register 7) cannot encode 'v': not today"
    assert str(decoding.value) == "x (holding_register 7) cannot decode 5: not today"
    for caught, value in ((encoding.value, "v"), (decoding.value, 5)):
        assert (caught.name, caught.address, caught.value) == ("x", 7, value)
        assert (caught.detail, caught.code, caught.parameters) == (
            "not today",
            "closed",
            {"day": "Sunday"},
        )
        assert isinstance(caught, ModbossError)
        assert isinstance(caught, ValueError)


def test_other_codec_exceptions_propagate_unchanged() -> None:
    error = ZeroDivisionError("none left")
    subject = mapping(codec=Raising(error))

    for call in (subject.encode, subject.decode):
        with pytest.raises(ZeroDivisionError) as caught:
            call([1])
        assert caught.value is error


def test_codec_error_with_a_non_string_detail_is_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    subject = mapping(codec=Raising(CodecError(5)))  # type: ignore[arg-type]  # on purpose

    with pytest.raises(DecodeError, match=r"raised CodecError\(5\)") as caught:
        subject.decode([1])

    assert caught.value.code == "bad_codec_return"
    assert caplog.record_tuples == [
        (
            "heliograph.modboss",
            logging.WARNING,
            "x: codec Raising raised CodecError(5); the detail must be a string",
        )
    ]


def test_one_way_codec_rejects_the_other_direction() -> None:
    class Encoding:
        def encode(self, value: int) -> int:
            return value

    class Decoding:
        def decode(self, value: int) -> int:
            return value

    with pytest.raises(DecodeError, match="its codec Encoding cannot decode") as decoding:
        mapping(codec=Encoding(), mode="w").decode([1])
    with pytest.raises(EncodeError, match="its codec Decoding cannot encode") as encoding:
        mapping(codec=Decoding()).encode(1)

    assert (decoding.value.code, encoding.value.code) == ("codec_missing", "codec_missing")


# -- Bad input ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "value", "text"),
    [
        (
            {"codec": "int16"},
            70000,
            (
                "x (holding_register 7) cannot encode 70000: 70000 is out of the range of int16, "
                "-32768 to 32767"
            ),
        ),
        (
            {"codec": "float32"},
            math.nan,
            "x (holding_register 7) cannot encode nan: nan is not a finite number",
        ),
        (
            {"codec": "ascii", "count": 2},
            "Too long",
            (
                "x (holding_register 7) cannot encode 'Too long': 8 characters do not fit 2 "
                "registers of 2 characters"
            ),
        ),
        (
            {"codec": "ascii", "count": 2},
            "Pö",
            "x (holding_register 7) cannot encode 'Pö': 'Pö' has characters that are not ASCII",
        ),
    ],
)
def test_encode_error_message_explains_the_problem(
    options: dict[str, Any], value: Any, text: str
) -> None:
    with pytest.raises(EncodeError) as caught:
        mapping(**options).encode(value)

    assert str(caught.value) == text


def test_value_of_the_wrong_kind_is_a_type_error() -> None:
    subject = mapping(codec="boolean")

    with pytest.raises(BadValueError) as encoding:
        subject.encode(5)
    with pytest.raises(BadValueError) as decoding:
        subject.decode([2])

    assert str(encoding.value) == (
        "x (holding_register 7) cannot take 5: a boolean is encoded from True, False, 0 or 1, not 5"
    )
    assert str(decoding.value).endswith("a boolean is decoded from 0 or 1, not 2")
    assert isinstance(decoding.value, TypeError)
    assert not isinstance(decoding.value, ValueError)


def test_long_values_are_truncated_in_messages() -> None:
    with pytest.raises(EncodeError) as caught:
        mapping(codec="ascii").encode("A" * 100_000)

    assert len(str(caught.value)) < 250


def test_errors_can_be_pickled() -> None:
    with pytest.raises(MappingValueError) as caught:
        mapping(codec="int16").encode(70000)

    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), str(copy), copy.parameters) == (
        EncodeError,
        str(caught.value),
        {"codec": "int16", "value": 70000},
    )


# -- Batch decoding --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "registers", "code"),
    [
        ({"codec": "unsigned_int"}, [0xFFFF], "H"),
        ({"codec": "signed_int"}, [0xFFFF], "h"),
        ({"codec": "boolean"}, [1], "H"),
        ({"codec": "int16"}, [0xFFFF], "h"),
        ({"codec": "float32"}, [0x3FC0, 0], "f"),
        ({"codec": "float32", "word_order": "little"}, [0, 0x3FC0], "4s"),
        ({"codec": "ascii", "count": 2}, [0x4142, 0], "4s"),
        ({"codec": "int16[2]"}, [1, 2], "4s"),
        ({"enum": {5: "five"}}, [5], "H"),
    ],
)
def test_built_in_codecs_can_be_decoded_by_struct(
    options: dict[str, Any], registers: list[int], code: str
) -> None:
    subject = mapping(**options)
    assert subject.struct_code == code

    (value,) = struct.unpack(f">{code}", struct.pack(f">{len(registers)}H", *registers))
    value = value if subject.finish is None else subject.finish(value)

    assert value == subject.decode(registers)
    assert type(value) is type(subject.decode(registers))


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"codec": "unsigned_int", "count": 2},
        {"codec": "boolean", "count": 2},
        {"codec": "boolean", "type": "coil"},
        {"codec": "bits"},
        {"codec": Twice()},
        {"codec": "own", "own": Twice()},
    ],
    # Omit object addresses, which differ between test workers.
    ids=lambda options: "-".join(
        f"{key}={str(value)[:30].split(' at ')[0]}" for key, value in options.items()
    ),
)
def test_other_mappings_have_no_struct_code(options: dict[str, Any]) -> None:
    subject = mapping(**options)

    assert (subject.struct_code, subject.finish) == (None, None)


@pytest.mark.parametrize("object_type", ["coil", "discrete_input"])
@pytest.mark.parametrize("codec_name", ["boolean", "unsigned_int"])
def test_bits_can_be_read_as_booleans(object_type: str, codec_name: str) -> None:
    bit = mapping(type=object_type, codec=codec_name)

    assert (bit.decode([True]), bit.decode([False])) == (1, 0)


@pytest.mark.parametrize(
    ("codec_object", "size", "value"),
    [(integer("uint32"), {}, 0x10002), (Choice({0x10002: "on"}), {"count": 2}, "on")],
    ids=["fixed", "fitted"],
)
def test_registered_codec_object_keeps_its_size(codec_object: Any, size: Any, value: Any) -> None:
    row = {"name": "x", "type": "holding_register", "address": 0, "codec": "custom", **size}

    custom = Schema.from_mappings("S", [row], codecs={"custom": codec_object}).mappings["x"]

    assert (custom.address_count, custom.codec_name) == (2, "custom")
    assert custom.decode([1, 2]) == value
    assert custom.encode(value) == [1, 2]
