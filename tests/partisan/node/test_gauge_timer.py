# SPDX-License-Identifier: Apache-2.0
"""The gauges that a node reports without a poller."""

from __future__ import annotations

import anyio
import pytest

from heliograph import metrics
from heliograph.catalog import load
from heliograph.partisan import ClientServer, HyParView, Static
from heliograph.poller import Poller
from heliograph.testing import capture
from tests.partisan.node.support import series
from tests.support.cluster import NO_PINGS, cluster, make_node, wait_until_connected
from tests.support.virtual_time import virtual_time

INTERVAL_S = 10
IDLE_TIME = "partisan.inbox.idle_time"
NEIGHBORS = "partisan.membership.neighbor.count"


def all_metrics():
    return metrics.Aggregate(metrics.from_catalog(load("partisan")))


async def wait_for_reports(count=1):
    await anyio.sleep(count * INTERVAL_S + 0.1)


async def test_stuck_consumer_shows_in_the_metrics(run):
    with all_metrics() as aggregate:
        async with cluster("a", "b") as (a, b):
            b.register("orders")
            await a.send(b.name, "orders", "tea", ack=True)
            await wait_for_reports(3)

            assert series(aggregate, "partisan.inbox.depth") == {(b.name, "orders"): 1}
            assert series(aggregate, IDLE_TIME) == {(b.name, "orders"): pytest.approx(20, abs=0.1)}


@virtual_time
async def test_handlers_get_no_gauges_without_metrics():
    async with cluster("a", protocol=NO_PINGS):
        with capture("partisan.**") as events:
            await wait_for_reports(2)

    assert events.names == []


@virtual_time
async def test_only_the_gauges_that_metrics_record_are_emitted():
    owners = metrics.last_value("partisan.connection.owners.count")
    with metrics.Aggregate([owners]), capture("partisan.connection.**") as events:
        async with cluster("a", protocol=NO_PINGS):
            await wait_for_reports(2)
            assert events.names == ["partisan.connection.owners"] * 2


@virtual_time
async def test_gauges_that_report_changes_are_not_repeated():
    names = ["partisan.membership.members", "partisan.membership.peer.reachability"]
    with all_metrics():
        async with cluster("a", "b"):
            with capture(*names) as events:
                await wait_for_reports(2)

    assert events.names == []


@virtual_time
async def test_metrics_that_start_late_learn_of_a_peer_that_is_down():
    async with make_node("a") as a:
        async with make_node("b") as b:
            await a.sync_join(b.name, b.listen_addrs)
        await anyio.sleep(1)

        with all_metrics() as aggregate:
            await wait_for_reports()

            assert series(aggregate, "partisan.membership.peer.unreachable") == {
                (a.name, b.name): 1
            }
            assert series(aggregate, "partisan.membership.down.count") == {(a.name,): 1}


@virtual_time
async def test_metrics_that_replace_others_get_the_member_counts():
    with all_metrics() as first:
        async with cluster("a", "b") as (a, _):
            await wait_for_reports()
            first.detach()
            with all_metrics() as second:
                await wait_for_reports()

                assert series(second, "partisan.membership.member.count")[a.name, "up"] == 2


@virtual_time
async def test_poller_takes_over_without_counting_a_connection_twice():
    with all_metrics() as aggregate:
        async with cluster("a", "b") as (a, _):
            await wait_for_reports()
            poller = Poller()
            a.poll_with(poller)
            with capture("partisan.connection.new") as events:
                await poller.poll_async()
                await wait_for_reports(3)

            assert series(aggregate, "partisan.connection.opened")[a.name,] == len(a.connections())
            assert [event.metadata["node"] for event in events].count(a.name) == 1


@virtual_time
async def test_poller_that_never_runs_turns_the_gauges_off():
    with all_metrics() as aggregate:
        async with make_node("a") as a:
            a.poll_with(Poller())
            await wait_for_reports(2)

    assert series(aggregate, "partisan.connection.owner.count") == {}


