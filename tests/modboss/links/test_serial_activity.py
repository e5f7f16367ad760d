# SPDX-License-Identifier: Apache-2.0
"""No request is sent on a serial port while a unit is transmitting."""

import asyncio
import time
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from heliograph.modboss import CorruptReplyError, Link, ReplyTimeoutError
from tests.modboss.links.support import DROP, FakeBusDevice
from tests.support.virtual_time import virtual_time

HOLDING = "holding_register"
BAUDRATE = 2400
CHARACTER_S = 10 / BAUDRATE
TIMEOUT_S = 0.5


class SlowSerialDevice(FakeBusDevice):
    """Takes as long as the baud rate requires to receive and to transmit.

    Attributes:
        suffix: Bytes that follow each response.
        collisions: The number of requests that were sent while it was transmitting.
    """

    def __init__(self, route, *delays, chunk_size=1):
        super().__init__(route, *delays)
        self.suffix = b""
        self.collisions = 0
        self._chunk_size = chunk_size
        self._busy_until = 0.0

    @asynccontextmanager
    async def open_link(self):
        async with self.serve(TIMEOUT_S) as transport:
            self._write = self._send
            self._send = self.transmit
            async with Link(replace(transport, baudrate=BAUDRATE)) as link:
                await link.connect()
                yield link
            self._write = lambda _: None

    def transmit(self, frame):
        frame += self.suffix
        for start in range(0, len(frame), self._chunk_size):
            chunk = frame[start : start + self._chunk_size]
            delay_s = (start + len(chunk)) * CHARACTER_S
            asyncio.get_running_loop().call_later(delay_s, lambda data=chunk: self._write(data))
        self._busy_until = time.monotonic() + len(frame) * CHARACTER_S

    def _receive(self, data):
        required_gap_s = 3.4 * CHARACTER_S if self.framing == "rtu" else -0.001
        if time.monotonic() < self._busy_until + required_gap_s:
            self.collisions += 1
        asyncio.get_running_loop().call_later(len(data) * CHARACTER_S, super()._receive, data)


@pytest.mark.parametrize("route", ["rtu", "ascii"])
@pytest.mark.parametrize("chunk_size", [1, 14])
@virtual_time
async def test_response_that_starts_in_time_may_outlast_the_timeout(route, chunk_size):
    device = SlowSerialDevice(route, 0.4, chunk_size=chunk_size)
    async with device.open_link() as link:
        values = await asyncio.gather(
            link.unit(1).read(HOLDING, 0, 125), link.unit(2).read(HOLDING, 7, 1)
        )
    assert values == [list(range(125)), [7]]
    assert not device.collisions


@pytest.mark.medium
@pytest.mark.parametrize("route", ["rtu", "ascii"])
@pytest.mark.parametrize(("unit_id", "pause_s"), [(2, 0.2), (1, 0.2), (1, 0)])
@virtual_time
async def test_request_waits_for_the_end_of_a_late_response(route, unit_id, pause_s):
    device = SlowSerialDevice(route, 0, TIMEOUT_S + 0.1)
    async with device.open_link() as link:
        await link.unit(1).read(HOLDING, 0, 1)
        with pytest.raises(ReplyTimeoutError):
            await link.unit(1).read(HOLDING, 0, 80)
        await asyncio.sleep(pause_s)
        assert await link.unit(unit_id).read(HOLDING, 7, 1) == [7]
    assert not device.collisions


@virtual_time
async def test_timeout_starts_once_the_request_is_transmitted():
    device = SlowSerialDevice("rtu", 0.4)
    async with device.open_link() as link:
        await link.unit(1).write(HOLDING, 0, [5] * 100)
        assert await link.unit(1).read(HOLDING, 99, 1) == [5]


@pytest.mark.medium
@virtual_time
async def test_endless_noise_delays_a_request_by_at_most_two_frames():
    device = SlowSerialDevice("rtu", 0, 60, chunk_size=2)
    async with device.open_link() as link:
        await link.unit(1).read(HOLDING, 0, 1)
        await asyncio.sleep(0.1)
        device.transmit(b"\x55" * 900)
        await asyncio.sleep(0.1)
        started_at = time.monotonic()
        with pytest.raises(CorruptReplyError):
            await link.unit(1).read(HOLDING, 0, 1)
        assert time.monotonic() - started_at < TIMEOUT_S + 2 * 256 * CHARACTER_S + 0.3


@pytest.mark.parametrize(("stray_byte", "has_dead_unit"), [(b"\x00", True), (b"\x55", False)])
@virtual_time
async def test_stray_byte_after_each_response_only_adds_its_own_time(stray_byte, has_dead_unit):
    device = SlowSerialDevice("rtu")
    device.suffix = stray_byte
    async with device.open_link() as link:
        if has_dead_unit:
            device.delays = [DROP]
            with pytest.raises(ReplyTimeoutError):
                await link.unit(2).read(HOLDING, 0, 1)
        for address in range(3):
            assert await link.unit(1).read(HOLDING, address, 1) == [address]
    interval_s = device.requests[-1].received_at - device.requests[-2].received_at
    assert interval_s == pytest.approx((8 + 7 + 1 + 3.5) * CHARACTER_S, rel=0.01)
