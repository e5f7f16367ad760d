# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.partisan import _managers as managers
from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.overlay.xbot import XBotConfig
from heliograph.partisan._protocol.overlay_core import Footing
from heliograph.partisan.wire import NodeSpec
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Optimization,
    OptimizationReply,
    Replace,
    ReplaceReply,
    Switch,
    SwitchReply,
)
from tests.partisan.protocol.overlay.support import (
    OverlayNetwork,
    neighbor_changes,
    node_spec,
    receive,
    sent_messages,
)
from tests.partisan.protocol.support import SECOND_NS

Distances = dict[frozenset[int], float]


def number(spec: NodeSpec) -> int:
    return int(spec.name.partition("@")[0][1:])


def xbot_node(
    own_number: int,
    neighbors: Any,
    passive: Any = (),
    distances: Distances | None = None,
    active: int = 2,
    unbiased: int = 1,
) -> HyParView:
    costs = distances or {}
    return HyParView(
        node_spec(own_number),
        random=random.Random(1),
        config=HyParViewConfig(active=active, xbot=XBotConfig(unbiased=unbiased)),
        neighbors=[node_spec(peer) for peer in neighbors],
        passive=[node_spec(peer) for peer in passive],
        distance=lambda other: costs.get(frozenset({own_number, number(other)})),
    )


FAR: Distances = {frozenset({0, 1}): 5.0, frozenset({0, 2}): 9.0, frozenset({0, 3}): 2.0}


def test_initiator_offers_to_swap_its_farthest_biased_neighbor() -> None:
    node = xbot_node(0, (1, 2), (3,), FAR)

    effects = node.handle(on.Fired("xbot"), 0)

    assert sent_messages(effects)[0][1] == "Neighbor"
    assert [effects[0], *effects[2:]] == [
        on.SetTimer("xbot", 30 * SECOND_NS),
        on.Send(
            (node_spec(3),), Optimization(UNDEFINED, node_spec(1), node_spec(0), node_spec(3), None)
        ),
    ]
    assert node.statistics.optimizations == 1


@pytest.mark.parametrize(("unbiased", "kept"), [(0, set()), (1, {2}), (2, {2, 1}), (3, {2, 1, 4})])
def test_unbiased_neighbors_are_never_replaced(unbiased: int, kept: set[int]) -> None:
    distances = {**FAR, frozenset({0, 4}): 3.0, frozenset({0, 5}): 2.5}
    node = xbot_node(0, (1, 2, 4, 5), (3,), distances, active=4, unbiased=unbiased)

    effect = node.handle(on.Fired("xbot"), 0)[-1]

    assert isinstance(effect, on.Send)
    assert isinstance(effect.message, Optimization)
    assert number(effect.message.old) == next(peer for peer in (2, 1, 4, 5) if peer not in kept)


@pytest.mark.parametrize(
    ("neighbors", "passive", "distances"),
    [
        ((1, 2), (3,), {**FAR, frozenset({0, 3}): 10.0}),  # the candidate is farther away
        ((1,), (3,), FAR),  # the active view has a free slot
        ((1, 2), (), FAR),  # there is no candidate
        ((1, 2), (3,), {frozenset({0, 3}): 1.0}),  # no neighbor is measured
    ],
    ids=["farther", "free slot", "no candidate", "unmeasured"],
)
def test_neighbors_are_not_swapped_without_benefit(
    neighbors: tuple[int, ...], passive: tuple[int, ...], distances: Distances
) -> None:
    effects = xbot_node(0, neighbors, passive, distances).handle(on.Fired("xbot"), 0)

    assert [kind for _, kind in sent_messages(effects)] == ["Neighbor"]


def test_unmeasured_candidate_is_dialed() -> None:
    costs = {frozenset({0, 1}): 1.0, frozenset({0, 2}): 9.0}

    effects = xbot_node(0, (1, 2), (3,), costs).handle(on.Fired("xbot"), 0)

    assert effects[2:] == [on.Connect((node_spec(3),))]


