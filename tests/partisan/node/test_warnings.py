# SPDX-License-Identifier: Apache-2.0
"""A node logs failures and losses by name, and at most once a minute for each subject."""

import asyncio
import logging
from datetime import timedelta
from itertools import product

import pytest

from heliograph.partisan import (
    CallError,
    ClientServer,
    FullMesh,
    HyParView,
    ProtocolConfig,
    ScampV1,
    ScampV2,
    Static,
)
from tests.support.cluster import Cluster, assert_join_fails, cluster, wait_until_connected
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

WARNING_INTERVAL_S = 60
RETENTION_S = ProtocolConfig().retain / 1e9
MANAGERS = {
    "mesh": (FullMesh(), FullMesh()),
    "client_server": (ClientServer("server"), ClientServer("client")),
    "hyparview": (HyParView(), HyParView()),
    "scamp_v1": (ScampV1(), ScampV1()),
    "scamp_v2": (ScampV2(), ScampV2()),
    "static": (Static([]), Static([])),
}
"""The managers of a sender and its receiver."""


def fail():
    raise OSError("no response")


async def call_failing(caller, server, function):
    with pytest.raises(CallError, match="no response"):
        await caller.call(server.name, "boiler", function)


@virtual_time
async def test_failing_function_is_logged_by_its_served_name(caplog):
    async with cluster("shop", "plant") as (shop, plant):
        plant.serve("boiler", "read", fail)

        await call_failing(shop, plant, "read")

    [message] = caplog.messages
    for term in (plant.name, "boiler:read", shop.name, "OSError: no response"):
        assert term in message


@pytest.mark.medium
@virtual_time
async def test_each_failing_function_is_logged_once_a_minute(caplog, telemetry_events):
    def count_warnings(name):
        return sum(name in message for message in caplog.messages)

    async with cluster("shop", "office", "plant", protocol=ProtocolConfig()) as nodes:
        shop, office, plant = nodes
        plant.serve("boiler", "read", fail)
        plant.serve("boiler", "write", fail)

        for caller in [shop, office] * 10:
            await call_failing(caller, plant, "read")
        await call_failing(shop, plant, "write")
        await asyncio.sleep(WARNING_INTERVAL_S - 1)
        await call_failing(shop, plant, "read")
        assert count_warnings("boiler:read") == 1
        assert count_warnings("boiler:write") == 1

        await asyncio.sleep(2)
        await call_failing(shop, plant, "read")
        assert count_warnings("boiler:read") == 2

    assert len(telemetry_events.named("partisan.rpc.serve.stop")) == 23


def drop_warnings(caplog):
    return [message for message in caplog.messages if "dropped ack=True messages" in message]


async def send_unacknowledged(sender, receiver_name, count, **options):
    """Send messages that stay at the sender, because their inbox isn't registered."""
    for job in range(count):
        await sender.send(receiver_name, "jobs", job, ack=True, **options)


async def start_with_backlog(nodes, topology="mesh"):
    """Return a sender, and a receiver for which it retains seven messages."""
    sender_manager, receiver_manager = MANAGERS[topology]
    shop = await nodes.start("shop", manager=sender_manager)
    worker = await nodes.start("worker", manager=receiver_manager, join=shop)
    if topology == "static":  # each node only has the neighbors that it was given
        await shop.join(worker.name, worker.listen_addrs[0])
    await wait_until_connected(nodes)
    await send_unacknowledged(shop, worker.name, 7)
    return shop, worker


@virtual_time
async def test_drops_at_a_departure_are_logged_once_per_channel(caplog):
    async with cluster("shop", "worker") as (shop, worker):
        await send_unacknowledged(shop, worker.name, 3)
        await send_unacknowledged(shop, worker.name, 5, channel="data")

        await worker.leave()
        await async_wait_until(lambda: len(shop.members()) == 1)

    default_warning, data_warning = sorted(drop_warnings(caplog))
    assert default_warning.startswith(shop.name)
    assert worker.name in default_warning
    assert "3 on channel 'undefined'" in default_warning
    assert "5 on channel 'data'" in data_warning


