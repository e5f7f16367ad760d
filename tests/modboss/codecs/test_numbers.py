# SPDX-License-Identifier: Apache-2.0
"""Integer, float and BCD codecs: word and byte order, exact scaling, sentinels and limits."""

from __future__ import annotations

import itertools
import math
import struct
from decimal import Decimal, localcontext
from fractions import Fraction
from typing import Any, Final, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import CodecError, CodecInputError, Metadata
from heliograph.modboss.codecs import Codec, codec
from heliograph.modboss.codecs._base import Endian, Order
from heliograph.modboss.codecs._numbers import Bcd, FloatName, IntName, integer

ENDIANS: Final[tuple[Endian, ...]] = get_args(Endian)
ORDERS: Final = list(itertools.product(ENDIANS, ENDIANS))
INTEGERS: Final = {
    "int8": (-(2**7), 2**7 - 1),
    "uint8": (0, 2**8 - 1),
    "int16": (-(2**15), 2**15 - 1),
    "uint16": (0, 2**16 - 1),
    "int24": (-(2**23), 2**23 - 1),
    "uint24": (0, 2**24 - 1),
    "int32": (-(2**31), 2**31 - 1),
    "uint32": (0, 2**32 - 1),
    "int48": (-(2**47), 2**47 - 1),
    "uint48": (0, 2**48 - 1),
    "int64": (-(2**63), 2**63 - 1),
    "uint64": (0, 2**64 - 1),
}
FLOATS: Final = {"float16": 16, "float32": 32, "float64": 64}


def metadata_for(count: int) -> Metadata:
    return Metadata("m", "holding_register", count, {})


def encode(converter: Codec[Any], value: Any, count: int | None = None) -> Any:
    return converter.encode(value, metadata_for(count or converter.registers or 1))


def decode(converter: Codec[Any], registers: list[int]) -> Any:
    return converter.decode(registers, metadata_for(len(registers)))


def round_trip(converter: Codec[Any], value: Any, count: int | None = None) -> Any:
    """Encode a value and decode it again."""
    registers = encode(converter, value, count)
    assert all(type(register) is int and 0 <= register <= 0xFFFF for register in registers)
    return decode(converter, registers)


def encode_error(converter: Codec[Any], value: Any, count: int | None = None) -> CodecError:
    with pytest.raises(CodecError) as caught:
        encode(converter, value, count)
    return caught.value


def unpacked(converter: Codec[Any], registers: list[int]) -> Any:
    """Decode with `struct`, as the batch decoder does."""
    code, finish = converter.compiled(len(registers))
    (value,) = struct.unpack(f">{code}", struct.pack(f">{len(registers)}H", *registers))
    return value if finish is None else finish(value)


def test_codec_tables_cover_all_numeric_types() -> None:
    assert set(INTEGERS) == set(get_args(IntName))
    assert set(FLOATS) == set(get_args(FloatName))


# -- Orders ---------------------------------------------------------------------------------------


# Manuals name the orders after the sequence of the bytes of 0x41424344, such as ABCD.
@pytest.mark.parametrize(
    ("word_order", "byte_order", "sent"),
    [
        ("big", "big", b"ABCD"),
        ("little", "big", b"CDAB"),
        ("big", "little", b"BADC"),
        ("little", "little", b"DCBA"),
    ],
)
def test_word_and_byte_order_apply_to_32_bits(
    word_order: Endian, byte_order: Endian, sent: bytes
) -> None:
    converter = integer("uint32", word_order, byte_order)

    assert struct.pack(">2H", *encode(converter, 0x41424344)) == sent


def test_word_and_byte_order_apply_to_64_bits() -> None:
    sent = {
        orders: struct.pack(">4H", *encode(integer("uint64", *orders), 0x4142434445464748))
        for orders in ORDERS
    }

    assert sent == {
        ("big", "big"): b"ABCDEFGH",
        ("little", "big"): b"GHEFCDAB",
        ("big", "little"): b"BADCFEHG",
        ("little", "little"): b"HGFEDCBA",
    }


