# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import itertools
import random

import pytest
from hypothesis import given

from heliograph.erlang._order import compare
from heliograph.erlang._terms import BitString, Export, Fun, ImproperList, Pid, Port, Reference
from heliograph.partisan.wire import Atom, Term, TermMap, exact, order_key
from tests.erlang.strategies import terms

NODE = Atom("n@h")

ASCENDING: list[Term] = [
    # Numbers by value, however large.
    -(10**30), -1.5, -1, 0, 0.5, 1, 1.5, 2, 10**30, 1e300,
    # Atoms by code points.
    Atom(""), Atom("B"), Atom("a"), Atom("ab"), False, Atom("tru"), True, Atom("trues"), Atom("é"),
    Atom("λ"),
    Reference(NODE, 1, (9, 1)), Reference(NODE, 1, (1, 2)),
    Fun(NODE, 1, 2, b""), Export(NODE, NODE, 1), Export(NODE, NODE, 2),
    Port(NODE, 1, 1), Port(NODE, 2, 1),
    Pid(NODE, 5, 0, 1), Pid(NODE, 6, 0, 1), Pid(NODE, 1, 1, 1),
    # Tuples by size, then by elements.
    (), (9,), (1, 2), (1, 3), (2, 1),
    # Maps by size, then by keys, then by values; integers as keys come before floats.
    {}, {1: 9}, {2: 1}, {1.0: 0}, {Atom("a"): 1}, {Atom("a"): 2}, {Atom("b"): 0},
    {1: 1, 3: 1}, {2: 0, 3: 0}, {2: 1, 3: 0}, TermMap([(2, 0), ([], 0)]),
    # Lists by elements, then by tail.
    [], ImproperList((1,), 1), ImproperList((1,), (1,)), [1], ImproperList((1, 2), 3), [1, 2],
    [1, 3],
    ImproperList((1, 3), b""), [2],
    # Bit strings bit by bit.
    b"", b"\x00", b"\x00\x01", BitString(b"\x80", 1), b"\x80", b"\x80\x00", b"\xff",
]  # fmt: skip


def test_terms_have_erlangs_order() -> None:
    for (i, a), (j, b) in itertools.product(enumerate(ASCENDING), repeat=2):
        assert compare(a, b) == (i > j) - (i < j), (a, b)


def test_shuffled_terms_sort_back_into_order() -> None:
    shuffled = ASCENDING[:]
    random.Random(5).shuffle(shuffled)

    assert [exact(term) for term in sorted(shuffled, key=order_key)] == [
        exact(term) for term in ASCENDING
    ]


def test_equal_integers_and_floats_compare_equal_except_as_map_keys() -> None:
    assert compare(1, 1.0) == 0
    assert compare((1, [1.0]), (1.0, [1])) == 0
    assert compare({Atom("a"): 1}, {Atom("a"): 1.0}) == 0
    assert compare({1: 0}, {1.0: 0}) == -1
    assert compare({1.0: 0}, {2: 0}) == 1
    assert compare({1.0: 0}, {2.0: 0}) == -1
    assert compare({(1.0,): 0}, {(1,): 0}) == 1


def test_references_compare_by_value() -> None:
    assert compare(Reference(NODE, 1, (7,)), Reference(NODE, 1, (7, 0, 0))) == 0
    assert compare(Reference(NODE, 1, (7, 0, 0)), Reference(NODE, 1, (6, 1))) == -1


@pytest.mark.slow
@given(terms, terms, terms)
def test_order_is_total(a: Term, b: Term, c: Term) -> None:
    assert compare(a, a) == 0
    assert compare(a, b) == -compare(b, a)
    if compare(a, b) <= 0 and compare(b, c) <= 0:
        assert compare(a, c) <= 0


def test_invalid_term_cannot_be_ordered() -> None:
    with pytest.raises(TypeError, match="set is not an Erlang term"):
        compare({1}, 1)
