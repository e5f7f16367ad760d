# SPDX-License-Identifier: Apache-2.0
"""Leases when gateways stop gracefully, or a device's unit ID changes."""

import asyncio
import json
import os
import time
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.modboss import Schema
from heliograph.modboss.virtual import ApplyAfter, Refuse, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import gateway_with_proxy, run_cluster, run_gateway, serve_device
from tests.support.virtual_time import virtual_time

DEVICE_FILE = """
holding_registers:
  limit: {address: 0, mode: rw}
  seconds: {address: 5, mode: rw}
  command: {address: 10, mode: w}
"""
GROUPS = {"all": {"every": 3600}}
NAMES = ("g1@127.0.0.1", "g2@127.0.0.1")
LEASE_S = 120
SETTLED_S = 15
STARTED_S = 3
LEASED = 32
SAFE = 6
LOCKOUT = 1
LEASE = {"for": LEASE_S, "safe": SAFE}
WARNING = "stopping during a lease"


def written(device):
    return [value for _, value in device.written]


@asynccontextmanager
async def leased(directory, name="limit", **rule):
    """Yield a gateway and its device, whose leased value has settled."""
    writes = {name: {**LEASE, **rule}}
    async with gateway_with_proxy(directory, DEVICE_FILE, writes=writes) as (gateway, device, _):
        await gateway.write("pump", **{name: LEASED})
        await asyncio.sleep(SETTLED_S)
        yield gateway, device


async def start(*gateways):
    for gateway in gateways:
        await gateway.start()
    await asyncio.sleep(STARTED_S)


# -- One gateway ----------------------------------------------------------------------------------


@virtual_time
async def test_stop_writes_the_safe_value_and_the_next_start_restores_the_lease(tmp_path, caplog):
    async with leased(tmp_path) as (gateway, device):
        await gateway.stop()
        assert written(device) == [LEASED, SAFE]
        await start(gateway)
        assert written(device) == [LEASED, SAFE, LEASED]
        await asyncio.sleep(LEASE_S - SETTLED_S)
        assert written(device) == [LEASED, SAFE, LEASED, SAFE]
    assert WARNING not in caplog.text


@pytest.mark.medium
@virtual_time
async def test_restarts_count_neither_as_restores_nor_as_daily_writes(tmp_path):
    async with leased(tmp_path, max_per_day=2) as (gateway, device):
        for _ in range(5):
            await gateway.stop()
            await start(gateway)
            assert device["limit"] == LEASED
        device["limit"] = SAFE
        await asyncio.sleep(SETTLED_S)
        assert device["limit"] == LEASED
    [record] = json.loads((tmp_path / "gateway.writes").read_text())["set_points"]
    assert (record["rewrites"], record["writes"]) == (1, 2)


