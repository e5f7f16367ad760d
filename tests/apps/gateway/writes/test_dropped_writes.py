# SPDX-License-Identifier: Apache-2.0
"""Which pending writes the gateway drops. `tests/scenarios` has more sequences."""

from __future__ import annotations

import asyncio
import struct
from contextlib import closing, suppress

import pytest

from heliograph.apps.gateway._exception_codes import BUSY, RefusedError
from heliograph.modboss.virtual import Silence, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import gateway_with_proxy, run_gateway
from tests.support.sunspec import model_block, sunspec_device
from tests.support.virtual_time import virtual_time

SCHEMA = """
holding_registers:
  speed: {address: 0, mode: rw}
  amount: {address: 1, mode: rw}
  dose: {address: 2, mode: w}
  timer: {address: 4, mode: rw}
  limit: {address: 6, mode: rw}
  fan: {address: 8, bit: 0, mode: rw}
  horn: {address: 8, bit: 1, mode: rw}
"""
DOSE_ADDRESS = 2
LIMIT_ADDRESS = 6


def run_pump(directory, rules=(), **settings):
    writes = {name: {} for name in ("speed", "amount", "dose", "fan", "horn")} | dict(rules)
    groups = {"all": {"every": 3600, "names": ["speed"]}}
    return gateway_with_proxy(directory, SCHEMA, writes=writes, groups=groups, **settings)


def publish(gateway, *messages):
    """Submit `(name, value)` pairs as the MQTT publisher does, and return a future."""

    async def submit(name, value):
        with suppress(RefusedError):
            await gateway.gateway._set_points.submit("pump", name, str(value), "broker")

    return asyncio.gather(*(submit(*message) for message in messages))


async def send_pipelined(gateway, address, values):
    _, writer = await asyncio.open_connection("127.0.0.1", gateway.proxy_port("pump"))
    writer.write(
        b"".join(struct.pack(">HHHBBHH", 1, 0, 6, 1, 6, address, value) for value in values)
    )
    return writer


@virtual_time
async def test_stale_proxy_write_gets_exception_6_and_is_counted(tmp_path):
    async with run_pump(tmp_path, {"speed": {"max_per_day": 1}}) as (gateway, device, client):
        with device.inject(Silence()):
            response = asyncio.ensure_future(client.write_register(0, 10))
            await asyncio.sleep(5)
        assert (await response).exception_code == BUSY
        assert not (await client.write_register(0, 20)).isError()
        assert list(device.written) == [("speed", 20)]
        await gateway.wait_for_metric("gateway_write_drops_total", {"pump": 1})


@pytest.mark.medium
@virtual_time
async def test_proxy_write_survives_one_lost_response(tmp_path):
    async with run_pump(tmp_path) as (_, device, client):
        with device.inject(Silence()):
            response = asyncio.ensure_future(client.write_register(0, 10))
            await asyncio.sleep(1)
        assert not (await response).isError()


@pytest.mark.medium
@virtual_time
async def test_backlog_beyond_the_read_ahead_is_not_taken_for_fresh_writes(tmp_path):
    async with run_pump(tmp_path) as (gateway, device, _):
        with capture("gateway.write.dropped") as drops:
            writer = await send_pipelined(gateway, DOSE_ADDRESS, range(400))
            with closing(writer):
                with device.inject(Silence()):
                    await asyncio.sleep(5)
                await asyncio.sleep(10)
        assert list(device.written) == [("dose", 0)]  # only its response was lost
        assert len(drops) == 399


@pytest.mark.medium
@virtual_time
async def test_each_write_of_a_disconnected_client_is_executed_or_reported(tmp_path):
    async with run_pump(tmp_path, spacing=2) as (gateway, device, _):
        with capture("gateway.write.dropped") as drops:
            writer = await send_pipelined(gateway, DOSE_ADDRESS, range(10))
            writer.close()
            await asyncio.sleep(30)
        assert 0 < len(device.written) <= 3
        assert len(device.written) + len(drops) == 10


