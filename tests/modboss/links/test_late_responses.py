# SPDX-License-Identifier: Apache-2.0
"""A late response is never matched to another request, on any transport."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

import pytest

from heliograph.modboss import (
    AsyncDevice,
    DeviceError,
    Link,
    LinkLostError,
    Polling,
    ReplyTimeoutError,
    Schema,
    Tcp,
    holding_register,
)
from heliograph.modboss._links.late_responses import LateResponses, ResponseSignature
from tests.modboss.links.support import DROP, ROUTES, FakeBusDevice, mbap_frame
from tests.modboss.support import stream_server
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

# Shorter than the 0.2 s for which a link waits for a late response on a serial line.
RESPONSE_TIMEOUT_S = 0.15


class Line(Schema):
    speed = holding_register(1, "uint16", mode="rw")
    temperature = holding_register(9, "uint16", mode="rw")
    pressure = holding_register(20, "uint16", mode="rw")
    level = holding_register(30, "uint16", mode="rw")


EXPECTED = {"speed": 1, "temperature": 9, "pressure": 20, "level": 30}


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize(
    "late", [1.3, 2.6], ids=["before the next timeout", "after the next timeout"]
)
@virtual_time
async def test_values_are_correct_after_late_response(route: str, late: float) -> None:
    device = FakeBusDevice(route, late * RESPONSE_TIMEOUT_S)
    async with (
        device.serve() as transport,
        AsyncDevice(Line, transport, retry=None, timeout=RESPONSE_TIMEOUT_S) as line,
    ):
        with pytest.raises(ReplyTimeoutError, match="function 3 at address 1"):
            await line.read("speed")
        if late > 2 and device.framing == "mbap":
            # Only with serial framing does the link wait for a late response before it sends.
            with pytest.raises(ReplyTimeoutError):
                await line.read("speed")
        for name, value in EXPECTED.items():
            assert await line.read(name) == value
        assert await line.read() == EXPECTED


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("ignores", [False, True], ids=["refuses", "ignores"])
@virtual_time
async def test_random_delays_never_mix_up_values(route: str, ignores: bool) -> None:
    rng = random.Random(7)
    delays = [rng.choice([0, 0, 1.3, 2.2]) * RESPONSE_TIMEOUT_S for _ in range(12)]
    device = FakeBusDevice(route, *delays, functions=(3,), ignores_unsupported=ignores)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        for _ in range(16):
            address, count = rng.randrange(50), rng.choice([1, 1, 2])
            with suppress(DeviceError):
                values = await unit.read("holding_register", address, count)
                assert values == list(range(address, address + count))
        assert await unit.read("holding_register", 7, 1) == [7]


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp, latest ID"])
@virtual_time
async def test_late_response_is_skipped_after_reconnecting(route: str) -> None:
    device = FakeBusDevice(route, 1.5 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        with pytest.raises(ReplyTimeoutError):
            await unit.read("holding_register", 1, 1)
        await link.disconnect()

        assert await unit.read("holding_register", 9, 1) == [9]


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp"])
@pytest.mark.parametrize("close_after", [None, 0])
@virtual_time
async def test_close_waits_for_a_late_response(route: str, close_after: float | None) -> None:
    device = FakeBusDevice(route, 1.5 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport:
        async with Link(transport, close_after=close_after) as link:
            with pytest.raises(ReplyTimeoutError):
                await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 1, 1)
        async with Link(transport) as link:
            assert await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 9, 1) == [9]


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp"])
@pytest.mark.parametrize("cancel", [True, False], ids=["cancelled", "still waiting"])
@virtual_time
async def test_close_consumes_the_response_to_an_in_flight_request(
    route: str, cancel: bool
) -> None:
    async with FakeBusDevice(route, 0.5).serve() as transport:
        async with Link(transport) as link:
            request = asyncio.create_task(link.unit().read("holding_register", 1, 1))
            await asyncio.sleep(0.1)
            if cancel:
                request.cancel()
                await asyncio.wait([request])
        with pytest.raises(asyncio.CancelledError if cancel else LinkLostError):
            await request

        async with Link(transport) as link:
            assert await link.unit().read("holding_register", 9, 1) == [9]


@virtual_time
async def test_cancelled_close_releases_the_serial_port() -> None:
    async with FakeBusDevice("rtu", DROP).serve() as transport:
        link = Link(transport)
        with pytest.raises(ReplyTimeoutError):
            await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 1, 1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(link.close(), 0.1)

        assert not link.connected


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp, ID 0"])
@virtual_time
async def test_polling_returns_correct_values_despite_late_responses(route: str) -> None:
    device = FakeBusDevice(route, 0, 0, 1.3 * RESPONSE_TIMEOUT_S, 0, 0, 0, 2.5 * RESPONSE_TIMEOUT_S)
    async with (
        device.serve() as transport,
        AsyncDevice(Line, transport, timeout=RESPONSE_TIMEOUT_S) as line,
    ):
        polling = Polling(max_backoff=0)
        groups = [polling.add(line, name, every=0.02) for name in EXPECTED]
        async with polling:
            async for update in polling.updates():
                assert update.values.items() <= EXPECTED.items()
                if not device.delays and all(group.values for group in groups):
                    break


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp, latest ID"])
@virtual_time
async def test_other_units_are_not_probed(route: str) -> None:
    device = FakeBusDevice(route, 1.3 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport, Link(transport) as link:
        with pytest.raises(ReplyTimeoutError):
            await link.unit(5, timeout=RESPONSE_TIMEOUT_S).read("holding_register", 1, 1)

        # Use the long timeout, because a late response from this unit would cause a probe.
        assert await link.unit(6).read("holding_register", 9, 1) == [9]
    assert [request.function for request in device.requests if request.unit == 6] == [3]


@pytest.mark.parametrize("route", ROUTES)
@virtual_time
async def test_late_confirmation_does_not_confirm_the_next_write(route: str) -> None:
    device = FakeBusDevice(route, 1.3 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        with pytest.raises(ReplyTimeoutError):
            await unit.write("holding_register", 1, 100)
        await unit.write("holding_register", 1, 200)

        assert await unit.read("holding_register", 1, 1) == [200]


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp"])
@virtual_time
async def test_repeated_read_needs_no_probe(route: str) -> None:
    device = FakeBusDevice(route, DROP)
    async with device.serve() as transport, Link(transport) as link:
        with pytest.raises(ReplyTimeoutError):
            await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 7, 1)

        assert await link.unit().read("holding_register", 7, 1) == [7]
        await link.unit().write("holding_register", 7, 8)
    assert [request.function for request in device.requests] == [3, 3, 6]


@virtual_time
async def test_coil_only_device_is_writable_after_a_timeout() -> None:
    device = FakeBusDevice("rtu", DROP, functions=(1, 5), ignores_unsupported=True)
    async with device.serve(RESPONSE_TIMEOUT_S) as transport, Link(transport) as link:
        with pytest.raises(ReplyTimeoutError):
            await link.unit().write("coil", 1, 1)

        await link.unit().write("coil", 1, 1)


@virtual_time
async def test_late_confirmation_is_skipped_on_a_new_connection() -> None:
    """The gateway closes the connection, and labels responses with the latest ID."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await reader.read(260):
            requests.append(request)
            if len(requests) == 1:
                return
            if len(requests) == 2:  # the late response to the first write
                writer.write(request[:4] + requests[0][4:5] + b"\x06" + requests[0][6:12])
            if request[7] <= 4:
                writer.write(request[:4] + bytes([0, 3, 1, request[7] | 0x80, 2]))

    async with (
        stream_server(serve) as port,
        Link(Tcp("127.0.0.1", port, RESPONSE_TIMEOUT_S)) as link,
    ):
        with pytest.raises(LinkLostError):
            await link.unit().write("holding_register", 1, [1, 2])
        with pytest.raises(ReplyTimeoutError):
            await link.unit().write("holding_register", 1, [3, 4])


