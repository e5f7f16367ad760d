# SPDX-License-Identifier: Apache-2.0
"""Polls, proxy reads and leases on a line where some units are switched off."""

import asyncio
import time
from contextlib import asynccontextmanager
from itertools import pairwise
from statistics import median

import pytest

from heliograph.testing import capture
from tests.support.gateway import proxy_entry, run_gateway
from tests.support.shared_line import READ_REGISTERS, WRITE_REGISTER, SharedLine, call_proxy
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.medium
long_virtual_time = virtual_time(timeout=4000)

DEVICE_FILE = """
holding_registers:
  power: {address: 0}
  timer: {address: 5, mode: rw}
  coarse_timer: {address: 7, codec: uint16, mode: rw, scale: 60}
  limit: {address: 10, mode: rw}
  reserve: {address: 20, mode: rw}
  command: {address: 30, mode: w}
"""
COARSE_TIMER = 7
LIMIT = 10
RESERVE = 20
SAFE = 6
TIMEOUT_S = 3


@asynccontextmanager
async def gateway_on_line(directory, *, every=10, **settings):
    """Poll four units. `settings` apply to `unit1`."""
    (directory / "unit.yaml").write_text(DEVICE_FILE)
    line = SharedLine()
    async with line.serve("tcp") as url:
        groups = {"all": {"every": every, "names": ["power"]}}
        entry = {"address": url, "schema": "unit.yaml", "groups": groups}
        devices = {f"unit{unit}": {**entry, "unit": unit} for unit in range(1, 5)}
        devices["unit1"] |= settings
        async with run_gateway(directory, {"devices": devices, "page": "127.0.0.1:0"}) as gateway:
            await gateway.wait_for_device("unit4")
            yield gateway, line


def lease(seconds, **settings):
    return {"for": seconds, "safe": SAFE, **settings}


def intervals_of(line, unit):
    """Return the times between a unit's tries, of which one may repeat its read as a wake-up."""
    times = [request.at for request in line.requests if request.unit == unit]
    wake_ups = [later for earlier, later in pairwise(times) if later - earlier < TIMEOUT_S + 0.1]
    if wake_ups:
        times.remove(wake_ups[0])
    return [later - earlier for earlier, later in pairwise(times)]


@pytest.mark.parametrize(
    ("writes", "final_value"),
    [
        ({"limit": lease(60)}, SAFE),
        ({"limit": lease(60), "reserve": lease(60)}, SAFE),
        ({"limit": lease(60, repeats=True)}, SAFE),
        ({"limit": lease(3000, repeats=True)}, 50),
        ({"limit": lease(3000)}, 50),
        ({"command": lease(3000)}, 50),
    ],
)
@long_virtual_time
async def test_leased_unit_costs_one_timeout_every_30_seconds(tmp_path, writes, final_value):
    async with gateway_on_line(tmp_path, writes=writes) as (gateway, line):
        await gateway.write("unit1", **dict.fromkeys(writes, 50))
        line.dead.update((1, 2, 3))
        await asyncio.sleep(250)
        line.requests.clear()
        await asyncio.sleep(200)
        assert 20 < min(intervals_of(line, 1)) <= max(intervals_of(line, 1)) <= 30
        line.dead.remove(1)
        await asyncio.sleep(30 + TIMEOUT_S + 1)  # a second lease waits for a tick and a neighbor
        assert set(line.registers.values()) == {final_value}


@long_virtual_time
async def test_returning_unit_that_ignores_reads_has_its_watchdog_fed(tmp_path):
    writes = {"limit": lease(3000, repeats=True)}
    async with gateway_on_line(tmp_path, writes=writes) as (gateway, line):
        await gateway.write("unit1", limit=50)
        line.dead.add(1)
        await asyncio.sleep(200)
        line.dead.clear()
        line.unreadable.add(1)
        line.requests.clear()
        returned_at = time.monotonic()
        with capture("modboss.unit.restored") as events:
            await asyncio.sleep(200)
        feeds = [request.at for request in line.executed(1, WRITE_REGISTER, LIMIT)]
        times = [returned_at, *feeds, time.monotonic()]

    assert events
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert max(gaps) <= 30
    assert median(gaps[3:12]) < 6, "while the feeds are unconfirmed"
    assert median(gaps[-10:]) < 6


