# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph.partisan.protocol.heliograph_marks import new_epoch, new_identity
from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.history import LEAVING
from heliograph.partisan.protocol.overlay.hyparview import HIGH, LOW, HyParView
from heliograph.partisan.protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom, NodeSpec, TermMap, decode, encode
from heliograph.partisan.wire.messages import (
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
        neighbors=[node_spec(each) for each in neighbors],
        passive=[node_spec(each) for each in passive],
    )


def test_a_node_that_discovery_finds_becomes_a_replacement_while_there_is_room() -> None:
    me = HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(active=2, passive=2),
        neighbors=[node_spec(1), node_spec(2)],
        passive=[node_spec(3)],
    )
    me.handle(on.Lost(node_spec(4).name), 0)  # it failed lately, and is back elsewhere

    assert [*(me.replacements() or ())] == [node_spec(3)]
    me.found(node_spec(4), 1)

    assert node_numbers(me.passive) == {3, 4}
    assert me.replacements() is None


# --- joining ---


def test_joining_node_sends_join_to_its_contact() -> None:
    (effect,) = node().handle(on.Join(node_spec(1)), 0)

    assert effect == on.Send((node_spec(1),), Join(ME, UNDEFINED, 1))


def test_joining_oneself_does_nothing() -> None:
    assert node().handle(on.Join(ME), 0) == []
    assert receive(node(), 0, Join(ME, UNDEFINED, 1)) == []


def test_a_joiner_becomes_a_neighbor_and_the_others_are_told() -> None:
    contact = node(1, active=5)

    effects = receive(contact, 2, Join(node_spec(2), UNDEFINED, 1))

    assert neighbor_changes(effects) == [(node_spec(2).name, "up")]
    assert sent_messages(effects) == [
        (node_spec(2).name, "Neighbor"),
        (node_spec(1).name, "ForwardJoin"),
    ]
    assert node_numbers(contact.neighbors) == {1, 2}


def test_a_full_contact_gives_up_a_neighbor_for_a_joiner_and_keeps_it_as_a_replacement() -> None:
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


def test_a_forwarded_join_walks_on_and_leaves_a_replacement_on_its_way() -> None:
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
        ((1,), 5, 3),  # there is nobody else
        ((1, 3), 5, 3),  # but the joiner
    ],
)
def test_a_forwarded_join_ends_with_a_neighbor(
    neighbors: tuple[int, ...], ttl: int, joiner: int
) -> None:
    last = node(*neighbors)

    effects = receive(last, 1, ForwardJoin(node_spec(joiner), UNDEFINED, 1, ttl, node_spec(1)))

    assert joiner in node_numbers(last.neighbors)
    expected = [] if joiner in neighbors else [(node_spec(joiner).name, "Neighbor")]
    assert [each for each in sent_messages(effects) if each[1] == "Neighbor"] == expected


def test_a_forwarded_join_of_oneself_is_ignored() -> None:
    assert receive(node(1, 2), 1, ForwardJoin(ME, UNDEFINED, 1, 0, node_spec(1))) == []


def test_neighbor_message_adds_the_sender_to_the_active_view() -> None:
    joiner = node()

    effects = receive(joiner, 1, Neighbor(node_spec(1), UNDEFINED, NEVER, ME))

    assert neighbor_changes(effects) == [(node_spec(1).name, "up")]
    assert receive(joiner, 1, Neighbor(node_spec(1), UNDEFINED, NEVER, ME)) == []


def test_a_node_is_never_its_own_neighbor() -> None:
    assert receive(node(), 0, Neighbor(ME, UNDEFINED, NEVER, ME)) == []


# --- requests ---


def request(sender: int, priority: Atom = LOW, known: Disconnection = NEVER) -> NeighborRequest:
    return NeighborRequest(
        node_spec(sender), priority, UNDEFINED, known, (node_spec(sender), node_spec(9))
    )


