# SPDX-License-Identifier: Apache-2.0
"""Polls take turns with a link's other requests, which keep their order."""

import asyncio
import time
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest

from heliograph import modboss
from heliograph.modboss import AsyncDevice, Link, Polling
from tests.support.gateway import run_gateway
from tests.support.modbus_clients import CLIENTS, open_client
from tests.support.shared_line import READ_REGISTERS, WRITE_REGISTER, SharedLine, call_proxy
from tests.support.virtual_time import virtual_time

PROXY_PORT = 5020
POWER = 0
LIMIT = 10
SCHEMA = "holding_registers: {power: {address: 0}, limit: {address: 10, mode: rw}}"


class Charger(modboss.Schema):
    power = modboss.holding_register(POWER, "uint16")
    limit = modboss.holding_register(LIMIT, "uint16", mode="rw")


class SlowLine:
    """Queues requests, each for another unit, on a line where a response takes 1.1 s."""

    def __init__(self, line, link, polling):
        self._line = line
        self._link = link
        self._polling = polling
        self.tasks = {}

    async def queue(self, *kinds):
        """Queue a `poll`, `read` or `write` for each of the units 1, 2 and so on."""
        for unit, kind in enumerate(kinds, 1):
            device = AsyncDevice(Charger, self._link, unit)
            if kind == "poll":
                self._polling.add(device, "power", every=None)
                await asyncio.sleep(0.101)  # the group starts in the next time slot
            else:
                call = device.read("power") if kind == "read" else device.write({"limit": 1})
                self.tasks[unit] = asyncio.create_task(call)
                await asyncio.sleep(0.001)

    async def wait_for_order(self):
        """Return the units in the order of their requests."""
        await asyncio.sleep(15)
        return [request.unit for request in self._line.requests]


@asynccontextmanager
async def slow_line(kind="built-in", on_cycle=None, dead=()):
    line = SharedLine(latency_s=1.1)
    line.dead.update(dead)
    async with (
        line.serve("tcp") as url,
        open_client(kind, modboss.transport_from_url(url)) as client,
        Link(client) as link,
        Polling(on_cycle=on_cycle) as polling,
    ):
        yield SlowLine(line, link, polling)


@pytest.mark.parametrize("kind", CLIENTS)
@virtual_time
async def test_oldest_call_follows_each_poll(kind):
    async with slow_line(kind) as line:
        await line.queue("poll", "poll", "poll", "poll", "write", "read", "write")
        assert await line.wait_for_order() == [1, 5, 2, 6, 3, 7, 4]


@pytest.mark.parametrize("first", ["poll", "write"])
@virtual_time
async def test_poll_overtakes_no_write_or_explicit_read(first):
    async with slow_line() as line:
        await line.queue(first, "write", "read", "write", "poll", "poll")
        assert await line.wait_for_order() == [1, 2, 3, 4, 5, 6]


@virtual_time
async def test_calls_go_first_for_as_long_as_a_failed_poll_took():
    async with slow_line(dead={1}) as line:
        await line.queue("poll", "poll", "poll", *["write"] * 5)
        # The timeout is three seconds, in which three writes start.
        assert (await line.wait_for_order())[:8] == [1, 4, 5, 6, 2, 7, 3, 8]


@virtual_time
async def test_canceled_call_leaves_its_turn_to_the_next_call():
    async with slow_line() as line:
        await line.queue("poll", "poll", "write", "write")
        line.tasks[3].cancel()
        assert await line.wait_for_order() == [1, 4, 2]


@virtual_time
async def test_write_that_a_poll_callback_starts_is_not_a_poll():
    writes = []

    def on_cycle(update):
        if not writes:
            device = AsyncDevice(Charger, update.device.link, 9)
            writes.append(asyncio.create_task(device.write({"limit": 1})))

    async with slow_line(on_cycle=on_cycle) as line:
        await line.queue("poll", "poll", "poll", "poll")
        assert await line.wait_for_order() == [1, 2, 9, 3, 4]


