# SPDX-License-Identifier: Apache-2.0
"""Every operation works in both directions after every kind of restart.

Each test runs an operation between a server and a client, restarts one of them, and runs the
operation again, so that any state that belongs to the previous incarnation would get in the way.
"""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import Channel
from heliograph.partisan._managers import (
    ClientServer,
    FullMesh,
    HyParView,
    ScampV1,
    ScampV2,
    Static,
)
from tests.support.cluster import NO_PINGS, Cluster
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

TIMEOUT_S = 3
"""Far below the time after which a causal message is delivered without its dependencies."""

RESTARTS = {
    "same address": {},
    "new address": {"new_address": True},
    "renamed": {"name": "successor"},
    "other channels": {"channels": [Channel("bulk")]},
}

OVERLAYS = {
    "client-server": (ClientServer("server"), ClientServer("client")),
    "hyparview": (HyParView(), HyParView()),
    "scamp-v1": (ScampV1(), ScampV1()),
    "scamp-v2": (ScampV2(), ScampV2()),
    "static": (Static([]), Static([])),
}
"""The managers of the server and the client."""


async def send(source, destination, value):
    with destination.register("jobs") as inbox:
        await source.send(destination.name, "jobs", value)
        assert await inbox.receive(timeout=TIMEOUT_S) == value


async def send_acknowledged(source, destination, value):
    with destination.register("jobs") as inbox:
        await source.send(destination.name, "jobs", value, ack=True)
        assert await inbox.receive(timeout=TIMEOUT_S) == value
        assert await source.flush(timeout=TIMEOUT_S) == 0


async def send_causal(source, destination, value):
    with destination.register("jobs") as inbox:
        for position in range(3):
            await source.send(destination.name, "jobs", (value, position), causal="jobs", ack=True)
        for position in range(3):
            assert await inbox.receive(timeout=TIMEOUT_S) == (value, position)


async def request(source, destination, value):
    async def echo(inbox):
        incoming = await inbox.receive()
        incoming.reply(incoming.message)

    with destination.register("echo") as inbox:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(echo, inbox)
            assert await source.request(destination.name, "echo", value) == value


async def call(source, destination, value):
    async def echo(argument):
        return argument

    with destination.serve("test", "echo", echo):
        assert await source.call(destination.name, "test", "echo", [value]) == value


async def monitor(source, destination, _value):
    with destination.register("worker"):
        process = source.monitor(destination.name, "worker")
        await async_wait_until(lambda: process.reference is not None)
    with anyio.fail_after(TIMEOUT_S):
        assert await process.down() == "normal"


async def broadcast(source, destination, value):
    with destination.subscribe("news", replay=False) as inbox:
        await source.broadcast("news", value)
        assert await inbox.receive(timeout=TIMEOUT_S) == value


OPERATIONS = [send, send_acknowledged, send_causal, request, call, monitor, broadcast]


def is_up(node, peer):
    return any(member.name == peer.name and member.state == "up" for member in node.members())


async def run_across_restart(operation, restarted, changes, *, crash, delay_s, managers):
    server_manager, client_manager = managers
    is_static = isinstance(server_manager, Static)
    async with Cluster(causal_labels=["jobs"], protocol=NO_PINGS) as nodes:
        server = await nodes.start("server", manager=server_manager)
        client = await nodes.start("client", join=server, manager=client_manager)
        if is_static:  # a static node only connects to the nodes that it lists or joins
            await server.join(client.name, client.listen_addrs[0])
        await operation(client, server, 1)
        await async_wait_until(lambda: is_up(server, client))
        await operation(server, client, 2)
        await anyio.sleep(1.5)  # until the read receipts have arrived

        stopping, survivor = (client, server) if restarted == "client" else (server, client)
        await (nodes.crash(stopping) if crash else nodes.stop(stopping))
        await async_wait_until(lambda: not is_up(survivor, stopping))
        if restarted == "client":
            client = await nodes.restart(client, **changes)
        else:
            server = await nodes.restart(server, **changes)
        await client.join(server.name, server.listen_addrs[0])
        server_knows_client = restarted == "client" and not changes.keys() & {"name", "new_address"}
        if is_static and not server_knows_client:
            await server.join(client.name, client.listen_addrs[0])
        if delay_s:
            await anyio.sleep(delay_s)

        await operation(client, server, 3)
        await operation(server, client, 4)


@pytest.mark.parametrize("delay_s", [0, 2], ids=["immediately", "later"])
@pytest.mark.parametrize("crash", [False, True], ids=["stop", "crash"])
@pytest.mark.parametrize("restart", RESTARTS)
@pytest.mark.parametrize("restarted", ["client", "server"])
@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.medium
@virtual_time
async def test_operation_works_after_a_restart_in_a_full_mesh(
    operation, restarted, restart, crash, delay_s, telemetry_events
):
    await run_across_restart(
        operation,
        restarted,
        RESTARTS[restart],
        crash=crash,
        delay_s=delay_s,
        managers=(FullMesh(), FullMesh()),
    )

    conflicts = telemetry_events.named("partisan.membership.conflict")
    assert "name" not in [event.metadata["setting"] for event in conflicts]
    telemetry_events.assert_none("partisan.message.forced")


@pytest.mark.parametrize("delay_s", [0, 2], ids=["immediately", "later"])
@pytest.mark.parametrize("restart", RESTARTS)
@pytest.mark.parametrize("restarted", ["client", "server"])
@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("overlay", OVERLAYS)
@pytest.mark.thorough
@virtual_time
async def test_operation_works_after_a_restart_in_an_overlay(
    overlay, operation, restarted, restart, delay_s
):
    if overlay.startswith("scamp") and restart == "renamed":
        delay_s += 1  # SCAMP's links are one way, and a contact doesn't link back immediately
    await run_across_restart(
        operation,
        restarted,
        RESTARTS[restart],
        crash=True,
        delay_s=delay_s,
        managers=OVERLAYS[overlay],
    )
