# SPDX-License-Identifier: Apache-2.0
"""Echoing lines, such as two-wire RS-485 adapters: an echo is never taken for a response."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from heliograph.modboss import Link, LinkError, ReplyTimeoutError, RtuOverTcp, Tcp, Unit
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.modboss.links.support import FakeBusDevice, raw_server, rtu_frame
from tests.modboss.support import stream_server
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

RESPONSE_TIMEOUT_S = 0.4

LINES = ("rtu", "ascii", "rtu+tcp", "ascii+tcp", "rtu+udp")
WRITES: dict[int, Callable[[Unit], Awaitable[None]]] = {
    5: lambda unit: unit.write("coil", 1, 1),
    6: lambda unit: unit.write("holding_register", 1, 60),
    15: lambda unit: unit.write("coil", 1, [1, 0, 1]),
    16: lambda unit: unit.write("holding_register", 1, [60, 61]),
    22: lambda unit: unit.change_bits(1, set_bits=4),
}
SUPPORTED_FUNCTIONS = (1, 3, *WRITES)


@pytest.mark.parametrize("route", LINES)
@pytest.mark.parametrize("function", WRITES)
@virtual_time
async def test_echo_does_not_confirm_a_write_to_an_offline_device(
    route: str, function: int
) -> None:
    device = FakeBusDevice(route, functions=(), ignores_unsupported=True, echoes=True)
    async with device.serve() as transport, Link(transport) as link:
        for _ in range(2):
            with pytest.raises(ReplyTimeoutError):
                await WRITES[function](link.unit(2, timeout=0.05))


@pytest.mark.parametrize("route", LINES)
@pytest.mark.parametrize("echoes", [True, False])
@real_time
async def test_writes_and_reads_succeed_whether_the_line_echoes_or_not(
    route: str, echoes: bool
) -> None:
    device = FakeBusDevice(route, functions=SUPPORTED_FUNCTIONS, echoes=echoes)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(2)
        for write in WRITES.values():
            await write(unit)
        # In ASCII, the high address byte of these requests equals the response's byte count.
        assert await unit.read("holding_register", 0x0201, 1) == [0x0201]
        assert await unit.read("holding_register", 0x0405, 2) == [0x0405, 0x0406]
    functions = [request.function for request in device.requests]
    assert functions == [1, 5, 6, 15, 16, 22, 3, 3], "one read shows whether the line echoes"


@virtual_time
async def test_late_echo_does_not_confirm_a_write() -> None:
    sent: list[bytes] = []

    def hold(request: bytes) -> list[bytes]:
        sent.append(request)
        return [] if len(sent) == 1 else sent  # all together, as after a network stall

    async with (
        raw_server(hold) as port,
        Link(RtuOverTcp("127.0.0.1", port, RESPONSE_TIMEOUT_S)) as link,
    ):
        for _ in range(2):
            with pytest.raises(ReplyTimeoutError):
                await link.unit().write("holding_register", 1, 60)
    assert [request[1] for request in sent] == [3, 6]


@pytest.mark.parametrize(
    "damaged", [lambda r: [b"\x00", r], lambda r: [r[:-1] + b"\xff"]], ids=["more", "other"]
)
@virtual_time
async def test_damaged_echo_does_not_confirm_a_write(damaged: Any) -> None:
    async with (
        raw_server(damaged, lambda r: [b"\x00" + r]) as port,
        Link(RtuOverTcp("127.0.0.1", port, RESPONSE_TIMEOUT_S)) as link,
    ):
        for _ in range(3):
            with pytest.raises(LinkError):
                await link.unit().write("holding_register", 1, 60)


@virtual_time
async def test_echo_detection_restarts_after_reconnecting() -> None:
    confirming = FakeBusDevice("rtu+tcp")
    async with (
        confirming.serve(RESPONSE_TIMEOUT_S) as transport,
        Link(transport) as link,
    ):
        await link.unit().write("holding_register", 1, 60)
        await link.disconnect()
        confirming.echoes = True
        confirming.functions = ()
        confirming.ignores_unsupported = True

        with pytest.raises(ReplyTimeoutError):
            await link.unit().write("holding_register", 1, 60)


@virtual_time
async def test_write_succeeds_if_the_server_closes_after_the_echo_probe() -> None:
    written: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readexactly(8)
        if request[1] == 6:
            written.append(request)
        writer.write(request if request[1] == 6 else rtu_frame(b"\x83\x02"))

    async with (
        stream_server(serve) as port,
        Link(RtuOverTcp("127.0.0.1", port, WAIT_TIMEOUT_S)) as link,
    ):
        await link.unit().write("holding_register", 1, 60)
    assert len(written) == 1


@pytest.mark.parametrize("echoes", [True, False])
@virtual_time
async def test_coil_response_identical_to_its_request_is_accepted(echoes: bool) -> None:
    """The byte count for 24 coils is 3, which is also the high byte of the address."""

    def respond(request: bytes) -> list[bytes]:
        coils = request if request[5] == 24 else rtu_frame(b"\x01\x01\x00")
        return [request, coils] if echoes else [coils]

    async with (
        raw_server(respond) as port,
        Link(RtuOverTcp("127.0.0.1", port, WAIT_TIMEOUT_S)) as link,
    ):
        coils = await link.unit().read("coil", 0x0305, 24)
    assert [index for index, coil in enumerate(coils) if coil] == [0, 2, 19, 20]


@virtual_time
async def test_echo_over_tcp_suggests_rtu_framing() -> None:
    async with (
        raw_server(lambda r: [r]) as port,
        Link(Tcp("127.0.0.1", port, RESPONSE_TIMEOUT_S)) as link,
    ):
        with pytest.raises(ReplyTimeoutError, match=r"use rtu\+tcp:// instead of tcp://"):
            await link.unit().read("holding_register", 1, 1)
        with pytest.raises(ReplyTimeoutError):
            await link.unit().write("holding_register", 1, 60)


# Over RTU, the response with these registers is the request for them, followed by a zero byte.
LOOKALIKE_ADDRESS = 1024
LOOKALIKE_VALUES = [0, 709]


def respond_with_lookalike(request: bytes) -> list[bytes]:
    if request[1] == 6:
        return [request]
    if int.from_bytes(request[2:4], "big") == LOOKALIKE_ADDRESS:
        return [request, b"\x00"]
    return [rtu_frame(b"\x03\x02\x00\x07")]


@pytest.mark.parametrize("echoes", [True, False])
@virtual_time
async def test_response_that_starts_with_its_request_is_accepted(echoes: bool) -> None:
    def respond(request: bytes) -> list[bytes]:
        return [request] * echoes + respond_with_lookalike(request)

    async with raw_server(respond) as port, Link(RtuOverTcp("127.0.0.1", port)) as link:
        unit = link.unit()
        await unit.read("holding_register", 0, 1)
        assert await unit.read("holding_register", LOOKALIKE_ADDRESS, 2) == LOOKALIKE_VALUES
        await unit.write("holding_register", 1, 60)


@pytest.mark.parametrize("over", ["rtu", "rtu+tcp"])
@virtual_time
async def test_first_response_that_may_be_an_echo_does_not_enable_echo_removal(over) -> None:
    device = VirtualDevice(raw={"holding_register": {1: 0, LOOKALIKE_ADDRESS: LOOKALIKE_VALUES}})
    async with VirtualServer(device, over=over) as server, Link(server.transport) as link:
        unit = link.unit()
        assert await unit.read("holding_register", LOOKALIKE_ADDRESS, 2) == LOOKALIKE_VALUES
        await unit.write("holding_register", 1, 60)
        assert await unit.read("holding_register", LOOKALIKE_ADDRESS, 2) == LOOKALIKE_VALUES


@pytest.mark.medium
@virtual_time
async def test_echo_followed_by_noise_is_never_accepted_as_a_response() -> None:
    async with (
        raw_server(lambda request: [request, b"\x00"]) as port,
        Link(RtuOverTcp("127.0.0.1", port)) as link,
    ):
        for _ in range(30):
            with pytest.raises(LinkError):
                await link.unit().read("holding_register", LOOKALIKE_ADDRESS, 2)


@virtual_time
async def test_echo_that_may_start_a_response_restarts_echo_detection() -> None:
    device = FakeBusDevice("rtu", functions=(), ignores_unsupported=True)
    async with device.serve() as transport, Link(transport) as link:
        for echoes in (False, True):
            device.echoes = echoes
            with pytest.raises(LinkError):
                await link.unit().read("holding_register", LOOKALIKE_ADDRESS, 2)
        with pytest.raises(ReplyTimeoutError):
            await link.unit().write("holding_register", 1, 60)
