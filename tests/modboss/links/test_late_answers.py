# SPDX-License-Identifier: Apache-2.0
"""A late answer is never taken for the answer to another request, whatever it comes through."""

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
from heliograph.modboss.links.late_responses import LateResponses, ResponseSignature
from tests.modboss.links.support import DROP, ROUTES, FakeBusDevice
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


RIGHT = {"speed": 1, "temperature": 9, "pressure": 20, "level": 30}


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
        for name, value in RIGHT.items():
            assert await line.read(name) == value
        assert await line.read() == RIGHT


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("ignores", [False, True], ids=["refuses", "ignores"])
@virtual_time
async def test_no_value_is_ever_another_ones(route: str, ignores: bool) -> None:
    chance = random.Random(7)
    delays = [chance.choice([0, 0, 1.3, 2.2]) * RESPONSE_TIMEOUT_S for _ in range(12)]
    device = FakeBusDevice(route, *delays, functions=(3,), ignores_unsupported=ignores)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        for _ in range(16):
            address, count = chance.randrange(50), chance.choice([1, 1, 2])
            with suppress(DeviceError):
                found = await unit.read("holding_register", address, count)
                assert found == list(range(address, address + count))
        assert await unit.read("holding_register", 7, 1) == [7]


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp, latest ID"])
@virtual_time
async def test_a_new_connection_does_not_make_a_late_answer_right(route: str) -> None:
    device = FakeBusDevice(route, 1.5 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        with pytest.raises(ReplyTimeoutError):
            await unit.read("holding_register", 1, 1)
        await link.disconnect()

        assert await unit.read("holding_register", 9, 1) == [9]


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp"])
@virtual_time
async def test_the_next_program_on_the_line_gets_no_late_answer(route: str) -> None:
    device = FakeBusDevice(route, 1.5 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport:
        async with Link(transport) as link:
            with pytest.raises(ReplyTimeoutError):
                await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 1, 1)
        async with Link(transport) as link:
            assert await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 9, 1) == [9]


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp, ID 0"])
@virtual_time
async def test_polling_goes_on_with_right_values(route: str) -> None:
    device = FakeBusDevice(route, 0, 0, 1.3 * RESPONSE_TIMEOUT_S, 0, 0, 0, 2.5 * RESPONSE_TIMEOUT_S)
    async with (
        device.serve() as transport,
        AsyncDevice(Line, transport, timeout=RESPONSE_TIMEOUT_S) as line,
    ):
        polling = Polling(max_backoff=0)
        groups = [polling.add(line, name, every=0.02) for name in RIGHT]
        async with polling:
            async for update in polling.updates():
                assert update.values.items() <= RIGHT.items()
                if not device.delays and all(each.values for each in groups):
                    break


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp, latest ID"])
@virtual_time
async def test_other_units_of_a_line_need_no_check(route: str) -> None:
    device = FakeBusDevice(route, 1.3 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport, Link(transport) as link:
        with pytest.raises(ReplyTimeoutError):
            await link.unit(5, timeout=RESPONSE_TIMEOUT_S).read("holding_register", 1, 1)

        # With all the time it needs: if its own answer came late, it would be checked, too.
        assert await link.unit(6).read("holding_register", 9, 1) == [9]
    assert [request.function for request in device.requests if request.unit == 6] == [3]


@pytest.mark.parametrize("route", ROUTES)
@virtual_time
async def test_a_late_confirmation_is_not_taken_for_that_of_the_next_write(route: str) -> None:
    device = FakeBusDevice(route, 1.3 * RESPONSE_TIMEOUT_S)
    async with device.serve() as transport, Link(transport) as link:
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        with pytest.raises(ReplyTimeoutError):
            await unit.write("holding_register", 1, 100)
        await unit.write("holding_register", 1, 200)

        assert await unit.read("holding_register", 1, 1) == [200]


@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp"])
@virtual_time
async def test_a_lost_answer_costs_no_request_but_the_next_one(route: str) -> None:
    device = FakeBusDevice(route, DROP)
    async with device.serve() as transport, Link(transport) as link:
        with pytest.raises(ReplyTimeoutError):
            await link.unit(timeout=RESPONSE_TIMEOUT_S).read("holding_register", 7, 1)

        assert await link.unit().read("holding_register", 7, 1) == [7]
        await link.unit().write("holding_register", 7, 8)
    assert [request.function for request in device.requests] == [3, 3, 6]


@virtual_time
async def test_a_board_that_knows_only_coils_is_written_after_a_lost_answer() -> None:
    device = FakeBusDevice("rtu", DROP, functions=(1, 5), ignores_unsupported=True)
    async with device.serve(RESPONSE_TIMEOUT_S) as transport, Link(transport) as link:
        with pytest.raises(ReplyTimeoutError):
            await link.unit().write("coil", 1, 1)

        await link.unit().write("coil", 1, 1)


@virtual_time
async def test_a_gateways_late_confirmation_does_not_confirm_a_write_over_a_new_connection() -> (
    None
):
    """The gateway closes the connection, and gives what its line answers the latest number."""
    taken: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await reader.read(260):
            taken.append(request)
            if len(taken) == 1:
                return
            if len(taken) == 2:  # what the first write is answered, at last
                writer.write(request[:4] + taken[0][4:5] + b"\x06" + taken[0][6:12])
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


# -- What may still come ---------------------------------------------------------------------------


def test_only_an_answer_that_would_be_wrong_needs_a_check() -> None:
    late = LateResponses()
    late.missed(1, 3, 2, address=7)
    assert not late.is_ambiguous(1, 3, 2, 7)
    assert late.is_ambiguous(1, 3, 2, 8)
    assert late.is_ambiguous(1, 3, 1, 7)
    assert not late.is_ambiguous(1, 4, 2, 7)
    assert not late.is_ambiguous(1, 6, 0, 7)
    assert not late.is_ambiguous(2, 3, 2, 8)

    late.missed(1, 6, 0, address=7)
    assert late.is_ambiguous(1, 3, 2, 7), "the value may be that of before the write"
    assert late.is_ambiguous(1, 6, 0, 7)


def test_a_late_answer_ends_the_doubt() -> None:
    late = LateResponses()
    late.missed(1, 3, 2)
    assert 1 in late
    assert 2 not in late

    assert not late.record_unsolicited(1, ResponseSignature(3, 2))
    assert not late.record_unsolicited(2, ResponseSignature(3, 4))
    assert late.record_unsolicited(1, ResponseSignature(3, 4))
    assert not late


def test_an_exception_may_answer_any_request_of_its_function() -> None:
    late = LateResponses()
    late.missed(1, 3, 2)

    assert late.record_unsolicited(1, ResponseSignature(3, None))


def test_a_check_has_another_function_and_then_another_count() -> None:
    late = LateResponses()
    late.missed(1, 3, 1)
    assert late.choose_probe(1, 3) == (4, 1)
    late.missed(1, 4, 1)
    late.probe_failed(1)
    assert late.choose_probe(1, 3) == (3, 2)
    assert late.choose_probe(1, 1) == (1, 1)
    assert late.choose_probe(1, 16) == (4, 1)

    late.record_response(1, 3, 2, refused=False)
    assert not late


def test_a_check_that_looks_like_an_earlier_one_leaves_a_doubt() -> None:
    late = LateResponses()
    for function in (3, 4, 4):
        late.missed(1, function, 1)
    late.record_response(1, 4, 1, refused=True)
    assert late.choose_probe(1, 3) == (3, 1)

    late.record_response(1, 3, 1, refused=False)
    assert not late


def test_a_unit_that_is_off_fills_no_memory() -> None:
    late = LateResponses()
    for _ in range(1000):
        late.missed(1, 3, 1)
    for _ in range(4):
        assert late.record_unsolicited(1, ResponseSignature(3, 2))
    assert not late
