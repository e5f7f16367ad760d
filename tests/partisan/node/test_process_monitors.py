# SPDX-License-Identifier: Apache-2.0
"""Monitors of a registered name on another node."""

from __future__ import annotations

import anyio
import pytest

from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time

ROUND_TRIP_S = 0.1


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