@pytest.mark.medium
@virtual_time
async def test_operators_change_survives_a_stop_and_the_next_start(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        device["limit"] = LOCKOUT
        with capture("gateway.write.overruled") as overruled:
            await gateway.stop()
        await start(gateway)
        await asyncio.sleep(LEASE_S)
    assert (device["limit"], len(overruled)) == (LOCKOUT, 1)


@pytest.mark.medium
@virtual_time
async def test_lease_that_expires_during_a_stop_does_not_overwrite_an_operators_change(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        await gateway.stop()
        device["limit"] = LOCKOUT
        await asyncio.sleep(LEASE_S)
        await start(gateway)
    assert device["limit"] == LOCKOUT


@pytest.mark.medium
@pytest.mark.parametrize(("repeats", "expected"), [(False, LOCKOUT), (True, LEASED)])
@virtual_time
async def test_change_during_a_stop_is_kept_unless_a_watchdog_explains_it(
    tmp_path, repeats, expected
):
    async with leased(tmp_path, repeats=repeats) as (gateway, device):
        await gateway.stop()
        device["limit"] = LOCKOUT
        with capture("gateway.write.overruled") as overruled:
            await start(gateway)
            await asyncio.sleep(SETTLED_S)
        assert (device["limit"], len(overruled)) == (expected, 0 if repeats else 1)


@pytest.mark.medium
@virtual_time
async def test_default_of_a_device_that_was_off_at_the_next_start_is_replaced(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        await gateway.stop()
        device["limit"] = 100
        with device.inject(Silence(skip_execution=True)):
            await start(gateway)
            await asyncio.sleep(40)
        await asyncio.sleep(SETTLED_S)
        assert device["limit"] == LEASED


@pytest.mark.medium
@virtual_time
async def test_value_beyond_a_new_limit_is_not_restored(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        gateway.config["devices"]["pump"]["writes"]["limit"]["maximum"] = LEASED - 1
        await gateway.restart()
        await asyncio.sleep(SETTLED_S)
        assert set(written(device)[1:]) == {SAFE}


@pytest.mark.medium
@virtual_time
async def test_stop_ends_a_write_only_lease(tmp_path):
    async with leased(tmp_path, "command") as (gateway, device):
        await gateway.restart()
        await asyncio.sleep(LEASE_S)
    assert written(device) == [LEASED, SAFE]


@pytest.mark.medium
@virtual_time
async def test_timer_is_stopped_and_then_set_to_the_rest_of_the_lease(tmp_path):
    async with leased(tmp_path, timer="seconds") as (gateway, device):
        await gateway.stop()
        assert (device["limit"], device["seconds"]) == (SAFE, 0)
        await start(gateway)
        assert device["limit"] == LEASED
        assert device["seconds"] == pytest.approx(LEASE_S - SETTLED_S, abs=STARTED_S)


@pytest.mark.medium
@virtual_time
async def test_quick_restart_restores_a_device_that_has_yet_to_apply_the_safe_value(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        device.inject(ApplyAfter(4), only="write")
        await gateway.restart()
        await asyncio.sleep(6)
        assert device["limit"] == LEASED


@pytest.mark.medium
@virtual_time
async def test_stop_writes_the_safe_value_although_the_read_fails(tmp_path):
    async with leased(tmp_path) as (_, device):
        device.inject(Refuse(4), only="read")
    assert device["limit"] == SAFE


@pytest.mark.medium
@virtual_time
async def test_dead_device_takes_two_fifths_of_the_timeout_and_gets_its_warning(tmp_path, caplog):
    async with leased(tmp_path) as (gateway, device):
        with device.inject(Silence(skip_execution=True)):
            started_at = time.monotonic()
            await gateway.stop()
        assert time.monotonic() - started_at == pytest.approx(0.4 * 5, abs=0.1)
        assert WARNING in caplog.text
        await asyncio.sleep(LEASE_S)
        await start(gateway)
        assert device["limit"] == SAFE


@pytest.mark.medium
@virtual_time
async def test_canceled_gateway_writes_the_safe_value(tmp_path):
    """`asyncio.run` cancels its task on Ctrl-C."""
    async with leased(tmp_path) as (gateway, device):
        await gateway.cancel()
        assert written(device) == [LEASED, SAFE]


@pytest.mark.medium
@virtual_time
async def test_write_during_a_stop_is_rejected(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        device.inject(Silence(), only="read", times=1)
        gateway.gateway.stop()
        message = {"device": "pump", "values": {"limit": 9}, "writer": "operator", "reason": ""}
        await asyncio.sleep(0.1)
        assert "stopping" in (await gateway.send_command(message))["error"]
    assert 9 not in written(device)


@pytest.mark.medium
@pytest.mark.parametrize("crashes", [False, True])
@virtual_time
async def test_lease_is_restored_under_another_host_name(tmp_path, monkeypatch, crashes):
    async with leased(tmp_path) as (gateway, device):
        await (gateway.abort() if crashes else gateway.stop())
        device["limit"] = SAFE
        monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename="another"))
        await start(gateway)
        assert (gateway.gateway.name, device["limit"]) == ("gateway@another", LEASED)


@pytest.mark.medium
@virtual_time
async def test_lease_without_a_rule_is_not_restored_but_ends_at_a_stop(tmp_path):
    async with leased(tmp_path) as (gateway, device):
        await gateway.abort()
        del gateway.config["devices"]["pump"]["writes"], gateway.config["devices"]["pump"]["serve"]
        await start(gateway)
        await gateway.restart()
        await asyncio.sleep(SETTLED_S)
    assert written(device) == [LEASED, SAFE]


# -- Several units --------------------------------------------------------------------------------


@asynccontextmanager
async def two_units(directory, **units):
    """Yield a gateway that has leased the named units of a line, and the line's units 1 and 2."""
    (directory / "unit.yaml").write_text(DEVICE_FILE)
    devices = [VirtualDevice(Schema.from_file(directory / "unit.yaml"), unit=id_) for id_ in (1, 2)]
    async with VirtualServer(*devices) as server:
        entry = {"address": server.url, "schema": "unit.yaml", "groups": GROUPS, "attempts": 1}
        entry["writes"] = {"limit": LEASE}
        config = {"devices": {name: {**entry, "unit": unit} for name, unit in units.items()}}
        async with run_gateway(directory, config) as gateway:
            for name in units:
                await gateway.wait_for_device(name)
                await gateway.write(name, limit=LEASED)
            await asyncio.sleep(SETTLED_S)
            yield gateway, *devices


@pytest.mark.medium
@virtual_time
async def test_dead_unit_does_not_keep_the_safe_value_from_its_neighbor(tmp_path):
    async with two_units(tmp_path, dead=1, healthy=2) as (_, dead, healthy):
        dead.inject(Silence(skip_execution=True))
        await asyncio.sleep(12)
    assert healthy["limit"] == SAFE


@pytest.mark.parametrize("change", ["reload", "restart"])
@virtual_time
async def test_new_unit_id_ends_the_lease_of_the_former_unit(tmp_path, change):
    async with two_units(tmp_path, pump=1) as (gateway, former, new):
        gateway.config["devices"]["pump"]["unit"] = 2
        with capture("gateway.write.abandoned") as abandoned:
            if change == "reload":
                gateway.reload()
            else:
                await gateway.restart()
            await asyncio.sleep(SETTLED_S)
        assert (written(former), written(new), len(abandoned)) == ([LEASED, SAFE], [], 0)


@pytest.mark.medium
@virtual_time
async def test_new_unit_id_after_a_crash_is_reported_and_gets_no_leased_value(tmp_path):
    async with two_units(tmp_path, pump=1) as (gateway, _, new):
        await gateway.abort()
        gateway.config["devices"]["pump"]["unit"] = 2
        with capture("gateway.write.abandoned") as abandoned:
            await start(gateway)
        assert (written(new), len(abandoned)) == ([SAFE], 1)


@pytest.mark.medium
@virtual_time
async def test_reload_that_adds_a_missing_device_again_keeps_its_lease(tmp_path):
    async with two_units(tmp_path, pump=1, fan=2) as (gateway, pump, _):
        await gateway.abort()
        entry = gateway.config["devices"].pop("pump")
        await start(gateway)
        gateway.config["devices"]["pump"] = entry
        gateway.reload()
        await asyncio.sleep(LEASE_S)
        assert written(pump) == [LEASED, SAFE]


# -- Clusters -------------------------------------------------------------------------------------


@asynccontextmanager
async def pair_with_leases(directory, *, shared=True):
    """Yield two gateways, and the device that each of them has leased."""
    candidates = [f"pump{number}" for number in range(20)]
    names = [next(name for name in candidates if owner(name, NAMES) == node) for node in NAMES]
    async with AsyncExitStack() as stack:
        devices = []
        entries = {}
        for name in names:
            writes = {"limit": LEASE}
            serving = serve_device(directory, DEVICE_FILE, name=name, groups=GROUPS, writes=writes)
            device, config = await stack.enter_async_context(serving)
            devices.append(device)
            entries |= config["devices"]
        configs = {
            node: {"devices": entries if shared else {name: entries[name]}, "shutdown_timeout": 10}
            for node, name in zip(NAMES, names, strict=True)
        }
        gateways = [*(await stack.enter_async_context(run_cluster(directory, configs))).values()]
        for gateway, name in zip(gateways, names, strict=True):
            await gateway.wait_for_device(name)
            await gateway.write(name, limit=LEASED)
        await asyncio.sleep(SETTLED_S)
        yield gateways, devices


@pytest.mark.medium
@pytest.mark.parametrize("apart_s", [0, 0.5, 1.2, 5])
@virtual_time
async def test_cluster_that_stops_writes_each_safe_value_once_and_resumes(tmp_path, apart_s):
    async with pair_with_leases(tmp_path) as (gateways, devices):
        gateways[0].gateway.stop()
        await asyncio.sleep(apart_s)
        await asyncio.gather(*(gateway.stop() for gateway in gateways))
        assert [written(device) for device in devices] == [[LEASED, SAFE]] * 2
        await start(*gateways)
        assert [written(device) for device in devices] == [[LEASED, SAFE, LEASED]] * 2


@pytest.mark.medium
@virtual_time
async def test_any_gateway_of_a_stopped_cluster_restores_its_leases(tmp_path):
    async with pair_with_leases(tmp_path) as (gateways, devices):
        await asyncio.gather(*(gateway.stop() for gateway in gateways))
        await gateways[0].start()
        await asyncio.sleep(8)
        assert [device["limit"] for device in devices] == [LEASED] * 2


@pytest.mark.medium
@virtual_time
async def test_rolling_restart_does_not_interrupt_a_lease(tmp_path):
    async with pair_with_leases(tmp_path) as (gateways, devices):
        for gateway in gateways:
            await gateway.stop()
            await asyncio.sleep(2)
            await start(gateway)
        assert [written(device) for device in devices] == [[LEASED]] * 2


@pytest.mark.medium
@virtual_time
async def test_device_that_no_peer_can_take_over_gets_the_safe_value(tmp_path):
    async with pair_with_leases(tmp_path, shared=False) as (gateways, devices):
        await gateways[0].stop()
        assert [device["limit"] for device in devices] == [SAFE, LEASED]


@pytest.mark.medium
@virtual_time
async def test_last_gateway_leaves_an_unfamiliar_value_of_a_peers_lease_and_warns(tmp_path, caplog):
    async with pair_with_leases(tmp_path) as (gateways, devices):
        await gateways[0].stop()
        await asyncio.sleep(SETTLED_S)
        devices[0]["limit"] = LOCKOUT
        caplog.clear()
    assert [device["limit"] for device in devices] == [LOCKOUT, SAFE]
    assert caplog.text.count(WARNING) == 1
