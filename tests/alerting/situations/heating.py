# SPDX-License-Identifier: Apache-2.0
"""Boilers whose requests succeed, although values are missing, late or beyond their limits."""

import asyncio
import errno

import anyio

import heliograph
from heliograph import modboss
from heliograph.modboss.virtual import Delay, Refuse, VirtualDevice, VirtualServer, sine
from tests.alerting.simulation import END_MINUTE, FAULT_MINUTE, REPAIR_MINUTE
from tests.alerting.situations.expectations import fault, healthy
from tests.support.gateway import run_gateway

DEVICE_BUSY = 6
NORMAL_FLOW_TEMP = sine(60, 2, 300)
DEVICE_FILE = """
schema: Boiler
input_registers:
  outdoor_temp: {address: 1, codec: int16, scale: 0.1}
  flow_temp: {address: 2, codec: int16, scale: 0.1}
  return_temp: {address: 3, codec: int16, scale: 0.1}
"""


class Boiler(modboss.Schema):
    outdoor_temp = modboss.input_register(1, "int16", scale=0.1)
    flow_temp = modboss.input_register(2, "int16", scale=0.1)
    return_temp = modboss.input_register(3, "int16", scale=0.1)


class SolarBoiler(Boiler):
    solar_temp = modboss.input_register(4, "int16", scale=0.1)


async def serve_boilers(world, port, *, count=1, response_s=0.02):
    boilers = [VirtualDevice(Boiler, unit=unit) for unit in range(1, count + 1)]
    for boiler in boilers:
        boiler["outdoor_temp"] = sine(10, 2, 300)
        boiler["flow_temp"] = NORMAL_FLOW_TEMP
        boiler["return_temp"] = sine(45, 2, 300)
        boiler.inject(Delay(response_s))
    await world.resources.enter_async_context(VirtualServer(*boilers, port=port))
    return boilers


def connect(name, port, schema=Boiler):
    return modboss.AsyncDevice(schema, modboss.Tcp("127.0.0.1", port), name=name)


def start_polling(world, polling, *connections):
    async def program(_process):
        async with polling:
            await anyio.sleep_forever()

    for connection in connections:
        world.resources.push_async_exit(connection)
    return world.start(program, service="heating")


def device_entry(port, *, every, **settings):
    address = f"tcp://127.0.0.1:{port}"
    return {
        "address": address,
        "schema": "boiler.yaml",
        "groups": {"all": {"every": every}},
        **settings,
    }


async def start_gateway(world, host, config):
    directory = world.make_directory()
    (directory / "boiler.yaml").write_text(DEVICE_FILE)
    started = asyncio.Future()

    async def program(_process):
        async with run_gateway(directory, config) as gateway:
            started.set_result(gateway)
            await anyio.sleep_forever()

    world.start(program, service="heating", host=host, stable_id=True)
    return await started


async def start_site(world):
    """Return a gateway with a value filter and an alarm, and its two boilers."""
    [north] = await serve_boilers(world, 5021)
    [south] = await serve_boilers(world, 5022)
    limits = {
        "ignore": {"flow_temp": {"below": -40, "above": 120}},
        "alarms": {"flow_temp": {"above": 78, "for": "30 s", "hysteresis": 2}},
    }
    devices = {
        "north": device_entry(5021, every=10, **limits),
        "south": device_entry(5022, every=10, **limits),
    }
    return await start_gateway(world, "g1", {"devices": devices}), north, south


@fault("cellar.*flow_temp")
async def firmware_removes_register(world):
    [boiler] = await serve_boilers(world, 5021)
    await serve_boilers(world, 5022)
    cellar = connect("cellar", 5021)
    attic = connect("attic", 5022)
    polling = modboss.Polling()
    group = polling.add(cellar, every=5, on_refusal="split")
    polling.add(attic, every=5, on_refusal="split")
    start_polling(world, polling, cellar, attic)
    await world.until(FAULT_MINUTE)
    boiler.remove("input_register", [2])
    await world.until(REPAIR_MINUTE)
    assert group.failure is None
    assert "flow_temp" in group.missing
    boiler["flow_temp"] = 60
    cellar.refusals.forget()


# The repair removes a poll group, which causes a second notification, as its runbook explains.
@fault("overloaded.*port=5021", within_minutes=15)
async def oversubscribed_bus(world):
    async def program(_process):
        async with (
            modboss.Link(modboss.Tcp("127.0.0.1", 5021)) as link,
            modboss.Polling() as polling,
        ):
            devices = [
                modboss.AsyncDevice(Boiler, link, unit, name=f"b{unit}") for unit in range(1, 9)
            ]
            for device in devices:
                polling.add(device, every=2)
            await world.until(FAULT_MINUTE)
            groups = [
                polling.add(device, "flow_temp", every=0.25, group="fast") for device in devices
            ]
            await world.until(REPAIR_MINUTE)
            for group in groups:
                assert group.missed > 3000  # of 4,800
                polling.remove(group)
            await anyio.sleep_forever()

    await serve_boilers(world, 5021, count=8, response_s=0.1)
    world.start(program, service="heating")


