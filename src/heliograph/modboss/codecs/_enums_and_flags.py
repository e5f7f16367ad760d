# SPDX-License-Identifier: Apache-2.0
"""Codecs for enums and flags, which map integers and bits to names."""

import enum
import struct
from abc import abstractmethod
from collections.abc import Iterable
from collections.abc import Mapping as MappingOf
from copy import copy
from typing import Any, ClassVar, Literal

from heliograph.modboss.codecs._base import Codec, Compiled, Endian, RegisterCodec
from heliograph.modboss.codecs._numbers import IntName, Number, integer
from heliograph.modboss.errors import CodecError, CodecInputError, listed, shown

type Unlisted = Literal["number"]
"""With `"number"`, an enum value that has no name decodes to its integer."""


_UNSIGNED: dict[int, IntName] = {1: "uint16", 2: "uint32", 4: "uint64"}


class IntegerBackedCodec[T](RegisterCodec[T]):
    """Base class of the codecs that reinterpret an integer of one, two or four registers.

    Args:
        base: The underlying integer type. Defaults to the unsigned type of the mapping's size.
        missing: One or more sentinel values that decode to None.
    """

    _is_bit_pattern: ClassVar[bool] = False
    """Whether the integer is a set of bits, in which a sign bit is like any other."""

    def __init__(
        self,
        base: IntName | None = None,
        word_order: Endian = "big",
        byte_order: Endian = "big",
        missing: Any = None,
    ) -> None:
        self._order: tuple[Endian, Endian] = word_order, byte_order
        self._missing = missing
        # Without a base, `missing` is validated in `fitted`, once the size is known.
        checked = missing if base is not None else None
        self._base = integer(base or "uint16", word_order, byte_order, missing=checked)
        if self._is_bit_pattern and self._base.name.startswith("int"):
            self._base = _unsigned_equivalent(self._base, missing)
        self.registers: int | None = self._base.registers if base is not None else None

    @abstractmethod
    def to_number(self, value: T, /) -> int:
        """Encode into an integer."""

    @abstractmethod
    def from_number(self, number: int, /) -> T:
        """Decode an integer."""

    @abstractmethod
    def numbers(self) -> Iterable[int]:
        """Return the integers that the underlying type must be able to represent."""

    def fitted(self, count: int) -> Codec[T]:
        if self.registers is None:
            if count not in _UNSIGNED:
                raise ValueError(f"{self.name} takes 1, 2 or 4 registers, not {count}")
            resized = copy(self)
            resized._base = integer(_UNSIGNED[count], *self._order, missing=self._missing)
        else:
            resized = self
            super().fitted(count)
        plain = resized.plain(count)
        for number in self.numbers():
            try:
                plain.to_bytes(number, 2 * count)
            except CodecError:
                text = f"{self.name} has {number}, which {resized._base.name} cannot hold"
                raise ValueError(text) from None
        return resized

    def plain(self, count: int) -> Number:
        """Return the codec of the underlying integer, without the `missing` sentinels."""
        name = _UNSIGNED[count] if self.registers is None else self._base.name
        return integer(name, *self._order)  # type: ignore[arg-type]  # the name is an IntName

    def bit_masks(self) -> list[int]:
        """Return the bits of each register that hold the value."""
        return self._base.bit_masks()

    def _to_registers(self, number: int) -> list[int]:
        """Convert an integer to registers, even if it is a `missing` sentinel."""
        count = self._base.registers or 1
        return list(struct.unpack(f">{count}H", self.plain(count).to_bytes(number, 2 * count)))

    def labels(self) -> tuple[str, ...]:
        """Return the names of the states or bits, if they have any."""
        return ()

    def parts(self) -> dict[str, tuple[int, int]]:
        """Return the inclusive bit range of each named part, if the value has parts."""
        return {}

    def part(self, name: str) -> dict[str, Any] | None:
        """Return the mapping options that select only the named part, or None if it is unknown."""
        bits = self.parts().get(name)
        if bits is None:
            return None
        word_order, byte_order = self._order
        options: dict[str, Any] = {
            "codec": self._base.name,
            "bit": bits[0] if bits[0] == bits[1] else bits,
            "word_order": word_order,
            "byte_order": byte_order,
        }
        if self._base.sentinels:
            options["missing"] = self._base.sentinels
        return options

    def to_bytes(self, value: T, size: int, /) -> bytes:
        absent = value is None and self._missing is not None
        return self._base.to_bytes(None if absent else self.to_number(value), size)

    def from_bytes(self, data: bytes, /) -> T:
        return self._from_optional_number(self._base.from_bytes(data))

    def compiled(self, count: int) -> Compiled:
        code, finish = self._base.compiled(count)
        if finish is None:
            return code, self.from_number
        return code, lambda number: self._from_optional_number(finish(number))

    def checked(self, part: Any, most: int, name: str = "it") -> int:
        """Return `part` after checking that it is an integer from 0 to `most`."""
        if not isinstance(part, int) or not 0 <= part <= most:
            text = f"{name} is {shown(part)}, which is not an integer from 0 to {most}"
            raise CodecError(text, "out_of_range", codec=self.name, value=part)
        return part

    def _from_optional_number(self, number: int | None) -> T:
        if number is None:
            return None  # type: ignore[return-value]  # only if `missing` is set
        return self.from_number(number)


