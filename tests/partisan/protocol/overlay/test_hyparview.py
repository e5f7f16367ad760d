# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.heliograph_marks import new_epoch, new_identity
from heliograph.partisan._protocol.overlay.history import LEAVING
from heliograph.partisan._protocol.overlay.hyparview import HIGH, LOW, HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom, NodeSpec, TermMap, decode, encode
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Disconnect,
    Disconnection,
    ForwardJoin,
    Join,
    Message,
    Neighbor,
    NeighborAccepted,
    NeighborRejected,
    NeighborRejectedPlainly,
    NeighborRequest,
    Ping,
    Shuffle,
    ShuffleReply,
    parse,
)
from tests.partisan.protocol.overlay.support import (
    OverlayNetwork,
    hyparview_network,
    is_connected,
    is_symmetric,
    neighbor_changes,
    node_numbers,
    node_spec,
    receive,
    sent_messages,
    settle,
)
from tests.partisan.protocol.support import SECOND_NS

NEVER = Disconnection(1, 0)
ME = node_spec(0)


def node(
    *neighbors: int, passive: Any = (), active: int = 2, seed: int = 1, **options: Any
) -> HyParView:
    return HyParView(
        ME,
        random=random.Random(seed),
        config=HyParViewConfig(active=active, **options),
        neighbors=[node_spec(number) for number in neighbors],
        passive=[node_spec(number) for number in passive],
    )


def test_discovered_node_fills_a_free_passive_slot() -> None:
    overlay = HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(active=2, passive=2),
        neighbors=[node_spec(1), node_spec(2)],
        passive=[node_spec(3)],
    )
    overlay.handle(on.Lost(node_spec(4).name), 0)  # it failed recently and has moved

    assert [*(overlay.replacements() or ())] == [node_spec(3)]
    overlay.found(node_spec(4), 1)

    assert node_numbers(overlay.passive) == {3, 4}
    assert overlay.replacements() is None


# --- joining ---


def test_joining_node_sends_join_to_its_contact() -> None:
    (effect,) = node().handle(on.Join(node_spec(1)), 0)

    assert effect == on.Send((node_spec(1),), Join(ME, UNDEFINED, 1))


def test_join_through_the_node_itself_is_ignored() -> None:
    assert node().handle(on.Join(ME), 0) == []
    assert receive(node(), 0, Join(ME, UNDEFINED, 1)) == []


def test_contact_adds_the_joiner_and_forwards_the_join() -> None:
    contact = node(1, active=5)

    effects = receive(contact, 2, Join(node_spec(2), UNDEFINED, 1))

    assert neighbor_changes(effects) == [(node_spec(2).name, "up")]
    assert sent_messages(effects) == [
        (node_spec(2).name, "Neighbor"),
        (node_spec(1).name, "ForwardJoin"),
    ]
    assert node_numbers(contact.neighbors) == {1, 2}


def test_full_contact_moves_a_neighbor_to_the_passive_view_for_a_joiner() -> None:
    contact = node(1, 2)

    effects = receive(contact, 3, Join(node_spec(3), UNDEFINED, 1))

    victim = ({1, 2} - node_numbers(contact.neighbors)).pop()
    assert neighbor_changes(effects) == [
        (node_spec(victim).name, "evicted"),
        (node_spec(3).name, "up"),
    ]
    assert (node_spec(victim).name, "Disconnect") in sent_messages(effects)
    assert (node_spec(victim).name, "ForwardJoin") not in sent_messages(effects)
    assert node_numbers(contact.passive) == {victim}
    assert on.Hangup(node_spec(victim).name, "evicted") in effects
    assert contact.statistics.evictions == 1


def test_rejoin_updates_the_address() -> None:
    contact = node(1)
    moved = node_spec(1, port=4_000)

    effects = receive(contact, 1, Join(moved, UNDEFINED, 2))

    assert contact.neighbors[moved.name] == moved
    assert sent_messages(effects) == [(moved.name, "Neighbor")]
    assert neighbor_changes(effects) == []


def test_forward_join_adds_a_passive_peer_at_the_passive_walk_length() -> None:
    middle = node(1, 2)
    walk = middle.config.passive_walk

    effects = receive(middle, 1, ForwardJoin(node_spec(3), UNDEFINED, 1, walk, node_spec(1)))

    (forwarded,) = effects
    assert isinstance(forwarded, on.Send)
    assert forwarded == on.Send(
        (node_spec(2),), ForwardJoin(node_spec(3), UNDEFINED, 1, walk - 1, ME)
    )
    assert node_numbers(middle.passive) == {3}


@pytest.mark.parametrize(
    ("neighbors", "ttl", "joiner"),
    [
        ((1, 2), 0, 3),  # the walk ends
        ((1,), 5, 3),  # there is no other neighbor
        ((1, 3), 5, 3),  # the only other neighbor is the joiner
    ],
)
def test_last_hop_of_a_forward_join_adds_the_joiner(
    neighbors: tuple[int, ...], ttl: int, joiner: int
) -> None:
    last = node(*neighbors)

    effects = receive(last, 1, ForwardJoin(node_spec(joiner), UNDEFINED, 1, ttl, node_spec(1)))

    assert joiner in node_numbers(last.neighbors)
    expected = [] if joiner in neighbors else [(node_spec(joiner).name, "Neighbor")]
    assert [(name, kind) for name, kind in sent_messages(effects) if kind == "Neighbor"] == expected


