# SPDX-License-Identifier: Apache-2.0
"""The series of a former peer end, and those of a member that is down stay."""

from __future__ import annotations

import itertools
from contextlib import suppress

import anyio
import pytest

from heliograph import metrics
from heliograph.catalog import load
from heliograph.partisan import (
    ClientServer,
    FullMesh,
    HyParView,
    PartisanError,
    ProtocolConfig,
    UnknownNodeError,
)
from heliograph.partisan.faults import Fault, Faults
from heliograph.poller import Poller
from heliograph.testing import capture
from tests.partisan.node.support import series
from tests.support.cluster import Cluster, cluster, wait_until_connected
from tests.support.virtual_time import virtual_time

RETENTION_S = 300
REPORTS_S = 31
"""Long enough for the reports that see a change, report it as 0, and notice the expiry."""
PEER_TAGS = {"partisan.peer.name", "partisan.broadcast.root"}
UNREACHABLE = "partisan.membership.peer.unreachable"
DEFAULTS = {"protocol": ProtocolConfig()}


@pytest.fixture
def aggregate():
    with metrics.Aggregate(metrics.from_catalog(load("partisan"))) as attached:
        yield attached


def metrics_about(aggregate, observer, peer_name):
    """Return the instrument of each metric in which `observer` has a series for a peer."""
    return {
        metric.name: metric.instrument
        for metric in aggregate.collect()
        for point in metric.points
        if point.attributes["partisan.node.name"] == observer.name
        and any(point.attributes.get(tag) == peer_name for tag in PEER_TAGS)
    }


async def use_every_service(node, peer):
    """Send the peer messages, and let a request and a call to it fail."""
    peer.register("jobs")
    await node.send(peer.name, "jobs", 1, ack=True)
    with suppress(PartisanError):
        await node.request(peer.name, "jobs", 1, timeout=1)
    with suppress(PartisanError):
        await node.call(peer.name, "no", "function", [])
    await anyio.sleep(REPORTS_S)


def test_every_metric_with_a_peer_expires():
    for metric in load("partisan").metrics.values():
        has_peer = any(tag.attribute in PEER_TAGS for tag in metric.tags)
        assert metric.expired_by == (("partisan.peer.expired",) if has_peer else ()), metric.name


@virtual_time
async def test_departed_peer_keeps_its_final_values_and_then_has_no_series(aggregate):
    # A node only has a tree for a sender whose broadcast it has had to relay.
    faults = Faults([Fault("drop", frames="messages", between=(["b@127.0.0.1"], ["c@127.0.0.1"]))])
    async with cluster("a", "b", "c", faults=faults, **DEFAULTS) as nodes:
        a, b, c = nodes
        await b.broadcast("news", 1)
        await use_every_service(a, b)
        before = metrics_about(aggregate, a, b.name)
        assert set(before.values()) == {"last_value", "counter", "sum", "histogram"}
        assert "partisan.broadcast.eager.count" in before

        await b.leave()
        await nodes.stop(b)
        await anyio.sleep(RETENTION_S - 1)
        assert metrics_about(aggregate, a, b.name).keys() >= before.keys()
        connections = series(aggregate, "partisan.connection.count")
        assert {count for tags, count in connections.items() if tags[:2] == (a.name, b.name)} == {0}

        await anyio.sleep(REPORTS_S)
        assert metrics_about(aggregate, a, b.name) == {}
        assert metrics_about(aggregate, a, c.name)
        assert (a.name,) in series(aggregate, "partisan.broadcast.eager.count")


@pytest.mark.medium
@virtual_time
@pytest.mark.parametrize(
    "managers",
    [(HyParView(), HyParView()), (ClientServer("server"), ClientServer("client"))],
    ids=["HyParView", "ClientServer"],
)
async def test_neighbor_that_leaves_an_overlay_expires(managers, aggregate):
    async with Cluster(**DEFAULTS) as nodes:
        a = await nodes.start("a", manager=managers[0])
        b = await nodes.start("b", manager=managers[1], join=a)
        await wait_until_connected(nodes)
        await b.broadcast("news", 1)
        await use_every_service(a, b)
        await b.leave()
        await nodes.stop(b)
        await anyio.sleep(RETENTION_S + REPORTS_S)

        assert metrics_about(aggregate, a, b.name) == {}


@pytest.mark.medium
@virtual_time
@pytest.mark.parametrize(
    "managers",
    [(FullMesh(), FullMesh()), (ClientServer("client"), ClientServer("server"))],
    ids=["member", "server"],
)
async def test_peer_that_is_down_keeps_its_series(managers, aggregate):
    async with Cluster(**DEFAULTS) as nodes:
        b = await nodes.start("b", manager=managers[1])
        a = await nodes.start("a", manager=managers[0], join=b)
        await wait_until_connected(nodes)
        await use_every_service(a, b)
        await nodes.crash(b)
        await anyio.sleep(REPORTS_S)
        before = metrics_about(aggregate, a, b.name)
        await anyio.sleep(3 * RETENTION_S)

        assert metrics_about(aggregate, a, b.name) == before
        assert series(aggregate, UNREACHABLE)[a.name, b.name] == 1


