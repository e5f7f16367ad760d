# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.scamp import ScampConfig, ScampV1, ScampV2
from heliograph.partisan.simulator.graphs import components
from heliograph.partisan.wire import Atom, TermMap, decode, encode
from heliograph.partisan.wire.messages import (
    UNDEFINED,
    BootstrapRemoveSubscription,
    ForwardSubscription,
    KeepSubscription,
    Message,
    Ping,
    RemoveSubscription,
    ReplaceSubscription,
    ScampPing,
)
from tests.partisan.protocol.overlay.support import (
    OverlayNetwork,
    neighbor_changes,
    node_spec,
    sent_messages,
)
from tests.partisan.protocol.support import SECOND_NS

ME = node_spec(0)
VERSIONS = [ScampV1, ScampV2]
Kind = type[ScampV1] | type[ScampV2]


class Fixed(random.Random):
    """Always draws the same."""

    def __init__(self, value: float) -> None:
        super().__init__(1)
        self.value = value

    def random(self) -> float:
        return self.value


def node(kind: Kind, *view: int, keeps: bool = True, **options: Any) -> ScampV1 | ScampV2:
    made = kind(ME, random=Fixed(0.0 if keeps else 0.999), config=ScampConfig(**options))
    made.neighbors = {node_spec(each).name: node_spec(each) for each in view}
    return made


def receive(
    node: ScampV1 | ScampV2, sender: int | None, message: Message, now: int = 0
) -> list[on.Effect]:
    peer = None if sender is None else node_spec(sender).name
    return node.handle(on.Received(peer, message), now)


@pytest.mark.parametrize("kind", VERSIONS)
def test_joining_node_adds_its_contact_and_subscribes(kind: Kind) -> None:
    joiner = node(kind)

    effects = joiner.handle(on.Join(node_spec(1)), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "up")]
    assert effects[-1] == on.Send((node_spec(1),), ForwardSubscription(ME))
    assert joiner.handle(on.Join(ME), 0) == []


def test_as_in_the_original_who_joins_tells_its_neighbors_of_its_contact() -> None:
    joiner = node(ScampV2, 1, 2, emulate_erlang=True)

    effects = joiner.handle(on.Join(node_spec(3)), 0)

    told_of = [e for e in effects if isinstance(e, on.Send)][1:]
    assert {e.message for e in told_of} == {ForwardSubscription(node_spec(3))}
    assert sorted(to.name for e in told_of for to in e.to) == [
        node_spec(n).name for n in (1, 1, 2, 2)
    ]


@pytest.mark.parametrize(("kind", "copies"), [(ScampV1, 5), (ScampV2, 4)])
def test_a_contact_tells_its_view_and_some_of_it_again(kind: Kind, copies: int) -> None:
    contact = node(kind, 1, 2)

    effects = receive(contact, 3, ForwardSubscription(node_spec(3)))

    assert sent_messages(effects)[:2] == [
        (node_spec(n).name, "ForwardSubscription") for n in (1, 2)
    ]
    assert len(sent_messages(effects)) == 2 + copies
    assert contact.statistics.passed == 2 + copies


def test_a_contact_that_knows_nobody_keeps_who_comes() -> None:
    assert neighbor_changes(receive(node(ScampV1), 3, ForwardSubscription(node_spec(3)))) == [
        (node_spec(3).name, "up")
    ]


def test_a_subscription_is_kept_or_passed_on() -> None:
    keeper, other = node(ScampV1, 1), node(ScampV1, 1, 2, keeps=False)

    kept = receive(keeper, 1, ForwardSubscription(node_spec(3)))
    passed = receive(other, 1, ForwardSubscription(node_spec(3)))

    assert neighbor_changes(kept) == [(node_spec(3).name, "up")]
    assert sent_messages(kept) == []
    assert len(sent_messages(passed)) == 1
    assert (keeper.statistics.kept, other.statistics.passed) == (1, 1)


def test_version_2_confirms_a_kept_subscription() -> None:
    kept = receive(node(ScampV2, 1), 1, ForwardSubscription(node_spec(3)))

    assert sent_messages(kept) == [(node_spec(3).name, "KeepSubscription")]


def test_the_probability_to_keep_falls_with_the_view() -> None:
    for size, draw, keeps in ((1, 0.49, True), (1, 0.51, False), (9, 0.09, True), (9, 0.11, False)):
        keeper = node(ScampV1, *range(1, 1 + size))
        keeper._random = Fixed(draw)
        assert (
            bool(neighbor_changes(receive(keeper, 1, ForwardSubscription(node_spec(99))))) is keeps
        )
    original = node(ScampV1, *range(1, 10), emulate_erlang=True)
    original._random = Fixed(0.39)
    assert neighbor_changes(receive(original, 99, ForwardSubscription(node_spec(99))))


