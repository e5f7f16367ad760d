# SPDX-License-Identifier: Apache-2.0
"""Numeric codecs: integers and floats of up to 64 bits, and binary-coded decimal (BCD).

All of them support a scale and an offset. Scaling uses exact rational arithmetic, so the result is
the float nearest to the decimal number that the device means: 215 at a scale of 0.1 is 21.5, never
21.500000000000004.
"""

from __future__ import annotations

import math
import operator
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Context, Decimal
from fractions import Fraction
from numbers import Rational, Real
from typing import Any, ClassVar, Final, Literal, TypeAlias

from heliograph.modboss.codecs._base import (
    Codec,
    Compiled,
    Encoder,
    Endian,
    Metadata,
    Order,
    RegisterCodec,
    is_boolean_bit,
)
from heliograph.modboss.errors import CodecError, CodecInputError, shown

IntName: TypeAlias = Literal[
    "int8",
    "uint8",
    "int16",
    "uint16",
    "int24",
    "uint24",
    "int32",
    "uint32",
    "int48",
    "uint48",
    "int64",
    "uint64",
]
FloatName: TypeAlias = Literal["float16", "float32", "float64"]
type Scale = int | float | str | Decimal

_STRUCT_CODES: Final[dict[str, tuple[str, int]]] = {
    "int16": ("h", 1),
    "uint16": ("H", 1),
    "int32": ("i", 2),
    "uint32": ("I", 2),
    "int64": ("q", 4),
    "uint64": ("Q", 4),
    "float16": ("e", 1),
    "float32": ("f", 2),
    "float64": ("d", 4),
}

_IRREGULAR_WIDTHS: Final = {8: 1, 24: 2, 48: 3}
"""Register counts for the bit widths that `struct` lacks or that only partly fill a register."""

_PARTIAL_SIZES: Final = {"int8": 1, "uint8": 1, "int24": 3, "uint24": 3}
"""The size in bytes of the types that leave one byte of their registers unused."""

# A private context, independent of the caller's, with enough digits for any raw value and scale.
_EXACT_CONTEXT: Final = Context(prec=100)

_MAX_EXPONENT: Final = 400
"""The largest decimal exponent accepted for exact arithmetic. Floats only reach 308."""

# Within these bounds, scaling with floats is accurate to less than 0.01 steps.
_MAX_FLOAT_SCALE: Final = 1e30
_MAX_FLOAT_STEPS: Final = 2**40
_MAX_FLOAT_ROUNDING: Final = 0.49

_MAX_FLOAT16: Final = 65504.0
_MAX_EXACT_FLOAT: Final = 2.0**53

MAX_BCD_REGISTERS: Final = 8
"""The maximum size of a BCD value: 32 digits, well above the 12 that meters use."""


