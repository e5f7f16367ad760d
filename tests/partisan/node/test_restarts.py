# SPDX-License-Identifier: Apache-2.0
"""A peer that stops or crashes, and comes back as a new incarnation."""

from __future__ import annotations

import asyncio

import pytest

from heliograph.partisan import Channel
from tests.partisan.node.support import receive_exactly
from tests.support.cluster import cluster, make_node, wait_until_connected
from tests.support.virtual_time import virtual_time


@pytest.mark.parametrize("crash", [False, True], ids=["stop", "crash"])
@pytest.mark.parametrize(
    "changes",
    [{}, {"new_address": True}, {"channels": [Channel("bulk")]}],
    ids=["same address", "new address", "other channels"],
)
@virtual_time
async def test_restarted_node_receives_the_messages_that_it_had_not_read(crash, changes):
    async with cluster("a", "b") as nodes:
        a, b = nodes
        b.register("jobs")
        await a.send(b.name, "jobs", "unread", ack=True)
        assert await a.flush() == 0

        b = await nodes.restart(b, crash=crash, join=a, **changes)

        assert await receive_exactly(b.register("jobs"), 1) == ["unread"]


@virtual_time
async def test_crashed_node_loses_its_queued_messages():
    async with cluster("a", "b") as nodes:
        a, b = nodes
        inbox = a.register("jobs")
        assert b.try_send(a.name, "jobs", "queued", ack=True)

        b = await nodes.restart(b, crash=True, join=a)

        await b.send(a.name, "jobs", "new", ack=True)
        assert await receive_exactly(inbox, 1) == ["new"]


@virtual_time
async def test_renamed_node_can_take_over_the_address_of_a_removed_member():
    async with cluster("a", "b") as nodes:
        a, b = nodes
        await nodes.stop(b)
        await a.leave(b.name)

        c = await nodes.restart(b, name="c", join=a)

        await wait_until_connected([a, c])
        assert c.listen_addrs == b.listen_addrs


@virtual_time
async def test_node_releases_its_address_if_asyncio_cancels_its_shutdown():
    async with cluster("a") as nodes:
        [a] = nodes
        with pytest.raises(TimeoutError):  # noqa: PT012 - the shutdown at the block's end times out
            async with asyncio.timeout(1), make_node("b") as b:
                await b.sync_join(a.name, a.listen_addrs[0])
                await nodes.crash(a)
                await b.send(a.name, "jobs", "never acknowledged", ack=True)

        successor = await nodes.start("b", listen=b.listen_addrs[0])
        assert successor.listen_addrs == b.listen_addrs