class Enumeration[E: enum.Enum](IntegerBackedCodec[E]):
    """A member of an `enum.Enum` with integer values, or a combination of `enum.Flag` members.

    Args:
        members: The enum class.
        base: The underlying integer type.
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        missing: One or more sentinel values that decode to None.
        unlisted: With `"number"`, an unknown value decodes to its integer instead of failing.

    Raises:
        ValueError: The enum is empty or has non-integer values, or an option is invalid.
    """

    def __init__(
        self,
        members: type[E],
        base: IntName | None = None,
        word_order: Endian = "big",
        byte_order: Endian = "big",
        missing: Any = None,
        unlisted: Unlisted | None = None,
    ) -> None:
        super().__init__(base, word_order, byte_order, missing)
        self._unlisted = _validate_unlisted(unlisted)
        self.name: str = members.__name__
        self._members = members
        values = [member.value for member in members.__members__.values()]
        if not values or not all(type(value) is int for value in values):
            raise ValueError(f"{self.name} must have members, and integers as their values")
        self._numbers = values
        self._by_number: dict[int, E] = (
            {} if issubclass(members, enum.Flag) else {member.value: member for member in members}
        )

    def numbers(self) -> Iterable[int]:
        return self._numbers

    def labels(self) -> tuple[str, ...]:
        return tuple([member.name for member in self._members])

    def member(self, name: str) -> E:
        """Return the member with one of the names in `labels`."""
        return self._members[name]

    def parts(self) -> dict[str, tuple[int, int]]:
        if not issubclass(self._members, enum.Flag):
            return {}
        bits = [(str(member.name), member.value.bit_length() - 1) for member in self._members]
        return {name: (bit, bit) for name, bit in bits}

    def to_number(self, value: Any, /) -> int:
        if self._unlisted and type(value) is int:
            return value
        if not isinstance(value, self._members):
            text = f"{shown(value)} is not a member of {self.name}"
            raise CodecError(text, "not_a_member", codec=self.name, value=value)
        number: int = value.value
        return number

    def from_number(self, number: int, /) -> E:
        member = self._by_number.get(number)
        if member is not None:
            return member
        try:
            return self._members(number)
        except ValueError:
            if self._unlisted:
                return number  # type: ignore[return-value]  # only if `unlisted` is set
            raise _not_a_member_error(self.name, number, self._numbers) from None


class _Named[T](IntegerBackedCodec[T]):
    """Base class of the codecs that name states or bits. Names need not be unique."""

    _names: dict[int, str]

    def labels(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(self._names.values()))

    def shared(self) -> dict[str, list[int]]:
        """Return the names that have several numbers, and are therefore ambiguous to write."""
        numbers: dict[str, list[int]] = {}
        for number, name in self._names.items():
            numbers.setdefault(name, []).append(number)
        return {name: candidates for name, candidates in numbers.items() if len(candidates) > 1}


class Choice(_Named[str]):
    """An enum defined by a dict instead of a class, which decodes to a name.

    As in some device manuals, several numbers may share a name. The first of them is used for
    encoding, and schemas only accept such a codec for read-only mappings.

    Args:
        names: The name of each number, such as `{0: "off", 1: "auto"}`.
        base: The underlying integer type.
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        missing: One or more sentinel values that decode to None.
        unlisted: With `"number"`, an unknown value decodes to its integer instead of failing.

    Raises:
        ValueError: `names` is empty, or an option is invalid.
    """

    name = "enum"

    def __init__(
        self,
        names: MappingOf[int, str],
        base: IntName | None = None,
        word_order: Endian = "big",
        byte_order: Endian = "big",
        missing: Any = None,
        unlisted: Unlisted | None = None,
    ) -> None:
        super().__init__(base, word_order, byte_order, missing)
        self._unlisted = _validate_unlisted(unlisted)
        self._names = _validate_names("enum", names)
        self._by_name = _first_number_by_name(names)

    def numbers(self) -> Iterable[int]:
        return self._names

    def to_number(self, value: Any, /) -> int:
        number = self._by_name.get(value) if isinstance(value, str) else None
        if self._unlisted and type(value) is int:
            return value
        if number is None:
            text = f"{shown(value)} is not one of {listed([*self._by_name])}"
            raise CodecError(text, "not_a_member", codec=self.name, value=value)
        return number

    def from_number(self, number: int, /) -> str:
        try:
            return self._names[number]
        except KeyError:
            if self._unlisted:
                return number  # type: ignore[return-value]  # only if `unlisted` is set
            raise _not_a_member_error(self.name, number, self._names) from None


