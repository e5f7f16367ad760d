# SPDX-License-Identifier: Apache-2.0
"""Broadcasts between nodes whose wall clock is corrected while they run."""

from __future__ import annotations

import time
from contextlib import contextmanager
from unittest.mock import patch

import anyio
import pytest

from tests.partisan.node.support import receive_exactly
from tests.support.cluster import Cluster, cluster
from tests.support.virtual_time import virtual_time

HOUR_NS = 3_600 * 1_000_000_000

either_direction = pytest.mark.parametrize(
    "error_ns", [-2 * HOUR_NS, 2 * HOUR_NS], ids=["behind", "ahead"]
)


@contextmanager
def wrong_clock(error_ns):
    correct_time_ns = time.time_ns
    with patch("time.time_ns", lambda: correct_time_ns() + error_ns):
        yield


@pytest.mark.medium
@either_direction
@virtual_time
async def test_replay_false_separates_old_from_new_after_the_sender_is_corrected(error_ns):
    async with Cluster() as nodes:
        with wrong_clock(error_ns):
            sender = await nodes.start("sender")
            await sender.broadcast("other", "with the wrong time")
        await sender.broadcast("news", "old")
        await anyio.sleep(2)

        subscriber = await nodes.start("subscriber")
        inbox = subscriber.subscribe("news", replay=False, gaps=True)
        await subscriber.sync_join(sender.name, *sender.listen_addrs)
        await sender.broadcast("news", "new")
        await anyio.sleep(10)

        assert await receive_exactly(inbox, 1) == ["new"]
        assert (inbox.skipped, inbox.dropped) == (1, 0)


@pytest.mark.medium
@either_direction
@virtual_time
async def test_replay_false_separates_old_from_new_after_the_subscriber_is_corrected(error_ns):
    async with Cluster() as nodes:
        sender = await nodes.start("sender")
        await sender.broadcast("news", "old")
        await anyio.sleep(2)
        with wrong_clock(error_ns):
            subscriber = await nodes.start("subscriber")
            inbox = subscriber.subscribe("news", replay=False, gaps=True)

        await subscriber.sync_join(sender.name, *sender.listen_addrs)
        await sender.broadcast("news", "new")
        await anyio.sleep(10)

        assert await receive_exactly(inbox, 1) == ["new"]
        assert (inbox.skipped, inbox.dropped) == (1, 0)


@either_direction
@virtual_time
async def test_clock_step_neither_interrupts_a_topic_nor_expires_its_cache(error_ns):
    async with cluster("a", "b") as nodes:
        a, b = nodes
        inbox = b.subscribe("news", replay=False, gaps=True)
        await a.broadcast("news", "before")
        assert await inbox.receive() == "before"

        with wrong_clock(error_ns):
            await a.broadcast("news", "after")
            assert await inbox.receive() == "after"
            late = await nodes.start("late", join=b)
            replayed = await receive_exactly(late.subscribe("news"), 2)

        assert sorted(replayed) == ["after", "before"]