@pytest.mark.medium
@given(st.integers(0, 8).flatmap(lambda n: st.binary(min_size=2 * n, max_size=2 * n)))
def test_order_is_its_own_inverse(data: bytes) -> None:
    for orders in ORDERS:
        assert Order(*orders)(Order(*orders)(data)) == data


@pytest.mark.parametrize("option", ["word_order", "byte_order"])
def test_unknown_order_is_rejected(option: str) -> None:
    with pytest.raises(ValueError, match=f"{option} is 'middle'; it must be 'big' or 'little'"):
        codec("int32", **{option: "middle"})


# -- Round trips -----------------------------------------------------------------------------------


@pytest.mark.thorough
@pytest.mark.parametrize("name", INTEGERS)
@given(data=st.data())
def test_integers_round_trip(name: str, data: st.DataObject) -> None:
    value = data.draw(st.integers(*INTEGERS[name]))

    for words, octets in ORDERS:
        converter = codec(name, word_order=words, byte_order=octets)
        assert round_trip(converter, value) == value
        assert unpacked(converter, encode(converter, value)) == value


@pytest.mark.thorough
@pytest.mark.parametrize("name", FLOATS)
@given(data=st.data())
def test_floats_round_trip(name: str, data: st.DataObject) -> None:
    finite = st.floats(width=FLOATS[name], allow_nan=False, allow_infinity=False)  # type: ignore[arg-type]  # one of its three literals
    value = data.draw(finite)

    for words, octets in ORDERS:
        converter = codec(name, word_order=words, byte_order=octets)
        assert round_trip(converter, value) == value
        assert unpacked(converter, encode(converter, value)) == value


@pytest.mark.medium
@given(data=st.data())
def test_bcd_round_trips(data: st.DataObject) -> None:
    count = data.draw(st.integers(1, 8))
    value = data.draw(st.integers(0, 10 ** (4 * count) - 1))

    for words, octets in ORDERS:
        converter = codec("bcd", word_order=words, byte_order=octets).fitted(count)
        assert round_trip(converter, value, count) == value
        assert unpacked(converter, encode(converter, value, count)) == value


def test_bcd_has_four_bits_per_digit() -> None:
    assert encode(Bcd().fitted(2), 12345678) == [0x1234, 0x5678]
    assert encode(Bcd(word_order="little"), 12345678, 2) == [0x5678, 0x1234]
    assert decode(Bcd(scale="0.01"), [0x0012, 0x3456]) == 1234.56


# -- Scales ---------------------------------------------------------------------------------------

scales = st.sampled_from(["0.1", "0.01", "0.001", "0.5", "0.25", "10", "3", "1.8", "-0.1", "1e-9"])
offsets = st.sampled_from(["0", "-40", "0.5", "273.15", "-1e-3"])


@pytest.mark.medium
@given(st.integers(*INTEGERS["int64"]), scales, offsets)
def test_scaled_value_is_the_nearest_float(number: int, scale: str, offset: str) -> None:
    converter = codec("int64", scale=scale, offset=offset)
    exact = Fraction(scale) * number + Fraction(offset)
    value = decode(converter, encode(codec("int64"), number))

    assert type(value) is float
    assert value == exact.numerator / exact.denominator


@pytest.mark.medium
@given(st.integers(*INTEGERS["int32"]), scales, offsets)
def test_scaled_value_encodes_to_the_original_registers(
    number: int, scale: str, offset: str
) -> None:
    registers = encode(codec("int32"), number)
    converter = codec("int32", scale=scale, offset=offset)

    assert encode(converter, decode(converter, registers)) == registers