def test_a_full_view_keeps_nobody() -> None:
    full = node(ScampV1, 1, 2, view=2)

    assert neighbor_changes(receive(full, 1, ForwardSubscription(node_spec(3)))) == []


def test_ones_own_subscription_goes_on_until_somebody_keeps_it() -> None:
    own = node(ScampV1, 1)

    assert receive(own, 1, ForwardSubscription(ME)) == [
        on.Send((node_spec(1),), ForwardSubscription(ME))
    ]
    assert list(own.neighbors) == [node_spec(1).name]


def test_a_subscription_that_comes_again_and_again_is_dropped() -> None:
    tired = node(ScampV1, 1, 2, passes=2)
    for _ in range(2):
        assert sent_messages(receive(tired, 1, ForwardSubscription(node_spec(2))))

    assert receive(tired, 1, ForwardSubscription(node_spec(2))) == []
    assert tired.statistics.dropped == 1
    tired.handle(on.Fired("periodic"), 0)
    assert sent_messages(receive(tired, 1, ForwardSubscription(node_spec(2))))


def test_a_subscription_that_nobody_else_can_take_ends() -> None:
    assert receive(node(ScampV1, 3), 3, ForwardSubscription(node_spec(3))) == []
    assert receive(node(ScampV1, 3), 9, ForwardSubscription(node_spec(3))) == []


def test_as_in_the_original_it_may_go_to_the_node_that_it_is_of() -> None:
    alone = node(ScampV1, 3, emulate_erlang=True)

    passed = on.Send((node_spec(3),), ForwardSubscription(node_spec(3)))
    assert receive(alone, 9, ForwardSubscription(node_spec(3))) == [passed]


def test_subscription_history_is_bounded() -> None:
    tired = node(ScampV1, 1, keeps=False, view=3)
    for number in range(10, 20):
        receive(tired, 1, ForwardSubscription(node_spec(number)))

    assert len(tired._forward_counts) == 3


@pytest.mark.parametrize("kind", VERSIONS)
def test_neighbors_are_pinged_periodically(kind: Kind) -> None:
    pinging = node(kind, 1, 2)

    start = pinging.handle(on.Start(), 0)
    effects = pinging.handle(on.Fired("periodic"), 10 * SECOND_NS)

    assert start == [on.SetTimer("periodic", 10 * SECOND_NS)]
    assert effects == [
        on.SetTimer("periodic", 20 * SECOND_NS),
        on.Send((node_spec(1), node_spec(2)), ScampPing(ME)),
    ]
    assert pinging.handle(on.Fired("other"), 0) == []


def test_node_without_pings_resubscribes() -> None:
    lonely = node(ScampV1, 1)
    receive(lonely, 1, ScampPing(node_spec(1)), 0)

    early = lonely.handle(on.Fired("periodic"), 100 * SECOND_NS)
    late = lonely.handle(on.Fired("periodic"), 101 * SECOND_NS)

    assert sent_messages(early) == [(node_spec(1).name, "ScampPing")]
    assert sent_messages(late) == [
        (node_spec(1).name, "ForwardSubscription"),
        (node_spec(1).name, "ScampPing"),
    ]


def test_so_does_who_has_never_heard_one_since_it_joined_and_soon() -> None:
    lonely, original = node(ScampV1), node(ScampV1, emulate_erlang=True)
    for each in (lonely, original):
        each.handle(on.Join(node_spec(1)), 0)

    early = lonely.handle(on.Fired("periodic"), 20 * SECOND_NS)
    asked = [each.handle(on.Fired("periodic"), 21 * SECOND_NS) for each in (lonely, original)]

    assert [kind for _, kind in sent_messages(early)] == ["ScampPing"]
    assert [sent_messages(effects)[0][1] for effects in asked] == [
        "ForwardSubscription",
        "ScampPing",
    ]


def test_in_version_2_not_if_it_was_told_that_somebody_has_it() -> None:
    known = node(ScampV2)
    known.handle(on.Join(node_spec(1)), 0)
    receive(known, 1, KeepSubscription(node_spec(1)))

    soon = known.handle(on.Fired("periodic"), 21 * SECOND_NS)
    late = known.handle(on.Fired("periodic"), 101 * SECOND_NS)

    assert [kind for _, kind in sent_messages(soon)] == ["ScampPing"]
    assert [kind for _, kind in sent_messages(late)] == ["ForwardSubscription", "ScampPing"]


def test_isolated_node_resubscribes_via_contact() -> None:
    lonely = node(ScampV1)
    lonely.handle(on.Join(node_spec(1)), 0)

    lost = lonely.handle(on.Lost(node_spec(1).name, "timeout"), 0)
    again = lonely.handle(on.Fired("periodic"), 0)

    assert neighbor_changes(lost) == [(node_spec(1).name, "timeout")]
    assert sent_messages(again) == [(node_spec(1).name, "ForwardSubscription")]
    assert sent_messages(node(ScampV1).handle(on.Fired("periodic"), 0)) == []


