# SPDX-License-Identifier: Apache-2.0
"""Devices with manners of their own: when they take a connection, and how long they keep it."""

from __future__ import annotations

import asyncio
import itertools
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    Device,
    Link,
    LinkError,
    LinkLostError,
    Polling,
    ReplyTimeoutError,
    RtuOverTcp,
    Schema,
    Serial,
    Tcp,
    Tls,
    Udp,
    UnreachableError,
    holding_register,
)
from heliograph.modboss.virtual import (
    Close,
    Delay,
    Early,
    Fault,
    VirtualDevice,
    VirtualServer,
    WrongTransaction,
)
from heliograph.testing import capture
from tests.modboss.links.support import FakeBusDevice
from tests.modboss.support import stream_server
from tests.support.modbus import ScriptedDevice
from tests.support.virtual_time import real_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


class Inverter(Schema):
    power = holding_register(1, "uint16")
    energy = holding_register(5, "uint16")
    hours = holding_register(9, "uint16")


VALUES = {"power": 1, "energy": 5, "hours": 9}


class Dongle:
    """A device whose holding register N holds N.

    Args:
        answers: After so many it closes the connection.
        needs: Seconds that it needs after connecting; asked before, it closes the connection.
        alone: Whether it takes one connection at a time, and closes any other.
    """

    def __init__(self, *, answers: int = 9999, needs: float = 0.0, alone: bool = False) -> None:
        self.answers, self.needs, self.alone = answers, needs, alone
        self.connections = self.open = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        self.connections += 1
        if self.alone and self.open:
            return
        self.open += 1
        ready = loop.time() + self.needs
        try:
            for _ in range(self.answers):
                request = await reader.readexactly(12)
                if loop.time() < ready:
                    return
                address, count = struct.unpack(">HH", request[8:])
                values = range(address, address + count)
                writer.write(
                    request[:4]
                    + struct.pack(f">HBBB{count}H", 3 + 2 * count, 1, 3, 2 * count, *values)
                )
            await asyncio.sleep(0.01)  # so that the next request is under way when it closes
        except asyncio.IncompleteReadError:
            pass
        finally:
            self.open -= 1


@asynccontextmanager
async def dongle(**manners: Any) -> AsyncIterator[tuple[Dongle, Tcp]]:
    device = Dongle(**manners)
    async with stream_server(device.serve) as port:
        yield device, Tcp("127.0.0.1", port)


# -- One that closes the connection after each answer ----------------------------------------------


@virtual_time
async def test_a_device_that_closes_after_each_answer_is_found_out() -> None:
    async with dongle(answers=1) as (device, transport), AsyncDevice(Inverter, transport) as found:
        for _ in range(5):
            assert await found.read() == VALUES
        assert not found.link.connected
    # Each request of the last reads had a connection of its own, and none was lost.
    assert device.connections <= 15 + 2


@virtual_time
async def test_polling_reads_a_device_that_closes_after_each_answer() -> None:
    async with dongle(answers=1) as (_, transport), AsyncDevice(Inverter, transport) as device:
        polling = Polling(max_backoff=0)
        group = polling.add(device, every=0.05)
        async with polling:
            async for update in polling.updates():
                if update.failure is None:
                    break
    assert group.values == VALUES


@virtual_time
async def test_close_after_0_loses_no_request_to_such_a_device() -> None:
    with capture("modboss.link.disconnected") as events:
        async with (
            dongle(answers=1) as (_, transport),
            AsyncDevice(Inverter, transport, retry=None, close_after=0) as device,
        ):
            for _ in range(3):
                assert await device.read() == VALUES
    assert {event.metadata["end"] for event in events} == {"closed"}


# -- One that needs a while after connecting -------------------------------------------------------


@pytest.mark.parametrize("option", ["connect_delay", "message_spacing"])
@virtual_time
async def test_a_device_gets_the_time_it_needs_after_connecting(option: str) -> None:
    async with dongle(needs=0.1) as (device, transport):
        options: dict[str, Any] = {option: 0.6}
        async with AsyncDevice(Inverter, transport, retry=None, **options) as found:
            assert await found.read("power") == 1
    assert device.connections == 1


