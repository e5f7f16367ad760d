# SPDX-License-Identifier: Apache-2.0
"""The observer polls Partisan's members and connections, here from stand-ins on a real node."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from heliograph import metrics
from heliograph.apps._beam import ExportConfig, Exporter, NodeConfig
from heliograph.beam import _gauge_poller as gauge_poller
from heliograph.testing import capture
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

pytestmark = [pytest.mark.anyio, pytest.mark.medium]

MEMBERS_EVENT = "partisan.membership.members"


@pytest.fixture
def member(shop, monkeypatch: pytest.MonkeyPatch):
    """A node whose peers `a`, `b` and `c` are up, partially connected and down."""
    monkeypatch.setattr(gauge_poller, "_POLL_INTERVAL_S", 0.01)
    shop.evaluate("""
        register(partisan_sup, self()),
        persistent_term:put(peers, #{a => [undefined, data, data], b => [data], c => []})
    """)
    yield shop
    shop.evaluate("unregister(partisan_sup), persistent_term:erase(manager)")


@asynccontextmanager
async def observe(member):
    """Yield the node after its first poll, and a function that returns a gauge's values."""
    async with member.connect() as node:
        catalog = await node.catalog("partisan")
        aggregate = metrics.Aggregate(metrics.from_catalog(catalog), telemetry=node.telemetry)
        aggregate.attach()

        def gauge(name: str) -> dict[str, float]:
            return {
                " ".join(point.attributes.values()): point.value
                for metric in aggregate.collect()
                if metric.name == f"partisan.{name}"
                for point in metric.points
            }

        with capture("partisan.**", telemetry=node.telemetry) as events:
            async with node.events(catalog):
                await events.until(MEMBERS_EVENT, timeout=WAIT_TIMEOUT_S)
                yield node, gauge
    for event in events:
        assert catalog.check(event.event, event.measurements, event.metadata) == []


async def test_members_and_connections_fill_the_shared_gauges(member) -> None:
    async with observe(member) as (_, gauge):
        assert gauge("membership.member.count") == {
            "n1@host up": 2,
            "n1@host partial": 1,
            "n1@host down": 1,
        }
        assert gauge("membership.down.count") == {"n1@host": 1}
        assert gauge("membership.peer.unreachable") == {
            "n1@host a": 0,
            "n1@host b": 0,
            "n1@host c": 1,
        }
        sockets = {"n1@host a undefined": 1, "n1@host a data": 2, "n1@host b data": 1}
        assert gauge("membership.channel.sockets") == sockets
        assert gauge("connection.count") == {f"{tags} client": n for tags, n in sockets.items()}


async def test_series_of_a_removed_member_drop_to_zero_and_then_end(member, monkeypatch) -> None:
    async with observe(member) as (_, gauge):
        member.evaluate("persistent_term:put(peers, #{b => [data]})")
        await async_wait_until(lambda: gauge("membership.down.count") == {"n1@host": 0})
        assert gauge("membership.peer.unreachable")["n1@host c"] == 0
        assert gauge("connection.count")["n1@host a data client"] == 0

        monkeypatch.setattr(gauge_poller, "_ZERO_PERIOD_S", 0)
        await async_wait_until(lambda: gauge("membership.peer.unreachable") == {"n1@host b": 0})
        assert gauge("connection.count") == {"n1@host b data client": 1}
        assert gauge("membership.channel.sockets") == {"n1@host b data": 1}


@pytest.mark.parametrize("manager", ["stuck", "crashed"])
async def test_down_member_is_reported_while_the_manager_is_unresponsive(
    member, monkeypatch, caplog, manager: str
) -> None:
    async with observe(member) as (node, gauge):
        monkeypatch.setattr(gauge_poller, "_READ_TIMEOUT_MS", 10)
        member.evaluate(f"persistent_term:put(manager, {manager})")
        await async_wait_until(lambda: "Cannot poll" in caplog.text)
        member.evaluate("persistent_term:put(peers, #{a => [], b => [], c => []})")
        await async_wait_until(lambda: gauge("membership.down.count") == {"n1@host": 3})
        assert "vm" in await node.libraries()

    assert caplog.text.count("Cannot poll") == 1


async def test_polling_resumes_after_an_error_on_the_node(member, caplog) -> None:
    async with observe(member) as (_, gauge):
        member.evaluate("persistent_term:put(peers, #{a => not_a_list})")
        await async_wait_until(lambda: "Cannot poll" in caplog.text)
        member.evaluate("persistent_term:put(peers, #{})")
        await async_wait_until(lambda: gauge("membership.down.count") == {"n1@host": 0})


async def test_former_member_is_not_restored_from_the_disk_buffer(
    member, collector, tmp_path
) -> None:
    settings = NodeConfig(
        member.name, ("partisan",), cookie_file=member.cookie_file, epmd_port=member.epmd_port
    )
    config = ExportConfig(
        {member.name: settings},
        collector.endpoint(),
        disk_buffer=tmp_path,
        otlp={"metric_interval": 0.05},
    )

    def exported_peers() -> set[str]:
        latest = {metric.name: metric.points for metric in collector.metrics}
        points = latest.get("partisan.membership.peer.unreachable", ())
        return {point.attributes["partisan.peer.name"] for point in points}

    for peer in ("a", "b"):
        member.evaluate(f"persistent_term:put(peers, #{{{peer} => []}})")
        exporter = Exporter(config)
        running = asyncio.create_task(exporter.run())
        await async_wait_until(lambda peer=peer: peer in exported_peers())
        peers = exported_peers()
        exporter.stop()
        await running
        assert peers == {peer}
