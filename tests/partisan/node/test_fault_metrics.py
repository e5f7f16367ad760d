# SPDX-License-Identifier: Apache-2.0
"""The catalog's metrics name the peer that has a fault, and return to normal after the repair."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import anyio
import pytest

from heliograph import metrics
from heliograph.catalog import load
from heliograph.partisan import ClientServer, FullMesh, HyParView, NoReplyError, Static
from heliograph.poller import Poller
from heliograph.testing import capture
from tests.partisan.node.support import poll_gauges, receive_exactly, series
from tests.support.cluster import Cluster, cluster, make_node, wait_until_connected
from tests.support.fault_proxy import FaultProxy
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

UNREACHABLE = "partisan.membership.peer.unreachable"
UNACKNOWLEDGED = "partisan.queue.unacknowledged.count"
NO_REPLY = "heliograph.partisan.errors.NoReplyError"
CANCELED = "asyncio.exceptions.CancelledError"


@pytest.fixture
def aggregate():
    with metrics.Aggregate(metrics.from_catalog(load("partisan"))) as aggregate:
        yield aggregate


def nonzero(aggregate, name):
    return {tags: value for tags, value in series(aggregate, name).items() if value}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("method", "span"), [("request", "partisan.request"), ("call", "partisan.rpc.call")]
)
@virtual_time
async def test_timeouts_are_counted_by_peer_and_error_type(aggregate, method, span):
    async with cluster("a", "b") as (a, b):
        b.register("orders")
        b.serve("orders", "price", anyio.sleep_forever)
        with pytest.raises(NoReplyError):
            await getattr(a, method)(b.name, "orders", "price", timeout=1)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await getattr(a, method)(b.name, "orders", "price")

    assert series(aggregate, f"{span}.failures") == {
        (a.name, b.name, NO_REPLY): 1,
        (a.name, b.name, CANCELED): 1,
    }
    assert list(series(aggregate, f"{span}.duration", "count").values()) == [1, 1]


@pytest.mark.medium
@virtual_time
async def test_successful_request_is_timed_and_not_a_failure(aggregate):
    async with cluster("a", "b") as (a, b), anyio.create_task_group() as tasks:
        inbox = b.register("orders")
        tasks.start_soon(a.request, b.name, "orders", 1)
        (await inbox.receive()).reply(2)

    assert series(aggregate, "partisan.request.duration", "count") == {(a.name,): 1}
    assert not series(aggregate, "partisan.request.failures")


@pytest.mark.medium
@virtual_time
async def test_late_result_is_not_a_dropped_message(aggregate):
    async with cluster("a", "b") as (a, b):
        b.serve("orders", "wait", anyio.sleep)
        with suppress(TimeoutError):
            async with asyncio.timeout(0.5):
                await a.call(b.name, "orders", "wait", [1])
        await a.call(b.name, "orders", "wait", [1])

    assert series(aggregate, "partisan.reply.late") == {(a.name, b.name): 1}
    assert not series(aggregate, "partisan.message.drops")


@pytest.mark.medium
@pytest.mark.parametrize("repair", ["restart", "remove", "leave", "stop"])
@pytest.mark.parametrize(
    "managers",
    [
        (FullMesh(), FullMesh()),
        (Static([]), Static([])),
        (ClientServer("client"), ClientServer("server")),
    ],
    ids=["mesh", "static", "client"],
)
@virtual_time
async def test_crashed_peer_is_unreachable_until_the_repair(aggregate, managers, repair):
    async with Cluster() as nodes:
        b = await nodes.start("b", manager=managers[1])
        a = await nodes.start("a", manager=managers[0], join=b)
        await anyio.sleep(1)
        assert not nonzero(aggregate, UNREACHABLE)

        await nodes.crash(b)
        await anyio.sleep(1)
        assert nonzero(aggregate, UNREACHABLE) == {(a.name, b.name): 1}

        if repair == "restart":
            await nodes.restart(b)
        elif repair == "remove":
            await a.leave(b.name)
        elif repair == "leave":
            await a.leave()
        else:
            await nodes.stop(a)
        await async_wait_until(lambda: series(aggregate, UNREACHABLE)[a.name, b.name] == 0)


@pytest.mark.medium
@virtual_time
async def test_silent_peer_is_unreachable_although_it_accepts_connections(aggregate):
    async with (
        FaultProxy() as proxy,
        make_node("a") as a,
        make_node("b", **proxy.node_options) as b,
    ):
        await a.sync_join(b.name, b.listen_addrs)
        with capture("partisan.membership.peer.reachability") as events:
            proxy.blackhole()
            await anyio.sleep(20)
        changes = [event.measurements for event in events if event.metadata["node"] == a.name]
        assert changes == [{"unreachable": 1}]

        proxy.heal()
        await wait_until_connected([a, b])
        assert not nonzero(aggregate, UNREACHABLE)


@pytest.mark.medium
@virtual_time
async def test_replaceable_neighbor_is_logged_but_has_no_series(aggregate, telemetry_events):
    async with cluster("a", "b", manager=HyParView()) as nodes:
        a, b = nodes
        async with poll_gauges(a):
            await nodes.crash(b)
            await telemetry_events.until("partisan.membership.peer.down", None, {"name": b.name})
            await anyio.sleep(0.1)
    assert not series(aggregate, UNREACHABLE)


@pytest.mark.parametrize("ack", [False, True])
@virtual_time
async def test_backlog_names_peer_and_channel_until_the_consumer_resumes(aggregate, ack):
    async with cluster("a", "b") as (a, b), poll_gauges(a, b):
        jobs = b.register("jobs", capacity=5)
        for number in range(50):
            await a.send(b.name, "jobs", number, channel="data", partition_key=0, ack=ack)
        await anyio.sleep(0.5)
        backlog = UNACKNOWLEDGED if ack else "partisan.connection.paused.count"
        tags = (a.name, b.name, "data") if ack else (b.name, a.name, "data")
        assert list(nonzero(aggregate, backlog)) == [tags]
        assert list(nonzero(aggregate, "partisan.inbox.depth")) == [(b.name, "jobs")]

        await receive_exactly(jobs, 50)
        await anyio.sleep(0.5)
        for name in (backlog, "partisan.inbox.depth", "partisan.queue.undelivered.count"):
            assert not nonzero(aggregate, name)
        assert not series(aggregate, "partisan.message.drops")


@pytest.mark.medium
@virtual_time
async def test_backlog_is_cleared_when_the_node_stops(aggregate):
    async with cluster("a", "b") as (a, b), poll_gauges(a):
        b.register("jobs", capacity=1)
        for number in range(10):
            await a.send(b.name, "jobs", number, ack=True)
        await async_wait_until(lambda: nonzero(aggregate, UNACKNOWLEDGED))
    assert not nonzero(aggregate, UNACKNOWLEDGED)

    async with poll_gauges(a):
        await anyio.sleep(0.1)
    assert not nonzero(aggregate, UNACKNOWLEDGED)
    assert not nonzero(aggregate, "partisan.queue.undelivered.count")


@pytest.mark.medium
@virtual_time
async def test_monitor_count_includes_node_monitors(aggregate):
    name = "partisan.connection.monitor.count"
    async with cluster("a", "b") as (a, b), poll_gauges(a):
        b.register("jobs")
        with a.monitor_node(b.name), a.monitor_node(b.name), a.monitor(b.name, "jobs"):
            await async_wait_until(lambda: series(aggregate, name) == {(a.name,): 3})
        await async_wait_until(lambda: series(aggregate, name) == {(a.name,): 0})


@pytest.mark.medium
@virtual_time
async def test_idle_time_tells_a_stuck_consumer_from_a_busy_one(aggregate):
    poller = Poller()
    async with make_node("a") as a:
        a.poll_with(poller)
        busy = a.register("busy")
        a.register("stuck")
        for name in ["busy", "stuck"] * 5:
            await a.send(a.name, name, 1)
        for _ in range(3):
            await poller.poll_async()
            await busy.receive()
            await anyio.sleep(1)

        idle_times = nonzero(aggregate, "partisan.inbox.idle_time")
        assert idle_times == {(a.name, "stuck"): pytest.approx(2, abs=0.01)}

    assert not nonzero(aggregate, "partisan.inbox.idle_time")
