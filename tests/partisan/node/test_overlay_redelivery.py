# SPDX-License-Identifier: Apache-2.0
"""Acknowledged messages are retained for an overlay neighbor that is down, and then resent."""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import ClientServer, HyParView, ProtocolConfig, Static, UnknownNodeError
from tests.partisan.node.support import receive_exactly
from tests.support.cluster import Cluster, wait_until_connected
from tests.support.virtual_time import virtual_time

PROTOCOL = ProtocolConfig()
RETAIN_S = PROTOCOL.retain / 1e9


class Workers(Cluster):
    """Registers the inbox `jobs` before a node starts, so that no message is refused."""

    def create_node(self, name, **options):
        node = super().create_node(name, protocol=PROTOCOL, **options)
        self.latest_inbox = node.register("jobs")
        return node

    async def start_pair(self, sender_manager, receiver_manager):
        receiver = await self.start("receiver", manager=receiver_manager)
        sender = await self.start("sender", manager=sender_manager, join=receiver)
        await wait_until_connected(self)
        return sender, receiver


@virtual_time
async def test_unread_messages_are_redelivered_to_a_restarted_neighbor():
    async with Workers() as nodes:
        sender, receiver = await nodes.start_pair(HyParView(), HyParView())
        for number in range(5):
            await sender.send(receiver.name, "jobs", number, ack=True)
        assert await sender.flush() == 0

        await nodes.crash(receiver)
        await anyio.sleep(3)
        await nodes.restart(receiver, join=sender)

        with anyio.fail_after(1):
            assert await receive_exactly(nodes.latest_inbox, 5) == list(range(5))


@pytest.mark.medium
@virtual_time
async def test_neighbor_with_unread_messages_is_forgotten_if_it_stays_down():
    async with Workers() as nodes:
        sender, receiver = await nodes.start_pair(HyParView(), HyParView())
        await sender.send(receiver.name, "jobs", 1, ack=True)
        assert await sender.flush() == 0

        await nodes.crash(receiver)
        await anyio.sleep(RETAIN_S + 5)

        with pytest.raises(UnknownNodeError):
            await sender.send(receiver.name, "jobs", 2, ack=True)


@pytest.mark.medium
@virtual_time
async def test_backlog_is_resent_promptly_if_the_sender_reconnects_first():
    count = 2 * PROTOCOL.delivery.retransmit_burst
    async with Workers() as nodes:
        sender, receiver = await nodes.start_pair(HyParView(), HyParView())
        await nodes.crash(receiver)
        for number in range(count):
            await sender.send(receiver.name, "jobs", number, ack=True)
        await anyio.sleep(3)

        receiver = await nodes.restart(receiver)
        await sender.join(receiver.name, *receiver.listen_addrs)

        with anyio.fail_after(0.5):
            assert await receive_exactly(nodes.latest_inbox, count) == list(range(count))


@pytest.mark.medium
@virtual_time
async def test_client_keeps_buffering_after_its_oldest_messages_have_expired():
    async with Workers() as nodes:
        client, server = await nodes.start_pair(ClientServer("client"), ClientServer("server"))
        await anyio.sleep(3)  # so that the expiry falls between two attempts to reconnect
        await nodes.crash(server)
        await client.send(server.name, "jobs", "expired", ack=True)
        await anyio.sleep(RETAIN_S + 3)

        await client.send(server.name, "jobs", "recent", ack=True)
        await nodes.restart(server)

        assert await nodes.latest_inbox.receive(timeout=30) == "recent"


@pytest.mark.medium
@virtual_time
async def test_messages_do_not_expire_at_the_deadline_of_an_earlier_outage():
    async with Workers() as nodes:
        client, server = await nodes.start_pair(ClientServer("client"), ClientServer("server"))
        await anyio.sleep(3)  # so that the expiry falls between two attempts to reconnect
        await nodes.crash(server)
        first_deadline = anyio.current_time() + RETAIN_S
        await client.send(server.name, "jobs", "first", ack=True)
        await anyio.sleep(3)
        server = await nodes.restart(server)
        assert await nodes.latest_inbox.receive(timeout=30) == "first"

        await anyio.sleep_until(first_deadline - 2)
        await nodes.crash(server)
        await anyio.sleep(1)
        await client.send(server.name, "jobs", "second", ack=True)
        await anyio.sleep(3)
        await nodes.restart(server)

        assert await nodes.latest_inbox.receive(timeout=30) == "second"


@pytest.mark.medium
@pytest.mark.parametrize("moves", [True, False])
@virtual_time
async def test_join_adds_an_address_to_a_static_peer_that_is_still_connected(moves):
    new_address = "127.0.0.1:5999"
    async with Workers(manager=Static([])) as nodes:
        receiver = await nodes.start("receiver")
        sender = await nodes.start("sender", join=receiver)

        await sender.join(receiver.name, new_address)
        await nodes.restart(receiver, crash=True, **({"listen": new_address} if moves else {}))
        await sender.send(receiver.name, "jobs", 1, ack=True)

        assert await nodes.latest_inbox.receive(timeout=30) == 1
