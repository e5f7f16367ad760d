# SPDX-License-Identifier: Apache-2.0
"""Leases of units that restart, and the reports of leases that the gateway gives up."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.modboss.virtual import ApplyAfter, Close, Refuse, Round, Silence
from heliograph.testing import capture
from tests.support.faulty_network import Host, faulty_network
from tests.support.gateway import (
    gateway_with_device,
    proxy_entry,
    run_cluster,
    run_gateway,
    serve_device,
)
from tests.support.shared_line import (
    PATH_UNAVAILABLE,
    TARGET_FAILED,
    WRITE_REGISTER,
    SharedLine,
    call_proxy,
)
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.medium
long_virtual_time = virtual_time(timeout=4000)

DEVICE_FILE = """
holding_registers:
  power: {address: 0}
  limit: {address: 10, mode: rw}
  command: {address: 30, mode: w}
"""
LIMIT = 10
COMMAND = 30
SAFE = 6
DEFAULT = 32


def lease(seconds, **settings):
    return {"for": seconds, "safe": SAFE, **settings}


@asynccontextmanager
async def gateway_on_line(directory, writes, *, units=2, every=5):
    (directory / "unit.yaml").write_text(DEVICE_FILE)
    line = SharedLine()
    async with line.serve("tcp") as url:
        groups = {"all": {"every": every, "names": ["power"]}}
        entry = {"address": url, "schema": "unit.yaml", "groups": groups, "writes": writes}
        devices = {f"unit{unit}": {**entry, "unit": unit} for unit in range(1, units + 1)}
        async with run_gateway(directory, {"devices": devices}) as gateway:
            for name in devices:
                await gateway.wait_for_device(name)
            yield gateway, line


def gateway_with_pump(directory, writes):
    settings = {"writes": writes, "groups": {"all": {"every": 5, "names": ["power"]}}}
    return gateway_with_device(directory, DEVICE_FILE, {"limit": DEFAULT}, **settings)


async def restart(line, seconds, units=(1,)):
    line.dead.update(units)
    line.registers.update({(unit, LIMIT): DEFAULT for unit in units})
    await asyncio.sleep(seconds)
    line.dead.clear()


def commands(line):
    return [request.number for request in line.executed(1, WRITE_REGISTER, COMMAND)]


# -- Readable values ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("outage_s", "exception"), [(15, None), (120, PATH_UNAVAILABLE), (15, TARGET_FAILED)]
)
@long_virtual_time
async def test_lease_survives_an_outage_of_its_unit(tmp_path, outage_s, exception):
    async with gateway_on_line(tmp_path, {"limit": lease(190)}, every=2) as (gateway, line):
        if exception is not None:
            line.converter_timeout_s = 1
            line.converter_exception = exception
        await gateway.write("unit1", limit=10)
        await asyncio.sleep(25)
        await restart(line, outage_s)
        await asyncio.sleep(40)
        assert line.value(1, LIMIT) == 10
        await asyncio.sleep(130 - outage_s)
        assert line.value(1, LIMIT) == SAFE


@pytest.mark.parametrize(("delay_s", "repeats"), [(2, False), (22, True), (26, False)])
@long_virtual_time
async def test_power_cut_keeps_the_leases_of_units_whose_requests_were_queued(
    tmp_path, delay_s, repeats
):
    units = range(1, 7)
    writes = {"limit": lease(600, repeats=repeats)}
    async with gateway_on_line(tmp_path, writes, units=len(units)) as (gateway, line):
        for unit in units:
            await gateway.write(f"unit{unit}", limit=10)
        await asyncio.sleep(delay_s)
        await restart(line, 12, units)
        await asyncio.sleep(40)
        assert [line.value(unit, LIMIT) for unit in units] == [10] * len(units)


@long_virtual_time
async def test_two_lost_frames_do_not_undo_an_operators_change(tmp_path):
    async with gateway_on_line(tmp_path, {"limit": lease(600)}) as (gateway, line):
        await gateway.write("unit1", limit=10)
        await asyncio.sleep(25)
        line.requests.clear()

        def return_after_two_requests(_request):
            if sum(not request.is_executed for request in line.requests) == 2:
                line.dead.clear()

        line.on_request = return_after_two_requests
        line.dead.add(1)
        line.registers[1, LIMIT] = 20
        with capture("gateway.write.*") as events:
            await asyncio.sleep(60)

    assert line.value(1, LIMIT) == 20
    assert events.names == ["gateway.write.overruled"]


@long_virtual_time
async def test_expiry_keeps_a_value_that_an_operator_has_just_changed(tmp_path):
    async with gateway_on_line(tmp_path, {"limit": lease(27)}) as (gateway, line):
        await gateway.write("unit1", limit=10)
        await asyncio.sleep(26)
        line.registers[1, LIMIT] = 20
        with capture("gateway.write.*") as events:
            await asyncio.sleep(30)

    assert line.value(1, LIMIT) == 20
    assert events.names == ["gateway.write.overruled"]


@long_virtual_time
async def test_default_is_remembered_although_the_safe_value_was_written_unread(tmp_path):
    async with gateway_on_line(tmp_path, {"limit": lease(120)}, every=10) as (gateway, line):
        line.registers[1, LIMIT] = DEFAULT
        await gateway.write("unit1", limit=10)
        await asyncio.sleep(25)
        await restart(line, 200)
        await asyncio.sleep(60)
        assert line.value(1, LIMIT) == SAFE
        await gateway.write("unit1", limit=12)
        await asyncio.sleep(25)
        await restart(line, 0)
        await asyncio.sleep(15)
        assert line.value(1, LIMIT) == 12


@long_virtual_time
async def test_lease_ends_in_the_safe_value_after_more_outages_than_restores(tmp_path):
    async with gateway_on_line(tmp_path, {"limit": lease(300)}) as (gateway, line):
        await gateway.write("unit1", limit=10)
        await asyncio.sleep(15)
        with capture("gateway.write.*") as events:
            for _ in range(4):
                await restart(line, 20)
                await asyncio.sleep(40)
            await asyncio.sleep(50)

    assert line.value(1, LIMIT) == SAFE
    kinds = [name.rpartition(".")[2] for name in events.names]
    assert kinds == ["done", "done", "done", "refused", "reverted"]


@long_virtual_time
async def test_rounding_device_that_closes_its_connections_gets_only_one_more_write(tmp_path):
    async with gateway_with_pump(tmp_path, {"limit": lease(900)}) as (gateway, device):
        device.inject(Round(4))
        await gateway.write("pump", limit=13)
        for _ in range(12):
            device.inject(Close(), only="read", times=1)
            await asyncio.sleep(7)
        assert sum(bool(request.values) for request in device.requests) == 2


# -- Write-only values ----------------------------------------------------------------------------


@pytest.mark.parametrize(("settings", "rewrites"), [({}, 3), ({"max_per_day": 2}, 1)])
@long_virtual_time
async def test_write_only_value_is_rewritten_once_per_outage_within_the_limits(
    tmp_path, settings, rewrites
):
    async with gateway_on_line(tmp_path, {"command": lease(900, **settings)}) as (gateway, line):
        await gateway.write("unit1", command=20)
        with capture("gateway.write.refused") as refusals:
            for outages in range(1, 5):
                await restart(line, 20)
                await asyncio.sleep(40)
                assert commands(line) == [20] * (1 + min(outages, rewrites))
    assert len(refusals.names) == 1


@long_virtual_time
async def test_write_only_value_is_not_rewritten_after_its_lease(tmp_path):
    async with gateway_on_line(tmp_path, {"command": lease(100)}) as (gateway, line):
        await gateway.write("unit1", command=20)
        for outage_s in (110, 20):
            await restart(line, outage_s)
            await asyncio.sleep(40)
        assert commands(line) == [20, SAFE]


@long_virtual_time
async def test_write_only_value_is_rewritten_after_an_outage_but_not_a_gateway_crash(tmp_path):
    async with gateway_on_line(tmp_path, {"command": lease(900)}) as (gateway, line):
        await gateway.write("unit1", command=20)
        await gateway.abort()
        await gateway.start()
        await asyncio.sleep(30)
        assert commands(line) == [20]
        await restart(line, 20)
        await asyncio.sleep(40)
        assert commands(line) == [20, 20]


@pytest.mark.parametrize(("failed_value", "expected"), [(20, [20, 20]), (21, [20])])
@long_virtual_time
async def test_failed_command_is_only_rewritten_if_it_renews_a_confirmed_one(
    tmp_path, failed_value, expected
):
    async with gateway_on_line(tmp_path, {"command": lease(900)}) as (gateway, line):
        await gateway.write("unit1", command=20)
        line.dead.add(1)
        values = {"command": failed_value}
        message = {"device": "unit1", "values": values, "writer": "operator", "reason": ""}
        assert "error" in await gateway.send_command(message)
        await gateway.restart()
        await restart(line, 30)
        await asyncio.sleep(40)
        assert commands(line) == expected


@long_virtual_time
async def test_command_that_was_pending_when_the_gateway_crashed_is_not_sent_later(tmp_path):
    path = tmp_path / "gateway.writes"
    async with gateway_on_line(tmp_path, {"command": lease(900)}) as (gateway, line):
        line.dead.add(1)
        message = {"device": "unit1", "values": {"command": 20}, "writer": "operator", "reason": ""}
        request = asyncio.create_task(gateway.send_command(message))
        await async_wait_until(path.exists)
        state_during_request = path.read_text()
        assert "error" in await request
        await gateway.stop()
        path.write_text(state_during_request)
        await gateway.start()
        await restart(line, 30)
        await asyncio.sleep(40)
        assert commands(line) == []


@long_virtual_time
async def test_command_from_a_record_without_a_confirmation_only_ends_in_the_safe_value(tmp_path):
    path = tmp_path / "gateway.writes"
    async with gateway_on_line(tmp_path, {"command": lease(120)}) as (gateway, line):
        await gateway.write("unit1", command=20)
        await gateway.stop()
        state = json.loads(path.read_text())
        state["set_points"][0].pop("confirmed", None)  # 0.5.0 doesn't store it
        path.write_text(json.dumps(state))
        await gateway.start()
        await restart(line, 30)
        await asyncio.sleep(120)
        assert commands(line) == [20, SAFE]


@pytest.mark.parametrize(("fault", "attempts"), [(Silence(), 1), (Refuse(3), 2)])
@long_virtual_time
async def test_rewrite_of_a_command_is_only_retried_if_it_was_rejected(tmp_path, fault, attempts):
    async with gateway_with_pump(tmp_path, {"command": lease(900)}) as (gateway, device):
        await gateway.write("pump", command=20)
        with device.inject(Silence()):
            await asyncio.sleep(20)
        device.inject(fault, only="write", times=1)
        await asyncio.sleep(90)
        assert sum(bool(request.values) for request in device.requests) == 1 + attempts


@long_virtual_time
async def test_reset_of_an_idle_connection_restores_a_lost_value_but_repeats_no_command(tmp_path):
    async def run(network):
        writes = {"limit": lease(900), "command": lease(900)}
        (tmp_path / "unit.yaml").write_text(DEVICE_FILE)
        line = SharedLine()
        async with line.serve("tcp") as url:
            entry = {"address": url, "schema": "unit.yaml", "writes": writes}
            entry["serve"] = [proxy_entry(writes=list(writes))]
            async with run_gateway(tmp_path, {"devices": {"unit1": entry}}) as gateway:
                await gateway.wait_for_device("unit1")
                for address in (LIMIT, COMMAND):
                    await call_proxy(gateway.proxy_port("unit1"), 1, WRITE_REGISTER, address, 20)
                await asyncio.sleep(25.5)
                line.registers[1, LIMIT] = DEFAULT
                [connection] = network.connections("site", "site")
                connection.reset()
                connection.peer.reset()
                await asyncio.sleep(40)
                assert line.value(1, LIMIT) == 20
                assert commands(line) == [20]

    with faulty_network() as network:
        await Host("site").run(asyncio.create_task, run(network))


# -- Giving up ------------------------------------------------------------------------------------


def abandoned(events):
    return [
        (event.metadata.get("mapping"), event.metadata.get("old"), event.metadata.get("new"))
        for event in events
    ]


@pytest.mark.parametrize("how", ["reload", "restart"])
@long_virtual_time
async def test_lease_of_a_removed_device_is_reported_as_abandoned(tmp_path, how):
    async with gateway_with_pump(tmp_path, {"limit": lease(900)}) as (gateway, device):
        await gateway.write("pump", limit=10)
        gateway.config["devices"] = {"renamed": gateway.config["devices"]["pump"]}
        with capture("gateway.write.abandoned") as events, device.inject(Silence()):
            if how == "restart":
                await gateway.restart()
            else:
                gateway.reload()
            await asyncio.sleep(20)
    assert abandoned(events) == [("limit", "10", "6")]


@pytest.mark.parametrize(("name", "address"), [("limit", LIMIT), ("command", COMMAND)])
@long_virtual_time
async def test_abandoned_value_is_not_restored_to_its_new_register(tmp_path, name, address):
    async with gateway_on_line(tmp_path, {name: lease(900)}) as (gateway, line):
        await gateway.write("unit1", **{name: 20})
        await asyncio.sleep(20)
        line.dead.add(1)
        moved = DEVICE_FILE.replace(f"address: {address}", f"address: {address + 1}")
        (tmp_path / "unit.yaml").write_text(moved)
        with capture("gateway.write.abandoned") as events:
            gateway.reload()
            await restart(line, 40)
            await asyncio.sleep(60)
        writes = line.executed(1, WRITE_REGISTER, address + 1)
    assert abandoned(events) == [(name, "20", "6")]
    assert {request.number for request in writes} == {SAFE}  # an unconfirmed one is repeated


@long_virtual_time
async def test_new_register_of_an_abandoned_value_is_not_taken_for_an_operators(tmp_path):
    (tmp_path / "moved.yaml").write_text(DEVICE_FILE.replace("address: 10", "address: 11"))
    async with gateway_on_line(tmp_path, {"limit": lease(900)}) as (gateway, line):
        await gateway.write("unit1", limit=20)
        await asyncio.sleep(22)
        line.dead.add(1)
        gateway.config["devices"]["unit1"]["schema"] = "moved.yaml"
        gateway.reload()
        await asyncio.sleep(4)  # too long for the reload to write the safe value
        line.dead.clear()
        await asyncio.sleep(30)
    assert line.value(1, LIMIT + 1) == SAFE


@long_virtual_time
async def test_standby_reports_the_lease_that_its_reload_discards(tmp_path):
    names = ("g1@127.0.0.1", "g2@127.0.0.1")
    settings = {"writes": {"limit": lease(900)}, "groups": {"all": {"every": 60}}}
    async with (
        serve_device(tmp_path, DEVICE_FILE, **settings) as (_, config),
        run_cluster(tmp_path, dict.fromkeys(names, config)) as gateways,
    ):
        poller = gateways[owner("pump", names)]
        [standby] = set(gateways.values()) - {poller}
        await poller.wait_for_device("pump")
        await poller.write("pump", limit=10)
        await asyncio.sleep(1)
        standby.config["devices"] = {"renamed": config["devices"]["pump"]}
        with capture("gateway.write.abandoned") as events:
            standby.reload()
            await asyncio.sleep(5)
    assert abandoned(events) == [("limit", "10", "6")]


@pytest.mark.parametrize("content", ["{", json.dumps({"set_points": [{"device": "pump"}]})])
@long_virtual_time
async def test_unreadable_lease_is_reported_as_abandoned(tmp_path, content):
    (tmp_path / "gateway.writes").write_text(content)
    with capture("gateway.write.abandoned", "telemetry.handler.failure") as events:
        async with gateway_with_pump(tmp_path, {"limit": lease(900)}):
            await asyncio.sleep(2)
    [event] = events
    assert "gateway.writes" in event.metadata["reason"]


@long_virtual_time
async def test_safe_value_that_never_applies_is_reported_as_abandoned(tmp_path):
    async with gateway_with_pump(tmp_path, {"limit": lease(20)}) as (gateway, device):
        await gateway.write("pump", limit=10)
        device.inject(ApplyAfter(1000))
        with capture("gateway.write.abandoned") as events:
            await asyncio.sleep(120)
    assert abandoned(events) == [("limit", "10", "6")]
