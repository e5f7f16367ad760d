# SPDX-License-Identifier: Apache-2.0
"""Deployments in quick succession, whose bursts of failures must not add up to a fault."""

import asyncio
from contextlib import suppress
from functools import partial
from random import Random

from heliograph.partisan import CallError, Node, NotConnectedError, PartisanError
from heliograph.partisan.discovery import ListSource
from tests.alerting.simulation import FAULT_MINUTE, Process
from tests.alerting.situations.cluster_app import ADDRESSES, RECEIVER, ClusterApp, abort_connections
from tests.alerting.situations.expectations import healthy

DOWNTIME_S = 3
BUSY_INTERVAL_S = 0.2
IDLE_INTERVAL_S = 10


class CallingPair:
    """Two nodes, of which a keeps making calls and requests to b."""

    def __init__(self, world):
        self.world = world
        self._interval_s = IDLE_INTERVAL_S
        self.errors = []
        self._is_stopping = False
        self._nodes = {}
        self._processes = {}
        self._random = Random(0)
        self._start("a")
        self._start("b")

    async def deploy(self, names, stop):
        """Restart nodes under load. Keeping up the load in between would only slow the test."""
        self._interval_s = BUSY_INTERVAL_S
        await asyncio.sleep(IDLE_INTERVAL_S)
        # While b waits for this call to finish, it rejects new ones.
        slow_call = asyncio.create_task(self._nodes["a"].call(RECEIVER, "room", "wait", [3]))
        await asyncio.sleep(0.1)
        for name in names:
            self._is_stopping = True
            await stop(self._processes[name])
            self._is_stopping = False
            await asyncio.sleep(DOWNTIME_S)
            self._start(name)
            await asyncio.sleep(5)
        with suppress(PartisanError):
            await slow_call
        self._interval_s = IDLE_INTERVAL_S

    def _start(self, name):
        self._processes[name] = self.world.start(partial(self._run_node, name), host=name)

    async def _run_node(self, name, process):
        node = Node(
            f"{name}@127.0.0.1",
            listen=ADDRESSES[name],
            discovery=[ListSource([ADDRESSES["a"], ADDRESSES["b"]])],
            rng=self._random,
        )
        self._nodes[name] = node
        process.on_crash = partial(abort_connections, node)
        async with node:
            node.poll_with(process)
            node.serve("room", "wait", asyncio.sleep)
            work = self._call_forever if name == "a" else self._reply_forever
            # Returning instead of being canceled lets the node finish its running calls.
            with suppress(asyncio.CancelledError):
                await work(node)

    async def _reply_forever(self, node):
        async for message in node.register("questions"):
            message.reply(4)

    async def _call_forever(self, node):
        while True:
            await asyncio.sleep(self._interval_s)
            attempts = [node.call(RECEIVER, "room", "wait", [0], timeout=1)]
            # A stopping node has closed its inboxes, and a lost message always fires an alert.
            if not self._is_stopping:
                attempts.append(node.request(RECEIVER, "questions", 1, timeout=1))
            results = await asyncio.gather(*attempts, return_exceptions=True)
            self.errors += [result for result in results if isinstance(result, Exception)]


async def deploy_repeatedly(world, *, minutes, names="ba", stop=Process.stop):
    """Deploy at each of the minutes after `FAULT_MINUTE`, and return the caller's errors."""
    pair = CallingPair(world)
    for minute in minutes:
        await world.until(FAULT_MINUTE + minute)
        await pair.deploy(names, stop)
    return pair.errors


@healthy
async def deploy_and_rollback(world):
    errors = await deploy_repeatedly(world, minutes=[0, 3])
    assert sum(isinstance(error, NotConnectedError) for error in errors) > 20
    assert [error.reason for error in errors if isinstance(error, CallError)].count("shutdown") > 10


@healthy
async def deploys_2min_apart(world):
    await deploy_repeatedly(world, minutes=[0, 2, 4])


@healthy
async def deploys_5min_apart(world):
    await deploy_repeatedly(world, minutes=[0, 5, 10])


# The worst case: each burst spans two exports, and leaves the window just as the next one enters.
@healthy
async def deploys_during_exports(world):
    await deploy_repeatedly(world, minutes=[0.8, 3.8, 6.8], names="b", stop=Process.terminate)


@healthy
async def cluster_restarts_4min_apart(world):
    app = ClusterApp(world)
    await app.run_until_fault("ab")
    for minute in (0, 4, 8):
        await world.until(FAULT_MINUTE + minute)
        for name in "ab":
            await app.processes[name].stop()
        for name in "ab":
            app.start(name)
            await asyncio.sleep(8)