def test_forward_join_of_the_node_itself_is_ignored() -> None:
    assert receive(node(1, 2), 1, ForwardJoin(ME, UNDEFINED, 1, 0, node_spec(1))) == []


def test_neighbor_message_adds_the_sender_to_the_active_view() -> None:
    joiner = node()

    effects = receive(joiner, 1, Neighbor(node_spec(1), UNDEFINED, NEVER, ME))

    assert neighbor_changes(effects) == [(node_spec(1).name, "up")]
    assert receive(joiner, 1, Neighbor(node_spec(1), UNDEFINED, NEVER, ME)) == []


def test_node_is_never_its_own_neighbor() -> None:
    assert receive(node(), 0, Neighbor(ME, UNDEFINED, NEVER, ME)) == []


# --- requests ---


def request(
    sender: int, priority: Atom = LOW, disconnect_id: Disconnection = NEVER
) -> NeighborRequest:
    return NeighborRequest(
        node_spec(sender), priority, UNDEFINED, disconnect_id, (node_spec(sender), node_spec(9))
    )


def test_request_is_accepted_if_a_slot_is_free() -> None:
    overlay = node(1)

    effects = receive(overlay, 2, request(2))

    assert neighbor_changes(effects) == [(node_spec(2).name, "up")]
    assert sent_messages(effects) == [(node_spec(2).name, "NeighborAccepted")]
    assert node_numbers(overlay.passive) == {9}


def test_full_node_rejects_requests_and_checks_its_neighbors_once() -> None:
    overlay = node(1, 3)

    effects = receive(overlay, 2, request(2))

    assert neighbor_changes(effects) == []
    assert sent_messages(effects) == [(node_spec(2).name, "NeighborRejected")]
    assert on.Check((node_spec(1).name, node_spec(3).name)) in effects
    assert sent_messages(receive(overlay, 4, request(4))) == [
        (node_spec(4).name, "NeighborRejected")
    ]
    assert overlay.statistics.checks == 1
    assert node_numbers(overlay.passive) == {2, 9, 4}


def test_liveness_checks_can_be_disabled() -> None:
    overlay = node(1, 3, check_interval=None)

    assert len(receive(overlay, 2, request(2))) == 1


def test_high_priority_request_evicts_a_neighbor() -> None:
    overlay = node(1, 3)

    effects = receive(overlay, 2, request(2, HIGH))

    assert 2 in node_numbers(overlay.neighbors)
    assert len(overlay.neighbors) == 2
    assert overlay.statistics.evictions == 1
    assert (node_spec(2).name, "NeighborAccepted") in sent_messages(effects)


def test_request_from_an_existing_neighbor_is_accepted_again() -> None:
    assert sent_messages(receive(node(1, 2), 2, request(2))) == [
        (node_spec(2).name, "NeighborAccepted")
    ]


def test_request_sent_before_a_disconnect_is_ignored() -> None:
    overlay = node(1, 2)
    receive(overlay, 3, Join(node_spec(3), UNDEFINED, 1))  # one of them is disconnected
    evicted = ({1, 2} - node_numbers(overlay.neighbors)).pop()

    stale = receive(overlay, evicted, request(evicted, HIGH))
    late = receive(overlay, evicted, Neighbor(node_spec(evicted), UNDEFINED, NEVER, ME))
    later = receive(overlay, evicted, NeighborAccepted(node_spec(evicted), UNDEFINED, NEVER, ()))
    reminder = on.Send((node_spec(evicted),), Disconnect(ME, Disconnection(1, 1)))
    assert stale == [reminder, on.Check(tuple(overlay.neighbors))]
    assert late == later == [reminder]
    assert overlay.statistics.stale == 3
    fresh = receive(overlay, evicted, request(evicted, HIGH, Disconnection(1, 1)))
    assert (node_spec(evicted).name, "NeighborAccepted") in sent_messages(fresh)


def test_stale_message_from_a_restored_neighbor_has_no_effect() -> None:
    overlay = node(1, 2)
    receive(overlay, 3, Join(node_spec(3), UNDEFINED, 1))
    evicted = ({1, 2} - node_numbers(overlay.neighbors)).pop()
    receive(overlay, evicted, request(evicted, HIGH, Disconnection(1, 1)))

    assert receive(overlay, evicted, Neighbor(node_spec(evicted), UNDEFINED, NEVER, ME)) == []
    assert evicted in node_numbers(overlay.neighbors)


def test_request_is_retried_after_learning_of_a_disconnect() -> None:
    overlay = node(1, 2, passive=(3,))
    overlay.handle(on.Lost(node_spec(1).name), 0)

    (retry,) = receive(overlay, 3, Disconnect(node_spec(3), Disconnection(1, 4)))

    assert isinstance(retry, on.Send)
    assert isinstance(retry.message, NeighborRequest)
    assert retry.message.disconnection == Disconnection(1, 4)
    assert receive(overlay, 3, Disconnect(node_spec(3), Disconnection(1, 4))) == []


