# SPDX-License-Identifier: Apache-2.0
"""Write rules, leases and their events, observed through a gateway's clients and its device."""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import sys
import threading
import time
from contextlib import asynccontextmanager, contextmanager
from types import SimpleNamespace

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.apps.gateway._config.gateway_config import WriteRule
from heliograph.apps.gateway._exception_codes import BUSY, GATEWAY_PATH_UNAVAILABLE, RefusedError
from heliograph.apps.gateway._writes import set_points, write_state
from heliograph.modboss import Schema
from heliograph.modboss.virtual import Delay, Silence, VirtualDevice, VirtualServer
from heliograph.testing import FrozenClock, capture
from tests.apps.gateway.clock_steps import next_midnight, wall_clock_step
from tests.apps.gateway.fleet import GatewayProcess
from tests.support.gateway import (
    gateway_with_proxy,
    modbus_client,
    proxy_entry,
    run_cluster,
    run_gateway,
    serve_device,
)
from tests.support.processes import run_process
from tests.support.sunspec import model_block, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until

DEVICE_FILE = """\
schema: Inverter
holding_registers:
  power_limit: {address: 10, codec: uint16, unit: W, mode: rw}
  reserve: {address: 11, count: 2, codec: float32, unit: "%", mode: rw}
  state: {address: 13, codec: uint16, enum: {0: "OFF", 1: "ON"}, mode: rw}
  limit_seconds: {address: 14, codec: uint16, unit: s, mode: rw}
  energy: {address: 15, codec: uint32, scale: 0.1, mode: rw}
coils:
  bypass: {address: 1, mode: rw}
"""
LIMIT = {"minimum": 500, "maximum": 5000}
LEASE = {**LIMIT, "safe": 4000, "for": 600}
VALUES = {"power_limit": 5000, "reserve": 20, "state": "OFF", "limit_seconds": 0}
SETTINGS = {"name": "inverter", "groups": {"all": {"every": 3600}}, "attempts": 1, "timeout": 0.5}


def proxied_inverter(directory, writes, schema=DEVICE_FILE, values=VALUES, **settings):
    """Yield a gateway, its inverter, and a client that may write what `writes` has rules for."""
    return gateway_with_proxy(directory, schema, values, writes=writes, **SETTINGS | settings)


def code(response):
    return response.exception_code if response.isError() else 0


