# SPDX-License-Identifier: Apache-2.0
"""A call or request whose sender has stopped waiting doesn't start."""

from __future__ import annotations

import asyncio
import os
import random
import signal
import sys
import threading
from dataclasses import replace
from subprocess import PIPE, Popen

import pytest

from heliograph.partisan import (
    FullMesh,
    HyParView,
    InboxEmpty,
    Node,
    NoReplyError,
    NotConnectedError,
)
from heliograph.partisan._services import cancellations
from tests.support.cluster import FAST_TIMERS, cluster, make_node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time

PLANT = """
import sys, threading
from heliograph import partisan

def consume(requests):
    for request in requests:
        applied.append(request.message)
        request.reply("ok")

applied = []
with partisan.Node("plant@127.0.0.1", manager=getattr(partisan, sys.argv[1])()) as node:
    node.serve("boiler", "set", applied.append)
    node.serve("boiler", "history", lambda: applied)
    threading.Thread(target=consume, args=[node.register("boiler")], daemon=True).start()
    print(node.listen_addrs[0], flush=True)
    sys.stdin.read()
"""


def skipped_count(telemetry_events):
    drops = telemetry_events.named("partisan.message.dropped")
    assert all(drop.metadata["reason"] == "canceled" for drop in drops)
    return len(drops)


async def start_requests(client, server, messages):
    """Send requests to the inbox `jobs`, and return their tasks once they have arrived."""
    tasks = [
        asyncio.create_task(client.request(server.name, "jobs", message, timeout=100))
        for message in messages
    ]
    await asyncio.sleep(1)
    return tasks


@pytest.mark.parametrize("is_local", [False, True])
@virtual_time
async def test_unread_request_is_skipped_after_its_timeout(is_local, telemetry_events):
    async with cluster("a", "b") as (a, b):
        jobs = b.register("jobs")

        with pytest.raises(NoReplyError):
            await (b if is_local else a).request(b.name, "jobs", "late", timeout=1)
        await asyncio.sleep(1)

        assert (len(jobs), jobs.skipped) == (0, 1)
        assert skipped_count(telemetry_events) == 1


@pytest.mark.medium
@pytest.mark.parametrize("canceled", [{0}, {1, 2}, {0, 2, 4}, {4}, {0, 1, 2, 3, 4}], ids=str)
@pytest.mark.parametrize("trace", [False, True])
@virtual_time
async def test_inbox_length_counts_only_what_can_be_received(canceled, trace):
    async with cluster("a", "b", trace=trace) as (a, b):
        jobs = b.register("jobs")
        tasks = await start_requests(a, b, range(5))
        for index in canceled:
            tasks[index].cancel()
        await asyncio.sleep(1)

        requests = [jobs.receive_nowait() for _ in range(len(jobs))]

        assert [request.message for request in requests] == sorted({*range(5)} - canceled)
        with pytest.raises(InboxEmpty):
            jobs.receive_nowait()
        for request in requests:
            assert request.reply("done")
        await asyncio.wait(tasks)


@pytest.mark.medium
@virtual_time
async def test_skipped_request_does_not_release_the_unread_messages_around_it():
    async with cluster("a", "b") as nodes:
        a, b = nodes
        b.register("jobs")
        await a.send(b.name, "jobs", "before", ack=True)
        (task,) = await start_requests(a, b, ["canceled"])
        await a.send(b.name, "jobs", "after", ack=True)
        task.cancel()
        await asyncio.sleep(1)

        b = await nodes.restart(b, crash=True, join=a)
        jobs = b.register("jobs")

        assert [await jobs.receive(), await jobs.receive()] == ["before", "after"]


@pytest.mark.medium
@virtual_time
async def test_request_behind_a_full_inbox_is_skipped_when_it_arrives():
    async with cluster("a", "b") as (a, b):
        ticks = b.register("ticks", capacity=1)
        jobs = b.register("jobs")
        await a.send(b.name, "ticks", "pauses the connection")
        await asyncio.sleep(1)
        with pytest.raises(NoReplyError):
            await a.request(b.name, "jobs", "late", timeout=1)
        await asyncio.sleep(1)

        await ticks.receive()
        await asyncio.sleep(1)

        assert (len(jobs), jobs.skipped) == (0, 1)


@pytest.mark.medium
@virtual_time
async def test_skipped_requests_free_the_capacity_of_their_inbox():
    async with cluster("a", "b") as (a, b):
        jobs = b.register("jobs", capacity=2)
        tasks = await start_requests(a, b, range(2))
        await a.send(b.name, "jobs", "waiting")

        for task in tasks:
            task.cancel()
        await asyncio.sleep(1)

        assert jobs.receive_nowait() == "waiting"


@pytest.mark.medium
@virtual_time
async def test_eviction_does_not_expose_a_canceled_request():
    async with cluster("a", "b") as (a, b):
        jobs = b.register("jobs", capacity=2, overflow="drop_old")
        await a.send(b.name, "jobs", "oldest")
        (task,) = await start_requests(a, b, ["canceled"])
        task.cancel()
        await asyncio.sleep(1)

        await b.send(b.name, "jobs", "newest")

        assert [jobs.receive_nowait() for _ in range(len(jobs))] == ["newest"]


