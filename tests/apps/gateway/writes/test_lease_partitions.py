# SPDX-License-Identifier: Apache-2.0
"""Leases while two gateways can reach their device, but not each other."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from heliograph.modboss.virtual import Delay, Refuse
from heliograph.store import _clock_correction as clock_correction
from tests.apps.gateway.clock_steps import TIME_ERROR, change_stored_boot
from tests.support.faulty_network import Host, faulty_network
from tests.support.gateway import RunningGateway, modbus_client, proxy_entry, serve_device
from tests.support.ports import free_port
from tests.support.shared_line import WRITE_REGISTER, call_proxy
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.medium

DEVICE_FILE = "holding_registers: {limit: {address: 0, mode: rw}}"
NAMES = ("g1@127.0.0.1", "g2@127.0.0.1")
LEASE_S = 120
PARTITION_S = 60
SETTLED_S = 15
SLOW_WRITE_S = 25
SAFE = 6


async def write_limit(gateway, value, *, fails=False):
    async def write():
        async with modbus_client(gateway.proxy_port("pump")) as client:
            return await client.write_register(0, value)

    response = await Host("client").run(asyncio.create_task, write())
    assert response.isError() == fails


@asynccontextmanager
async def pair_with_a_lease(directory, **rule):
    """Yield the device, the gateway that has leased its value, and the standby."""
    settings = {"writes": {"limit": {"for": LEASE_S, "safe": SAFE, **rule}}}
    settings["groups"] = {"all": {"every": 3600}}
    settings["timeout"] = SLOW_WRITE_S + 5
    seeds = {name: f"127.0.0.1:{free_port()}" for name in NAMES}
    async with AsyncExitStack() as stack:
        serving = stack.enter_async_context(serve_device(directory, DEVICE_FILE, **settings))
        device, config = await Host("device").run(asyncio.create_task, serving)
        gateways = []
        for name in NAMES:
            (directory / name).mkdir()
            cluster = {"name": name, "listen": seeds[name], "seeds": seeds}
            pump = {**config["devices"]["pump"], "serve": [proxy_entry(writes=["limit"])]}
            gateway = RunningGateway(
                directory / name, {"devices": {"pump": pump}, "cluster": cluster}
            )
            stack.push_async_callback(gateway.stop)
            await Host(name).run(asyncio.create_task, gateway.start())
            gateways.append(gateway)
        await asyncio.sleep(10)
        active, standby = gateways
        if standby.gateway.state()["devices"]["pump"].get("state") == "ok":
            active, standby = standby, active
        await write_limit(active, 32)
        await asyncio.sleep(SETTLED_S)
        yield device, active, standby


@virtual_time
async def test_lease_from_the_other_side_of_a_partition_ends_in_the_safe_value(tmp_path):
    with faulty_network() as network:
        async with pair_with_a_lease(tmp_path) as (device, _, standby):
            network.stall(*NAMES, PARTITION_S)
            network.stall(*reversed(NAMES), PARTITION_S)
            await asyncio.sleep(PARTITION_S / 2)
            await write_limit(standby, 16)
            await asyncio.sleep(LEASE_S + 5)
            assert device.written == [("limit", 32), ("limit", 16), ("limit", SAFE)]


@pytest.mark.parametrize(
    ("leased_at", "rejected_at", "delay_s"),
    [
        pytest.param(30, 45, 0, id="after giving up"),
        pytest.param(30, 31, 0, id="before giving up"),
        pytest.param(30, 50, SLOW_WRITE_S, id="while the partition heals"),
    ],
)
@virtual_time
async def test_rejected_write_does_not_erase_the_lease_from_the_other_side_of_a_partition(
    tmp_path, leased_at, rejected_at, delay_s
):
    with faulty_network() as network:
        async with pair_with_a_lease(tmp_path) as (device, active, standby):
            network.stall(*NAMES, PARTITION_S)
            network.stall(*reversed(NAMES), PARTITION_S)
            await asyncio.sleep(leased_at)
            await write_limit(standby, 16)
            await asyncio.sleep(rejected_at - leased_at)
            device.inject(Delay(delay_s), Refuse(3), only="write", times=1)
            request = call_proxy(active.proxy_port("pump"), 1, WRITE_REGISTER, 0, 8)
            assert await Host("client").run(asyncio.create_task, request) is None
            await asyncio.sleep(leased_at + LEASE_S - rejected_at - delay_s - 5)
            assert device["limit"] == 16
            await asyncio.sleep(10)
            assert device.written == [("limit", 32), ("limit", 16), ("limit", SAFE)]


@pytest.mark.parametrize("remaining_s", [60, 1])
@virtual_time
async def test_standby_that_missed_an_operators_change_does_not_undo_it_after_a_reboot(
    tmp_path, monkeypatch, remaining_s
):
    monkeypatch.setattr(clock_correction, "_adjtimex", lambda _: TIME_ERROR)
    async with pair_with_a_lease(tmp_path) as (device, active, standby):
        await asyncio.gather(standby.stop(), asyncio.sleep(LEASE_S - SETTLED_S - remaining_s))
        device["limit"] = 99
        await asyncio.sleep(LEASE_S)
        assert device["limit"] == 99
        await active.stop()
        change_stored_boot(active.directory / "gateway.writes")
        await active.start()
        await standby.start()
        await asyncio.sleep(30)
        assert device["limit"] == 99


@virtual_time
async def test_standby_does_not_feed_its_outdated_value_during_a_partition(tmp_path):
    with faulty_network() as network:
        async with pair_with_a_lease(tmp_path, repeats=True) as (device, active, _):
            network.stall(*NAMES, PARTITION_S)
            network.stall(*reversed(NAMES), PARTITION_S)
            await write_limit(active, 10)
            device.clear_log()
            await asyncio.sleep(PARTITION_S + 30)
            assert set(device.written) == {("limit", 10)}


@virtual_time
async def test_standby_does_not_feed_a_value_that_the_device_rejected(tmp_path):
    async with pair_with_a_lease(tmp_path, repeats=True) as (device, active, _):
        await asyncio.sleep(2)  # so that the write falls between two repeats
        device.inject(Refuse(3), only="write", times=1)
        await write_limit(active, 40, fails=True)
        await active.stop()
        device.clear_log()
        await asyncio.sleep(LEASE_S)
        assert set(device.written) == {("limit", 32), ("limit", SAFE)}


@virtual_time
async def test_standby_that_reconnects_during_a_write_learns_of_its_rejection(tmp_path):
    with faulty_network() as network:
        async with pair_with_a_lease(tmp_path, repeats=True) as (device, active, _):
            network.stall(*NAMES, 30)
            network.stall(*reversed(NAMES), 30)
            await asyncio.sleep(22)
            device.inject(Delay(SLOW_WRITE_S), Refuse(3), only="write", times=1)
            request = call_proxy(active.proxy_port("pump"), 1, WRITE_REGISTER, 0, 40)
            started_at = time.monotonic()
            assert await Host("client").run(asyncio.create_task, request) is None
            assert time.monotonic() - started_at >= SLOW_WRITE_S
            await asyncio.sleep(1)
            await active.stop()
            await asyncio.sleep(65)
            assert set(device.written) == {("limit", 32), ("limit", SAFE)}


@virtual_time
async def test_lease_that_reaches_the_standby_late_keeps_its_expiry(tmp_path):
    with faulty_network() as network:
        async with pair_with_a_lease(tmp_path) as (device, active, standby):
            await asyncio.sleep(60)
            network.stall(active.gateway.name, standby.gateway.name, 2.5)
            await write_limit(active, 16)
            expires_at = time.monotonic() + LEASE_S
            await asyncio.sleep(5)
            await active.abort()
            await asyncio.sleep(expires_at + 1.5 - time.monotonic())
            assert device["limit"] == SAFE


@pytest.mark.parametrize("renews", [False, True])
@virtual_time
async def test_repeats_pause_after_a_failover_and_a_reset_until_renewal_or_expiry(tmp_path, renews):
    async with pair_with_a_lease(tmp_path, repeats=True) as (device, active, standby):
        await active.stop()
        device["limit"] = 99
        device.clear_log()
        await asyncio.sleep(30)
        assert device.written == []
        if renews:
            await write_limit(standby, 32)
        await asyncio.sleep(15 if renews else 90)
        assert device.written[-3:] == [("limit", 32 if renews else SAFE)] * 3