@pytest.mark.parametrize("kind", VERSIONS)
def test_pinged_node_connects_back_to_a_non_neighbor(
    kind: Kind,
) -> None:
    known, original = node(kind, 1), node(kind, 1, emulate_erlang=True)

    assert receive(known, 1, ScampPing(node_spec(1))) == []
    assert receive(known, 2, ScampPing(node_spec(2))) == [
        on.Connect((node_spec(2),), 30 * SECOND_NS)
    ]
    assert receive(original, 2, ScampPing(node_spec(2))) == []


def test_isolated_node_rejoins_immediately_via_the_last_ping_sender() -> None:
    lonely = node(ScampV1, 1)
    for each in (2, 3, 1):
        receive(lonely, each, ScampPing(node_spec(each)))

    lost = lonely.handle(on.Lost(node_spec(1).name), 0)
    lost_again = lonely.handle(on.Lost(node_spec(3).name), 0)

    assert neighbor_changes(lost)[-1] == (node_spec(3).name, "up")
    assert sent_messages(lost) == [(node_spec(3).name, "ForwardSubscription")]
    assert neighbor_changes(lost_again)[-1] == (node_spec(2).name, "up")
    assert neighbor_changes(lonely.handle(on.Lost(node_spec(2).name), 0)) == [
        (node_spec(2).name, "failure")
    ]
    assert lonely.statistics.renewed == 2


def test_but_not_through_who_has_left() -> None:
    lonely = node(ScampV1, 1)
    receive(lonely, 1, ScampPing(node_spec(1)))

    receive(lonely, 1, RemoveSubscription(node_spec(1)))

    assert sent_messages(lonely.handle(on.Fired("periodic"), 0)) == []


def test_ping_senders_are_bounded() -> None:
    known = node(ScampV1, 1, view=2)
    for each in (2, 3, 4):
        receive(known, each, ScampPing(node_spec(each)))
    for each in (4, 3, 1):
        known.handle(on.Lost(node_spec(each).name), 0)

    assert known.neighbors == {}


def test_in_version_1_who_leaves_is_forgotten_by_all_that_hear_of_it() -> None:
    leaver, other = node(ScampV1, 1, 2), node(ScampV1, 3, 1)

    effects = leaver.handle(on.Leave(), 0)
    heard = receive(other, 1, RemoveSubscription(node_spec(3)))

    assert sent_messages(effects) == [(node_spec(n).name, "RemoveSubscription") for n in (1, 2)]
    assert neighbor_changes(effects) == [(node_spec(n).name, "leave") for n in (1, 2)]
    assert effects[-1] == on.Left()
    assert sent_messages(heard) == [(node_spec(1).name, "RemoveSubscription")]
    assert neighbor_changes(heard) == [(node_spec(3).name, "leave")]
    assert receive(other, 1, RemoveSubscription(node_spec(3))) == []


def test_in_version_1_another_may_be_removed() -> None:
    remover = node(ScampV1, 1, 2)

    effects = remover.handle(on.Leave(node_spec(2)), 0)

    assert sent_messages(effects) == [(node_spec(n).name, "RemoveSubscription") for n in (1, 2)]
    assert neighbor_changes(effects) == [(node_spec(2).name, "leave")]


@pytest.mark.parametrize("kind", VERSIONS)
def test_removed_node_leaves_the_cluster(kind: Kind) -> None:
    removed = node(kind, 1)

    effects = receive(removed, 1, RemoveSubscription(ME))

    assert effects[-1] == on.Left(removed=True)
    assert not removed.neighbors
    assert removed.handle(on.Leave(), 0)[-1] == on.Left()


@pytest.mark.parametrize("kind", VERSIONS)
def test_departed_node_ignores_subscriptions_that_were_in_flight(kind: Kind) -> None:
    overlay = node(kind, 1)
    overlay.handle(on.Leave(), 0)

    assert receive(overlay, 1, ForwardSubscription(node_spec(2))) == []
    assert receive(overlay, 1, ScampPing(node_spec(1))) == []


def test_erlang_emulation_sends_no_additional_leave_notices() -> None:
    overlay = node(ScampV1, 1, emulate_erlang=True)
    receive(overlay, 2, ScampPing(node_spec(2)))

    effects = overlay.handle(on.Leave(), 0)

    assert sent_messages(effects) == [(node_spec(1).name, "RemoveSubscription")]


def test_the_last_neighbor_is_forgotten_silently() -> None:
    assert sent_messages(receive(node(ScampV1, 3), 3, RemoveSubscription(node_spec(3)))) == []


