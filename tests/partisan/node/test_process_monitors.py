# SPDX-License-Identifier: Apache-2.0
"""Monitors of a registered name on another node."""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import NotConnectedError
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time

ROUND_TRIP_S = 0.1
RECONNECT_S = 1.0


def abort_outgoing_connections(node):
    for number, link in list(node._driver.connections.links.items()):
        if node._core.connections[number].dialled:
            link.abort("failure")


@pytest.mark.parametrize("delay_s", [0, ROUND_TRIP_S], ids=["unconfirmed", "confirmed"])
@virtual_time
async def test_closed_monitor_is_removed_on_both_nodes(delay_s, telemetry_events):
    async with cluster("a", "b") as (a, b):
        b.register("orders")
        with a.monitor(b.name, "orders") as monitor:
            if delay_s:
                await anyio.sleep(delay_s)
        await anyio.sleep(ROUND_TRIP_S)

        assert await monitor.down() == "demonitored"
        assert len(a._core.remote) == len(b._core.remote) == 0
        telemetry_events.assert_none("partisan.message.dropped")


@pytest.mark.medium
@virtual_time
async def test_fired_monitors_are_not_retained():
    async with cluster("a", "b") as (a, b):
        inbox = b.register("orders")
        closed = a.monitor(b.name, "orders")
        missing = a.monitor(b.name, "missing")
        assert await missing.down() == "noproc"
        inbox.close()
        assert await closed.down() == "normal"

        assert a._messaging.processes.monitors == {}


@virtual_time
async def test_unconfirmed_monitor_reports_a_crash_as_noconnection():
    async with cluster("a", "b") as nodes:
        a, b = nodes
        b.register("orders")
        monitor = a.monitor(b.name, "orders")
        await nodes.crash(b)

        assert await monitor.down() == "noconnection"


@pytest.mark.medium
@virtual_time
async def test_unconfirmed_monitor_fires_when_the_peer_loses_its_connections():
    async with cluster("a", "b") as (a, b):
        b.register("orders")
        monitor = a.monitor(b.name, "orders")
        abort_outgoing_connections(b)

        with anyio.fail_after(RECONNECT_S):
            assert await monitor.down() == "noconnection"


@pytest.mark.medium
@virtual_time
async def test_monitor_is_rejected_until_the_peer_has_reconnected():
    async with cluster("a", "b") as (a, b):
        inbox = b.register("orders")
        monitor = a.monitor(b.name, "orders")
        await anyio.sleep(ROUND_TRIP_S)
        abort_outgoing_connections(b)
        assert await monitor.down() == "noconnection"

        with pytest.raises(NotConnectedError, match="lost its connections"):
            a.monitor(b.name, "orders")

        await anyio.sleep(RECONNECT_S)
        assert await a.monitor(b.name, "missing").down() == "noproc"
        monitor = a.monitor(b.name, "orders")
        await anyio.sleep(ROUND_TRIP_S)
        inbox.close()
        assert await monitor.down() == "normal"
