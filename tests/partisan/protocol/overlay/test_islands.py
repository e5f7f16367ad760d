# SPDX-License-Identifier: Apache-2.0
"""Surveys detect groups of nodes whose full active views only contain each other."""

from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.erlang._terms import term_map
from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.heliograph_marks import new_epoch, new_identity
from heliograph.partisan._protocol.overlay.hyparview import HIGH, HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom, NodeSpec, Term
from tests.partisan.protocol.overlay.support import (
    OverlayNetwork,
    is_connected,
    is_symmetric,
    neighbor_requests,
    node_spec,
)
from tests.partisan.protocol.support import SECOND_NS

STATE = Atom("state")


def handshake_state(*numbers: int, epoch: int = 1) -> Term:
    """Return a handshake state with this view. The default epoch is an Erlang node's."""
    return STATE, term_map([(node_spec(number).term(), []) for number in numbers]), epoch


def node(*neighbors: int, passive: tuple[int, ...] = (), **options: Any) -> HyParView:
    settings: dict[str, Any] = {"active": 2, "partition_check_size": 5, **options}
    return HyParView(
        node_spec(0),
        random=random.Random(1),
        config=HyParViewConfig(**settings),
        neighbors=[node_spec(number) for number in neighbors],
        passive=[node_spec(number) for number in passive],
    )


def peeked_names(effects: list[on.Effect]) -> list[str]:
    return [effect.spec.name for effect in effects if isinstance(effect, on.Peek)]


def run_survey(overlay: HyParView, views: dict[int, Term]) -> list[on.Effect]:
    """Run one survey, and return the effects of its last step."""
    effects = overlay.handle(on.Fired("survey"), 0)
    while peeks := peeked_names(effects):
        (name,) = peeks
        number = int(name[1:].partition("@")[0])
        effects = overlay.handle(on.Peeked(Atom(name), views[number]), 0)
    return effects


RING = {1: handshake_state(1, 0, 2), 2: handshake_state(2, 1, 0)}


def test_island_found_twice_triggers_a_request_to_an_outside_node() -> None:
    islander = node(1, 2, passive=(3,))

    first = run_survey(islander, RING)
    assert first == [on.SetTimer("survey", 5 * SECOND_NS)]
    assert neighbor_requests(run_survey(islander, RING)) == [(node_spec(3).name, HIGH)]
    assert islander.statistics.islands == 1


def test_survey_visits_the_neighbors_of_neighbors() -> None:
    views = {1: handshake_state(1, 0, 2), 2: handshake_state(2, 1, 4), 4: handshake_state(4, 2)}
    islander = node(1, passive=(3,))

    run_survey(islander, views)
    assert neighbor_requests(run_survey(islander, views)) == [(node_spec(3).name, HIGH)]


def test_large_component_is_not_an_island() -> None:
    many = {1: handshake_state(1, 0, 2, 3, 4, 5, 6)}

    assert run_survey(node(1, passive=(7,)), many) == []


def test_survey_has_no_effect_without_known_outside_nodes() -> None:
    assert peeked_names(node(1, 2).handle(on.Fired("survey"), 0)) == []
    assert peeked_names(node(passive=(3,)).handle(on.Fired("survey"), 0)) == []
    # The only passive peer turns out to be in the same component.
    assert (
        run_survey(node(1, passive=(2,)), {1: handshake_state(1, 0, 2), 2: handshake_state(2, 1)})
        == []
    )


def test_acquaintance_counts_as_an_outside_node() -> None:
    islander = node(1, 2)
    islander.acquaintances.append(node_spec(5))

    run_survey(islander, RING)
    assert neighbor_requests(run_survey(islander, RING)) == [(node_spec(5).name, HIGH)]


@pytest.mark.parametrize(
    "state",
    [
        None,
        Atom("gone"),
        (STATE, term_map([(number, []) for number in range(65)]), 1),
        (STATE, {Atom("x"): []}, 1),
    ],
)
def test_invalid_state_aborts_the_survey(state: Term) -> None:
    islander = node(1, 2, passive=(3,))
    run_survey(islander, RING)

    assert run_survey(islander, {1: state, 2: state}) == []
    assert run_survey(islander, RING) == [on.SetTimer("survey", 5 * SECOND_NS)]  # it starts over


def test_neighbor_change_aborts_the_survey() -> None:
    islander = node(1, 2, passive=(3,))
    run_survey(islander, RING)

    (visited,) = peeked_names(islander.handle(on.Fired("survey"), 0))
    islander.handle(on.Lost(node_spec(2).name), 0)
    assert islander.handle(on.Peeked(Atom(visited), RING[1]), 0) == []


def test_unexpected_peek_result_is_ignored() -> None:
    islander = node(1, 2, passive=(3,))

    assert islander.handle(on.Peeked(node_spec(1).name, RING[1]), 0) == []
    islander.handle(on.Leave(), 0)
    assert islander.handle(on.Peeked(node_spec(1).name, RING[1]), 0) == []


@pytest.mark.medium
def test_each_of_three_heliograph_members_acts_a_third_of_the_time() -> None:
    epoch = new_epoch(new_identity(random.Random(2).randbytes), 0)
    heliograph_views = {
        1: handshake_state(1, 0, 2, epoch=epoch),
        2: handshake_state(2, 1, 0, epoch=epoch),
    }
    request_count = 0
    for seed in range(300):
        islander = node(1, 2, passive=(3,))
        islander.random = random.Random(seed)
        run_survey(islander, heliograph_views)
        request_count += bool(neighbor_requests(run_survey(islander, heliograph_views)))

    assert 60 < request_count < 140


def test_surveys_are_disabled_by_erlang_emulation_or_a_zero_size() -> None:
    def timers(overlay: HyParView) -> set[str]:
        effects = overlay.handle(on.Start(), 0)
        return {effect.timer for effect in effects if isinstance(effect, on.SetTimer)}

    assert "survey" in timers(node())
    assert "survey" not in timers(node(emulate_erlang=True))
    assert "survey" not in timers(node(partition_check_size=0))


@pytest.mark.thorough
@pytest.mark.parametrize("sizes", [(3, 3), (4, 4), (3, 5), (3, 3, 3)], ids=str)
@pytest.mark.parametrize("seed", range(5))
def test_separate_rings_merge(sizes: tuple[int, ...], seed: int) -> None:
    rings: dict[int, tuple[int, int]] = {}
    for size in sizes:
        first = len(rings)
        for offset in range(size):
            rings[first + offset] = (first + (offset - 1) % size, first + (offset + 1) % size)

    def create_overlay(spec: NodeSpec, rng: random.Random) -> HyParView:
        number = int(spec.name[1:].partition("@")[0])
        others = [peer for peer in rings if peer != number and peer not in rings[number]]
        return HyParView(
            spec,
            random=rng,
            config=HyParViewConfig(active=2, probes_per_promotion=0, sweep_passive_view=False),
            neighbors=[node_spec(peer) for peer in rings[number]],
            passive=[node_spec(peer) for peer in others],
        )

    network = OverlayNetwork(create_overlay, seed)
    for number in rings:
        network.add(number)
    assert not is_connected(network)

    for _ in range(12):
        network.now += 30 * SECOND_NS
        network.fire("survey", "survey", "promotion", "probe")
        if is_connected(network):
            break

    assert is_connected(network)
    network.fire("promotion", "promotion")
    assert is_connected(network)
    assert is_symmetric(network)
