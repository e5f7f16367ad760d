# SPDX-License-Identifier: Apache-2.0
"""A blocking `send` doesn't wait for the node's thread, and still keeps its guarantees."""

from __future__ import annotations

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

import pytest

from heliograph.partisan import (
    DeliveryConfig,
    EncodeError,
    Limits,
    NodeClosedError,
    NotConnectedError,
    UnknownNodeError,
)
from heliograph.partisan._services.outbox import Outbox
from tests.support.cluster import NO_PINGS, make_node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

PATIENT = Limits(handshake=WAIT_TIMEOUT_S, shutdown_timeout=WAIT_TIMEOUT_S)
LARGE_MESSAGE = bytes(40_000_000)  # more than the kernel buffers


@pytest.fixture
def receiver():
    with make_node("receiver", protocol=NO_PINGS) as node:
        yield node


@pytest.fixture
def inbox(receiver):
    return receiver.register("sink", capacity=1_000_000)


@contextmanager
def connected_sender(receiver, **options):
    """Yield a blocking node that has used its stream to the receiver, which creates it."""
    with make_node("sender", **{"protocol": NO_PINGS, **options}) as node:
        node.sync_join(receiver.name, receiver.listen_addrs, timeout=WAIT_TIMEOUT_S)
        greetings = receiver.register("greetings")
        node.send(receiver.name, "greetings", "hello", ack=True)
        greetings.receive(timeout=WAIT_TIMEOUT_S)
        assert node.flush() == 0
        yield node


@contextmanager
def busy_event_loop(node):
    """Keep a node's thread busy during the block."""
    is_busy = threading.Event()
    may_continue = threading.Event()

    def block():
        is_busy.set()
        assert may_continue.wait(WAIT_TIMEOUT_S)

    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(node.run, block)
        assert is_busy.wait(WAIT_TIMEOUT_S)
        try:
            yield
        finally:
            may_continue.set()
        blocked.result()


def receive(inbox, count):
    return [inbox.receive(timeout=WAIT_TIMEOUT_S) for _ in range(count)]


@pytest.mark.parametrize("ack", [False, True])
def test_send_returns_while_the_event_loop_is_busy(receiver, inbox, ack):
    with connected_sender(receiver) as sender:
        with busy_event_loop(sender):
            message = ["original"]
            sender.send(receiver.name, "sink", message, ack=ack, timeout=1)
            message[0] = "changed"
            assert sender.try_send(receiver.name, "sink", message, ack=ack)

        assert receive(inbox, 2) == [["original"], ["changed"]]


@pytest.mark.medium
def test_broadcast_returns_while_the_event_loop_is_busy_and_survives_an_exit(receiver):
    news = receiver.subscribe("news")
    with connected_sender(receiver) as sender:
        with busy_event_loop(sender):
            message = ["original"]
            sender.broadcast("news", message)
            message[0] = "changed"
            with pytest.raises(EncodeError):
                sender.broadcast("news", object())
        for number in range(600):
            sender.broadcast("news", number)

    assert receive(news, 601) == [["original"], *range(600)]


@pytest.mark.medium
def test_burst_of_broadcasts_is_not_postponed_past_a_flush(receiver):
    news = receiver.subscribe("news")
    with connected_sender(receiver, limits=PATIENT) as sender:
        for number in range(1_000):
            sender.broadcast("news", (number, bytes(1_000)))
        sender.flush()

        # A broadcast that finds the send buffer full is only announced, and arrives out of order.
        assert [number for number, _ in receive(news, 1_000)] == list(range(1_000))


def count_buffered_bytes(node):
    links = node.node._driver.connections.links.values()
    return node.run(lambda: sum(link.count_pending_bytes() for link in links))


@pytest.mark.medium
def test_flush_waits_until_a_large_message_is_sent(receiver, inbox):
    with connected_sender(receiver, limits=PATIENT) as sender:
        sender.send(receiver.name, "sink", LARGE_MESSAGE)

        assert sender.flush() == 0

        assert count_buffered_bytes(sender) == 0
        assert receive(inbox, 1) == [LARGE_MESSAGE]


@pytest.mark.medium
def test_flush_does_not_wait_for_a_receiver_that_has_stopped_reading(receiver, inbox):
    with connected_sender(receiver, limits=replace(PATIENT, shutdown_timeout=1)) as sender:
        with busy_event_loop(receiver):
            sender.send(receiver.name, "sink", LARGE_MESSAGE)

            assert sender.flush(timeout=2 * WAIT_TIMEOUT_S) == 0

            assert count_buffered_bytes(sender) > 0
        assert receive(inbox, 1) == [LARGE_MESSAGE]


