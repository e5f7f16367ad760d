# SPDX-License-Identifier: Apache-2.0
"""Parsers for the cells of register tables."""

from __future__ import annotations

from fractions import Fraction

import pytest

from heliograph._tools.importers.cells import (
    addresses_of,
    example_in,
    missing_sentinel_of,
    name_of,
    scale_in_prose,
    scale_of,
    states_of,
    unit_of,
)
from heliograph._tools.importers.function_codes import parse_object_type
from heliograph._tools.importers.register_types import encoding_of, is_type


@pytest.mark.parametrize(
    ("text", "hexadecimal", "expected"),
    [
        ("30001", False, (30001, None)),
        ("5017 - 5018", False, (5017, 5018)),
        ("5017–5018", False, (5017, 5018)),
        ("0x0003", False, (3, None)),
        ("000Ch", False, (12, None)),
        ("5B00", True, (0x5B00, None)),
        ("0010", True, (16, None)),
        ("Reg. 12", False, (12, None)),
        ("Address", False, None),
        ("", False, None),
    ],
)
def test_addresses(text: str, hexadecimal: bool, expected: tuple[int, int | None] | None) -> None:
    assert addresses_of(text, hexadecimal=hexadecimal) == expected


@pytest.mark.parametrize(
    ("text", "count", "codec"),
    [
        ("U16", None, "uint16"),
        ("S32", None, "int32"),
        ("I64", None, "int64"),
        ("INT16U", None, "uint16"),
        ("UINT32", 2, "uint32"),
        ("unsigned short", None, "uint16"),
        ("Unsigned", 2, "uint32"),
        ("Signed", 1, "int16"),
        ("signed 32 bit", None, "int32"),
        ("DWORD", None, "uint32"),
        ("DINT", None, "int32"),
        ("WORD", None, "uint16"),
        ("Float", 2, "float32"),
        ("float32", None, "float32"),
        ("REAL", None, "float32"),
        ("Double", None, "float64"),
        ("FLOAT64", None, "float64"),
        ("STRING(16)", None, "text"),
        ("ASCII", 8, "text"),
        ("Bitfield32", None, "uint32"),
        ("BCD", 2, "bcd"),
        ("in16", None, "int16"),
        ("USHORT", None, "uint16"),
        ("see below", None, None),
    ],
)
def test_types(text: str, count: int | None, codec: str | None) -> None:
    assert encoding_of(text, count).codec == codec


def test_type_cell_may_include_the_word_order() -> None:
    assert encoding_of("Float32 CDAB", 2)[:3] == ("float32", "little", "big")
    assert encoding_of("U32 (low word first)", 2)[:2] == ("uint32", "little")
    assert encoding_of("uint32sw", None)[:2] == ("uint32", "little")
    assert encoding_of("floatsw", None)[:2] == ("float32", "little")
    assert encoding_of("uint32be", None)[:2] == ("uint32", "big")
    assert encoding_of("int16sb", None)[:3] == ("int16", "big", "little")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Float CD AB", ("float32", "little", "big")),
        ("Long CD AB", ("int32", "little", "big")),
        ("float32_le", ("float32", "little", "little")),
        ("FP32_R", ("float32", "little", "big")),
        ("Float big-endian byte swap", ("float32", "big", "little")),
        ("Float little-endian byte swap", ("float32", "little", "big")),
        ("Float32 no word swap", ("float32", "big", None)),
        ("INT32U BE", ("uint32", "big", "big")),
        ("unsigned char", ("uint8", None, None)),
        ("UCHAR", ("uint8", None, None)),
        ("Word (signed)", ("int16", None, None)),
        ("UDINT", ("uint32", None, None)),
        ("uint16_t", ("uint16", None, None)),
        ("32-bit IEEE-754 floating point", ("float32", None, None)),
    ],
)
def test_type_is_understood_if_every_token_is_used(text, expected):
    encoding = encoding_of(text, None)

    assert encoding[:3] == expected
    assert encoding.is_understood