def test_request_from_the_node_itself_is_ignored() -> None:
    assert receive(node(1), 0, request(0, HIGH)) == []


def test_lost_neighbor_is_replaced_from_the_passive_view() -> None:
    overlay = node(1, 2, passive=(3,))

    effects = overlay.handle(on.Lost(node_spec(1).name, "failure"), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "failure")]
    assert sent_messages(effects) == [(node_spec(3).name, "NeighborRequest")]
    sent = effects[-1]
    assert isinstance(sent, on.Send)
    assert isinstance(sent.message, NeighborRequest)
    assert sent.message.priority == LOW
    accepted = NeighborAccepted(node_spec(3), UNDEFINED, NEVER, (node_spec(3), node_spec(8)))
    assert neighbor_changes(receive(overlay, 3, accepted)) == [(node_spec(3).name, "up")]
    assert node_numbers(overlay.passive) == {8}
    assert overlay.statistics.accepted == 1


def test_isolated_node_requests_with_high_priority() -> None:
    effects = node(1, passive=(3,)).handle(on.Lost(node_spec(1).name), 0)

    (sent,) = [effect for effect in effects if isinstance(effect, on.Send)]
    assert isinstance(sent.message, NeighborRequest)
    assert sent.message.priority == HIGH


@pytest.mark.parametrize("without_exchange", [False, True])
def test_rejection_triggers_a_request_to_the_next_passive_peer(without_exchange: bool) -> None:
    overlay = node(1, 2, passive=(3, 4))
    (first,) = {name for name, _ in sent_messages(overlay.handle(on.Lost(node_spec(1).name), 0))}
    rejecter = node_numbers([first]).pop()
    rejection: Message = NeighborRejected(node_spec(rejecter), ())
    if without_exchange:
        rejection = NeighborRejectedPlainly(node_spec(rejecter))

    effects = receive(overlay, rejecter, rejection)

    other = ({3, 4} - {rejecter}).pop()
    assert sent_messages(effects) == [(node_spec(other).name, "NeighborRequest")]
    assert on.Hangup(node_spec(rejecter).name, "refused") in effects
    assert receive(overlay, rejecter, rejection) == []
    assert overlay.statistics.rejected == 1


def test_requests_pause_after_too_many_rejections() -> None:
    overlay = node(1, passive=range(2, 20), max_rejections=2, active=1)
    effects = overlay.handle(on.Lost(node_spec(1).name), 0)
    for _ in range(2):
        ((name, _),) = sent_messages(effects)
        effects = receive(
            overlay, node_numbers([name]).pop(), NeighborRejected(overlay.passive[Atom(name)], ())
        )

    assert sent_messages(effects) == []
    assert len(sent_messages(overlay.handle(on.Fired("promotion"), SECOND_NS))) == 1


def test_rejection_from_a_current_neighbor_keeps_the_connection_open() -> None:
    overlay = node(1, 2, passive=(3,))
    overlay.handle(on.Lost(node_spec(1).name), 0)
    receive(overlay, 3, Neighbor(node_spec(3), UNDEFINED, NEVER, ME))
    overlay.request(node_spec(3), 0)

    effects = receive(overlay, 3, NeighborRejected(node_spec(3), ()))

    assert not [effect for effect in effects if isinstance(effect, on.Hangup)]


def test_unreachable_passive_peer_is_removed_and_the_next_is_tried() -> None:
    overlay = node(1, 2, passive=(3, 4))
    (unreachable,) = node_numbers(
        name for name, _ in sent_messages(overlay.handle(on.Lost(node_spec(1).name), 0))
    )

    effects = overlay.handle(on.Lost(node_spec(unreachable).name, "refused"), 0)

    other = ({3, 4} - {unreachable}).pop()
    assert sent_messages(effects) == [(node_spec(other).name, "NeighborRequest")]
    assert node_numbers(overlay.passive) == {other}


def test_late_acceptance_is_disconnected_without_evicting_a_neighbor() -> None:
    overlay = node(1, 2, passive=(3,))
    overlay.handle(on.Lost(node_spec(1).name), 0)
    receive(overlay, 4, Join(node_spec(4), UNDEFINED, 1))

    effects = receive(overlay, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()))

    assert sent_messages(effects) == [(node_spec(3).name, "Disconnect")]
    assert node_numbers(overlay.neighbors) == {2, 4}
    assert node_numbers(overlay.passive) == {3}


def test_request_is_repeated_after_its_timeout() -> None:
    overlay = node(1, 2, passive=(3,))
    overlay.handle(on.Lost(node_spec(1).name), 0)

    early = overlay.handle(on.Fired("promotion"), SECOND_NS)
    late = overlay.handle(on.Fired("promotion"), 3 * SECOND_NS)

    assert sent_messages(early) == []
    assert sent_messages(late) == [(node_spec(3).name, "NeighborRequest")]


# --- disconnects ---


