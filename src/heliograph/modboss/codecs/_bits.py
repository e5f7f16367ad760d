# SPDX-License-Identifier: Apache-2.0
"""Codecs for raw values, booleans, bit lists and bit fields."""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Mapping as MappingOf
from typing import Any, NamedTuple

from heliograph._util.scalars import unwrapped
from heliograph.modboss.codecs._base import Codec, Compiled, Endian, Metadata, is_boolean_bit
from heliograph.modboss.codecs._enums_and_flags import Choice, IntegerBackedCodec, Unlisted
from heliograph.modboss.codecs._numbers import IntName, Number, Scale, integer
from heliograph.modboss.errors import CodecError, CodecInputError, listed, shown


class BitChange(NamedTuple):
    """The masks of the bits that a write sets and clears in one register."""

    set_bits: int
    clear_bits: int

    def then(self, later: BitChange | int) -> BitChange:
        """Combine this change with a later one. An integer overwrites all bits."""
        set_bits, clear_bits = later if isinstance(later, BitChange) else (later, 0xFFFF - later)
        return BitChange(
            self.set_bits & ~clear_bits | set_bits, self.clear_bits & ~set_bits | clear_bits
        )


class Part(IntegerBackedCodec[Any]):
    """A single bit as a boolean, or a range of bits as a number or enum name.

    A range is `(first, last)`, inclusive, where bit 0 is the least significant. Its value is
    multiplied by `scale` before `offset` is added. `missing` is compared with the whole integer.
    """

    name = "bit"
    _is_bit_pattern = True

    def __init__(
        self,
        bit: int | tuple[int, int],
        base: IntName | None = None,
        word_order: Endian = "big",
        byte_order: Endian = "big",
        missing: Any = None,
        enum: MappingOf[int, str] | None = None,
        unlisted: Unlisted | None = None,
        scale: Scale | None = None,
        offset: Scale | None = None,
    ) -> None:
        super().__init__(base, word_order, byte_order, missing)
        self._first_bit, last = _parse_bit_range(self.name, bit)
        self._mask = (1 << last - self._first_bit + 1) - 1
        self._names = None if enum is None else Choice(enum, unlisted=unlisted)
        self._scaled_codec: Number | None = None
        if scale is not None or offset is not None:
            if self._mask == 1 or enum is not None:
                raise ValueError("scale and offset are for a number of several bits")
            self._scaled_codec = integer(
                "uint64", scale=scale, offset=0 if offset is None else offset
            )

    def numbers(self) -> Iterable[int]:
        return [self._mask << self._first_bit]

    def bit_masks(self) -> list[int]:
        return self._to_registers(self._mask << self._first_bit)

    def shared(self) -> dict[str, list[int]]:
        """Return the names that have several numbers, and are therefore ambiguous to write."""
        return {} if self._names is None else self._names.shared()

    def labels(self) -> tuple[str, ...]:
        return () if self._names is None else self._names.labels()

    def to_number(self, value: Any, /) -> int:
        number = _unwrap_numpy(value) if self._names is None else self._names.to_number(value)
        if self._scaled_codec is not None:
            number = int.from_bytes(self._scaled_codec.to_bytes(value, 8), "big")
        return self.checked(number, self._mask) << self._first_bit

    def from_number(self, number: int, /) -> Any:
        part = number >> self._first_bit & self._mask
        if self._names is not None:
            return self._names.from_number(part)
        if self._scaled_codec is not None:
            return self._scaled_codec.from_bytes(part.to_bytes(8, "big"))
        return bool(part) if self._mask == 1 else part

    def put(self, value: Any, held: list[int]) -> list[int]:
        """Return the registers `held` with this part set to `value` and other bits unchanged."""
        # Merge whole registers, because the underlying integer may not fill them.
        encoded = self._to_registers(self.to_number(value))
        return [
            (register & ~mask) | bits
            for register, mask, bits in zip(held, self.bit_masks(), encoded, strict=True)
        ]


class Raw(Codec[Any]):
    """Registers and bits without conversion: an integer for one address, a list for several."""

    name = "raw"
    bits = True

    def encode(self, value: Any, _metadata: Metadata, /) -> Any:
        return value

    def decode(self, value: Any, _metadata: Metadata, /) -> Any:
        return value


class Boolean(Codec[bool]):
    """False and True as 0 and 1."""

    name = "boolean"
    bits = True

    def encode(self, value: Any, _metadata: Metadata, /) -> int:
        number = _unwrap_numpy(value)
        if type(number) in {bool, int} and number in {0, 1}:
            return int(number)
        raise CodecInputError(f"a boolean is encoded from True, False, 0 or 1, not {shown(value)}")

    def decode(self, value: Any, _metadata: Metadata, /) -> bool:
        if type(value) is int or is_boolean_bit(value, _metadata):
            if value == 1:
                return True
            if value == 0:
                return False
        raise CodecInputError(f"a boolean is decoded from 0 or 1, not {shown(value)}")

    def compiled(self, count: int) -> Compiled:
        return ("H", {0: False, 1: True}.__getitem__) if count == 1 else (None, None)


