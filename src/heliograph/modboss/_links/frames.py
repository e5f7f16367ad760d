# SPDX-License-Identifier: Apache-2.0
"""Sans-I/O Modbus framing: MBAP, RTU (CRC) and ASCII (LRC) encoders and decoders.

Over TCP, TLS and UDP, a frame starts with the MBAP header, which has a transaction ID and a length.
On serial lines, RTU frames end with a CRC and ASCII frames with an LRC. The length of an RTU frame
is derived from its function code. See the MODBUS Messaging on TCP/IP Implementation Guide V1.0b,
section 3.1.3; MODBUS over Serial Line V1.02, section 2.5; and MODBUS Application Protocol V1.1b3,
section 6.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final, Protocol

from heliograph.modboss._links import function_codes as fc
lazy from heliograph.modboss._transports import Framing

_MBAP_HEADER: Final = struct.Struct(">HHHB")  # transaction ID, protocol ID (0), length, unit ID
_MAX_RTU_FRAME_BYTES: Final = 256  # older bytes that have not formed a frame are noise
WRITE_RESPONSE_BYTES: Final = {
    fc.WRITE_SINGLE_COIL: 5,
    fc.WRITE_SINGLE_REGISTER: 5,
    fc.WRITE_MULTIPLE_COILS: 5,
    fc.WRITE_MULTIPLE_REGISTERS: 5,
    fc.MASK_WRITE_REGISTER: 7,
}


class Frame:
    """A decoded frame. Serial frames have no transaction ID and use 0."""

    __slots__ = ("pdu", "transaction_id", "unit")

    def __init__(self, unit: int, transaction_id: int, pdu: bytes) -> None:
        self.unit = unit
        self.transaction_id = transaction_id
        self.pdu = pdu
        """The protocol data unit: the function code and its data."""


class Frames(Protocol):
    """The interface of a framer, which encodes and decodes frames."""

    def encode(self, unit: int, transaction_id: int, pdu: bytes) -> bytes:
        """Wrap a PDU in a frame."""

    def frame_size(self, pdu: bytes) -> int:
        """Return the length of a PDU's frame."""

    def decode(self, data: bytes, wanted: tuple[int, int] | None) -> tuple[int, Frame | None]:
        """Return the number of bytes consumed (0 if more are needed) and the first frame, if any.

        When resynchronizing after noise, only frames that match the `wanted` unit ID and function
        code are considered. None matches any frame.
        """


class Mbap:
    """Modbus/TCP framing with the MBAP header."""

    def encode(self, unit: int, transaction_id: int, pdu: bytes) -> bytes:
        """Wrap a PDU in a frame."""
        return _MBAP_HEADER.pack(transaction_id, 0, len(pdu) + 1, unit) + pdu

    def frame_size(self, pdu: bytes) -> int:
        """Return the length of a PDU's frame."""
        return _MBAP_HEADER.size + len(pdu)

    def decode(self, data: bytes, wanted: tuple[int, int] | None) -> tuple[int, Frame | None]:  # noqa: ARG002 - the header has the length
        """Decode the first frame."""
        if len(data) < 8:
            return 0, None
        transaction_id, protocol, length, unit = _MBAP_HEADER.unpack_from(data)
        end = 6 + length
        if protocol or len(data) < end:
            return 0, None
        if end == 8 and len(data) == 9:  # some devices' exception responses declare a byte too few
            end = 9
        return end, Frame(unit, transaction_id, data[7:end]) if end > 7 else None