def test_disconnected_node_looks_for_a_new_neighbor() -> None:
    overlay = node(1, 2, passive=(3,))

    effects = receive(overlay, 1, Disconnect(node_spec(1), Disconnection(1, 1)))

    assert neighbor_changes(effects) == [(node_spec(1).name, "evicted")]
    assert sent_messages(effects) == [(node_spec(3).name, "NeighborRequest")]
    assert node_numbers(overlay.passive) == {1, 3}
    assert receive(overlay, 1, Disconnect(node_spec(1), Disconnection(1, 1))) == []


def test_request_echoes_the_last_disconnect_id() -> None:
    overlay = node(1)
    receive(overlay, 1, Disconnect(node_spec(1), Disconnection(1, 4)))

    (sent,) = overlay.handle(on.Fired("promotion"), 0)[1:]

    assert isinstance(sent, on.Send)
    assert isinstance(sent.message, NeighborRequest)
    assert sent.message.disconnection == Disconnection(1, 4)


def test_disconnect_ids_count_per_peer_and_continue_after_a_rejoin() -> None:
    overlay = HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(active=1),
        epoch=3,
        neighbors=[node_spec(1)],
    )
    numbers = [
        effect.message.disconnection
        for other in (2, 1, 2)
        for effect in receive(overlay, other, Join(node_spec(other), UNDEFINED, 1))
        if isinstance(effect, on.Send) and isinstance(effect.message, Disconnect)
    ]

    # A peer's IDs continue after it rejoins. Otherwise, it would discard them as duplicates.
    assert numbers == [Disconnection(3, 1), Disconnection(3, 1), Disconnection(3, 2)]


def test_disconnect_from_a_non_neighbor_adds_it_to_the_passive_view() -> None:
    overlay = node(1, 2)

    assert receive(overlay, 5, Disconnect(node_spec(5), Disconnection(1, 1))) == []
    assert node_numbers(overlay.passive) == {5}


# --- failed and departed nodes ---


def test_stale_messages_and_gossip_do_not_readmit_a_failed_neighbor() -> None:
    overlay = node(1, 2, passive=(3,))
    overlay.handle(on.Lost(node_spec(1).name), 0)
    receive(overlay, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()))
    overlay.handle(on.Lost(node_spec(3).name), 0)

    hour = 3_600 * SECOND_NS
    assert (
        receive(overlay, 2, ForwardJoin(node_spec(3), UNDEFINED, 1, 0, node_spec(2)), SECOND_NS)
        == []
    )
    receive(overlay, 2, Shuffle((node_spec(2), node_spec(3)), 0, node_spec(2)), SECOND_NS)
    assert 3 not in node_numbers(overlay.neighbors) | node_numbers(overlay.passive)
    assert overlay.statistics.denied == 2
    for late in (
        NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()),
        Neighbor(node_spec(3), UNDEFINED, NEVER, ME),
        request(3, HIGH),
    ):
        for now in (SECOND_NS, hour):
            effects = receive(overlay, 3, late, now)
            assert neighbor_changes(effects) == []
            assert (node_spec(3).name, "Disconnect") in sent_messages(effects)
    assert overlay.statistics.stale == 6
    assert 3 not in node_numbers(overlay.neighbors)


def test_late_acceptance_from_a_lost_passive_peer_is_rejected() -> None:
    overlay = node(1, 2, passive=(3,))
    overlay.handle(on.Lost(node_spec(1).name), 0)
    overlay.handle(on.Lost(node_spec(3).name, "closed"), 0)

    effects = receive(overlay, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()), SECOND_NS)

    assert neighbor_changes(effects) == []
    assert sent_messages(effects) == [(node_spec(3).name, "Disconnect")]


@pytest.mark.parametrize("route", ["retried request", "joining", "invitation", "walk", "time"])
def test_failed_node_can_return(route: str) -> None:
    overlay = node(1)
    overlay.handle(on.Lost(node_spec(1).name), 0)
    now = SECOND_NS
    comeback: Message = Neighbor(node_spec(1), UNDEFINED, NEVER, ME)
    if route == "retried request":
        (response, *_) = receive(overlay, 1, request(1), now)
        assert isinstance(response, on.Send)
        assert isinstance(response.message, Disconnect)
        comeback = request(1, LOW, response.message.disconnection)
    elif route == "joining":
        comeback = Join(node_spec(1), UNDEFINED, 1)
    elif route == "invitation":
        overlay.handle(on.Join(node_spec(1)), now)
    elif route == "walk":
        overlay.handle(on.Met(node_spec(1).name), now)
        comeback = ForwardJoin(node_spec(1), UNDEFINED, 1, 0, node_spec(1))
    else:
        now = overlay.config.failed_quarantine
        comeback = ForwardJoin(node_spec(1), UNDEFINED, 1, 0, node_spec(1))

    assert neighbor_changes(receive(overlay, 1, comeback, now))


def test_failed_node_is_readmitted_when_it_joins() -> None:
    overlay = node(1)
    overlay.handle(on.Lost(node_spec(1).name), 0)

    assert neighbor_changes(receive(overlay, 1, Join(node_spec(1), UNDEFINED, 2), SECOND_NS)) == [
        (node_spec(1).name, "up")
    ]