def test_a_request_is_accepted_where_there_is_room() -> None:
    asked = node(1)

    effects = receive(asked, 2, request(2))

    assert neighbor_changes(effects) == [(node_spec(2).name, "up")]
    assert sent_messages(effects) == [(node_spec(2).name, "NeighborAccepted")]
    assert node_numbers(asked.passive) == {9}


def test_a_request_is_rejected_where_there_is_none_and_neighbors_are_checked_once() -> None:
    asked = node(1, 3)

    effects = receive(asked, 2, request(2))

    assert neighbor_changes(effects) == []
    assert sent_messages(effects) == [(node_spec(2).name, "NeighborRejected")]
    assert on.Check((node_spec(1).name, node_spec(3).name)) in effects
    assert sent_messages(receive(asked, 4, request(4))) == [(node_spec(4).name, "NeighborRejected")]
    assert asked.statistics.checks == 1
    assert node_numbers(asked.passive) == {2, 9, 4}


def test_checks_are_made_by_option() -> None:
    asked = node(1, 3, check_interval=None)

    assert len(receive(asked, 2, request(2))) == 1


def test_a_request_of_high_priority_is_accepted_in_any_case() -> None:
    asked = node(1, 3)

    effects = receive(asked, 2, request(2, HIGH))

    assert 2 in node_numbers(asked.neighbors)
    assert len(asked.neighbors) == 2
    assert asked.statistics.evictions == 1
    assert (node_spec(2).name, "NeighborAccepted") in sent_messages(effects)


def test_request_from_an_existing_neighbor_is_accepted_again() -> None:
    assert sent_messages(receive(node(1, 2), 2, request(2))) == [
        (node_spec(2).name, "NeighborAccepted")
    ]


def test_request_sent_before_a_disconnect_is_ignored() -> None:
    asked = node(1, 2)
    receive(asked, 3, Join(node_spec(3), UNDEFINED, 1))  # one of them is disconnected
    parted = ({1, 2} - node_numbers(asked.neighbors)).pop()

    stale = receive(asked, parted, request(parted, HIGH))
    late = receive(asked, parted, Neighbor(node_spec(parted), UNDEFINED, NEVER, ME))
    later = receive(asked, parted, NeighborAccepted(node_spec(parted), UNDEFINED, NEVER, ()))
    again = on.Send((node_spec(parted),), Disconnect(ME, Disconnection(1, 1)))
    assert stale == [again, on.Check(tuple(asked.neighbors))]
    assert late == later == [again]
    assert asked.statistics.stale == 3
    fresh = receive(asked, parted, request(parted, HIGH, Disconnection(1, 1)))
    assert (node_spec(parted).name, "NeighborAccepted") in sent_messages(fresh)


def test_stale_message_from_a_restored_neighbor_has_no_effect() -> None:
    asked = node(1, 2)
    receive(asked, 3, Join(node_spec(3), UNDEFINED, 1))
    parted = ({1, 2} - node_numbers(asked.neighbors)).pop()
    receive(asked, parted, request(parted, HIGH, Disconnection(1, 1)))

    assert receive(asked, parted, Neighbor(node_spec(parted), UNDEFINED, NEVER, ME)) == []
    assert parted in node_numbers(asked.neighbors)


def test_request_is_retried_after_learning_of_a_disconnect() -> None:
    loser = node(1, 2, passive=(3,))
    loser.handle(on.Lost(node_spec(1).name), 0)

    (again,) = receive(loser, 3, Disconnect(node_spec(3), Disconnection(1, 4)))

    assert isinstance(again, on.Send)
    assert isinstance(again.message, NeighborRequest)
    assert again.message.disconnection == Disconnection(1, 4)
    assert receive(loser, 3, Disconnect(node_spec(3), Disconnection(1, 4))) == []


def test_request_from_the_node_itself_is_ignored() -> None:
    assert receive(node(1), 0, request(0, HIGH)) == []