@pytest.mark.security
@virtual_time
async def test_proxy_accepts_only_writes_that_a_rule_allows(tmp_path):
    rules = {"power_limit": LIMIT, "reserve": {"minimum": 0, "maximum": 100}, "state": {}}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (_, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            assert (await client.read_holding_registers(10)).registers == [3000]
            assert device["power_limit"] == 3000
            assert code(await client.write_register(10, 9999)) == 3
            assert code(await client.write_register(10, 9999)) == 3
            assert code(await client.write_register(14, 7)) == 1  # it has no rule
            assert code(await client.write_coil(10, True)) == 1
            # Half a float would be a value that no client has written.
            assert code(await client.write_register(11, 0x4248)) == 3
            assert code(await client.write_registers(11, [0x4248, 0, 1])) == 0
            assert (device["reserve"], device["state"]) == (50.0, "ON")
            assert (
                code(await client.mask_write_register(address=10, and_mask=0xFF00, or_mask=1)) == 0
            )
            assert device["power_limit"] == 3000 & 0xFF00 | 1
            response = await client.readwrite_registers(
                read_address=10, read_count=1, address=10, values=[700]
            )
            assert response.registers == [700]
            before = len(device.written)
            assert code(await client.write_register(10, 700)) == 0
            assert len(device.written) == before + 1  # an unchanged value is forwarded too
    assert device["limit_seconds"] == 0
    reported = [(event.event.rpartition(".")[2], event.metadata["mapping"]) for event in events]
    assert reported == [
        ("done", "power_limit"),
        ("refused", "power_limit"),  # the retry is not reported
        ("refused", "holding_register 14"),
        ("refused", "coil 10"),
        ("refused", "holding_register 11"),
        ("done", "reserve"),
        ("done", "state"),
        ("done", "power_limit"),
        ("done", "power_limit"),
    ]
    assert dict(events[0].metadata) == {
        "device": "inverter",
        "mapping": "power_limit",
        "writer": "127.0.0.1",
        "old": "5000",
        "new": "3000",
    }
    assert events[1].metadata["reason"] == "power_limit: 9999 is above its maximum of 5000"


@pytest.mark.medium
@virtual_time(timeout=3 * 3600)
async def test_lease_of_two_hours_expires_on_time_across_a_restart(tmp_path):
    rules = {"power_limit": {"safe": 4000, "for": 7200}}
    async with proxied_inverter(tmp_path, rules) as (gateway, device, client):
        await client.write_register(10, 3000)
        await asyncio.sleep(3600)
        await gateway.restart()
        await asyncio.sleep(3599)
        assert [value for _, value in device.written] == [3000, 4000, 3000]
        await asyncio.sleep(2)
        assert [value for _, value in device.written] == [3000, 4000, 3000, 4000]


@virtual_time
async def test_daily_limit_survives_a_restart_and_exempts_the_safe_value(tmp_path):
    rules = {"power_limit": {**LEASE, "max_per_day": 1}}
    with capture("gateway.write.reverted") as events, next_midnight():
        async with proxied_inverter(tmp_path, rules) as (gateway, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            assert code(await client.write_register(10, 3001)) == 6
            await asyncio.sleep(601)
            assert device["power_limit"] == 4000
            await gateway.restart()  # the number of writes is in the state file
            await gateway.wait_for_device("inverter")
            async with modbus_client(gateway.proxy_port("inverter")) as new_client:
                assert code(await new_client.write_register(10, 3000)) == 6
                with next_midnight():
                    assert code(await new_client.write_register(10, 3000)) == 0
    assert [(event.metadata["old"], event.metadata["new"]) for event in events] == [
        ("3000", "4000")
    ]


@virtual_time
async def test_renewal_extends_the_lease_and_resets_the_device_timer(tmp_path):
    rule = {**LEASE, "timer": "limit_seconds"}

    with capture("gateway.write.reverted") as events:
        async with proxied_inverter(tmp_path, {"power_limit": rule}) as (_, device, client):
            for _ in range(3):
                assert code(await client.write_register(10, 3000)) == 0
                assert (device["power_limit"], device["limit_seconds"]) == (3000, 600)
                await asyncio.sleep(400)
                device["limit_seconds"] = 200
            assert not [*events]
            await asyncio.sleep(199)
            assert not [*events]
            await asyncio.sleep(2)
        assert (device["power_limit"], device["limit_seconds"]) == (4000, 0)


@pytest.mark.medium
@virtual_time
async def test_watchdog_repeats_are_forwarded_but_not_counted_or_saved(tmp_path):
    rule = {**LEASE, "max_per_day": 2, "repeats": True}

    with next_midnight():  # a whole day lies ahead, whenever the test runs
        async with proxied_inverter(tmp_path, {"power_limit": rule}) as (_, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            file = tmp_path / "gateway.writes"
            on_disk = file.stat().st_ino
            for _ in range(5):
                assert code(await client.write_register(10, 3000)) == 0
            assert file.stat().st_ino == on_disk  # saving renewals would wear out an SD card
            assert device.written == [("power_limit", 3000)] * 6
            for _ in range(3):  # the watchdog has fired
                device["power_limit"] = 5000
                assert code(await client.write_register(10, 3000)) == 0
                assert device["power_limit"] == 3000
            assert code(await client.write_register(10, 2000)) == 0
            assert code(await client.write_register(10, 3000)) == 6  # a change, not a repeat


@pytest.mark.medium
@pytest.mark.parametrize("hours", [-1, 1])
@virtual_time
async def test_lease_keeps_its_duration_across_a_clock_step(tmp_path, hours):
    rules = {"power_limit": {**LEASE, "for": 60}}
    async with proxied_inverter(tmp_path, rules) as (_, device, client):
        assert code(await client.write_register(10, 3000)) == 0
        with wall_clock_step(3600 * hours):
            await asyncio.sleep(59.9)
            assert device["power_limit"] == 3000
            await asyncio.sleep(1.2)
            assert device["power_limit"] == 4000


@virtual_time
async def test_received_lease_is_corrected_for_clock_skew(tmp_path):
    config = SimpleNamespace(devices={"inverter": SimpleNamespace(writes={"limit": WriteRule()})})
    manager = set_points.SetPoints("g1", lambda: config, lambda _: None, tmp_path / "writes", print)
    point = write_state.SetPoint("inverter", "limit", 1, 2, 3, 5060, False, "a", "g2", 0, 1, 5000)
    manager.receive({**point.to_message(), "now": 5010.0})  # 10 s into a 60 s lease
    [received] = manager
    assert round(received.until - time.time()) == 50
    assert round(received.at - time.time()) == -10


@pytest.mark.medium
@virtual_time
async def test_write_events_have_all_significant_digits(tmp_path):
    rules = {"energy": {"maximum": 123457.3}, "reserve": {}}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (_, _, client):
            for value, expected_code in ((1234567, 0), (1234572, 0), (1234574, 3)):
                words = [value >> 16, value & 0xFFFF]
                assert code(await client.write_registers(15, words)) == expected_code
            assert code(await client.write_registers(11, [0x4101, 0x999A])) == 0
    changes = [(event.metadata.get("old"), event.metadata["new"]) for event in events]
    # A float32 has no 8.1; what it holds is 8.100000381469727.
    assert changes == [
        ("0", "123456.7"),
        ("123456.7", "123457.2"),
        (None, "123457.4"),
        ("20", "8.1"),
    ]
    reason = "energy: 123457.4 is above its maximum of 123457.3"
    assert events[2].metadata["reason"] == reason


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (b"no JSON", "invalid write command; use `heliograph gateway write`"),
        (b"[" * 5000, "invalid write command; use `heliograph gateway write`"),
        ({"values": [3000]}, "invalid write command; use `heliograph gateway write`"),
        ({"device": "pump"}, "unknown device 'pump'; expected one of inverter"),
        ({"values": {"power_limit": {"W": 3000}}}, "power_limit"),
        ({"values": {"bypass": "ON"}}, "bypass: a coil is 0 or 1, not ON"),
        ({"values": {"bypass": {"on": 1}}}, "bypass: a coil is 0 or 1, not {'on': 1}"),
    ],
)
@virtual_time
async def test_invalid_command_is_rejected_and_reported(tmp_path, sent, reason):
    rules = {"power_limit": {}, "bypass": {}}
    valid = {"device": "inverter", "values": {"power_limit": 3000}, "writer": "me", "reason": ""}
    message = sent if isinstance(sent, bytes) else valid | sent
    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (gateway, device, _):
            error = (await gateway.send_command(message))["error"]
    assert reason in error
    assert [(event.event, event.metadata["reason"]) for event in events] == [
        ("gateway.write.refused", error)
    ]
    assert device["power_limit"] == 5000


@pytest.mark.medium
@virtual_time
async def test_sunspec_lease_sets_the_revert_timer(tmp_path):
    controls = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLimPct_RvrtTms=0)
    common = model_block(1, Mn="Maker")
    inverter = model_block(103, W=5)
    device = sunspec_device(common, inverter, controls)
    limit = 40_002 + len(common) + len(inverter) + 5
    names = "123.WMaxLimPct", "123.WMaxLimPct_RvrtTms"
    rule = {"minimum": 10, "maximum": 100, "safe": 100, "for": 600, "timer": names[1]}

    def held():
        return device.fetch("holding_register", limit, 3)[::2]

    async with VirtualServer(device) as server:
        entry = {"address": server.url, "schema": "sunspec", "groups": SETTINGS["groups"]}
        entry |= {"writes": {names[0]: rule}, "serve": [proxy_entry(writes=[names[0]])]}
        async with (
            run_gateway(tmp_path, {"devices": {"inverter": entry}}) as gateway,
            modbus_client(gateway.proxy_port("inverter")) as client,
        ):
            await gateway.wait_for_device("inverter")
            assert held() == [1000, 0]
            assert code(await client.write_register(limit, 600)) == 0
            assert held() == [600, 600]
            assert code(await client.write_register(limit, 50)) == 3
            await asyncio.sleep(601)
            assert held() == [1000, 0]


