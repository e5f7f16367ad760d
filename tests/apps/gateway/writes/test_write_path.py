# SPDX-License-Identifier: Apache-2.0
"""Writes through a gateway to devices whose registers don't behave like memory."""

from __future__ import annotations

import asyncio
import json
import random
import time
from contextlib import asynccontextmanager

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.apps.gateway._writes.write_state import SETTLING_TIME_S
from heliograph.modboss import Link, Schema
from heliograph.modboss.virtual import (
    ApplyAfter,
    Close,
    Refuse,
    RevertAfter,
    Round,
    Silence,
    VirtualDevice,
    VirtualServer,
)
from heliograph.testing import capture
from tests.support.gateway import (
    gateway_with_proxy,
    modbus_client,
    proxy_entry,
    run_cluster,
    run_gateway,
    serve_device,
)
from tests.support.ports import free_port
from tests.support.virtual_time import virtual_time

SCHEMA = """\
holding_registers:
  limit: {address: 10, codec: uint16, mode: rw}
  enable: {address: 11, codec: uint16, mode: rw}
  seconds: {address: 14, codec: uint16, mode: rw}
  pump: {address: 20, bit: 0, mode: rw}
  fan: {address: 20, bit: 1, mode: rw}
  heater: {address: 20, bit: 2, mode: rw}
  start: {address: 30, codec: uint16, mode: w}
"""
LEASE = {"safe": 4000, "for": 30}
BITS = {"pump": {}, "fan": {}}


@pytest.fixture
def without_mask_writes(monkeypatch):
    """Make the gateway fall back to read-modify-write, as for a device without function 22."""
    monkeypatch.setattr(Link, "can_mask", False)


def proxy(directory, writes, **settings):
    settings = {"attempts": 1, "timeout": 0.5, **settings}
    return gateway_with_proxy(directory, SCHEMA, {"limit": 5000}, writes=writes, **settings)


async def code(request):
    """Return a request's exception code, or 0 if it succeeds."""
    response = await request
    return response.exception_code if response.isError() else 0


def received_writes(device):
    return [
        (request.function, request.address, list(request.values))
        for request in device.requests
        if request.values
    ]


def outcomes(events):
    return [(event.event.rpartition(".")[2], event.metadata["new"]) for event in events]


@virtual_time
async def test_slow_device_gets_every_write_and_then_the_safe_value(tmp_path):
    with capture("gateway.write.*") as events:
        async with proxy(tmp_path, {"limit": LEASE}) as (_, device, client):
            device.inject(ApplyAfter(3))
            started_at = time.monotonic()
            for value in (1000, 5000, 1000):
                assert await code(client.write_register(10, value)) == 0
            assert time.monotonic() - started_at < 1
            await asyncio.sleep(29)
            assert device["limit"] == 1000
            await asyncio.sleep(30)
    assert [value for _, value in device.written] == [1000, 5000, 1000, 4000]
    assert [name for name, _ in outcomes(events)] == ["done", "done", "done", "reverted"]


@pytest.mark.medium
@virtual_time
async def test_repeated_value_is_skipped_once_it_has_been_applied(tmp_path):
    async with proxy(tmp_path, {"limit": {"max_per_day": 1}}) as (_, device, client):
        device.inject(ApplyAfter(2.5))
        for _ in range(15):
            assert await code(client.write_register(10, 1000)) == 0
            await asyncio.sleep(1)
    assert device.written == [("limit", 1000)] * 3


@pytest.mark.medium
@virtual_time
async def test_stale_reading_does_not_confirm_a_write_without_a_response(tmp_path):
    async with proxy(tmp_path, {"limit": {}}) as (_, device, client):
        device.inject(ApplyAfter(3))
        assert await code(client.write_register(10, 1000)) == 0
        device.inject(Silence(), only="write")
        assert await code(client.write_register(10, 5000)) == 11


@pytest.mark.medium
@pytest.mark.parametrize(
    ("fault", "settled", "reason"),
    [(Round(100), "1200", "rounded"), (RevertAfter(0), "5000", "reset")],
)
@virtual_time
async def test_adjusted_value_is_reported_and_is_not_an_error(tmp_path, fault, settled, reason):
    with capture("gateway.write.*") as events:
        async with proxy(tmp_path, {"limit": {}}) as (_, device, client):
            device.inject(fault)
            assert await code(client.write_register(10, 1234)) == 0
            await asyncio.sleep(3 * SETTLING_TIME_S)
    assert outcomes(events) == [("done", "1234"), ("adjusted", settled)]
    assert reason in events[1].metadata["reason"]
    assert device.written == [("limit", 1234)]


