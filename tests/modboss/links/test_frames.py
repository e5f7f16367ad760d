# SPDX-License-Identifier: Apache-2.0
"""Framing, compared with pymodbus in both directions."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss._links.frames import frames, response_size
from heliograph.modboss._transports import Framing
from tests.support.pymodbus_versions import decode_frame, encode_frame

NOISE = {"mbap": b"", "rtu": b"\x00\xff\x01", "ascii": b"\x00:01\xff\r\n:03"}

units = st.integers(1, 255)
response_pdus = st.one_of(
    st.binary(min_size=2, max_size=250).map(lambda data: bytes([3, len(data)]) + data),
    st.binary(min_size=4, max_size=4).map(lambda data: b"\x06" + data),
    st.binary(min_size=6, max_size=6).map(lambda data: b"\x16" + data),
    st.integers(1, 11).map(lambda code: bytes([0x83, code])),
    st.just(bytes.fromhex("2b0e01010000020003616263010178")),
)


def decode(framer, data, request):
    consumed, frame = framer.decode(data, request)
    return consumed, frame.unit, frame.transaction_id, frame.pdu


@pytest.mark.medium
@pytest.mark.parametrize("framing", ["mbap", "rtu", "ascii"])
@given(unit=units, transaction_id=st.integers(0, 0xFFFF), pdu=response_pdus)
def test_frames_match_those_of_pymodbus(
    framing: Framing, unit: int, transaction_id: int, pdu: bytes
) -> None:
    ours = frames(framing, response_size)
    expected = (unit, transaction_id if framing == "mbap" else 0, pdu)

    encoded = ours.encode(unit, transaction_id, pdu)

    assert encoded == encode_frame(framing, unit, transaction_id, pdu)
    assert decode_frame(framing, encoded) == (len(encoded), *expected)
    assert decode(ours, encoded, (0, 0)) == (len(encoded), *expected)
    noisy = NOISE[framing] + encoded + b"\x00"
    assert decode(ours, noisy, (unit, pdu[0] & 0x7F)) == (len(noisy) - 1, *expected)


@pytest.mark.medium
@pytest.mark.parametrize("framing", ["mbap", "rtu", "ascii"])
@given(unit=units, pdu=response_pdus, data=st.data())
def test_incomplete_frame_is_not_decoded(
    framing: Framing, unit: int, pdu: bytes, data: st.DataObject
) -> None:
    encoded = frames(framing, response_size).encode(unit, 1, pdu)
    truncated = encoded[: data.draw(st.integers(0, len(encoded) - 1))]

    assert frames(framing, response_size).decode(truncated, (unit, pdu[0])) == (0, None)


@pytest.mark.parametrize("pdu", ["1001cc0002", "0680020001", "034001" + "00" * 63])
def test_stray_byte_before_a_response_of_unit_255_is_skipped(pdu: str) -> None:
    framer = frames("rtu", response_size)
    response = bytes.fromhex(pdu)
    data = b"\xff" + framer.encode(255, 0, response)  # its first five bytes have a valid CRC too

    assert decode(framer, data, (255, response[0])) == (len(data), 255, 0, response)
