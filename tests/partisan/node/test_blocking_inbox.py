# SPDX-License-Identifier: Apache-2.0
"""A blocking inbox takes messages in the caller's thread, and keeps the guarantees of an inbox."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from heliograph.partisan import Gap, InboxClosedError, Node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until


@pytest.fixture
def nodes():
    with Node("sender@127.0.0.1") as sender, Node("receiver@127.0.0.1") as receiver:
        sender.sync_join(receiver.name, *receiver.listen_addrs, timeout=WAIT_TIMEOUT_S)
        yield sender, receiver


def receive(inbox, count):
    return [inbox.receive(timeout=WAIT_TIMEOUT_S) for _ in range(count)]


def test_buffered_messages_are_received_while_the_node_thread_is_busy():
    is_busy = threading.Event()
    is_done = threading.Event()

    def block_event_loop():
        is_busy.set()
        return is_done.wait(WAIT_TIMEOUT_S)

    with Node("a@127.0.0.1") as node, ThreadPoolExecutor() as pool:
        inbox = node.register("sink")
        for number in range(3):
            node.send(node.name, "sink", number)
        blocking_call = pool.submit(node.run, block_event_loop)
        assert is_busy.wait(WAIT_TIMEOUT_S)

        assert receive(inbox, 3) == [0, 1, 2]
        is_done.set()
        assert blocking_call.result()


def test_each_receive_frees_capacity_for_exactly_one_message():
    with Node("a@127.0.0.1") as node:
        inbox = node.register("sink", capacity=3)
        assert [node.try_send(node.name, "sink", n) for n in range(4)] == [True] * 3 + [False]

        assert inbox.receive() == 0

        assert [node.try_send(node.name, "sink", n) for n in range(2)] == [True, False]


def test_unread_message_is_not_received_after_the_node_has_stopped():
    with Node("a@127.0.0.1") as node:
        inbox = node.register("sink")
        node.send(node.name, "sink", "tea")

    with pytest.raises(InboxClosedError, match="stopped"):
        inbox.receive()


@pytest.mark.medium
def test_only_unread_messages_are_redelivered_after_a_restart():
    with Node("sender@127.0.0.1") as sender:
        with Node("receiver@127.0.0.1") as receiver:
            inbox = receiver.register("sink")
            sender.sync_join(receiver.name, *receiver.listen_addrs, timeout=WAIT_TIMEOUT_S)
            for number in range(10):
                sender.send(receiver.name, "sink", number, ack=True)
            assert sender.flush(timeout=WAIT_TIMEOUT_S) == 0
            assert receive(inbox, 4) == [0, 1, 2, 3]
        wait_until(lambda: any(member.state == "down" for member in sender.members()))

        with Node("receiver@127.0.0.1") as receiver:
            inbox = receiver.register("sink")
            receiver.sync_join(sender.name, *sender.listen_addrs, timeout=WAIT_TIMEOUT_S)
            assert receive(inbox, 6) == [4, 5, 6, 7, 8, 9]


@pytest.mark.medium
@pytest.mark.parametrize("ack", [False, True])
@pytest.mark.parametrize("capacity", [1, 7])
def test_threads_that_share_a_small_inbox_receive_each_message_once(nodes, capacity, ack):
    sender, receiver = nodes
    inbox = receiver.register("sink", capacity=capacity)
    with ThreadPoolExecutor() as pool:
        consumers = [pool.submit(receive, inbox, 100) for _ in range(3)]
        for number in range(300):
            sender.send(receiver.name, "sink", number, ack=ack)
        batches = [consumer.result() for consumer in consumers]

    assert all(batch == sorted(batch) for batch in batches)
    assert sorted(number for batch in batches for number in batch) == list(range(300))


@pytest.mark.medium
def test_messages_and_gaps_add_up_while_a_subscription_overflows(nodes):
    sender, receiver = nodes
    inbox = receiver.subscribe("news", capacity=1, overflow="drop_old", gaps=True)

    async def publish():
        for number in range(500):
            await sender.node.broadcast("news", number)

    with ThreadPoolExecutor() as pool:
        publishing = pool.submit(sender.run, publish)
        total = 0
        while total < 500:
            message = inbox.receive(timeout=WAIT_TIMEOUT_S)
            total += message.count if isinstance(message, Gap) else 1
        publishing.result()

    assert total == 500
