# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HIGH, HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Disconnection,
    NeighborAccepted,
    Shuffle,
    ShuffleReply,
)
from tests.partisan.protocol.overlay.support import (
    OverlayNetwork,
    hyparview_network,
    is_connected,
    is_symmetric,
    neighbor_changes,
    neighbor_requests,
    node_spec,
    receive,
    sent_messages,
    settle,
)
from tests.partisan.protocol.support import SECOND_NS

pytestmark = pytest.mark.slow

ME = node_spec(0)
NEVER = Disconnection(1, 0)


def node(*neighbors: int, passive: Any = (), seeds: Any = (), **options: Any) -> HyParView:
    return HyParView(
        ME,
        random=random.Random(1),
        config=HyParViewConfig(**{"active": 2, "probes_per_promotion": 0, **options}),
        neighbors=[node_spec(number) for number in neighbors],
        passive=[node_spec(number) for number in passive],
        seeds=[node_spec(number) for number in seeds],
    )


# --- one node ---


@pytest.mark.parametrize("timer", ["promotion", "probe"])
def test_isolated_node_rejoins_through_a_seed(timer: str) -> None:
    isolated = node(seeds=(1, 0))

    effects = isolated.handle(on.Fired(timer), 0)

    assert sent_messages(effects) == [(node_spec(1).name, "Join")]
    assert isolated.statistics.probes == 1


def test_isolated_node_does_not_rejoin_while_a_request_is_pending() -> None:
    isolated = node(passive=(2,), seeds=(1,))

    assert sent_messages(isolated.handle(on.Fired("promotion"), 0)) == [
        (node_spec(2).name, "NeighborRequest")
    ]


def test_probe_retries_a_lost_neighbor() -> None:
    overlay = node(1, 2, 3, active=3)
    overlay.handle(on.Lost(node_spec(1).name), 0)

    effects = overlay.handle(on.Fired("probe"), 30 * SECOND_NS)
    again = overlay.handle(on.Fired("probe"), 31 * SECOND_NS)

    assert neighbor_requests(effects) == [(node_spec(1).name, HIGH)]
    assert neighbor_requests(again) == []  # the request is still pending
    assert sent_messages(node(1).handle(on.Fired("probe"), 0)) == []


def test_probed_node_becomes_a_neighbor_even_if_the_view_is_full() -> None:
    overlay = node(1, 2)
    overlay.handle(on.Lost(node_spec(1).name), 0)
    receive(overlay, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()))
    overlay.handle(on.Fired("probe"), 30 * SECOND_NS)

    reply = NeighborAccepted(node_spec(1), UNDEFINED, Disconnection(1, 1), ())
    effects = receive(overlay, 1, reply, 30 * SECOND_NS)

    assert (node_spec(1).name, "up") in neighbor_changes(effects)
    assert len(overlay.neighbors) == 2


def test_node_with_few_neighbors_sends_a_high_priority_request() -> None:
    few, enough = node(1, passive=(2,), active=3), node(1, 3, passive=(2,), active=3)

    assert neighbor_requests(few.handle(on.Fired("probe"), 0)) == [(node_spec(2).name, HIGH)]
    assert neighbor_requests(enough.handle(on.Fired("probe"), 0)) == []


def test_full_node_rarely_sends_a_high_priority_request() -> None:
    full_node = node(1, 3, passive=(2,), probes_per_promotion=20)

    request_counts = [
        len(neighbor_requests(full_node.handle(on.Fired("probe"), 0))) for _ in range(1)
    ]
    for number in range(1, 600):
        full_node.handle(on.Fired("promotion"), number * 10 * SECOND_NS)
        request_counts.append(
            len(neighbor_requests(full_node.handle(on.Fired("probe"), number * 10 * SECOND_NS)))
        )

    assert 10 <= sum(request_counts) <= 60  # 30 are expected


def test_node_with_a_small_passive_view_shuffles_with_a_seed() -> None:
    member = node(1, 2, passive=(3,), seeds=(1, 4))

    (_, effect) = member.handle(on.Fired("probe"), 0)

    assert isinstance(effect, on.Send)
    assert effect.to == (node_spec(4),)
    assert isinstance(effect.message, Shuffle)
    assert effect.message.ttl == 0
    full = node(1, 2, passive=range(10, 40), seeds=(4,))
    assert sent_messages(full.handle(on.Fired("probe"), 0)) == []


@pytest.mark.parametrize(
    ("exchange", "expects_request"),
    [((5, 6), True), ((5, 1), False), ((5, 3), False), ((0, 5), False), ((), False)],
)
def test_seed_gets_a_request_if_its_reply_has_only_unknown_nodes(
    exchange: tuple[int, ...], expects_request: bool
) -> None:
    member = node(1, 2, passive=(3,), seeds=(4,))
    member.handle(on.Fired("probe"), 0)

    reply = ShuffleReply(tuple(node_spec(number) for number in exchange), node_spec(4))
    effects = receive(member, 4, reply)

    assert neighbor_requests(effects) == ([(node_spec(4).name, HIGH)] if expects_request else [])
    assert receive(member, 4, reply) == []  # no shuffle is pending


def test_shuffle_makes_an_isolated_node_send_requests_immediately() -> None:
    isolated = node()

    effects = receive(isolated, 1, Shuffle((node_spec(1), node_spec(2)), 0, node_spec(1)))

    assert {name for name, _ in neighbor_requests(effects)} == {
        node_spec(1).name,
        node_spec(2).name,
    }
    assert ME.name not in isolated.passive
    assert sent_messages(receive(node(3, 4), 1, Shuffle((node_spec(1),), 0, node_spec(1)))) == [
        (node_spec(1).name, "ShuffleReply")
    ]


