# SPDX-License-Identifier: Apache-2.0
"""Reads, writes and recovery from faults, over every transport."""

from __future__ import annotations

import asyncio
import time

import pytest
import uvloop

from heliograph.modboss import (
    CorruptReplyError,
    DesyncError,
    Device,
    Link,
    LinkClosedError,
    LinkLostError,
    ReplyTimeoutError,
    Schema,
    Tcp,
    holding_register,
)
from heliograph.modboss.virtual import (
    Close,
    Corrupt,
    Cut,
    Delay,
    Garbage,
    InjectedFault,
    Reset,
    Silence,
    VirtualDevice,
    WrongTransaction,
    WrongUnit,
)
from heliograph.modboss.virtual._server import Over
from heliograph.testing import capture
from tests.support.modbus import TRANSPORTS, FakeModbusServer, ScriptedDevice, scripted_server
from tests.support.virtual_time import real_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

RESPONSE_TIMEOUT_S = 0.4

STREAM_TRANSPORTS: tuple[Over, ...] = ("tcp", "tls", "rtu+tcp", "ascii+tcp")
MBAP_TRANSPORTS: tuple[Over, ...] = ("tcp", "tls", "udp")


@pytest.mark.parametrize("over", TRANSPORTS)
@real_time
async def test_link_reads_all_object_types(over: Over) -> None:
    async with FakeModbusServer(over=over) as server, Link(server.transport) as link:
        unit = link.unit()

        assert await unit.read("holding_register", 10, 3) == [10, 11, 12]
        assert await unit.read("holding_register", 0, 100) == list(range(100))
        assert await unit.read("input_register", 0, 2) == [7, 65535]
        assert await unit.read("coil", 1, 9) == [1, 0, 1, 0, 1, 0, 1, 0, 1]
        assert await unit.read("discrete_input", 3, 3) == [1, 0, 1]


@pytest.mark.parametrize("over", TRANSPORTS)
@real_time
async def test_registers_and_coils_are_written(over: Over) -> None:
    async with FakeModbusServer(over=over) as server, Link(server.transport) as link:
        unit = link.unit()
        await unit.write("holding_register", 5, 500)
        await unit.write("holding_register", 6, [600, 700])
        await unit.write("coil", 0, 1)
        await unit.write("coil", 1, [0, 1, 1, 1, 1, 1, 1, 1, 1])
        await unit.change_bits(6, set_bits=0b111, clear_bits=0b1000)

        assert await unit.read("holding_register", 5, 3) == [500, 600 & ~0b1000 | 0b111, 700]
        assert await unit.read("coil", 0, 10) == [1, 0, 1, 1, 1, 1, 1, 1, 1, 1]


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_units_share_a_link(over: Over) -> None:
    devices = [VirtualDevice(raw={"holding_register": {0: n}}, unit=n) for n in (1, 248, 255)]
    async with FakeModbusServer(*devices, over=over) as server, Link(server.transport) as link:
        units = [link.unit(n) for n in (1, 248, 255)]

        values = await asyncio.gather(*[unit.read("holding_register", 0, 1) for unit in units * 5])

    assert values == [[1], [248], [255]] * 5


