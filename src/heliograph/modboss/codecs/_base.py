# SPDX-License-Identifier: Apache-2.0
"""The codec base classes, and word order and byte order (endianness) handling."""

import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import (
    Any,
    Final,
    Literal,
    NamedTuple,
    TypeAlias,
    get_args,
)

from heliograph._util.public_classes import set_module
from heliograph._util.scalars import unwrapped
from heliograph.modboss._object_types import BITS, ObjectType
from heliograph.modboss.errors import CodecInputError, shown

Endian: TypeAlias = Literal["big", "little"]
"""Whether the most significant (`big`) or least significant (`little`) part comes first."""

type Compiled = tuple[str | None, Callable[[Any], Any] | None]
"""A `struct` format code for big-endian registers, and a function to post-process its result."""

type Encoder = Callable[[Any, Mapping[str, Any]], list[Any]]
"""Converts a value, given the operation's context, to what is written to each of its addresses."""

_ENDIANS: Final = get_args(Endian)


@set_module("heliograph.modboss")
class Metadata(NamedTuple):
    """Information about the mapping, passed to codec functions that accept a second argument."""

    name: str
    """Name of the mapping."""
    object_type: ObjectType
    """The mapping's object type."""
    address_count: int
    """The mapping's number of registers or bits."""
    context: Mapping[str, Any]
    """The `context` that the caller passed to the operation."""


def is_boolean_bit(value: object, metadata: Metadata) -> bool:
    """Return whether `value` is a coil or discrete input as a `bool`, as pymodbus returns them."""
    return type(value) is bool and metadata.object_type in BITS


def unwrap_integer(value: Any) -> Any:
    """Convert a NumPy integer, whose arithmetic overflows, to `int`. Leave other values alone."""
    if type(value).__module__ == "numpy" and type(number := unwrapped(value)) is int:
        return number
    return value


@set_module("heliograph.modboss.codecs")
class Codec[T](ABC):
    """Base class of the built-in codecs.

    A custom codec can be any object with `encode` and `decode` methods. If it derives from this
    class, it must also set `name`:

        class Halves(Codec[float]):
            name = "halves"
            registers = 1

            def encode(self, value, metadata):
                return round(value * 2)

            def decode(self, value, metadata):
                return value / 2

        level = holding_register(0, Halves())

    Attributes:
        name: The codec's name in schemas and error messages.
        registers: The number of registers per value, or None if the mapping determines it.
        bits: Whether the codec can be used for coils and discrete inputs.
    """

    name: str
    registers: int | None = None
    bits: bool = False

    @abstractmethod
    def encode(self, value: T, metadata: Metadata, /) -> Any:
        """Encode a value into one register or bit, or a list of them.

        Raises:
            CodecError: The encoding cannot represent the value.
            CodecInputError: The value has the wrong type.
        """

    @abstractmethod
    def decode(self, value: Any, metadata: Metadata, /) -> T:
        """Decode one register or bit, or a list of them.

        Raises:
            CodecError: The registers or bits are not valid in this encoding.
            CodecInputError: The input does not consist of registers or bits.
        """

    def fitted(self, count: int) -> Codec[T]:  # noqa: ARG002 - used by subclasses
        """Return this codec specialized for a mapping of `count` addresses, by default itself.

        Raises:
            ValueError: The codec does not support this count. The message lists the valid ones.
        """
        return self

    def compiled(self, count: int) -> Compiled:  # noqa: ARG002 - used by subclasses
        """Return how to decode `count` registers with `struct`, or `(None, None)` if impossible."""
        return None, None

    def __repr__(self) -> str:
        return f"<codec {self.name}>"


@set_module("heliograph.modboss.codecs")
class RegisterCodec[T](Codec[T]):
    """A codec that treats its registers as a byte string, with each register's high byte first."""

    @abstractmethod
    def to_bytes(self, value: T, size: int, /) -> bytes:
        """Encode a value into `size` bytes.

        Raises:
            CodecError: The encoding cannot represent the value.
        """

    @abstractmethod
    def from_bytes(self, data: bytes, /) -> T:
        """Decode the bytes of all registers of the mapping.

        Raises:
            CodecError: The bytes are not valid in this encoding.
        """

    def encode(self, value: T, metadata: Metadata, /) -> list[int]:
        count = metadata.address_count
        return list(struct.unpack(f">{count}H", self.to_bytes(value, 2 * count)))

    def decode(self, value: Any, _metadata: Metadata, /) -> T:
        registers = value if isinstance(value, list) else [value]
        try:
            data = struct.pack(f">{len(registers)}H", *registers)
        except struct.error:
            raise CodecInputError(f"{shown(value)} does not consist of 16-bit registers") from None
        return self.from_bytes(data)

    def fitted(self, count: int) -> Codec[T]:
        if self.registers is not None and count != self.registers:
            noun = "register" if self.registers == 1 else "registers"
            raise ValueError(f"{self.name} takes {self.registers} {noun}, not {count}")
        return self

    def compiled(self, count: int) -> Compiled:
        return f"{2 * count}s", self.from_bytes


class Order:
    """The word order of a value and the byte order in each register. Most devices use `big`."""

    __slots__ = ("big", "byte_order", "word_order")

    def __init__(self, word_order: Endian = "big", byte_order: Endian = "big") -> None:
        for option, order in (("word_order", word_order), ("byte_order", byte_order)):
            if order not in _ENDIANS:
                raise ValueError(f"{option} is {shown(order)}; it must be 'big' or 'little'")
        self.word_order: Endian = word_order
        self.byte_order: Endian = byte_order
        self.big: bool = word_order == byte_order == "big"

    def __call__(self, data: bytes) -> bytes:
        """Convert bytes from the device's order to big-endian, or back."""
        if self.big:
            return data
        # Reversing all bytes reverses both the word order and the byte order.
        if self.word_order == self.byte_order:
            return data[::-1]
        swapped = bytearray(len(data))
        swapped[::2], swapped[1::2] = data[1::2], data[::2]
        return bytes(swapped) if self.word_order == "big" else bytes(swapped[::-1])
