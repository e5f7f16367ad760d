# SPDX-License-Identifier: Apache-2.0
"""Clusters whose nodes all stay connected, under load or while they lose messages."""

import asyncio
from functools import partial
from random import Random

import anyio

from heliograph.partisan import Node
from heliograph.partisan.discovery import Found, ListSource, Source
from heliograph.partisan.faults import Fault, Faults
from tests.alerting.simulation import END_MINUTE, FAULT_MINUTE, REPAIR_MINUTE
from tests.alerting.situations.cluster_app import ADDRESSES, abort_connections
from tests.alerting.situations.expectations import fault, healthy

JOIN_TIME_S = 10


def start_nodes(world, programs, **options):
    """Start a cluster from a mapping of node names to async functions that take the node."""
    addresses = dict(zip(programs, ADDRESSES.values(), strict=False))
    options.setdefault("discovery", [ListSource(list(addresses.values()))])

    async def run(name, process):
        node = Node(f"{name}@127.0.0.1", listen=addresses[name], rng=Random(name), **options)
        process.on_crash = partial(abort_connections, node)
        async with node:
            node.poll_with(process)
            await programs[name](node)
            await anyio.sleep_forever()

    for name in programs:
        world.start(partial(run, name), host=name)


# Targets are unbounded, so only the log record names the inbox.
@fault("dropped.*store@.*inbox_full", within_minutes=3)
async def overloaded_inbox_drops_messages(world):
    async def feed(node):
        await asyncio.sleep(JOIN_TIME_S)
        while world.minute < END_MINUTE:
            await node.send("store@127.0.0.1", "readings", bytes(100))
            await asyncio.sleep(0.1 if world.is_faulty else 0.5)

    async def store(node):
        async for _ in node.register("readings", capacity=50, overflow="drop_old"):
            await asyncio.sleep(0.2)

    drops = world.capture("partisan.message.dropped")
    start_nodes(world, {"feed": feed, "store": store})
    await world.until(END_MINUTE)
    assert sum(drop["count"] for drop in drops) > 5900


@fault("discovery.*node=a@.*source=inventory", within_minutes=15)
async def discovery_token_expires(world):
    class Inventory(Source):
        text = "inventory"

        async def find(self):
            if world.is_faulty:
                raise PermissionError("the token has expired")
            return [Found(address) for address in ADDRESSES.values()]

    async def work(successor, node):
        inbox = node.register("work")
        await asyncio.sleep(JOIN_TIME_S)
        while world.minute < END_MINUTE:
            await node.send(f"{successor}@127.0.0.1", "work", 1, ack=True)
            await inbox.receive()
            await asyncio.sleep(1)

    programs = {"a": partial(work, "b"), "b": partial(work, "c"), "c": partial(work, "a")}
    start_nodes(world, programs, discovery=[Inventory()])


@fault("causal.*node=c@.*ledger", within_minutes=15)
async def lossy_path_breaks_causal_order(world):
    async def publish(node):
        await asyncio.sleep(JOIN_TIME_S)
        while world.minute < END_MINUTE:
            await node.send("c@127.0.0.1", "entries", "entry", causal="ledger")
            await node.send("b@127.0.0.1", "entries", "entry", causal="ledger")
            await asyncio.sleep(2)

    async def confirm(node):
        async for _ in node.register("entries"):
            await node.send("c@127.0.0.1", "entries", "confirmation", causal="ledger")

    async def consume(node):
        async for _ in node.register("entries"):
            pass

    forced = world.capture("partisan.message.forced")
    loss = Fault(
        "drop",
        share=0.25,
        frames="messages",
        between=(["a@127.0.0.1"], ["c@127.0.0.1"]),
        begin=FAULT_MINUTE * 60,
        end=REPAIR_MINUTE * 60,
    )
    programs = {"a": publish, "b": confirm, "c": consume}
    start_nodes(world, programs, causal_labels=["ledger"], faults=Faults([loss], seed=7))
    await world.until(END_MINUTE)
    assert len(forced) > 10


@healthy
async def worker_drains_batches(world):
    processed = []

    async def plan(node):
        for minute in (5, 15, 25, 35):
            await world.until(minute)
            for _ in range(1200):
                await node.send("worker@127.0.0.1", "jobs", bytes(200), ack=True)

    async def work(node):
        async for job in node.register("jobs", capacity=1000):
            await asyncio.sleep(0.2)
            processed.append(job)

    start_nodes(world, {"planner": plan, "worker": work})
    await world.until(END_MINUTE)
    assert len(processed) == 4800
