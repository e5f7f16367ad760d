# SPDX-License-Identifier: Apache-2.0
"""Acknowledged delivery between nodes whose overlay has no place for the incarnation."""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import CustomOverlay
from heliograph.partisan._protocol.overlay.star import Static
from heliograph.partisan.overlay import (
    Connect,
    Custom,
    Join,
    Met,
    Received,
    Send,
)
from heliograph.partisan.wire import Atom, NodeSpec
from tests.support.cluster import Cluster
from tests.support.virtual_time import virtual_time


class RecordingOverlay(Static):
    """A static overlay with a custom handshake state, which records the tags of its peers."""

    tag = Atom("zone:1")

    def __init__(self, spec, state, peer_tags):
        super().__init__(spec)
        self._state = state
        self._peer_tags = peer_tags

    def state(self):
        return self._state

    def handle(self, happened, now):
        if isinstance(happened, Met):
            self._peer_tags.add(happened.tag)
        return super().handle(happened, now)


@pytest.mark.medium
@pytest.mark.parametrize("state", [(Atom("ring"), []), [1, 2], {}])
@virtual_time
async def test_burst_is_acknowledged_and_not_repeated_after_a_restart(state):
    peer_tags = set()
    manager = CustomOverlay(lambda spec, _: RecordingOverlay(spec, state, peer_tags))
    async with Cluster(manager=manager) as nodes:
        a = await nodes.start("a")
        b = await nodes.start("b", join=a)
        await a.join(b.name, b.listen_addrs[0])
        inbox = a.register("orders")
        for number in range(20):
            await b.send(a.name, "orders", number, ack=True)

        assert await b.flush(timeout=5) == 0
        assert [await inbox.receive() for _ in range(20)] == list(range(20))

        await anyio.sleep(2)
        a = await nodes.restart(a, crash=True, join=b)
        inbox = a.register("orders")
        await b.send(a.name, "orders", "next", ack=True)
        assert await inbox.receive(timeout=30) == "next"
    assert peer_tags - {"undefined"} == {"zone:1"}


class OneWayOverlay(Static):
    """A static overlay that only greets the nodes that connect to it, without adopting them."""

    def state(self):
        return (Atom("one_way"),)

    def handle(self, happened, now):
        match happened:
            case Join(contact):
                introduction = Send((contact,), Custom(self.spec.term()))
                return [*super().handle(happened, now), introduction]
            case Received(_, message):
                return [Connect((NodeSpec.parse(Custom.of(message).content),))]
            case _:
                return super().handle(happened, now)


@virtual_time
async def test_sync_join_does_not_require_a_mutual_neighbor():
    async with Cluster(manager=CustomOverlay(lambda spec, _: OneWayOverlay(spec))) as nodes:
        a = await nodes.start("a")
        b = await nodes.start("b")

        await b.sync_join(a.name, a.listen_addrs[0])

        assert [len(node.members()) for node in (a, b)] == [1, 2]
