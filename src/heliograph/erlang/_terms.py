# SPDX-License-Identifier: Apache-2.0
"""The Python representation of Erlang terms, as listed in docs/reference/api/erlang.md."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, TypeAlias, dataclass_transform

from heliograph._util.public_classes import set_module

__all__ = [
    "Atom",
    "BitString",
    "Export",
    "Fun",
    "ImproperList",
    "Pid",
    "Port",
    "Record",
    "Reference",
    "Term",
    "TermMap",
    "exact",
    "same",
    "term_map",
]

Term: TypeAlias = object
"""Any type that represents a term. A peer can send any of them, so check the type first."""


@set_module("heliograph.erlang")
class Atom(str):
    """An Erlang atom.

    An atom compares equal to a `str` with the same text, so that `message[0] == "ok"` works. The
    atoms `true` and `false` are represented by `True` and `False`. Erlang's convention for a
    missing value is `Atom("undefined")`.
    """

    __slots__ = ()

    def __repr__(self) -> str:
        return f"Atom({super().__repr__()})"


@dataclass_transform(frozen_default=True)
def value[Kind: Any](kind: type[Kind]) -> type[Kind]:
    """Turn a class into a hashable dataclass for an immutable term."""
    # Only frozen for type checkers, because `frozen=True` almost doubles the construction cost.
    return dataclass(slots=True, unsafe_hash=True)(kind)


@set_module("heliograph.erlang")
@value
class ImproperList:
    """A list whose tail is not a list: `[1, 2 | Tail]`.

    Partisan uses this form for remote references: `['n1@127.0.0.1' | <<"#Pid<0.1.0>">>]`.
    """

    elements: tuple[Term, ...]
    """The elements before the `|`. There is at least one."""
    tail: Term
    """The term after the `|`, which is never a list."""

    def __post_init__(self) -> None:
        if not self.elements or isinstance(self.tail, (list, ImproperList)):
            raise ValueError(
                "an improper list requires at least one element and a tail that is not a list"
            )


@set_module("heliograph.erlang")
@value
class BitString:
    """A bit string whose length is not a multiple of 8: `<<1, 2:4>>`."""

    data: bytes
    """The bits, most significant first. The unused low bits of the last byte are zero."""
    bits: int
    """The number of bits used in the last byte, from 1 to 7."""

    def __post_init__(self) -> None:
        if not self.data or not 1 <= self.bits <= 7:
            raise ValueError("a bit string requires at least one byte and 1 to 7 bits in the last")
        rest = 8 - self.bits
        last = self.data[-1] >> rest << rest
        if last != self.data[-1]:
            object.__setattr__(self, "data", self.data[:-1] + bytes([last]))


@set_module("heliograph.erlang")
@value
class Pid:
    """A process identifier."""

    node: Atom
    id: int
    serial: int
    creation: int


@set_module("heliograph.erlang")
@value
class Reference:
    """A reference, as returned by `make_ref()`. `words` is ordered least significant first."""

    node: Atom
    creation: int
    words: tuple[int, ...]


@set_module("heliograph.erlang")
@value
class Port:
    """A port identifier."""

    node: Atom
    id: int
    creation: int


@set_module("heliograph.erlang")
@value
class Export:
    """An external fun, which refers to a function by name: `fun lists:map/2`."""

    module: Atom
    function: Atom
    arity: int


@set_module("heliograph.erlang")
@value
class Fun:
    """An Erlang closure. Python can't call it, but can pass it on unchanged."""

    module: Atom
    index: int
    unique: int
    data: bytes
    """The encoded fun, starting at its tag."""


@set_module("heliograph.erlang")
@value
class Record:
    """A native record: `#shop:order{id = 7}`. A traditional record is a `tuple` instead.

    Only send one to a node that can decode it, which takes Erlang/OTP 29 or heliograph 0.6.
    """

    module: Atom
    name: Atom
    fields: tuple[tuple[Atom, Term], ...]
    """The name and value of each field, in the order of the record's definition."""
    exported: bool = False
    """Whether modules other than `module` may access the fields."""