@virtual_time
async def test_watchdog_is_fed_while_a_rounded_value_settles(tmp_path):
    async with proxy(tmp_path, {"limit": {**LEASE, "repeats": True}}) as (_, device, client):
        device.inject(ApplyAfter(3), Round(100), RevertAfter(7))
        assert await code(client.write_register(10, 1234)) == 0
        await asyncio.sleep(3)
        for _ in range(26):
            await asyncio.sleep(1)
            assert device["limit"] == 1200
        await asyncio.sleep(10)
        assert device["limit"] == 4000


@pytest.mark.medium
@virtual_time
async def test_reading_does_not_confirm_a_lost_watchdog_repeat(tmp_path):
    async with proxy(tmp_path, {"limit": {"repeats": True}}) as (_, device, client):
        assert await code(client.write_register(10, 1000)) == 0
        await asyncio.sleep(15)
        device.inject(Silence(), only="write")
        assert await code(client.write_register(10, 1000)) == 11


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Refuse(4), Silence()])
@virtual_time
async def test_safe_value_is_written_although_reads_fail(tmp_path, fault):
    async with proxy(tmp_path, {"limit": LEASE}) as (_, device, client):
        assert await code(client.write_register(10, 1000)) == 0
        device.inject(fault, only="read")
        await asyncio.sleep(34)
        assert device["limit"] == 4000


@pytest.mark.medium
@virtual_time
async def test_rejected_write_starts_no_lease(tmp_path):
    async with proxy(tmp_path, {"limit": LEASE}) as (_, device, client):
        with device.inject(Refuse(3), only="write"):
            assert await code(client.write_register(10, 1000)) == 3
        await asyncio.sleep(45)
    assert device.written == []


@pytest.mark.medium
@pytest.mark.parametrize(("single_writes", "function"), [(True, 6), (False, 16)])
@virtual_time
async def test_proxy_forwards_the_function_code_and_block(tmp_path, single_writes, function):
    rules = {"limit": {}, "enable": {}}
    async with proxy(tmp_path, rules, single_writes=single_writes) as (_, device, client):
        assert await code(client.write_registers(10, [3000, 0])) == 0
        assert await code(client.write_registers(10, [2000])) == 0
        assert await code(client.write_register(10, 1000)) == 0
    expected = [(16, 10, [3000, 0]), (16, 10, [2000]), (function, 10, [1000])]
    assert received_writes(device) == expected


@pytest.mark.parametrize(("rule", "count"), [({}, 5), (LEASE, 1), ({"max_per_day": 2}, 1)])
@virtual_time
async def test_unchanged_value_is_forwarded_unless_its_rule_spares_the_memory(
    tmp_path, rule, count
):
    async with proxy(tmp_path, {"limit": rule}) as (_, device, client):
        for _ in range(5):
            assert await code(client.write_register(10, 3000)) == 0
            await asyncio.sleep(1)
        assert device.written == [("limit", 3000)] * count


@virtual_time
async def test_write_stops_at_a_rejected_value(tmp_path):
    async with proxy(tmp_path, {"limit": {}, "start": {}}) as (gateway, device, _):
        device.inject(Refuse(3), names="limit", only="write")
        values = {"limit": 500, "start": 1}
        message = {"device": "pump", "values": values, "writer": "operator", "reason": ""}
        assert "error" in await gateway.send_command(message)
        assert device.written == []


@pytest.mark.medium
@virtual_time
async def test_safe_value_is_written_although_the_device_rejects_its_timer(tmp_path):
    async with proxy(tmp_path, {"enable": {**LEASE, "timer": "limit"}}) as (gateway, device, _):
        await gateway.write("pump", enable=1)
        device.inject(Refuse(3), names="limit", only="write")
        await asyncio.sleep(32)
        assert device["enable"] == LEASE["safe"]


@pytest.mark.medium
@virtual_time
async def test_timer_accompanies_every_forwarded_write(tmp_path):
    async with proxy(tmp_path, {"limit": {**LEASE, "timer": "seconds"}}) as (_, device, client):
        for _ in range(2):
            assert await code(client.write_registers(10, [5000])) == 0
        assert received_writes(device) == [(16, 10, [5000]), (6, 14, [30])] * 2