def test_a_lost_neighbor_is_replaced() -> None:
    loser = node(1, 2, passive=(3,))

    effects = loser.handle(on.Lost(node_spec(1).name, "failure"), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "failure")]
    assert sent_messages(effects) == [(node_spec(3).name, "NeighborRequest")]
    asked = effects[-1]
    assert isinstance(asked, on.Send)
    assert isinstance(asked.message, NeighborRequest)
    assert asked.message.priority == LOW
    accepted = NeighborAccepted(node_spec(3), UNDEFINED, NEVER, (node_spec(3), node_spec(8)))
    assert neighbor_changes(receive(loser, 3, accepted)) == [(node_spec(3).name, "up")]
    assert node_numbers(loser.passive) == {8}
    assert loser.statistics.accepted == 1


def test_isolated_node_requests_with_high_priority() -> None:
    effects = node(1, passive=(3,)).handle(on.Lost(node_spec(1).name), 0)

    (asked,) = [each for each in effects if isinstance(each, on.Send)]
    assert isinstance(asked.message, NeighborRequest)
    assert asked.message.priority == HIGH


@pytest.mark.parametrize("plainly", [False, True])
def test_after_a_rejection_the_next_is_asked(plainly: bool) -> None:
    loser = node(1, 2, passive=(3, 4))
    (first,) = {name for name, _ in sent_messages(loser.handle(on.Lost(node_spec(1).name), 0))}
    asked = node_numbers([first]).pop()
    rejection: Message = NeighborRejected(node_spec(asked), ())
    if plainly:
        rejection = NeighborRejectedPlainly(node_spec(asked))

    effects = receive(loser, asked, rejection)

    other = ({3, 4} - {asked}).pop()
    assert sent_messages(effects) == [(node_spec(other).name, "NeighborRequest")]
    assert on.Hangup(node_spec(asked).name, "refused") in effects
    assert receive(loser, asked, rejection) == []
    assert loser.statistics.rejected == 1


def test_after_some_rejections_nobody_is_asked_until_the_next_attempt() -> None:
    loser = node(1, passive=range(2, 20), attempts=2, active=1)
    effects = loser.handle(on.Lost(node_spec(1).name), 0)
    for _ in range(2):
        ((name, _),) = sent_messages(effects)
        effects = receive(
            loser, node_numbers([name]).pop(), NeighborRejected(loser.passive[Atom(name)], ())
        )

    assert sent_messages(effects) == []
    assert len(sent_messages(loser.handle(on.Fired("promotion"), SECOND_NS))) == 1


def test_a_rejection_by_who_is_a_neighbor_meanwhile_does_not_close_its_connection() -> None:
    loser = node(1, 2, passive=(3,))
    loser.handle(on.Lost(node_spec(1).name), 0)
    receive(loser, 3, Neighbor(node_spec(3), UNDEFINED, NEVER, ME))
    loser.request(node_spec(3), 0)

    effects = receive(loser, 3, NeighborRejected(node_spec(3), ()))

    assert not [each for each in effects if isinstance(each, on.Hangup)]


def test_a_replacement_that_cannot_be_reached_is_forgotten_and_the_next_asked() -> None:
    loser = node(1, 2, passive=(3, 4))
    (asked,) = node_numbers(
        name for name, _ in sent_messages(loser.handle(on.Lost(node_spec(1).name), 0))
    )

    effects = loser.handle(on.Lost(node_spec(asked).name, "refused"), 0)

    other = ({3, 4} - {asked}).pop()
    assert sent_messages(effects) == [(node_spec(other).name, "NeighborRequest")]
    assert node_numbers(loser.passive) == {other}


def test_late_acceptance_is_disconnected_without_evicting_a_neighbor() -> None:
    loser = node(1, 2, passive=(3,))
    loser.handle(on.Lost(node_spec(1).name), 0)
    receive(loser, 4, Join(node_spec(4), UNDEFINED, 1))

    effects = receive(loser, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()))

    assert sent_messages(effects) == [(node_spec(3).name, "Disconnect")]
    assert node_numbers(loser.neighbors) == {2, 4}
    assert node_numbers(loser.passive) == {3}


