# SPDX-License-Identifier: Apache-2.0
"""The order that a sender asks for holds after a join, in a burst and after a rejoin."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from heliograph.partisan import CausalConfig, Channel
from heliograph.partisan._transport import routes
from heliograph.partisan.faults import Fault, Faults
from tests.partisan.node.support import receive_exactly
from tests.support.cluster import NO_PINGS, Cluster, cluster
from tests.support.virtual_time import virtual_time


def drop_messages(sender, receiver, **period):
    between = ([f"{sender}@127.0.0.1"], [f"{receiver}@127.0.0.1"])
    return Faults([Fault("drop", share=1, frames="messages", between=between, **period)])


@pytest.mark.parametrize(("parallelism", "key"), [(4, 7), (1, None)])
@virtual_time
async def test_ordered_message_waits_for_the_connections_of_its_channel(parallelism, key):
    async with Cluster(channels=[Channel("data", parallelism)]) as nodes:
        bank = await nodes.start("bank")
        ledger = bank.register("ledger")
        shop = await nodes.start("shop", join=bank)
        options = {"channel": "data", "partition_key": key}
        assert not shop.try_send(bank.name, "ledger", "too early", **options)

        await shop.send(bank.name, "ledger", "first", **options)

        channels = [link.channel for link in shop.connections() if link.side == "client"]
        assert channels.count("data") == parallelism
        assert await ledger.receive() == "first"


@pytest.mark.slow
@virtual_time
async def test_causal_burst_waits_at_its_sender_for_a_late_predecessor(telemetry_events):
    options = {
        "causal_labels": ["rows"],
        "faults": drop_messages("planner", "store", end=10),
        "protocol": replace(NO_PINGS, causal=CausalConfig(max_pending=1_024)),
    }
    async with cluster("planner", "loader", "store", **options) as (planner, loader, store):
        orders = loader.register("log")
        log = store.register("log")
        for peer in (store, loader):
            await planner.send(peer.name, "log", "create", causal="rows", ack=True)
        await orders.receive()

        for row in range(1_500):
            await loader.send(store.name, "log", row, causal="rows", ack=True)

        assert await receive_exactly(log, 1_501) == ["create", *range(1_500)]
    telemetry_events.assert_none("partisan.message.forced")


@pytest.mark.medium
@pytest.mark.parametrize("is_relayed", [False, True])
@virtual_time
async def test_causal_order_holds_after_a_rejoin(is_relayed):
    options = {"causal_labels": ["rows"], "faults": drop_messages("planner", "store", end=10)}
    async with cluster(
        "planner", "loader", "store", "clerk", protocol=NO_PINGS, **options
    ) as nodes:
        planner, loader, store, clerk = nodes
        orders = loader.register("log")
        notes = clerk.register("log")
        log = store.register("log")
        for peer in (store, loader):
            await planner.send(peer.name, "log", "create", causal="rows", ack=True)
        await orders.receive()
        await loader.send(store.name, "log", "insert", causal="rows", ack=True)
        await loader.leave()
        await loader.sync_join(store.name, store.listen_addrs)
        await asyncio.sleep(1)

        if is_relayed:
            await loader.send(clerk.name, "log", "inserted", causal="rows", ack=True)
            await notes.receive()
        sender = clerk if is_relayed else loader
        await sender.send(store.name, "log", "update", causal="rows", ack=True)

        assert await receive_exactly(log, 3) == ["create", "insert", "update"]


@pytest.mark.medium
@virtual_time
async def test_monotonic_channel_is_full_once_it_has_too_many_destinations(monkeypatch):
    monkeypatch.setattr(routes, "_MAX_MONOTONIC_DESTINATIONS", 3)
    async with cluster("a", "b", channels=[Channel("state", monotonic=True)]) as (a, b):
        value = bytes(a.limits.send_buffer)

        queued = [a.try_send(b.name, f"inbox-{n}", value, channel="state") for n in range(4)]

        assert queued == [True, True, True, False]