@pytest.mark.medium
@virtual_time
async def test_proxy_writes_all_permitted_bits_and_rejects_changes_to_others(tmp_path):
    async with proxy(tmp_path, BITS) as (_, device, client):
        device["heater"] = True
        assert await code(client.write_register(20, 0b111)) == 0
        assert await code(client.mask_write_register(address=20, and_mask=0xFFFD, or_mask=0)) == 0
        assert device.raw("holding_register", 20) == [0b101]
        assert await code(client.write_register(20, 0b001)) == 1
        assert await code(client.mask_write_register(address=20, and_mask=0xFFFB, or_mask=0)) == 1
        assert device.raw("holding_register", 20) == [0b101]


@pytest.mark.medium
@virtual_time
async def test_bit_write_does_not_undo_a_settling_neighbor(tmp_path):
    async with proxy(tmp_path, BITS) as (gateway, device, client):
        device.inject(ApplyAfter(3))
        await gateway.write("pump", pump=True)
        assert await code(client.mask_write_register(address=20, and_mask=0xFFFD, or_mask=2)) == 6
        await asyncio.sleep(4)
        assert await code(client.mask_write_register(address=20, and_mask=0xFFFD, or_mask=2)) == 0
        await asyncio.sleep(4)
        assert device.raw("holding_register", 20) == [0b11]


@pytest.mark.medium
@pytest.mark.usefixtures("without_mask_writes")
@virtual_time
async def test_bit_is_written_although_a_stale_reading_matches(tmp_path):
    async with proxy(tmp_path, BITS) as (gateway, device, _):
        device.inject(ApplyAfter(3))
        await gateway.write("pump", pump=True)
        await gateway.write("pump", pump=False)
        await asyncio.sleep(4)
        assert device["pump"] is False


@pytest.mark.medium
@pytest.mark.usefixtures("without_mask_writes")
@virtual_time
async def test_safe_bits_of_one_register_do_not_undo_each_other(tmp_path):
    rules = {name: {"safe": False, "for": 30} for name in BITS}
    async with proxy(tmp_path, rules) as (_, device, client):
        device.inject(ApplyAfter(3))
        assert await code(client.write_register(20, 0b11)) == 0
        await asyncio.sleep(35)
        assert device.raw("holding_register", 20) == [0]


@pytest.mark.medium
@virtual_time
async def test_write_only_register_gets_every_command_and_its_safe_value(tmp_path):
    async with proxy(tmp_path, {"start": {"safe": 0, "for": 30}}) as (gateway, device, client):
        before = len(device.requests)
        assert await code(client.write_register(30, 1)) == 0
        assert await code(client.write_register(30, 1)) == 0
        await gateway.write("pump", start=1)
        await asyncio.sleep(70)
    assert device.written == [("start", 1)] * 3 + [("start", 0)]
    assert len(device.requests) == before + 4


@pytest.mark.security
@pytest.mark.medium
@virtual_time
async def test_allow_applies_to_the_device_that_declares_it(tmp_path):
    (tmp_path / "device.yaml").write_text(SCHEMA)
    schema = Schema.from_file(tmp_path / "device.yaml")
    inverter = VirtualDevice(schema, unit=1)
    meter = VirtualDevice(schema, unit=2)
    serve = proxy_entry(writes=["limit"])
    async with VirtualServer(inverter, meter) as server:
        entry = {"address": server.url, "schema": "device.yaml", "writes": {"limit": {}}}
        devices = {
            "inverter": {**entry, "unit": 1, "serve": [{**serve, "allow": ["127.0.0.2/32"]}]},
            "meter": {**entry, "unit": 2, "serve": [{**serve, "allow": ["127.0.0.1/32"]}]},
        }
        async with (
            run_gateway(tmp_path, {"devices": devices}) as gateway,
            modbus_client(gateway.proxy_port("meter")) as client,
        ):
            await gateway.wait_for_device("meter")
            assert await code(client.write_register(10, 7, device_id=1)) == 1
            assert await code(client.read_holding_registers(10, device_id=1)) == 1
            assert await code(client.write_register(10, 7, device_id=2)) == 0
    assert (inverter["limit"], meter["limit"]) == (0, 7)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
@virtual_time
async def test_seeded_writes_take_effect_and_end_in_the_safe_value(tmp_path, seed):
    rng = random.Random(seed)
    rule = {**LEASE, "repeats": seed % 3 == 0}
    async with proxy(tmp_path, {"limit": rule}) as (gateway, device, _):
        device.inject(ApplyAfter(rng.choice([0.5, 3, 8])), Round(100))
        for _ in range(15):
            value = rng.choice([1000, 1234, 4000, 5000])
            command = {"device": "pump", "values": {"limit": value}, "writer": "", "reason": ""}
            if rng.random() < 0.3:
                with device.inject(rng.choice([Silence(), Refuse(3)]), only="write"):
                    response = await gateway.send_command(command)
            else:
                response = await gateway.send_command(command)
            if rng.random() < 0.2:
                await gateway.restart()
                await gateway.wait_for_device("pump")
            delay_s = rng.choice([0, 0, 2, 9, 35])
            await asyncio.sleep(delay_s)
            if "error" not in response and delay_s == 9:
                assert device["limit"] == round(value, -2)
        await gateway.write("pump", limit=2000)
        await asyncio.sleep(45)
        assert device["limit"] == 4000


