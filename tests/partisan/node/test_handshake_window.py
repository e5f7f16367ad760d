# SPDX-License-Identifier: Apache-2.0
"""Requests that reach a node while the last frame of its reconnect handshake is in flight."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio

from heliograph.partisan import Node
from tests.support.cluster import NO_PINGS, make_node, wait_until_connected
from tests.support.fault_proxy import FaultProxy
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until


def is_dialed(node: Node) -> bool:
    return any(link.side == "server" and link.peer for link in node.connections())


@asynccontextmanager
async def half_reconnected() -> AsyncIterator[tuple[Node, Node]]:
    """Yield a client that has accepted a server's new connection, and that server."""
    async with (
        FaultProxy() as proxy,
        make_node("client", protocol=NO_PINGS, **proxy.node_options) as client,
        make_node("server", protocol=NO_PINGS) as server,
    ):
        await client.sync_join(server.name, server.listen_addrs[0])
        await wait_until_connected([client, server])
        proxy.delay_s = 0.5
        proxy.reset_connections()
        await async_wait_until(lambda: not is_dialed(client))
        await async_wait_until(lambda: is_dialed(client))
        assert {member.state for member in server.members()} == {"self", "down"}
        yield client, server


@virtual_time
async def test_monitor_created_during_the_handshake_fires():
    async with half_reconnected() as (client, server):
        jobs = server.register("jobs")
        monitor = client.monitor(server.name, "jobs")
        await wait_until_connected([client, server])
        assert not monitor.ended

        jobs.close()

        with anyio.fail_after(WAIT_TIMEOUT_S):
            assert await monitor.down() == "normal"


@virtual_time
async def test_call_made_during_the_handshake_gets_its_result():
    async with half_reconnected() as (client, server):
        server.serve("shop", "price", lambda: 5)

        assert await client.call(server.name, "shop", "price") == 5


@virtual_time
async def test_request_made_during_the_handshake_gets_its_reply():
    async with half_reconnected() as (client, server), anyio.create_task_group() as tasks:
        prices = server.register("prices")

        async def respond() -> None:
            (await prices.receive()).reply(5)

        tasks.start_soon(respond)

        assert await client.request(server.name, "prices", "apple") == 5
