# SPDX-License-Identifier: Apache-2.0
"""A link does its own work, so canceling a caller or closing the link is safe in every state."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import pytest

import heliograph
from heliograph.modboss import DeviceError, Link, LinkClosedError, LinkLostError
from heliograph.modboss.virtual import Delay, Reset
from tests.modboss.links.support import FakeBusDevice
from tests.modboss.support import FakeClient
from tests.support.modbus import scripted_server
from tests.support.virtual_time import virtual_time

# With these options and a device that takes 1 s to respond, each step of a first write takes 1 s.
SLOW_LINK: dict[str, Any] = {"connect_delay": 1, "message_spacing": 1}
STEP_TIMES_S = {"starting": 0, "connecting": 0.5, "probing": 1.5, "pacing": 2.5, "in flight": 3.5}


def link_tasks() -> list[asyncio.Task[Any]]:
    return [task for task in asyncio.all_tasks() if task.get_name() == "heliograph.modboss.link"]


class GatedWriter(FakeClient):
    """Has no timeout, and sends a write once `gate` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = asyncio.Event()

    async def write_register(self, address: int, value: int, device_id: int) -> None:
        await self.gate.wait()
        await super().write_register(address, value, device_id)


@pytest.mark.parametrize("step", STEP_TIMES_S)
@virtual_time
async def test_canceled_write_is_only_executed_if_it_was_in_flight(step: str) -> None:
    device = FakeBusDevice("rtu+tcp", 1, 1)
    async with device.serve() as transport, Link(transport, **SLOW_LINK) as link:
        writing = asyncio.create_task(link.unit().write("holding_register", 1, 60))
        queued = asyncio.create_task(link.unit().write("holding_register", 2, 70))
        await asyncio.sleep(STEP_TIMES_S[step])
        writing.cancel()
        queued.cancel()

        values = await link.unit().read("holding_register", 1, 2)
        assert values == [60 if step == "in flight" else 1, 2]


@pytest.mark.parametrize("step", STEP_TIMES_S)
@virtual_time
async def test_close_fails_the_write_and_leaves_no_task(step: str) -> None:
    device = FakeBusDevice("rtu+tcp", 1, 1)
    was_sent = step == "in flight"
    async with device.serve() as transport, Link(transport, **SLOW_LINK) as link:
        writing = asyncio.create_task(link.unit().write("holding_register", 1, 60))
        await asyncio.sleep(STEP_TIMES_S[step])
        assert link_tasks()
        await link.close()

        assert not link_tasks()
        with pytest.raises(LinkLostError if was_sent else LinkClosedError):
            await writing
        await asyncio.sleep(10)
        assert not link.connected
    assert any(request.function == 6 for request in device.requests) == was_sent


@pytest.mark.parametrize("step", STEP_TIMES_S)
@virtual_time
async def test_link_survives_the_cancellation_of_its_task(step: str) -> None:
    device = FakeBusDevice("rtu+tcp", 1, 1)
    async with device.serve() as transport, Link(transport, **SLOW_LINK) as link:
        writing = asyncio.create_task(link.unit().write("holding_register", 1, 60))
        await asyncio.sleep(STEP_TIMES_S[step])
        [task] = link_tasks()
        task.cancel()

        assert await link.unit().read("holding_register", 9, 1) == [9]
        assert writing.cancelled()


@virtual_time
async def test_read_modify_write_canceled_during_its_read_writes_nothing() -> None:
    async with scripted_server(Delay(2)) as server, Link(server.transport) as link:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(link.read_and_write(3, 1, lambda old: old + 1, 6, 1), 1)
        assert await link.unit().read("holding_register", 1, 1) == [1]


@pytest.mark.parametrize(
    "options",
    [{}, {"close_after": 0}, {"close_after": 0.1}, {"connect_delay": 2}, {"message_spacing": 4}],
    ids=str,
)
@virtual_time
async def test_delay_longer_than_the_callers_timeout_does_not_starve_it(options: Any) -> None:
    responses = []
    async with (
        scripted_server(Reset(), Reset()) as server,
        Link(server.transport, **options) as link,
    ):
        for _ in range(20):
            with suppress(TimeoutError, DeviceError):
                async with asyncio.timeout(1):
                    responses.append(await link.unit().read("holding_register", 1, 1))
            await asyncio.sleep(2)
    assert responses[:3] == [[1]] * 3


@virtual_time
async def test_read_on_a_ready_link_needs_no_task() -> None:
    async with scripted_server(Delay(2)) as server, Link(server.transport) as link:
        await link.connect()
        reading = asyncio.create_task(link.unit().read("holding_register", 1, 1))
        await asyncio.sleep(1)
        assert not link_tasks()
        assert await reading == [1]


@pytest.mark.parametrize("spacing", [0, 1])
@virtual_time
async def test_events_have_the_context_of_their_caller(spacing: float) -> None:
    caller = ContextVar[int]("caller")
    callers = []

    async def read(number: int) -> None:
        caller.set(number)
        await link.unit().read("holding_register", 1, 1)

    events = ["modboss.link.connected", "modboss.link.waited", "modboss.response.received"]
    async with scripted_server() as server, Link(server.transport, message_spacing=spacing) as link:
        heliograph.attach_many("callers", events, lambda *_: callers.append(caller.get()))
        try:
            await asyncio.gather(read(1), read(2), read(3))
        finally:
            heliograph.detach("callers")
    assert callers == [1, 1, 2, 2, 3, 3]


@pytest.mark.parametrize("is_about_to_send", [False, True])
@virtual_time
async def test_cancellation_reaches_a_custom_client_immediately(is_about_to_send: bool) -> None:
    client = GatedWriter()
    async with Link(client) as link:
        writing = asyncio.create_task(link.unit().write("holding_register", 1, 60))
        await asyncio.sleep(1)
        if is_about_to_send:
            client.gate.set()
        writing.cancel()
        assert await link.unit().read("holding_register", 1, 1) == [1]


@virtual_time
async def test_close_lets_a_custom_client_complete_its_request() -> None:
    client = GatedWriter()
    async with Link(client) as link:
        writing = asyncio.create_task(link.unit().write("holding_register", 1, 60))
        await asyncio.sleep(1)
    client.gate.set()
    await writing
    assert not link_tasks()


@pytest.mark.medium
@virtual_time
async def test_canceled_request_is_released_while_the_client_is_stuck() -> None:
    class Values(list[int]):
        """A list that supports weak references."""

    client = GatedWriter()
    async with Link(client) as link:
        stuck = asyncio.create_task(link.unit().write("holding_register", 1, 60))
        await asyncio.sleep(1)
        values = Values([1, 2])
        reference = weakref.ref(values)
        with suppress(TimeoutError):
            await asyncio.wait_for(link.unit().write("holding_register", 2, values), 1)
        del values
        await asyncio.sleep(1)
        gc.collect()

        assert reference() is None
        client.gate.set()
        await stuck


@virtual_time
async def test_discarded_link_releases_its_client_without_garbage_collection() -> None:
    client = FakeClient()
    reference = weakref.ref(client)
    await Link(client).unit().read("holding_register", 1, 1)
    del client
    await asyncio.sleep(1)

    assert reference() is None
