# SPDX-License-Identifier: Apache-2.0
"""Faults of Modbus units and links, and disturbances that aren't faults."""

import asyncio
from functools import partial

from heliograph.modboss.virtual import ApplyAfter, Delay, Refuse, Silence
from tests.alerting.simulation import END_MINUTE, FAULT_MINUTE, REPAIR_MINUTE
from tests.alerting.situations.cold_store import open_store, poll, read, write
from tests.alerting.situations.expectations import fault, healthy
from tests.alerting.situations.solar_farm import poll_inverters, serve_inverters

ILLEGAL_ADDRESS = 2
ILLEGAL_VALUE = 3
# An outage that starts here is part of as many exports as its duration allows.
BEFORE_AN_EXPORT = FAULT_MINUTE - 0.2


@fault("unit_id=2")
async def dead_unit(world):
    store = await open_store(world, poll)
    await store.break_unit_2(Silence())


@fault("unit_id=2")
async def dead_unit_deadline(world):
    store = await open_store(world, partial(read, deadline=2))
    await store.break_unit_2(Silence())


@fault("unit_id=3")
async def eight_dead_units(world):
    world.start(poll_inverters)
    await serve_inverters(world)


@fault("slowly.*unit_id=2", within_minutes=13)
async def slow_unit(world):
    store = await open_store(world, poll)
    await store.break_unit_2(Delay(1.4))


@fault("unit_id=2.*illegal_data_address")
async def illegal_address(world):
    store = await open_store(world, poll)
    await store.break_unit_2(Refuse(ILLEGAL_ADDRESS))


@fault("unit_id=2")
async def fifth_of_requests_fail(world):
    store = await open_store(world, poll)
    await store.break_unit_2(Silence(), calls=range(1, 9999, 5))


@fault("Reads keep failing.*Room")
async def undecodable_read(world):
    store = await open_store(world, read)
    await store.garble_unit_1(address=1)


@fault("decoded.*mapping=mode")
async def undecodable_poll(world):
    store = await open_store(world, poll)
    await store.garble_unit_1(address=1)


@fault("impossible.*mapping=air", within_minutes=13)
async def impossible_value(world):
    store = await open_store(world, poll)
    await store.garble_unit_1(address=0)


@fault("Writes keep failing.*Room", within_minutes=12)
async def rare_writes_rejected(world):
    store = await open_store(world, partial(write, every=120))
    await store.break_unit_2(Refuse(ILLEGAL_VALUE))


@fault("mapping=target.*unit_id=2")
async def writes_ignored(world):
    store = await open_store(world, partial(write, every=20))
    await store.break_unit_2(ApplyAfter(9999))


@fault("Reads keep failing", known_gap="the dead unit seems to explain all failed reads")
async def dead_unit_and_undecodable_read(world):
    store = await open_store(world, read)
    await asyncio.gather(store.break_unit_2(Silence()), store.garble_unit_1(address=1))


@fault("port=5020", within_minutes=7)
async def link_down(world):
    store = await open_store(world, poll)
    await store.cut_link()


@fault("port=5020", within_minutes=7)
async def link_down_while_writing(world):
    store = await open_store(world, write)
    await store.cut_link()


@fault("schema=.*Room", within_minutes=30)
async def link_down_rare_reads(world):
    store = await open_store(world, partial(read, every=900))
    await store.cut_link(seconds=2300)


@fault("port=5020")
async def device_reboots(world):
    store = await open_store(world, poll)
    for minute in range(FAULT_MINUTE, REPAIR_MINUTE):
        await store.cut_link(seconds=12, minute=minute)


@healthy
async def steady(world):
    await open_store(world, poll)


@healthy
async def polling_stops_during_reads(world):
    async def poll_briefly(process):
        while True:
            await poll(process, seconds=0.05)
            await asyncio.sleep(30)

    store = await open_store(world, poll_briefly)
    store.server.inject(Delay(0.1))


@healthy
async def slow_polls(world):
    await open_store(world, partial(poll, every=600))


@healthy
async def polls_every_170s(world):
    await open_store(world, partial(poll, every=170))


@healthy
async def unit_blip_60s(world):
    store = await open_store(world, poll)
    await store.break_unit_2(Silence(), seconds=60)


@healthy
async def unit_blip_with_fast_polls(world):
    store = await open_store(world, partial(poll, every=2))
    await store.break_unit_2(Silence(), seconds=110)


@healthy
async def link_blip_8s(world):
    store = await open_store(world, poll)
    await store.cut_link(seconds=8, minute=BEFORE_AN_EXPORT)


@healthy
async def link_blip_60s(world):
    store = await open_store(world, poll)
    await store.cut_link(seconds=60, minute=BEFORE_AN_EXPORT)


@healthy
async def link_blip_110s(world):
    store = await open_store(world, read)
    await store.cut_link(seconds=110, minute=BEFORE_AN_EXPORT)


@healthy
async def occasional_impossible_values(world):
    store = await open_store(world, poll)
    while world.minute < END_MINUTE - 4:
        await store.garble_unit_1(address=0, seconds=10)
        await asyncio.sleep(170)


@healthy
async def idle_connections_closed(world):
    store = await open_store(world, poll)
    while world.minute < END_MINUTE:
        await asyncio.sleep(7.3)
        store.server.drop_connections()
