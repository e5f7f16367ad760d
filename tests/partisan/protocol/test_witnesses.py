# SPDX-License-Identifier: Apache-2.0
"""The selection of witnesses, and the neighbor advertisements that it relies on."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.partisan._protocol.witnesses import NEIGHBORS, Witnesses
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec, Term

SECOND_NS = 1_000_000_000


def spec(number: int, port: int = 0) -> NodeSpec:
    return NodeSpec(Atom(f"n{number:02}@h"), (ListenAddr("127.0.0.1", port or number + 1),), ())


def named(*numbers: int) -> dict[Atom, NodeSpec]:
    return {other_spec.name: other_spec for other_spec in map(spec, numbers)}


def names(*numbers: int) -> list[Atom]:
    return [*named(*numbers)]


def make_witnesses(limit: int = 6) -> Witnesses:
    return Witnesses(limit, random.Random(1))


def terms(*numbers: int) -> list[Term]:
    return [spec(number).term() for number in numbers]


X = spec(0).name


class TestAdvertisements:
    def test_neighbors_are_advertised_once(self) -> None:
        witnesses = make_witnesses()
        neighbors = named(1, 2, 3)

        assert witnesses.changed_advertisements(neighbors) == [
            (spec(1).name, (NEIGHBORS, terms(2, 3))),
            (spec(2).name, (NEIGHBORS, terms(1, 3))),
            (spec(3).name, (NEIGHBORS, terms(1, 2))),
        ]
        assert witnesses.changed_advertisements(neighbors) == []

    def test_neighbors_are_advertised_again_after_a_change(self) -> None:
        witnesses = make_witnesses()
        assert witnesses.changed_advertisements(named(1)) == []
        assert [name for name, _ in witnesses.changed_advertisements(named(1, 2))] == names(1, 2)
        [advertisement] = witnesses.changed_advertisements({**named(1), spec(2).name: spec(2, 99)})
        assert advertisement == (spec(1).name, (NEIGHBORS, [spec(2, 99).term()]))
        assert witnesses.changed_advertisements(named(1)) == [(spec(1).name, (NEIGHBORS, []))]
        assert [name for name, _ in witnesses.changed_advertisements(named(1, 2))] == names(1, 2)

    def test_advertisement_prefers_shared_and_previously_advertised_neighbors(self) -> None:
        witnesses = make_witnesses(2)
        neighbors = named(1, 2, 3, 4, 5)
        witnesses.store_advertisement(spec(1).name, terms(5))
        first = dict(witnesses.changed_advertisements(neighbors))
        assert first[spec(1).name] == (NEIGHBORS, terms(2, 5))
        # A new neighbor doesn't displace those that were already advertised.
        assert [
            name for name, _ in witnesses.changed_advertisements({**named(6), **neighbors})
        ] == names(6)

    def test_limit_of_zero_disables_advertisements_and_witnesses(self) -> None:
        witnesses = make_witnesses(0)
        assert witnesses.changed_advertisements(named(1, 2, 3)) == []
        witnesses.store_advertisement(X, terms(1))
        assert witnesses.select(X, names(1), named(1, 2), dialling=True) == []

    def test_invalid_advertisement_is_rejected_and_a_long_one_truncated(self) -> None:
        witnesses = make_witnesses(100)
        assert not witnesses.store_advertisement(X, [7])
        assert witnesses.find(spec(1).name) is None
        assert witnesses.store_advertisement(X, terms(*range(100)))
        assert witnesses.select(X, [], {}, dialling=True) == names(
            *range(1, 32)
        )  # excludes the sender

    def test_former_neighbor_is_discarded(self) -> None:
        witnesses = make_witnesses()
        witnesses.store_advertisement(X, terms(1))
        assert witnesses.find(spec(1).name) == spec(1)
        witnesses.changed_advertisements(named(2), peers={X})
        assert witnesses.find(spec(1).name) == spec(1), "a connecting peer only advertises once"
        witnesses.changed_advertisements(named(2))
        assert witnesses.find(spec(1).name) is None


class TestSelection:
    def test_witnesses_are_ordered_by_priority(self) -> None:
        witnesses = make_witnesses(4)
        witnesses.store_advertisement(X, terms(1, 2, 3))
        witnesses.store_advertisement(spec(5).name, [spec(0).term()])

        # The order is: reporters, shared neighbors, the suspect's other neighbors, the rest.
        neighbors = named(0, 1, 4, 5)
        assert witnesses.select(X, names(9), neighbors, dialling=True) == names(9, 1, 5, 2)
        assert witnesses.select(X, [], neighbors, dialling=True) == names(1, 5, 2, 3)
        assert witnesses.select(X, [], neighbors, dialling=False) == names(1, 5, 4)

    def test_querying_node_must_match_its_introduction(self) -> None:
        witnesses = make_witnesses()
        assert not witnesses.store_requester(spec(1).name, spec(2).term())
        assert not witnesses.store_requester(spec(1).name, b"nonsense")
        assert witnesses.find(spec(1).name) is None
        assert witnesses.store_requester(spec(1).name, spec(1).term())
        assert witnesses.find(spec(1).name) == spec(1)

    @pytest.mark.medium
    def test_number_of_stored_requesters_is_bounded(self) -> None:
        witnesses = make_witnesses()
        for index in range(300):
            witnesses.store_requester(spec(index).name, spec(index, 1).term())
        assert witnesses.find(spec(43).name) is None
        assert witnesses.find(spec(44).name) == spec(44, 1)


class TestQueues:
    def test_queued_messages_are_bounded_expire_and_are_returned_once(self) -> None:
        witnesses = make_witnesses()
        for index in range(6):
            witnesses.enqueue(X, index, index * SECOND_NS)
        assert witnesses.dequeue(X, 12 * SECOND_NS) == [3, 4, 5]
        assert witnesses.dequeue(X, 12 * SECOND_NS) == []

    def test_number_of_queues_is_bounded(self) -> None:
        witnesses = make_witnesses()
        for index in range(100):
            witnesses.enqueue(spec(index).name, index, 0)
        assert witnesses.dequeue(spec(35).name, 0) == []
        assert witnesses.dequeue(spec(36).name, 0) == [36]


numbers = st.integers(0, 12)


@pytest.mark.thorough
@given(
    st.integers(0, 8),
    st.dictionaries(numbers, st.sets(numbers), max_size=6),
    st.sets(numbers),
    st.sets(numbers),
    st.booleans(),
)
def test_witnesses_are_bounded_and_reachable_and_exclude_the_suspect(
    limit: int,
    reports: dict[int, set[int]],
    asking: set[int],
    neighbors: set[int],
    dialling: bool,
) -> None:
    witnesses = make_witnesses(limit)
    for by, others in reports.items():
        witnesses.store_advertisement(spec(by).name, terms(*others))
    witnesses.changed_advertisements(
        named(*neighbors)
    )  # discards the advertisements of non-neighbors

    selected = witnesses.select(X, names(*asking), named(*neighbors), dialling=dialling)

    assert len(selected) == len(set(selected)) <= limit
    assert X not in selected
    for name in selected:
        reachable = name in named(*asking, *neighbors)
        assert reachable or (dialling and witnesses.find(name) is not None)


@pytest.mark.thorough
@given(st.integers(0, 8), st.lists(st.sets(numbers), max_size=8))
def test_advertisements_always_match_the_current_neighbors(
    limit: int, views: list[set[int]]
) -> None:
    witnesses = make_witnesses(limit)
    known: dict[Atom, Term] = {}
    for view in views:
        neighbors = named(*sorted(view))
        known = {name: advertisement for name, advertisement in known.items() if name in neighbors}
        known.update(witnesses.changed_advertisements(neighbors))
        for name in neighbors:
            match known.get(name, (NEIGHBORS, [])):
                case (_, list(advertisement)):
                    specs = [NodeSpec.parse(each) for each in advertisement]
                case _:
                    raise AssertionError(known)
            others = {other: each for other, each in neighbors.items() if other != name}
            assert len(specs) == min(limit, len(others))
            assert all(others[spec.name] == spec for spec in specs)
