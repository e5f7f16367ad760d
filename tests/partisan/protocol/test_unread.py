# SPDX-License-Identifier: Apache-2.0
"""What a peer has acknowledged is kept until its program has read it."""

from __future__ import annotations

import random

from heliograph.partisan.protocol import Delivery, DeliveryConfig, OutgoingStream, new_identity
from heliograph.partisan.protocol.acknowledged_messages import _UnreadBatch, _UnreadMessages
from heliograph.partisan.wire import Atom

PEER, CHANNEL = Atom("n2@127.0.0.1"), Atom("undefined")
STREAM = 1 << 48  # two numbers of this distance are of different streams


def start() -> tuple[Delivery[int], OutgoingStream[int]]:
    """Return delivery to a peer that has received five messages."""
    delivery: Delivery[int] = Delivery(new_identity(random.Random(1).randbytes))
    delivery.met(PEER, 7)
    stream = delivery.outgoing(PEER, CHANNEL, 0)
    delivery.read(PEER, stream.base)  # the first report announces others
    for each in range(5):
        stream.offer(each, 10, 0)
    return delivery, stream


def test_unread_messages_are_resent_to_the_next_incarnation() -> None:
    delivery, stream = start()
    delivery.acknowledged(stream.base + 4, 1)
    delivery.read(PEER, stream.base + 2)

    assert len(stream) == 1
    assert delivery.met(PEER, 8)

    assert [payload for _, payload in stream.unacknowledged()] == [2, 3, 4]
    assert (stream.bytes, stream.accepted, stream.recovered) == (30, 5, 2)
    assert stream.unread is None  # the new run has not reported yet


def test_a_peer_that_reports_nothing_gets_nothing_again() -> None:
    delivery: Delivery[int] = Delivery(new_identity(random.Random(1).randbytes))
    stream = delivery.outgoing(PEER, CHANNEL, 0)
    delivery.read(PEER, stream.base)  # no node that acknowledges one by one says so

    assert stream.unread is None
    delivery.met(PEER, 7)
    stream.offer(1, 10, 0)
    delivery.acknowledged(stream.base + 1, 1)
    delivery.met(PEER, 8)
    assert not len(stream)


def make_batch(last_number, payloads, size=1):
    return _UnreadBatch(last_number, payloads, [size] * len(payloads), position=0)


def take_payloads(unread):
    return [payload for batch in unread.take() for payload in batch.payloads]


def test_read_receipt_only_covers_its_own_stream() -> None:
    unread = _UnreadMessages(10, 100)
    unread.add(make_batch(STREAM + 3, ["a", "b", "c"]))
    unread.add(make_batch(2 * STREAM + 2, ["d", "e"]))

    unread.read(2 * STREAM + 1)
    unread.read(STREAM)
    assert len(unread) == 4
    unread.read(STREAM + 5)

    assert unread.take() == [make_batch(2 * STREAM + 2, ["e"])]
    assert unread.take() == []


def test_unread_buffer_retains_the_newest_messages() -> None:
    unread = _UnreadMessages(3, 100)
    for number in range(5):
        unread.add(make_batch(STREAM + number, [number], size=10))
    assert take_payloads(unread) == [2, 3, 4]
    unread.add(make_batch(STREAM + 6, [6], size=90))
    unread.add(make_batch(STREAM + 7, [7], size=20))
    assert take_payloads(unread) == [7]
    assert DeliveryConfig().window_messages > 10_000  # an inbox's capacity