def test_leaving_node_notifies_its_neighbors_and_clears_its_views() -> None:
    leaver = node(1, 2, passive=(3,))

    effects = leaver.handle(on.Leave(), 0)

    assert sent_messages(effects) == [
        (node_spec(1).name, "Disconnect"),
        (node_spec(2).name, "Disconnect"),
    ]
    assert neighbor_changes(effects) == [(node_spec(1).name, "leave"), (node_spec(2).name, "leave")]
    assert on.Left() in effects
    assert not leaver.neighbors
    assert not leaver.passive
    assert leaver.handle(on.Leave(), 0) == []
    assert leaver.handle(on.Fired("shuffle"), 0) == []
    assert leaver.handle(on.Lost(node_spec(1).name), 0) == []


def test_departed_node_is_not_readmitted_by_gossip() -> None:
    leaver, remaining = node(1), HyParView(node_spec(1), random=random.Random(1), neighbors=[ME])
    (leave_notice, *_) = leaver.handle(on.Leave(), 0)
    assert isinstance(leave_notice, on.Send)

    effects = remaining.handle(on.Received(ME.name, leave_notice.message), 0)
    shuffled = Shuffle((node_spec(2), ME), 0, node_spec(2))
    remaining.handle(on.Received(node_spec(2).name, shuffled), 300 * SECOND_NS)
    walk = ForwardJoin(ME, UNDEFINED, 1, 0, node_spec(2))
    remaining.handle(on.Received(node_spec(2).name, walk), 300 * SECOND_NS)
    late = remaining.handle(
        on.Received(ME.name, Neighbor(ME, UNDEFINED, NEVER, node_spec(1))), SECOND_NS
    )

    assert neighbor_changes(effects) == [(ME.name, "leave")]
    assert sent_messages(late) == [(ME.name, "Disconnect")]
    assert ME.name not in {*remaining.passive, *remaining.neighbors}


@pytest.mark.parametrize(
    "message",
    [
        Join(node_spec(1), UNDEFINED, 1),
        NeighborRequest(node_spec(1), HIGH, UNDEFINED, NEVER, ()),
        Neighbor(node_spec(1), UNDEFINED, NEVER, ME),
        NeighborAccepted(node_spec(1), UNDEFINED, NEVER, ()),
        Shuffle((), 0, node_spec(1)),
        ForwardJoin(node_spec(2), UNDEFINED, 1, 3, node_spec(1)),
    ],
    ids=lambda message: type(message).__name__,
)
def test_departed_node_notifies_peers_that_still_contact_it(message: Message) -> None:
    leaver = node(1)
    leaver.handle(on.Leave(), 0)
    requester = HyParView(node_spec(1), random=random.Random(1), passive=[ME, node_spec(2)])

    (leave_notice, hangup) = receive(leaver, 1, message)
    assert isinstance(leave_notice, on.Send)
    assert not leaver.neighbors
    requester.handle(on.Start(), 0)
    effects = requester.handle(on.Received(ME.name, leave_notice.message), 0)

    assert hangup == on.Hangup(node_spec(1).name, "leave")
    assert node_numbers(requester.passive) == {2}
    assert neighbor_changes(effects) == []


def test_departed_node_ignores_messages_that_need_no_response() -> None:
    leaver = node(1)
    leaver.handle(on.Leave(), 0)

    assert receive(leaver, 1, ShuffleReply((), node_spec(1))) == []
    assert receive(leaver, 1, Disconnect(node_spec(1), Disconnection(1, 1))) == []


@pytest.mark.parametrize("route", ["walk", "joining", "request", "neighbor", "acceptance", "time"])
def test_departed_node_can_return_on_its_own_initiative(route: str) -> None:
    remaining = node(1)
    receive(remaining, 1, Disconnect(node_spec(1), Disconnection(1, 1 << 40)))
    now = SECOND_NS
    disconnect_id = Disconnection(1, 1)
    comeback: Message = ForwardJoin(node_spec(1), UNDEFINED, 2, 0, node_spec(2))
    if route == "joining":
        comeback = Join(node_spec(1), UNDEFINED, 2)
    elif route == "request":
        comeback = request(1, LOW, disconnect_id)
    elif route == "neighbor":
        comeback = Neighbor(node_spec(1), UNDEFINED, disconnect_id, ME)
    elif route == "acceptance":
        comeback = NeighborAccepted(node_spec(1), UNDEFINED, disconnect_id, ())
    elif route == "time":
        comeback = ForwardJoin(node_spec(1), UNDEFINED, 1, 0, node_spec(2))
        now = remaining.config.departed_quarantine

    assert neighbor_changes(remaining.handle(on.Received(None, comeback), now)) == [
        (node_spec(1).name, "up")
    ]
    receive(remaining, 2, Shuffle((node_spec(2), node_spec(1)), 0, node_spec(2)), now)
    assert 1 in node_numbers(remaining.neighbors)