@pytest.mark.medium
@virtual_time
async def test_crashed_neighbor_expires_although_the_overlay_keeps_dialing_it(aggregate):
    async with cluster("a", "b", "c", manager=HyParView(), **DEFAULTS) as nodes:
        a, _, c = nodes
        await nodes.crash(c)
        await anyio.sleep(RETENTION_S + REPORTS_S)

        with capture("partisan.socket.connect") as events:
            await anyio.sleep(RETENTION_S)
        assert c.name in [event.metadata["peer"] for event in events]
        assert metrics_about(aggregate, a, c.name) == {}


@pytest.mark.medium
@virtual_time
async def test_tree_of_a_root_that_isnt_a_neighbor_is_reported_while_it_broadcasts(aggregate):
    async with Cluster(**DEFAULTS) as nodes:
        servers = [await nodes.start(name, manager=ClientServer("server")) for name in "st"]
        a, b = [await nodes.start(name, manager=ClientServer("client")) for name in "ab"]
        for client, server in itertools.product([a, b], servers):
            await client.sync_join(server.name, server.listen_addrs)
        for _ in range(4):
            await b.broadcast("news", 1)
            await anyio.sleep(RETENTION_S / 2)
        observers = [node for node in (a, *servers) if metrics_about(aggregate, node, b.name)]
        assert "partisan.broadcast.eager.count" in metrics_about(aggregate, a, b.name)

        await b.leave()
        await nodes.stop(b)
        await anyio.sleep(2 * RETENTION_S + REPORTS_S)

        assert [metrics_about(aggregate, node, b.name) for node in observers] == [{}] * 3


@pytest.mark.medium
@virtual_time
async def test_peer_that_returns_in_time_doesnt_expire():
    async with cluster("a", "b", **DEFAULTS) as nodes:
        a, b = nodes
        with capture("partisan.peer.expired") as events:
            await b.leave()
            await anyio.sleep(RETENTION_S / 2)
            await nodes.restart(b, join=a)
            await anyio.sleep(2 * RETENTION_S)

    assert events.names == []


@virtual_time
async def test_client_that_stays_for_less_than_one_report_expires(aggregate):
    async with cluster("a", **DEFAULTS) as nodes:
        [a] = nodes
        client = await nodes.start("client", join=a)
        await client.leave()
        await nodes.stop(client)
        assert metrics_about(aggregate, a, client.name)

        await anyio.sleep(RETENTION_S + REPORTS_S)
        assert metrics_about(aggregate, a, client.name) == {}


@virtual_time
@pytest.mark.parametrize("method", ["request", "call"])
async def test_failures_for_an_unknown_name_expire(method, aggregate):
    arguments = {"request": ("jobs", 1), "call": ("room", "ping", [])}
    async with cluster("a", **DEFAULTS) as (a,):
        with pytest.raises(UnknownNodeError):
            await getattr(a, method)("gone@127.0.0.1", *arguments[method])
        assert metrics_about(aggregate, a, "gone@127.0.0.1")

        await anyio.sleep(RETENTION_S + REPORTS_S)
        assert metrics_about(aggregate, a, "gone@127.0.0.1") == {}


@pytest.mark.medium
@virtual_time
async def test_peer_expires_even_if_a_poller_reports_the_gauges(aggregate):
    async with cluster("a", "b", **DEFAULTS) as nodes:
        a, b = nodes
        poller = Poller()
        a.poll_with(poller)
        await poller.poll_async()
        await b.leave()
        await nodes.stop(b)

        # A slow poller reports the zeros after the first expiry, which recreates the series.
        for _ in range(2):
            await anyio.sleep(RETENTION_S + REPORTS_S)
            await poller.poll_async()

        assert metrics_about(aggregate, a, b.name) == {}


@pytest.mark.medium
@virtual_time
async def test_only_the_latest_departed_peers_keep_their_series(aggregate, monkeypatch):
    monkeypatch.setattr("heliograph.partisan._local.peer_expiry._MAX_FORMER_PEERS", 2)
    async with cluster("a", "live", **DEFAULTS) as nodes:
        a, live = nodes
        names = []
        for number in range(4):
            job = await nodes.start(f"job{number}", join=a)
            names.append(job.name)
            await anyio.sleep(11)
            await job.leave()
            await nodes.stop(job)
        await anyio.sleep(REPORTS_S)

        assert [name for name in names if metrics_about(aggregate, a, name)] == names[-2:]
        assert metrics_about(aggregate, a, live.name)