@pytest.mark.medium
@virtual_time
async def test_busy_callers_do_not_starve_polling():
    line = SharedLine(latency_s=0.1)

    async def keep_writing(device):
        while time.monotonic() < end:
            await device.write({"limit": 1})

    async with (
        line.serve("tcp") as url,
        Link(modboss.transport_from_url(url)) as link,
        Polling() as polling,
    ):
        end = time.monotonic() + 20
        devices = [AsyncDevice(Charger, link, unit) for unit in range(1, 5)]
        groups = [polling.add(device, "power", every=1) for device in devices]
        await asyncio.gather(*map(keep_writing, devices))

    assert sum(request.is_write for request in line.requests) > 100
    assert [group.missed for group in groups] == [0] * 4
    assert all(len(line.executed(unit, READ_REGISTERS, POWER)) >= 19 for unit in range(1, 5))


@pytest.mark.medium
@virtual_time
async def test_busy_caller_does_not_starve_polling_next_to_a_dead_unit():
    line = SharedLine(latency_s=0.1)
    line.dead.add(2)
    async with (
        line.serve("tcp") as url,
        Link(modboss.transport_from_url(url), demotion=False) as link,
        Polling(max_backoff=0) as polling,
    ):
        healthy, dead = (AsyncDevice(Charger, link, unit) for unit in (1, 2))
        for device in (healthy, dead):
            polling.add(device, "power", every=1)
        for _ in range(200):
            await healthy.write({"limit": 1})

    times = [request.at for request in line.executed(1, READ_REGISTERS, POWER)]
    assert len(times) > 5
    assert max(later - earlier for earlier, later in pairwise(times)) < 7, "about two timeouts"


@asynccontextmanager
async def gateway_on_line(directory, line, unit_count, rule, over="tcp"):
    """Poll each unit every two seconds, and let proxy clients read and write."""
    (directory / "charger.yaml").write_text(SCHEMA)
    async with line.serve(over) as url:
        devices = {
            f"unit{unit}": {
                "address": url,
                "unit": unit,
                "schema": "charger.yaml",
                "groups": {"fast": {"every": 2, "names": ["power"]}},
                "writes": {"limit": rule},
                "serve": [{"listen": f"127.0.0.1:{PROXY_PORT}", "writes": ["limit"]}],
            }
            for unit in range(1, unit_count + 1)
        }
        async with run_gateway(directory, {"devices": devices, "disk_buffer": False}):
            await asyncio.sleep(10)
            yield


@pytest.mark.medium
@virtual_time
async def test_busy_proxy_clients_do_not_starve_polling(tmp_path):
    line = SharedLine(latency_s=0.1)

    async def keep_reading(unit):
        address = 100  # each read has another address, so that none is served from the cache
        while time.monotonic() < end:
            address += 1
            assert await call_proxy(PROXY_PORT, unit, READ_REGISTERS, address, 1)

    async with gateway_on_line(tmp_path, line, 4, {}):
        line.requests.clear()
        end = time.monotonic() + 30
        await asyncio.gather(*map(keep_reading, [1, 2, 3, 4] * 2))

    assert len(line.requests) > 290, "the line is saturated"
    assert all(len(line.executed(unit, READ_REGISTERS, POWER)) >= 14 for unit in range(1, 5))


@pytest.mark.medium
@pytest.mark.parametrize("over", ["tcp", "rtu"])
@virtual_time
async def test_eight_dead_neighbors_delay_a_watchdog_and_safe_by_at_most_15_s(tmp_path, over):
    line = SharedLine()
    async with gateway_on_line(tmp_path, line, 9, {"for": 60, "safe": 6, "repeats": True}, over):
        await call_proxy(PROXY_PORT, 1, WRITE_REGISTER, LIMIT, 10)
        expires_at = time.monotonic() + 60
        await asyncio.sleep(25)
        line.dead.update(range(2, 10))
        await asyncio.sleep(150)
        feeds = line.executed(1, WRITE_REGISTER, LIMIT)
        times = [*(feed.at for feed in feeds), time.monotonic()]

    assert max(later - earlier for earlier, later in pairwise(times)) <= 15
    assert min(feed.at for feed in feeds if feed.number == 6) <= expires_at + 15
