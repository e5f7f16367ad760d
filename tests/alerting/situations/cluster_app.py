# SPDX-License-Identifier: Apache-2.0
"""A cluster of the nodes a, b and c, in which a keeps sending to b and calling it."""

import asyncio
import itertools
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random

from heliograph.partisan import Channel, Node, PartisanError
from heliograph.partisan.discovery import ListSource
from tests.alerting.simulation import FAULT_MINUTE

ADDRESSES = {"a": "127.0.0.1:7000", "b": "127.0.0.1:7001", "c": "127.0.0.1:7002"}
RECEIVER = "b@127.0.0.1"


def abort_connections(node):
    """Keep a node from sending anything more, as if its process had been killed."""
    driver = node._driver
    driver.scheduler.stopping = True
    driver.setup = replace(driver.setup, limits=replace(node.limits, shutdown_timeout=1e-9))
    driver.dialer.close_now()
    for link in list(driver.connections.links.values()):
        link.abort("shutdown")


class ClusterApp:
    """Starts the nodes. To change their behavior, replace `send`, `consume` or `ping`."""

    def __init__(self, world, *, service_per_node=False, **node_options):
        self.world = world
        self.nodes = {}
        self.processes = {}
        self._service_per_node = service_per_node
        self._node_options = node_options
        self._random_seeds = itertools.count()

    async def send(self, node):
        await node.send(RECEIVER, "temps", 4, channel="data", ack=True)

    async def consume(self):
        """Process one message."""

    async def ping(self):
        """Serve one call."""

    async def run_until_fault(self, names="abc"):
        for name in names:
            self.start(name)
            await asyncio.sleep(19)  # so that the nodes export at different times
        await self.world.until(FAULT_MINUTE)

    def start(self, name, *, host=None, **node_options):
        options = {
            "listen": ADDRESSES.get(name),
            "discovery": [ListSource(list(ADDRESSES.values()))],
            "channels": [Channel("data"), Channel("latest", monotonic=True)],
            "secret": "ab" * 32,
            "rng": Random(next(self._random_seeds)),
            **self._node_options,
            **node_options,
        }
        self.processes[name] = self.world.start(
            partial(self._run_node, name, options),
            service=f"cold-{name}" if self._service_per_node else "cold",
            host=host or name,
        )

    async def restart(self, name, stop, *, gap_s, **node_options):
        """End a node with a method of `Process`, start it again, and wait for it to settle."""
        await stop(self.processes[name])
        await asyncio.sleep(gap_s)
        self.start(name, **node_options)
        await asyncio.sleep(70)

    async def _run_node(self, name, options, process):
        node = Node(f"{name}@127.0.0.1", **options)
        self.nodes[name] = node
        process.on_crash = partial(abort_connections, node)
        async with node:
            node.poll_with(process)
            node.serve("room", "ping", self.ping)
            if name == "a":
                await self._produce(node)
            async for _ in node.register("temps", capacity=5):
                await self.consume()

    async def _produce(self, node):
        while True:
            await asyncio.sleep(7)
            if any(member.name == RECEIVER for member in node.members()):
                with suppress(PartisanError):
                    await self.send(node)
                with suppress(PartisanError):
                    await node.call(RECEIVER, "room", "ping", [], timeout=2)
