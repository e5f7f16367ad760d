# SPDX-License-Identifier: Apache-2.0
"""Split a protobuf message into its fields.

The exporter rarely reads a message, and only needs a few of its fields. protobuf's generated
classes are slow to import, and every application would have to load them during setup.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

_VARINT_WIRE_TYPE: Final = 0
_LENGTH_DELIMITED_WIRE_TYPE: Final = 2
_FIXED_SIZES: Final = {1: 8, 5: 4}
"""The number of bytes in a value, by wire type."""
_MAX_VARINT_BYTES: Final = 10


class Field(NamedTuple):
    """One occurrence of a field in a message."""

    number: int
    value: int | bytes
    """An integer, or the content of a string or of an embedded message."""
    encoded: bytes
    """The whole field, including its tag."""


def read_fields(message: bytes) -> Iterator[Field]:
    """Yield a message's fields in order.

    Raises:
        ValueError: The message is malformed.
    """
    end = 0
    while (start := end) < len(message):
        tag, offset = _read_varint(message, start)
        number, wire_type = divmod(tag, 8)
        value: int | bytes
        if wire_type == _VARINT_WIRE_TYPE:
            value, end = _read_varint(message, offset)
        elif wire_type == _LENGTH_DELIMITED_WIRE_TYPE:
            size, offset = _read_varint(message, offset)
            end = offset + size
            value = message[offset:end]
        elif wire_type in _FIXED_SIZES:
            end = offset + _FIXED_SIZES[wire_type]
            value = int.from_bytes(message[offset:end], "little")
        else:
            raise ValueError(f"invalid wire type {wire_type}")
        if number == 0 or end > len(message):
            raise ValueError(f"invalid field at offset {start}")
        yield Field(number, value, message[start:end])


def _read_varint(message: bytes, offset: int) -> tuple[int, int]:
    """Return the varint at an offset, and the offset after it."""
    value = 0
    for index, byte in enumerate(message[offset : offset + _MAX_VARINT_BYTES]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, offset + index + 1
    raise ValueError(f"invalid varint at offset {offset}")
