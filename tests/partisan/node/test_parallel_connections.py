# SPDX-License-Identifier: Apache-2.0
"""Sending on a channel whose connections are unevenly loaded, or partly broken."""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import NoReplyError, ProtocolConfig
from tests.partisan.node.support import assert_elapsed, receive_exactly
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time

LARGE_MESSAGE = bytes(100_000)


@pytest.mark.medium
@pytest.mark.parametrize("full_lane", [0, 1])
@virtual_time
async def test_acknowledged_send_resumes_when_the_only_full_lane_drains(full_lane):
    async with cluster("a", "b") as (a, b):
        b.register("sink")
        options = {"channel": "data", "ack": True}
        while a.try_send(b.name, "sink", LARGE_MESSAGE, partition_key=full_lane, **options):
            pass

        with assert_elapsed(0):
            for number in range(4):
                await a.send(b.name, "sink", number, timeout=10, **options)


@pytest.mark.medium
@pytest.mark.parametrize("blocked_key", [0, 1])
@virtual_time
async def test_round_robin_send_does_not_overfill_a_blocked_connection(blocked_key):
    async with cluster("a", "b") as (a, b):
        b.register("unread", capacity=1)
        b.register("other", capacity=1, overflow="drop_old")

        async def flood(name, key):
            for _ in range(200):
                await a.send(
                    b.name, name, LARGE_MESSAGE, channel="data", partition_key=key, timeout=1
                )

        with pytest.raises(NoReplyError):
            await flood("unread", blocked_key)
        with pytest.raises(NoReplyError):
            await flood("other", None)


@pytest.mark.parametrize("ack", [False, True])
@virtual_time
async def test_messages_use_the_remaining_connections_after_one_breaks(ack):
    async with cluster("a", "b", protocol=ProtocolConfig()) as (a, b):
        inbox = b.register("sink")
        a._driver.routes.link_to(b.name, "data").transport.abort()
        await anyio.sleep(0.001)  # much shorter than the reconnect backoff

        for number in range(8):
            await a.send(b.name, "sink", number, channel="data", ack=ack)

        with anyio.fail_after(0.01):
            assert sorted(await receive_exactly(inbox, 8)) == list(range(8))
