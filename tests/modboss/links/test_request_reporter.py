# SPDX-License-Identifier: Apache-2.0
"""A link attributes failures, response times and queue time to the right unit."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest

from heliograph.modboss import AsyncDevice, Device, DeviceError, Link, Schema, holding_register
from heliograph.modboss.virtual import Close, Delay, InjectedFault, Refuse, Silence, VirtualDevice
from heliograph.modboss.virtual._server import Over
from heliograph.testing import Captured, capture
from tests.support.modbus import FakeModbusServer, scripted_server
from tests.support.virtual_time import virtual_time

TIMEOUT_S = 3


class Tank(Schema):
    level = holding_register(0, "uint16", mode="rw")


@asynccontextmanager
async def shared_link(
    *faults: InjectedFault | None, over: Over = "tcp"
) -> AsyncIterator[list[AsyncDevice[Tank]]]:
    """Yield a device for each fault, with unit IDs from 1. None is a healthy unit."""
    units = []
    for unit_id, fault in enumerate(faults, 1):
        units.append(VirtualDevice(Tank, {"level": 7}, unit=unit_id))
        if fault is not None:
            units[-1].inject(fault)
    async with (
        FakeModbusServer(*units, over=over, timeout=TIMEOUT_S) as server,
        Link(server.transport) as link,
    ):
        yield [AsyncDevice(Tank, link, unit.unit, retry=None) for unit in units]


async def read_all(*devices: AsyncDevice[Tank], deadline_s: float | None = None) -> None:
    """Queue a read for each device, in order, and ignore failures."""

    async def read(device: AsyncDevice[Tank]) -> None:
        with suppress(DeviceError, TimeoutError):
            async with asyncio.timeout(deadline_s):
                await device.read("level")

    await asyncio.gather(*map(read, devices))


def failures(events: Captured) -> list[tuple[int | None, str]]:
    return [
        (event.metadata.get("unit_id"), event.metadata["result"].reason)
        for event in events
        if event.event == "modboss.request.failed"
    ]


def seconds_by_unit(events: Captured, name: str, measurement: str) -> dict[int, float]:
    return {
        event.metadata["unit_id"]: round(event.measurements[measurement] / 1e9, 1)
        for event in events
        if event.event == name
    }


def response_times(events: Captured) -> dict[int, float]:
    return seconds_by_unit(events, "modboss.response.received", "response_time")


@pytest.mark.medium
@pytest.mark.parametrize("over", ["tcp", "rtu"])
@pytest.mark.parametrize(
    ("fault", "reason", "responding_units"),
    [
        (Silence(), "timeout", {1, 3}),
        (Refuse(4), "device_failure", {1, 2, 3}),
        (Refuse(11), "gateway_target", {1, 3}),
    ],
)
@virtual_time
async def test_failure_names_only_the_faulty_unit(
    over: Over, fault: InjectedFault, reason: str, responding_units: set[int]
) -> None:
    with capture("modboss.**") as events:
        async with shared_link(None, fault, None, over=over) as devices:
            await read_all(*devices * 4)

    assert failures(events) == [(2, reason)] * 4
    assert set(response_times(events)) == responding_units


@virtual_time
async def test_reconnect_after_timeouts_does_not_fail_a_queued_neighbor() -> None:
    with capture("modboss.**") as events:
        async with shared_link(Silence(), None) as (dead, healthy):
            await read_all(dead, dead, dead, healthy)

    events.assert_event("modboss.link.disconnected", metadata={"end": "silence"})
    assert failures(events) == [(1, "timeout")] * 3
    assert response_times(events) == {2: 0}


@pytest.mark.medium
@pytest.mark.parametrize("delay_s", [5, 8, 60])
@virtual_time
async def test_unit_that_stalls_the_gateway_does_not_implicate_its_neighbor(delay_s: int) -> None:
    with capture("modboss.**") as events:
        async with shared_link(Delay(delay_s), None) as (slow, healthy):
            await read_all(*[slow, healthy, healthy, healthy] * 3)

    assert [unit for unit, _ in failures(events) if unit is not None] == [1, 1, 1]
    responses = [event for event in events if event.event == "modboss.response.received"]
    assert max(event.measurements["response_time"] for event in responses) < 0.1e9


@virtual_time
async def test_second_dead_unit_is_named_from_its_third_timeout() -> None:
    with capture("modboss.**") as events:
        async with shared_link(Silence(), Silence(), None) as devices:
            await read_all(*devices * 4)

    assert [unit for unit, _ in failures(events)] == [1, None, 1, None, 1, 2, 1, 2]


@virtual_time
async def test_queue_wait_is_separate_from_response_time() -> None:
    with capture("modboss.**") as events:
        async with shared_link(Delay(2), None, None) as (slow, reader, writer):
            await asyncio.gather(slow.read(), reader.read(), writer.write({"level": 1}))

    assert response_times(events) == {1: 2, 2: 0, 3: 0}
    assert seconds_by_unit(events, "modboss.read_callback.stop", "queue_wait") == {1: 0, 2: 2}
    assert seconds_by_unit(events, "modboss.write_callback.stop", "queue_wait") == {3: 2}


@pytest.mark.medium
@virtual_time
async def test_response_time_excludes_connecting_and_message_spacing() -> None:
    async with (
        scripted_server() as server,
        Link(server.transport, connect_delay=2, message_spacing=1) as link,
    ):
        for _ in range(2):
            with capture("modboss.**") as events:
                await link.unit().read("holding_register", 0, 1)
            assert response_times(events) == {1: 0}


@virtual_time
async def test_request_canceled_in_the_queue_reports_only_its_wait() -> None:
    with capture("modboss.**") as events:
        async with shared_link(Silence(), None) as devices:
            await read_all(*devices, deadline_s=1)
            await asyncio.sleep(TIMEOUT_S)

    assert failures(events) == [(1, "timeout")]
    assert seconds_by_unit(events, "modboss.read_callback.exception", "queue_wait") == {1: 0, 2: 1}
    assert seconds_by_unit(events, "modboss.link.waited", "queue_wait") == {2: 1}


@pytest.mark.medium
@virtual_time
async def test_request_canceled_in_flight_reports_its_actual_outcome() -> None:
    async with (
        scripted_server(Delay(2), (Delay(2), Refuse(4))) as server,
        AsyncDevice(Tank, server.transport) as device,
    ):
        for expected in ([], [(1, "device_failure")]):
            with capture("modboss.**") as events:
                await read_all(device, deadline_s=1)
                await asyncio.sleep(2)
            assert failures(events) == expected
            assert response_times(events) == {1: 2}


@virtual_time
async def test_lost_connection_is_not_attributed_to_a_unit() -> None:
    with capture("modboss.**") as events:
        async with shared_link(None, Close()) as (first, second):
            await read_all(first, first, second)

    assert failures(events) == [(None, "lost")]


@virtual_time
async def test_failed_connection_attempt_is_not_a_failed_request() -> None:
    async with scripted_server() as server:
        transport = server.transport
    with capture("modboss.**") as events:
        async with AsyncDevice(Tank, transport) as device:
            await read_all(device, device)

    events.assert_event("modboss.link.unreachable")
    assert failures(events) == []


@virtual_time
async def test_closing_the_link_is_not_a_failure() -> None:
    with capture("modboss.**") as events:
        async with shared_link(Silence(), None) as devices:
            reads = asyncio.create_task(read_all(*devices))
            await asyncio.sleep(1)
        await reads

    assert failures(events) == []


@virtual_time
async def test_broadcast_has_no_response_time() -> None:
    async with scripted_server(over="rtu") as server, Link(server.transport) as link:
        with capture("modboss.**") as events:
            await link.unit(0).write("holding_register", 0, 1)

    assert response_times(events) == {}


def test_synchronous_device_reports_each_attempt() -> None:
    with (
        scripted_server(Refuse(6)) as server,
        Device(Tank, server.transport) as device,
        capture("modboss.**") as events,
    ):
        device.read("level")

    assert failures(events) == [(1, "device_busy")]
    attempts = [event for event in events if event.event == "modboss.read_callback.stop"]
    assert [event.measurements["queue_wait"] for event in attempts] == [0, 0]