@virtual_time
async def test_stopped_node_clears_its_gauges_and_emits_no_more():
    with all_metrics() as aggregate:
        async with cluster("a", "b"):
            await wait_for_reports()
            assert all(series(aggregate, "partisan.connection.count").values())
        with capture("partisan.**") as events:
            await wait_for_reports(2)

    assert set(series(aggregate, "partisan.connection.count").values()) == {0}
    assert events.names == []


@pytest.mark.parametrize("is_polled", [False, True])
@virtual_time
async def test_stopped_node_reports_no_neighbors(is_polled):
    with all_metrics() as aggregate:
        async with Poller(period=1) as poller:
            async with cluster("a", "b", manager=HyParView()) as nodes:
                if is_polled:
                    for node in nodes:
                        node.poll_with(poller)
                await wait_for_reports()
                assert set(series(aggregate, NEIGHBORS).values()) == {1}
            await wait_for_reports()

    assert set(series(aggregate, NEIGHBORS).values()) == {0}


@pytest.mark.parametrize("method", ["register", "subscribe"])
@virtual_time
async def test_series_of_an_inbox_is_zero_when_empty_and_ends_when_closed(method):
    with all_metrics() as aggregate:
        async with cluster("a", "b") as (a, b):
            inbox = getattr(b, method)("session")
            if method == "register":
                await a.send(b.name, "session", "hello")
            else:
                await a.broadcast("session", "hello")
            await wait_for_reports()
            await inbox.receive()
            await wait_for_reports()
            assert series(aggregate, "partisan.inbox.depth") == {(b.name, "session"): 0}

            inbox.close()
            await wait_for_reports()

            assert series(aggregate, "partisan.inbox.depth") == {}
            assert series(aggregate, IDLE_TIME) == {}


@virtual_time
async def test_closed_inboxes_do_not_use_up_the_cardinality_limit():
    idle_time = metrics.last_value(
        "partisan.inbox.idle.idle_time",
        tags=["inbox"],
        ended_by="partisan.inbox.ended",
        cardinality_limit=3,
    )
    with metrics.Aggregate([idle_time]) as aggregate:
        async with make_node("a") as a:
            for number in range(5):
                with a.register(f"session-{number}") as inbox:
                    await a.send(a.name, inbox.name, "hello")
                    await wait_for_reports()
                    assert list(series(aggregate, idle_time.name)) == [(inbox.name,)]


@pytest.mark.parametrize(
    "manager",
    [HyParView(), Static([("b@127.0.0.1", "127.0.0.1:1")]), ClientServer("client")],
    ids=["hyparview", "static", "client"],
)
@virtual_time
async def test_isolated_overlay_node_reports_no_neighbors(manager):
    with all_metrics() as aggregate:
        async with make_node("a", manager=manager) as a:
            await wait_for_reports()

            assert series(aggregate, NEIGHBORS) == {(a.name,): 0}


@virtual_time
async def test_server_without_clients_is_not_isolated():
    with all_metrics() as aggregate:
        async with make_node("a", manager=ClientServer("server")) as a:
            await wait_for_reports()

            assert series(aggregate, "partisan.connection.owner.count") == {(a.name,): 0}
            assert series(aggregate, NEIGHBORS) == {}


@virtual_time
async def test_worker_that_outlives_the_others_is_not_isolated(tmp_path):
    with all_metrics() as aggregate:
        async with make_node("web", workers=tmp_path) as first:
            async with make_node("web", workers=tmp_path):
                await wait_for_reports()
            await wait_for_reports()

            assert (first.name,) in series(aggregate, "partisan.connection.owner.count")
            assert series(aggregate, NEIGHBORS) == {}


@virtual_time
async def test_polled_worker_reports_its_view_once_it_has_a_neighbor(tmp_path):
    with all_metrics() as aggregate:
        async with make_node("web", workers=tmp_path) as first:
            poller = Poller()
            first.poll_with(poller)
            await poller.poll_async()
            assert series(aggregate, NEIGHBORS) == {}

            async with make_node("web", workers=tmp_path) as second:
                await wait_until_connected([first, second])
                await poller.poll_async()
                assert series(aggregate, NEIGHBORS) == {(first.name,): 1}
