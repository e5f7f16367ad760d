# SPDX-License-Identifier: Apache-2.0
"""In a full mesh, a broadcast goes directly to every member, and the others cover for failures."""

import asyncio
from collections import Counter

import pytest

from heliograph.partisan import HyParView, PlumtreeConfig, ProtocolConfig
from heliograph.partisan._protocol.plumtree import Plumtree
from heliograph.partisan.faults import Fault, Faults
from heliograph.partisan.wire._messages import Broadcast, IHave
from tests.support.cluster import Cluster, cluster
from tests.support.virtual_time import virtual_time

SMALL_CACHE = ProtocolConfig(broadcast=PlumtreeConfig(cache_messages=32))
LAZY_TICK_S = 1


@pytest.fixture
def tree_messages(monkeypatch):
    """The Plumtree messages that any node receives."""
    messages = []
    received = Plumtree.received

    def record(self, peer, message, now):
        messages.append(message)
        return received(self, peer, message, now)

    monkeypatch.setattr(Plumtree, "received", record)
    return messages


def drop(senders, receivers, **options):
    between = [[f"{name}@127.0.0.1" for name in names] for names in (senders, receivers)]
    return Fault("drop", between=between, **options)


def read_all(inbox):
    return [inbox.receive_nowait() for _ in range(len(inbox))]


async def publish(node, numbers):
    for number in numbers:
        await node.broadcast("news", number)


@pytest.mark.parametrize("size", [4, pytest.param(10, marks=pytest.mark.medium)])
@virtual_time
async def test_each_delivery_costs_one_payload_and_one_announcement(tree_messages, size):
    async with cluster(*"abcdefghij"[:size], protocol=ProtocolConfig()) as (sender, *others):
        inboxes = [node.subscribe("news") for node in others]
        for _ in ("first burst", "second burst"):
            tree_messages.clear()
            await publish(sender, range(20))
            await asyncio.sleep(2 * LAZY_TICK_S)

            assert all(read_all(inbox) == [*range(20)] for inbox in inboxes)
            counts = Counter(map(type, tree_messages))
            assert counts[Broadcast] == 20 * len(others)
            assert counts[IHave] <= 21 * len(others)


@pytest.mark.medium
@virtual_time
async def test_relay_immediately_forwards_a_burst_to_a_member_that_the_sender_cannot_reach():
    faults = Faults([drop(["feed"], ["far"]), drop(["far"], ["feed"])])
    async with Cluster(faults=faults, protocol=SMALL_CACHE) as nodes:
        near = await nodes.start("near")
        feed = await nodes.start("feed", join=near)
        far = await nodes.start("far", join=near)
        news = far.subscribe("news", gaps=True)
        await asyncio.sleep(2)

        await publish(feed, range(200))
        await asyncio.sleep(0.1)
        await nodes.crash(feed)
        await nodes.crash(near)

        assert read_all(news) == [*range(200)]


@pytest.mark.medium
@virtual_time
async def test_relay_takes_over_from_a_link_that_has_failed_unnoticed():
    faults = Faults([drop("a", "c", frames="messages")])
    async with cluster(*"abcd", faults=faults, protocol=SMALL_CACHE) as (a, _, c, _):
        news = c.subscribe("news", gaps=True)
        await publish(a, [0])
        await asyncio.sleep(1.1 * LAZY_TICK_S)

        await publish(a, range(1, 200))
        await asyncio.sleep(0.1)

        assert read_all(news) == [*range(200)]


@pytest.mark.medium
@pytest.mark.parametrize("reached", ["b", "d", "f", "bcde", "bdf"])
@virtual_time
async def test_broadcast_of_a_sender_that_crashes_halfway_reaches_everyone(reached):
    faults = Faults([drop("a", sorted(set("bcdef") - set(reached)), frames="messages")])
    async with cluster(*"abcdef", faults=faults, protocol=ProtocolConfig()) as nodes:
        sender, *others = nodes
        inboxes = [node.subscribe("news") for node in others]
        await publish(sender, range(3))
        await asyncio.sleep(0.1)

        await nodes.crash(sender)
        await asyncio.sleep(LAZY_TICK_S)

        assert [sorted(read_all(inbox)) for inbox in inboxes] == [[0, 1, 2]] * 5


@pytest.mark.medium
@virtual_time
async def test_only_receiver_passes_a_broadcast_on_if_its_successors_crash_with_the_sender():
    faults = Faults([drop("a", "cdef", frames="messages")])
    async with cluster(*"abcdef", faults=faults, protocol=ProtocolConfig()) as nodes:
        a, _, c, d, e, f = nodes
        inboxes = [node.subscribe("news") for node in (e, f)]
        await publish(a, range(3))
        await asyncio.sleep(0.1)

        for node in (a, c, d):
            await nodes.crash(node)
        await asyncio.sleep(LAZY_TICK_S)

        assert [sorted(read_all(inbox)) for inbox in inboxes] == [[0, 1, 2]] * 2


@pytest.mark.medium
@virtual_time
async def test_member_that_joins_during_a_burst_gets_all_of_it():
    async with cluster("a", "b", protocol=ProtocolConfig()) as nodes:
        a, b = nodes
        c = await nodes.start("c")
        news = c.subscribe("news", gaps=True)

        await asyncio.gather(c.join(b.name, *b.listen_addrs), publish(a, range(100)))
        await asyncio.sleep(10)

        assert sorted(read_all(news)) == [*range(100)]


@pytest.mark.medium
@virtual_time
async def test_overlay_never_marks_a_broadcast_as_direct(tree_messages):
    async with cluster("a", "b", manager=HyParView()) as (a, b):
        news = b.subscribe("news")
        await a.broadcast("news", "hello")

        assert await news.receive() == "hello"
        assert [message.round for message in tree_messages] == [0]