@asynccontextmanager
async def sunspec_gateway(directory, writes):
    """Yield a gateway that polls a SunSpec inverter whose power limit is 100% and disabled."""
    controls = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLim_Ena=0)
    device = sunspec_device(model_block(1, Mn="Maker"), model_block(103, W=5), controls)
    async with VirtualServer(device) as server:
        entry = {"address": server.url, "schema": "sunspec", "groups": SETTINGS["groups"]}
        config = {"devices": {"inverter": {**entry, "writes": writes}}}
        async with run_gateway(directory, config) as gateway:
            await gateway.wait_for_device("inverter")
            yield gateway


@pytest.mark.medium
@virtual_time
@pytest.mark.parametrize(
    ("name", "value", "safe"),
    [("123.WMaxLim_Ena", "ENABLED", "disabled"), ("123.WMaxLimPct", 60, 10_000)],
)
async def test_sunspec_lease_with_an_invalid_safe_value_is_rejected(tmp_path, name, value, safe):
    command = {"device": "inverter", "values": {name: value}, "writer": "operator", "reason": ""}

    with capture("modboss.write.start") as writes:
        async with sunspec_gateway(tmp_path, {name: {"safe": safe, "for": 30}}) as gateway:
            response = await gateway.send_command(command)

    assert "`safe`" in response["error"]
    assert not [*writes]