class Bits(Codec[list[bool]]):
    """Bits as a list of booleans.

    Coils and discrete inputs are listed in address order. The bits of each register are listed
    starting with the least significant.
    """

    name = "bits"
    bits = True

    def encode(self, value: Any, metadata: Any, /) -> list[int]:
        if not isinstance(value, list | tuple) or not all(type(bit) is bool for bit in value):
            raise CodecInputError(f"bits are encoded from a list of booleans, not {shown(value)}")
        per_address = 16 if metadata.object_type.endswith("register") else 1
        expected = per_address * metadata.address_count
        if len(value) != expected:
            text = f"got {len(value)} bits, but the mapping has {expected}"
            raise CodecError(text, "wrong_length", expected=expected, received=len(value))
        return [
            sum(bit << position for position, bit in enumerate(value[first : first + per_address]))
            for first in range(0, expected, per_address)
        ]

    def decode(self, value: Any, metadata: Any, /) -> list[bool]:
        addresses = value if isinstance(value, list) else [value]
        if not all(isinstance(number, int) for number in addresses):
            raise CodecInputError(f"bits are decoded from integers, not {shown(value)}")
        per_address = 16 if metadata.object_type.endswith("register") else 1
        return [
            bool(number >> position & 1) for number in addresses for position in range(per_address)
        ]


class BitField(IntegerBackedCodec[dict[str, int]]):
    """Several small numbers packed into one integer, decoded as a dict.

    Bits outside every part are ignored when reading and written as 0.

    Args:
        parts: Each part's bit or inclusive bit range, such as `{"running": 0, "stage": (1, 3)}`.
            Bit 0 is the least significant.
        base: The underlying integer type.
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        missing: One or more sentinel values that decode to None.

    Raises:
        ValueError: `parts` is empty or has overlapping bits, or an option is invalid.
    """

    name = "bitfield"
    _is_bit_pattern = True

    def __init__(
        self,
        parts: MappingOf[str, int | tuple[int, int]],
        base: IntName | None = None,
        word_order: Endian = "big",
        byte_order: Endian = "big",
        missing: Any = None,
    ) -> None:
        super().__init__(base, word_order, byte_order, missing)
        raw_parts: Any = parts
        if not isinstance(raw_parts, MappingOf) or not raw_parts:
            raise ValueError(f"a bit field has parts such as {{'running': 0}}, not {shown(parts)}")
        self._parts: dict[str, tuple[int, int]] = {}
        used_bits = 0
        for name, bits in raw_parts.items():
            first, last = _parse_bit_range(name, bits)
            mask = (1 << last - first + 1) - 1
            if used_bits & mask << first:
                raise ValueError(f"bits of {shown(name)} overlap another part")
            used_bits |= mask << first
            self._parts[name] = first, mask
        self._used_bits = used_bits

    def numbers(self) -> Iterable[int]:
        return [self._used_bits]

    def bit_masks(self) -> list[int]:
        return self._to_registers(self._used_bits)

    def parts(self) -> dict[str, tuple[int, int]]:
        return {
            name: (first, first + mask.bit_length() - 1)
            for name, (first, mask) in self._parts.items()
        }

    def to_number(self, value: Any, /) -> int:
        if not isinstance(value, MappingOf):
            raise CodecInputError(f"a bit field is encoded from a dict, not {shown(value)}")
        if value.keys() != self._parts.keys():
            text = f"{shown(dict(value))} must have exactly {listed([*self._parts])}"
            raise CodecError(text, "not_a_member", codec=self.name, value=value)
        number = 0
        for name, (first, mask) in self._parts.items():
            number |= self.checked(_unwrap_numpy(value[name]), mask, name) << first
        return number

    def from_number(self, number: int, /) -> dict[str, int]:
        return {name: number >> first & mask for name, (first, mask) in self._parts.items()}


def _unwrap_numpy(value: Any) -> Any:
    """Unwrap a NumPy scalar, but not an enum member, whose number may mean something else."""
    return unwrapped(value) if type(value).__module__ == "numpy" else value


def _parse_bit_range(name: str, bits: Any) -> tuple[int, int]:
    """Validate a bit or bit range and return it as an inclusive `(first, last)` pair."""
    pair = bits if isinstance(bits, tuple) else (bits, bits)
    if len(pair) == 2 and all(type(bit) is int for bit in pair):
        first, last = pair
        if 0 <= first <= last <= 63:
            return first, last
    raise ValueError(
        f"bits of {shown(name)} are {shown(bits)}; expected a bit number or (first, last), "
        "written as 1-3 in a file"
    )
