# SPDX-License-Identifier: Apache-2.0
"""Where an exiting node stopped reading, and the limits on what its neighbors remember."""

from __future__ import annotations

import pytest

from heliograph.partisan._protocol import read_positions
from heliograph.partisan._protocol.broadcast_ids import (
    DEFAULT_POSITION,
    POSITION,
    READ_RANGE,
    Stamp,
    parse_position,
)
from heliograph.partisan._protocol.read_positions import PeerPositions, ReadPositions
from heliograph.partisan.wire import Atom
from tests.partisan.protocol.support import N1, N2, N3, SECOND_NS

CHAT = Atom("chat")
NEWS = Atom("news")
DEFAULT = Stamp(DEFAULT_POSITION, b"reader", began=100, sequence=1, sent=0, previous=0)


def position(sequence, sender=b"sender"):
    return Stamp(POSITION, sender, began=1, sequence=sequence, sent=0, previous=0)


def read_range(first, last):
    return position(first)._replace(kind=READ_RANGE, previous=last)


def test_messages_in_a_range_have_been_seen():
    positions = ReadPositions()
    for stamp in (position(2), read_range(3, 4), read_range(7, 7), DEFAULT):
        positions.advance(CHAT, parse_position(stamp.pack()))

    seen = [number for number in range(1, 9) if positions.has_seen(CHAT, position(number))]
    assert seen == [1, 3, 4, 7]
    assert not positions.has_seen(NEWS, position(3))
    assert not positions.has_seen(CHAT, position(3, sender=b"others"))


def test_repeated_ranges_and_those_beyond_the_limit_are_ignored(monkeypatch):
    monkeypatch.setattr(read_positions, "_MAX_READ_RANGES", 2)
    positions = ReadPositions()
    for first in (3, 3, 5, 7):
        positions.add(CHAT, read_range(first, first))

    assert list(positions) == [(CHAT, read_range(3, 3)), (CHAT, read_range(5, 5))]


def test_only_ranges_beyond_the_new_position_are_inherited():
    previous = ReadPositions()
    previous.add(CHAT, read_range(3, 4))
    previous.add(CHAT, read_range(7, 8))
    positions = ReadPositions()
    positions.add(CHAT, position(6))
    positions.add(CHAT, DEFAULT)

    positions.inherit(previous)

    assert [stamp for _, stamp in positions] == [read_range(7, 8), position(6), DEFAULT]


def test_position_before_the_first_message_is_invalid():
    assert parse_position(position(1).pack()) == position(1)
    assert parse_position(position(0).pack()) is None


def test_earliest_position_in_a_stream_applies():
    positions = ReadPositions()
    for sequence in (5, 3, 4):
        positions.add(CHAT, position(sequence))

    assert list(positions) == [(CHAT, position(3))]


@pytest.mark.parametrize("stamp", [position(3), DEFAULT], ids=["position", "default"])
def test_ids_beyond_the_limit_are_ignored(monkeypatch, stamp):
    monkeypatch.setattr(read_positions, "_MAX_POSITIONS", 1)
    positions = ReadPositions()
    positions.add(CHAT, stamp)
    positions.add(NEWS, stamp)

    assert list(positions) == [(CHAT, stamp)]


@pytest.mark.parametrize(
    ("exited_at", "first_unread"),
    [(SECOND_NS - 1, 7), (SECOND_NS, None)],
    ids=["while resuming", "after resuming"],
)
def test_replacement_passes_on_unused_positions_only_while_resuming(exited_at, first_unread):
    peers = PeerPositions(max_peers=2, resume_ns=SECOND_NS)
    unused = position(7, sender=b"second")
    for stamp in (position(3), unused, DEFAULT):
        peers.add(N1, CHAT, stamp, now=0)
    peers.resume(N1, now=0)
    for stamp in (position(5), DEFAULT):
        peers.add(N1, CHAT, stamp, now=exited_at)

    positions = peers.resume(N1, now=exited_at)

    assert positions.first_unread(CHAT, position(1)) == 5
    assert positions.first_unread(CHAT, unused) == first_unread


def test_oldest_exited_neighbor_is_evicted():
    peers = PeerPositions(max_peers=2, resume_ns=SECOND_NS)
    for peer in (N1, N2, N3):
        peers.add(peer, CHAT, DEFAULT, now=0)

    assert [peer for peer in (N1, N2, N3) if peers.resume(peer, now=0)] == [N2, N3]


def test_oldest_resuming_neighbor_is_evicted():
    peers = PeerPositions(max_peers=2, resume_ns=SECOND_NS)
    for peer in (N1, N2, N3):
        peers.add(peer, CHAT, DEFAULT, now=0)
        peers.resume(peer, now=0)

    assert peers.resuming_peers(now=0) == [N2, N3]


def test_latest_of_the_returned_positions_applies():
    positions = ReadPositions()
    newer_default = DEFAULT._replace(incarnation=b"second", began=200)
    for stamp in (position(3), DEFAULT, position(5), newer_default, position(4), DEFAULT):
        positions.advance(CHAT, stamp)

    assert list(positions) == [(CHAT, position(5)), (CHAT, newer_default)]


def test_default_with_a_count_of_zero_resumes_one_subscription():
    positions = ReadPositions()
    positions.add(CHAT, DEFAULT)

    assert positions.count_subscriptions(CHAT) == 1
    assert positions.count_subscriptions(NEWS) == 0