class Rtu:
    """Modbus RTU framing.

    `size` returns the expected length of a PDU given the bytes received so far, or 0 if the
    function code is unknown.
    """

    def __init__(self, size: Callable[[bytes], int]) -> None:
        self._size = size

    def encode(self, unit: int, transaction_id: int, pdu: bytes) -> bytes:  # noqa: ARG002 - MBAP only
        """Wrap a PDU in a frame."""
        frame = bytes([unit]) + pdu
        return frame + _compute_crc(frame)

    def frame_size(self, pdu: bytes) -> int:
        """Return the length of a PDU's frame."""
        return len(pdu) + 3  # the unit ID and the CRC

    def decode(self, data: bytes, wanted: tuple[int, int] | None) -> tuple[int, Frame | None]:
        """Decode the first frame, skipping any leading noise."""
        for start in range(len(data) - 3):
            unit = data[start]
            function = data[start + 1]
            if start and wanted is not None and (unit, function & ~fc.EXCEPTION_BIT) != wanted:
                continue
            size = self._size(data[start + 1 :])
            end = start + size + 3
            if (
                size
                and end <= len(data)
                and _compute_crc(data[start : end - 2]) == data[end - 2 : end]
            ):
                return end, Frame(unit, 0, data[start + 1 : end - 2])
        return max(0, len(data) - _MAX_RTU_FRAME_BYTES), None


class Ascii:
    """Modbus ASCII framing."""

    def encode(self, unit: int, transaction_id: int, pdu: bytes) -> bytes:  # noqa: ARG002 - MBAP only
        """Wrap a PDU in a frame."""
        frame = bytes([unit]) + pdu
        return b":%s%02X\r\n" % (frame.hex().upper().encode(), -sum(frame) & 0xFF)

    def frame_size(self, pdu: bytes) -> int:
        """Return the length of a PDU's frame."""
        return 2 * (len(pdu) + 2) + 3  # hex digits with the unit ID and LRC, a colon and CRLF

    def decode(self, data: bytes, wanted: tuple[int, int] | None) -> tuple[int, Frame | None]:  # noqa: ARG002 - a colon starts each frame
        """Decode the first valid frame, skipping invalid lines."""
        consumed = 0
        while (end := data.find(b"\r\n", consumed)) >= 0:
            begin = data.rfind(b":", consumed, end)
            consumed = end + 2
            try:
                frame = bytes.fromhex(data[begin + 1 : end].decode()) if begin >= 0 else b""
            except ValueError:
                continue
            if len(frame) > 2 and not sum(frame) & 0xFF:
                return consumed, Frame(frame[0], 0, frame[1:-1])
        return consumed, None


def frames(framing: Framing, size: Callable[[bytes], int]) -> Frames:
    """Create the framer for a connection. See `Rtu` for `size`."""
    if framing == "mbap":
        return Mbap()
    return Ascii() if framing == "ascii" else Rtu(size)


def response_size(pdu: bytes) -> int:
    """Return the expected length of a partly received response PDU, or 0 for an unknown code."""
    function = pdu[0]
    if function > fc.EXCEPTION_BIT:
        return 0 if function == 0xFF else 2  # 0xFF is unit 255 after a stray byte
    if function in fc.READS or function == fc.READ_WRITE_MULTIPLE_REGISTERS:
        return 2 + pdu[1]
    if function == fc.READ_DEVICE_IDENTIFICATION:
        size = 7
        for _ in range(pdu[6] if len(pdu) > 6 else 0):
            size += 2 + (pdu[size + 1] if len(pdu) > size + 1 else 0xFF)
        return size
    return WRITE_RESPONSE_BYTES.get(function, 0)


def check_response(pdu: bytes) -> str:
    """Return what is wrong with a response PDU, or an empty string if it is well-formed."""
    size = response_size(pdu)
    if not size:
        return f"the response has unknown function code {pdu[0]}"
    if len(pdu) < size:
        return "the response is too short"
    return "the response has half a register" if pdu[0] in fc.REGISTER_READS and pdu[1] & 1 else ""


def _compute_crc(data: bytes) -> bytes:
    crc = 0xFFFF
    for byte in data:
        crc = crc >> 8 ^ _CRC_TABLE[(crc ^ byte) & 0xFF]
    return crc.to_bytes(2, "little")


def _crc_table_entry(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0xA001 if crc & 1 else 0)
    return crc


_CRC_TABLE: Final = tuple(_crc_table_entry(byte) for byte in range(256))
