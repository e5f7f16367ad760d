# SPDX-License-Identifier: Apache-2.0
"""Processes that die, hang or restart, as opposed to deployments and jobs."""

import asyncio
from functools import partial

import heliograph
from heliograph.modboss.virtual import Silence
from tests.alerting.simulation import (
    END_MINUTE,
    FAULT_MINUTE,
    HEALTHY_LAG_S,
    REPAIR_MINUTE,
    Process,
)
from tests.alerting.situations.cold_store import open_store, poll
from tests.alerting.situations.expectations import SERVICE_DOWN, fault, healthy


async def run_until_fault(world, *, with_replica=False, stable_id=False):
    """Run a polling service until `FAULT_MINUTE`, and return one of its processes."""
    await open_store(world)
    if with_replica:
        world.start(poll, host="b")
    process = world.start(poll, stable_id=stable_id)
    await world.until(FAULT_MINUTE)
    return process


async def keep_crashing(world, crash, *, lifetime_s, with_replica=False, stable_id=False):
    process = await run_until_fault(world, with_replica=with_replica, stable_id=stable_id)
    while world.is_faulty:
        await crash(process)
        await asyncio.sleep(10)
        process = world.start(poll, stable_id=stable_id)
        await asyncio.sleep(lifetime_s)


async def run_jobs(world, *, minutes, lifetime_s):
    await open_store(world)
    for minute in minutes:
        await world.until(minute)
        process = world.start(poll)
        await asyncio.sleep(lifetime_s)
        await process.stop()


@fault(SERVICE_DOWN)
async def killed(world):
    process = await run_until_fault(world)
    await process.kill()
    await world.until(REPAIR_MINUTE)
    world.start(poll)


@fault(SERVICE_DOWN, within_minutes=18)
async def crash_loop(world):
    await keep_crashing(world, Process.stop, lifetime_s=25)


@fault(SERVICE_DOWN, within_minutes=18)
async def crash_loop_stable_id(world):
    await keep_crashing(world, Process.stop, lifetime_s=130, stable_id=True)


@fault(SERVICE_DOWN)
async def sigkill_loop(world):
    await keep_crashing(world, Process.kill, lifetime_s=35)


@fault(SERVICE_DOWN, known_gap="it looks like short jobs that share the service's name")
async def one_of_two_crash_loops(world):
    await keep_crashing(world, Process.stop, lifetime_s=25, with_replica=True)


@fault("Polling has stopped")
async def poll_task_exits(world):
    await open_store(world, partial(poll, seconds=FAULT_MINUTE * 60))


@fault("hung.*process=")
async def hung_loop(world):
    process = await run_until_fault(world)
    process.is_hung = True
    await world.until(REPAIR_MINUTE)
    process.is_hung = False


@fault("hung: process=(a|id1) service=cold$")
async def one_of_two_hung(world):
    process = await run_until_fault(world, with_replica=True)
    process.is_hung = True
    await world.until(REPAIR_MINUTE)
    process.is_hung = False


@fault("blocked.*service=cold")
async def blocked_loop(world):
    process = await run_until_fault(world)
    process.lag_s = 3
    await world.until(REPAIR_MINUTE)
    process.lag_s = HEALTHY_LAG_S


@fault("cold.door.opened", within_minutes=3)
async def handler_raises(world):
    async def program(_process):
        await world.until(FAULT_MINUTE)
        with heliograph.attach("audit", "cold.door.opened", lambda *_: 1 / 0):
            heliograph.execute("cold.door.opened")

    world.start(program)


@healthy
async def one_stall(world):
    process = await run_until_fault(world)
    process.lag_s = 3
    await asyncio.sleep(31)
    process.lag_s = HEALTHY_LAG_S


@healthy
async def deploy_during_read(world):
    store = await open_store(world)
    process = world.start(poll)
    await world.until(FAULT_MINUTE)
    unit = store.units[1]
    unit.inject(Silence(), times=1)
    await unit.await_requests(len(unit.requests) + 1, timeout=30)
    await process.stop()
    await asyncio.sleep(5)
    world.start(poll)


@healthy
async def deploy_2min_gap(world):
    process = await run_until_fault(world)
    await process.terminate()
    await asyncio.sleep(120)
    world.start(poll)


@healthy
async def scale_in(world):
    process = await run_until_fault(world, with_replica=True)
    await process.terminate()


@healthy
async def job_every_2min(world):
    await run_jobs(world, minutes=range(2, END_MINUTE, 2), lifetime_s=20)


@healthy
async def job_of_20min(world):
    await run_jobs(world, minutes=[2], lifetime_s=1200)


@healthy
async def backend_unreachable_for_4min(world):
    await run_until_fault(world)
    world.is_backend_reachable = False
    await asyncio.sleep(240)
    world.is_backend_reachable = True
