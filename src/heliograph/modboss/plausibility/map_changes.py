# SPDX-License-Identifier: Apache-2.0
"""Mistakes that people make in a device file, and what the same registers say without them."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from decimal import Decimal
from math import isclose
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from heliograph.modboss.codecs.base import Codec
from heliograph.modboss.errors import ModbossError
from heliograph.modboss.object_types import REGISTERS

if TYPE_CHECKING:
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.schemas.mapping import Mapping

Registers: TypeAlias = "dict[tuple[str, int], int]"
"""What a device holds, as far as its values tell, by type and address."""


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a device file.

    Attributes:
        text: What it is called, behind "with".
        swap_words: Whether the order of a value's registers is turned round.
        swap_bytes: Whether the order of the bytes in each register is.
        offset: What is added to the address.
        signed: Whether an unsigned integer is read as a signed one.
        factor: By what the scale is multiplied.
        codec: As what a number of 32 bits is read: `float32` or `int32`.
    """

    text: str
    swap_words: bool = False
    swap_bytes: bool = False
    offset: int = 0
    signed: bool = False
    factor: float = 1.0
    codec: str = ""

    def value(self, mapping: Mapping, held: Registers) -> float | None:
        """Return what a value would be with another order or address; None if that is unknown."""
        if not _is_plain(mapping):
            return None
        start = mapping.starting_address + self.offset
        places = range(start, start + mapping.address_count)
        found = [held.get((mapping.object_type, place)) for place in places]
        step, little, _ = number_range(mapping)
        if step:
            high, following = (-1, -2) if little else (0, 1)
            if found[high] is None:  # most numbers are small, and some are negative
                negative = mapping.codec_name.startswith("int") and (found[following] or 0) >> 15
                found[high] = 0xFFFF if negative else 0
        registers = [each for each in found if each is not None]
        if len(registers) < len(found):
            return None
        if self.swap_words:
            registers.reverse()
        if self.swap_bytes:
            registers = [(each & 0xFF) << 8 | each >> 8 for each in registers]
        if self.signed and mapping.codec_name.startswith("uint"):
            return _signed(mapping, registers)
        if self.codec:
            return _read_as(self.codec, mapping, _decoded(mapping, registers))
        return _decoded(mapping, registers)


def _decoded(mapping: Mapping, registers: list[int]) -> float | None:
    try:
        return number(mapping.decode(registers))
    except ModbossError:
        return None


def _read_as(codec: str, mapping: Mapping, value: float | None) -> float | None:
    """Return the float that has the bits of an integer, or the reverse; other values stay."""
    scale = float(getattr(mapping.codec, "scale", 1))
    try:
        if value and codec == "float32" and mapping.codec_name in {"int32", "uint32"}:
            bits = struct.pack(">I", round(value / scale) % (1 << 32))
            return number(struct.unpack(">f", bits)[0] * scale)
        if value and codec == "int32" and mapping.codec_name == "float32":
            return number(struct.unpack(">i", struct.pack(">f", value / scale))[0] * scale)
    except OverflowError:
        return None
    return value


def _signed(mapping: Mapping, registers: list[int]) -> float | None:
    """Return what the registers of an unsigned integer are in two's complement, in any order."""
    value = _decoded(mapping, registers)
    inverted = _decoded(mapping, [each ^ 0xFFFF for each in registers])
    # With all bits set, a device means that it has no value.
    if not value or not inverted or abs(inverted) > abs(value):
        return value
    places = range(len(registers))
    bits = ([bit * (each == place) for each in places] for place in places for bit in (1, 0x100))
    return -inverted - min((_decoded(mapping, each) or value for each in bits), key=abs)


ORDERS: Final = (
    Change("swapped words", swap_words=True),
    Change("swapped bytes", swap_bytes=True),
    Change("swapped words and bytes", swap_words=True, swap_bytes=True),
    Change("an address one lower", offset=-1),
    Change("an address one higher", offset=1),
    Change("the codec float32", codec="float32"),
    Change("the codec int32", codec="int32"),
)
"""Changes that concern all values of a device file, as a rule."""

SIGNED: Final = Change("a signed codec", signed=True)
"""What a power or a current needs that seems huge while it flows the other way."""

SCALES: Final = (
    Change("a scale 10 times smaller", factor=1e-1),
    Change("a scale 1000 times smaller", factor=1e-3),
    Change("a scale 10 times larger", factor=1e1),
    Change("a scale 1000 times larger", factor=1e3),
)
"""Changes that concern all values of a device file, or those of one unit."""

PERCENT: Final = Change("a scale 100 times smaller", factor=1e-2)
"""What a share needs that is read in percent."""


def opposite(change: Change) -> Change | None:
    """Return the change of scale that takes another one back; None for other changes."""
    return next((each for each in SCALES if isclose(each.factor * change.factor, 1)), None)


def number(value: Any) -> float | None:
    """Return a value as a number; None if it is none."""
    return float(value) if type(value) in {int, float, Decimal} and value == value else None  # noqa: PLR0124 - NaN


def registers(mappings: MappingOf[str, Mapping], values: MappingOf[str, Any]) -> Registers:
    """Return the registers that the device has given, made of the values that they were read as."""
    held: Registers = {}
    for name, value in values.items():
        mapping = mappings.get(name)
        if mapping is None or value is None:  # several numbers may mean that there is no value
            continue
        if not _is_plain(mapping):
            continue
        try:
            encoded = mapping.encode(value)
        except ModbossError:
            continue
        held |= {
            (mapping.object_type, address): register
            for address, register in zip(mapping.addresses, encoded, strict=True)
        }
    return held


def is_stuck(mapping: Mapping, held: Registers) -> bool:
    """Say whether registers hold an end of a signed or unsigned range, as of a broken sensor."""
    found = {held.get((mapping.object_type, address)) for address in mapping.addresses}
    return found != {0} and found <= {0, 0x7FFF, 0x8000, 0xFFFF}


def number_range(mapping: Mapping) -> tuple[float, bool, frozenset[float]]:
    """Say how the integers of a mapping lie in its registers.

    Returns:
        What one count is worth, if it has several registers, else 0; whether the first register is
        the least significant one; and the ends of its range, as far as they are not known to mean
        that there is no value.
    """
    count = mapping.address_count
    if not _is_plain(mapping) or "int" not in mapping.codec_name:
        return 0.0, False, frozenset()

    def value(first: int, *others: int) -> float | None:
        found = [first, *others * (count - 1)]
        return _decoded(mapping, found[::-1] if little else found)

    little = False
    high, little = value(1, 0), True
    low = value(1, 0)
    little = high is not None and low is not None and abs(high) < abs(low)
    # The least significant bit is in either byte of either end.
    sizes = (high, low, _decoded(mapping, [0x100, *[0] * (count - 1)][:: 1 if little else -1]))
    step = min(abs(each or 0) for each in sizes)
    # Of a signed number, these bits mean -1, which is a value like others.
    last = value(0xFFFF, 0xFFFF)
    ends = {last}
    if last is not None and abs(last) <= 1.5 * step:
        ends = {value(0x7FFF, 0xFFFF), value(0x8000, 0)}
    return (
        (step if count > 1 else 0.0),
        little,
        frozenset(each for each in ends if each is not None),
    )


def _is_plain(mapping: Mapping) -> bool:
    """Say whether a value has all of its registers for itself, and can be turned back into them."""
    own = isinstance(mapping.codec, Codec) and not mapping.shares
    return own and mapping.object_type in REGISTERS
