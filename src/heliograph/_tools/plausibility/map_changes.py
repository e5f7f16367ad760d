# SPDX-License-Identifier: Apache-2.0
"""Corrections for common register map mistakes: word order, byte order, address, type and scale."""

from __future__ import annotations

import struct
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass
from decimal import Decimal
from math import isclose, isfinite
from typing import Any, Final, NamedTuple

from heliograph.modboss._object_types import REGISTERS
from heliograph.modboss.codecs._base import Codec
from heliograph.modboss.codecs._numbers import Number
from heliograph.modboss.errors import ModbossError
lazy from heliograph.modboss._schemas.mapping import Mapping

type Registers = "dict[tuple[str, int], int]"
"""Raw registers reconstructed from decoded values, keyed by object type and address."""


@dataclass(frozen=True, slots=True)
class Change:
    """A candidate correction to a device file.

    Attributes:
        text: A description that can follow the word "with".
        swap_words: Whether to reverse the order of a value's registers.
        swap_bytes: Whether to swap the bytes in each register.
        offset: The amount to add to the address.
        signed: Whether to read an unsigned integer as signed.
        factor: The multiplier for the scale.
        codec: The codec with which to reinterpret a 32-bit number: `float32` or `int32`.
    """

    text: str
    swap_words: bool = False
    swap_bytes: bool = False
    offset: int = 0
    signed: bool = False
    factor: float = 1.0
    codec: str = ""

    def value(self, mapping: Mapping, held: Registers) -> float | None:
        """Decode a value with this change's order, address and codec, or return None if unknown."""
        if not _is_reencodable(mapping):
            return None
        start = mapping.starting_address + self.offset
        addresses = range(start, start + mapping.address_count)
        words = [held.get((mapping.object_type, address)) for address in addresses]
        step, is_little_endian, _ = number_range(mapping)
        if step:
            high, following = (-1, -2) if is_little_endian else (0, 1)
            if words[high] is None:  # assume a small number, and sign-extend it
                negative = mapping.codec_name.startswith("int") and (words[following] or 0) >> 15
                words[high] = 0xFFFF if negative else 0
        registers = [word for word in words if word is not None]
        if len(registers) < len(words):
            return None
        if self.swap_words:
            registers.reverse()
        if self.swap_bytes:
            registers = [(word & 0xFF) << 8 | word >> 8 for word in registers]
        if self.signed and mapping.codec_name.startswith("uint"):
            return _reinterpret_signed(mapping, registers)
        if self.codec:
            return _read_as(self.codec, mapping, _decode_number(mapping, registers))
        return _decode_number(mapping, registers)

    def options(self, mapping: Mapping) -> str:
        """Return the device file options that make this change, such as `word_order: little`."""
        codec = mapping.codec
        if not isinstance(codec, Codec):
            return ""  # a custom codec, or a SunSpec point, which has no device file
        if self.offset:
            return f"`address` {self.offset:+}"
        if self.codec or self.signed:
            name = mapping.codec_name
            signed = name.removeprefix("u") if name.startswith("uint") else "int16"
            return f"`codec: {self.codec or signed}`"
        keys = []
        if self.swap_words:
            keys.append("word_order")
        if self.swap_bytes:
            keys.append("byte_order")
        if not isinstance(codec, Number):
            return " and ".join(f"`{key}`" for key in keys or ["scale"])
        if not keys:
            scale = Decimal(f"{codec.scale * self.factor:.9g}")
            return f"`scale: {scale:f}`"
        opposite = {"big": "little", "little": "big"}
        return " and ".join(f"`{key}: {opposite[getattr(codec.order, key)]}`" for key in keys)


def _decode_number(mapping: Mapping, registers: list[int]) -> float | None:
    try:
        return number(mapping.decode(registers))
    except ModbossError:
        return None


def _read_as(codec: str, mapping: Mapping, value: float | None) -> float | None:
    """Reinterpret an integer's bits as a float, or vice versa. Other values are unchanged."""
    scale = float(getattr(mapping.codec, "scale", 1))
    try:
        if value and codec == "float32" and mapping.codec_name in {"int32", "uint32"}:
            bits = struct.pack(">I", round(value / scale) % (1 << 32))
            (reinterpreted,) = struct.unpack(">f", bits)
            return reinterpreted * scale if isfinite(reinterpreted) else None
        if value and codec == "int32" and mapping.codec_name == "float32":
            return number(struct.unpack(">i", struct.pack(">f", value / scale))[0] * scale)
    except OverflowError:
        return None
    return value


def _reinterpret_signed(mapping: Mapping, registers: list[int]) -> float | None:
    """Reinterpret an unsigned integer as two's complement, for any word and byte order."""
    value = _decode_number(mapping, registers)
    inverted = _decode_number(mapping, [register ^ 0xFFFF for register in registers])
    # Devices set all bits to indicate a missing value.
    if not value or not inverted or abs(inverted) > abs(value):
        return value
    # Two's complement is the inverted value plus one count, whose bit may be in any byte.
    bit_values = []
    for index in range(len(registers)):
        for bit in (1, 0x100):
            probe = [0] * len(registers)
            probe[index] = bit
            bit_values.append(_decode_number(mapping, probe) or value)
    return -inverted - min(bit_values, key=abs)