class Number(RegisterCodec[Any]):
    """A numeric codec with optional scaling, sentinel values and write limits.

    Args:
        name: The codec's name.
        registers: The number of registers per value.
        pack: Converts a raw number to big-endian bytes.
        unpack: Converts big-endian bytes to a raw number.
        bounds: The minimum and maximum raw number, or None for floats.
        code: The `struct` format code, if there is one.
        order: The word order and byte order.
        scale: The factor applied to the raw number. Its type determines the type of the values:
            `int` for an `int`, `float` for a `float` or string, and `Decimal` for a `Decimal`.
        offset: Added after scaling.
        missing: One or more raw sentinel values that decode to None. None is encoded as the first.
            For a signed integer, either the negative number or its unsigned equivalent is accepted.
        minimum: The smallest scaled value that may be written.
        maximum: The largest scaled value that may be written.

    Raises:
        ValueError: An option is invalid.
    """

    def __init__(
        self,
        name: str,
        registers: int,
        pack: Callable[[Any], bytes],
        unpack: Callable[[bytes], Any],
        bounds: tuple[int, int] | None,
        code: str | None,
        order: Order,
        *,
        scale: Scale | None = None,
        offset: Scale = 0,
        missing: float | Sequence[float] | None = None,
        minimum: Scale | None = None,
        maximum: Scale | None = None,
    ) -> None:
        self.name: str = name
        self.registers: int | None = registers
        self._pack = pack
        self._unpack = unpack
        self._bounds = bounds
        self._code = code
        self._order = order
        self._value_type = _value_type(scale, offset)
        self._scale = _parse_fraction("scale", 1 if scale is None else scale)
        self._offset = _parse_fraction("offset", offset)
        if not self._scale:
            raise ValueError("scale is 0, which would make all values the same")
        self._declared_scaling = scale, offset
        self._is_scaled = self._scale != 1 or self._offset != 0 or self._value_type is not int
        if bounds is None and self._value_type is Decimal:
            raise ValueError(f"{name} is a float, which a Decimal cannot scale; use a float")
        self._minimum = None if minimum is None else _parse_fraction("minimum", minimum)
        self._maximum = None if maximum is None else _parse_fraction("maximum", maximum)
        sentinels = missing if isinstance(missing, list | tuple) else [missing]
        self._missing = tuple(
            [self._validate_missing(sentinel) for sentinel in sentinels if sentinel is not None]
        )
        self._convert = self._build_converter()

    @property
    def scale(self) -> float:
        """The factor applied to the raw number."""
        return float(self._scale)

    @property
    def order(self) -> Order:
        """The word and byte order."""
        return self._order

    @property
    def sentinels(self) -> tuple[float, ...]:
        """The raw numbers that decode to None."""
        return self._missing

    def bit_masks(self) -> list[int]:
        """Return the bits of each register that hold the value."""
        count = self.registers or 1
        size = _PARTIAL_SIZES.get(self.name, 2 * count)
        data = self._order((size * b"\xff").rjust(2 * count, b"\0"))
        return list(struct.unpack(f">{count}H", data))

    # -- Decoding ---------------------------------------------------------------------------------

    def from_bytes(self, data: bytes, /) -> Any:
        number = self._unpack(self._order(data))
        return number if self._convert is None else self._convert(number)

    def compiled(self, count: int) -> Compiled:
        if self._code is not None and self._order.big:
            return self._code, self._convert
        return super().compiled(count)

    def _build_converter(self) -> Callable[[Any], Any] | None:
        """Return the function that converts a raw number to its value, or None for the identity."""
        scaled = self._build_scaler() if self._is_scaled else None
        missing = self._missing
        if not missing:
            return scaled
        if any(math.isnan(sentinel) for sentinel in missing):

            def unless_nan(number: Any) -> Any:
                if math.isnan(number) or number in missing:
                    return None
                return number if scaled is None else scaled(number)

            return unless_nan

        def unless_missing(number: Any) -> Any:
            if number in missing:
                return None
            return number if scaled is None else scaled(number)

        return unless_missing

    def _build_scaler(self) -> Callable[[Any], Any]:
        # value = (number * multiplier + addend) / divisor, with integer coefficients.
        divisor = math.lcm(self._scale.denominator, self._offset.denominator)
        multiplier = int(self._scale * divisor)
        addend = int(self._offset * divisor)
        if self._value_type is Decimal:
            # Use the original arguments to keep their precision: 100 at a scale of 0.10 is 10.00.
            scale, offset = (
                Decimal(str(1 if option is None else option)) for option in self._declared_scaling
            )
            return lambda number: _EXACT_CONTEXT.fma(number, scale, offset)
        if self._value_type is int:
            return lambda number: number * multiplier + addend
        # Dividing two integers rounds only once, which yields the float nearest to the quotient.
        return lambda number: (number * multiplier + addend) / divisor

    # -- Encoding ---------------------------------------------------------------------------------

    def limits(self) -> tuple[float | None, float | None, float | None]:
        """Return the minimum and maximum writable value and the step size.

        Each is None if there is no such constraint.
        """
        minimum = self._minimum
        maximum = self._maximum
        step = None
        if self._bounds is not None:
            step = abs(self._scale)
            lowest, highest = sorted(end * self._scale + self._offset for end in self._bounds)
            minimum = lowest if minimum is None else max(minimum, lowest)
            maximum = highest if maximum is None else min(maximum, highest)
        return _int_or_float(minimum), _int_or_float(maximum), _int_or_float(step)

    def to_bytes(self, value: Any, _size: int, /) -> bytes:
        try:
            absent = value is None and self._missing
            return self._order(self._pack(absent[0] if absent else self._to_wire_number(value)))
        except OverflowError, struct.error:
            raise self._out_of_range_error(value) from None

    @property
    def plain_format(self) -> tuple[str, type] | None:
        """The `struct` code and the type of the values, if `struct` can encode them unaided."""
        has_limits = self._minimum is not None or self._maximum is not None or self._missing
        if self._code is None or self._is_scaled or has_limits or not self._order.big:
            return None
        return self._code, float if self._bounds is None else int

    def build_encoder(self, fallback: Encoder) -> Encoder:
        """Return a faster equivalent of a mapping's `encode`, which is passed as `fallback`.

        It encodes an `int` or a `float` that is clearly valid without exact fractions, and leaves
        every other value, and thus every error, to `fallback`.
        """
        pack = self._pack if self._order.big else lambda number: self._order(self._pack(number))
        split = struct.Struct(f">{self.registers}H").unpack
        if self._bounds is None:
            exact_type: Any = float
            missing: tuple[Any, ...] = ()
        else:
            exact_type = int
            missing = self._missing
        lowest, highest = self._find_safe_range()

        def encode_unscaled(value: Any, context: Any) -> list[Any]:
            if type(value) is exact_type and lowest <= value <= highest and value not in missing:
                return [*split(pack(value))]
            return fallback(value, context)

        if not self._is_scaled:
            return encode_unscaled
        is_moderate = 1 / _MAX_FLOAT_SCALE <= abs(self._scale) <= _MAX_FLOAT_SCALE
        has_small_offset = abs(self._offset / self._scale) <= _MAX_FLOAT_STEPS
        if self._bounds is None or not (is_moderate and has_small_offset):
            return fallback
        scale = float(self._scale)
        offset = float(self._offset)
        max_magnitude = _MAX_FLOAT_STEPS * abs(scale)

        def encode_scaled(value: Any, context: Any) -> list[Any]:
            if (type(value) is float or type(value) is int) and abs(value) <= max_magnitude:
                steps = (value - offset) / scale
                number = round(steps)
                is_near_tie = abs(steps - number) > _MAX_FLOAT_ROUNDING
                if lowest <= number <= highest and not is_near_tie and number not in missing:
                    return [*split(pack(number))]
            return fallback(value, context)

        return encode_scaled

    def _find_safe_range(self) -> tuple[float, float]:
        """Return raw numbers between which no value exceeds the type's range or a write limit."""
        if self._bounds is None:
            highest = _MAX_FLOAT16 if self.registers == 1 else _MAX_EXACT_FLOAT
            lowest = -highest
        else:
            lowest, highest = self._bounds
        margin = 1 if self._is_scaled else 0  # a value beyond a limit may round to it
        for limit, is_minimum in ((self._minimum, True), (self._maximum, False)):
            if limit is None:
                continue
            steps = (limit - self._offset) / self._scale
            if is_minimum == (self._scale > 0):
                lowest = max(lowest, math.ceil(steps) + margin)
            else:
                highest = min(highest, math.floor(steps) - margin)
        return lowest, highest

    def _to_wire_number(self, value: Any) -> Any:
        """Convert a value to the raw number to write."""
        if self._bounds is None:
            return self._to_wire_float(value)
        if not self._is_scaled:
            number = self._to_integer(value)
            self._check_limits(number, value)
        else:
            exact = self._to_fraction(value)
            self._check_limits(exact, value)
            number = self._round_to_step(exact)
        lowest, highest = self._bounds
        if not lowest <= number <= highest:
            raise self._out_of_range_error(value)
        if number in self._missing:
            detail = f"{shown(value)} is encoded as {number}, which means that there is no value"
            raise CodecError(detail, "out_of_range", codec=self.name, value=value)
        return number

    def _round_to_step(self, exact: Fraction) -> int:
        """Return the nearest raw number within the write limits, with ties to even."""
        steps = (exact - self._offset) / self._scale
        number = round(steps)
        rounded = number * self._scale + self._offset
        is_too_low = self._minimum is not None and rounded < self._minimum
        is_too_high = self._maximum is not None and rounded > self._maximum
        if is_too_low or is_too_high:
            return number - 1 if number > steps else number + 1
        return number

    def _to_wire_float(self, value: Any) -> float:
        exact = self._to_fraction(value)
        self._check_limits(exact, value)
        return float((exact - self._offset) / self._scale) if self._is_scaled else float(value)

    def _to_integer(self, value: Any) -> int:
        if not isinstance(value, bool):
            try:
                return operator.index(value)
            except TypeError:
                pass
        raise self._codec_error(value, f"{shown(value)} is not an integer", "not_an_integer")

    def _to_fraction(self, value: Any) -> Fraction:
        """Convert a value to an exact fraction, treating a float as its shortest decimal form."""
        if isinstance(value, bool | str | bytes):
            raise self._codec_error(value, f"{shown(value)} is not a number", "not_a_number")
        try:
            if isinstance(value, float):
                return Fraction(repr(float(value)))
            if isinstance(value, Rational):  # `Fraction` would keep NumPy's fixed-width integers
                return Fraction(operator.index(value.numerator), operator.index(value.denominator))
            if isinstance(value, Real):  # as numpy.float32 is
                return Fraction(str(round(value) if float(value).is_integer() else value))
            if isinstance(value, Decimal) and value.is_finite() and _has_extreme_exponent(value):
                raise self._out_of_range_error(value)
            return Fraction(value)
        except OverflowError, ValueError:  # infinite, or NaN
            text = f"{shown(value)} is not a finite number"
            raise self._codec_error(value, text, "not_finite") from None
        except TypeError:
            raise self._codec_error(
                value, f"{shown(value)} is not a number", "not_a_number"
            ) from None

    def _check_limits(self, exact: Fraction | int, value: Any) -> None:
        for limit, is_exceeded, word in (
            (self._minimum, operator.lt, "below the minimum"),
            (self._maximum, operator.gt, "above the maximum"),
        ):
            if limit is not None and is_exceeded(exact, limit):
                text = f"{shown(value)} is {word} of {_to_decimal(limit)}"
                raise self._codec_error(value, text, "out_of_range")

    def _codec_error(self, value: Any, text: str, code: str) -> CodecError:
        return CodecError(text, code, codec=self.name, value=value)

    def _out_of_range_error(self, value: Any) -> CodecError:
        text = f"{shown(value)} is out of the range of {self.name}"
        if self._bounds is not None:
            scaled_bounds = sorted([end * self._scale + self._offset for end in self._bounds])
            text += f", {_to_decimal(scaled_bounds[0])} to {_to_decimal(scaled_bounds[1])}"
        return self._codec_error(value, text, "out_of_range")

    def _validate_missing(self, missing: Any) -> Any:
        if self._bounds is None:
            if isinstance(missing, int | float) and not isinstance(missing, bool):
                with suppress(OverflowError):
                    # Round-trip the sentinel, because the wire format may have less precision.
                    return self._unpack(self._pack(float(missing)))
        elif type(missing) is int:
            lowest, highest = self._bounds
            # Manuals write 0x8000 where they mean -32768.
            unsigned = lowest < 0 and highest < missing <= highest - lowest
            number = missing + 2 * lowest if unsigned else missing
            if lowest <= number <= highest:
                return number
        raise ValueError(f"missing is {shown(missing)}, which is not a number of {self.name}")