@pytest.mark.medium
@pytest.mark.parametrize(
    ("topology", "departure"),
    [
        *product(MANAGERS, ["sender_leaves", "removal"]),
        # A static node reconnects to a peer that has left, so it keeps that peer's messages.
        *((topology, "receiver_leaves") for topology in MANAGERS if topology != "static"),
        *product(["mesh", "client_server", "hyparview"], ["expiry"]),
    ],
)
@virtual_time
async def test_drops_are_logged_for_every_kind_of_departure(caplog, topology, departure):
    forget_after = timedelta(seconds=30) if topology == "mesh" else None
    async with Cluster(protocol=ProtocolConfig(forget_after=forget_after)) as nodes:
        shop, worker = await start_with_backlog(nodes, topology)

        if departure == "receiver_leaves":
            await worker.leave()
        elif departure == "sender_leaves":
            await shop.leave(timeout=1)
        elif departure == "removal":
            await shop.leave(worker.name, timeout=1)
        else:
            await nodes.crash(worker)
        await asyncio.sleep(RETENTION_S + 10)

        [warning] = drop_warnings(caplog)
        assert worker.name in warning
        assert "7 on channel" in warning


@pytest.mark.medium
@virtual_time
async def test_drops_after_a_failed_join_are_logged(caplog):
    async with cluster("shop") as (shop,):
        join = asyncio.create_task(assert_join_fails(shop, "absent@127.0.0.1", "127.0.0.1:7008"))
        await asyncio.sleep(0.1)
        await send_unacknowledged(shop, "absent@127.0.0.1", 2)
        await join

    [warning] = drop_warnings(caplog)
    assert "absent@127.0.0.1" in warning


@pytest.mark.medium
@virtual_time
async def test_departure_without_a_loss_is_not_logged(caplog):
    async with cluster("shop", "worker") as (shop, worker):
        jobs = worker.register("jobs")
        await shop.send(worker.name, "jobs", 1, ack=True)
        await jobs.receive()

        await worker.leave()

    assert not caplog.messages


@pytest.mark.medium
@virtual_time
async def test_drops_at_the_exit_of_the_sender_are_logged_once(caplog):
    async with Cluster() as nodes:
        shop, _ = await start_with_backlog(nodes)
        await nodes.stop(shop)

    assert len([message for message in caplog.messages if "dropped" in message]) == 1


@pytest.mark.medium
@virtual_time
async def test_repeated_drops_for_one_peer_are_logged_once_a_minute(caplog, telemetry_events):
    async with cluster("shop", "worker", protocol=ProtocolConfig()) as (shop, worker):
        for _ in range(5):
            await worker.sync_join(shop.name, shop.listen_addrs)
            await wait_until_connected([shop, worker])
            await send_unacknowledged(shop, worker.name, 1)
            await worker.leave()
            await async_wait_until(lambda: len(shop.members()) == 1)

    assert len(telemetry_events.named("partisan.message.dropped")) == 5
    assert len(drop_warnings(caplog)) == 1


@pytest.mark.medium
@virtual_time
async def test_rate_limit_evicts_departed_peers(caplog):
    async with Cluster(protocol=ProtocolConfig()) as nodes:
        shop = await nodes.start("shop")
        for number in range(5):
            worker = await nodes.start(f"worker-{number}", join=shop)
            await wait_until_connected(nodes)
            await send_unacknowledged(shop, worker.name, 1)
            await worker.leave()
            await nodes.stop(worker)
            await asyncio.sleep(WARNING_INTERVAL_S + 1)

        assert len(drop_warnings(caplog)) == 5
        assert len(shop._messaging.reporter._muted_until) == 1


@virtual_time
async def test_unknown_inbox_is_logged_once_per_peer(caplog, monkeypatch):
    monkeypatch.setattr(logging.getLogger("heliograph.partisan"), "disabled", True)
    async with cluster("a", "b", "c", protocol=ProtocolConfig()) as (a, b, c):
        for sender, name in product([a, b], ["odrers", "jbos"]):
            await sender.send(c.name, name, "tea")
            await asyncio.sleep(1)

    first, second = caplog.messages
    assert a.name in first
    assert "odrers" in first
    assert b.name in second


@virtual_time
async def test_late_registration_closed_inbox_and_erlang_service_are_not_logged(caplog):
    async with cluster("a", "b", protocol=ProtocolConfig()) as (a, b):
        b.register("closed").close()
        await a.send(b.name, "closed", "tea")
        await a.send(b.name, "partisan_gen_supervisor", "tea")
        await a.send(b.name, "orders", "tea", ack=True)
        await asyncio.sleep(1)
        assert await b.register("orders").receive() == "tea"

    assert caplog.messages == []
