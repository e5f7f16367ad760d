# SPDX-License-Identifier: Apache-2.0
"""What a peer has acknowledged is kept until its program has read it."""

from __future__ import annotations

import random

from heliograph.partisan.protocol import Delivery, DeliveryConfig, OutgoingStream, new_identity
from heliograph.partisan.protocol.acknowledged_messages import _UnreadMessages as Unread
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


def test_reports_are_about_one_stream() -> None:
    unread: Unread[str] = Unread(10, 100)
    unread.add(STREAM + 3, ["a", "b", "c"], [1, 1, 1])
    unread.add(2 * STREAM + 2, ["d", "e"], [1, 1])

    unread.read(2 * STREAM + 1)
    unread.read(STREAM)
    assert len(unread) == 4
    unread.read(STREAM + 5)

    assert unread.take() == (["e"], [1])
    assert unread.take() == ([], [])


def test_unread_buffer_retains_the_newest_messages() -> None:
    unread: Unread[int] = Unread(3, 100)
    for each in range(5):
        unread.add(STREAM + each, [each], [10])
    assert unread.take() == ([2, 3, 4], [10, 10, 10])
    unread.add(STREAM + 6, [6], [90])
    unread.add(STREAM + 7, [7], [20])
    assert unread.take() == ([7], [20])
    assert DeliveryConfig().window_messages > 10_000  # an inbox's capacity