@pytest.mark.parametrize("absence", ["failure", "leave"])
@pytest.mark.parametrize(
    "comeback",
    [
        request(1, LOW, Disconnection(1, 1)),
        Neighbor(node_spec(1), UNDEFINED, Disconnection(1, 1), ME),
        NeighborAccepted(node_spec(1), UNDEFINED, Disconnection(1, 1), ()),
    ],
    ids=lambda message: type(message).__name__,
)
def test_returned_neighbor_is_no_longer_avoided(absence: str, comeback: Message) -> None:
    overlay = node(1)
    if absence == "failure":
        overlay.handle(on.Lost(node_spec(1).name), 0)
    else:
        receive(overlay, 1, Disconnect(node_spec(1), Disconnection(1, LEAVING)))
    receive(overlay, 1, comeback)

    receive(overlay, 1, Disconnect(node_spec(1), Disconnection(1, 1)))

    assert node_numbers(overlay.passive) >= {1}


def test_disconnect_is_accepted_from_a_node_that_restarted_with_an_earlier_clock() -> None:
    first_epoch = new_epoch(new_identity(random.Random(1).randbytes), 2_000)
    second_epoch = new_epoch(new_identity(random.Random(2).randbytes), 1_000)
    overlay = node(1)
    receive(overlay, 1, Disconnect(node_spec(1), Disconnection(first_epoch, 1)))
    receive(overlay, 1, Join(node_spec(1), UNDEFINED, second_epoch))

    effects = receive(overlay, 1, Disconnect(node_spec(1), Disconnection(second_epoch, 1)))

    assert neighbor_changes(effects) == [(node_spec(1).name, "evicted")]


def test_removed_node_is_ignored_in_gossip_but_can_rejoin() -> None:
    overlay = node(1, 2, passive=(3, 4))

    effects = overlay.handle(on.Leave(node_spec(1)), 0)
    overlay.handle(on.Leave(node_spec(4)), 0)
    receive(
        overlay, 2, Shuffle((node_spec(2), node_spec(1), node_spec(4)), 0, node_spec(2)), SECOND_NS
    )

    assert neighbor_changes(effects) == [(node_spec(1).name, "leave")]
    assert sent_messages(effects)[0] == (node_spec(1).name, "Disconnect")
    assert on.Hangup(node_spec(1).name, "leave") in effects
    assert not {1, 4} & (node_numbers(overlay.neighbors) | node_numbers(overlay.passive))
    assert not overlay.left
    assert neighbor_changes(receive(overlay, 1, Join(node_spec(1), UNDEFINED, 1), SECOND_NS)) == [
        (node_spec(1).name, "up")
    ]
    assert overlay.handle(on.Leave(ME), SECOND_NS)
    assert overlay.left


def test_departed_node_can_rejoin() -> None:
    leaver = node(1)
    leaver.handle(on.Leave(), 0)

    effects = leaver.handle(on.Join(node_spec(1)), 0)

    assert sent_messages(effects) == [(node_spec(1).name, "Join")]
    assert [effect.timer for effect in effects if isinstance(effect, on.SetTimer)] == [
        "shuffle",
        "promotion",
        "probe",
        "survey",
    ]
    assert not leaver.left
    assert leaver.epoch == 2
    message = effects[-1]
    assert isinstance(message, on.Send)
    assert message.message == Join(ME, UNDEFINED, 2)


# --- shuffles ---


def test_shuffle_contains_the_node_and_samples_of_both_views() -> None:
    overlay = node(*range(1, 6), passive=range(10, 20), active=5)

    timer, effect = overlay.handle(on.Fired("shuffle"), 0)

    assert timer == on.SetTimer("shuffle", overlay.config.shuffle_interval)
    assert isinstance(effect, on.Send)
    message = effect.message
    assert isinstance(message, Shuffle)
    assert message.exchange[0] == ME
    assert len(node_numbers(spec.name for spec in message.exchange) & {*range(1, 6)}) == 3
    assert len(node_numbers(spec.name for spec in message.exchange) & {*range(10, 20)}) == 4


def test_isolated_node_does_not_shuffle() -> None:
    assert len(node().handle(on.Fired("shuffle"), 0)) == 1


def test_shuffle_is_forwarded_until_its_ttl_expires() -> None:
    middle = node(1, 2)
    onward = receive(middle, 1, Shuffle((node_spec(7),), 3, node_spec(1)))
    end = receive(middle, 1, Shuffle((node_spec(7),), 0, node_spec(1)))

    assert onward == [on.Send((node_spec(2),), Shuffle((node_spec(7),), 2, ME))]
    assert end == [on.Send((node_spec(1),), ShuffleReply((), ME))]
    assert node_numbers(middle.passive) == {7}


def test_shuffle_without_a_next_hop_gets_a_reply() -> None:
    assert sent_messages(receive(node(1), 1, Shuffle((node_spec(7),), 3, node_spec(1)))) == [
        (node_spec(1).name, "ShuffleReply")
    ]


def test_shuffle_reply_has_the_size_of_the_shuffle() -> None:
    overlay = node(1, 2, passive=range(10, 20))

    (reply,) = receive(overlay, 1, Shuffle((node_spec(7), node_spec(8)), 0, node_spec(1)))

    assert isinstance(reply, on.Send)
    assert isinstance(reply.message, ShuffleReply)
    assert len(reply.message.exchange) == 2