@pytest.mark.medium
@given(st.integers(*INTEGERS["int64"]), scales.map(Decimal), offsets.map(Decimal))
def test_decimals_are_exact_in_any_context(number: int, scale: Decimal, offset: Decimal) -> None:
    registers = encode(codec("int64"), number)
    converter = codec("int64", scale=scale, offset=offset)
    with localcontext(prec=3):
        value = decode(converter, registers)

    assert type(value) is Decimal
    assert Fraction(value) == Fraction(scale) * number + Fraction(offset)
    assert encode(converter, value) == registers


@pytest.mark.medium
@given(st.floats(-3276.8, 3276.7))
def test_scaled_value_is_rounded_to_the_nearest_step(value: float) -> None:
    back = round_trip(codec("int16", scale=0.1), value)

    assert abs(Fraction(repr(back)) - Fraction(repr(value))) <= Fraction("0.05")


@pytest.mark.parametrize(
    ("scale", "offset", "value"),
    [
        ("0.1", 0, 21.5),
        (0.1, 0, 21.5),
        (Decimal("0.10"), 0, Decimal("21.50")),
        (10, 0, 2150),
        (10, -40, 2110),
        (1, 0.5, 215.5),
        (1.0, 0, 215.0),
        (None, Decimal("0.5"), Decimal("215.5")),
        (None, 1, 216),
    ],
    ids=repr,
)
def test_scale_type_determines_the_value_type(scale: Any, offset: Any, value: Any) -> None:
    options = {} if scale is None else {"scale": scale}
    converter = codec("int16", offset=offset, **options)

    got = decode(converter, [215])

    assert (type(got), str(got)) == (type(value), str(value))
    assert encode(converter, value) == [215]
    assert unpacked(converter, [215]) == value


def test_halves_are_rounded_to_the_even_step() -> None:
    converter = codec("int16", scale="0.1")

    assert [encode(converter, value) for value in (0.05, 0.15, 0.25, -0.05)] == [[0], [2], [2], [0]]


def test_floats_are_scaled_as_floats() -> None:
    converter = codec("float32", scale="0.5", offset=1)

    assert round_trip(converter, 21.5) == 21.5
    assert decode(converter, [0x7F80, 0]) == math.inf
    assert unpacked(converter, encode(converter, 3)) == 3.0


