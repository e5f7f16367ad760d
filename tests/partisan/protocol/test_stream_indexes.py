# SPDX-License-Identifier: Apache-2.0
"""A sender reuses stream indexes once they run out, but none that a peer may remember."""

from __future__ import annotations

import pytest

from heliograph.partisan._protocol import stream_indexes
from heliograph.partisan._protocol.acknowledged_messages import DeliveryConfig, Verdict
from heliograph.partisan._protocol.stream_indexes import StreamIndexes
from heliograph.partisan._protocol.streams_by_peer import Delivery
from heliograph.partisan.wire import Atom
from tests.partisan.protocol.support import make_identity

SENDER, BUSY, QUIET = Atom("sender@host"), Atom("busy@host"), Atom("quiet@host")
DATA = Atom("data")
CONFIG = DeliveryConfig(incoming_streams=4)
INDEX_COUNT = 40


@pytest.fixture(autouse=True)
def _few_indexes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_indexes, "MAX_STREAM_INDEX", INDEX_COUNT)
    monkeypatch.setattr(stream_indexes, "_MIN_HISTORY", 1)


class Receiver:
    """A peer whose inbox is full whenever a message arrives on the shared stream."""

    def __init__(self, sender: Delivery, name: Atom, incarnation: int) -> None:
        self.sender = sender
        self.name = name
        self.incarnation = incarnation
        self.delivery = Delivery(make_identity(incarnation), CONFIG)
        sender.update_incarnation(name, incarnation)

    def send(self, message: object) -> int:
        """Deliver and acknowledge a message on the shared stream, and return its number."""
        number = self.sender.outgoing(self.name, DATA, 0).offer(("jobs", message), 1, 0)
        assert not self.delivery.incoming(SENDER, DATA, number).closed
        assert self.delivery.accept(SENDER, DATA, number, message) is Verdict.DELIVER
        self.sender.on_acknowledgment(number, 0)
        return number

    def refuse(self, count: int) -> None:
        for _ in range(count):
            number = self.send("accepted") + 1
            self.sender.outgoing(self.name, DATA, 0).offer(("jobs", "refused"), 1, 0)
            stream = self.delivery.incoming(SENDER, DATA, number)
            self.delivery.defer_eviction(stream)
            stream.refuse()
            (_, per_name), _ = self.sender.apply_refusal(number, 0)
            ((number, payload),) = per_name.resend(0)
            assert self.delivery.accept(SENDER, DATA, number, payload) is Verdict.DELIVER
            self.sender.on_acknowledgment(number, 0)
            self.sender.advance_per_name_stream(per_name, 0)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_refusals_outlast_the_indexes_without_losing_a_message(is_forgotten):
    sender = Delivery(make_identity(), CONFIG)
    busy = Receiver(sender, BUSY, 2)
    quiet = Receiver(sender, QUIET, 3)

    for round_number in range(3 * INDEX_COUNT):
        quiet.refuse(1)
        if is_forgotten and round_number % 50 == 0:
            sender.forget(QUIET)
        busy.refuse(round_number)
        sender.update_incarnation(QUIET, quiet.incarnation)


def test_unread_messages_stay_retained_while_indexes_are_reused():
    sender = Delivery(make_identity(), CONFIG)
    busy = Receiver(sender, BUSY, 2)
    busy.refuse(INDEX_COUNT // 2)
    stream = sender.outgoing(BUSY, DATA, 0)
    sender.on_read_receipt(BUSY, stream.base)
    busy.send("unread")
    busy.send("unread")

    for _ in range(3 * INDEX_COUNT):
        base = stream.base
        busy.refuse(1)
        last = stream.base + 1
        sender.on_selective_receipt(BUSY, base + 3, base + 3)
        assert busy.send("read") == last
        assert busy.send("read") == last + 1
        sender.on_read_receipt(BUSY, last + 1)

    assert [entry.payload for entry in stream.unread] == [("jobs", "unread")] * 2


@pytest.mark.parametrize("limit", ["_MAX_FORMER_PEERS", "_MAX_FORMER_INDEXES"])
def test_peers_that_come_and_go_do_not_use_up_the_indexes(monkeypatch, limit):
    monkeypatch.setattr(stream_indexes, limit, 3)
    sender = Delivery(make_identity(), CONFIG)

    for incarnation in range(2, 3 * INDEX_COUNT):
        Receiver(sender, BUSY, incarnation).refuse(2)
        sender.forget(BUSY)


def test_index_is_not_reused_while_all_are_taken():
    identity = make_identity()
    numbers = []
    indexes = StreamIndexes(4, lambda: numbers)
    numbers += [identity.stream(indexes.allocate()) for _ in range(INDEX_COUNT)]

    with pytest.raises(OverflowError, match="restart the node"):
        indexes.allocate()