@set_module("heliograph.erlang")
class TermMap(Mapping[Term, Term]):
    """An insertion-ordered map that compares keys as Erlang does.

    It replaces `dict` when keys are unhashable (lists and maps), or are equal in Python but not in
    Erlang (1, 1.0 and `true`). For example, a set of node specifications decodes to a `TermMap`.

    Raises:
        ValueError: Two pairs have the same key.
    """

    __slots__ = ("_exact", "_pairs")

    def __init__(self, pairs: Iterable[tuple[Term, Term]]) -> None:
        self._pairs: dict[bytes, tuple[Term, Term]] = {}
        self._exact: bytes | None = None
        for pair in pairs:
            if self._pairs.setdefault(exact(pair[0]), pair) is not pair:
                raise ValueError("a map has the same key twice")

    def __getitem__(self, key: Term) -> Term:
        return self._pairs[exact(key)][1]

    def __iter__(self) -> Iterator[Term]:
        return (key for key, _ in self._pairs.values())

    def __len__(self) -> int:
        return len(self._pairs)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Mapping):
            return NotImplemented
        return self.exact() == exact(other)

    def __hash__(self) -> int:
        return hash(self.exact())

    def __repr__(self) -> str:
        return f"TermMap({list(self._pairs.values())!r})"

    def items(self) -> ItemsView[Term, Term]:
        """Return the key-value pairs in insertion order."""
        return _Items(self)

    def exact(self) -> bytes:
        """Return `exact(self)`, which is cached."""
        if self._exact is None:
            self._exact = _canonical_map(
                [(key, exact(item)) for key, (_, item) in self._pairs.items()]
            )
        return self._exact


class _Items(ItemsView[Term, Term]):
    """An items view that iterates over the stored pairs instead of looking up each key."""

    __slots__ = ()

    _mapping: TermMap

    def __iter__(self) -> Iterator[tuple[Term, Term]]:
        return iter(self._mapping._pairs.values())

    def __contains__(self, item: object) -> bool:
        return any(same(item, pair) for pair in self)


def exact(term: Term) -> bytes:
    """Return a canonical key that is equal for two terms only if they match with Erlang's `=:=`.

    Python treats 1, 1.0 and `True` as equal and can't hash lists or dicts, so use this key to store
    and compare such terms. Unlike integer keys, it is not vulnerable to hash flooding. 0.0 and -0.0
    are distinct, as in Erlang/OTP 27 and later.

    A `str` has the same key as the atom that it equals in Python.
    """
    parts: list[bytes] = []
    _write_canonical(term, parts.append)
    return b"".join(parts)


def term_map(pairs: Sequence[tuple[Term, Term]]) -> dict[Term, Term] | TermMap:
    """Build a map from key-value pairs: a `dict` if possible, otherwise a `TermMap`.

    Raises:
        ValueError: Two pairs have the same key.
    """
    try:
        plain = dict(pairs)
    except TypeError:  # unhashable key
        return TermMap(pairs)
    return plain if len(plain) == len(pairs) else TermMap(pairs)


def same(a: Term, b: Term) -> bool:
    """Return whether two terms are exactly equal, like Erlang's `=:=`."""
    return exact(a) == exact(b)


def _write_canonical(term: Term, add: Callable[[bytes], None]) -> None:
    # Variable-length values have a length prefix, which makes the encoding unambiguous.
    if isinstance(term, bool):
        add(b"a4:true" if term else b"a5:false")
    elif isinstance(term, str):
        raw = term.encode("utf-8", "surrogatepass")
        add(b"a%d:%b" % (len(raw), raw))
    elif term is None:
        add(b"n;")
    elif isinstance(term, int):
        add(b"i%x;" % term)
    elif isinstance(term, bytes | bytearray | memoryview):
        raw = bytes(term)
        add(b"b%d:%b" % (len(raw), raw))
    elif isinstance(term, float):
        add(b"f%b;" % term.hex().encode())
    elif isinstance(term, tuple | list):
        add(b"%c%d:" % (b"(" if isinstance(term, tuple) else b"[", len(term)))
        for element in term:
            _write_canonical(element, add)
    elif isinstance(term, TermMap):
        add(term.exact())
    elif isinstance(term, Mapping):
        add(_canonical_map([(exact(key), exact(value)) for key, value in term.items()]))
    elif isinstance(
        term, ImproperList | BitString | Record | Pid | Reference | Port | Export | Fun
    ):
        add(b"%b{" % type(term).__name__.encode())
        for field in fields(term):
            _write_canonical(getattr(term, field.name), add)
    else:
        raise TypeError(f"{type(term).__name__} is not an Erlang term: {term!r}")


def _canonical_map(pairs: list[tuple[bytes, bytes]]) -> bytes:
    return b"m%d:%b" % (len(pairs), b"".join([key + value for key, value in sorted(pairs)]))