@pytest.mark.medium
@pytest.mark.parametrize("repeats", [False, True])
@virtual_time
async def test_reloaded_safe_value_applies_to_a_running_lease(tmp_path, repeats):
    async with proxy(tmp_path, {"limit": {**LEASE, "repeats": repeats}}) as (gateway, device, _):
        await gateway.write("pump", limit=1000)
        gateway.config["devices"]["pump"]["writes"]["limit"] |= {"safe": 2000, "maximum": 2000}
        gateway.reload()
        await asyncio.sleep(32)
        assert device["limit"] == 2000
    assert ("limit", 4000) not in device.written


@pytest.mark.medium
@pytest.mark.parametrize("restart", [False, True])
@virtual_time
async def test_watchdog_gets_the_new_safe_value_after_its_lease_has_expired(tmp_path, restart):
    async with proxy(tmp_path, {"limit": {**LEASE, "repeats": True}}) as (gateway, device, _):
        await gateway.write("pump", limit=1000)
        await asyncio.sleep(45)
        gateway.config["devices"]["pump"]["writes"]["limit"]["safe"] = 2000
        if restart:
            await gateway.restart()
        else:
            gateway.reload()
        await asyncio.sleep(15)
    assert device.written[-2:] == [("limit", 2000)] * 2


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Refuse(4), Silence()])
@virtual_time
async def test_reload_that_removes_a_value_writes_the_safe_one_although_reads_fail(tmp_path, fault):
    async with proxy(tmp_path, {"limit": LEASE}) as (gateway, device, _):
        await gateway.write("pump", limit=1000)
        device.inject(fault, only="read")
        gateway.config["devices"] = {"renamed": gateway.config["devices"]["pump"]}
        gateway.reload()
        await asyncio.sleep(3)
        assert device["limit"] == 4000


@pytest.mark.medium
@virtual_time
async def test_invalid_stored_record_does_not_discard_the_other_leases(tmp_path, caplog):
    async with proxy(tmp_path, {"limit": LEASE}) as (gateway, device, _):
        await gateway.write("pump", limit=1000)
        await gateway.stop()
        path = tmp_path / "gateway.writes"
        document = json.loads(path.read_text())
        document["set_points"].insert(0, {"device": "pump"})
        path.write_text(json.dumps(document))
        await gateway.start()
        await asyncio.sleep(32)
        assert device["limit"] == 4000
    assert "invalid set point" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize(("delay_s", "warns"), [(0, True), (35, False)])
@virtual_time
async def test_restart_reports_a_running_lease_of_a_renamed_device(
    tmp_path, caplog, delay_s, warns
):
    async with proxy(tmp_path, {"limit": LEASE}) as (gateway, _, _):
        await gateway.write("pump", limit=1000)
        await asyncio.sleep(delay_s)
        gateway.config["devices"] = {"renamed": gateway.config["devices"]["pump"]}
        await gateway.abort()
        await gateway.start()
    assert ("lease on limit of pump" in caplog.text) is warns


@pytest.mark.medium
@virtual_time
async def test_renewal_survives_a_graceful_restart(tmp_path):
    async with proxy(tmp_path, {"limit": {**LEASE, "for": 100}}) as (gateway, device, _):
        await gateway.write("pump", limit=1000)
        await asyncio.sleep(20)
        await gateway.write("pump", limit=1000)
        await gateway.restart()
        await asyncio.sleep(95)
        assert device["limit"] == 1000


@asynccontextmanager
async def two_gateways(directory, rules, standby_rules):
    """Yield the gateway that polls a device, and the device. Another gateway is on standby."""
    names = {"g1@127.0.0.1", "g2@127.0.0.1"}
    active = owner("pump", names)
    groups = {"all": {"every": 3600}}
    async with serve_device(directory, SCHEMA, {"limit": 5000}, groups=groups) as (device, config):
        entry = config["devices"]["pump"]
        configs = {
            name: {"devices": {"pump": {**entry, "writes": standby_rules}}}
            for name in sorted(names)
        }
        configs[active]["devices"]["pump"]["writes"] = rules
        async with run_cluster(directory, configs) as gateways:
            await gateways[active].wait_for_device("pump")
            yield gateways[active], device