def _int_or_float(exact: Fraction | None) -> float | None:
    """Convert a fraction to an int if it is whole, otherwise to the nearest float."""
    if exact is None:
        return None
    return exact.numerator if exact.denominator == 1 else float(exact)


def integer(
    name: IntName, word_order: Endian = "big", byte_order: Endian = "big", **options: Any
) -> Number:
    """Create a codec for an unsigned or two's complement integer of 8 to 64 bits.

    An 8-bit or 24-bit integer occupies the low bits of its registers. The rest are written as 0.

    Args:
        name: The type, such as `int32`.
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        options: Keyword arguments for `Number`.

    Raises:
        ValueError: An option is invalid.
    """
    signed = name[0] != "u"
    order = Order(word_order, byte_order)
    bits = int(name.rpartition("t")[2])
    bounds = (-1 << bits - 1, (1 << bits - 1) - 1) if signed else (0, (1 << bits) - 1)
    if bits not in _IRREGULAR_WIDTHS:
        code, registers = _STRUCT_CODES[name]
        return _create_packed_codec(name, code, registers, bounds, order, options)
    registers = _IRREGULAR_WIDTHS[bits]
    size = bits // 8

    def pack(number: int) -> bytes:
        return number.to_bytes(size, "big", signed=signed).rjust(2 * registers, b"\0")

    def unpack(data: bytes) -> int:
        return int.from_bytes(data[-size:], "big", signed=signed)

    return Number(name, registers, pack, unpack, bounds, None, order, **options)