ORDERS: Final = (
    Change("swapped words", swap_words=True),
    Change("swapped bytes", swap_bytes=True),
    Change("swapped words and bytes", swap_words=True, swap_bytes=True),
    Change("an address one lower", offset=-1),
    Change("an address one higher", offset=1),
    Change("the codec float32", codec="float32"),
    Change("the codec int32", codec="int32"),
)
"""Changes that usually apply to every value in a device file."""

SIGNED: Final = Change("a signed codec", signed=True)
"""Corrects a power or current that appears huge when it flows in reverse, or a temperature
below zero."""

TEN_TIMES_SMALLER: Final = Change("a scale 10 times smaller", factor=1e-1)
TEN_TIMES_LARGER: Final = Change("a scale 10 times larger", factor=1e1)

SCALES: Final = (
    TEN_TIMES_SMALLER,
    Change("a scale 1000 times smaller", factor=1e-3),
    TEN_TIMES_LARGER,
    Change("a scale 1000 times larger", factor=1e3),
)
"""Changes that apply to every value in a device file, or to all values of one unit."""

PERCENT: Final = Change("a scale 100 times smaller", factor=1e-2)
"""Corrects a ratio that the device reports in percent."""


def inverse_scale_change(change: Change) -> Change | None:
    """Return the inverse of a scale change, or None if `SCALES` has none."""
    return next((scale for scale in SCALES if isclose(scale.factor * change.factor, 1)), None)


def number(value: Any) -> float | None:
    """Convert a value to a float, or return None if it is not a number."""
    return float(value) if type(value) in {int, float, Decimal} and value == value else None  # noqa: PLR0124 - NaN


def registers(mappings: MappingOf[str, Mapping], values: MappingOf[str, Any]) -> Registers:
    """Reconstruct the device's raw registers by re-encoding the decoded values."""
    raw_registers: Registers = {}
    for name, value in values.items():
        mapping = mappings.get(name)
        if mapping is None or value is None:  # several sentinels may decode to None
            continue
        if not _is_reencodable(mapping):
            continue
        try:
            encoded = mapping.encode(value)
        except ModbossError:
            continue
        raw_registers |= {
            (mapping.object_type, address): register
            for address, register in zip(mapping.addresses, encoded, strict=True)
        }
    return raw_registers


def is_stuck(mapping: Mapping, raw_registers: Registers) -> bool:
    """Return whether the registers are saturated at a range limit, as with a broken sensor."""
    words = {raw_registers.get((mapping.object_type, address)) for address in mapping.addresses}
    return words != {0} and words <= {0, 0x7FFF, 0x8000, 0xFFFF}


def number_range(mapping: Mapping) -> tuple[float, bool, frozenset[float]]:
    """Probe how a mapping's integers are laid out in its registers.

    Returns:
        The value of one count (0 for a single register); whether the first register is the least
        significant; and the limits of the range, except those declared as missing values.
    """
    count = mapping.address_count
    if not _is_reencodable(mapping) or "int" not in mapping.codec_name:
        return 0.0, False, frozenset()

    zeros = [0] * (count - 1)
    ones = [0xFFFF] * (count - 1)
    first = _decode_number(mapping, [1, *zeros])
    last = _decode_number(mapping, [*zeros, 1])
    is_little_endian = first is not None and last is not None and abs(first) < abs(last)

    def decode(words: list[int]) -> float | None:
        """Decode registers that are listed with the most significant one first."""
        return _decode_number(mapping, words[::-1] if is_little_endian else words)

    # The least significant bit may be in either byte of the first or last register.
    step = min(abs(size or 0) for size in (first, last, decode([*zeros, 0x100])))
    all_ones = decode([0xFFFF, *ones])
    range_limits = {all_ones}
    # In a signed integer, all ones is -1, which is an ordinary value.
    if all_ones is not None and abs(all_ones) <= 1.5 * step:
        range_limits = {decode([0x7FFF, *ones]), decode([0x8000, *zeros])}
    return (
        (step if count > 1 else 0.0),
        is_little_endian,
        frozenset(limit for limit in range_limits if limit is not None),
    )


class UnsignedRange(NamedTuple):
    """The range of an unsigned integer, after scaling."""

    highest: float
    size: float
    """The modulus: a negative number reads this much too high."""
    step: float


def unsigned_range(mapping: Mapping) -> UnsignedRange | None:
    """Return the range of a mapping that is an unsigned integer of one or two registers."""
    count = mapping.address_count
    step = getattr(mapping.codec, "scale", 1)
    if (mapping.codec_name, count) not in _UNSIGNED or not _is_reencodable(mapping) or step <= 0:
        return None
    # Probe the offset with a number that is the same in every word and byte order.
    probe = _decode_number(mapping, [0x0101] * count)
    highest = (1 << 16 * count) - 1
    if probe is None:
        return None
    return UnsignedRange(probe + (highest - highest // 0xFF) * step, (highest + 1) * step, step)


_UNSIGNED: Final = {("raw", 1), ("unsigned_int", 1), ("uint16", 1), ("uint32", 2)}
"""Codec names and their register counts."""


def _is_reencodable(mapping: Mapping) -> bool:
    """Return whether a value owns its registers exclusively and can be re-encoded into them."""
    is_builtin = isinstance(mapping.codec, Codec) and not mapping.shares
    return is_builtin and mapping.object_type in REGISTERS
