# SPDX-License-Identifier: Apache-2.0
"""Acknowledged messages are delivered or reported, however often an inbox fills and drains."""

from __future__ import annotations

import asyncio
import time

import pytest

from heliograph.partisan import ProtocolConfig
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time


async def send_all(sender, receiver, messages, name="jobs"):
    for message in messages:
        await sender.send(receiver.name, name, message, ack=True)


async def receive(inbox, count, delay=0):
    messages = []
    for _ in range(count):
        messages.append(await inbox.receive(timeout=60))
        if delay:
            await asyncio.sleep(delay)
    return messages


@virtual_time
async def test_flush_waits_each_time_that_an_inbox_fills():
    async with cluster("a", "b") as (a, b):
        inbox = b.register("jobs", capacity=2)
        for _ in range(3):
            await send_all(a, b, range(20))

            assert await a.flush(timeout=1) == 18
            assert await receive(inbox, 20) == list(range(20))
            assert await a.flush() == 0


@virtual_time
async def test_exit_waits_for_an_inbox_that_has_filled_before():
    async with cluster("a", "b") as nodes:
        a, b = nodes
        consumer = asyncio.create_task(receive(b.register("jobs", capacity=2), 40, delay=0.02))
        await send_all(a, b, range(20))
        await asyncio.sleep(1)
        await send_all(a, b, range(20, 40))

        await nodes.stop(a)

        assert await consumer == list(range(40))


@pytest.mark.parametrize(("size", "count"), [(1_000, 600), (100_000, 30)])
@virtual_time
async def test_backlog_needs_no_timer_after_the_consumer_has_paused(size, count):
    async with cluster("a", "b", protocol=ProtocolConfig()) as (a, b):
        inbox = b.register("jobs", capacity=10)
        await send_all(a, b, [bytes(size)] * count)
        await asyncio.sleep(3)
        resumed_at = time.monotonic()

        await receive(inbox, count)

        assert time.monotonic() - resumed_at < 0.01
