# SPDX-License-Identifier: Apache-2.0
"""Link timing: connect delays, idle disconnects, message spacing and serial line delays."""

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
    InjectedFault,
    VirtualDevice,
    VirtualServer,
    WrongTransaction,
)
from heliograph.testing import capture
from tests.modboss.links.support import FakeBusDevice, mbap_frame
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
        max_responses: The number of responses after which it closes the connection.
        needs: Seconds after connecting during which a request makes it disconnect.
        single_connection: Whether it closes additional connections immediately.
    """

    def __init__(
        self, *, max_responses: int = 9999, needs: float = 0.0, single_connection: bool = False
    ) -> None:
        self.max_responses = max_responses
        self.needs = needs
        self.single_connection = single_connection
        self.connections = self.open = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        self.connections += 1
        if self.single_connection and self.open:
            return
        self.open += 1
        ready = loop.time() + self.needs
        try:
            for _ in range(self.max_responses):
                request = await reader.readexactly(12)
                if loop.time() < ready:
                    return
                address, count = struct.unpack(">HH", request[8:])
                values = range(address, address + count)
                writer.write(
                    request[:4]
                    + struct.pack(f">HBBB{count}H", 3 + 2 * count, 1, 3, 2 * count, *values)
                )
            await asyncio.sleep(0.01)  # so that the next request is in flight when it closes
        except asyncio.IncompleteReadError:
            pass
        finally:
            self.open -= 1


@asynccontextmanager
async def dongle(**quirks: Any) -> AsyncIterator[tuple[Dongle, Tcp]]:
    device = Dongle(**quirks)
    async with stream_server(device.serve) as port:
        yield device, Tcp("127.0.0.1", port)


# -- Devices that disconnect after each response ---------------------------------------------------


@virtual_time
async def test_disconnect_after_each_response_is_detected() -> None:
    async with (
        dongle(max_responses=1) as (device, transport),
        AsyncDevice(Inverter, transport) as inverter,
    ):
        for _ in range(5):
            assert await inverter.read() == VALUES
        assert not inverter.link.connected
    # Once the quirk is detected, each request uses one connection and none is retried.
    assert device.connections <= 15 + 2


@virtual_time
async def test_idle_disconnect_is_not_a_quirk_of_a_unit_with_a_long_timeout() -> None:
    async def respond_then_idle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(mbap_frame(await reader.readexactly(12), b"\x03\x02\x00\x01"))
        await asyncio.sleep(5)

    async with stream_server(respond_then_idle) as port, Link(Tcp("127.0.0.1", port)) as link:
        for _ in range(3):
            await link.unit(timeout=10).read("holding_register", 1, 1)
            assert link.connected
            await asyncio.sleep(6)


@virtual_time
async def test_polling_reads_a_device_that_closes_after_each_response() -> None:
    async with (
        dongle(max_responses=1) as (_, transport),
        AsyncDevice(Inverter, transport) as device,
    ):
        polling = Polling(max_backoff=0)
        group = polling.add(device, every=0.05)
        async with polling:
            async for update in polling.updates():
                if update.failure is None:
                    break
    assert group.values == VALUES


@virtual_time
async def test_close_after_0_disconnects_before_the_device_does() -> None:
    with capture("modboss.link.disconnected") as events:
        async with (
            dongle(max_responses=1) as (_, transport),
            AsyncDevice(Inverter, transport, retry=None, close_after=0) as device,
        ):
            for _ in range(3):
                assert await device.read() == VALUES
    assert {event.metadata["end"] for event in events} == {"closed"}


# -- Devices that need a connect delay -------------------------------------------------------------


@pytest.mark.parametrize("option", ["connect_delay", "message_spacing"])
@virtual_time
async def test_first_request_waits_for_the_configured_delay(option: str) -> None:
    async with dongle(needs=0.1) as (device, transport):
        options: dict[str, Any] = {option: 0.6}
        async with AsyncDevice(Inverter, transport, retry=None, **options) as inverter:
            assert await inverter.read("power") == 1
    assert device.connections == 1


@virtual_time
async def test_connect_delay_is_detected() -> None:
    async with (
        dongle(needs=1.0) as (device, transport),
        AsyncDevice(Inverter, transport) as inverter,
    ):
        assert await inverter.read() == VALUES
        await inverter.link.disconnect()
        assert await inverter.read() == VALUES
    assert device.connections == 4, "the third connection tests whether the delay is needed"


@virtual_time
async def test_disconnect_during_the_connect_delay_is_unreachable() -> None:
    async with (
        dongle(max_responses=0) as (_, transport),
        Link(transport, connect_delay=30) as link,
    ):
        with pytest.raises(UnreachableError, match="does it accept only one connection"):
            await link.connect()


# -- Devices shared with other clients -------------------------------------------------------------


@pytest.mark.parametrize("close_after", [0, 0.05])
@virtual_time
async def test_close_after_releases_the_device_for_other_clients(close_after: float) -> None:
    async with (
        dongle(single_connection=True) as (_, transport),
        AsyncDevice(Inverter, transport, close_after=close_after) as one,
        AsyncDevice(Inverter, transport, retry=None, close_after=close_after) as other,
    ):
        assert await one.read() == VALUES
        await asyncio.sleep(close_after + 0.001)
        assert await other.read("power") == 1


@virtual_time
async def test_close_after_keeps_an_active_connection_open() -> None:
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
def test_invalid_duration_error_names_the_option(option: str, value: Any) -> None:
    with pytest.raises(ValueError, match=f"{option} is .*; it must be a number of seconds from 0"):
        Link(Tcp("127.0.0.1"), **{option: value})


# -- Per-unit timing -------------------------------------------------------------------------------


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
            started_at = loop.time()
            await unit.read("holding_register", 1, 1)
            times.append((started_at, loop.time()))
    durations = [end - started_at for started_at, end in times]
    assert durations == pytest.approx([0, 0.1, 0.1, 0], abs=0.001)


def test_zero_timeout_is_rejected() -> None:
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


# -- Serial line delays ----------------------------------------------------------------------------


@pytest.mark.parametrize("close_after", [None, 0])
@virtual_time
async def test_rtu_waits_for_the_inter_frame_gap(close_after: float | None) -> None:
    device = FakeBusDevice("rtu")
    async with device.serve() as transport:
        assert isinstance(transport, Serial)
        async with Link(replace(transport, baudrate=9600), close_after=close_after) as link:
            for address in range(5):
                await link.unit().read("holding_register", address, 1)
    delays = [after - before for before, after in itertools.pairwise(device.frame_times)]
    # A character has 10 bits.
    assert delays[1::2] == pytest.approx([3.5 * 10 / 9600] * 4, rel=0.01)


@real_time
async def test_serial_port_with_unsupported_settings_is_unreachable() -> None:
    device = FakeBusDevice("rtu")
    async with device.serve() as transport:
        assert isinstance(transport, Serial)
        # Pseudo-terminals have no parity.
        async with Link(replace(transport, parity="E")) as link:
            with pytest.raises(UnreachableError, match="Invalid argument"):
                await link.connect()


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp"])
@virtual_time
async def test_broadcast_is_followed_by_the_turnaround_delay(route: str) -> None:
    device = FakeBusDevice(route)
    loop = asyncio.get_running_loop()
    async with device.serve() as transport, Link(transport) as link:
        await link.connect()
        started_at = loop.time()
        await link.unit(0).write("holding_register", 7, 100)
        assert await link.unit(1).read("holding_register", 7, 1) == [100]
    _, request, _ = device.frame_times
    # The turnaround delay follows the time that it takes to transmit the frame.
    assert 0.2 <= request - started_at <= 0.21


# -- Simulated quirks ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "quirk",
    [Close(answered=True), Early(0.5), WrongTransaction(number=0), WrongTransaction(number=65535)],
    ids=repr,
)
@virtual_time
async def test_link_handles_simulated_quirks(quirk: InjectedFault) -> None:
    virtual = VirtualDevice(Inverter, VALUES)
    virtual.inject(quirk)
    unanswered = quirk == WrongTransaction(number=65535)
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
async def test_early_fault_closes_the_connection() -> None:
    virtual = VirtualDevice(Inverter, VALUES)
    virtual.inject(Early(30))
    async with VirtualServer(virtual) as server, Link(server.transport) as link:
        with pytest.raises(LinkLostError):
            await link.unit().read("holding_register", 1, 1)
    with pytest.raises(ValueError, match="must be finite and not negative"):
        Early(-1)
    with pytest.raises(ValueError, match="number"):
        WrongTransaction(number=-1)


@pytest.mark.parametrize(("lost", "delay_count"), [((1, 3), 3), ((1,), 1)])
@virtual_time
async def test_detected_connect_delay_is_kept_only_if_needed(
    monkeypatch: pytest.MonkeyPatch, lost: tuple[int, ...], delay_count: int
) -> None:
    delays = []

    async def record_delay(_client: object, seconds: float) -> None:
        delays.append(seconds)

    monkeypatch.setattr(
        "heliograph.modboss._links.modbus_client.ModbusClient.wait_connected", record_delay
    )
    virtual = VirtualDevice(Inverter, VALUES)
    virtual.inject(Close(), calls=lost)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Inverter, server.transport) as device,
    ):
        for _ in range(3):
            assert await device.read("power") == VALUES["power"]
            await device.link.disconnect()
    assert len(delays) == delay_count, "the delay is skipped once as a test"