def test_in_version_2_who_leaves_gives_others_in_its_place() -> None:
    leaver = node(ScampV2, 1, 2, copies=2)
    for each in (11, 12, 13):
        receive(leaver, each, KeepSubscription(node_spec(each)))

    effects = leaver.handle(on.Leave(), 0)

    assert [(e.to, e.message) for e in effects if isinstance(e, on.Send)] == [
        ((node_spec(1), node_spec(2)), BootstrapRemoveSubscription(ME)),
        ((node_spec(11),), ReplaceSubscription(ME, node_spec(1))),
        ((node_spec(12),), ReplaceSubscription(ME, node_spec(2))),
        ((node_spec(13),), RemoveSubscription(ME)),
    ]
    assert effects[-1] == on.Left()


def test_in_version_2_others_may_ask_a_node_to_leave() -> None:
    remover, leaver = node(ScampV2, 1), node(ScampV2, 1)

    asked = remover.handle(on.Leave(node_spec(1)), 0)

    assert sent_messages(asked) == [(node_spec(1).name, "BootstrapRemoveSubscription")]
    assert receive(leaver, 1, BootstrapRemoveSubscription(node_spec(1))) == []
    assert receive(leaver, 1, BootstrapRemoveSubscription(ME))[-1] == on.Left(removed=True)
    assert sent_messages(node(ScampV2).handle(on.Leave(), 0)) == []
    assert sent_messages(node(ScampV1).handle(on.Leave(), 0)) == []


def test_a_replacement_takes_the_leavers_place() -> None:
    other = node(ScampV2, 1)

    effects = receive(other, 1, ReplaceSubscription(node_spec(1), node_spec(2)))

    assert neighbor_changes(effects) == [(node_spec(1).name, "leave"), (node_spec(2).name, "up")]
    assert sent_messages(effects) == [(node_spec(2).name, "KeepSubscription")]
    assert receive(other, 1, ReplaceSubscription(node_spec(1), node_spec(3))) == []
    assert neighbor_changes(receive(other, 2, ReplaceSubscription(node_spec(2), ME))) == [
        (node_spec(2).name, "leave")
    ]


def test_in_view_is_bounded() -> None:
    known = node(ScampV2, view=2)
    assert isinstance(known, ScampV2)
    for each in (1, 2, 3):
        receive(known, each, KeepSubscription(node_spec(each)))
    known.handle(on.Lost(node_spec(3).name), 0)

    assert list(known.in_view) == [node_spec(2).name]


@pytest.mark.parametrize("kind", VERSIONS)
def test_forged_and_useless_messages_are_dropped(kind: Kind) -> None:
    target = node(kind, 1)

    forged = on.Dropped(node_spec(2).name, "scamp_ping", "forged")
    assert receive(target, 2, ScampPing(node_spec(1))) == [forged]
    assert receive(target, 1, Ping(Atom("n"), 1, 2)) == [
        on.Dropped(node_spec(1).name, "ping", "unknown")
    ]
    assert (target.statistics.forged, target.statistics.unknown) == (1, 1)
    assert receive(target, None, ScampPing(node_spec(1))) == []
    assert target.handle(on.Met(node_spec(1).name), 0) == []
    assert target.statistics.forged == 1


def test_states_are_what_the_originals_tell() -> None:
    one = ScampV1(ME, random=random.Random(1), actor=b"a", system_offset=1_795_344_518 * SECOND_NS)
    two = ScampV2(ME, random=random.Random(1), actor=b"a")
    for scamp in (one, two):
        scamp.handle(on.Join(node_spec(1)), 0)

    match decode(encode(one.state())):
        case ("scamp_v1", b"a", view, last):
            assert isinstance(view, TermMap)
            assert [*view] == [ME.term(), node_spec(1).term()]
            assert last == UNDEFINED
        case other:
            pytest.fail(str(other))
    one.handle(on.Received(None, ScampPing(node_spec(1))), 145_000_000)
    match one.state():
        case (_, _, _, last):
            assert last == (1795, 344_518, 145_000)
    me, contact = ME.term(), node_spec(1).term()
    assert two.state() == (Atom("scamp_v2"), me, b"a", [contact, me], [], UNDEFINED)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", VERSIONS)
@pytest.mark.parametrize("seed", range(3))
def test_views_grow_with_the_cluster_and_hold_it_together(kind: Kind, seed: int) -> None:
    pool = OverlayNetwork(lambda mine, chance: kind(mine, random=chance), seed)
    nodes = [pool.add(0)]
    for each in range(1, 60):
        nodes.append(pool.add(each))
        pool.handle(nodes[-1].name, on.Join(pool.random.choice(nodes[:-1])))
    views = pool.views()
    numbers = {name: at for at, name in enumerate(views)}

    graph = [[numbers[each] for each in view] for view in views.values()]

    assert components(graph) == [60]
    assert 8 < sum(map(len, graph)) / 60 < 40  # (c + 1) ln 60 is 25
