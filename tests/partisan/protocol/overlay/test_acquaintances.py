# SPDX-License-Identifier: Apache-2.0
"""Acquaintances: how nodes evicted from the passive view are recorded and retried."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.history import LEAVING
from heliograph.partisan._protocol.overlay.hyparview import HIGH, LOW, HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Disconnect,
    Disconnection,
    Join,
    NeighborAccepted,
    NeighborRejected,
    NeighborRequest,
    Shuffle,
    ShuffleReply,
)
from tests.partisan.protocol.overlay.support import (
    OverlayNetwork,
    is_connected,
    neighbor_changes,
    node_numbers,
    node_spec,
    receive,
    sent_messages,
    settle,
)
from tests.partisan.protocol.support import SECOND_NS

ME = node_spec(0)
NEVER = Disconnection(1, 0)


def node(
    *neighbors: int,
    passive: Any = (),
    former_peers: Any = (),
    seeds: Any = (),
    passive_size: int = 4,
    seed: int = 1,
    **options: Any,
) -> HyParView:
    settings: dict[str, Any] = {
        "active": 2,
        "passive": passive_size,
        "probes_per_promotion": 0,
        "sweep_passive_view": False,
        **options,
    }
    return HyParView(
        ME,
        random=random.Random(seed),
        config=HyParViewConfig(**settings),
        neighbors=[node_spec(number) for number in neighbors],
        passive=[node_spec(number) for number in passive],
        acquaintances=[node_spec(number) for number in former_peers],
        seeds=[node_spec(number) for number in seeds],
    )


def acquaintance_numbers(overlay: HyParView) -> list[int]:
    return [int(spec.name.partition("@")[0][1:]) for spec in overlay.acquaintances]


def sent_requests(effects: list[on.Effect]) -> list[tuple[int, str]]:
    return [
        (int(effect.to[0].name.partition("@")[0][1:]), effect.message.priority)
        for effect in effects
        if isinstance(effect, on.Send) and isinstance(effect.message, NeighborRequest)
    ]


def lose(overlay: HyParView, number: int, now: int = 0) -> list[tuple[int, str]]:
    return sent_requests(overlay.handle(on.Lost(node_spec(number).name), now))


# --- recording acquaintances ---


def test_shuffled_out_peer_is_evicted_and_becomes_an_acquaintance() -> None:
    overlay = node(1, passive=range(10, 14))
    overlay.handle(on.Fired("shuffle"), 0)

    receive(overlay, 1, ShuffleReply((node_spec(20), node_spec(21)), node_spec(1)))

    assert len(acquaintance_numbers(overlay)) == 2
    assert {*acquaintance_numbers(overlay)} | node_numbers(overlay.passive) == {
        10,
        11,
        12,
        13,
        20,
        21,
    }


def test_randomly_evicted_passive_peer_becomes_an_acquaintance() -> None:
    overlay = node(1, 2, passive=range(10, 14))

    receive(overlay, 3, Shuffle((node_spec(3), node_spec(20)), 0, node_spec(3)))

    assert len(acquaintance_numbers(overlay)) == 2
    assert {*acquaintance_numbers(overlay)} | node_numbers(overlay.passive) == {
        3,
        10,
        11,
        12,
        13,
        20,
    }


def test_passive_peer_displaced_by_an_evicted_neighbor_becomes_an_acquaintance() -> None:
    contact = node(1, 2, passive=range(10, 14))

    receive(contact, 3, Join(node_spec(3), UNDEFINED, 1))

    assert len(acquaintance_numbers(contact)) == 1
    assert acquaintance_numbers(contact)[0] in range(10, 14)


def test_acquaintance_list_is_bounded() -> None:
    overlay = node(1, 2, passive=range(10, 14), max_evicted_peers=3)

    for number in range(20, 40, 2):
        receive(overlay, 3, Shuffle((node_spec(number), node_spec(number + 1)), 0, node_spec(3)))

    assert len(acquaintance_numbers(overlay)) == 3


@pytest.mark.parametrize("options", [{"max_evicted_peers": 0}, {"emulate_erlang": True}])
def test_acquaintances_can_be_disabled(options: dict[str, Any]) -> None:
    overlay = node(1, 2, passive=range(10, 14), former_peers=(5,), **options)

    receive(overlay, 3, Shuffle((node_spec(20), node_spec(21)), 0, node_spec(3)))

    assert acquaintance_numbers(overlay) == []


def test_negative_acquaintance_limit_is_rejected() -> None:
    with pytest.raises(ValueError, match="max_evicted_peers is -1"):
        HyParViewConfig(max_evicted_peers=-1)


# --- retrying acquaintances ---


def test_isolated_node_tries_one_acquaintance_per_free_slot() -> None:
    isolated = node(1, former_peers=range(10, 20))

    requests = lose(isolated, 1)
    assert len(requests) == 2
    assert {priority for _, priority in requests} == {HIGH}
    for number, _ in [*requests]:
        requests += lose(isolated, number)
    assert len({number for number, _ in requests}) == 4
    assert {number for number, _ in requests} <= {*range(10, 20)}

    responder = requests[2][0]
    exchange = (node_spec(responder), node_spec(30))
    effects = receive(
        isolated, responder, NeighborAccepted(node_spec(responder), UNDEFINED, NEVER, exchange)
    )
    assert neighbor_changes(effects) == [(node_spec(responder).name, "up")]
    assert lose(isolated, requests[3][0]) == [(30, LOW)]  # the reply refilled the passive view
    assert isolated.statistics.recalled == 4


def test_acquaintances_are_tried_in_random_order() -> None:
    orders = set()
    for seed in range(10):
        isolated = node(1, former_peers=range(10, 14), seed=seed)
        orders.add(tuple(number for number, _ in lose(isolated, 1)))

    assert len(orders) > 3


def test_acquaintances_are_not_tried_while_a_passive_peer_responds() -> None:
    overlay = node(1, passive=(5,), former_peers=(10, 11))

    assert lose(overlay, 1) == [(5, HIGH)]
    receive(overlay, 5, NeighborRejected(node_spec(5), (node_spec(5),)))

    assert overlay.statistics.recalled == 0  # the passive peer is alive
    assert sent_requests(overlay.handle(on.Fired("promotion"), 5 * SECOND_NS)) == [(5, HIGH)]
    assert {number for number, _ in lose(overlay, 5, 6 * SECOND_NS)} == {10, 11}


def test_half_full_node_sends_low_priority_requests() -> None:
    overlay = node(1, 2, former_peers=(10, 11), active=2)

    assert lose(overlay, 1) in ([(10, LOW)], [(11, LOW)])


def test_acquaintances_are_tried_once_per_probe_interval() -> None:
    isolated = node(1, former_peers=(10, 11))
    lose(isolated, 1)
    for number in (10, 11):
        assert lose(isolated, number) == []

    assert sent_requests(isolated.handle(on.Fired("promotion"), 29 * SECOND_NS)) == []
    again = sent_requests(isolated.handle(on.Fired("promotion"), 30 * SECOND_NS))
    assert {number for number, _ in again} == {10, 11}


def test_acquaintances_are_retained_if_no_node_responds() -> None:
    isolated = node(1, former_peers=(10, 11))
    lose(isolated, 1)
    for rounds in range(1, 4):
        for number in (10, 11):
            lose(isolated, number, rounds * 30 * SECOND_NS - 15 * SECOND_NS)
        isolated.handle(on.Fired("promotion"), rounds * 30 * SECOND_NS)

    assert {*acquaintance_numbers(isolated)} == {10, 11}


def test_unresponsive_acquaintance_is_removed_if_others_respond() -> None:
    overlay = node(1, 2, former_peers=range(10, 14), active=5)
    requests = lose(overlay, 1)
    (silent, _), (rejecting, _), (accepting, _), *_ = requests
    lose(overlay, silent)
    receive(overlay, rejecting, NeighborRejected(node_spec(rejecting), ()))
    receive(overlay, accepting, NeighborAccepted(node_spec(accepting), UNDEFINED, NEVER, ()))

    overlay.handle(on.Fired("promotion"), 40 * SECOND_NS)

    remaining = {*acquaintance_numbers(overlay)}
    assert silent not in remaining
    assert {rejecting, accepting} <= remaining


def test_duplicate_acquaintance_is_tried_once() -> None:
    isolated = node(1, former_peers=(10, 10, 10))

    assert lose(isolated, 1) == [(10, HIGH)]


def test_late_acceptance_from_a_lost_acquaintance_is_rejected() -> None:
    isolated = node(1, former_peers=(10,))
    lose(isolated, 1)
    lose(isolated, 10)

    effects = receive(isolated, 10, NeighborAccepted(node_spec(10), UNDEFINED, NEVER, ()))

    assert sent_messages(effects) == [(node_spec(10).name, "Disconnect")]
    assert not isolated.neighbors
    assert isolated.statistics.stale == 1


def test_departed_acquaintance_is_not_tried() -> None:
    isolated = node(1, former_peers=(10, 11, 12), active=1)
    requests = lose(isolated, 1)
    ((first, _),) = requests
    departed = next(number for number in (10, 11, 12) if number != first)
    leave_notice = Disconnect(node_spec(departed), Disconnection(1, LEAVING))
    receive(isolated, departed, leave_notice)

    requests += lose(isolated, first)
    requests += lose(isolated, requests[-1][0])
    requests += sent_requests(isolated.handle(on.Fired("promotion"), 700 * SECOND_NS))

    assert {number for number, _ in requests} == {10, 11, 12} - {departed}
    assert departed not in acquaintance_numbers(isolated)


def test_leaving_clears_the_acquaintances() -> None:
    leaver = node(1, former_peers=(10,))

    leaver.handle(on.Leave(), 0)

    assert acquaintance_numbers(leaver) == []


def test_node_rejoins_via_a_seed_while_acquaintances_are_unresponsive() -> None:
    isolated = node(1, former_peers=(10, 11), seeds=(5,))
    assert {number for number, _ in lose(isolated, 1)} == {10, 11}

    effects = isolated.handle(on.Fired("promotion"), SECOND_NS)

    assert sent_messages(effects) == [(node_spec(5).name, "Join")]


def test_shuffle_with_an_acquaintance_discovers_another_component() -> None:
    islander = node(1, 2, passive=(3,), former_peers=(1, 3, 10))

    (_, effect) = islander.handle(on.Fired("probe"), 0)
    assert isinstance(effect, on.Send)
    assert effect.to == (node_spec(10),)
    assert isinstance(effect.message, Shuffle)

    reply = ShuffleReply((node_spec(20), node_spec(21)), node_spec(10))
    assert sent_requests(receive(islander, 10, reply)) == [(10, HIGH)]


# --- many nodes ---


def has_isolated_node_with_a_live_acquaintance(network: OverlayNetwork) -> bool:
    """Return whether a node has no neighbors although one of its acquaintances is alive."""
    survivors = network.views().keys()
    return any(
        not overlay.neighbors and any(spec.name in survivors for spec in overlay.acquaintances)
        for name, overlay in network.nodes.items()
        if name in survivors and isinstance(overlay, HyParView)
    )


def network_after_mass_failure(seed: int, acquaintances: int, survivors: int = 6) -> OverlayNetwork:
    """Return a network of 100 nodes with small views, in which most have just failed."""
    config = HyParViewConfig(active=3, passive=6, max_evicted_peers=acquaintances)
    network = OverlayNetwork(lambda spec, rng: HyParView(spec, random=rng, config=config), seed)
    contact = network.add(0)
    for number in range(1, 100):
        network.handle(network.add(number).name, on.Join(contact))
    settle(network, 12)
    for overlay in network.nodes.values():
        assert isinstance(overlay, HyParView)
        overlay._probes.seeds.clear()
    order = sorted(network.nodes, key=str)
    spared = set(network.random.sample(order, survivors))
    network.dead.update(name for name in order if name not in spared)
    for name in order:
        if name in spared:
            for other in [*network.nodes[name].neighbors]:
                if other in network.dead:
                    network.handle(name, on.Lost(other))
    return network


@pytest.mark.slow
@given(st.integers(0, 1 << 32))
@settings(max_examples=10)
def test_node_with_a_live_acquaintance_does_not_stay_isolated(seed: int) -> None:
    network = network_after_mass_failure(seed, 128)

    settle(network, 4)

    assert not has_isolated_node_with_a_live_acquaintance(network)
    assert all(view <= network.views().keys() for view in network.views().values())


@pytest.mark.slow
def test_acquaintances_reconnect_the_survivors_of_a_mass_failure() -> None:
    connected_runs = dict.fromkeys((0, 128), 0)
    for limit in connected_runs:
        for seed in range(10):
            network = network_after_mass_failure(seed, limit)
            settle(network, 4)
            connected_runs[limit] += is_connected(network)

    assert connected_runs[128] == 10
    assert connected_runs[0] < 8


class ChurnMachine(RuleBasedStateMachine):
    """Nodes join, fail, leave and rejoin in random order."""

    MAX_ACQUAINTANCES = 5

    def __init__(self) -> None:
        super().__init__()
        config = HyParViewConfig(active=2, passive=3, max_evicted_peers=self.MAX_ACQUAINTANCES)
        self.network = OverlayNetwork(lambda spec, rng: HyParView(spec, random=rng, config=config))
        self.left: set[Atom] = set()
        self.network.add(0)
        for number in range(1, 12):
            self.join_through(number, 0)

    def views(self, name: Atom) -> HyParView:
        overlay = self.network.nodes[name]
        assert isinstance(overlay, HyParView)
        return overlay

    def living(self) -> list[Atom]:
        return [name for name in self.network.nodes if name not in self.network.dead | self.left]

    def join_through(self, number: int, contact_number: int) -> None:
        spec, contact = node_spec(number), node_spec(contact_number)
        if spec.name in self.network.dead or contact.name not in self.living():
            return
        if spec.name not in self.network.nodes:
            self.network.add(number)
        self.left.discard(spec.name)
        self.network.handle(spec.name, on.Join(contact))

    numbers = st.integers(0, 20)

    @rule(number=numbers, contact_number=numbers)
    def join(self, number: int, contact_number: int) -> None:
        self.join_through(number, contact_number)

    @rule(number=numbers)
    def fail(self, number: int) -> None:
        if len(self.living()) > 2 and node_spec(number).name in self.living():
            self.network.kill(node_spec(number).name)

    @rule(number=numbers)
    def leave(self, number: int) -> None:
        name = node_spec(number).name
        if len(self.living()) > 2 and name in self.living():
            self.left.add(name)
            self.network.handle(name, on.Leave())

    @rule()
    def time_passes(self) -> None:
        self.network.now += 10 * SECOND_NS
        self.network.fire("shuffle", "promotion", "probe")

    @invariant()
    def acquaintances_are_bounded_and_exclude_the_node(self) -> None:
        for name, overlay in self.network.nodes.items():
            assert isinstance(overlay, HyParView)
            names = [spec.name for spec in overlay.acquaintances]
            assert len(names) <= self.MAX_ACQUAINTANCES
            assert name not in names

    @invariant()
    def views_contain_only_live_nodes(self) -> None:
        gone = self.left | self.network.dead
        assert all(not view & gone for view in self.network.views().values())

    @invariant()
    def departed_nodes_are_not_acquaintances(self) -> None:
        for name in self.living():
            overlay = self.views(name)
            names = {peer.name for peer in overlay.acquaintances}
            assert not names & {
                peer for peer in self.left if overlay._history.should_ignore(peer, 0)
            }


TestChurn = pytest.mark.thorough(ChurnMachine.TestCase)
TestChurn.settings = settings(max_examples=20, stateful_step_count=25)