def test_shuffled_out_peers_are_evicted_first() -> None:
    overlay = HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(passive=4, shuffle_passive=2),
        neighbors=[node_spec(1)],
        passive=[node_spec(number) for number in range(10, 14)],
    )
    (_, effect) = overlay.handle(on.Fired("shuffle"), 0)
    assert isinstance(effect, on.Send)
    assert isinstance(effect.message, Shuffle)
    shuffled = node_numbers(spec.name for spec in effect.message.exchange) & {*range(10, 14)}

    receive(overlay, 1, ShuffleReply((node_spec(30), node_spec(31)), node_spec(1)))
    assert node_numbers(overlay.passive) == ({*range(10, 14)} - shuffled) | {30, 31}

    receive(
        overlay, 1, ShuffleReply((node_spec(32), node_spec(10), node_spec(1), ME), node_spec(1))
    )
    assert len(overlay.passive) == 4
    assert 32 in node_numbers(overlay.passive)


def test_large_shuffle_reply_does_not_overfill_the_passive_view() -> None:
    small = node(1, passive=(10, 11))
    small.config = HyParViewConfig(passive=3)

    receive(
        small, 1, ShuffleReply(tuple(node_spec(number) for number in range(20, 28)), node_spec(1))
    )

    assert len(small.passive) == 3


def test_full_passive_view_evicts_an_entry_for_a_new_peer() -> None:
    full = node(1, 2, passive=range(10, 40))

    receive(full, 5, Disconnect(node_spec(5), Disconnection(1, 1)))

    assert len(full.passive) == 30
    assert 5 in node_numbers(full.passive)


def test_starting_node_sends_requests_to_its_initial_passive_view() -> None:
    effects = node(passive=(1, 2, 3)).handle(on.Start(), 0)

    assert len(sent_messages(effects)) == 2
    assert {kind for _, kind in sent_messages(effects)} == {"NeighborRequest"}


# --- invalid input ---


@pytest.mark.parametrize(
    "message",
    [
        ForwardJoin(node_spec(5), UNDEFINED, 1, -1, node_spec(1)),
        ForwardJoin(node_spec(5), UNDEFINED, 1, 65, node_spec(1)),
        Shuffle((), -1, node_spec(1)),
        Shuffle((), 65, node_spec(1)),
        Shuffle((node_spec(5),) * 65, 1, node_spec(1)),
        ShuffleReply((node_spec(5),) * 65, node_spec(1)),
        NeighborRequest(node_spec(1), HIGH, UNDEFINED, NEVER, (node_spec(5),) * 65),
        NeighborAccepted(node_spec(1), UNDEFINED, NEVER, (node_spec(5),) * 65),
        NeighborRejected(node_spec(1), (node_spec(5),) * 65),
        Ping(Atom("n1"), 1, 2),
    ],
    ids=[
        "negative join ttl",
        "high join ttl",
        "negative shuffle ttl",
        "high shuffle ttl",
        "shuffle",
        "shuffle reply",
        "request",
        "acceptance",
        "rejection",
        "another protocol",
    ],
)
def test_out_of_bounds_message_is_counted_and_dropped(message: Message) -> None:
    target = node(2)

    (dropped,) = receive(target, 1, message)

    assert isinstance(dropped, on.Dropped)
    assert dropped.peer == node_spec(1).name
    assert dropped.reason == ("unknown" if isinstance(message, Ping) else "malformed")
    assert target.statistics.malformed == 1
    assert node_numbers(target.neighbors) == {2}
    assert not target.passive


@pytest.mark.parametrize(
    "message",
    [
        ForwardJoin(node_spec(5), UNDEFINED, 1, 70, node_spec(1)),
        Shuffle((node_spec(5),) * 81, 70, node_spec(1)),
        ShuffleReply((node_spec(5),) * 81, node_spec(1)),
    ],
    ids=lambda message: type(message).__name__,
)
def test_limits_allow_the_configured_walk_and_shuffle_sizes(message: Message) -> None:
    overlay = node(2, active_walk=70, shuffle_active=40, shuffle_passive=40)

    receive(overlay, 1, message)

    assert overlay.statistics.malformed == 0


def test_message_with_a_forged_sender_is_dropped() -> None:
    target = node(1)

    effects = receive(target, 2, Disconnect(node_spec(1), Disconnection(1, 1)))

    assert effects == [on.Dropped(node_spec(2).name, "disconnect", "forged")]
    assert target.statistics.forged == 1
    assert node_numbers(target.neighbors) == {1}


def test_message_from_an_unidentified_connection_is_trusted() -> None:
    target = node(1)

    effects = target.handle(on.Received(None, Disconnect(node_spec(1), Disconnection(1, 1))), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "evicted")]


def test_passive_peer_that_closes_its_connection_is_retained() -> None:
    target = node(1, passive=(2, 3))

    target.handle(on.Lost(node_spec(2).name, "closed"), 0)

    assert node_numbers(target.passive) == {2, 3}