def test_periodic_neighbor_message_repairs_an_asymmetric_link() -> None:
    one, other = xbot_node(0, (1,)), xbot_node(1, ())
    (_, effect) = one.handle(on.Fired("xbot"), 0)
    assert isinstance(effect, on.Send)

    assert neighbor_changes(receive(other, 0, effect.message)) == [(node_spec(0).name, "up")]
    assert neighbor_changes(receive(other, 0, effect.message)) == []  # it is already a neighbor

    disconnect = other.drop(node_spec(0), 0)[0]  # this message is never delivered
    assert isinstance(disconnect, on.Send)
    (reminder,) = receive(other, 0, effect.message)
    assert isinstance(reminder, on.Send)
    assert neighbor_changes(receive(one, 1, reminder.message)) == [(node_spec(1).name, "evicted")]
    assert xbot_node(0, ()).handle(on.Fired("xbot"), 0) == [on.SetTimer("xbot", 30 * SECOND_NS)]


def test_start_sets_the_optimization_timer() -> None:
    effects = xbot_node(0, (1, 2)).handle(on.Start(), 0)

    assert on.SetTimer("xbot", 30 * SECOND_NS) in effects


def test_xbot_is_disabled_without_a_distance_function() -> None:
    plain = HyParView(
        node_spec(0), random=random.Random(1), config=HyParViewConfig(xbot=XBotConfig())
    )

    assert plain.handle(on.Fired("xbot"), 0) == []


def test_candidate_with_a_free_slot_accepts_the_initiator() -> None:
    candidate = xbot_node(3, (4,))

    effects = receive(
        candidate, 0, Optimization(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), None)
    )

    assert neighbor_changes(effects) == [(node_spec(0).name, "up")]
    assert sent_messages(effects) == [(node_spec(0).name, "OptimizationReply")]


def test_full_candidate_rejects_a_distant_initiator() -> None:
    distances = {frozenset({3, 4}): 1.0, frozenset({3, 5}): 2.0, frozenset({3, 0}): 5.0}
    candidate = xbot_node(3, (4, 5), distances=distances)

    effects = receive(
        candidate, 0, Optimization(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), None)
    )

    reply = OptimizationReply(False, node_spec(2), node_spec(0), node_spec(3), None)
    assert effects == [on.Send((node_spec(0),), reply)]
    initiator = xbot_node(0, (1, 2))
    assert receive(initiator, 3, reply) == []
    assert initiator.statistics.unoptimized == 1


def test_replace_is_rejected_if_the_new_link_would_be_longer() -> None:
    distances = {frozenset({4, 3}): 1.0, frozenset({4, 2}): 5.0}
    disconnected = xbot_node(4, (3, 6), distances=distances)

    effects = receive(
        disconnected, 3, Replace(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), node_spec(4))
    )

    reply = ReplaceReply(False, node_spec(2), node_spec(0), node_spec(3), node_spec(4))
    assert effects == [on.Send((node_spec(3),), reply)]
    refusal = receive(xbot_node(3, (4, 5)), 4, reply)
    assert sent_messages(refusal) == [(node_spec(0).name, "OptimizationReply")]
    assert neighbor_changes(refusal) == []


def test_replace_is_rejected_until_the_new_link_is_measured() -> None:
    disconnected = xbot_node(4, (3, 6), distances={frozenset({4, 3}): 1.0})

    effects = receive(
        disconnected, 3, Replace(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), node_spec(4))
    )

    assert sent_messages(effects) == [(node_spec(3).name, "ReplaceReply")]
    assert effects[1:] == [on.Connect((node_spec(2),))]
    neighbor = receive(
        disconnected, 3, Replace(UNDEFINED, node_spec(6), node_spec(0), node_spec(3), node_spec(4))
    )
    assert len(neighbor) == 1  # the nodes are already neighbors


@pytest.mark.parametrize("kind", [Replace, Switch])
def test_unbiased_neighbor_is_not_given_up_for_another_nodes_swap(kind: type) -> None:
    # n4 would replace the candidate n3 with n2, and n2 the initiator n0 with n4.
    own, distant, sender = (4, 3, 3) if kind is Replace else (2, 0, 4)
    distances = {frozenset({own, distant}): 9.0, frozenset({own, 6}): 1.0, frozenset({4, 2}): 2.0}
    node = xbot_node(own, (distant, 6), distances=distances)

    (reply,) = receive(node, sender, kind(UNDEFINED, *map(node_spec, (2, 0, 3, 4))))

    assert isinstance(reply, on.Send)
    assert isinstance(reply.message, ReplaceReply | SwitchReply)
    assert reply.message.flag is False