@virtual_time
async def test_serial_unit_ids_end_at_255() -> None:
    device = VirtualDevice(raw={"holding_register": {0: 0}}, unit=255)
    async with FakeModbusServer(device, over="rtu") as server, Link(server.transport) as link:
        await link.unit(255).write("holding_register", 0, 7)
        assert await link.unit(255).read("holding_register", 0, 1) == [7]
        with pytest.raises(ValueError, match="255"):
            link.unit(256)


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_missing_response_times_out_and_next_request_succeeds(over: Over) -> None:
    async with (
        FakeModbusServer(over=over, timeout=RESPONSE_TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        unit = link.unit()
        await unit.read("holding_register", 0, 1)
        server.inject(Silence(), times=1)

        started_at = time.monotonic()
        with pytest.raises(ReplyTimeoutError, match=r"no response within 0\.4 s") as raised:
            await unit.read("holding_register", 3, 2)

        # On a serial line, the request first waits for the inter-frame delay, and is transmitted.
        expected_s = RESPONSE_TIMEOUT_S + {"rtu": 0.006, "ascii": 0.009}.get(over, 0)
        assert time.monotonic() - started_at == pytest.approx(expected_s, abs=0.003)
        assert raised.value.reason == "timeout"
        assert isinstance(raised.value, TimeoutError)
        assert "device 1, function 3 at address 3 (2)" in str(raised.value)
        assert await unit.read("holding_register", 3, 2) == [3, 4]


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_cancelled_request_leaves_the_link_usable(over: Over) -> None:
    device = ScriptedDevice()
    async with FakeModbusServer(device, over=over) as server, Link(server.transport) as link:
        unit = link.unit()
        await unit.read("holding_register", 0, 1)
        device.inject(Delay(0.1), times=1)
        request = asyncio.create_task(unit.read("holding_register", 10, 1))
        await device.await_requests(2)
        request.cancel()
        with pytest.raises(asyncio.CancelledError):
            await request

        # The response to the cancelled request arrives first, and must be skipped.
        assert await unit.read("holding_register", 20, 1) == [20]
        assert await asyncio.gather(
            *[unit.read("holding_register", address, 1) for address in range(5)]
        ) == [[0], [1], [2], [3], [4]]


@pytest.mark.medium
@pytest.mark.parametrize("over", STREAM_TRANSPORTS)
@pytest.mark.parametrize(("fault", "end"), [(Close(), "ended"), (Reset(), "reset")], ids=repr)
@real_time
async def test_lost_connection_fails_the_request_immediately(
    fault: InjectedFault, end: str, over: Over
) -> None:
    with capture("modboss.link.**") as events:
        async with FakeModbusServer(over=over) as server, Link(server.transport) as link:
            unit = link.unit()
            # After a disconnect on the very first request, the link would add a connect delay.
            await unit.read("holding_register", 0, 1)
            server.inject(fault, times=1)

            # This fails without waiting for the timeout.
            with pytest.raises(LinkLostError, match="the connection was lost before"):
                await unit.read("holding_register", 0, 1)
            assert not link.connected
            assert await unit.read("holding_register", 1, 1) == [1]

    assert [event.event.removeprefix("modboss.link.") for event in events] == [
        "connected",
        "disconnected",
        "reconnecting",
        "connected",
        "disconnected",
    ]
    ends = [event.metadata["end"] for event in events.named("modboss.link.disconnected")]
    # Without a TLS close_notify, a reset can look like a normal close.
    assert ends in ([end, "closed"], ["ended", "closed"] if over == "tls" else [end, "closed"])


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_corrupt_response_is_not_reported_as_a_timeout(over: Over) -> None:
    if over == "udp":
        fault: InjectedFault = Garbage()  # MBAP has no checksum that would reveal a corrupt byte
    elif over in {"tcp", "tls"}:
        fault = Garbage()
    else:
        fault = Corrupt()
    async with (
        FakeModbusServer(over=over, timeout=RESPONSE_TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        unit = link.unit()
        await unit.read("holding_register", 0, 1)
        server.inject(fault, times=1)

        with pytest.raises((CorruptReplyError, DesyncError)) as raised:
            await unit.read("holding_register", 3, 2)

        assert raised.value.reason in {"corrupt", "desync"}
        assert await unit.read("holding_register", 3, 2) == [3, 4]


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_response_with_wrong_unit_id_is_rejected(over: Over) -> None:
    async with (
        FakeModbusServer(over=over, timeout=RESPONSE_TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        unit = link.unit()
        server.inject(WrongUnit(), times=1)

        with pytest.raises(DesyncError, match="belongs to another request"):
            await unit.read("holding_register", 3, 2)

        assert await unit.read("holding_register", 3, 2) == [3, 4]


@pytest.mark.parametrize("over", MBAP_TRANSPORTS)
@virtual_time
async def test_response_with_wrong_transaction_id_is_rejected(over: Over) -> None:
    async with (
        FakeModbusServer(over=over, timeout=RESPONSE_TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        unit = link.unit()
        server.inject(WrongTransaction(), times=1)

        with pytest.raises(DesyncError, match="belongs to another request"):
            await unit.read("holding_register", 3, 2)

        assert await unit.read("holding_register", 3, 2) == [3, 4]


@pytest.mark.parametrize("over", ["tcp", "rtu+tcp", "ascii+tcp", "rtu", "ascii"])
@virtual_time
async def test_truncated_frame_is_corrupt(over: Over) -> None:
    async with (
        FakeModbusServer(over=over, timeout=RESPONSE_TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        unit = link.unit()
        server.inject(Cut(6), times=1)

        with pytest.raises(CorruptReplyError, match="the response is not a Modbus frame"):
            await unit.read("holding_register", 3, 2)

        assert await unit.read("holding_register", 3, 2) == [3, 4]


@pytest.mark.parametrize("over", ["rtu", "ascii", "rtu+tcp", "ascii+tcp"])
@virtual_time
async def test_broadcast_is_executed_and_cannot_be_read(over: Over) -> None:
    async with (
        FakeModbusServer(over=over, timeout=RESPONSE_TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        await link.unit(0).write("holding_register", 3, 33)

        assert await link.unit(1).read("holding_register", 3, 1) == [33]
        with pytest.raises(ValueError, match="the broadcast address; it cannot be read"):
            await link.unit(0).read("holding_register", 3, 1)


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_late_response_is_not_returned_for_another_address(over: Over) -> None:
    async with (
        scripted_server((Delay(4), [999]), over=over, timeout=3) as server,
        Link(server.transport) as link,
    ):
        with pytest.raises(ReplyTimeoutError):
            await link.unit().read("holding_register", 10, 1)
        assert await link.unit().read("holding_register", 20, 1) == [20]

    assert [request.function for request in server.device.requests] == [3, 4, 3], "with one probe"


# -- On uvloop -------------------------------------------------------------------------------------


@pytest.mark.parametrize("over", TRANSPORTS)
def test_link_works_on_uvloop(over: Over) -> None:
    async def exercise_link() -> None:
        device = ScriptedDevice()
        async with (
            FakeModbusServer(device, over=over) as server,
            Link(server.transport) as link,
        ):
            unit = link.unit()
            assert await unit.read("holding_register", 10, 3) == [10, 11, 12]
            await unit.write("holding_register", 5, [500, 600])
            assert device.raw("holding_register", 5, 2) == [500, 600]
            if over in STREAM_TRANSPORTS:
                server.inject(Reset(), times=1)
                with pytest.raises(LinkLostError):
                    await unit.read("holding_register", 0, 1)
            assert await unit.read("holding_register", 6, 1) == [600]

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(exercise_link())


def test_timeout_on_uvloop_starts_when_the_request_is_sent() -> None:
    """uvloop caches its time, which must not shorten the timeout after a slow callback."""

    async def measure_timeout() -> float:
        async with scripted_server(Silence()) as server, Link(server.transport) as link:
            await link.connect()
            time.sleep(0.03)  # noqa: ASYNC251 - blocks the loop on purpose
            started_at = time.monotonic()
            with pytest.raises(ReplyTimeoutError):
                await link.unit(timeout=0.03).read("holding_register", 0, 1)
            return time.monotonic() - started_at

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        assert runner.run(measure_timeout()) >= 0.03


def test_with_block_closes_a_link_that_synchronous_devices_share() -> None:
    class Gauge(Schema):
        level = holding_register(7, "uint16")

    with scripted_server() as server:
        with Link(server.transport) as link:
            gauge = Device(Gauge, link)
            assert gauge.read("level") == 7
            assert link.connected

        assert not link.connected
        with pytest.raises(LinkClosedError):
            gauge.read("level")


@virtual_time
async def test_with_block_is_rejected_on_an_event_loop() -> None:
    with pytest.raises(TypeError, match="async with"), Link(Tcp("127.0.0.1")):
        pass
