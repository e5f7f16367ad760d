# SPDX-License-Identifier: Apache-2.0
"""Faults of nodes, their configuration and their consumers, as opposed to deployments."""

import asyncio
from contextlib import suppress
from functools import partial
from random import Random

from heliograph.partisan import HyParView, Node, RemoteError, Request
from heliograph.partisan.discovery import FileSource, ListSource
from heliograph.partisan.faults import Fault, Faults
from tests.alerting.simulation import FAULT_DURATION_S, FAULT_MINUTE, REPAIR_MINUTE, Process
from tests.alerting.situations.cluster_app import ADDRESSES, RECEIVER, ClusterApp
from tests.alerting.situations.expectations import fault, healthy

B_UNREACHABLE = "unreachable.*peer=b@127.0.0.1 observer=[ac]@"
WRONG_SECRET = "cd" * 32
UNUSED_ADDRESS = "127.0.0.1:7008"
UNLISTED_ADDRESS = "127.0.0.1:7009"


async def work_queue(process, *, mean_interval_s):
    """Keep up to 20 messages queued for a consumer that needs 0.9 s for each."""

    async def consume(inbox):
        async for _ in inbox:
            await asyncio.sleep(0.9)

    random = Random(1)
    async with Node("a@127.0.0.1") as node, asyncio.TaskGroup() as tasks:
        node.poll_with(process)
        inbox = node.register("work")
        tasks.create_task(consume(inbox))
        while True:
            await asyncio.sleep(random.expovariate(1 / mean_interval_s))
            if len(inbox) < 20:
                await node.send(node.name, "work", 1)


@fault(B_UNREACHABLE)
async def split_brain(world):
    app = ClusterApp(world)
    sides = [["b@127.0.0.1"], ["a@127.0.0.1", "c@127.0.0.1"]]
    for name in "abc":
        begin = (FAULT_MINUTE - world.minute) * 60
        partition = Fault("partition", groups=sides, begin=begin, end=begin + FAULT_DURATION_S)
        app.start(name, faults=Faults([partition]))
        await asyncio.sleep(19)