@pytest.mark.medium
@virtual_time
@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize(
    ("name", "value", "safe"), [("123.WMaxLim_Ena", "ENABLED", 0), ("123.WMaxLimPct", 60, 99.99)]
)
async def test_sunspec_safe_value_is_recognized_as_the_device_stores_it(
    tmp_path, name, value, safe, repeats
):
    rules = {name: {"safe": safe, "for": 30, "repeats": repeats}}

    with capture("gateway.write.*") as events:
        async with sunspec_gateway(tmp_path, rules) as gateway:
            await gateway.write("inverter", **{name: value})
            await asyncio.sleep(90)

    assert [event.event for event in events] == ["gateway.write.done", "gateway.write.reverted"]


@pytest.mark.medium
@virtual_time
async def test_lease_continues_if_the_device_falls_back_to_nan(tmp_path):
    nan_registers = [0x7FC0, 0]
    rules = {"reserve": {"safe": 20, "for": 60}}

    async with proxied_inverter(tmp_path, rules) as (gateway, device, _):
        device.store("holding_register", 11, nan_registers)
        await gateway.write("inverter", reserve=50)
        await asyncio.sleep(write_state.SETTLING_TIME_S + 1)
        device.store("holding_register", 11, nan_registers)
        await asyncio.sleep(write_state.VERIFY_INTERVAL_S + 1)
        assert device["reserve"] == 50
        await asyncio.sleep(60)
        assert device["reserve"] == 20


@pytest.mark.medium
@virtual_time
async def test_safe_value_is_no_longer_repeated_after_a_reload_removes_the_lease(tmp_path):
    rules = {"power_limit": {"safe": 4000, "for": 20, "repeats": True}}

    async with proxied_inverter(tmp_path, rules) as (gateway, _, _):
        await gateway.write("inverter", power_limit=3000)
        await asyncio.sleep(40)
        rules["power_limit"] = {"repeats": True}
        gateway.reload()
        await asyncio.sleep(1)
        with capture("modboss.write.start") as writes:
            await asyncio.sleep(30)

    assert not [*writes]


@pytest.mark.medium
@virtual_time
async def test_write_is_rejected_while_a_reload_removes_its_device(tmp_path):
    settings = {"writes": {"power_limit": LEASE}, "groups": SETTINGS["groups"]}
    command = {"device": "a", "values": {"power_limit": 3000}, "writer": "operator", "reason": ""}

    async with (
        serve_device(tmp_path, DEVICE_FILE, VALUES, name="a", **settings) as (device, config),
        serve_device(tmp_path, DEVICE_FILE, VALUES, name="b", **settings) as (slow, slow_config),
        run_gateway(tmp_path, {"devices": config["devices"] | slow_config["devices"]}) as gateway,
    ):
        for name in ("a", "b"):
            await gateway.wait_for_device(name)
            await gateway.write(name, power_limit=3000)
        with slow.inject(Silence()):  # the reload waits for this device's safe value
            gateway.config["devices"] = {"renamed": config["devices"]["a"]}
            gateway.reload()
            await asyncio.sleep(1)
            response = await gateway.send_command(command)
            await gateway.wait_for_health(lambda health: "renamed" in health["devices"])

    assert "reload" in response["error"]
    assert device["power_limit"] == 4000


