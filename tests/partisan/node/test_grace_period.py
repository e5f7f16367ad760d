# SPDX-License-Identifier: Apache-2.0
"""A shutdown lets running calls finish, and fits into a container's grace period."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio
import pytest

from heliograph.partisan import (
    CallError,
    ClientServer,
    FullMesh,
    HyParView,
    Limits,
    Node,
    NotConnectedError,
    ProtocolConfig,
    UnknownNodeError,
)
from tests.partisan.node.support import assert_elapsed, receive_exactly
from tests.support.cluster import Cluster, cluster, make_node, wait_until_connected
from tests.support.faulty_network import Host, faulty_network
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import wait_until

DEFAULTS = {"limits": Limits(), "protocol": ProtocolConfig()}
with_and_without_leave = pytest.mark.parametrize("leave", [True, False], ids=["leave", "exit"])


async def shut_down(nodes, node, leave):
    if leave:
        await node.leave()
    await nodes.stop(node)


@pytest.mark.medium
@with_and_without_leave
def test_running_call_finishes_while_new_ones_are_rejected(run, caplog, leave):
    async def main():
        async with cluster("shop", "worker", **DEFAULTS) as nodes:
            shop, worker = nodes
            shipments = shop.register("shipments")
            shop.serve("orders", "price", lambda: 7)

            async def book():
                tasks.start_soon(call_during_the_shutdown)
                await anyio.sleep(2)
                await worker.send(shop.name, "shipments", "tea", ack=True)
                return await worker.call(shop.name, "orders", "price")

            async def call_during_the_shutdown():
                await anyio.sleep(1)
                with pytest.raises(CallError) as rejection:
                    await shop.call(worker.name, "orders", "book")
                assert rejection.value.reason == "shutdown"

            async def call():
                assert await shop.call(worker.name, "orders", "book") == 7

            worker.serve("orders", "book", book)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call)
                await anyio.sleep(0.5)
                with assert_elapsed(1.5):
                    await shut_down(nodes, worker, leave)

            assert await receive_exactly(shipments, 1) == ["tea"]

    run(main)
    assert not caplog.messages


@with_and_without_leave
def test_blocking_node_lets_a_running_function_finish(leave):
    started = threading.Event()

    def is_shutting_down():
        with pytest.raises(CallError) as failure:
            shop.call(worker.name, "orders", "missing", timeout=WAIT_TIMEOUT_S)
        return failure.value.reason == "shutdown"

    def book():
        started.set()
        wait_until(is_shutting_down)
        return worker.call(shop.name, "orders", "price", timeout=WAIT_TIMEOUT_S)

    with ThreadPoolExecutor() as pool, Node("shop@127.0.0.1") as shop:
        shop.serve("orders", "price", lambda: 7)
        with Node("worker@127.0.0.1", limits=Limits(shutdown_timeout=WAIT_TIMEOUT_S)) as worker:
            worker.serve("orders", "book", book)
            shop.sync_join(worker.name, worker.listen_addrs, timeout=WAIT_TIMEOUT_S)
            call = pool.submit(shop.call, worker.name, "orders", "book", timeout=WAIT_TIMEOUT_S)
            assert started.wait(WAIT_TIMEOUT_S)
            if leave:
                worker.leave()

        assert call.result() == 7


@pytest.mark.medium
@pytest.mark.parametrize("joiner", ["shop", "worker"])
@virtual_time
async def test_node_that_has_rejoined_accepts_and_drains_calls_again(joiner):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        worker.serve("orders", "book", asyncio.sleep)
        await worker.leave()
        await asyncio.sleep(10)
        node, contact = (shop, worker) if joiner == "shop" else (worker, shop)
        await node.sync_join(contact.name, contact.listen_addrs)
        call = asyncio.create_task(shop.call(worker.name, "orders", "book", [2, 7]))
        await asyncio.sleep(1)

        await nodes.stop(worker)

        assert await call == 7


@pytest.mark.medium
@virtual_time
async def test_served_function_that_leaves_does_not_wait_for_itself():
    async with cluster("shop", "worker") as (shop, worker):
        worker.serve("admin", "retire", worker.leave)

        with assert_elapsed(0), pytest.raises(NotConnectedError):
            await shop.call(worker.name, "admin", "retire")


@pytest.mark.medium
@virtual_time
async def test_canceled_block_does_not_wait_for_calls():
    async with make_node("shop") as shop:
        with assert_elapsed(1), suppress(TimeoutError):
            async with asyncio.timeout(1), make_node("worker") as worker:
                worker.serve("orders", "book", anyio.sleep_forever)
                await shop.sync_join(worker.name, worker.listen_addrs)
                await shop.call(worker.name, "orders", "book")


@pytest.mark.medium
@pytest.mark.parametrize(
    "manager", [FullMesh(), HyParView(), ClientServer("server")], ids=["mesh", "hyparview", "star"]
)
@with_and_without_leave
@virtual_time
async def test_stuck_call_and_frozen_peer_share_one_timeout_and_are_logged(caplog, leave, manager):
    with faulty_network() as network:
        async with Cluster(manager=manager, **DEFAULTS) as nodes:
            shop = await Host("shop").run(asyncio.create_task, nodes.start("shop"))
            worker = await Host("worker").run(asyncio.create_task, nodes.start("worker", join=shop))
            await wait_until_connected(nodes)
            worker.serve("orders", "book", anyio.sleep_forever)
            call = asyncio.create_task(shop.call(worker.name, "orders", "book", timeout=60))
            await asyncio.sleep(1)
            network.stall("worker", "shop", seconds=60)
            await worker.send(shop.name, "results", 1, ack=True)
            await worker.send(shop.name, "results", bytes(200_000))

            with anyio.fail_after(8):
                await shut_down(nodes, worker, leave)

            call.cancel()

    assert "1 by shop@" in caplog.text
    assert "1 of orders:book" in caplog.text
    assert "unsent messages: 1" in caplog.text


@pytest.mark.medium
@virtual_time
async def test_traffic_to_a_healthy_peer_does_not_prolong_the_wait_for_a_dead_one():
    async with cluster("a", "b", "dead", **DEFAULTS) as nodes:
        a, b, dead = nodes
        ticks = b.register("ticks")
        await nodes.crash(dead)
        await a.send(dead.name, "ticks", 1, ack=True)
        sent = 0

        leaving = asyncio.create_task(a.leave())
        with anyio.fail_after(8):
            with suppress(UnknownNodeError):
                while True:
                    await a.send(b.name, "ticks", sent, ack=True)
                    sent += 1
                    await asyncio.sleep(0.1)
            assert await leaving == 1

        assert len(ticks) == sent


@pytest.mark.medium
@pytest.mark.parametrize(("count", "is_complete"), [(8, True), (20, False)])
@virtual_time
async def test_leave_waits_for_a_slow_consumer_up_to_the_leaving_limit(count, is_complete):
    async with cluster("a", "b", **DEFAULTS) as (a, b):
        jobs = b.register("jobs", capacity=2)
        for job in range(count):
            await a.send(b.name, "jobs", job, ack=True)

        async def consume():
            async for _ in jobs:
                await asyncio.sleep(3)

        consumer = asyncio.create_task(consume())
        with anyio.fail_after(31):
            dropped = await a.leave()
        consumer.cancel()

        assert (dropped == 0) is is_complete


@pytest.mark.medium
@virtual_time
async def test_flush_and_an_explicit_timeout_wait_without_progress():
    async with cluster("a", "b", **DEFAULTS) as (a, b):
        await a.send(b.name, "unregistered", 1, ack=True)

        with assert_elapsed(30):
            assert await a.flush() == 1
        with assert_elapsed(30):
            assert await a.leave(timeout=30) == 1


@pytest.mark.medium
@with_and_without_leave
def test_message_is_acknowledged_if_its_receiver_stops_right_after_the_join(run, caplog, leave):
    async def main():
        async with make_node("shop", **DEFAULTS) as shop:
            async with make_node("worker", **DEFAULTS) as worker:
                jobs = worker.register("jobs")
                await shop.join(worker.name, worker.listen_addrs)
                await shop.send(worker.name, "jobs", 1, ack=True)
                await jobs.receive()
                if leave:
                    await worker.leave()

            assert await shop.flush() == 0

    run(main)
    assert not caplog.messages