def test_an_answer_that_does_not_come_is_not_waited_for() -> None:
    loser = node(1, 2, passive=(3,))
    loser.handle(on.Lost(node_spec(1).name), 0)

    early = loser.handle(on.Fired("promotion"), SECOND_NS)
    late = loser.handle(on.Fired("promotion"), 3 * SECOND_NS)

    assert sent_messages(early) == []
    assert sent_messages(late) == [(node_spec(3).name, "NeighborRequest")]


# --- disconnections ---


def test_disconnected_node_looks_for_a_new_neighbor() -> None:
    other = node(1, 2, passive=(3,))

    effects = receive(other, 1, Disconnect(node_spec(1), Disconnection(1, 1)))

    assert neighbor_changes(effects) == [(node_spec(1).name, "evicted")]
    assert sent_messages(effects) == [(node_spec(3).name, "NeighborRequest")]
    assert node_numbers(other.passive) == {1, 3}
    assert receive(other, 1, Disconnect(node_spec(1), Disconnection(1, 1))) == []


def test_the_number_of_the_last_disconnection_is_repeated() -> None:
    other = node(1)
    receive(other, 1, Disconnect(node_spec(1), Disconnection(1, 4)))

    (asked,) = other.handle(on.Fired("promotion"), 0)[1:]

    assert isinstance(asked, on.Send)
    assert isinstance(asked.message, NeighborRequest)
    assert asked.message.disconnection == Disconnection(1, 4)


def test_disconnections_are_numbered_from_one_in_each_life() -> None:
    evicting = HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(active=1),
        epoch=3,
        neighbors=[node_spec(1)],
    )
    numbers = [
        effect.message.disconnection
        for other in (2, 1, 2)
        for effect in receive(evicting, other, Join(node_spec(other), UNDEFINED, 1))
        if isinstance(effect, on.Send) and isinstance(effect.message, Disconnect)
    ]

    # Those to one node go on, even if it has joined anew: else it would take them for old ones.
    assert numbers == [Disconnection(3, 1), Disconnection(3, 1), Disconnection(3, 2)]


def test_a_disconnection_of_a_stranger_makes_a_replacement_of_it() -> None:
    other = node(1, 2)

    assert receive(other, 5, Disconnect(node_spec(5), Disconnection(1, 1))) == []
    assert node_numbers(other.passive) == {5}


# --- the dead, and those who left ---


def test_a_late_answer_does_not_revive_the_dead() -> None:
    loser = node(1, 2, passive=(3,))
    loser.handle(on.Lost(node_spec(1).name), 0)
    receive(loser, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()))
    loser.handle(on.Lost(node_spec(3).name), 0)

    hour = 3_600 * SECOND_NS
    assert (
        receive(loser, 2, ForwardJoin(node_spec(3), UNDEFINED, 1, 0, node_spec(2)), SECOND_NS) == []
    )
    receive(loser, 2, Shuffle((node_spec(2), node_spec(3)), 0, node_spec(2)), SECOND_NS)
    assert 3 not in node_numbers(loser.neighbors) | node_numbers(loser.passive)
    assert loser.statistics.denied == 2
    for late in (
        NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()),
        Neighbor(node_spec(3), UNDEFINED, NEVER, ME),
        request(3, HIGH),
    ):
        for now in (SECOND_NS, hour):
            effects = receive(loser, 3, late, now)
            assert neighbor_changes(effects) == []
            assert (node_spec(3).name, "Disconnect") in sent_messages(effects)
    assert loser.statistics.stale == 6
    assert 3 not in node_numbers(loser.neighbors)