@pytest.mark.parametrize(
    ("option", "value", "text"),
    [
        ("scale", 0, "scale is 0, which would make all values the same"),
        ("scale", "x", "scale is 'x'; it must be a finite number"),
        ("scale", True, "scale is True; it must be a finite number"),
        ("scale", math.nan, "scale is nan; it must be a finite number"),
        ("scale", Decimal("inf"), r"scale is Decimal\('Infinity'\); it must be a finite number"),
        ("offset", [], r"offset is \[\]; it must be a finite number"),
        ("minimum", "low", "minimum is 'low'; it must be a finite number"),
        ("maximum", "1/2", "maximum is '1/2'; it must be a finite number"),
        ("maximum", "1e999999999", "maximum is '1e999999999'; it must be a finite number"),
        ("missing", 0x10000, "missing is 65536, which is not a number of uint16"),
        ("missing", -1, "missing is -1, which is not a number of uint16"),
        ("missing", 1.0, "missing is 1.0, which is not a number of uint16"),
        ("missing", True, "missing is True, which is not a number of uint16"),
    ],
)
def test_invalid_number_option_is_rejected(option: str, value: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        codec("uint16", **{option: value})


@pytest.mark.parametrize("missing", [0x10000, -0x8001])
def test_integer_sentinel_must_fit_the_type(missing: int) -> None:
    with pytest.raises(ValueError, match=f"missing is {missing}, which is not a number of int16"):
        codec("int16", missing=missing)


@pytest.mark.parametrize("missing", ["nan", True, 1e39])
def test_invalid_float_sentinel_is_rejected(missing: Any) -> None:
    with pytest.raises(ValueError, match="is not a number of float32"):
        codec("float32", missing=missing)


def test_float_rejects_a_decimal_scale() -> None:
    with pytest.raises(ValueError, match="float32 is a float, which a Decimal cannot scale"):
        codec("float32", scale=Decimal("0.1"))


# -- Sentinels -------------------------------------------------------------------------------------


@pytest.mark.parametrize("orders", ORDERS)
def test_sentinel_round_trips_as_none_in_every_order(orders: tuple[Endian, Endian]) -> None:
    converter = integer("int32", *orders, missing=-1)

    assert round_trip(converter, None) is None
    assert unpacked(converter, encode(converter, None)) is None
    assert round_trip(converter, 5) == 5
    assert unpacked(converter, encode(converter, 5)) == 5


def test_sentinel_is_compared_before_scaling() -> None:
    converter = codec("int16", missing=-32768, scale="0.1")

    assert decode(converter, [0x8000]) is None
    assert encode(converter, None) == [0x8000]
    assert decode(converter, [215]) == 21.5


@pytest.mark.parametrize(
    ("name", "shown", "number"),
    [("int16", 0x8000, -0x8000), ("int16", 0xFFFF, -1), ("int32", 0x8000_0000, -(2**31))],
)
def test_negative_sentinel_may_be_written_unsigned(name: str, shown: int, number: int) -> None:
    registers = encode(codec(name), number)

    for missing in (shown, number):
        assert decode(codec(name, missing=missing), registers) is None
        assert encode(codec(name, missing=missing), None) == registers


def test_nan_can_be_a_sentinel() -> None:
    converter = codec("float32", missing=math.nan)

    assert decode(converter, [0x7FC0, 0]) is None
    assert encode(converter, None) == [0x7FC0, 0]
    assert round_trip(converter, 1.5) == 1.5
    assert round_trip(codec("float32", missing=math.nan, scale=2), 1.5) == 1.5


def test_float_sentinel_is_compared_at_wire_precision() -> None:
    converter = codec("float32", missing=-9999.9)

    assert round_trip(converter, None) is None
    assert round_trip(converter, 1.5) == 1.5


def test_value_equal_to_missing_sentinel_is_rejected() -> None:
    error = encode_error(codec("uint16", missing=0xFFFF), 0xFFFF)

    assert (error.code, str(error)) == (
        "out_of_range",
        "65535 is encoded as 65535, which means that there is no value",
    )


def test_none_is_rejected_without_a_sentinel() -> None:
    assert encode_error(codec("int16"), None).code == "not_an_integer"
    assert encode_error(codec("float32"), None).code == "not_a_number"


def test_nan_and_infinity_are_decoded_by_default() -> None:
    assert math.isnan(decode(codec("float32"), [0x7FC0, 0]))
    assert decode(codec("float32"), [0xFF80, 0]) == -math.inf


# -- Rejected values -------------------------------------------------------------------------------


@pytest.mark.parametrize("name", INTEGERS)
def test_integer_out_of_range_is_rejected(name: str) -> None:
    lowest, highest = INTEGERS[name]
    for value in (lowest - 1, highest + 1):
        error = encode_error(codec(name), value)

        assert error.code == "out_of_range"
        assert error.parameters == {"codec": name, "value": value}
        assert str(error) == f"{value} is out of the range of {name}, {lowest} to {highest}"


def test_range_error_shows_the_scaled_bounds() -> None:
    error = encode_error(codec("uint16", scale="-0.1", offset=5), 6)

    assert str(error) == "6 is out of the range of uint16, -6548.5 to 5"


@pytest.mark.parametrize("value", [1.0, "1", True, None, [1], Decimal(1)], ids=repr)
def test_non_integer_is_rejected(value: Any) -> None:
    error = encode_error(codec("uint32"), value)

    assert error.code == "not_an_integer"
    assert "is not an integer" in str(error)


@pytest.mark.parametrize("value", ["1", True, None, b"1", [1], 1j], ids=repr)
@pytest.mark.parametrize("options", [{}, {"scale": "0.1"}])
def test_non_number_is_rejected(value: Any, options: dict[str, Any]) -> None:
    error = encode_error(codec("float32", **options), value)

    assert (error.code, "is not a number" in str(error)) == ("not_a_number", True)


@pytest.mark.parametrize(
    "value", [math.nan, math.inf, -math.inf, Decimal("NaN"), Decimal("-inf")], ids=repr
)
@pytest.mark.parametrize(
    "converter", [codec("float32"), codec("float64"), codec("int16", scale=0.1)]
)
def test_non_finite_number_is_rejected(value: Any, converter: Codec[Any]) -> None:
    error = encode_error(converter, value)

    assert (error.code, "is not a finite number" in str(error)) == ("not_finite", True)


@pytest.mark.parametrize(
    ("name", "value"),
    [("float16", 65520), ("float32", 3.5e38), ("float32", 10**400), ("float64", 10**400)],
)
@pytest.mark.parametrize("options", [{}, {"scale": "0.5"}])
def test_float_overflow_is_rejected(name: str, value: float, options: dict[str, Any]) -> None:
    error = encode_error(codec(name, **options), value)

    assert error.code == "out_of_range"
    assert str(error).endswith(f"is out of the range of {name}")


@pytest.mark.parametrize("value", [Decimal("1e999999999"), Decimal("1e-999999999")])
def test_decimal_with_an_extreme_exponent_is_rejected(value: Decimal) -> None:
    assert encode_error(codec("int16", scale="0.1"), value).code == "out_of_range"


def test_values_beyond_the_limits_are_not_written() -> None:
    converter = codec("int16", scale="0.1", minimum=5, maximum="30.5")

    assert str(encode_error(converter, 4.9)) == "4.9 is below the minimum of 5"
    assert str(encode_error(converter, 31)) == "31 is above the maximum of 30.5"
    assert encode_error(codec("uint16", maximum=10), 11).code == "out_of_range"
    assert encode_error(codec("float32", minimum=0), -0.5).code == "out_of_range"
    assert [round_trip(converter, value) for value in (5, 30.5)] == [5, 30.5]


def test_write_limits_do_not_apply_to_reads() -> None:
    assert decode(codec("int16", minimum=5), [1]) == 1


@pytest.mark.parametrize("registers", [[0x12A4], [0xFFFF], [0x1234, 0x000A]])
def test_invalid_bcd_digit_fails_to_decode(registers: list[int]) -> None:
    with pytest.raises(CodecError, match="has digits beyond 9") as caught:
        decode(Bcd(), registers)

    assert caught.value.code == "not_decimal"


@pytest.mark.parametrize("count", [0, 9])
def test_bcd_takes_one_to_eight_registers(count: int) -> None:
    with pytest.raises(ValueError, match=f"bcd takes 1 to 8 registers, not {count}"):
        Bcd().fitted(count)


@pytest.mark.parametrize("count", [1, 3])
def test_number_rejects_other_register_counts(count: int) -> None:
    with pytest.raises(ValueError, match=f"int32 takes 2 registers, not {count}"):
        codec("int32").fitted(count)


@pytest.mark.parametrize(
    "value", [70000, -1, 1.5, "x", None, [1, -1], [1, 70000], [1.0, 2]], ids=repr
)
def test_invalid_register_is_not_decoded(value: Any) -> None:
    with pytest.raises(CodecInputError, match="does not consist of 16-bit registers"):
        codec("int32").decode(value, metadata_for(2))


@pytest.mark.parametrize(
    ("name", "options", "limits"),
    [
        ("int16", {"scale": "0.1"}, (-3276.8, 3276.7, 0.1)),
        ("uint16", {"minimum": 5, "maximum": 70_000}, (5, 65535, 1)),
        ("float32", {"maximum": 1.5}, (None, 1.5, None)),
    ],
)
def test_limits_combine_the_options_with_the_range_of_the_type(
    name: str, options: dict[str, Any], limits: tuple[float | None, ...]
) -> None:
    number: Any = codec(name, **options)

    assert number.limits() == limits