@pytest.mark.medium
@virtual_time
async def test_overloaded_line_drops_only_the_end_of_the_backlog(tmp_path):
    async with run_pump(tmp_path, spacing=4) as (gateway, device, _):
        writer = await send_pipelined(gateway, DOSE_ADDRESS, range(20))
        with closing(writer):
            await asyncio.sleep(100)
        assert [value for _, value in device.written] == list(range(8))


@pytest.mark.medium
@virtual_time
async def test_write_is_completed_once_its_timer_has_been_set(tmp_path):
    rules = {"limit": {"for": 600, "safe": 0, "timer": "timer"}}
    async with run_pump(tmp_path, rules, spacing=2) as (gateway, device, _):
        writer = await send_pipelined(gateway, LIMIT_ADDRESS, [30])
        writer.close()
        await asyncio.sleep(10)
        assert list(device.written) == [("timer", 600), ("limit", 30)]


@pytest.mark.medium
@virtual_time
async def test_invalid_value_does_not_supersede_a_valid_one(tmp_path):
    async with run_pump(tmp_path, {"speed": {"maximum": 100}}) as (gateway, device, _):
        await publish(gateway, ("speed", 10), ("speed", 999), ("speed", "fast"))
        assert list(device.written) == [("speed", 10)]


@pytest.mark.medium
@virtual_time
async def test_set_points_are_not_merged_across_a_command(tmp_path):
    messages = [("amount", 5), ("dose", 1), ("amount", 7), ("dose", 1), ("amount", 9)]
    async with run_pump(tmp_path) as (gateway, device, _):
        await publish(gateway, *messages)
        assert list(device.written) == messages


@pytest.mark.medium
@virtual_time
async def test_steady_streams_of_set_points_do_not_starve(tmp_path):
    async with run_pump(tmp_path, spacing=0.5) as (gateway, device, _):
        pending = []
        for value in range(10, 70):
            pending.append(publish(gateway, ("speed", value), ("amount", value)))
            await asyncio.sleep(0.3)
        assert min(device["speed"], device["amount"]) > 45
        await asyncio.gather(*pending)
        assert (device["speed"], device["amount"]) == (69, 69)


@pytest.mark.medium
@virtual_time
async def test_newest_value_is_written_however_long_it_has_waited(tmp_path):
    async with run_pump(tmp_path, attempts=20) as (gateway, device, _):
        with device.inject(Silence()):
            pending = publish(gateway, ("speed", 10), ("speed", 20))
            await asyncio.sleep(40)
        await pending
        assert list(device.written) == [("speed", 20)]


@pytest.mark.medium
@virtual_time
async def test_pulse_keeps_its_order_while_another_bit_is_settling(tmp_path):
    async with run_pump(tmp_path) as (gateway, device, _):
        await publish(gateway, ("fan", "on"))
        device["fan"] = False  # the device hasn't applied the write yet
        with capture("gateway.write.done") as events:
            rising_edge = publish(gateway, ("horn", "on"))
            await asyncio.sleep(0.2)
            device["fan"] = True
            await asyncio.gather(rising_edge, publish(gateway, ("horn", "off")))
        assert [event.metadata["new"] for event in events] == ["True", "False"]


@pytest.mark.medium
@virtual_time
async def test_dropped_values_do_not_suppress_the_report_of_the_daily_limit(tmp_path):
    async with run_pump(tmp_path, {"speed": {"max_per_day": 1}}) as (gateway, device, _):
        await publish(gateway, *(("speed", value) for value in range(10, 20)))
        with capture("gateway.write.refused") as events:
            await publish(gateway, ("speed", 50))
        assert device["speed"] == 19
        assert "daily" in events.one("gateway.write.refused").metadata["reason"]


@pytest.mark.medium
@virtual_time
@pytest.mark.parametrize("values", [[255, 0], [50, 0, 50]])
async def test_pulse_is_not_merged_whichever_number_means_on(tmp_path, values):
    messages = [("speed", value) for value in values]
    async with run_pump(tmp_path) as (gateway, device, _):
        await publish(gateway, *messages)
        assert list(device.written) == messages


