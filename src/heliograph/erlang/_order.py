# SPDX-License-Identifier: Apache-2.0
"""Erlang term order, which `orddict` and `ordsets` use for sorting.

number < atom < reference < fun < port < pid < tuple < native record < map < list < bit string.
Terms of the same type are ordered as the Erlang reference manual specifies under "Term
Comparisons".
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cmp_to_key
from typing import Any, Final

from heliograph.erlang._terms import (
    BitString,
    Export,
    Fun,
    ImproperList,
    Pid,
    Port,
    Record,
    Reference,
    Term,
)

__all__ = ["compare", "order_key"]

_NUMBER, _ATOM, _REFERENCE, _FUN, _PORT, _PID, _TUPLE, _RECORD, _MAP, _LIST, _BITS = range(11)


def compare(a: Term, b: Term) -> int:
    """Return -1, 0 or 1 if `a` is less than, equal to or greater than `b`.

    Integers and floats compare by value, so 1 equals 1.0, as with Erlang's `==`. Map keys are the
    exception: there, all integers sort before all floats. A `str` sorts like the atom that it
    equals in Python, although Erlang receives it as a binary.

    Raises:
        TypeError: An argument is not a term.
    """
    return _compare(a, b, False)


order_key: Final = cmp_to_key(compare)
"""A sort key for Erlang term order: `sorted(terms, key=order_key)`."""


def _rank(term: Term) -> int:
    if term is None or isinstance(term, bool | str):
        return _ATOM
    if isinstance(term, int | float):
        return _NUMBER
    if isinstance(term, tuple):
        return _TUPLE
    if isinstance(term, bytes | bytearray | memoryview | BitString):
        return _BITS
    if isinstance(term, list | ImproperList):
        return _LIST
    if isinstance(term, Mapping):
        return _MAP
    if isinstance(term, Pid):
        return _PID
    if isinstance(term, Reference):
        return _REFERENCE
    if isinstance(term, Export | Fun):
        return _FUN
    if isinstance(term, Port):
        return _PORT
    if isinstance(term, Record):
        return _RECORD
    raise TypeError(f"{type(term).__qualname__} is not an Erlang term: {term!r}")


def _sign(a: Any, b: Any) -> int:
    return bool(a > b) - bool(a < b)


def _compare(a: Any, b: Any, as_map_key: bool) -> int:
    rank = _rank(a)
    if rank != (other := _rank(b)):
        return _sign(rank, other)
    if rank == _NUMBER:
        if as_map_key and isinstance(a, float) is not isinstance(b, float):
            return 1 if isinstance(a, float) else -1
        return _sign(a, b)
    if rank == _ATOM:
        return _sign(_atom_text(a), _atom_text(b))
    if rank == _BITS:
        return _sign(_bit_string_key(a), _bit_string_key(b))
    if rank == _MAP:
        return _sign(len(a), len(b)) or _compare_maps(a, b, as_map_key)
    if rank == _RECORD:
        return _compare(_record_key(a), _record_key(b), as_map_key)
    tail: Term = []
    other_tail: Term = []
    if rank == _TUPLE:
        if len(a) != len(b):
            return _sign(len(a), len(b))
    elif rank == _LIST:
        if isinstance(a, ImproperList):
            a, tail = a.elements, a.tail
        if isinstance(b, ImproperList):
            b, other_tail = b.elements, b.tail
    else:
        return _sign(_identifier_key(a), _identifier_key(b))
    for left_item, right_item in zip(a, b, strict=False):
        if order := _compare(left_item, right_item, as_map_key):
            return order
    if len(a) == len(b):
        return 0 if tail == other_tail == [] else _compare(tail, other_tail, as_map_key)
    # Compare the shorter list's tail with the longer list's remainder, which is a non-empty list.
    if len(a) < len(b):
        return -1 if tail == [] else _sign(_rank(tail), _LIST)
    return 1 if other_tail == [] else _sign(_LIST, _rank(other_tail))


def _atom_text(atom: bool | str | None) -> str:
    # Erlang compares atoms by code point, just as Python compares strings.
    if isinstance(atom, bool):
        return "true" if atom else "false"
    return "undefined" if atom is None else str(atom)


def _compare_maps(a: Mapping[Term, Term], b: Mapping[Term, Term], as_map_key: bool) -> int:
    """Compare the keys in ascending order, then the values in key order."""
    left = sorted(a.items(), key=_pair_key)
    right = sorted(b.items(), key=_pair_key)
    for left_item, right_item in zip(left, right, strict=True):
        if order := _compare(left_item[0], right_item[0], True):
            return order
    for left_item, right_item in zip(left, right, strict=True):
        if order := _compare(left_item[1], right_item[1], as_map_key):
            return order
    return 0


def _compare_keys(a: tuple[Term, Term], b: tuple[Term, Term]) -> int:
    return _compare(a[0], b[0], True)


_pair_key: Final = cmp_to_key(_compare_keys)


def _record_key(record: Record) -> tuple[Term, ...]:
    """Return a tuple that has the record's order: all field names are compared before any value."""
    names = tuple(name for name, _ in record.fields)
    values = tuple(value for _, value in record.fields)
    return record.module, record.name, record.exported, names, values


def _bit_string_key(term: bytes | bytearray | memoryview | BitString) -> tuple[bytes, int]:
    return (term.data, term.bits) if isinstance(term, BitString) else (bytes(term), 8)


def _identifier_key(term: Any) -> tuple[Any, ...]:
    if isinstance(term, Pid):
        return term.serial, term.id, term.node, term.creation
    if isinstance(term, Port):
        return term.node, term.creation, term.id
    if isinstance(term, Reference):
        # Compare by numeric value, regardless of the number of words.
        return (
            term.node,
            term.creation,
            sum(word << 32 * index for index, word in enumerate(term.words)),
        )
    if isinstance(term, Export):
        return 1, term.module, term.function, term.arity
    return 0, term.module, term.index, term.unique, term.data