@pytest.mark.medium
@virtual_time
async def test_write_in_progress_starts_no_lease_once_a_reload_removes_its_device(tmp_path):
    settings = {"writes": {"power_limit": LEASE}, "groups": SETTINGS["groups"]}
    command = {"device": "a", "values": {"power_limit": 3000}, "writer": "operator", "reason": ""}

    async with (
        serve_device(tmp_path, DEVICE_FILE, VALUES, name="a", **settings) as (device, config),
        serve_device(tmp_path, DEVICE_FILE, VALUES, name="b", **settings) as (slow, slow_config),
        run_gateway(tmp_path, {"devices": config["devices"] | slow_config["devices"]}) as gateway,
    ):
        for name in ("a", "b"):
            await gateway.wait_for_device(name)
        await gateway.write("b", power_limit=3000)
        with slow.inject(Silence()), device.inject(Delay(0.4)):
            write = asyncio.create_task(gateway.send_command(command))
            await asyncio.sleep(0.1)  # the write is reading the current value
            gateway.config["devices"] = {"renamed": config["devices"]["a"]}
            gateway.reload()
            response = await write
            await gateway.wait_for_health(lambda health: "renamed" in health["devices"])

    assert device["power_limit"] == VALUES["power_limit"]
    assert "reload" in response["error"]


