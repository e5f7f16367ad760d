# SPDX-License-Identifier: Apache-2.0
"""The framers and messages of pymodbus, whose names and arguments changed in 3.17."""

from __future__ import annotations

import pymodbus.pdu
import pytest
from pymodbus.framer import FramerAscii, FramerRTU, FramerSocket

_FRAMERS = {"mbap": FramerSocket, "rtu": FramerRTU, "ascii": FramerAscii}
BEFORE_3_17 = hasattr(pymodbus.pdu, "DecodePDU")


def hide_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the attribute `retries` from responses, as before 3.10 and since 3.17."""
    if BEFORE_3_17:
        write_only = property(fset=lambda *_: None)
        monkeypatch.setattr(pymodbus.pdu.ModbusPDU, "retries", write_only, raising=False)
        monkeypatch.setattr(pymodbus.pdu.ModbusPDU, "__str__", object.__str__)  # it reads them


def encode_frame(framing: str, unit: int, transaction_id: int, pdu: bytes) -> bytes:
    """Return the frame that pymodbus builds around a PDU."""
    if BEFORE_3_17:
        return _FRAMERS[framing](pymodbus.pdu.DecodePDU(False)).encode(pdu, unit, transaction_id)
    return _FRAMERS[framing](False, None).intern_encode(bytes([unit]) + pdu, transaction_id)


def decode_frame(framing: str, frame: bytes) -> tuple[int, int, int, bytes]:
    """Return the length, unit ID, transaction ID and PDU that pymodbus finds in a response."""
    if BEFORE_3_17:
        return _FRAMERS[framing](pymodbus.pdu.DecodePDU(False)).decode(frame)
    length, unit, transaction_id, unit_and_pdu = _FRAMERS[framing](False, None).intern_decode(frame)
    return length, unit, transaction_id, unit_and_pdu[1:]


def build_register_write(address: int, value: int) -> object:
    """Return a request that writes one register of unit 1."""
    if BEFORE_3_17:
        request_class = pymodbus.pdu.register_message.WriteSingleRegisterRequest
        return request_class(dev_id=1, address=address, registers=[value])
    request_class = pymodbus.pdu.data_message.PDUwriteSingleRegister
    return request_class(True, dev_id=1, address=address, count=1, registers=[value])