@long_virtual_time
async def test_short_dropout_does_not_delay_the_safe_value(tmp_path):
    async with gateway_on_line(tmp_path, writes={"limit": lease(20)}) as (gateway, line):
        await gateway.write("unit1", limit=50)
        line.dead.add(1)
        await asyncio.sleep(58)
        line.dead.clear()
        await asyncio.sleep(5)
        assert line.value(1, LIMIT) == SAFE


@pytest.mark.parametrize("settings", [{}, {"timer": "timer"}])
@pytest.mark.parametrize("failure_s", [30, 38, 46, 54])
@long_virtual_time
async def test_expired_value_is_never_repeated(tmp_path, failure_s, settings):
    writes = {"limit": lease(60, repeats=True, **settings)}
    async with gateway_on_line(tmp_path, writes=writes) as (gateway, line):
        await gateway.write("unit1", limit=50)
        expires_at = time.monotonic() + 60
        await asyncio.sleep(failure_s)
        line.dead.update((2, 3, 4))
        with capture("gateway.write.*", "modboss.write.exception") as events:
            await asyncio.sleep(90)

    requests = line.executed(1, WRITE_REGISTER, LIMIT)
    assert {request.number for request in requests if request.at > expires_at} == {SAFE}
    assert [event.event for event in events] == ["gateway.write.reverted"]


@pytest.mark.parametrize("change", ["stop", "reload"])
@long_virtual_time
async def test_timeout_of_a_neighbor_does_not_keep_a_lease_from_ending_early(tmp_path, change):
    async with gateway_on_line(tmp_path, every=1, writes={"limit": lease(600)}) as (gateway, line):
        gateway.config["shutdown_timeout"] = 10  # the default
        gateway.reload()
        await asyncio.sleep(1)
        await gateway.write("unit1", limit=50)
        await asyncio.sleep(15)
        line.dead.add(2)
        await async_wait_until(lambda: not line.requests[-1].is_executed)
        if change == "stop":
            await gateway.stop()
        else:
            del gateway.config["devices"]["unit1"]
            gateway.reload()
            await asyncio.sleep(15)
        assert line.value(1, LIMIT) == SAFE


@pytest.mark.parametrize("failure_s", [0, 10.5])
@long_virtual_time
async def test_leases_of_dead_units_do_not_starve_a_healthy_units_watchdog(tmp_path, failure_s):
    (tmp_path / "unit.yaml").write_text(DEVICE_FILE)
    line = SharedLine()
    async with line.serve("tcp") as url:
        groups = {"all": {"every": 1, "names": ["power"]}}
        entry = {"address": url, "schema": "unit.yaml", "groups": groups}
        devices = {
            f"unit{unit}": {**entry, "unit": unit, "writes": {"limit": lease(30)}}
            for unit in range(1, 10)
        }
        devices["unit1"]["writes"] = {"limit": lease(3000, repeats=True)}
        async with run_gateway(tmp_path, {"devices": devices}) as gateway:
            for name in devices:
                await gateway.wait_for_device(name)
                await gateway.write(name, limit=50)
            await asyncio.sleep(failure_s)
            line.dead.update(range(2, 10))
            await asyncio.sleep(250)
            feeds = [request.at for request in line.executed(1, WRITE_REGISTER, LIMIT)]
            times = [*feeds, time.monotonic()]
            line.dead.clear()
            await asyncio.sleep(40)
            assert {line.value(unit, LIMIT) for unit in range(2, 10)} == {SAFE}

    assert max(later - earlier for earlier, later in pairwise(times)) < 10


@long_virtual_time
async def test_timer_that_counts_minutes_runs_until_the_lease_expires(tmp_path):
    writes = {"limit": lease(120, repeats=True, timer="coarse_timer")}
    async with gateway_on_line(tmp_path, writes=writes) as (gateway, line):
        await gateway.write("unit1", limit=50)
        await asyncio.sleep(119)
        minutes = [request.number for request in line.executed(1, WRITE_REGISTER, COARSE_TIMER)]
        assert (minutes[0], min(minutes), minutes[-1]) == (2, 1, 1)
        await asyncio.sleep(5)
        assert (line.value(1, LIMIT), line.value(1, COARSE_TIMER)) == (SAFE, 0)