@pytest.mark.medium
@virtual_time
async def test_lost_value_is_restored_until_another_client_changes_it(tmp_path):
    rules = {"power_limit": LEASE}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (_, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            for writes in (2, 3, 4):
                device["power_limit"] = 5000
                await asyncio.sleep(write_state.VERIFY_INTERVAL_S + 1)
                assert len([*events]) == writes
                assert device["power_limit"] == 3000
            device["power_limit"] = 4999
            await async_wait_until(lambda: overruled(events))
            assert device["power_limit"] == 4999
    assert [event.event.rpartition(".")[2] for event in events] == [*["done"] * 4, "overruled"]


def overruled(events):
    return [event for event in events if event.event == "gateway.write.overruled"]


@pytest.mark.medium
@virtual_time
async def test_lease_also_covers_a_value_that_the_device_adjusted(tmp_path, monkeypatch):
    rules = {"power_limit": {**LEASE, "safe": 2000}}
    async with proxied_inverter(tmp_path, rules) as (_, device, client):
        store = device.store

        def clip(object_type, address, values):
            store(object_type, address, [min(value, 2900) for value in values])

        monkeypatch.setattr(device, "store", clip)
        assert code(await client.write_register(10, 3000)) == 3
        assert device["power_limit"] == 2900
        await asyncio.sleep(601)
        assert device["power_limit"] == 2000


@pytest.mark.medium
@virtual_time
async def test_unresponsive_device_gets_its_safe_value_when_it_recovers(tmp_path):
    rules = {"power_limit": LEASE}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (_, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            with device.inject(Silence()):
                assert code(await client.write_register(10, 2000)) == 11
                await asyncio.sleep(605)
            await events.until("gateway.write.reverted", timeout=2)
        assert device["power_limit"] == 4000
    assert [(event.event.rpartition(".")[2], event.metadata["new"]) for event in events] == [
        ("done", "3000"),
        ("refused", "2000"),
        ("refused", "4000"),
        ("reverted", "4000"),
    ]


@pytest.mark.medium
@virtual_time
async def test_lease_is_reverted_once_after_a_failover(tmp_path):
    names = ("g1@127.0.0.1", "g2@127.0.0.1")
    rules = {"power_limit": {**LEASE, "for": 60}}
    async with serve_device(tmp_path, DEVICE_FILE, VALUES, **SETTINGS) as (device, config):
        entry = {**config["devices"]["inverter"], "writes": rules}
        configs = {
            name: {"devices": {"inverter": {**entry, "serve": [proxy_entry(writes=[*rules])]}}}
            for name in names
        }
        with capture("gateway.write.*") as events:
            async with run_cluster(tmp_path, configs) as gateways:
                poller = gateways[owner("inverter", names)]
                [other] = set(gateways.values()) - {poller}
                await poller.wait_for_device("inverter")
                async with modbus_client(poller.proxy_port("inverter")) as client:
                    assert code(await client.write_register(10, 3000)) == 0
                async with modbus_client(other.proxy_port("inverter")) as client:
                    assert code(await client.read_holding_registers(10)) == 10  # not polled there
                await poller.stop()
                await asyncio.sleep(58)
                assert device["power_limit"] == 3000
                await asyncio.sleep(3)
                assert device["power_limit"] == 4000
                device["power_limit"] = 2000  # written across a network partition
                await async_wait_until(lambda: overruled(events))
                assert device["power_limit"] == 2000
    kinds = [event.event.rpartition(".")[2] for event in events]
    assert kinds == ["done", "reverted", "overruled"]


@pytest.mark.medium
@virtual_time
async def test_lease_check_interrupted_by_a_handover_is_not_reported(tmp_path):
    rules = {"power_limit": LEASE}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules, timeout=60) as (_, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            device.inject(Silence())
            before = len(device.requests)
            await async_wait_until(lambda: len(device.requests) > before)  # the check is in flight
    assert events.names == ["gateway.write.done"]


@contextmanager
def killed_afterward(file):
    """Run `heliograph gateway FILE` during the block, and then kill it."""
    process = GatewayProcess(file)
    try:
        yield
    finally:
        process.stop(signal.SIGKILL)


def run_write_command(file, *values):
    return run_process(
        sys.executable, "-m", "heliograph", "gateway", "write", file, "inverter", *values
    )


@pytest.mark.thorough
@real_time
async def test_lease_from_the_write_command_survives_sigkill(tmp_path):
    file = tmp_path / "gateway.yaml"
    settings = {**SETTINGS, "timeout": WAIT_TIMEOUT_S, "writes": {"power_limit": LEASE}}

    def write(value):
        return asyncio.to_thread(run_write_command, file, value)

    async def is_listening_for_commands():
        return "has no rule in `writes`" in (await write("state=ON")).stderr

    async with serve_device(tmp_path, DEVICE_FILE, VALUES, **settings) as (device, config):
        file.write_text(json.dumps(config))
        assert f"is listening at {tmp_path}/gateway.socket" in (await write("state=ON")).stderr
        with killed_afterward(file):
            await async_wait_until(lambda: device.requests)
            await async_wait_until(is_listening_for_commands)
            refused = await write("power_limit=30000")
            assert "power_limit: 30000 is above its maximum of 5000" in refused.stderr
            assert (await write("power_limit=3000")).stdout == "power_limit\t5000\t3000\n"
        assert device["power_limit"] == 3000
        state_file = tmp_path / "gateway.writes"
        points = json.loads(state_file.read_text())
        points["set_points"][0]["until"] -= 600  # let the lease expire
        state_file.write_text(json.dumps(points))
        with killed_afterward(file):
            await async_wait_until(lambda: device["power_limit"] == 4000)


@pytest.mark.medium
@virtual_time
async def test_leased_value_is_restored_after_a_power_cycle(tmp_path):
    (tmp_path / "inverter.yaml").write_text(DEVICE_FILE)
    device = VirtualDevice(Schema.from_file(tmp_path / "inverter.yaml"), {"power_limit": 800})
    async with VirtualServer(device) as server:
        entry = {"address": server.url, "schema": "inverter.yaml", "groups": SETTINGS["groups"]}
        entry["writes"] = {"power_limit": LEASE}
        async with run_gateway(tmp_path, {"devices": {"inverter": entry}}) as gateway:
            await gateway.wait_for_device("inverter")
            await gateway.write("inverter", power_limit=3000)
            await server.stop()
            device["power_limit"] = 5000  # its default after a restart
            await server.start()
            await asyncio.sleep(write_state.VERIFY_INTERVAL_S + 1)
            assert device["power_limit"] == 3000


@pytest.mark.medium
@virtual_time
async def test_watchdog_gets_the_leased_value_and_then_the_safe_one(tmp_path):
    rule = {**LEASE, "for": 60, "repeats": True}

    def written(value):
        return device.written.count(("power_limit", value))

    with capture("gateway.write.overruled") as events:
        async with proxied_inverter(tmp_path, {"power_limit": rule}) as (gateway, device, client):
            assert code(await client.write_register(10, 3000)) == 0
            await asyncio.sleep(2 * write_state.WATCHDOG_INTERVAL_S + 1)
            assert written(3000) == 3
            for _ in range(5):  # the watchdog has fired
                device["power_limit"] = 5000
                await async_wait_until(lambda: device["power_limit"] == 3000)
            await async_wait_until(lambda: written(4000) >= 4, interval=1)
            device["power_limit"] = 5000
            await async_wait_until(lambda: device["power_limit"] == 4000)
            await gateway.stop()
            before = written(4000)
            await gateway.start()
            await async_wait_until(lambda: written(4000) > before + 1)
    assert not [*events]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("power_limit:", "limit:"),  # renamed
        ("unit: W, mode: rw", "unit: W, mode: r"),
        ("unit: W,", "unit: W, scale: 0.1,"),
        ("", ""),  # the device is removed
    ],
)
@virtual_time
async def test_reload_reverts_a_lease_whose_registers_it_changes(tmp_path, old, new):
    rules = {"power_limit": LEASE, "state": {}}
    async with proxied_inverter(tmp_path, rules) as (gateway, device, _):
        await gateway.write("inverter", power_limit=3000)
        (tmp_path / "inverter.yaml").write_text(DEVICE_FILE.replace(old, new, 1))
        entry = gateway.config["devices"]["inverter"]
        del entry["writes"]["power_limit"]
        entry["serve"][0]["writes"] = ["state"]
        if not old:
            gateway.config["devices"] = {"other": entry}
        gateway.reload()
        await asyncio.sleep(1)
        assert device["power_limit"] == 4000


