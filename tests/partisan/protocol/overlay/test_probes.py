# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.hyparview import HIGH, HyParView
from heliograph.partisan.protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire.messages import (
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
        config=HyParViewConfig(**{"active": 2, "restless": 0, **options}),
        neighbors=[node_spec(each) for each in neighbors],
        passive=[node_spec(each) for each in passive],
        seeds=[node_spec(each) for each in seeds],
    )


# --- one node ---


@pytest.mark.parametrize("timer", ["promotion", "probe"])
def test_an_isolated_node_joins_again_through_a_seed(timer: str) -> None:
    lonely = node(seeds=(1, 0))

    effects = lonely.handle(on.Fired(timer), 0)

    assert sent_messages(effects) == [(node_spec(1).name, "Join")]
    assert lonely.statistics.probes == 1


def test_not_while_it_waits_for_an_answer() -> None:
    lonely = node(passive=(2,), seeds=(1,))

    assert sent_messages(lonely.handle(on.Fired("promotion"), 0)) == [
        (node_spec(2).name, "NeighborRequest")
    ]


def test_a_lost_neighbor_is_asked_again_now_and_then() -> None:
    loser = node(1, 2, 3, active=3)
    loser.handle(on.Lost(node_spec(1).name), 0)

    effects = loser.handle(on.Fired("probe"), 30 * SECOND_NS)
    again = loser.handle(on.Fired("probe"), 31 * SECOND_NS)

    assert neighbor_requests(effects) == [(node_spec(1).name, HIGH)]
    assert neighbor_requests(again) == []  # it has not answered yet
    assert sent_messages(node(1).handle(on.Fired("probe"), 0)) == []


def test_probed_node_becomes_a_neighbor_even_if_the_view_is_full() -> None:
    loser = node(1, 2)
    loser.handle(on.Lost(node_spec(1).name), 0)
    receive(loser, 3, NeighborAccepted(node_spec(3), UNDEFINED, NEVER, ()))
    loser.handle(on.Fired("probe"), 30 * SECOND_NS)

    answer = NeighborAccepted(node_spec(1), UNDEFINED, Disconnection(1, 1), ())
    effects = receive(loser, 1, answer, 30 * SECOND_NS)

    assert (node_spec(1).name, "up") in neighbor_changes(effects)
    assert len(loser.neighbors) == 2


def test_node_with_few_neighbors_sends_a_high_priority_request() -> None:
    few, enough = node(1, passive=(2,), active=3), node(1, 3, passive=(2,), active=3)

    assert neighbor_requests(few.handle(on.Fired("probe"), 0)) == [(node_spec(2).name, HIGH)]
    assert neighbor_requests(enough.handle(on.Fired("probe"), 0)) == []


def test_full_node_rarely_sends_a_high_priority_request() -> None:
    restless = node(1, 3, passive=(2,), restless=20)

    asked = [len(neighbor_requests(restless.handle(on.Fired("probe"), 0))) for _ in range(1)]
    for number in range(1, 600):
        restless.handle(on.Fired("promotion"), number * 10 * SECOND_NS)
        asked.append(
            len(neighbor_requests(restless.handle(on.Fired("probe"), number * 10 * SECOND_NS)))
        )

    assert 10 <= sum(asked) <= 60  # 30 are expected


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
    ("told_of", "asked"),
    [((5, 6), True), ((5, 1), False), ((5, 3), False), ((0, 5), False), ((), False)],
)
def test_a_seed_that_knows_strangers_only_is_of_another_part(
    told_of: tuple[int, ...], asked: bool
) -> None:
    member = node(1, 2, passive=(3,), seeds=(4,))
    member.handle(on.Fired("probe"), 0)

    reply = ShuffleReply(tuple(node_spec(each) for each in told_of), node_spec(4))
    effects = receive(member, 4, reply)

    assert neighbor_requests(effects) == ([(node_spec(4).name, HIGH)] if asked else [])
    assert receive(member, 4, reply) == []  # it was not asked again


def test_shuffle_makes_an_isolated_node_send_requests_immediately() -> None:
    lonely = node()

    effects = receive(lonely, 1, Shuffle((node_spec(1), node_spec(2)), 0, node_spec(1)))

    assert {name for name, _ in neighbor_requests(effects)} == {
        node_spec(1).name,
        node_spec(2).name,
    }
    assert ME.name not in lonely.passive
    assert sent_messages(receive(node(3, 4), 1, Shuffle((node_spec(1),), 0, node_spec(1)))) == [
        (node_spec(1).name, "ShuffleReply")
    ]


# --- looking over the replacements ---


def shuffled(effects: list[on.Effect]) -> list[str]:
    return [
        each.to[0].name
        for each in effects
        if isinstance(each, on.Send) and isinstance(each.message, Shuffle)
    ]


def after_failures(**options: Any) -> tuple[HyParView, list[str]]:
    """A node that has lost three of five, and whom it told that it lives."""
    loser = node(*range(1, 6), passive=range(10, 20), active=5, **options)
    whom = []
    for number in (1, 2, 3):
        whom += shuffled(loser.handle(on.Lost(node_spec(number).name), number * SECOND_NS))
    return loser, whom