@pytest.mark.parametrize(
    ("converter_timeout_s", "outage_s", "repeats"), [(None, 40, False), (1, 200, True)]
)
@long_virtual_time
async def test_unit_that_restarts_on_a_busy_line_gets_its_leased_value_back(
    tmp_path, converter_timeout_s, outage_s, repeats
):
    writes = {"limit": lease(600, repeats=repeats)}
    async with gateway_on_line(tmp_path, every=1, writes=writes) as (gateway, line):
        line.converter_timeout_s = converter_timeout_s
        await gateway.write("unit1", limit=50)
        await asyncio.sleep(30)
        line.dead.add(1)
        line.registers[1, LIMIT] = 100
        await asyncio.sleep(outage_s)
        line.dead.clear()
        await asyncio.sleep(45)
        assert line.value(1, LIMIT) == 50

        line.registers[1, LIMIT] = 20
        await asyncio.sleep(30)
        assert line.value(1, LIMIT) == 20, "an operator's later change is kept"


@long_virtual_time
async def test_timeouts_of_neighbors_are_not_taken_for_a_restart(tmp_path):
    async with gateway_on_line(tmp_path, every=1, writes={"limit": lease(600)}) as (gateway, line):
        await gateway.write("unit1", limit=50)
        await asyncio.sleep(30)
        with capture("gateway.write.*", "modboss.link.connected") as events:
            line.dead.update((2, 3, 4))
            await asyncio.sleep(5)
            line.registers[1, LIMIT] = 20
            await asyncio.sleep(60)

    assert line.value(1, LIMIT) == 20
    assert {event.event for event in events} == {
        "modboss.link.connected",
        "gateway.write.overruled",
    }


@long_virtual_time
async def test_proxy_skips_reads_of_a_demoted_unit_but_sends_writes(tmp_path):
    settings = {"writes": {"limit": {}}, "serve": [proxy_entry(writes=["limit"])]}
    async with gateway_on_line(tmp_path, **settings) as (gateway, line):
        port = gateway.proxy_port("unit1")
        line.dead.update((1, 2, 3))
        await asyncio.sleep(300)
        line.requests.clear()
        for _ in range(40):
            assert await call_proxy(port, 1, READ_REGISTERS, LIMIT, 1) is None
            await asyncio.sleep(5)
        assert min(intervals_of(line, 1)) > 60
        line.dead.clear()
        assert await call_proxy(port, 1, WRITE_REGISTER, LIMIT, 50) == 50
        assert await call_proxy(port, 1, READ_REGISTERS, LIMIT, 1) == 50


@long_virtual_time
async def test_rarely_polled_device_is_polled_when_its_clients_get_it_demoted(tmp_path):
    settings = {"groups": {"all": {"every": 3600}}, "serve": [proxy_entry()]}
    async with gateway_on_line(tmp_path, **settings) as (gateway, line):
        line.dead.add(1)
        for _ in range(6):
            await call_proxy(gateway.proxy_port("unit1"), 1, READ_REGISTERS, 99, 1)
            await asyncio.sleep(10)
        assert gateway.gateway.state()["devices"]["unit1"]["state"] == "failing"


@long_virtual_time
async def test_ignored_poll_group_does_not_keep_a_live_device_demoted(tmp_path):
    groups = {
        "ignored": {"every": 10, "names": ["reserve"]},
        "hourly": {"every": 3600, "names": ["power"]},
    }
    async with gateway_on_line(tmp_path, groups=groups, serve=[proxy_entry()]) as (gateway, line):
        line.ignored_addresses.add(RESERVE)
        line.registers[1, LIMIT] = 50
        for _ in range(5):
            with capture("modboss.unit.demoted") as demotions:
                await demotions.until("modboss.unit.demoted", timeout=300)
            await asyncio.sleep(6)
            assert await call_proxy(gateway.proxy_port("unit1"), 1, READ_REGISTERS, LIMIT, 1) == 50


@long_virtual_time
async def test_page_shows_demotions_until_a_reload_turns_them_off(tmp_path):
    async with gateway_on_line(tmp_path, silent_hours="00:00-24:00") as (gateway, line):
        line.dead.update((1, 2))
        await asyncio.sleep(200)
        devices = (await gateway.page())["devices"]
        demoted = {device["name"]: device["state"] for device in devices if "demoted" in device}
        assert demoted == {"unit1": "silent", "unit2": "failing"}

        gateway.config["devices"]["unit4"]["demotion"] = False
        gateway.reload()
        line.requests.clear()
        await asyncio.sleep(150)
        assert max(intervals_of(line, 1)) < 37
        assert not any("demoted" in device for device in (await gateway.page())["devices"])
