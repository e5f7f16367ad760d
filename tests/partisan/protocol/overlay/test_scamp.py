# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.scamp import ScampConfig, ScampV1, ScampV2
from heliograph.partisan.simulator._graphs import components
from heliograph.partisan.wire import Atom, TermMap, decode, encode
from heliograph.partisan.wire._messages import (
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


class FixedRandom(random.Random):
    """A generator whose `random` method always returns the same value."""

    def __init__(self, value: float) -> None:
        super().__init__(1)
        self.value = value

    def random(self) -> float:
        return self.value


def node(kind: Kind, *view: int, keeps: bool = True, **options: Any) -> ScampV1 | ScampV2:
    overlay = kind(ME, random=FixedRandom(0.0 if keeps else 0.999), config=ScampConfig(**options))
    overlay.neighbors = {node_spec(number).name: node_spec(number) for number in view}
    return overlay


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


def test_erlang_emulation_forwards_the_contact_to_the_neighbors() -> None:
    joiner = node(ScampV2, 1, 2, emulate_erlang=True)

    effects = joiner.handle(on.Join(node_spec(3)), 0)

    forwarded = [effect for effect in effects if isinstance(effect, on.Send)][1:]
    assert {effect.message for effect in forwarded} == {ForwardSubscription(node_spec(3))}
    assert sorted(to.name for effect in forwarded for to in effect.to) == [
        node_spec(number).name for number in (1, 1, 2, 2)
    ]


@pytest.mark.parametrize(("kind", "copies"), [(ScampV1, 5), (ScampV2, 4)])
def test_contact_forwards_a_subscription_to_its_view_with_extra_copies(
    kind: Kind, copies: int
) -> None:
    contact = node(kind, 1, 2)

    effects = receive(contact, 3, ForwardSubscription(node_spec(3)))

    assert sent_messages(effects)[:2] == [
        (node_spec(number).name, "ForwardSubscription") for number in (1, 2)
    ]
    assert len(sent_messages(effects)) == 2 + copies
    assert contact.statistics.passed == 2 + copies


def test_contact_with_an_empty_view_keeps_the_subscription() -> None:
    assert neighbor_changes(receive(node(ScampV1), 3, ForwardSubscription(node_spec(3)))) == [
        (node_spec(3).name, "up")
    ]


def test_subscription_is_kept_or_forwarded() -> None:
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


def test_keep_probability_decreases_with_the_view_size() -> None:
    for size, draw, keeps in ((1, 0.49, True), (1, 0.51, False), (9, 0.09, True), (9, 0.11, False)):
        keeper = node(ScampV1, *range(1, 1 + size))
        keeper._random = FixedRandom(draw)
        assert (
            bool(neighbor_changes(receive(keeper, 1, ForwardSubscription(node_spec(99))))) is keeps
        )
    emulating = node(ScampV1, *range(1, 10), emulate_erlang=True)
    emulating._random = FixedRandom(0.39)
    assert neighbor_changes(receive(emulating, 99, ForwardSubscription(node_spec(99))))


def test_full_view_keeps_no_subscription() -> None:
    full = node(ScampV1, 1, 2, max_view_size=2)

    assert neighbor_changes(receive(full, 1, ForwardSubscription(node_spec(3)))) == []


def test_node_forwards_its_own_subscription() -> None:
    overlay = node(ScampV1, 1)

    assert receive(overlay, 1, ForwardSubscription(ME)) == [
        on.Send((node_spec(1),), ForwardSubscription(ME))
    ]
    assert list(overlay.neighbors) == [node_spec(1).name]


def test_subscription_is_dropped_after_too_many_passes() -> None:
    overlay = node(ScampV1, 1, 2, max_forwards=2)
    for _ in range(2):
        assert sent_messages(receive(overlay, 1, ForwardSubscription(node_spec(2))))

    assert receive(overlay, 1, ForwardSubscription(node_spec(2))) == []
    assert overlay.statistics.dropped == 1
    overlay.handle(on.Fired("periodic"), 0)
    assert sent_messages(receive(overlay, 1, ForwardSubscription(node_spec(2))))


def test_subscription_is_not_forwarded_to_its_subscriber() -> None:
    assert not sent_messages(receive(node(ScampV1, 3), 3, ForwardSubscription(node_spec(3))))
    assert receive(node(ScampV1, 3), 9, ForwardSubscription(node_spec(3))) == []


def test_version_1_reconnects_to_a_subscriber_that_is_still_in_its_view() -> None:
    effects = receive(node(ScampV1, 3), 3, ForwardSubscription(node_spec(3)))

    assert effects == [on.Connect((node_spec(3),))]


def test_erlang_emulation_may_forward_a_subscription_to_its_subscriber() -> None:
    alone = node(ScampV1, 3, emulate_erlang=True)

    passed = on.Send((node_spec(3),), ForwardSubscription(node_spec(3)))
    assert receive(alone, 9, ForwardSubscription(node_spec(3))) == [passed]


def test_subscription_history_is_bounded() -> None:
    overlay = node(ScampV1, 1, keeps=False, max_view_size=3)
    for number in range(10, 20):
        receive(overlay, 1, ForwardSubscription(node_spec(number)))

    assert len(overlay._forward_counts) == 3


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
    isolated = node(ScampV1, 1)
    receive(isolated, 1, ScampPing(node_spec(1)), 0)

    early = isolated.handle(on.Fired("periodic"), 100 * SECOND_NS)
    late = isolated.handle(on.Fired("periodic"), 101 * SECOND_NS)

    assert sent_messages(early) == [(node_spec(1).name, "ScampPing")]
    assert sent_messages(late) == [
        (node_spec(1).name, "ForwardSubscription"),
        (node_spec(1).name, "ScampPing"),
    ]


def test_node_that_was_never_pinged_resubscribes_after_two_intervals() -> None:
    isolated, emulating = node(ScampV1), node(ScampV1, emulate_erlang=True)
    for overlay in (isolated, emulating):
        overlay.handle(on.Join(node_spec(1)), 0)

    early = isolated.handle(on.Fired("periodic"), 20 * SECOND_NS)
    responses = [
        overlay.handle(on.Fired("periodic"), 21 * SECOND_NS) for overlay in (isolated, emulating)
    ]

    assert [kind for _, kind in sent_messages(early)] == ["ScampPing"]
    assert [sent_messages(effects)[0][1] for effects in responses] == [
        "ForwardSubscription",
        "ScampPing",
    ]


def test_version_2_confirmation_prevents_the_early_resubscription() -> None:
    overlay = node(ScampV2)
    overlay.handle(on.Join(node_spec(1)), 0)
    receive(overlay, 1, KeepSubscription(node_spec(1)))

    soon = overlay.handle(on.Fired("periodic"), 21 * SECOND_NS)
    late = overlay.handle(on.Fired("periodic"), 101 * SECOND_NS)

    assert [kind for _, kind in sent_messages(soon)] == ["ScampPing"]
    assert [kind for _, kind in sent_messages(late)] == ["ForwardSubscription", "ScampPing"]


def test_isolated_node_resubscribes_via_contact() -> None:
    isolated = node(ScampV1)
    isolated.handle(on.Join(node_spec(1)), 0)

    lost = isolated.handle(on.Lost(node_spec(1).name, "timeout"), 0)
    again = isolated.handle(on.Fired("periodic"), 0)

    assert neighbor_changes(lost) == [(node_spec(1).name, "timeout")]
    assert sent_messages(again) == [(node_spec(1).name, "ForwardSubscription")]
    assert sent_messages(node(ScampV1).handle(on.Fired("periodic"), 0)) == []


@pytest.mark.parametrize("kind", VERSIONS)
def test_pinged_node_connects_back_to_a_non_neighbor(
    kind: Kind,
) -> None:
    overlay, emulating = node(kind, 1), node(kind, 1, emulate_erlang=True)

    assert receive(overlay, 1, ScampPing(node_spec(1))) == []
    assert receive(overlay, 2, ScampPing(node_spec(2))) == [
        on.Connect((node_spec(2),), 30 * SECOND_NS)
    ]
    assert receive(emulating, 2, ScampPing(node_spec(2))) == []


def test_isolated_node_rejoins_immediately_via_the_last_ping_sender() -> None:
    isolated = node(ScampV1, 1)
    for number in (2, 3, 1):
        receive(isolated, number, ScampPing(node_spec(number)))

    lost = isolated.handle(on.Lost(node_spec(1).name), 0)
    lost_again = isolated.handle(on.Lost(node_spec(3).name), 0)

    assert neighbor_changes(lost)[-1] == (node_spec(3).name, "up")
    assert sent_messages(lost) == [(node_spec(3).name, "ForwardSubscription")]
    assert neighbor_changes(lost_again)[-1] == (node_spec(2).name, "up")
    assert neighbor_changes(isolated.handle(on.Lost(node_spec(2).name), 0)) == [
        (node_spec(2).name, "failure")
    ]
    assert isolated.statistics.renewed == 2


def test_isolated_node_does_not_rejoin_via_a_departed_node() -> None:
    isolated = node(ScampV1, 1)
    receive(isolated, 1, ScampPing(node_spec(1)))

    receive(isolated, 1, RemoveSubscription(node_spec(1)))

    assert sent_messages(isolated.handle(on.Fired("periodic"), 0)) == []


def test_ping_senders_are_bounded() -> None:
    overlay = node(ScampV1, 1, max_view_size=2)
    for number in (2, 3, 4):
        receive(overlay, number, ScampPing(node_spec(number)))
    for number in (4, 3, 1):
        overlay.handle(on.Lost(node_spec(number).name), 0)

    assert overlay.neighbors == {}


def test_version_1_propagates_a_leave_notice() -> None:
    leaver, other = node(ScampV1, 1, 2), node(ScampV1, 3, 1)

    effects = leaver.handle(on.Leave(), 0)
    forwarded = receive(other, 1, RemoveSubscription(node_spec(3)))

    assert sent_messages(effects) == [
        (node_spec(number).name, "RemoveSubscription") for number in (1, 2)
    ]
    assert neighbor_changes(effects) == [(node_spec(number).name, "leave") for number in (1, 2)]
    assert effects[-1] == on.Left()
    assert sent_messages(forwarded) == [(node_spec(1).name, "RemoveSubscription")]
    assert neighbor_changes(forwarded) == [(node_spec(3).name, "leave")]
    assert receive(other, 1, RemoveSubscription(node_spec(3))) == []


def test_version_1_removes_a_neighbor_and_notifies_the_view() -> None:
    remover = node(ScampV1, 1, 2)

    effects = remover.handle(on.Leave(node_spec(2)), 0)

    assert sent_messages(effects) == [
        (node_spec(number).name, "RemoveSubscription") for number in (1, 2)
    ]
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


def test_leave_notice_of_the_last_neighbor_is_not_forwarded() -> None:
    assert sent_messages(receive(node(ScampV1, 3), 3, RemoveSubscription(node_spec(3)))) == []


def test_version_2_hands_its_neighbors_over_when_it_leaves() -> None:
    leaver = node(ScampV2, 1, 2, copies=2)
    for number in (11, 12, 13):
        receive(leaver, number, KeepSubscription(node_spec(number)))

    effects = leaver.handle(on.Leave(), 0)

    assert [(effect.to, effect.message) for effect in effects if isinstance(effect, on.Send)] == [
        ((node_spec(1), node_spec(2)), BootstrapRemoveSubscription(ME)),
        ((node_spec(11),), ReplaceSubscription(ME, node_spec(1))),
        ((node_spec(12),), ReplaceSubscription(ME, node_spec(2))),
        ((node_spec(13),), RemoveSubscription(ME)),
    ]
    assert effects[-1] == on.Left()


def test_version_2_node_leaves_on_request() -> None:
    remover, leaver = node(ScampV2, 1), node(ScampV2, 1)

    effects = remover.handle(on.Leave(node_spec(1)), 0)

    assert sent_messages(effects) == [(node_spec(1).name, "BootstrapRemoveSubscription")]
    assert receive(leaver, 1, BootstrapRemoveSubscription(node_spec(1))) == []
    assert receive(leaver, 1, BootstrapRemoveSubscription(ME))[-1] == on.Left(removed=True)
    assert sent_messages(node(ScampV2).handle(on.Leave(), 0)) == []
    assert sent_messages(node(ScampV1).handle(on.Leave(), 0)) == []


def test_replacement_takes_the_place_of_the_departed_node() -> None:
    other = node(ScampV2, 1)

    effects = receive(other, 1, ReplaceSubscription(node_spec(1), node_spec(2)))

    assert neighbor_changes(effects) == [(node_spec(1).name, "leave"), (node_spec(2).name, "up")]
    assert sent_messages(effects) == [(node_spec(2).name, "KeepSubscription")]
    assert receive(other, 1, ReplaceSubscription(node_spec(1), node_spec(3))) == []
    assert neighbor_changes(receive(other, 2, ReplaceSubscription(node_spec(2), ME))) == [
        (node_spec(2).name, "leave")
    ]


def test_in_view_is_bounded() -> None:
    overlay = node(ScampV2, max_view_size=2)
    assert isinstance(overlay, ScampV2)
    for number in (1, 2, 3):
        receive(overlay, number, KeepSubscription(node_spec(number)))
    overlay.handle(on.Lost(node_spec(3).name), 0)

    assert list(overlay.in_view) == [node_spec(2).name]


@pytest.mark.parametrize("kind", VERSIONS)
def test_forged_and_unknown_messages_are_dropped(kind: Kind) -> None:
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


def test_states_have_the_erlang_format() -> None:
    version_1 = ScampV1(
        ME, random=random.Random(1), actor=b"a", system_offset=1_795_344_518 * SECOND_NS
    )
    version_2 = ScampV2(ME, random=random.Random(1), actor=b"a")
    for scamp in (version_1, version_2):
        scamp.handle(on.Join(node_spec(1)), 0)

    match decode(encode(version_1.state())):
        case ("scamp_v1", b"a", view, last):
            assert isinstance(view, TermMap)
            assert [*view] == [ME.term(), node_spec(1).term()]
            assert last == UNDEFINED
        case other:
            pytest.fail(str(other))
    version_1.handle(on.Received(None, ScampPing(node_spec(1))), 145_000_000)
    match version_1.state():
        case (_, _, _, last):
            assert last == (1795, 344_518, 145_000)
    own_term, contact = ME.term(), node_spec(1).term()
    assert version_2.state() == (
        Atom("scamp_v2"),
        own_term,
        b"a",
        [contact, own_term],
        [],
        UNDEFINED,
    )


@pytest.mark.thorough
@pytest.mark.parametrize("kind", VERSIONS)
@pytest.mark.parametrize("seed", range(3))
def test_views_have_logarithmic_size_and_connect_the_cluster(kind: Kind, seed: int) -> None:
    network = OverlayNetwork(lambda spec, rng: kind(spec, random=rng), seed)
    nodes = [network.add(0)]
    for peer in range(1, 60):
        nodes.append(network.add(peer))
        network.handle(nodes[-1].name, on.Join(network.random.choice(nodes[:-1])))
    views = network.views()
    numbers = {name: index for index, name in enumerate(views)}

    graph = [[numbers[peer] for peer in view] for view in views.values()]

    assert components(graph) == [60]
    assert 8 < sum(map(len, graph)) / 60 < 40  # (c + 1) ln 60 is 25


@pytest.mark.parametrize(("name", "value"), [("max_view_size", 0), ("copies", -1)])
def test_config_warns_of_a_size_below_its_minimum(name, value):
    with pytest.warns(UserWarning, match=name) as warned:
        ScampConfig(**{name: value})

    assert warned[0].filename == __file__