def test_zero_size_limits_are_rejected() -> None:
    with pytest.raises(ValueError, match="active is 0; it must be at least 1"):
        HyParViewConfig(active=0)
    with pytest.raises(ValueError, match="max_failed_peers is 0; it must be at least 1"):
        HyParViewConfig(max_failed_peers=0)


def test_xbot_timer_is_ignored_without_xbot() -> None:
    assert node(1).handle(on.Fired("xbot"), 0) == []


def test_state_has_the_erlang_format() -> None:
    state = decode(encode(node(1).state()))

    match state:
        case ("state", view, 1):
            assert isinstance(view, TermMap)
            assert [NodeSpec.parse(key) for key in [*view]] == [ME, node_spec(1)]
        case _:
            pytest.fail(str(state))


# --- many nodes ---


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_views_are_full_symmetric_and_connected(seed: int) -> None:
    network = hyparview_network(60, seed)

    assert is_connected(network)
    assert is_symmetric(network)
    assert sum(len(view) == 5 for view in network.views().values()) >= 54


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.thorough
def test_survivors_stay_connected_after_half_of_the_nodes_fail(seed: int) -> None:
    network = hyparview_network(60, seed)
    for name in network.random.sample(sorted(network.nodes), 30):
        network.kill(name)
    settle(network, 2)

    assert is_connected(network)
    assert is_symmetric(network)


def actions() -> st.SearchStrategy[list[tuple[str, int, int]]]:
    kinds = st.sampled_from(["join", "leave", "kill", "shuffle", "promotion", "probe", "lose"])
    return st.lists(st.tuples(kinds, st.integers(0, 9), st.integers(0, 9)), max_size=60)


def steps(network: OverlayNetwork, plan: list[tuple[str, int, int]]) -> Iterator[None]:
    for kind, number, other in plan:
        name, peer = node_spec(number).name, node_spec(other).name
        network.now += SECOND_NS
        if name in network.dead:
            continue
        if kind == "join":
            network.handle(name, on.Join(node_spec(other)))
        elif kind == "leave":
            network.handle(name, on.Leave())
        elif kind == "kill":
            network.kill(name)
        elif kind == "lose":
            for lost, by in ((name, peer), (peer, name)):
                if lost not in network.dead:
                    network.handle(lost, on.Lost(by, "failure"))
        else:
            network.handle(name, on.Fired(kind))
        yield


@pytest.mark.thorough
@settings(max_examples=150, deadline=None)
@given(plan=actions(), seed=st.integers(0, 1000))
def test_views_stay_bounded_and_consistent_with_the_effects(
    plan: list[tuple[str, int, int]], seed: int
) -> None:
    config = HyParViewConfig(active=2, passive=4)
    network = OverlayNetwork(lambda spec, rng: HyParView(spec, random=rng, config=config), seed)
    for number in range(10):
        network.add(number)

    for _ in steps(network, plan):
        up: dict[Atom, set[Atom]] = {name: set() for name in network.nodes}
        for name, effect in network.log:
            if isinstance(effect, on.NeighborUp):
                assert effect.spec.name not in up[name]
                up[name].add(effect.spec.name)
            elif isinstance(effect, on.NeighborDown):
                up[name].remove(effect.spec.name)
        for name, overlay in network.nodes.items():
            assert isinstance(overlay, HyParView)
            assert set(overlay.neighbors) == up[name]
            assert len(overlay.neighbors) <= 2
            assert len(overlay.passive) <= 4
            assert not overlay.neighbors.keys() & overlay.passive.keys()
            assert name not in overlay.neighbors.keys() | overlay.passive.keys()
        assert is_symmetric(network)


@pytest.mark.medium
def test_messages_round_trip_through_the_wire_format() -> None:
    network = hyparview_network(8, 1)
    kinds = set()
    for _, effect in network.log:
        if isinstance(effect, on.Send):
            kinds.add(type(effect.message))
            assert parse(decode(encode(effect.message.term()))) == effect.message

    assert kinds >= {Join, ForwardJoin, Neighbor, Disconnect, NeighborRequest, Shuffle}


# --- Erlang emulation ---


def test_erlang_emulation_sends_one_high_priority_request_at_a_time() -> None:
    overlay = node(
        1, 2, 3, passive=(4, 5, 6), active=4, emulate_erlang=True, sweep_passive_view=False
    )

    effects = overlay.handle(on.Lost(node_spec(1).name), 0)

    (sent,) = [effect for effect in effects if isinstance(effect, on.Send)]
    assert isinstance(sent.message, NeighborRequest)
    assert sent.message.priority == HIGH
    assert sent_messages(overlay.handle(on.Lost(node_spec(2).name), 0)) == []


def test_erlang_emulation_refills_after_an_eviction_only_if_isolated() -> None:
    overlay = node(1, 2, passive=(4, 5), emulate_erlang=True)

    first = receive(overlay, 1, Disconnect(node_spec(1), Disconnection(1, 1)))
    second = receive(overlay, 2, Disconnect(node_spec(2), Disconnection(1, 1)))

    assert sent_messages(first) == []
    assert [kind for _, kind in sent_messages(second)] == ["NeighborRequest"]