def test_switch_is_rejected_if_the_initiator_is_not_a_neighbor() -> None:
    old = xbot_node(2, (7, 8))

    effects = receive(
        old, 4, Switch(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), node_spec(4))
    )

    reply = SwitchReply(False, node_spec(2), node_spec(0), node_spec(3), node_spec(4))
    assert effects == [on.Send((node_spec(4),), reply)]
    refusal = receive(xbot_node(4, (3, 6)), 2, reply)
    assert sent_messages(refusal) == [(node_spec(3).name, "ReplaceReply")]
    assert neighbor_changes(refusal) == []
    incomplete = Switch(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), None)
    assert old.handle(on.Received(None, incomplete), 0) == []


def test_releasing_a_non_neighbor_has_no_effect() -> None:
    node = xbot_node(0, (1, 2))

    effects = receive(
        node, 3, OptimizationReply(True, node_spec(9), node_spec(0), node_spec(3), node_spec(4))
    )

    assert (node_spec(3).name, "up") in neighbor_changes(effects)
    assert len(node.neighbors) == 2


def test_failed_node_is_not_adopted() -> None:
    node = xbot_node(0, (2, 3))
    node.handle(on.Lost(node_spec(3).name), 0)

    effects = receive(
        node, 3, OptimizationReply(True, node_spec(2), node_spec(0), node_spec(3), node_spec(4))
    )

    assert neighbor_changes(effects) == [(node_spec(2).name, "evicted")]


def test_forged_messages_are_dropped() -> None:
    node = xbot_node(2, (0, 8))

    dropped = on.Dropped(node_spec(9).name, "switch", "forged")
    for other in (node_spec(4), None):
        assert receive(
            node, 9, Switch(UNDEFINED, node_spec(2), node_spec(0), node_spec(3), other)
        ) == [dropped]
    assert node.statistics.forged == 2


def cost(network: OverlayNetwork, distances: Distances) -> float:
    return sum(
        distances[frozenset({number(overlay.spec), number(other)})]
        for overlay in network.nodes.values()
        for other in overlay.neighbors.values()
    )


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_links_become_shorter_and_views_stay_full_and_symmetric(seed: int) -> None:
    rng = random.Random(seed)
    positions = [(rng.random(), rng.random()) for _ in range(40)]
    distances = {
        frozenset({one, other}): abs(complex(*positions[one]) - complex(*positions[other]))
        for one in range(40)
        for other in range(one)
    }

    def create_overlay(spec: NodeSpec, rng: random.Random) -> HyParView:
        return HyParView(
            spec,
            random=rng,
            config=HyParViewConfig(xbot=XBotConfig()),
            distance=lambda other: distances[frozenset({number(spec), number(other)})],
        )

    network = OverlayNetwork(create_overlay, seed)
    contact = network.add(0)
    for peer in range(1, 40):
        network.handle(network.add(peer).name, on.Join(contact))
    for _ in range(6):
        network.fire("shuffle", "promotion")
    before = cost(network, distances)

    for _ in range(20):
        network.now += SECOND_NS
        network.fire("shuffle", "xbot")

    assert cost(network, distances) < 0.8 * before
    views = network.views()
    assert all(name in views[other] for name, view in views.items() for other in view)
    assert sum(len(view) == 5 for view in views.values()) >= 36


@pytest.mark.parametrize("result", [KeyError("n1"), float("nan")], ids=repr)
def test_failing_distance_function_counts_as_unknown(result, caplog) -> None:
    def distance(spec):
        if isinstance(result, Exception):
            raise result
        return result

    manager = managers.HyParView(HyParViewConfig(active=1, xbot=XBotConfig()), distance)
    node = manager.overlay(Footing(node_spec(0), random.Random(1), b"", 1, 0, lambda _: None))
    node.adopt(node_spec(1), 0)
    node.found(node_spec(2), 0)

    for _ in range(2):
        effects = node.handle(on.Fired("xbot"), 0)
        assert on.SetTimer("xbot", 30 * SECOND_NS) in effects
        assert on.Connect((node_spec(2),)) in effects

    logged_errors = [record.exc_info[1] for record in caplog.records]
    assert logged_errors == ([result] if isinstance(result, Exception) else [])
