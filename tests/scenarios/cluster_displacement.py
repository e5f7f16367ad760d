# SPDX-License-Identifier: Apache-2.0
"""Lets a second process take a running node's name, at the end of a full mesh's scenario.

The other checks attribute events to a node by its name, so this can't be a step among others.
"""

import asyncio
from random import Random

from heliograph import partisan
from tests.scenarios.cluster_faults import RECOVERY_S
from tests.scenarios.cluster_nodes import create_node, full_name
from tests.support.faulty_network import Host

_TOPIC = "displacement"
_GOSSIP_INTERVAL_S = partisan.ProtocolConfig().gossip_interval / 1e9


async def check_displacement(cluster, name):
    """Check that a displaced node's `broadcast` raises until the node has joined again."""
    original = cluster.nodes[name]
    witness = next(node for node in cluster.nodes.values() if node is not original)
    inbox = witness.node.subscribe(_TOPIC)

    async def broadcast(node):
        try:
            await node.broadcast(_TOPIC, "hello")
        except partisan.NameTakenError:
            return "rejected"
        try:
            await inbox.receive(timeout=RECOVERY_S)
        except TimeoutError:
            return "lost"
        return "delivered"

    async def take_name():
        port = next(cluster.ports)
        async with create_node(name, port, cluster.settings, Random(port)) as twin:
            await twin.join(full_name(witness.name), witness.node.listen_addrs)
            await asyncio.sleep(RECOVERY_S)
            outcome = await cluster.start_on(name, broadcast(original.node))
            if outcome == "delivered":  # the witness can't attribute its connections yet
                await asyncio.sleep(_GOSSIP_INTERVAL_S)
                outcome = await cluster.start_on(name, broadcast(original.node))
            cluster.check(outcome == "rejected", "displaced-node-broadcasts", outcome)
            outcome = await broadcast(twin)
            cluster.check(outcome == "delivered", "successor-cannot-broadcast", outcome)
            await twin.leave()

    await Host(f"twin of {name}").run(asyncio.create_task, take_name())
    await cluster.join_all(name)
    await cluster.settle(cluster.unconnected, rejoin=True)
    outcome = await cluster.start_on(name, broadcast(original.node))
    cluster.check(outcome == "delivered", "rejoined-node-cannot-broadcast", outcome)