@pytest.mark.parametrize("disconnects", [True, False], ids=["disconnect", "stray bytes"])
@virtual_time
async def test_failed_read_does_not_shift_later_values(disconnects: bool) -> None:
    """The gateway labels the first read's late response with the second request's ID."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await reader.read(260):
            requests.append(request)
            if len(requests) == 1:
                if disconnects:
                    return
                writer.write(b"heartbeat")
                continue
            for answered in requests if len(requests) == 2 else [request]:
                writer.write(mbap_frame(request, bytes([answered[7], 2]) + answered[8:10]))

    async with stream_server(serve) as port, Link(Tcp("127.0.0.1", port)) as link:
        with pytest.raises(DeviceError):
            await link.unit().read("holding_register", 1, 1)

        assert await link.unit().read("holding_register", 9, 1) == [9]


# -- LateResponses ---------------------------------------------------------------------------------


def test_request_is_ambiguous_only_if_a_late_response_could_be_wrong() -> None:
    late = LateResponses()
    late.missed(1, 3, 2, address=7)
    assert not late.is_ambiguous(1, 3, 2, 7)
    assert late.is_ambiguous(1, 3, 2, 8)
    assert late.is_ambiguous(1, 3, 1, 7)
    assert not late.is_ambiguous(1, 4, 2, 7)
    assert not late.is_ambiguous(1, 6, 0, 7)
    assert not late.is_ambiguous(2, 3, 2, 8)

    late.missed(1, 6, 0, address=7)
    assert late.is_ambiguous(1, 3, 2, 7), "the value may predate the write"
    assert late.is_ambiguous(1, 6, 0, 7)


def test_late_response_resynchronizes_the_unit() -> None:
    late = LateResponses()
    late.missed(1, 3, 2)
    assert 1 in late
    assert 2 not in late

    assert not late.record_unsolicited(1, ResponseSignature(3, 2))
    assert not late.record_unsolicited(2, ResponseSignature(3, 4))
    assert late.record_unsolicited(1, ResponseSignature(3, 4))
    assert not late


def test_exception_response_matches_any_request_with_its_function_code() -> None:
    late = LateResponses()
    late.missed(1, 3, 2)

    assert late.record_unsolicited(1, ResponseSignature(3, None))


def test_ambiguous_probe_response_leaves_the_unit_out_of_sync() -> None:
    late = LateResponses()
    for function in (3, 4, 4):
        late.missed(1, function, 1)
    late.record_response(1, 4, 1, refused=True)
    assert late.is_ambiguous(1, 4, 1, 9)

    late.record_response(1, 3, 1, refused=False)
    assert not late


def test_outstanding_responses_are_bounded() -> None:
    late = LateResponses()
    for _ in range(1000):
        late.missed(1, 3, 1)
    for _ in range(256):
        assert late.record_unsolicited(1, ResponseSignature(3, 2))
    assert not late


@pytest.mark.parametrize("route", ["rtu+tcp", "tcp"])
@virtual_time
async def test_writes_resume_after_an_outage_if_the_device_ignores_function_4(route: str) -> None:
    device = FakeBusDevice(route, functions=(), ignores_unsupported=True)
    async with (
        device.serve() as transport,
        AsyncDevice(Line, transport, timeout=RESPONSE_TIMEOUT_S) as line,
    ):
        with pytest.raises(ReplyTimeoutError):
            await line.read("speed", retry=None)
        with pytest.raises(ReplyTimeoutError):
            await line.write({"speed": 60})
        device.functions = (3, 6)
        for _ in range(3):
            with suppress(ReplyTimeoutError):
                await line.write({"speed": 60})

        await line.write({"speed": 61})