@pytest.mark.parametrize(
    ("text", "codec"),
    [
        ("UINT (0-24)", "uint16"),
        ("Double Register", "uint32"),
        ("16 bit", "uint16"),
        ("U16 signed", "uint16"),
        ("DWORD 16", "uint16"),
        ("int16 int32", "int32"),
        ("int12", "int16"),
        ("int16[16]", "int16"),
        ("Float24", "float32"),
        ("Float int", "float32"),
        ("UINT16 float", "uint16"),
        ("U16 float", "uint16"),
        ("S32 float", "int32"),
        ("U16 double", "uint16"),
        ("I64 real", "int64"),
        ("U32 ABCD CDAB", "uint32"),
        ("U32 inverse", "uint32"),
        ("String array", "text"),
        ("u8 (LSB)", "uint8"),
        ("u8 (MSB)", None),
    ],
)
def test_type_with_a_leftover_or_conflicting_token_is_not_understood(text, codec):
    encoding = encoding_of(text, None)

    assert encoding.codec == codec
    assert not encoding.is_understood


def test_types_are_distinguished_from_other_words() -> None:
    assert all(map(is_type, ("u32", "S16", "String(8)", "uint32sw")))
    assert not any(map(is_type, ("RO", "V", "W", "Power", "16")))
    assert (
        parse_object_type("MODBUS_INPUT_REGISTER") == parse_object_type("FC 04") == "input_register"
    )
    assert (
        parse_object_type("01/05/15")
        == parse_object_type("1, 5")
        == parse_object_type("5")
        == "coil"
    )
    assert parse_object_type("03/06") == parse_object_type("3, 6, 16") == "holding_register"
    assert parse_object_type("Input and holding registers") is None


@pytest.mark.parametrize(
    ("text", "unit", "scale"),
    [
        ("0.1kWh", "kW.h", "0.1"),
        ("0,01 V", "V", "0.01"),
        ("V*10", "V", "0.1"),
        ("A/100", "A", "0.01"),
        ("10W", "W", "10"),
        ("[°C]", "Cel", None),
        ("N/A", None, None),
        ("kvarh", "kvar.h", None),
        ("V L1-N", "V", None),
        ("V (x0.1V)", "V", "0.1"),
        ("k ; Wh", "kW.h", None),
        ("%", "%", None),
        ("10mWh", "mW.h", "10"),
        ("MWh", "MW.h", None),
        ("mwh", "MW.h", None),
        ("mw", "mW", None),
        ("mW DC", "mW", None),
        ("AC MW", "MW", None),
    ],
)
def test_units(text: str, unit: str | None, scale: str | None) -> None:
    assert unit_of(text) == (unit, scale and Fraction(scale))


@pytest.mark.parametrize(
    ("text", "scale"),
    [
        ("0.1", "0.1"),
        ("0,1", "0.1"),
        ("1", "1"),
        ("10", "10"),
        ("1/10", "0.1"),
        ("/100", "0.01"),
        ("10^-2", "0.01"),
        ("1E-05", "0.00001"),
        ("1,5e-3", "0.0015"),
        ("FIX2", "0.01"),
        ("UINT16", None),
        ("0", None),
        ("", None),
    ],
)
def test_scales(text: str, scale: str | None) -> None:
    assert scale_of(text) == (scale and Fraction(scale))


def test_factor_is_interpreted_by_its_column_role() -> None:
    assert (
        scale_of("x10", "divisor")
        == scale_of("-1", "exponent")
        == scale_of("1", "decimals")
        == (Fraction("0.1"))
    )
    assert scale_of("0.1", "divisor") == 10
    assert scale_of("10^-2", "divisor") == Fraction("0.01")


def test_scales_are_found_in_prose() -> None:
    assert scale_in_prose("Temperature in 0.1 °C")[1:] == (Fraction("0.1"), "Cel")  # type: ignore[index]
    assert scale_in_prose("Value weight: Ampere*1000")[1:] == (Fraction("0.001"), "A")  # type: ignore[index]
    assert scale_in_prose("from 0.1 to 5 s") is None
    assert example_in("325 = 32.5 °C") == ("325 = 32.5 °C", Fraction("0.1"), "Cel")
    assert example_in("1 = 16 A, 2 = 32 A") is None


def test_names_states_and_sentinels_are_parsed() -> None:
    assert name_of("Phase A voltage [V]") == "phase_a_voltage"
    assert name_of("3rd string (current)") == "value_3rd_string"
    assert states_of("0: off; 1: on") == {0: "off", 1: "on"}
    assert states_of("0 = Stop 1 = Run, 0x10 = Fault") == {0: "Stop", 1: "Run", 16: "Fault"}
    assert states_of("1: only one") == {}
    assert missing_sentinel_of("0xFFFF = invalid") == 0xFFFF
    assert missing_sentinel_of("0x10 = on") is None
