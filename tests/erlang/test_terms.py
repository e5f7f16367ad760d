# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import enum
import pickle
from typing import Any

import pytest

from heliograph.erlang._terms import BitString, Export, ImproperList, Pid, same, term_map
from heliograph.partisan.wire import Atom, Term, TermMap, exact


class Level(enum.IntEnum):
    ONE = 1


def test_atom_equals_its_string() -> None:
    assert Atom("ok") == "ok"
    assert hash(Atom("ok")) == hash("ok")
    assert repr(Atom("ok")) == "Atom('ok')"
    assert {"ip": 1}[Atom("ip")] == 1


def test_improper_list_requires_elements_and_a_non_list_tail() -> None:
    for elements, tail in (((), 1), ((1,), []), ((1,), ImproperList((1,), 2))):
        with pytest.raises(ValueError, match="at least one element and a tail that is not a list"):
            ImproperList(elements, tail)


def test_bit_string_clears_unused_bits_and_validates_its_size() -> None:
    assert BitString(b"\xff\xff", 3) == BitString(b"\xff\xe0", 3)
    for data, bits in ((b"", 1), (b"a", 0), (b"a", 8)):
        with pytest.raises(ValueError, match="1 to 7 bits"):
            BitString(data, bits)


def test_term_map_distinguishes_keys_as_erlang_does() -> None:
    pairs: list[tuple[Term, Term]] = [
        (1, Atom("integer")), (1.0, Atom("float")), (True, Atom("true")), ([1], Atom("list")),
        ({1: []}, Atom("map")),
    ]  # fmt: skip
    term = TermMap(pairs)

    assert [term[key] for key, _ in pairs] == [value for _, value in pairs]
    assert list(term) == [key for key, _ in pairs]
    assert list(term.items()) == pairs
    assert ([1], Atom("list")) in term.items()
    assert (1, Atom("true")) not in term.items()
    assert len(term) == 5
    assert [] not in term
    assert repr(TermMap([([], 1)])) == "TermMap([([], 1)])"
    with pytest.raises(KeyError):
        term[[2]]


def test_term_map_equality_is_exact_and_ignores_order() -> None:
    one = TermMap([([], 1), (1, 2)])

    assert one == TermMap([(1, 2), ([], 1)])
    assert hash(one) == hash(TermMap([(1, 2), ([], 1)]))
    assert one != TermMap([([], 1), (1.0, 2)])
    assert TermMap([(1, 2)]) == {1: 2}
    assert TermMap([(1, 2)]) != {1: True}
    assert one != [([], 1), (1, 2)]
    assert pickle.loads(pickle.dumps(one)) == one


def test_term_map_rejects_duplicate_keys() -> None:
    twice: list[list[tuple[Term, Term]]] = [[(1, 2), (1, 3)], [([], 2), ([], 3)]]
    for pairs in twice:
        with pytest.raises(ValueError, match="same key twice"):
            term_map(pairs)
    assert type(term_map([(1, 2), (2, 3)])) is dict
    assert type(term_map([(1, 2), (1.0, 3)])) is TermMap


EQUIVALENT: list[tuple[Any, Any]] = [
    (1, Level.ONE),
    (b"a", bytearray(b"a")),
    (b"a", memoryview(b"a")),
    (True, Atom("true")),
    (Atom("a"), "a"),
    ({1: 2, 3: 4}, {3: 4, 1: 2}),
    (TermMap([([], 1)]), TermMap([([], 1)])),
    (Pid(Atom("n"), 1, 2, 3), Pid(Atom("n"), 1, 2, 3)),
]
DISTINCT: list[tuple[Any, Any]] = [
    (1, 1.0),
    (1, True),
    (0.0, -0.0),
    (Atom("a"), b"a"),
    ("a", b"a"),
    (None, Atom("undefined")),
    ((1,), [1]),
    ([1, [2]], [1, 2]),
    ({1: 2}, {1: 2.0}),
    (Atom("1"), 1),
    (BitString(b"a", 7), b"a"),
    (ImproperList((1,), 2), [1, 2]),
    (Pid(Atom("n"), 1, 2, 3), Pid(Atom("n"), 1, 2, 4)),
    (Export(Atom("m"), Atom("f"), 1), (Atom("m"), Atom("f"), 1)),
]


@pytest.mark.parametrize("pair", EQUIVALENT, ids=map(str, range(len(EQUIVALENT))))
def test_same_accepts_equivalent_values(pair: tuple[Term, Term]) -> None:
    assert same(*pair)


@pytest.mark.parametrize("pair", DISTINCT, ids=map(str, range(len(DISTINCT))))
def test_same_rejects_distinct_terms(pair: tuple[Term, Term]) -> None:
    assert not same(*pair)
    assert not same([pair[0]], [pair[1]])
    assert not same({1: pair[0]}, {1: pair[1]})


def test_invalid_term_cannot_be_compared() -> None:
    with pytest.raises(TypeError, match=r"set is not an Erlang term: \{1\}"):
        exact({1})
