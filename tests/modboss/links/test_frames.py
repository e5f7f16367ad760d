# SPDX-License-Identifier: Apache-2.0
"""Frames compared with those of pymodbus: what one makes, the other reads."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pymodbus.framer import FramerAscii, FramerRTU, FramerSocket
from pymodbus.pdu import DecodePDU

from heliograph.modboss.links.frames import Frame, frames, response_size
from heliograph.modboss.transports import Framing

THEIRS = {"mbap": FramerSocket, "rtu": FramerRTU, "ascii": FramerAscii}
NOISE = {"mbap": b"", "rtu": b"\x00\xff\x01", "ascii": b"\x00:01\xff\r\n:03"}

units = st.integers(1, 247)
answers = st.one_of(
    st.binary(min_size=2, max_size=250).map(lambda data: bytes([3, len(data)]) + data),
    st.binary(min_size=4, max_size=4).map(lambda data: b"\x06" + data),
    st.binary(min_size=6, max_size=6).map(lambda data: b"\x16" + data),
    st.integers(1, 11).map(lambda code: bytes([0x83, code])),
    st.just(bytes.fromhex("2b0e01010000020003616263010178")),
)


@pytest.mark.medium
@pytest.mark.parametrize("framing", ["mbap", "rtu", "ascii"])
@given(unit=units, number=st.integers(0, 0xFFFF), pdu=answers)
def test_frames_match_those_of_pymodbus(
    framing: Framing, unit: int, number: int, pdu: bytes
) -> None:
    ours, theirs = frames(framing, response_size), THEIRS[framing](DecodePDU(False))
    expected = Frame(unit, number if framing == "mbap" else 0, pdu)

    made = ours.encode(unit, number, pdu)

    assert made == theirs.encode(pdu, unit, number)
    assert theirs.decode(made) == (len(made), *expected)
    assert ours.decode(made, (0, 0)) == (len(made), expected)
    noisy = NOISE[framing] + made + b"\x00"
    assert ours.decode(noisy, (unit, pdu[0] & 0x7F)) == (len(noisy) - 1, expected)


@pytest.mark.medium
@pytest.mark.parametrize("framing", ["mbap", "rtu", "ascii"])
@given(unit=units, pdu=answers, data=st.data())
def test_a_part_of_a_frame_is_none(
    framing: Framing, unit: int, pdu: bytes, data: st.DataObject
) -> None:
    made = frames(framing, response_size).encode(unit, 1, pdu)
    cut = made[: data.draw(st.integers(0, len(made) - 1))]

    assert frames(framing, response_size).decode(cut, (unit, pdu[0])) == (0, None)
