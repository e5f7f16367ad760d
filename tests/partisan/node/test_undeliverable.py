# SPDX-License-Identifier: Apache-2.0
"""What could never be delivered raises at its sender."""

from __future__ import annotations

import asyncio

import pytest

from heliograph.partisan import Atom, EncodeError, InboxClosedError, LocalError, NameTakenError
from tests.support.cluster import cluster, make_node
from tests.support.virtual_time import virtual_time


@pytest.mark.medium
@pytest.mark.parametrize("name", ["true", Atom("false")])
@virtual_time
async def test_name_that_peers_would_decode_as_a_boolean_is_rejected(name):
    async with cluster("a", "b") as (a, b):
        for use_name in (
            lambda: a.register(name),
            lambda: a.subscribe(name),
            lambda: a.serve(name, "function", print),
            lambda: a.serve("module", name, print),
            lambda: a.try_send(b.name, name, 1),
            lambda: a.monitor(b.name, name),
            lambda: make_node("c", causal_labels=[name]),
        ):
            with pytest.raises(ValueError, match="boolean"):
                use_name()
        for attempt in (
            a.send(b.name, name, 1, ack=True),
            a.request(b.name, name, 1),
            a.call(b.name, name, "function"),
            a.broadcast(name, 1),
        ):
            with pytest.raises(ValueError, match="boolean"):
                await attempt


@virtual_time
async def test_acknowledged_message_to_an_unknown_local_name_raises():
    async with make_node("a") as node:
        with pytest.raises(LocalError, match="register") as raised:
            await node.send(node.name, "jobs", 1, ack=True)
        with pytest.raises(LocalError, match="register"):
            node.try_send(node.name, "jobs", 1, ack=True)

    assert not isinstance(raised.value, InboxClosedError)  # which would end a receive loop


@pytest.mark.medium
@virtual_time
async def test_displaced_node_cannot_broadcast_until_it_joins_again():
    async with cluster("cache", "web") as nodes:
        cache, first = nodes
        stale_keys = cache.subscribe("stale")
        second = await nodes.start("web", join=cache)
        await asyncio.sleep(10)

        with pytest.raises(NameTakenError, match="unique"):
            await first.broadcast("stale", "tea")

        await second.leave()
        await first.sync_join(cache.name, cache.listen_addrs)
        await first.broadcast("stale", "coffee")
        assert await stale_keys.receive() == "coffee"


@pytest.mark.medium
@pytest.mark.parametrize("is_local", [False, True])
@virtual_time
async def test_envelope_raises_but_a_list_with_its_elements_arrives_unchanged(is_local):
    elements = [Atom("$partisan_padded"), 1, 2]
    async with cluster("a", "b") as (a, b):
        inbox = b.register("values")
        sender = b if is_local else a
        with pytest.raises(EncodeError, match="envelope"):
            await sender.send(b.name, "values", tuple(elements))
        with pytest.raises(EncodeError, match="envelope"):
            sender.try_send(b.name, "values", tuple(elements), ack=True)

        await sender.send(b.name, "values", elements)

        assert await inbox.receive() == elements
