# SPDX-License-Identifier: Apache-2.0
"""Unresponsive units leave a shared line to the others, but are still tried."""

import asyncio
from contextlib import asynccontextmanager, closing
from itertools import pairwise

import pytest
from pymodbus.client import AsyncModbusTcpClient, ModbusTcpClient

from heliograph import modboss
from heliograph.modboss import AsyncDevice, Link, Polling, ReplyTimeoutError
from heliograph.modboss.sunspec._model_chain import BASES, walk
from heliograph.modboss.virtual import Refuse, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.seeds import global_random_untouched
from tests.support.shared_line import SharedLine
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time

long_virtual_time = virtual_time(timeout=4000)


class Inverter(modboss.Schema):
    power = modboss.holding_register(0, "uint16")
    limit = modboss.holding_register(10, "uint16", mode="rw")


@asynccontextmanager
async def polled_line(dead=5, *, over="tcp", every=10, polling=None, **options):
    """Poll a healthy unit 1 and `dead` further units, which have just switched off."""
    line = SharedLine()
    polling = polling or Polling()
    async with line.serve(over) as url, Link(modboss.transport_from_url(url), **options) as link:
        for unit in range(1, dead + 2):
            polling.add(AsyncDevice(Inverter, link, unit), "power", every=every)
        async with polling:
            await asyncio.sleep(2)
            line.dead.update(range(2, dead + 2))
            yield line, polling


async def measure_intervals(line, unit, seconds=400):
    """Wait, and return the times between the requests that a unit has received meanwhile."""
    line.requests.clear()
    await asyncio.sleep(seconds)
    times = [request.at for request in line.requests if request.unit == unit]
    return [later - earlier for earlier, later in pairwise(times)]


@pytest.mark.medium
@pytest.mark.parametrize("converter_timeout_s", [None, 2.5])
@long_virtual_time
async def test_demoted_unit_is_tried_every_two_minutes_until_it_responds(converter_timeout_s):
    with capture("modboss.unit.*") as events:
        async with polled_line() as (line, polling):
            line.converter_timeout_s = converter_timeout_s
            dead = polling.groups[1]
            polling.add(dead.device, "limit", every=3600, retry=modboss.RetryPolicy())
            await asyncio.sleep(400)
            intervals = await measure_intervals(line, 2)
            assert sum(interval <= 90 for interval in intervals) <= 1, "only a wake-up is earlier"
            assert max(intervals) <= 120
            assert dead.failure.reason == ("gateway_target" if converter_timeout_s else "timeout")
            line.dead.clear()
            await asyncio.sleep(120)
            assert not any(group.failure for group in polling.groups)

    assert sorted((event.event, event.metadata["unit_id"]) for event in events) == [
        (f"modboss.unit.{name}", unit) for name in ("demoted", "restored") for unit in range(2, 7)
    ]


@long_virtual_time
async def test_explicit_calls_are_sent_and_their_response_ends_the_demotion():
    with capture("modboss.unit.restored", "modboss.request.skipped") as events:
        async with polled_line(3) as (line, polling):
            await events.until("modboss.request.skipped", timeout=300)
            device = polling.groups[1].device
            polling.remove(polling.groups[1])
            line.requests.clear()
            with pytest.raises(ReplyTimeoutError):
                await device.read("power")
            assert sum(request.unit == 2 for request in line.requests) == 3
            line.dead.clear()
            await device.write({"limit": 7}, verify=True)

    assert line.value(2, 10) == 7
    assert events[-1].event == "modboss.unit.restored"


@pytest.mark.medium
@pytest.mark.parametrize("over", ["tcp", "rtu"])
@pytest.mark.parametrize("converter_timeout_s", [None, 2.5])
@long_virtual_time
async def test_unit_that_misses_the_request_that_wakes_it_returns(over, converter_timeout_s):
    async with polled_line(3, over=over) as (line, polling):
        line.converter_timeout_s = converter_timeout_s
        await asyncio.sleep(180)

        def wake_up(request):
            if request.unit == 2 and not request.is_executed:
                line.dead.discard(2)
                asyncio.get_running_loop().call_later(20, fall_asleep)

        def fall_asleep():
            if polling.groups[1].failure:
                line.dead.add(2)

        line.on_request = wake_up
        await asyncio.sleep(300)
        assert polling.groups[1].failure is None


@pytest.mark.medium
@pytest.mark.parametrize(("dead", "seconds", "wake_ups"), [(1, 1000, 3), (8, 7500, 1)])
@virtual_time(timeout=10_000)
async def test_wake_ups_are_rarer_on_a_crowded_line(dead, seconds, wake_ups):
    async with polled_line(dead, every=100) as (line, _):
        await asyncio.sleep(290)
        intervals = await measure_intervals(line, 2, seconds - 290)
    assert sum(interval < 7 for interval in intervals) == wake_ups


@long_virtual_time
async def test_write_is_not_repeated_to_wake_a_unit():
    async with polled_line(1) as (line, polling):
        await asyncio.sleep(100)
        device = polling.groups[1].device
        polling.remove(polling.groups[1])
        await asyncio.sleep(300)
        line.requests.clear()
        with device.link.find_demotion(2).take_turn(), pytest.raises(ReplyTimeoutError):
            await device.unit.write("holding_register", 10, 7)
    assert [request.number for request in line.requests if request.unit == 2] == [7]


@pytest.mark.medium
@long_virtual_time
async def test_unit_that_returns_between_two_polls_skips_none():
    async with polled_line() as (line, _):
        await asyncio.sleep(300)
        line.dead.clear()
        assert max(await measure_intervals(line, 2, 160)) < 10.5


