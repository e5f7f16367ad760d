# SPDX-License-Identifier: Apache-2.0
"""A ledger accounts for each acknowledged message, whichever stream carries it."""

from __future__ import annotations

import pytest

from heliograph.partisan._protocol import streams_by_peer
from heliograph.partisan._protocol.acknowledged_messages import DeliveryConfig
from heliograph.partisan._protocol.streams_by_peer import Delivery
from heliograph.partisan.wire._messages import UNDEFINED
from tests.partisan.protocol.support import N2, N3, SECOND_NS, make_identity


def send(*names, size=10, **config):
    """Send `(name, position)` for each name to a peer that sends read receipts."""
    delivery = Delivery(make_identity(), DeliveryConfig(**config))
    delivery.update_incarnation(N2, 7)
    stream = delivery.outgoing(N2, UNDEFINED, 0)
    delivery.on_read_receipt(N2, stream.base)
    for position, name in enumerate(names):
        stream.offer((name, position), size, 0)
    return delivery, stream


def test_refused_messages_stay_in_the_ledger():
    delivery, shared = send("jobs", "others", "jobs")
    serial = delivery.next_serial()
    shared.offer(("jobs", 3), 10, 0)
    (ledger,) = delivery.ledgers()

    (_, per_name), _ = delivery.apply_refusal(shared.base + 1, 0)

    assert (ledger.in_flight, ledger.unsent) == ((1, 10), (3, 30))
    assert ledger.count_unacknowledged_before(serial) == 3
    delivery.on_acknowledgment(shared.base + 1, 0)
    assert not ledger.is_acknowledged_before(serial)
    delivery.on_acknowledgment(per_name.base + 2, 0)
    assert ledger.is_acknowledged_before(serial)
    assert ledger.unacknowledged_count == 1


def test_retransmission_leaves_the_unsent_messages_of_a_full_inbox_alone():
    delivery, shared = send(*["jobs"] * 300, size=30_000)
    (_, per_name), _ = delivery.apply_refusal(shared.base + 1, 0)
    delivery.on_acknowledgment(per_name.base + 1, 0)
    batch = delivery.advance_per_name_stream(per_name, 0)

    assert delivery.ledgers()[0].due_retransmissions(SECOND_NS) == [(per_name, batch)]


def test_per_name_stream_replaces_each_acknowledged_message_in_flight():
    delivery, shared = send(*["jobs"] * 10, size=100_000)
    (_, per_name), _ = delivery.apply_refusal(shared.base + 1, 0)
    batches = [per_name.resend(0)]

    for sequence in (1, 2, 4):
        delivery.on_acknowledgment(per_name.base + sequence, 0)
        batches.append(delivery.advance_per_name_stream(per_name, 0))

    assert [len(batch) for batch in batches] == [1, 3, 1, 2]
    assert per_name.retransmitted == 0


@pytest.mark.parametrize(("is_down", "positions"), [(True, [1, 3]), (False, [3])])
def test_unread_messages_are_only_dropped_if_the_peer_is_down(is_down, positions):
    delivery, stream = send("jobs", "jobs", None, "jobs")  # a reply has no name
    delivery.on_acknowledgment(stream.base + 3, 0)
    delivery.on_read_receipt(N2, stream.base + 1)

    dropped = delivery.forget(N2, is_down=is_down)

    assert dropped == {UNDEFINED: [("jobs", position) for position in positions]}


def test_read_receipt_may_precede_a_withheld_acknowledgment():
    delivery, stream = send("jobs", "jobs", "jobs")

    delivery.on_read_receipt(N2, stream.base + 2)
    delivery.on_acknowledgment(stream.base + 3, 0)

    assert delivery.forget(N2, is_down=True) == {UNDEFINED: [("jobs", 2)]}


def test_totals_are_kept_for_the_most_recent_former_peers(monkeypatch):
    monkeypatch.setattr(streams_by_peer, "_MAX_CLEARED_LEDGERS", 1)
    delivery = Delivery(make_identity())
    for peer in (N2, N3):
        delivery.on_acknowledgment(delivery.outgoing(peer, UNDEFINED, 0).offer("a", 10, 0), 0)
        delivery.forget(peer)
    assert delivery.ledgers() == []

    for peer in (N2, N3):
        delivery.outgoing(peer, UNDEFINED, 0)

    assert [ledger.totals.delivered_bytes for ledger in delivery.ledgers()] == [0, 10]
