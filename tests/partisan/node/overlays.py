# SPDX-License-Identifier: Apache-2.0
"""Clusters whose nodes have partial views, and assertions on the broadcasts between them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from heliograph.partisan import HyParView, Inbox, Manager, Node
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.overlay.xbot import XBotConfig
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan.wire import NodeSpec
from tests.support.cluster import MILLISECOND, NO_PINGS, Cluster

Distance = Callable[[NodeSpec], float | None]
"""Returns the cost of a link to another node."""

FAST_BROADCASTS = replace(
    NO_PINGS,
    linger=500 * MILLISECOND,
    broadcast=PlumtreeConfig(
        lazy_tick=50 * MILLISECOND,
        exchange_tick=200 * MILLISECOND,
        graft_timeout=100 * MILLISECOND,
    ),
)
"""Protocol settings with which a broadcast tree is repaired quickly."""

SMALL_VIEWS = HyParViewConfig(
    active=3,
    passive=8,
    shuffle_interval=3000 * MILLISECOND,
    promotion_interval=1000 * MILLISECOND,
    request_timeout=2000 * MILLISECOND,
    probe_interval=10_000 * MILLISECOND,
    failed_quarantine=500 * MILLISECOND,
)
"""Active views of three, which a few nodes can fill."""

RING_VIEWS = replace(SMALL_VIEWS, active=2)
"""Active views of two, with which nodes form a ring."""

XBOT_VIEWS = replace(
    SMALL_VIEWS, probe_interval=1000 * MILLISECOND, xbot=XBotConfig(interval=100 * MILLISECOND)
)
"""Active views of three, in which X-BOT optimizes two links and keeps one regardless of cost."""

XBOT_NODE_NAMES = [f"n{number}@127.0.0.1" for number in range(6)]


class BroadcastCluster(Cluster):
    """A cluster whose nodes all subscribe to the topic `news`."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**{"protocol": FAST_BROADCASTS, "channels": (), **options})
        self._subscriptions: dict[Node, Inbox] = {}

    def create_node(self, name: str, **options: Any) -> Node:
        node = super().create_node(name, **options)
        self._subscriptions[node] = node.subscribe("news")
        return node

    async def assert_broadcast_arrives(self, source: Node, message: object) -> None:
        """Broadcast a message, and assert that every other running node receives it next."""
        await source.broadcast("news", message)
        for node in self.nodes:
            if node is not source:
                assert await self._subscriptions[node].receive() == message, node.name

    def assert_no_unread_broadcasts(self) -> None:
        """Assert that no node has an unread broadcast, such as a duplicate."""
        unread = {node.name: len(inbox) for node, inbox in self._subscriptions.items()}
        assert not any(unread.values()), unread


@asynccontextmanager
async def overlay_cluster(
    count: int, make_manager: Callable[[], Manager]
) -> AsyncIterator[BroadcastCluster]:
    """Run the nodes `n0`, `n1` and so on, which have joined through the first."""
    async with BroadcastCluster() as nodes:
        first = await nodes.start("n0", manager=make_manager())
        for number in range(1, count):
            await nodes.start(f"n{number}", manager=make_manager(), join=first)
        yield nodes


@asynccontextmanager
async def xbot_cluster(
    make_distance: Callable[[str], Distance] | None = None, **options: Any
) -> AsyncIterator[BroadcastCluster]:
    """Run the nodes `XBOT_NODE_NAMES` with `XBOT_VIEWS`, joined through the first.

    Args:
        make_distance: Returns the distance function of the node with a given name. Without it,
            nodes measure round-trip times.
        options: The `make_node` options of all nodes.
    """
    async with BroadcastCluster(**options) as nodes:
        for name in XBOT_NODE_NAMES:
            distance = None if make_distance is None else make_distance(name)
            await nodes.start(
                name.partition("@")[0],
                manager=HyParView(XBOT_VIEWS, distance=distance),
                join=next(iter(nodes), None),
            )
        yield nodes


def neighbors(node: Node) -> set[str]:
    """Return the names of the other nodes in a node's view."""
    return {member.name for member in node.members() if member.state != "self"}


def is_connected(node: Node) -> bool:
    """Return whether a node has neighbors, and all of them are up."""
    return {member.state for member in node.members()} == {"self", "up"}
