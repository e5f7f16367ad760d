# SPDX-License-Identifier: Apache-2.0
"""A sender retains exactly the unread `ack=True` messages, and never waits for their receipts."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from heliograph.partisan import DeliveryConfig
from tests.partisan.node.support import receive_exactly
from tests.support.cluster import FAST_TIMERS, Cluster, cluster
from tests.support.fault_proxy import FaultProxy
from tests.support.virtual_time import virtual_time

WINDOW = 8
SMALL_WINDOW = replace(FAST_TIMERS, delivery=DeliveryConfig(window_messages=WINDOW))


def retained_count(node):
    return sum(len(stream.unread or ()) for stream in node._core.delivery.streams())


async def send_all(sender, receiver, name, messages):
    for message in messages:
        await sender.send(receiver.name, name, message, ack=True, timeout=10)
    assert await sender.flush() == 0


@pytest.mark.parametrize("crash", [True, False])
@virtual_time
async def test_backlog_beyond_the_send_window_reaches_the_replacement(crash):
    async with cluster("shop", "worker", protocol=SMALL_WINDOW) as nodes:
        shop, worker = nodes
        worker.register("jobs")
        await send_all(shop, worker, "jobs", range(5 * WINDOW))

        worker = await nodes.restart(worker, crash=crash, join=shop)

        assert await receive_exactly(worker.register("jobs"), 5 * WINDOW) == [*range(5 * WINDOW)]


@pytest.mark.medium
@virtual_time
async def test_busy_inbox_neither_evicts_unread_messages_nor_is_replayed():
    async with cluster("shop", "worker", protocol=SMALL_WINDOW) as nodes:
        shop, worker = nodes
        worker.register("jobs")
        logs = worker.register("logs")
        for number in range(3):
            await send_all(shop, worker, "jobs", [number])
            await send_all(shop, worker, "logs", range(2 * WINDOW))
            await receive_exactly(logs, 2 * WINDOW)
        await asyncio.sleep(1)
        assert retained_count(shop) == 3

        worker = await nodes.restart(worker, crash=True, join=shop)
        jobs = worker.register("jobs")
        logs = worker.register("logs")

        assert await receive_exactly(jobs, 3) == [0, 1, 2]
        assert await shop.flush() == 0
        assert len(logs) == 0


@pytest.mark.medium
@pytest.mark.parametrize("overflow", ["drop_old", "drop_new"])
@virtual_time
async def test_sender_only_retains_what_a_dropping_inbox_holds(overflow):
    async with cluster("shop", "worker", protocol=SMALL_WINDOW) as (shop, worker):
        worker.register("ticks", capacity=3, overflow=overflow)

        await send_all(shop, worker, "ticks", range(10 * WINDOW))
        await asyncio.sleep(1)

        assert retained_count(shop) == 3


@pytest.mark.medium
@virtual_time
async def test_receipts_that_a_broken_connection_lost_are_repeated():
    async with FaultProxy() as proxy, Cluster() as nodes:
        shop = await nodes.start("shop", **proxy.node_options)
        worker = await nodes.start("worker")
        await worker.sync_join(shop.name, shop.listen_addrs)
        jobs = worker.register("jobs")
        await send_all(shop, worker, "jobs", range(5))
        proxy.blackhole()
        await receive_exactly(jobs, 5)
        await asyncio.sleep(1)
        assert retained_count(shop) == 5

        proxy.reset_connections()
        proxy.heal()
        await asyncio.sleep(5)

        assert retained_count(shop) == 0


@pytest.mark.medium
@virtual_time
async def test_closed_backlog_does_not_block_an_inbox_that_is_registered_again():
    async with cluster("shop", "worker", protocol=SMALL_WINDOW) as (shop, worker):
        with worker.register("jobs"):
            await send_all(shop, worker, "jobs", range(3 * WINDOW))
        jobs = worker.register("jobs")

        await send_all(shop, worker, "jobs", range(3 * WINDOW))
        await receive_exactly(jobs, 3 * WINDOW)
        await asyncio.sleep(1)

        assert retained_count(shop) == 3 * WINDOW


@pytest.mark.medium
@virtual_time
async def test_inboxes_that_closed_long_ago_retain_one_window_in_total():
    async with cluster("shop", "worker", protocol=SMALL_WINDOW) as (shop, worker):
        for number in range(5):
            with worker.register(f"jobs-{number}"):
                await send_all(shop, worker, f"jobs-{number}", range(WINDOW))

        await asyncio.sleep(62)

        assert retained_count(shop) == WINDOW