def test_reload_discards_the_lease_of_a_removed_device_that_is_not_polled(tmp_path):
    inverter = SimpleNamespace(unit=1, writes={}, schema=SimpleNamespace(mappings={}))
    config = SimpleNamespace(devices={"inverter": inverter})
    manager = set_points.SetPoints("g1", lambda: config, lambda _: None, tmp_path / "writes", print)
    point = write_state.SetPoint("inverter", "limit", 1, 2, 3, 9e9, True, "a", "g2", 0, 1, 0.5)
    manager._store.update(point)
    asyncio.run(manager.end_orphaned_leases(SimpleNamespace(devices={})))
    assert [*manager] == []


def test_lease_checks_pause_after_a_stall(tmp_path, monkeypatch):
    clock = FrozenClock()
    lookups = []
    uptimes = [
        f"heliograph.apps.gateway._writes.{name}.uptime" for name in ("leases", "set_point_store")
    ]
    for target in ("time.monotonic", "time.time", *uptimes):
        monkeypatch.setattr(target, lambda: 1000 + clock.monotonic_ns() / 1e9)
    config = SimpleNamespace(devices={"inverter": SimpleNamespace(writes={"limit": WriteRule()})})
    manager = set_points.SetPoints("g1", lambda: config, lookups.append, tmp_path / "writes", print)
    point = write_state.SetPoint("inverter", "limit", 1, 2, 3, 1.0, False, "a", "g1", 0, 1, 0.5)
    manager._store.update(point)
    for seconds, expected_count in ((0, 1), (1, 2), (60, 2), (1, 2), (4, 3)):
        clock.advance(seconds)
        manager.tick()
        assert len(lookups) == expected_count


@virtual_time
async def test_writes_are_rejected_after_a_stall(tmp_path):
    config = SimpleNamespace(devices={})
    manager = set_points.SetPoints("g1", lambda: config, lambda _: None, tmp_path / "writes", print)
    manager.tick()
    codes = []
    for seconds in (1, 60, 4, 2):
        await asyncio.sleep(seconds)  # without ticks, as in a stalled process
        with pytest.raises(RefusedError) as refused:
            await manager.write("inverter", {"limit": 1}, "a client")
        codes.append(refused.value.code)
    assert codes == [GATEWAY_PATH_UNAVAILABLE, BUSY, BUSY, GATEWAY_PATH_UNAVAILABLE]


@pytest.mark.medium
@real_time  # a lookup that blocks its thread would stop the virtual clock
async def test_lease_expires_while_a_dns_lookup_hangs(tmp_path, monkeypatch):
    resolve = socket.getaddrinfo
    ended = threading.Event()

    def getaddrinfo(host, *arguments, **options):
        if host == "silent.invalid":
            ended.wait(2 * WAIT_TIMEOUT_S)
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(set_points, "TICK_INTERVAL_S", 0.05)
    rules = {"power_limit": {**LEASE, "for": 0.2}}
    serve = [
        proxy_entry(writes=[*rules]),
        {"listen": "silent.invalid:5020", "allow": ["127.0.0.0/8"]},
    ]
    inverter = proxied_inverter(tmp_path, rules, serve=serve, timeout=WAIT_TIMEOUT_S)
    async with inverter as (_, device, client):
        assert code(await client.write_register(10, 3000)) == 0
        await async_wait_until(lambda: device["power_limit"] == 4000)
        ended.set()