@pytest.mark.medium
@pytest.mark.parametrize("ack", [False, True])
def test_invalid_message_raises_in_the_caller(receiver, inbox, ack):
    with connected_sender(receiver, limits=replace(PATIENT, frame=10_000)) as sender:
        for message in (object(), bytes(9_990), ("$partisan_padded", 1, 2)):
            with pytest.raises(EncodeError):
                sender.send(receiver.name, "sink", message, ack=ack)
        with pytest.raises(TypeError, match="partition_key"):
            sender.send(receiver.name, "sink", 1, ack=ack, partition_key="7")
        with pytest.raises(UnknownNodeError):
            sender.send("nobody@127.0.0.1", "sink", 1, ack=ack)

        sender.send(receiver.name, "sink", "valid", ack=ack)

        assert receive(inbox, 1) == ["valid"]


@pytest.mark.medium
@pytest.mark.parametrize("ack", [False, True])
def test_outbox_counts_toward_the_send_buffer(receiver, inbox, ack):
    options = {
        "limits": replace(PATIENT, send_buffer=30_000),
        "protocol": replace(NO_PINGS, delivery=DeliveryConfig(window_messages=3)),
    }
    with connected_sender(receiver, **options) as sender, ThreadPoolExecutor() as pool:
        with busy_event_loop(sender):
            for _ in range(3):
                sender.send(receiver.name, "sink", bytes(10_000), ack=ack)
            fourth = pool.submit(sender.send, receiver.name, "sink", b"last", ack=ack)
            wait_until(lambda: len(sender._pending_calls) == 2)

        fourth.result(WAIT_TIMEOUT_S)
        assert receive(inbox, 4)[-1] == b"last"


@pytest.mark.medium
def test_messages_keep_their_order_with_those_that_use_the_event_loop(receiver, inbox):
    with connected_sender(receiver) as sender:
        for number in range(300):
            sender.send(receiver.name, "sink", number, transitive=number % 7 == 0)

        assert receive(inbox, 300) == list(range(300))


@pytest.mark.medium
def test_flush_covers_the_messages_in_the_outbox(receiver):
    with connected_sender(receiver, limits=replace(PATIENT, shutdown_timeout=0.1)) as sender:
        for number in range(100):
            sender.send(receiver.name, "unregistered", number, ack=True)

        assert sender.flush(timeout=0.01) == 100


@pytest.mark.thorough
@pytest.mark.parametrize("ending", ["leave", "exit"])
def test_every_accepted_message_arrives_if_senders_race_the_shutdown(receiver, inbox, ending):
    accepted = []

    def send_until_rejected(thread_number):
        for number in range(100_000):
            try:
                sender.send(receiver.name, "sink", (thread_number, number))
            except NodeClosedError, NotConnectedError, UnknownNodeError:
                return
            accepted.append((thread_number, number))

    with ThreadPoolExecutor() as pool, connected_sender(receiver) as sender:
        threads = [pool.submit(send_until_rejected, number) for number in range(3)]
        wait_until(lambda: len(accepted) > 1_000)
        if ending == "leave":
            sender.leave()

    for thread in threads:
        thread.result()
    assert sorted(receive(inbox, len(accepted))) == sorted(accepted)


@pytest.mark.medium
def test_messages_whose_link_fails_in_the_meantime_count_as_dropped(receiver, telemetry_events):
    with connected_sender(receiver) as sender:

        def send_and_fail():
            thread = threading.Thread(target=sender.send, args=(receiver.name, "sink", 1))
            thread.start()
            thread.join()
            for link in list(sender.node._driver.connections.links.values()):
                link.abort("failure")

        sender.run(send_and_fail)

        dropped = telemetry_events.wait_for("partisan.message.dropped", timeout=WAIT_TIMEOUT_S)
    assert dropped.metadata["reason"] == "disconnected"
    assert dropped.measurements["count"] == 1


def test_write_for_a_batch_that_was_already_drained_is_retracted():
    outbox = Outbox()
    scheduled = []
    written = []
    batch = outbox.batch
    outbox.close()

    assert not outbox.put(batch, lambda: written.append(1), 1, scheduled.append)

    outbox.drain()
    assert written == scheduled == []


@pytest.mark.medium
@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="needs POSIX signals")
def test_interrupted_call_is_canceled_and_a_signal_handler_can_use_the_node(receiver, inbox):
    is_canceled = threading.Event()

    def interrupt(*_):
        signal.signal(signal.SIGUSR1, lambda *_: None)
        sender.send(receiver.name, "sink", "stopping", ack=True)
        assert sender.flush() == 0
        raise KeyboardInterrupt

    async def wait_for_cancellation():
        try:
            while True:  # a signal just before the main thread blocks doesn't wake it
                signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
                await asyncio.sleep(0.1)
        finally:
            is_canceled.set()

    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with connected_sender(receiver) as sender:
            with pytest.raises(KeyboardInterrupt):
                sender.run(wait_for_cancellation)

            assert is_canceled.wait(WAIT_TIMEOUT_S)
            assert receive(inbox, 1) == ["stopping"]
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_blocking_call_from_the_event_loop_raises_instead_of_deadlocking(receiver):
    with pytest.raises(RuntimeError, match="event loop"):
        receiver.run(receiver.members)