def floating(
    name: FloatName, word_order: Endian = "big", byte_order: Endian = "big", **options: Any
) -> Number:
    """Create a codec for an IEEE 754 float of 16, 32 or 64 bits.

    NaN and infinities can be read but not written.

    Args:
        name: The type, such as `float32`.
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        options: Keyword arguments for `Number`.

    Raises:
        ValueError: An option is invalid.
    """
    code, registers = _STRUCT_CODES[name]
    return _create_packed_codec(name, code, registers, None, Order(word_order, byte_order), options)


class Bcd(RegisterCodec[Any]):
    """Packed binary-coded decimal: four digits per register, most significant first.

    The mapping determines the size, from 1 to 8 registers.

    Args:
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        options: Keyword arguments for `Number`.

    Raises:
        ValueError: An option is invalid.
    """

    name = "bcd"

    def __init__(
        self, word_order: Endian = "big", byte_order: Endian = "big", **options: Any
    ) -> None:
        self._order = Order(word_order, byte_order)
        self._options = options
        # Validate the options early: one that is invalid at the maximum size is invalid at any.
        self._with_register_count(MAX_BCD_REGISTERS)

    def fitted(self, count: int) -> Codec[Any]:
        if not 1 <= count <= MAX_BCD_REGISTERS:
            raise ValueError(f"bcd takes 1 to {MAX_BCD_REGISTERS} registers, not {count}")
        sized = self._with_register_count(count)
        return sized if type(self) is Bcd else self  # a subclass may override the conversion

    def to_bytes(self, value: Any, size: int, /) -> bytes:
        return self._with_register_count(size // 2).to_bytes(value, size)

    def from_bytes(self, data: bytes, /) -> Any:
        return self._with_register_count(len(data) // 2).from_bytes(data)

    def _with_register_count(self, registers: int) -> Number:
        digits = 4 * registers

        def pack(number: int) -> bytes:
            return bytes.fromhex(f"{number:0{digits}d}")

        bounds = (0, 10**digits - 1)
        return Number(
            "bcd", registers, pack, _from_digits, bounds, None, self._order, **self._options
        )


def _from_digits(data: bytes) -> int:
    digits = data.hex()
    if not digits.isdecimal():
        raise CodecError(f"0x{digits} has digits beyond 9", "not_decimal", digits=digits)
    return int(digits)


def _create_packed_codec(
    name: str,
    code: str,
    registers: int,
    bounds: tuple[int, int] | None,
    order: Order,
    options: dict[str, Any],
) -> Number:
    packer = struct.Struct(f">{code}")

    def unpack(data: bytes) -> Any:
        return packer.unpack(data)[0]

    return Number(name, registers, packer.pack, unpack, bounds, code, order, **options)


def _value_type(scale: Any, offset: Any) -> type:
    """Return the type of scaled values: the more precise of the two options' types."""
    if isinstance(scale, Decimal) or isinstance(offset, Decimal):
        return Decimal
    if isinstance(scale, float | str) or isinstance(offset, float | str):
        return float
    return int


def _parse_fraction(option: str, value: Any) -> Fraction:
    if type(value) is int:
        return Fraction(value)
    with suppress(ArithmeticError):
        if isinstance(value, int | float | str | Decimal) and not isinstance(value, bool):
            number = Decimal(repr(float(value)) if isinstance(value, float) else value)
            if number.is_finite() and not _has_extreme_exponent(number):
                return Fraction(number)
    raise ValueError(f"{option} is {shown(value)}; it must be a finite number")


def _has_extreme_exponent(number: Decimal) -> bool:
    """Return whether a number's exponent is so extreme that exact arithmetic would be too slow."""
    return abs(number.adjusted()) > _MAX_EXPONENT


def _to_decimal(fraction: Fraction) -> Decimal:
    """Convert a fraction with a finite decimal expansion to a `Decimal`."""
    return Decimal(fraction.numerator) / Decimal(fraction.denominator)


class _SixteenBits(Codec[int]):
    lowest: ClassVar[int]
    highest: ClassVar[int]
    code: ClassVar[str]
    bits = True

    def encode(self, value: Any, _metadata: Metadata, /) -> int:
        if type(value) is int and self.lowest <= value <= self.highest:
            return value & 0xFFFF
        text = f"{shown(value)} is not an integer from {self.lowest} to {self.highest}"
        if isinstance(value, dict | tuple):  # ModBoss raises for these, as it fails to print them
            raise CodecInputError(text)
        raise CodecError(text, "out_of_range", codec=self.name, value=value)

    def decode(self, value: Any, _metadata: Metadata, /) -> int:
        if type(value) is not int and not is_boolean_bit(value, _metadata):
            raise CodecInputError(f"{self.name} is decoded from one register, not {shown(value)}")
        # As in ModBoss, only the low 16 bits of the read function's value count.
        number: int = value & 0xFFFF
        return number if number <= self.highest else number - 0x10000

    def compiled(self, count: int) -> Compiled:
        return (self.code if count == 1 else None), None


class UnsignedInt(_SixteenBits):
    """An integer from 0 to 65535 in one register."""

    name = "unsigned_int"
    lowest = 0
    highest = 0xFFFF
    code = "H"


class SignedInt(_SixteenBits):
    """An integer from -32768 to 32767 in one register, as two's complement."""

    name = "signed_int"
    lowest = -0x8000
    highest = 0x7FFF
    code = "h"