@virtual_time
async def test_connect_delay_is_detected() -> None:
    async with (
        dongle(needs=1.0) as (device, transport),
        AsyncDevice(Inverter, transport) as found,
    ):
        assert await found.read() == VALUES
        await found.link.disconnect()
        assert await found.read() == VALUES
    assert device.connections == 4, "the third one was without the pause, to find out if it helps"


@virtual_time
async def test_a_device_that_closes_the_connection_meanwhile_is_unreachable() -> None:
    async with (
        dongle(answers=0) as (_, transport),
        Link(transport, connect_delay=30) as link,
    ):
        with pytest.raises(UnreachableError, match="does it accept only one connection"):
            await link.connect()


# -- One that others want to reach too -------------------------------------------------------------


@pytest.mark.parametrize("close_after", [0, 0.05])
@virtual_time
async def test_a_device_is_released_for_others(close_after: float) -> None:
    async with (
        dongle(alone=True) as (_, transport),
        AsyncDevice(Inverter, transport, close_after=close_after) as one,
        AsyncDevice(Inverter, transport, retry=None, close_after=close_after) as other,
    ):
        assert await one.read() == VALUES
        await asyncio.sleep(close_after + 0.001)
        assert await other.read("power") == 1


@virtual_time
async def test_a_connection_in_use_is_not_closed() -> None:
    with capture("modboss.link.connected") as events:
        async with (
            dongle() as (_, transport),
            Link(transport, close_after=0.2) as link,
        ):
            for _ in range(10):
                assert await link.unit().read("holding_register", 1, 1) == [1]
                await asyncio.sleep(0.15)
            assert link.connected
            link.close_after = None
            await asyncio.sleep(0.3)
            assert link.connected
    assert len(events) == 1


@pytest.mark.parametrize("option", ["connect_delay", "close_after", "message_spacing"])
@pytest.mark.parametrize("value", [-1, 3600, "1", True, float("nan")])
def test_seconds_that_are_none_are_refused_by_name(option: str, value: Any) -> None:
    with pytest.raises(ValueError, match=f"{option} is .*; it must be a number of seconds from 0"):
        Link(Tcp("127.0.0.1"), **{option: value})


# -- Units with needs of their own, on one connection ----------------------------------------------


@virtual_time
async def test_timeout_is_per_unit() -> None:
    units = [VirtualDevice(raw={"holding_register": {1: n}}, unit=n) for n in (1, 2)]
    async with VirtualServer(*units) as server:
        transport = replace(server.transport, timeout=30)
        async with Link(transport) as link:
            slow, quick = link.unit(1), link.unit(2, timeout=0.1)
            assert await slow.read("holding_register", 1, 1) == [1]
            for unit in units:
                unit.inject(Delay(0.4), times=1)

            assert await slow.read("holding_register", 1, 1) == [1]
            with pytest.raises(ReplyTimeoutError, match=r"within 0\.1 s"):
                await quick.read("holding_register", 1, 1)
            assert await slow.read("holding_register", 1, 1) == [1]


@virtual_time
async def test_message_spacing_is_per_unit() -> None:
    virtual = ScriptedDevice()
    other = VirtualDevice(raw={"holding_register": {1: 1}}, unit=2)
    async with VirtualServer(virtual, other) as server, Link(server.transport) as link:
        paced, loop = link.unit(2, message_spacing=0.1), asyncio.get_running_loop()
        times = []
        for unit in (link.unit(), paced, paced, link.unit()):
            began = loop.time()
            await unit.read("holding_register", 1, 1)
            times.append((began, loop.time()))
    durations = [end - began for began, end in times]
    assert durations == pytest.approx([0, 0.1, 0.1, 0], abs=0.001)


def test_a_time_that_is_none_is_refused() -> None:
    with pytest.raises(ValueError, match="timeout is 0"):
        Device(Inverter, Tcp("127.0.0.1"), timeout=0)


