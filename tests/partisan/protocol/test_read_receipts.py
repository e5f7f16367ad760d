# SPDX-License-Identifier: Apache-2.0
"""A sender retains acknowledged messages until the peer's application has read them."""

from __future__ import annotations

import random

import pytest

from heliograph.partisan.protocol.acknowledged_messages import (
    DeliveryConfig,
    Entry,
    OutgoingStream,
    _UnreadBatch,
    _UnreadMessages,
)
from heliograph.partisan.protocol.heliograph_marks import new_identity
from heliograph.partisan.protocol.streams_by_peer import Delivery
from heliograph.partisan.wire import Atom

PEER, CHANNEL = Atom("n2@127.0.0.1"), Atom("undefined")
STREAM = 1 << 48  # the distance between the message numbers of two streams


def send_five_messages() -> tuple[Delivery[int], OutgoingStream[int]]:
    """Send five messages to a peer that reports what it has read."""
    delivery: Delivery[int] = Delivery(new_identity(random.Random(1).randbytes))
    delivery.update_incarnation(PEER, 7)
    stream = delivery.outgoing(PEER, CHANNEL, 0)
    delivery.on_read_receipt(PEER, stream.base)  # the first receipt only announces later ones
    for number in range(5):
        stream.offer(number, 10, 0)
    return delivery, stream


def test_unread_messages_are_resent_to_the_next_incarnation() -> None:
    delivery, stream = send_five_messages()
    delivery.on_acknowledgment(stream.base + 4, 1)
    delivery.on_read_receipt(PEER, stream.base + 2)

    assert len(stream) == 1
    assert delivery.update_incarnation(PEER, 8)

    assert [payload for _, payload in stream.unacknowledged()] == [2, 3, 4]
    assert (stream.bytes, stream.accepted, stream.recovered) == (30, 5, 2)
    assert stream.unread is None  # the new incarnation has sent no receipt yet


def test_acknowledged_messages_are_not_retained_without_read_receipts() -> None:
    delivery: Delivery[int] = Delivery(new_identity(random.Random(1).randbytes))
    stream = delivery.outgoing(PEER, CHANNEL, 0)
    delivery.on_read_receipt(PEER, stream.base)  # ignored, because Erlang nodes send no receipts

    assert stream.unread is None
    delivery.update_incarnation(PEER, 7)
    stream.offer(1, 10, 0)
    delivery.on_acknowledgment(stream.base + 1, 1)
    delivery.update_incarnation(PEER, 8)
    assert not len(stream)


def make_batch(last_number, payloads, size=1):
    entries = [Entry(0, payload, size, sent_at=0) for payload in payloads]
    return _UnreadBatch(last_number, entries, size * len(entries))


def take_payloads(unread):
    return [entry.payload for batch in unread.take() for entry in batch.entries]


def test_read_receipt_only_covers_its_own_stream() -> None:
    unread = _UnreadMessages(10, 100)
    unread.add(make_batch(STREAM + 3, ["a", "b", "c"]))
    unread.add(make_batch(2 * STREAM + 2, ["d", "e"]))

    unread.discard_through(2 * STREAM + 1)
    unread.discard_through(STREAM)
    assert len(unread) == 4
    unread.discard_through(STREAM + 5)

    assert take_payloads(unread) == ["e"]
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


@pytest.mark.parametrize(("max_count", "max_bytes"), [(4, 100), (100, 40)])
def test_unread_buffer_only_evicts_the_excess_of_a_batch(max_count, max_bytes):
    unread = _UnreadMessages(max_count, max_bytes)

    unread.add(make_batch(STREAM + 3, "abc", size=10))
    unread.add(make_batch(STREAM + 5, "de", size=10))

    assert [entry.payload for entry in unread] == list("bcde")
    assert [batch.size for batch in unread.take()] == [20, 20]
