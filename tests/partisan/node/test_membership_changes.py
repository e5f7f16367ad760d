# SPDX-License-Identifier: Apache-2.0
"""Joins, departures and failure detection while other members are down or still connecting."""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import (
    ChangesDroppedError,
    ClientServer,
    DetectionConfig,
    Limits,
    ProtocolConfig,
)
from heliograph.partisan.faults import Fault, Faults
from tests.support.cluster import Cluster, assert_join_fails, cluster, wait_until_connected
from tests.support.virtual_time import virtual_time


def member_names(node):
    return [member.name for member in node.members()]


@pytest.mark.parametrize("contact_index", [0, 1])
@virtual_time
async def test_node_removed_while_down_rejoins_with_its_state_file(tmp_path, contact_index):
    async with cluster("a", "b") as nodes:
        a, _ = contacts = list(nodes)
        c = await nodes.start("c", join=a, state=tmp_path / "state", listen="127.0.0.1:23456")
        await wait_until_connected(nodes)
        await nodes.stop(c)
        await a.leave(c.name)
        await anyio.sleep(1)

        await nodes.restart(c, join=contacts[contact_index])

        await wait_until_connected(nodes)


@pytest.mark.medium
@virtual_time
async def test_all_monitors_created_immediately_after_a_join_fire():
    async with cluster("a") as nodes:
        (a,) = nodes
        names = [f"worker{number}" for number in range(20)]
        inboxes = [a.register(name) for name in names]
        b = await nodes.start("b", join=a)
        monitors = [b.monitor(a.name, name) for name in names]
        await anyio.sleep(1)

        for inbox in inboxes:
            inbox.close()

        with anyio.fail_after(5):
            assert [await monitor.down() for monitor in monitors] == ["normal"] * 20


@pytest.mark.medium
@virtual_time
async def test_dead_member_does_not_delay_failure_detection():
    detection = DetectionConfig.in_seconds(suspicion=2)
    protocol = ProtocolConfig.in_seconds(idle_timeout=5, ping_timeout=1, detection=detection)
    faults = Faults([Fault("partition", begin=10.0, groups=[["a@127.0.0.1"], ["b@127.0.0.1"]])])
    async with cluster("a", "b", "c", protocol=protocol, faults=faults) as nodes:
        a, b, c = nodes
        await nodes.stop(c)
        await anyio.sleep(10)

        with anyio.fail_after(11):  # an unconfirmed suspicion alone would take 12 s
            assert (await a.monitor_node(b.name).down()).reason == "timeout"


@pytest.mark.medium
@pytest.mark.parametrize("removes_server", [False, True])
@virtual_time
async def test_client_that_leaves_a_stopped_server_drops_its_messages(removes_server):
    async with Cluster() as nodes:
        server = await nodes.start("server", manager=ClientServer("server"))
        client = await nodes.start("client", manager=ClientServer("client"), join=server)
        await anyio.sleep(1)
        await nodes.stop(server)
        await anyio.sleep(1)
        await client.send(server.name, "orders", "dropped", ack=True)

        assert await client.leave(server.name if removes_server else None, timeout=1) == 1

        server = await nodes.restart(server)
        inbox = server.register("orders")
        await anyio.sleep(15)
        assert member_names(client) == [client.name]
        await client.join(server.name, server.listen_addrs[0])
        await client.send(server.name, "orders", "next", ack=True)
        assert await inbox.receive(timeout=5) == "next"


@pytest.mark.medium
@virtual_time
async def test_failed_join_keeps_the_messages_for_a_known_server():
    async with Cluster() as nodes:
        server = await nodes.start("server", manager=ClientServer("server"))
        client = await nodes.start("client", manager=ClientServer("client"), join=server)
        await nodes.stop(server)
        await anyio.sleep(1)
        await client.send(server.name, "orders", "queued", ack=True)

        await assert_join_fails(client, server.name, server.listen_addrs[0])

        server = await nodes.restart(server)
        assert await server.register("orders").receive(timeout=15) == "queued"


@pytest.mark.medium
@virtual_time
async def test_connected_client_cannot_join_another_client():
    async with Cluster(manager=ClientServer("client")) as nodes:
        server = await nodes.start("server", manager=ClientServer("server"))
        a = await nodes.start("a", join=server)
        b = await nodes.start("b", join=server)

        await assert_join_fails(a, b.name, b.listen_addrs[0])


@virtual_time
async def test_overflowed_change_stream_raises_once_and_continues_with_later_changes():
    async with Cluster() as nodes:
        hub = await nodes.start("hub", limits=Limits(events=8))
        with hub.changes() as changes:
            for name in ("first", "second", "third"):
                node = await nodes.start(name, join=hub)
                await node.leave()
                await anyio.sleep(1)

            with pytest.raises(ChangesDroppedError, match=r"Limits\.events"):
                await anext(changes)
            assert changes.dropped > 8
            assert member_names(hub) == [hub.name]

            last = await nodes.start("last", join=hub)
            assert (await anext(changes)).node == last.name


@virtual_time
async def test_change_stream_that_overflowed_before_the_shutdown_raises_before_it_ends():
    async with Cluster() as nodes:
        hub = await nodes.start("hub", limits=Limits(events=1))
        changes = hub.changes()
        await nodes.start("worker", join=hub)
        await wait_until_connected(nodes)

    with pytest.raises(ChangesDroppedError):
        await anext(changes)
    assert [change async for change in changes] == []