@pytest.mark.medium
@virtual_time
async def test_rejection_is_reported_again_a_minute_after_a_success(tmp_path):
    with capture("gateway.write.refused") as events:
        async with proxied_inverter(tmp_path, {"power_limit": LIMIT}) as (_, _, client):
            for value in (9999, 9999, 3000, 9999):
                await client.write_register(10, value)
            assert len([*events]) == 1
            await asyncio.sleep(60)
            for value in (9999, 9999):
                await client.write_register(10, value)
    assert len([*events]) == 2


@pytest.mark.medium
@virtual_time
async def test_command_writes_state_names_that_look_like_booleans_or_numbers(tmp_path):
    schema = DEVICE_FILE.replace('{0: "OFF", 1: "ON"}', '{0: "off", 1: "on", 2: "16"}')
    async with proxied_inverter(tmp_path, {"state": {}}, schema, {}) as (gateway, device, _):
        for value, typed, register in ((True, "on", 1), (16, "16", 2)):
            command = {"device": "inverter", "values": {"state": value}, "texts": {"state": typed}}
            await gateway.send_command({**command, "writer": "", "reason": ""})
            assert device.fetch("holding_register", 13, 1) == [register]


@pytest.mark.medium
@virtual_time
async def test_distinct_rejected_values_are_reported_once_each(tmp_path):
    with capture("gateway.write.refused") as events:
        async with proxied_inverter(tmp_path, {"power_limit": LIMIT}) as (_, _, client):
            for value in (9999, 10, 9999, 10, *range(20)):
                await client.write_register(10, value)
    assert [event.metadata["new"] for event in events] == ["9999", "10", "0", "1", "2"]


@pytest.mark.medium
@virtual_time
async def test_coil_without_a_codec_accepts_off_as_its_safe_value(tmp_path):
    """Such a coil holds 0 or 1, and the string `off` is parsed as it is in a command."""
    rules = {"bypass": {"safe": "off", "for": 600}}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (_, device, client):
            assert code(await client.write_coil(1, True)) == 0
            assert device.raw("coil", 1) == [1]
            await asyncio.sleep(600)
            await events.until("gateway.write.reverted")
    assert device.raw("coil", 1) == [0]


@pytest.mark.medium
@virtual_time
async def test_undecodable_value_does_not_prevent_a_write_or_a_revert(tmp_path):
    rules = {"state": {"safe": "OFF", "for": 600}, "power_limit": LIMIT}

    with capture("gateway.write.*") as events:
        async with proxied_inverter(tmp_path, rules) as (_, device, client):
            device.set_raw("holding_register", 13, 7)  # not in the enum
            assert code(await client.write_register(13, 1)) == 0
            assert device["state"] == "ON"
            await asyncio.sleep(599)  # after the last check, which would give the lease up
            device.set_raw("holding_register", 13, 7)
            await async_wait_until(lambda: len([*events]) == 2)
        assert device.raw("holding_register", 13) == [0]
    reported = [(event.event, event.metadata["old"], event.metadata["new"]) for event in events]
    assert reported == [
        ("gateway.write.done", "unknown", "ON"),
        ("gateway.write.reverted", "unknown", "OFF"),
    ]


@pytest.mark.medium
@virtual_time
async def test_full_disk_rejects_only_leases_that_need_the_state_file(tmp_path):
    rules = {"power_limit": {**LEASE, "repeats": True}, "reserve": {"safe": 50, "for": 600}}
    rules["state"] = {}
    blocked = tmp_path / "gateway.writes"
    blocked.mkdir()  # the state file can't be written

    async with proxied_inverter(tmp_path, rules) as (_, device, client):
        assert code(await client.write_register(10, 3000)) == 0
        assert device["power_limit"] == 3000
        assert code(await client.write_registers(11, [0x4248, 0])) == 4
        assert code(await client.write_register(13, 1)) == 0
        assert device["state"] == "ON"
        blocked.rmdir()
        await async_wait_until(blocked.is_file)