def test_transports_to_same_endpoint_have_equal_place(tmp_path: Any) -> None:
    port = tmp_path / "ttyUSB0"
    port.touch()
    (tmp_path / "by-id").symlink_to(port)

    assert Tcp("PLC", timeout=1).place == Tcp("plc", timeout=9).place == "tcp://plc:502"
    assert Tcp("plc").place == RtuOverTcp("plc").place != Udp("plc").place
    assert Tls("plc").place != Tcp("plc").place
    assert Serial(str(tmp_path / "by-id")).place == Serial(str(port), baudrate=9600).place
    assert Serial("socket://127.0.0.1:1").place == "serial://socket://127.0.0.1:1"


# -- Silence on a serial line ----------------------------------------------------------------------


@virtual_time
async def test_frames_are_apart_by_silence() -> None:
    device = FakeBusDevice("rtu")
    async with device.serve() as transport:
        assert isinstance(transport, Serial)
        async with Link(replace(transport, baudrate=9600)) as link:
            for address in range(5):
                await link.unit().read("holding_register", address, 1)
    pauses = [after - before for before, after in itertools.pairwise(device.frame_times)]
    # A character has 10 bits.
    assert pauses[1::2] == pytest.approx([3.5 * 10 / 9600] * 4, rel=0.01)


@real_time
async def test_a_port_that_cannot_do_what_is_wanted_is_unreachable() -> None:
    device = FakeBusDevice("rtu")
    async with device.serve() as transport:
        assert isinstance(transport, Serial)
        # Pseudo-terminals have no parity.
        async with Link(replace(transport, parity="E")) as link:
            with pytest.raises(UnreachableError, match="Invalid argument"):
                await link.connect()


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp"])
@virtual_time
async def test_units_get_time_to_carry_out_a_broadcast(route: str) -> None:
    device = FakeBusDevice(route)
    loop = asyncio.get_running_loop()
    async with device.serve() as transport, Link(transport) as link:
        await link.connect()
        began = loop.time()
        await link.unit(0).write("holding_register", 7, 100)
        assert await link.unit(1).read("holding_register", 7, 1) == [100]
    _, request, _ = device.frame_times
    # The turnaround delay follows the time that it takes to transmit the frame.
    assert 0.2 <= request - began <= 0.21


# -- Virtual devices with these manners ------------------------------------------------------------


@pytest.mark.parametrize(
    "manner",
    [Close(answered=True), Early(0.5), WrongTransaction(number=0), WrongTransaction(number=65535)],
    ids=repr,
)
@virtual_time
async def test_virtual_devices_have_them_too(manner: Fault) -> None:
    virtual = VirtualDevice(Inverter, VALUES)
    virtual.inject(manner)
    unanswered = manner == WrongTransaction(number=65535)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Inverter, server.transport) as device,
    ):
        if unanswered:
            with pytest.raises(LinkError):
                await device.read()
            return
        for _ in range(3):
            assert await device.read() == VALUES


@virtual_time
async def test_a_virtual_device_that_is_asked_early_closes_the_connection() -> None:
    virtual = VirtualDevice(Inverter, VALUES)
    virtual.inject(Early(30))
    async with VirtualServer(virtual) as server, Link(server.transport) as link:
        with pytest.raises(LinkLostError):
            await link.unit().read("holding_register", 1, 1)
    with pytest.raises(ValueError, match="must be finite and not negative"):
        Early(-1)
    with pytest.raises(ValueError, match="number"):
        WrongTransaction(number=-1)


@pytest.mark.parametrize(("lost", "paused"), [((1, 3), 3), ((1,), 1)])
@virtual_time
async def test_a_pause_after_connecting_is_kept_if_it_helps(
    monkeypatch: pytest.MonkeyPatch, lost: tuple[int, ...], paused: int
) -> None:
    pauses = []

    async def rest(_client: object, seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr("heliograph.modboss.links.modbus_client.ModbusClient.wait_connected", rest)
    virtual = VirtualDevice(Inverter, VALUES)
    virtual.inject(Close(), calls=lost)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Inverter, server.transport) as device,
    ):
        for _ in range(3):
            assert await device.read("power") == VALUES["power"]
            await device.link.disconnect()
    assert len(pauses) == paused, "it is left out once, to find out"