def number_of(name: str) -> int:
    return int(name.partition("@")[0][1:])


def test_mass_failure_triggers_a_sweep_of_the_passive_view() -> None:
    loser, whom = after_failures()
    assert len(whom) == 1
    assert loser.statistics.looked_over == 1

    answering = True
    while True:
        last = number_of(whom[-1])
        effects = (
            receive(loser, last, ShuffleReply((), node_spec(last)), 3 * SECOND_NS)
            if answering
            else loser.handle(on.Lost(node_spec(last).name), 3 * SECOND_NS)
        )
        answering = not answering
        more = shuffled(effects)
        if not more:
            break
        whom += more

    assert len(whom) == len(set(whom)) >= 7  # the others were asked to be neighbors
    assert {number_of(each) for each in whom} <= {*range(10, 20)}


def test_sweep_waits_for_an_unresponsive_peer_until_the_next_promotion() -> None:
    loser, whom = after_failures()

    more = shuffled(loser.handle(on.Fired("promotion"), 8 * SECOND_NS))

    assert len(more) == 1
    assert more != whom
    assert receive(loser, 99, ShuffleReply((), node_spec(99)), 8 * SECOND_NS) == []


def test_replacements_are_looked_over_by_option() -> None:
    assert after_failures(look_over=False)[1] == []


def test_losses_that_are_far_apart_are_no_mass_failure() -> None:
    loser = node(*range(1, 6), passive=range(10, 20), active=5)
    for number in (1, 2, 3):
        assert (
            shuffled(loser.handle(on.Lost(node_spec(number).name), number * 20 * SECOND_NS)) == []
        )


def test_sweeps_do_not_overlap() -> None:
    loser, _ = after_failures()

    for number in (4, 5):
        assert shuffled(loser.handle(on.Lost(node_spec(number).name), 4 * SECOND_NS)) == []


# --- many nodes ---


def islands(pool: OverlayNetwork, size: int) -> tuple[set[Atom], set[Atom]]:
    """Cut some nodes off from the others, and let them notice."""
    order = sorted(pool.nodes, key=str)
    parts = set(order[:size]), set(order[size:])
    pool.cut_links = {frozenset({one, other}) for one in parts[0] for other in parts[1]}
    for name in order:
        for other in [*pool.nodes[name].neighbors]:
            if frozenset({name, other}) in pool.cut_links:
                pool.handle(name, on.Lost(other, "timeout"))
    settle(pool)
    return parts


def parted(pool: OverlayNetwork, parts: tuple[set[Atom], set[Atom]]) -> bool:
    return all(not view & parts[name in parts[0]] for name, view in pool.views().items())


def heal(pool: OverlayNetwork, probes: int) -> None:
    pool.cut_links = set()
    for _ in range(probes):
        pool.now += 30 * SECOND_NS
        pool.fire("probe")
        settle(pool, 3)


@pytest.mark.parametrize("seed", range(20))
def test_the_halves_of_a_partition_find_back_to_each_other(seed: int) -> None:
    pool = hyparview_network(20, seed)
    parts = islands(pool, 10)
    assert parted(pool, parts)

    heal(pool, 2)

    assert is_connected(pool)
    assert is_symmetric(pool)


@pytest.mark.parametrize("size", [1, 2, 5, 12])
@pytest.mark.parametrize("seed", range(5))
def test_an_island_of_any_size_that_has_forgotten_all_finds_back_by_a_seed(
    size: int, seed: int
) -> None:
    pool = hyparview_network(60, seed)
    parts = islands(pool, size)
    seed_of_all = pool.nodes[next(iter(parts[1]))]
    for name, overlay in pool.nodes.items():
        assert isinstance(overlay, HyParView)
        overlay._probes.lost.clear()
        overlay._probes.seeds = {seed_of_all.spec.name: seed_of_all.spec}
        for other in parts[name in parts[0]]:
            overlay.passive.pop(other, None)
    assert parted(pool, parts)

    for _ in range(80):
        heal(pool, 1)
        if is_connected(pool):
            break

    assert is_connected(pool)
    assert is_symmetric(pool)


@pytest.mark.parametrize("seed", range(10))
def test_after_nine_of_ten_failed_a_seed_that_lives_brings_all_together(seed: int) -> None:
    pool = hyparview_network(100, seed)
    order = sorted(pool.nodes, key=str)
    living = set(pool.random.sample(order, 10))
    keeper = pool.nodes[next(name for name in order if name in living)].spec
    for name in order:
        overlay = pool.nodes[name]
        assert isinstance(overlay, HyParView)
        overlay._probes.seeds = {keeper.name: keeper} if keeper.name != name else {}
    for name in order:
        if name not in living:
            pool.kill(name)
    settle(pool, 4)

    assert is_connected(pool)
    assert is_symmetric(pool)
    assert all(view <= living for view in pool.views().values())