def test_nor_does_that_of_a_replacement_that_died_before_it_was_a_neighbor() -> None:
    loser = node(1, 2, passive=(3,))
    loser.handle(on.Lost(node_spec(1).name), 0)
    loser.handle(on.Lost(node_spec(3).name, "closed"), 0)

    effects = receive(loser, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()), SECOND_NS)

    assert neighbor_changes(effects) == []
    assert sent_messages(effects) == [(node_spec(3).name, "Disconnect")]


@pytest.mark.parametrize("how", ["asking again", "joining", "invitation", "walk", "time"])
def test_failed_node_can_return(how: str) -> None:
    loser = node(1)
    loser.handle(on.Lost(node_spec(1).name), 0)
    now = SECOND_NS
    comeback: Message = Neighbor(node_spec(1), UNDEFINED, NEVER, ME)
    if how == "asking again":
        (no, *_) = receive(loser, 1, request(1), now)
        assert isinstance(no, on.Send)
        assert isinstance(no.message, Disconnect)
        comeback = request(1, LOW, no.message.disconnection)
    elif how == "joining":
        comeback = Join(node_spec(1), UNDEFINED, 1)
    elif how == "invitation":
        loser.handle(on.Join(node_spec(1)), now)
    elif how == "walk":
        loser.handle(on.Met(node_spec(1).name), now)
        comeback = ForwardJoin(node_spec(1), UNDEFINED, 1, 0, node_spec(1))
    else:
        now = loser.config.deny_for
        comeback = ForwardJoin(node_spec(1), UNDEFINED, 1, 0, node_spec(1))

    assert neighbor_changes(receive(loser, 1, comeback, now))