@pytest.mark.medium
@virtual_time
async def test_unread_request_of_a_crashed_node_is_skipped():
    async with cluster("a", "b") as nodes:
        a, b = nodes
        jobs = b.register("jobs")
        tasks = await start_requests(a, b, ["orphan"])

        await nodes.crash(a)
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.sleep(1)

        assert (len(jobs), jobs.skipped) == (0, 1)


@virtual_time
async def test_call_is_skipped_if_it_arrives_with_its_cancellation(telemetry_events):
    applied = []
    async with cluster("office", "plant") as (office, plant):
        plant.serve("boiler", "set", applied.append)
        ticks = plant.register("ticks", capacity=1)
        await office.send(plant.name, "ticks", "pauses it", channel="data", partition_key=0)
        await asyncio.sleep(1)
        with pytest.raises(NoReplyError):
            await office.call(plant.name, "boiler", "set", [90], channel="data", timeout=1)
        await asyncio.sleep(1)

        await ticks.receive()
        await office.call(plant.name, "boiler", "set", [21], channel="data")

        assert applied == [21]
        assert skipped_count(telemetry_events) == 1


class SamePids(random.Random):
    """Makes every incarnation number its PIDs alike, as those of a busy caller eventually do."""

    def randrange(self, start, *rest):
        return 0 if not rest and start > 2**20 else super().randrange(start, *rest)


@pytest.mark.medium
@virtual_time
async def test_restarted_caller_that_reuses_a_canceled_pid_is_served():
    async with make_node("stock") as stock:
        stock.serve("stock", "wait", asyncio.sleep)
        async with Node("shop@127.0.0.1", rng=SamePids(1)) as shop:
            await shop.sync_join(stock.name, stock.listen_addrs)
            with pytest.raises(NoReplyError):
                await shop.call(stock.name, "stock", "wait", [5], timeout=1)

        async with Node("shop@127.0.0.1", rng=SamePids(2)) as shop:
            await shop.sync_join(stock.name, stock.listen_addrs)
            assert await shop.call(stock.name, "stock", "wait", [0, "served"]) == "served"


@pytest.mark.medium
def test_call_that_waits_for_the_call_thread_is_skipped_once_it_is_canceled(telemetry_events):
    applied = []
    has_started = threading.Event()
    may_finish = threading.Event()

    def block():
        has_started.set()
        may_finish.wait(WAIT_TIMEOUT_S)

    async def cancel_second_call(plant):
        async with make_node("office") as office:
            await office.sync_join(plant.name, plant.listen_addrs)
            first = asyncio.create_task(office.call(plant.name, "boiler", "block"))
            await asyncio.to_thread(has_started.wait, WAIT_TIMEOUT_S)
            second = asyncio.create_task(office.call(plant.name, "boiler", "set", [90]))
            await office.call(plant.name, "boiler", "pause", [0])
            await office.call(plant.name, "boiler", "pause", [0])
            second.cancel()
            await asyncio.wait([second])
            await office.call(plant.name, "boiler", "pause", [0])  # it follows the cancellation
            may_finish.set()
            await first
            await office.call(plant.name, "boiler", "set", [21])

    with make_node("plant") as plant:
        plant.serve("boiler", "block", block)
        plant.serve("boiler", "set", applied.append)
        plant.serve("boiler", "pause", asyncio.sleep)
        asyncio.run(cancel_second_call(plant))

    assert applied == [21]
    assert skipped_count(telemetry_events) == 1


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="Windows can't suspend a process by a signal")
@pytest.mark.parametrize("manager", [FullMesh, HyParView])
@pytest.mark.parametrize("kind", ["call", "request"])
def test_resumed_node_skips_the_work_that_timed_out_or_found_it_down(kind, manager):
    def set_temperature(value, timeout=WAIT_TIMEOUT_S):
        if kind == "call":
            office.call("plant@127.0.0.1", "boiler", "set", [value], timeout=timeout)
        else:
            office.request("plant@127.0.0.1", "boiler", value, timeout=timeout)

    command = [sys.executable, "-c", PLANT, manager.__name__]
    protocol = replace(FAST_TIMERS, ping_attempts=15)
    with (
        Popen(command, stdin=PIPE, stdout=PIPE, text=True) as plant,
        make_node("office", manager=manager(), protocol=protocol, channels=[]) as office,
    ):
        try:
            address = plant.stdout.readline().strip()
            office.sync_join("plant@127.0.0.1", address, timeout=WAIT_TIMEOUT_S)
            set_temperature(20)
            plant.send_signal(signal.SIGSTOP)
            os.waitpid(plant.pid, os.WUNTRACED)
            with pytest.raises((NoReplyError, NotConnectedError)):
                set_temperature(80, timeout=0.1)
            with pytest.raises(NotConnectedError):
                set_temperature(90)
            plant.send_signal(signal.SIGCONT)
            office.sync_join("plant@127.0.0.1", address, timeout=WAIT_TIMEOUT_S)
            set_temperature(21)

            assert office.call("plant@127.0.0.1", "boiler", "history") == [20, 21]
        finally:
            plant.kill()


@virtual_time
async def test_oldest_cancellation_is_evicted_at_the_limit(monkeypatch):
    monkeypatch.setattr(cancellations, "_MAX_CANCELLATIONS", 2)
    async with make_node("a") as node:
        for number in (2, 3, 4):
            node._messaging.cancellations.cancel(number)

        assert list(node._messaging.cancellations._canceled) == [3, 4]
