# SPDX-License-Identifier: Apache-2.0
"""Server-side Modbus PDUs: parses requests, and builds responses and exception responses.

See MODBUS Application Protocol V1.1b3, section 6.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from heliograph.modboss._links import function_codes as fc

COIL_ON: Final = 0xFF00
"""The value that means ON in a Write Single Coil request."""
_MAX_QUANTITY: Final = {
    fc.READ_COILS: 2000,
    fc.READ_DISCRETE_INPUTS: 2000,
    fc.READ_HOLDING_REGISTERS: 125,
    fc.READ_INPUT_REGISTERS: 125,
    fc.WRITE_MULTIPLE_COILS: 1968,
    fc.WRITE_MULTIPLE_REGISTERS: 123,
}
"""The maximum quantity of values per request, by function code."""


class ParsedRequest(NamedTuple):
    """A parsed request."""

    address: int = 0
    size: int = 0
    """The number of addresses."""
    values: Sequence[int] | None = None
    """The values to write, or the AND and OR masks of a mask write."""
    read: range | None = None
    """The addresses to read in a Read/Write Multiple Registers request."""


def parse(pdu: bytes) -> ParsedRequest:
    """Parse a request PDU that reads or writes registers or bits.

    Raises:
        ValueError: The PDU is truncated or inconsistent.
    """
    try:
        return _parse(pdu)
    except struct.error, IndexError:
        raise ValueError("the request is truncated") from None


def _parse(pdu: bytes) -> ParsedRequest:
    function = pdu[0]
    address, word = struct.unpack_from(">HH", pdu, 1)
    if function == fc.READ_WRITE_MULTIPLE_REGISTERS:
        write_address, count = struct.unpack_from(">HH", pdu, 5)
        if not (0 < word <= 125 and 0 < count <= 121):
            raise ValueError
        return ParsedRequest(
            write_address, count, _unpack_registers(pdu, 9, count), range(address, address + word)
        )
    if function == fc.MASK_WRITE_REGISTER:
        return ParsedRequest(address, 1, struct.unpack_from(">HH", pdu, 3))
    if function == fc.WRITE_SINGLE_COIL:
        if word not in {0, COIL_ON}:
            raise ValueError
        return ParsedRequest(address, 1, [int(word == COIL_ON)])
    if function == fc.WRITE_SINGLE_REGISTER:
        return ParsedRequest(address, 1, [word])
    if not 0 < word <= _MAX_QUANTITY[function]:
        raise ValueError
    if function == fc.WRITE_MULTIPLE_REGISTERS:
        return ParsedRequest(address, word, _unpack_registers(pdu, 5, word))
    if function == fc.WRITE_MULTIPLE_COILS:
        size = (word + 7) // 8
        if pdu[5] != size or len(pdu) != 6 + size:
            raise ValueError
        bits = int.from_bytes(pdu[6:], "little")
        return ParsedRequest(address, word, [bits >> index & 1 for index in range(word)])
    return ParsedRequest(address, word)


def _unpack_registers(pdu: bytes, offset: int, count: int) -> tuple[int, ...]:
    if pdu[offset] != 2 * count or len(pdu) != offset + 1 + 2 * count:
        raise ValueError
    return struct.unpack_from(f">{count}H", pdu, offset + 1)


def read_response(function: int, values: Sequence[int]) -> bytes:
    """Build the response PDU for a read that returned these registers or bits."""
    if function not in fc.BIT_READS:
        return struct.pack(f">BB{len(values)}H", function, 2 * len(values), *values)
    size = (len(values) + 7) // 8
    bits = sum(bit << index for index, bit in enumerate(values))
    return bytes([function, size]) + bits.to_bytes(size, "little")


def exception_response(pdu: bytes, code: int) -> bytes:
    """Build the exception response to a request."""
    return bytes([pdu[0] | fc.EXCEPTION_BIT, code])