@fault("north.*flow_temp", within_minutes=15)
async def filter_hides_broken_sensor(world):
    ignored = world.capture("modboss.value.ignored")
    _, north, _ = await start_site(world)
    await world.until(FAULT_MINUTE)
    north["flow_temp"] = 850
    await world.until(REPAIR_MINUTE)
    north["flow_temp"] = NORMAL_FLOW_TEMP
    assert len(ignored) >= 119


@fault("north.*flow_temp")
async def sensor_breaks_after_a_spike(world):
    _, north, _ = await start_site(world)
    await cause_spikes(world, north, minutes=[6], value=850, seconds=10)
    await world.until(FAULT_MINUTE)
    north["flow_temp"] = 850


@fault("south.*flow_temp.*above", within_minutes=5)
async def alarm_spans_a_reload(world):
    reloads = world.capture("gateway.reloaded")
    alarms = world.capture("gateway.alarm.raised")
    gateway, _, south = await start_site(world)
    await world.until(FAULT_MINUTE)
    south["flow_temp"] = sine(90, 2, 300)
    await world.until(20)
    gateway.config["devices"]["north"]["groups"]["all"]["every"] = 5
    gateway.reload()
    await world.until(REPAIR_MINUTE)
    south["flow_temp"] = NORMAL_FLOW_TEMP
    assert len(reloads) == len(alarms) == 1


# Handler IDs are unbounded, so only the log record has them.
@fault("exception: event_name=modboss.read.stop.*OSError", within_minutes=3)
async def audit_journal_fails(world):
    def write_journal(*_):
        if world.is_faulty:
            raise OSError(errno.ENOSPC, "No space left on device")

    failures = world.capture("telemetry.handler.failure")
    heliograph.attach("audit-journal", "modboss.read.stop", write_journal)
    world.resources.callback(heliograph.detach, "audit-journal")
    await start_site(world)
    await world.until(REPAIR_MINUTE)
    assert len(failures) > 1


@healthy
async def older_model_with_quirks(world):
    cycles = world.capture("modboss.poll.cycle")
    [boiler] = await serve_boilers(world, 5021)
    boiler.faults.clear()  # the delay would take precedence over the rule below
    boiler.inject(Refuse(DEVICE_BUSY), calls=range(28, 9999, 25))  # every two minutes
    boiler.inject(Delay(0.02))
    retry = modboss.RetryPolicy(
        attempts=3, initial_delay=0.2, max_delay=1, retry_on=modboss.is_transient
    )
    legacy = connect("legacy", 5021, SolarBoiler)
    polling = modboss.Polling()
    group = polling.add(legacy, every=5, on_refusal="split", retry=retry)
    start_polling(world, polling, legacy)
    await world.until(END_MINUTE)
    assert list(group.missing) == ["solar_temp"]
    assert all(cycle["outcome"] == heliograph.Ok(None) for cycle in cycles)


async def cause_spikes(world, boiler, *, minutes, value, seconds):
    for minute in minutes:
        await world.until(minute + 0.1)  # between two polls
        boiler["flow_temp"] = value
        await asyncio.sleep(seconds)
        boiler["flow_temp"] = NORMAL_FLOW_TEMP


@healthy
async def filters_absorb_spikes(world):
    ignored = world.capture("modboss.value.ignored")
    _, north, south = await start_site(world)
    await asyncio.gather(
        cause_spikes(world, north, minutes=range(6, END_MINUTE, 4), value=850, seconds=10),
        cause_spikes(world, south, minutes=[12, 22, 32], value=80, seconds=15),
    )
    assert len(ignored) == 11


@healthy
async def second_gateway_takes_over_devices(world):
    released = world.capture("gateway.device.given_up")
    devices = {}
    for number in range(1, 13):
        await serve_boilers(world, 5020 + number)
        devices[f"b{number}"] = device_entry(5020 + number, every=5)
    first = {"name": "g1@127.0.0.1", "listen": "127.0.0.1:7201"}
    second = {
        "name": "g2@127.0.0.1",
        "listen": "127.0.0.1:7202",
        "seeds": {first["name"]: first["listen"]},
    }
    await start_gateway(world, "g1", {"devices": devices, "cluster": first})
    await world.until(FAULT_MINUTE)
    await start_gateway(world, "g2", {"devices": devices, "cluster": second})
    await world.until(END_MINUTE)
    assert any(event["gateway"] == first["name"] for event in released)
