# SPDX-License-Identifier: Apache-2.0
"""Compare a broadcast in a full mesh with an acknowledged message to each member.

All nodes run in this process with default settings, so its CPU time includes the sender and every
receiver. A burst lasts until its announcements have been answered, a lazy tick after its delivery.
Each round has a new sender, because a sender's first burst finds no tree that is already pruned.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING

from benchmarks.harness import compared
from heliograph.partisan import Inbox, Node

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["rows"]

_NODES = 30
_BURST = 200
_PAYLOAD = bytes(500)
_MAX_COST_RATIO = 4.0
_SETTLING_S = 1.5
"""How long the gossip of the joins may continue."""
_POLL_INTERVAL_S = 0.05
_ROUNDS_DIVISOR = 10
"""A round takes several seconds, so the number of rounds is divided by this."""
_TIMEOUT_S = 120


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the CPU time per delivery of a sender's first and second burst."""
    yield from asyncio.run(_compare(effort))


async def _compare(effort: Effort) -> list[Row]:
    size = max(3, effort.times(_NODES))
    sends: list[float] = []
    bursts: dict[str, list[float]] = {"first": [], "second": []}
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(Node(f"n{n}@127.0.0.1")) for n in range(size)]
        inboxes = {node: node.register("prices") for node in nodes}
        subscriptions = {node: node.subscribe("prices") for node in nodes}
        for index, node in enumerate(nodes):
            for peer in nodes[:index]:
                await node.sync_join(peer.name, peer.listen_addrs, timeout=_TIMEOUT_S)
        await asyncio.sleep(_SETTLING_S)
        for sender in nodes[: max(1, effort.rounds // _ROUNDS_DIVISOR)]:
            receivers = [node for node in nodes if node is not sender]
            send = partial(_send_to_each, sender, receivers)
            sends.append(await _measure(send, {node: inboxes[node] for node in receivers}, effort))
            broadcast = partial(sender.broadcast, "prices", _PAYLOAD)
            subscribers = {node: subscriptions[node] for node in receivers}
            for costs in bursts.values():
                costs.append(await _measure(broadcast, subscribers, effort))
    return [
        compared(
            f"CPU time per delivery of a broadcast among {size} nodes, {burst} burst",
            costs,
            "an acknowledged message to each node",
            sends,
            _MAX_COST_RATIO,
        )
        for burst, costs in bursts.items()
    ]


async def _send_to_each(sender: Node, receivers: list[Node]) -> None:
    for receiver in receivers:
        await sender.send(receiver.name, "prices", _PAYLOAD, ack=True)


async def _measure(
    publish: Callable[[], Awaitable[None]], inboxes: dict[Node, Inbox], effort: Effort
) -> float:
    """Publish and receive one burst. Return nanoseconds of CPU time per delivery."""
    count = effort.times(_BURST)
    started_at = time.process_time_ns()
    async with asyncio.timeout(_TIMEOUT_S):
        for _ in range(count):
            await publish()
        for inbox in inboxes.values():
            for _ in range(count):
                await inbox.receive()
        while any(node._core.trees.plumtree.outstanding for node in inboxes):  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(_POLL_INTERVAL_S)
    return (time.process_time_ns() - started_at) / (count * len(inboxes))