@long_virtual_time
async def test_demoted_unit_on_a_closed_link_is_not_polled_in_a_busy_loop():
    cycles = []
    async with polled_line(1, polling=Polling(on_cycle=cycles.append)) as (_, polling):
        await asyncio.sleep(100)
        await polling.groups[1].device.link.close()
        cycles.clear()
        await asyncio.sleep(60)
        assert isinstance(polling.groups[1].failure, modboss.LinkClosedError)
        assert len(cycles) < 20


@pytest.mark.medium
@long_virtual_time
async def test_restart_polls_a_demoted_unit():
    async with polled_line() as (line, polling):
        await asyncio.sleep(300)
        line.dead.clear()
        await asyncio.sleep(3)
        assert sum(group.failure is not None for group in polling.groups) > 2
        for group in polling.groups:
            polling.restart(group)
        await asyncio.sleep(1.5)
        assert not any(group.failure for group in polling.groups)


@pytest.mark.medium
@pytest.mark.parametrize(("max_backoff", "interval_s"), [(0, 10), (30, 33), (45, 48)])
@long_virtual_time
async def test_explicit_max_backoff_applies_to_demoted_units(max_backoff, interval_s):
    async with polled_line(2, polling=Polling(max_backoff=max_backoff)) as (line, _):
        await asyncio.sleep(200)
        assert round(max(await measure_intervals(line, 2, 150))) == interval_s


@pytest.mark.medium
@long_virtual_time
async def test_demotion_can_be_turned_off():
    with capture("modboss.unit.*") as events:
        async with polled_line(2, demotion=False) as (line, _):
            assert max(await measure_intervals(line, 2)) < 37
    assert not events


@pytest.mark.medium
@long_virtual_time
async def test_outage_of_the_whole_line_demotes_no_unit():
    with capture("modboss.unit.*") as events:
        async with polled_line(3, over="rtu") as (line, polling):
            line.dead.update((0, 1))
            for _ in range(10):  # a broadcast succeeds, but not because a unit has responded
                await polling.groups[0].device.link.unit(0).write("holding_register", 10, 1)
                await asyncio.sleep(30)
            line.dead.clear()
            await asyncio.sleep(35)
            assert not any(group.failure for group in polling.groups)
    assert not events


@pytest.mark.medium
@long_virtual_time
async def test_search_for_ignored_registers_finishes_on_a_shared_line():
    units = [VirtualDevice(Inverter, unit=unit) for unit in (1, 2)]
    units[1].inject(Silence(), names="limit")
    polling = Polling()
    async with VirtualServer(*units) as server, Link(server.transport) as link, polling:
        polling.add(AsyncDevice(Inverter, link, 1), "power", every=5)
        device = AsyncDevice(Inverter, link, 2, on_refusal="split")
        group = polling.add(device, every=5, retry=modboss.RetryPolicy(attempts=6))
        with units[1].inject(Silence()):
            await asyncio.sleep(100)
        await asyncio.sleep(200)
        assert (group.failure, list(group.missing)) == (None, ["limit"])


@long_virtual_time
async def test_sunspec_discovery_tries_a_second_address_in_one_turn():
    async with polled_line(1) as (_, polling):
        await asyncio.sleep(100)
        device = polling.groups[1].device
        reasons = {}

        async def fetch(address, count):
            try:
                return await device.unit.read("holding_register", address, count)
            except ReplyTimeoutError as error:
                reasons[address] = error.reason
                raise

        with device.link.find_demotion(2).take_turn(force=True), pytest.raises(ReplyTimeoutError):
            await walk(fetch)
        assert reasons == dict.fromkeys(BASES[:2], "timeout")


@pytest.mark.medium
@long_virtual_time
async def test_devices_that_share_an_async_pymodbus_client_take_turns():
    line = SharedLine()
    line.dead.update((2, 3))
    async with line.serve("tcp") as url:
        port = modboss.transport_from_url(url).port
        client = AsyncModbusTcpClient("127.0.0.1", port=port, retries=0)
        async with client, Polling() as polling:
            for unit in (1, 2, 3):
                polling.add(AsyncDevice(Inverter, client, unit), "power", every=2)
            await asyncio.sleep(300)
            intervals = await measure_intervals(line, 2, 250)
            assert sum(interval <= 45 for interval in intervals) <= 1, "only a wake-up is earlier"
            line.dead.clear()
            await asyncio.sleep(120)
            assert not any(group.failure for group in polling.groups)


@pytest.mark.parametrize("code", [10, 11])
@real_time
async def test_sync_pymodbus_client_demotes_a_unit_that_its_converter_cannot_reach(code):
    units = [VirtualDevice(Inverter, unit=unit) for unit in (1, 2)]
    async with VirtualServer(*units) as server:
        client = ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S)
        with closing(client), capture("modboss.unit.*") as events:
            healthy, dead = (AsyncDevice(Inverter, client, unit) for unit in (1, 2))
            with units[1].inject(Refuse(code)):
                for _ in range(4):
                    await healthy.read("power")
                    with pytest.raises(modboss.ExceptionReplyError):
                        await dead.read("power", retry=None)
            with units[1].inject(Refuse(2)), pytest.raises(modboss.IllegalDataAddressError):
                await dead.read("power")
    assert [event.event for event in events] == ["modboss.unit.demoted", "modboss.unit.restored"]


@long_virtual_time
async def test_turns_of_demoted_units_do_not_use_the_global_random_generator():
    with global_random_untouched():
        async with polled_line(dead=1):
            await asyncio.sleep(200)