@pytest.mark.medium
@virtual_time
async def test_renewals_reach_the_standby_while_other_values_are_written(tmp_path):
    rules = {"limit": {**LEASE, "for": 40}, "enable": {}}
    async with two_gateways(tmp_path, rules, rules) as (gateway, device):
        for count in range(14):
            await gateway.write("pump", limit=1000)
            await gateway.write("pump", enable=count)
            await asyncio.sleep(4)
        await gateway.stop()
        await asyncio.sleep(15)
        assert device["limit"] == 1000


@pytest.mark.medium
@virtual_time
async def test_standby_whose_rule_has_no_lease_writes_the_original_safe_value(tmp_path):
    async with two_gateways(tmp_path, {"limit": LEASE}, {"limit": {}}) as (gateway, device):
        await gateway.write("pump", limit=1000)
        await asyncio.sleep(1)
        await gateway.stop()
        await asyncio.sleep(32)
        assert device["limit"] == 4000


@pytest.mark.medium
@virtual_time
async def test_nan_is_rejected_by_a_rule_without_limits(tmp_path):
    schema = "holding_registers: {reserve: {address: 0, codec: float32, mode: rw}}"
    async with gateway_with_proxy(tmp_path, schema, writes={"reserve": {}}) as (_, device, client):
        assert await code(client.write_registers(0, [0x7FC0, 0])) == 3
    assert device.written == []


@pytest.mark.medium
@pytest.mark.parametrize("close_after", [0, 1, None])
@virtual_time
async def test_planned_reconnect_is_not_taken_for_a_restart(tmp_path, close_after):
    writes = {"limit": {"safe": 4000, "for": 60}}
    settings = {} if close_after is None else {"close_after": close_after}
    with capture("gateway.write.*") as events:
        async with proxy(tmp_path, writes, **settings) as (_, device, client):
            if close_after is None:
                device.inject(Close(answered=True))
                for _ in range(3):  # until the link has detected it
                    await client.read_holding_registers(10)
                    await asyncio.sleep(3)
            assert await code(client.write_register(10, 3000)) == 0
            await asyncio.sleep(25)
            device["limit"] = 1000
            await asyncio.sleep(60)
    assert outcomes(events) == [("done", "3000"), ("overruled", "1000")]
    assert device["limit"] == 1000


@pytest.mark.medium
@virtual_time
async def test_outage_is_taken_for_a_restart_despite_close_after(tmp_path):
    (tmp_path / "pump.yaml").write_text(SCHEMA)
    device = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"))
    port = free_port()
    entry = {
        "address": f"tcp://127.0.0.1:{port}",
        "schema": "pump.yaml",
        "close_after": 1,
        "writes": {"limit": {"safe": 4000, "for": 600}},
    }
    async with run_gateway(tmp_path, {"devices": {"pump": entry}}) as gateway:
        async with VirtualServer(device, port=port):
            await gateway.wait_for_device("pump")
            await gateway.write("pump", limit=3000)
            await asyncio.sleep(25)
        device["limit"] = 1000
        await asyncio.sleep(20)
        async with VirtualServer(device, port=port):
            await asyncio.sleep(20)
    assert device["limit"] == 3000


@pytest.mark.medium
@virtual_time
async def test_each_lease_reports_its_failure_to_write_the_safe_value(tmp_path):
    async with proxy(tmp_path, {"limit": LEASE}) as (_, device, client):
        for _ in range(2):
            assert await code(client.write_register(10, 1000)) == 0
            with capture("gateway.write.refused") as events:
                device.inject(Refuse(4), only="write", times=1)
                await asyncio.sleep(100)
            assert outcomes(events) == [("refused", "4000")]
            assert device["limit"] == 4000


@pytest.mark.medium
@virtual_time
async def test_write_that_exceeds_the_batch_limit_starts_no_lease(tmp_path):
    schema = SCHEMA + (
        "  energy: {address: 40-41, codec: uint32, mode: rw}\n"
        "max_batch_writes: {holding_registers: 1}\n"
    )
    writes = {"limit": LEASE, "energy": {}}
    async with gateway_with_proxy(tmp_path, schema, writes=writes) as (gateway, device, _):
        values = {"limit": 1000, "energy": 5}
        message = {"device": "pump", "values": values, "writer": "operator", "reason": ""}
        assert "error" in await gateway.send_command(message)
        await asyncio.sleep(60)
    assert device.written == []