# --- sweeps of the passive view ---


def shuffle_recipients(effects: list[on.Effect]) -> list[str]:
    return [
        effect.to[0].name
        for effect in effects
        if isinstance(effect, on.Send) and isinstance(effect.message, Shuffle)
    ]


def after_failures(**options: Any) -> tuple[HyParView, list[str]]:
    """Return a node that has lost three of five neighbors, and the peers it has shuffled with."""
    overlay = node(*range(1, 6), passive=range(10, 20), active=5, **options)
    recipients = []
    for number in (1, 2, 3):
        recipients += shuffle_recipients(
            overlay.handle(on.Lost(node_spec(number).name), number * SECOND_NS)
        )
    return overlay, recipients


def number_of(name: str) -> int:
    return int(name.partition("@")[0][1:])


def test_mass_failure_triggers_a_sweep_of_the_passive_view() -> None:
    overlay, recipients = after_failures()
    assert len(recipients) == 1
    assert overlay.statistics.looked_over == 1

    responds = True
    while True:
        last = number_of(recipients[-1])
        effects = (
            receive(overlay, last, ShuffleReply((), node_spec(last)), 3 * SECOND_NS)
            if responds
            else overlay.handle(on.Lost(node_spec(last).name), 3 * SECOND_NS)
        )
        responds = not responds
        next_recipients = shuffle_recipients(effects)
        if not next_recipients:
            break
        recipients += next_recipients

    assert len(recipients) == len(set(recipients)) >= 7  # the others got neighbor requests
    assert {number_of(name) for name in recipients} <= {*range(10, 20)}


def test_sweep_waits_for_an_unresponsive_peer_until_the_next_promotion() -> None:
    overlay, recipients = after_failures()

    next_recipients = shuffle_recipients(overlay.handle(on.Fired("promotion"), 8 * SECOND_NS))

    assert len(next_recipients) == 1
    assert next_recipients != recipients
    assert receive(overlay, 99, ShuffleReply((), node_spec(99)), 8 * SECOND_NS) == []


def test_sweep_can_be_disabled() -> None:
    assert after_failures(sweep_passive_view=False)[1] == []


def test_infrequent_losses_do_not_trigger_a_sweep() -> None:
    overlay = node(*range(1, 6), passive=range(10, 20), active=5)
    for number in (1, 2, 3):
        assert (
            shuffle_recipients(
                overlay.handle(on.Lost(node_spec(number).name), number * 20 * SECOND_NS)
            )
            == []
        )


def test_sweeps_do_not_overlap() -> None:
    overlay, _ = after_failures()

    for number in (4, 5):
        assert (
            shuffle_recipients(overlay.handle(on.Lost(node_spec(number).name), 4 * SECOND_NS)) == []
        )


# --- many nodes ---


def partition(network: OverlayNetwork, size: int) -> tuple[set[Atom], set[Atom]]:
    """Cut off `size` nodes, notify both sides, and return the two groups."""
    order = sorted(network.nodes, key=str)
    parts = set(order[:size]), set(order[size:])
    network.cut_links = {frozenset({one, other}) for one in parts[0] for other in parts[1]}
    for name in order:
        for other in [*network.nodes[name].neighbors]:
            if frozenset({name, other}) in network.cut_links:
                network.handle(name, on.Lost(other, "timeout"))
    settle(network)
    return parts


def is_partitioned(network: OverlayNetwork, parts: tuple[set[Atom], set[Atom]]) -> bool:
    return all(not view & parts[name in parts[0]] for name, view in network.views().items())


def heal(network: OverlayNetwork, probes: int) -> None:
    network.cut_links = set()
    for _ in range(probes):
        network.now += 30 * SECOND_NS
        network.fire("probe")
        settle(network, 3)


@pytest.mark.parametrize("seed", range(20))
def test_halves_reconnect_after_a_partition_heals(seed: int) -> None:
    network = hyparview_network(20, seed)
    parts = partition(network, 10)
    assert is_partitioned(network, parts)

    heal(network, 2)

    assert is_connected(network)
    assert is_symmetric(network)


@pytest.mark.parametrize("size", [1, 2, 5, 12])
@pytest.mark.parametrize("seed", range(5))
def test_island_without_outside_peers_reconnects_through_a_seed(size: int, seed: int) -> None:
    network = hyparview_network(60, seed)
    parts = partition(network, size)
    common_seed = network.nodes[next(iter(parts[1]))]
    for name, overlay in network.nodes.items():
        assert isinstance(overlay, HyParView)
        overlay._probes.lost.clear()
        overlay._probes.seeds = {common_seed.spec.name: common_seed.spec}
        for other in parts[name in parts[0]]:
            overlay.passive.pop(other, None)
    assert is_partitioned(network, parts)

    for _ in range(80):
        heal(network, 1)
        if is_connected(network):
            break

    assert is_connected(network)
    assert is_symmetric(network)


@pytest.mark.parametrize("seed", range(10))
def test_live_seed_reconnects_the_survivors_after_90_percent_fail(seed: int) -> None:
    network = hyparview_network(100, seed)
    order = sorted(network.nodes, key=str)
    survivors = set(network.random.sample(order, 10))
    live_seed = network.nodes[next(name for name in order if name in survivors)].spec
    for name in order:
        overlay = network.nodes[name]
        assert isinstance(overlay, HyParView)
        overlay._probes.seeds = {live_seed.name: live_seed} if live_seed.name != name else {}
    for name in order:
        if name not in survivors:
            network.kill(name)
    settle(network, 4)

    assert is_connected(network)
    assert is_symmetric(network)
    assert all(view <= survivors for view in network.views().values())