@pytest.mark.medium
@virtual_time
@pytest.mark.parametrize(("first", "second"), [(5, 7), (1, 0)])
async def test_stale_value_is_written_if_the_command_after_it_is(tmp_path, first, second):
    messages = [("amount", first), ("dose", 1), ("amount", second), ("dose", 1)]
    async with run_pump(tmp_path) as (gateway, device, _):
        with device.inject(Silence()):
            earlier = publish(gateway, messages[0])
            await asyncio.sleep(4)
            later = publish(gateway, *messages[1:])
        await asyncio.gather(earlier, later)
        assert list(device.written) == messages


@pytest.mark.medium
@virtual_time
async def test_stale_value_is_dropped_together_with_its_stale_command(tmp_path):
    messages = [("amount", 5), ("dose", 1), ("amount", 7), ("dose", 1)]
    async with run_pump(tmp_path) as (gateway, device, _):
        with device.inject(Silence()):
            pending = publish(gateway, *messages)
            await asyncio.sleep(4)
        await pending
        assert list(device.written) == messages[2:]


@pytest.mark.medium
@virtual_time
async def test_lease_ends_in_the_safe_value_although_a_clients_write_of_it_is_dropped(tmp_path):
    async with run_pump(tmp_path, {"limit": {"for": 60, "safe": 2}}) as (_, device, client):
        await client.write_register(LIMIT_ADDRESS, 30)
        with device.inject(Silence()):
            response = asyncio.ensure_future(client.write_register(LIMIT_ADDRESS, 2))
            await asyncio.sleep(5)
        assert (await response).exception_code == BUSY
        await asyncio.sleep(60)
        assert list(device.written) == [("limit", 30), ("limit", 2)]


@pytest.mark.medium
@virtual_time
async def test_half_closed_client_receives_its_confirmation(tmp_path):
    request = struct.pack(">HHHBBHH", 1, 0, 6, 1, 6, LIMIT_ADDRESS, 30)
    async with run_pump(tmp_path, {"limit": {}}, spacing=1) as (gateway, _, _):
        reader, writer = await asyncio.open_connection("127.0.0.1", gateway.proxy_port("pump"))
        with closing(writer):
            writer.write(request)
            writer.write_eof()
            assert await reader.readexactly(len(request)) == request


@pytest.mark.medium
@virtual_time
async def test_sunspec_set_points_are_merged_but_states_are_not(tmp_path):
    limit, enabled = "123.WMaxLimPct", "123.WMaxLim_Ena"
    controls = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLim_Ena=0)
    device = sunspec_device(model_block(1, Mn="Maker"), model_block(103, W=5), controls)
    async with VirtualServer(device) as server:
        writes = {limit: {"maximum": 100}, enabled: {}}
        entry = {"address": server.url, "schema": "sunspec", "writes": writes}
        async with run_gateway(tmp_path, {"devices": {"pump": entry}}) as gateway:
            await gateway.wait_for_device("pump")
            with capture("gateway.write.done") as events:
                await publish(gateway, (limit, 40), (limit, 60.5), (limit, 999))
                await publish(gateway, (enabled, "ENABLED"), (enabled, "DISABLED"))
    assert [event.metadata["new"] for event in events] == ["60.5", "ENABLED", "DISABLED"]


@pytest.mark.medium
@virtual_time
async def test_reload_does_not_revive_the_backlog_of_an_outage(tmp_path):
    async with run_pump(tmp_path, attempts=20) as (gateway, device, _):
        with device.inject(Silence()):
            writer = await send_pipelined(gateway, 0, range(10, 50))
            await asyncio.sleep(10)
        with closing(writer):
            path = gateway.gateway.config.path
            path.write_text(path.read_text().replace('"attempts": 20', '"attempts": 2'))
            gateway.gateway.reload()
            await asyncio.sleep(20)
        assert not device.written
