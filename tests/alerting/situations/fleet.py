# SPDX-License-Identifier: Apache-2.0
"""Faults and outages at the sites of a fleet, with every notification that they cause."""

import asyncio

from heliograph.modboss.virtual import Silence
from tests.alerting.simulation import END_MINUTE, FAULT_MINUTE, REPAIR_MINUTE
from tests.alerting.situations.cold_store import open_store
from tests.alerting.situations.expectations import notifies
from tests.alerting.situations.gateways import start_gateway

# By then, a scraped gateway has enough history for its own alert.
OUTAGE_MINUTE = 17
SEEDS = {"a@127.0.0.1": "127.0.0.1:7000", "b@127.0.0.1": "127.0.0.1:7001"}
ALARMS = {"air": {"above": 75}}

DEAD_DEVICE = "warning: A device is not providing values: device=boiler group=all service="
OFFLINE = "critical: No gateway of a site is reporting: service="
ALARM = "critical: A value is beyond a limit: device=boiler mapping=air side=above service=cold"
MISSED_ALARM = "warning: A value was beyond a limit .*: device=boiler mapping=air .*service=cold"


async def cut_uplink(world, *, minutes):
    await world.until(OUTAGE_MINUTE)
    world.is_backend_reachable = False
    await asyncio.sleep(minutes * 60)
    world.is_backend_reachable = True


async def overheat(world, store, *, minute, seconds):
    await world.until(minute)
    store.units[1]["air"] = 80
    await asyncio.sleep(seconds)
    store.units[1]["air"] = 60


def start_member(world, name):
    """Start one gateway of a pair."""
    cluster = {"name": name, "listen": SEEDS[name], "seeds": SEEDS}
    return start_gateway(world, host=name, cluster=cluster)


@notifies(f"{DEAD_DEVICE}south", f"{DEAD_DEVICE}north")
async def devices_die_at_two_sites(world):
    store = await open_store(world)
    start_gateway(world, service="south", unit=1)
    start_gateway(world, service="north", unit=2)
    await world.until(FAULT_MINUTE - 2)
    store.units[1].inject(Silence())
    await store.break_unit_2(Silence())
    store.units[1].faults.clear()


# After the power returns, `HeliographServiceDown` lasts five minutes longer than this alert.
@notifies(f"{OFFLINE}cold")
async def site_loses_power(world):
    await open_store(world)
    process = start_gateway(world)
    await world.until(OUTAGE_MINUTE)
    await process.kill()
    await world.until(REPAIR_MINUTE)
    start_gateway(world)


@notifies(f"{DEAD_DEVICE}north", f"{OFFLINE}north; service=south")
async def collector_fails_while_a_device_is_dead(world):
    store = await open_store(world)
    start_gateway(world, service="south", unit=1)
    await asyncio.sleep(30)  # so that the sites' alerts start in different evaluations
    start_gateway(world, service="north", unit=2)
    await world.until(5)
    store.units[2].inject(Silence())
    await cut_uplink(world, minutes=15)


@notifies("warning: A peer is unreachable.*: peer=b@127.0.0.1 observer=a@127.0.0.1 service=cold")
async def one_gateway_of_a_pair_dies(world):
    await open_store(world)
    await world.until(END_MINUTE - 18)  # a cluster is slow to simulate
    start_member(world, "a@127.0.0.1")
    await asyncio.sleep(19)
    process = start_member(world, "b@127.0.0.1")
    await asyncio.sleep(120)
    await process.kill()
    await world.until(END_MINUTE - 4)
    start_member(world, "b@127.0.0.1")


@notifies("warning: A gateway component is failing.*: part=peer service=cold")
async def peer_never_starts(world):
    await open_store(world)
    await world.until(END_MINUTE - 12)
    start_member(world, "a@127.0.0.1")


@notifies(f"{OFFLINE}cold", MISSED_ALARM)
async def alarm_during_an_outage(world):
    store = await open_store(world)
    start_gateway(world, alarms=ALARMS)
    await asyncio.gather(
        cut_uplink(world, minutes=20), overheat(world, store, minute=18, seconds=240)
    )


@notifies(ALARM, f"{OFFLINE}cold", MISSED_ALARM)
async def alarm_recurs_during_an_outage(world):
    store = await open_store(world)
    start_gateway(world, alarms=ALARMS)
    await overheat(world, store, minute=FAULT_MINUTE, seconds=120)
    await asyncio.gather(
        cut_uplink(world, minutes=20), overheat(world, store, minute=18, seconds=240)
    )


@notifies(f"{OFFLINE}cold", ALARM)
async def alarm_outlasts_an_outage(world):
    store = await open_store(world)
    start_gateway(world, alarms=ALARMS)
    await asyncio.gather(
        cut_uplink(world, minutes=15), overheat(world, store, minute=18, seconds=1000)
    )


@notifies(MISSED_ALARM)
async def alarm_between_two_exports(world):
    store = await open_store(world)
    start_gateway(world, alarms=ALARMS)
    await overheat(world, store, minute=FAULT_MINUTE + 0.1, seconds=10)