def test_failed_node_is_readmitted_when_it_joins() -> None:
    loser = node(1)
    loser.handle(on.Lost(node_spec(1).name), 0)

    assert neighbor_changes(receive(loser, 1, Join(node_spec(1), UNDEFINED, 2), SECOND_NS)) == [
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
    leaver, stayer = node(1), HyParView(node_spec(1), random=random.Random(1), neighbors=[ME])
    (farewell, *_) = leaver.handle(on.Leave(), 0)
    assert isinstance(farewell, on.Send)

    effects = stayer.handle(on.Received(ME.name, farewell.message), 0)
    told_of = Shuffle((node_spec(2), ME), 0, node_spec(2))
    stayer.handle(on.Received(node_spec(2).name, told_of), 300 * SECOND_NS)
    walk = ForwardJoin(ME, UNDEFINED, 1, 0, node_spec(2))
    stayer.handle(on.Received(node_spec(2).name, walk), 300 * SECOND_NS)
    late = stayer.handle(
        on.Received(ME.name, Neighbor(ME, UNDEFINED, NEVER, node_spec(1))), SECOND_NS
    )

    assert neighbor_changes(effects) == [(ME.name, "leave")]
    assert sent_messages(late) == [(ME.name, "Disconnect")]
    assert ME.name not in {*stayer.passive, *stayer.neighbors}


@pytest.mark.parametrize(
    "knock",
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
def test_departed_node_notifies_peers_that_still_contact_it(knock: Message) -> None:
    leaver = node(1)
    leaver.handle(on.Leave(), 0)
    asking = HyParView(node_spec(1), random=random.Random(1), passive=[ME, node_spec(2)])

    (farewell, hangup) = receive(leaver, 1, knock)
    assert isinstance(farewell, on.Send)
    assert not leaver.neighbors
    asking.handle(on.Start(), 0)
    effects = asking.handle(on.Received(ME.name, farewell.message), 0)

    assert hangup == on.Hangup(node_spec(1).name, "leave")
    assert node_numbers(asking.passive) == {2}
    assert neighbor_changes(effects) == []


def test_departed_node_ignores_messages_that_need_no_response() -> None:
    leaver = node(1)
    leaver.handle(on.Leave(), 0)

    assert receive(leaver, 1, ShuffleReply((), node_spec(1))) == []
    assert receive(leaver, 1, Disconnect(node_spec(1), Disconnection(1, 1))) == []


@pytest.mark.parametrize("how", ["walk", "joining", "asking", "telling", "accepting", "time"])
def test_departed_node_can_return_on_its_own_initiative(how: str) -> None:
    stayer = node(1)
    receive(stayer, 1, Disconnect(node_spec(1), Disconnection(1, 1 << 40)))
    now = SECOND_NS
    knows = Disconnection(1, 1)
    comeback: Message = ForwardJoin(node_spec(1), UNDEFINED, 2, 0, node_spec(2))
    if how == "joining":
        comeback = Join(node_spec(1), UNDEFINED, 2)
    elif how == "asking":
        comeback = request(1, LOW, knows)
    elif how == "telling":
        comeback = Neighbor(node_spec(1), UNDEFINED, knows, ME)
    elif how == "accepting":
        comeback = NeighborAccepted(node_spec(1), UNDEFINED, knows, ())
    elif how == "time":
        comeback = ForwardJoin(node_spec(1), UNDEFINED, 1, 0, node_spec(2))
        now = stayer.config.departed_for

    assert neighbor_changes(stayer.handle(on.Received(None, comeback), now)) == [
        (node_spec(1).name, "up")
    ]
    receive(stayer, 2, Shuffle((node_spec(2), node_spec(1)), 0, node_spec(2)), now)
    assert 1 in node_numbers(stayer.neighbors)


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


def test_another_node_may_be_expelled() -> None:
    mine = node(1, 2, passive=(3, 4))

    effects = mine.handle(on.Leave(node_spec(1)), 0)
    mine.handle(on.Leave(node_spec(4)), 0)
    receive(
        mine, 2, Shuffle((node_spec(2), node_spec(1), node_spec(4)), 0, node_spec(2)), SECOND_NS
    )

    assert neighbor_changes(effects) == [(node_spec(1).name, "leave")]
    assert sent_messages(effects)[0] == (node_spec(1).name, "Disconnect")
    assert on.Hangup(node_spec(1).name, "leave") in effects
    assert not {1, 4} & (node_numbers(mine.neighbors) | node_numbers(mine.passive))
    assert not mine.left
    assert neighbor_changes(receive(mine, 1, Join(node_spec(1), UNDEFINED, 1), SECOND_NS)) == [
        (node_spec(1).name, "up")
    ]
    assert mine.handle(on.Leave(ME), SECOND_NS)
    assert mine.left


def test_departed_node_can_rejoin() -> None:
    leaver = node(1)
    leaver.handle(on.Leave(), 0)

    effects = leaver.handle(on.Join(node_spec(1)), 0)

    assert sent_messages(effects) == [(node_spec(1).name, "Join")]
    assert [each.timer for each in effects if isinstance(each, on.SetTimer)] == [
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


def test_a_shuffle_tells_of_oneself_and_of_some_one_knows() -> None:
    shuffling = node(*range(1, 6), passive=range(10, 20), active=5)

    timer, effect = shuffling.handle(on.Fired("shuffle"), 0)

    assert timer == on.SetTimer("shuffle", shuffling.config.shuffle_interval)
    assert isinstance(effect, on.Send)
    message = effect.message
    assert isinstance(message, Shuffle)
    assert message.exchange[0] == ME
    assert len(node_numbers(each.name for each in message.exchange) & {*range(1, 6)}) == 3
    assert len(node_numbers(each.name for each in message.exchange) & {*range(10, 20)}) == 4


def test_isolated_node_does_not_shuffle() -> None:
    assert len(node().handle(on.Fired("shuffle"), 0)) == 1


def test_a_shuffle_walks_on_until_its_end() -> None:
    middle = node(1, 2)
    onward = receive(middle, 1, Shuffle((node_spec(7),), 3, node_spec(1)))
    end = receive(middle, 1, Shuffle((node_spec(7),), 0, node_spec(1)))

    assert onward == [on.Send((node_spec(2),), Shuffle((node_spec(7),), 2, ME))]
    assert end == [on.Send((node_spec(1),), ShuffleReply((), ME))]
    assert node_numbers(middle.passive) == {7}


def test_a_shuffle_that_cannot_walk_on_ends() -> None:
    assert sent_messages(receive(node(1), 1, Shuffle((node_spec(7),), 3, node_spec(1)))) == [
        (node_spec(1).name, "ShuffleReply")
    ]


def test_an_answer_brings_as_many_as_were_told_of() -> None:
    answering = node(1, 2, passive=range(10, 20))

    ((answer),) = receive(answering, 1, Shuffle((node_spec(7), node_spec(8)), 0, node_spec(1)))

    assert isinstance(answer, on.Send)
    assert isinstance(answer.message, ShuffleReply)
    assert len(answer.message.exchange) == 2


def test_shuffled_out_peers_are_evicted_first() -> None:
    shuffling = HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(passive=4, shuffle_passive=2),
        neighbors=[node_spec(1)],
        passive=[node_spec(each) for each in range(10, 14)],
    )
    (_, effect) = shuffling.handle(on.Fired("shuffle"), 0)
    assert isinstance(effect, on.Send)
    assert isinstance(effect.message, Shuffle)
    told_of = node_numbers(each.name for each in effect.message.exchange) & {*range(10, 14)}

    receive(shuffling, 1, ShuffleReply((node_spec(30), node_spec(31)), node_spec(1)))
    assert node_numbers(shuffling.passive) == ({*range(10, 14)} - told_of) | {30, 31}

    receive(
        shuffling, 1, ShuffleReply((node_spec(32), node_spec(10), node_spec(1), ME), node_spec(1))
    )
    assert len(shuffling.passive) == 4
    assert 32 in node_numbers(shuffling.passive)


def test_of_more_strangers_than_there_are_places_some_are_taken() -> None:
    small = node(1, passive=(10, 11))
    small.config = HyParViewConfig(passive=3)

    receive(small, 1, ShuffleReply(tuple(node_spec(each) for each in range(20, 28)), node_spec(1)))

    assert len(small.passive) == 3


def test_replacements_make_room_for_each_other() -> None:
    full = node(1, 2, passive=range(10, 40))

    receive(full, 5, Disconnect(node_spec(5), Disconnection(1, 1)))

    assert len(full.passive) == 30
    assert 5 in node_numbers(full.passive)


def test_a_node_that_starts_asks_whom_it_knew() -> None:
    effects = node(passive=(1, 2, 3)).handle(on.Start(), 0)

    assert len(sent_messages(effects)) == 2
    assert {kind for _, kind in sent_messages(effects)} == {"NeighborRequest"}


# --- hostile and useless input ---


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
        "join below",
        "join beyond",
        "shuffle below",
        "shuffle beyond",
        "shuffle",
        "answer",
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


def test_a_view_without_room_is_refused() -> None:
    with pytest.raises(ValueError, match="active is 0; it must be at least 1"):
        HyParViewConfig(active=0)
    with pytest.raises(ValueError, match="denied is 0; it must be at least 1"):
        HyParViewConfig(denied=0)


def test_timers_nobody_set_do_nothing() -> None:
    assert node(1).handle(on.Fired("xbot"), 0) == []


def test_the_state_is_what_the_original_tells() -> None:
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
    pool = hyparview_network(60, seed)

    assert is_connected(pool)
    assert is_symmetric(pool)
    assert sum(len(view) == 5 for view in pool.views().values()) >= 54


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.thorough
def test_after_half_of_the_nodes_failed_the_others_are_one(seed: int) -> None:
    pool = hyparview_network(60, seed)
    for name in pool.random.sample(sorted(pool.nodes), 30):
        pool.kill(name)
    settle(pool, 2)

    assert is_connected(pool)
    assert is_symmetric(pool)


def actions() -> st.SearchStrategy[list[tuple[str, int, int]]]:
    kinds = st.sampled_from(["join", "leave", "kill", "shuffle", "promotion", "probe", "lose"])
    return st.lists(st.tuples(kinds, st.integers(0, 9), st.integers(0, 9)), max_size=60)


def steps(pool: OverlayNetwork, planned: list[tuple[str, int, int]]) -> Iterator[None]:
    for kind, one, other in planned:
        name, peer = node_spec(one).name, node_spec(other).name
        pool.now += SECOND_NS
        if name in pool.dead:
            continue
        if kind == "join":
            pool.handle(name, on.Join(node_spec(other)))
        elif kind == "leave":
            pool.handle(name, on.Leave())
        elif kind == "kill":
            pool.kill(name)
        elif kind == "lose":
            for lost, by in ((name, peer), (peer, name)):
                if lost not in pool.dead:
                    pool.handle(lost, on.Lost(by, "failure"))
        else:
            pool.handle(name, on.Fired(kind))
        yield


@pytest.mark.thorough
@settings(max_examples=150, deadline=None)
@given(planned=actions(), seed=st.integers(0, 1000))
def test_views_stay_bounded_and_consistent_with_the_effects(
    planned: list[tuple[str, int, int]], seed: int
) -> None:
    config = HyParViewConfig(active=2, passive=4)
    pool = OverlayNetwork(lambda mine, chance: HyParView(mine, random=chance, config=config), seed)
    for number in range(10):
        pool.add(number)

    for _ in steps(pool, planned):
        up: dict[Atom, set[Atom]] = {name: set() for name in pool.nodes}
        for name, effect in pool.log:
            if isinstance(effect, on.NeighborUp):
                assert effect.spec.name not in up[name]
                up[name].add(effect.spec.name)
            elif isinstance(effect, on.NeighborDown):
                up[name].remove(effect.spec.name)
        for name, overlay in pool.nodes.items():
            assert isinstance(overlay, HyParView)
            assert set(overlay.neighbors) == up[name]
            assert len(overlay.neighbors) <= 2
            assert len(overlay.passive) <= 4
            assert not overlay.neighbors.keys() & overlay.passive.keys()
            assert name not in overlay.neighbors.keys() | overlay.passive.keys()
        assert is_symmetric(pool)


@pytest.mark.medium
def test_messages_go_over_the_wire_as_they_are() -> None:
    pool = hyparview_network(8, 1)
    kinds = set()
    for _, effect in pool.log:
        if isinstance(effect, on.Send):
            kinds.add(type(effect.message))
            assert parse(decode(encode(effect.message.term()))) == effect.message

    assert kinds >= {Join, ForwardJoin, Neighbor, Disconnect, NeighborRequest, Shuffle}


# --- as the original does it ---


def test_the_original_asks_one_at_a_time_and_always_with_high_priority() -> None:
    loser = node(1, 2, 3, passive=(4, 5, 6), active=4, emulate_erlang=True, look_over=False)

    effects = loser.handle(on.Lost(node_spec(1).name), 0)

    (asked,) = [each for each in effects if isinstance(each, on.Send)]
    assert isinstance(asked.message, NeighborRequest)
    assert asked.message.priority == HIGH
    assert sent_messages(loser.handle(on.Lost(node_spec(2).name), 0)) == []


def test_the_original_does_not_look_for_another_while_somebody_is_left() -> None:
    loser = node(1, 2, passive=(4, 5), emulate_erlang=True)

    first = receive(loser, 1, Disconnect(node_spec(1), Disconnection(1, 1)))
    second = receive(loser, 2, Disconnect(node_spec(2), Disconnection(1, 1)))

    assert sent_messages(first) == []
    assert [kind for _, kind in sent_messages(second)] == ["NeighborRequest"]