@fault(B_UNREACHABLE, within_minutes=6)
async def killed_node(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    await app.restart("b", Process.kill, gap_s=FAULT_DURATION_S)


@fault(B_UNREACHABLE, within_minutes=6)
async def killed_node_own_service(world):
    app = ClusterApp(world, service_per_node=True)
    await app.run_until_fault()
    await app.restart("b", Process.kill, gap_s=FAULT_DURATION_S)


@fault("keeps disconnecting.*peer=b@")
async def flapping_peer(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    for _ in range(14):
        await app.restart("b", Process.kill, gap_s=10)


@fault("keeps disconnecting.*peer=b@", within_minutes=24)
async def peer_crashes_every_7min(world):
    app = ClusterApp(world)
    await app.run_until_fault("ab")
    for minute in (0, 7, 14, 21):
        await world.until(FAULT_MINUTE + minute)
        await app.restart("b", Process.kill, gap_s=10)


@fault(B_UNREACHABLE)
async def returns_with_wrong_secret(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    await app.restart("b", Process.stop, gap_s=3, secret=WRONG_SECRET)


@fault("join.*node=b@", within_minutes=12)
async def new_with_wrong_secret(world):
    app = ClusterApp(world)
    await app.run_until_fault("ac")
    app.start("b", secret=WRONG_SECRET)


@fault("join.*node=b@", within_minutes=12)
async def wrong_seed(world):
    app = ClusterApp(world)
    await app.run_until_fault("ac")
    app.start("b", listen=UNLISTED_ADDRESS, discovery=[ListSource([UNUSED_ADDRESS])])


@fault("discovery source.*node=b@.*missing-seeds")
async def missing_seed_file(world):
    await world.until(FAULT_MINUTE)
    ClusterApp(world).start("b", discovery=[FileSource("missing-seeds")])


@fault(B_UNREACHABLE)
async def wrong_advertise(world):
    app = ClusterApp(world)
    await app.run_until_fault("ac")
    app.start("b", listen=UNLISTED_ADDRESS, advertise=UNUSED_ADDRESS)


@fault("setting=name")
async def duplicate_name(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    app.start("b", host="other", listen=UNLISTED_ADDRESS)


@fault("node=b@.*inbox=temps")
async def stalled_consumer(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    app.consume = partial(world.until, REPAIR_MINUTE)


@fault("peer=b@")
async def misspelled_inbox(world):
    async def send(node):
        inbox = "tmeps" if world.is_faulty else "temps"
        await node.send(RECEIVER, inbox, 4, channel="data", ack=True)

    app = ClusterApp(world)
    app.send = send
    await app.run_until_fault()


@fault("calls.*peer=b@", within_minutes=12)
async def failing_call(world):
    async def ping():
        if world.is_faulty:
            raise ValueError("no such room")

    app = ClusterApp(world)
    app.ping = ping
    await app.run_until_fault()


@fault("unknown_name", within_minutes=3)
async def one_lost_message(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    await app.nodes["a"].send(RECEIVER, "tmeps", 4)


@healthy
async def busy_consumer(world):
    world.start(partial(work_queue, mean_interval_s=1))


@healthy
async def saturated_consumer(world):
    world.start(partial(work_queue, mean_interval_s=0.1))


@healthy
async def rolling_deploy(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    for name in "abc":
        await app.restart(name, Process.stop, gap_s=50)


@healthy
async def rolling_deploy_sigterm(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    for name in "abc":
        await app.restart(name, Process.terminate, gap_s=5)


async def keep_worker_busy(process):
    """Send the worker jobs, readings without acknowledgment, and requests."""
    async with Node("a@127.0.0.1", listen=ADDRESSES["a"]) as node:
        await node.wait_joined(timeout=None)
        while True:
            await asyncio.sleep(1)
            await node.send(RECEIVER, "jobs", 1, ack=True)
            with suppress(RemoteError):
                await node.send(RECEIVER, "readings", 1)
                await node.request(RECEIVER, "orders", 1)


async def restart_worker_with_a_backlog(process, *, world):
    async def consume(inbox):
        async for message in inbox:
            if isinstance(message, Request):
                message.reply(1)
            await asyncio.sleep(0.5)

    for minute in (FAULT_MINUTE, None):
        node = Node(RECEIVER, listen=ADDRESSES["b"])
        async with asyncio.TaskGroup() as consumers, node:
            for name in ("jobs", "readings", "orders"):
                consumers.create_task(consume(node.register(name)))
            await node.join("a@127.0.0.1", ADDRESSES["a"])
            await (asyncio.Event().wait() if minute is None else world.until(minute))
            for job in range(7):
                await node.send(RECEIVER, "jobs", job, ack=True)


@healthy
async def restart_with_a_backlog(world):
    world.start(keep_worker_busy, host="a")
    world.start(partial(restart_worker_with_a_backlog, world=world), host="b")


@healthy
async def node_reboot_110s(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    await asyncio.sleep(30)
    await app.restart("b", Process.terminate, gap_s=110)


async def restart_all(app, *, interval_s):
    await app.run_until_fault()
    for name in "abc":
        await app.processes[name].terminate()
        await asyncio.sleep(interval_s)
    for name in "abc":
        app.start(name)


@healthy
async def cluster_restart(world):
    await restart_all(ClusterApp(world), interval_s=2)


@healthy
async def hyparview_cluster_restart(world):
    await restart_all(ClusterApp(world, manager=HyParView()), interval_s=31)


@healthy
async def node_leaves_stale_seed(world):
    app = ClusterApp(world)
    await app.run_until_fault()
    await app.nodes["b"].leave()
    await app.processes["b"].stop()


@healthy
async def monotonic_channel(world):
    async def send_burst(node):
        for _ in range(3):
            await node.send(RECEIVER, "temps", 4, channel="latest")

    app = ClusterApp(world)
    await app.run_until_fault()
    app.send = send_burst