class NamedFlags(_Named[frozenset[str]]):
    """Flags defined by a dict instead of a class, which decode to the names of the set bits.

    An unnamed bit is reported by its number, as in `bit7`, so that no information is lost. Several
    bits may share a name. The first of them is used for encoding, and schemas only accept such a
    codec for read-only mappings.

    Args:
        names: The name of each bit, such as `{0: "alarm", 15: "running"}`. Bit 0 is the least
            significant.
        base: The underlying integer type.
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.
        missing: One or more sentinel values that decode to None.

    Raises:
        ValueError: `names` is empty, or an option is invalid.
    """

    name = "flags"
    _is_bit_pattern = True

    def __init__(
        self,
        names: MappingOf[int, str],
        base: IntName | None = None,
        word_order: Endian = "big",
        byte_order: Endian = "big",
        missing: Any = None,
    ) -> None:
        super().__init__(base, word_order, byte_order, missing)
        self._names = _validate_names("flags", names)
        if any(bit < 0 or bit > 63 for bit in self._names):
            raise ValueError(f"flags have bits from 0 to 63, not {sorted(self._names)}")
        self._bits = {f"bit{bit}": bit for bit in range(64) if bit not in names}
        self._bits |= _first_number_by_name(names)

    def numbers(self) -> Iterable[int]:
        return [1 << bit for bit in self._names]

    def parts(self) -> dict[str, tuple[int, int]]:
        return {name: (bit, bit) for name, bit in self._bits.items()}

    def to_number(self, value: Any, /) -> int:
        if isinstance(value, str) or not isinstance(value, Iterable):
            raise CodecInputError(f"flags are encoded from a set of names, not {shown(value)}")
        number = 0
        for name in value:
            bit = self._bits.get(name)
            if bit is None:
                text = f"{shown(name)} is not one of {listed([*self._names.values()])}"
                raise CodecError(text, "not_a_member", codec=self.name, value=name)
            number |= 1 << bit
        return number

    def from_number(self, number: int, /) -> frozenset[str]:
        names = self._names
        set_names = []
        while number:
            lowest = number & -number
            bit = lowest.bit_length() - 1
            set_names.append(names.get(bit) or f"bit{bit}")
            number ^= lowest
        return frozenset(set_names)


def _unsigned_equivalent(signed: Number, missing: Any) -> Number:
    """Return the unsigned codec that has the same width, order and sentinel bit patterns."""
    name: Any = f"u{signed.name}"
    modulus = 1 << int(signed.name.removeprefix("int"))
    sentinels = missing if isinstance(missing, list | tuple) else [missing]
    patterns = [sentinel % modulus for sentinel in sentinels if sentinel is not None]
    return integer(name, signed.order.word_order, signed.order.byte_order, missing=patterns)


def _validate_unlisted(unlisted: Any) -> bool:
    if unlisted in (None, "number"):
        return unlisted is not None
    raise ValueError(f"unlisted is {shown(unlisted)}; use 'number', or omit it")


def _validate_names(label: str, names: Any) -> dict[int, str]:
    if not isinstance(names, MappingOf) or not names:
        raise ValueError(f"{label} has names by number, such as {{0: 'off'}}, not {shown(names)}")
    for number, name in names.items():
        if type(number) is not int or not isinstance(name, str) or not name:
            raise ValueError(
                f"{label} has {shown(number)}: {shown(name)}; expected an integer and a name"
            )
    return dict(names)


def _first_number_by_name(names: MappingOf[int, str]) -> dict[str, int]:
    numbers: dict[str, int] = {}
    for number, name in names.items():
        numbers.setdefault(name, number)
    return numbers


def _not_a_member_error(name: str, number: int, numbers: Iterable[int]) -> CodecError:
    text = f"{number} is not a member of {name}, which has {listed([*numbers])}"
    return CodecError(text, "not_a_member", codec=name, value=number)
