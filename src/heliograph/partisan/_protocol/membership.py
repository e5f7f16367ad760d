# SPDX-License-Identifier: Apache-2.0
"""Cluster membership as a CRDT: an observed-remove set (OR-Set) of node specs.

This follows Shapiro, Preguiça, Baquero and Zawirski, "A comprehensive study of Convergent and
Commutative Replicated Data Types" (2011), section 3.3.5, in the format of Erlang Partisan's
`state_orset`. Adding a node stores a new random token, removing it marks all observed tokens as
inactive, and a node is a member while it has an active token. A merge takes the union of the
tokens, with removal winning for each, so it is commutative, associative and idempotent. A node
that rejoins gets a new token, which no earlier removal covers. Tombstones are never deleted,
because a returning node may still carry the old entries.

The wire format is `{state_orset, [{Spec, [{Token, Active}]}]}`, with both lists in Erlang term
order. Erlang Partisan relies on that order when it merges, so an unsorted list would corrupt its
set. Outgoing states are therefore always sorted, while incoming ones may be in any order.
"""

from __future__ import annotations

import sys
from bisect import insort
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from heliograph.partisan.errors import StateError
from heliograph.partisan.wire import Atom, NodeSpec, Term, order_key

type Tokens = Mapping[bytes, bool]

_STATE: Final = Atom("full_v1")
_SET: Final = Atom("state_orset")
_MAX_TOKEN_BYTES: Final = 255
_MAX_INSERTIONS: Final = 100  # a larger change, such as a join, is faster to sort
MAX_ENTRIES: Final = 10_000
"""Maximum number of membership entries, including tombstones. Larger states are rejected."""
MAX_TOKENS: Final = 100_000
"""Maximum number of tokens per entry. A node adds one each time it rejoins at an address."""


class OrSet:
    """An immutable observed-remove set of node specs. Operations return a new set.

    Args:
        entries: The tokens of each spec, mapped to whether they are active.
    """

    __slots__ = ("_cached_members", "_entries", "_ordered")

    def __init__(self, entries: Mapping[NodeSpec, Tokens] | None = None) -> None:
        self._entries: dict[NodeSpec, Tokens] = dict(entries) if entries is not None else {}
        self._ordered: list[NodeSpec] | None = None
        self._cached_members: list[NodeSpec] | None = None

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, OrSet):
            return NotImplemented
        return self is other or self._entries == other._entries

    def __hash__(self) -> int:
        return hash(
            frozenset([(spec, frozenset(tokens.items())) for spec, tokens in self._entries.items()])
        )

    def __contains__(self, spec: object) -> bool:
        tokens = self._entries.get(spec) if isinstance(spec, NodeSpec) else None
        return tokens is not None and True in tokens.values()

    def __len__(self) -> int:
        """Return the number of entries, including tombstones."""
        return len(self._entries)

    def __iter__(self) -> Iterator[NodeSpec]:
        """Yield the members in Erlang's order."""
        if self._cached_members is None:
            entries = self._entries
            self._cached_members = [
                spec for spec in self._ordered_entries() if True in entries[spec].values()
            ]
        return iter(self._cached_members)

    def __repr__(self) -> str:
        members = ", ".join(spec.name for spec in self)
        return f"<OrSet of {members or 'no members'}; {len(self._entries)} entries>"

    def entries(self) -> Iterator[tuple[NodeSpec, Tokens]]:
        """Yield all entries with their tokens, including tombstones, in Erlang term order."""
        return ((spec, self._entries[spec]) for spec in self._ordered_entries())

    def tokens(self, spec: NodeSpec) -> Tokens:
        """Return the tokens of a spec, or an empty mapping if it was never added."""
        return self._entries.get(spec, {})

    def named(self, name: Atom) -> list[NodeSpec]:
        """Return the members with this name; several if a node restarted at another address."""
        return [spec for spec in self if spec.name == name]

    def fits(self, entries: int, tokens: int) -> bool:
        """Return whether the set is within the limits on entries and on tokens per entry."""
        return len(self._entries) <= entries and all(
            len(entry_tokens) <= tokens for entry_tokens in self._entries.values()
        )

    def add(self, spec: NodeSpec, token: bytes) -> OrSet:
        """Add a node with a unique token."""
        return self.merge(OrSet({spec: {token: True}}))

    def remove(self, spec: NodeSpec) -> OrSet:
        """Remove a node by deactivating all its observed tokens. A non-member is ignored."""
        tokens = self._entries.get(spec)
        if tokens is None or True not in tokens.values():
            return self
        return self._updated({spec: dict.fromkeys(tokens, False)})

    def without_former(self, spec: NodeSpec) -> OrSet:
        """Remove other entries with the same name, which a restart at a new address leaves."""
        members = self
        for other in self.named(spec.name):
            if other != spec:
                members = members.remove(other)
        return members

    def merge(self, other: OrSet) -> OrSet:
        """Return the merged set, which is `self` if `other` adds nothing."""
        changed: dict[NodeSpec, Tokens] = {}
        if other is self:
            return self
        for spec, other_tokens in other._entries.items():
            own_tokens = self._entries.get(spec)
            if own_tokens is None:
                changed[spec] = other_tokens
            elif own_tokens != other_tokens:
                merged = {**other_tokens, **own_tokens}
                for token in other_tokens.keys() & own_tokens.keys():
                    merged[token] = own_tokens[token] and other_tokens[token]
                if merged != own_tokens:
                    changed[spec] = merged
        if not changed:
            return self
        union = self._updated(changed)
        if union != other:
            return union
        other._ordered = other._ordered or union._ordered
        return other  # sharing equal sets speeds up comparisons

    def _updated(self, changed: dict[NodeSpec, Tokens]) -> OrSet:
        """Return a copy with these entries. It reuses the order, because sorting is slow."""
        updated = OrSet(self._entries | changed)
        if self._ordered is not None and len(changed) <= _MAX_INSERTIONS:
            updated._ordered = self._ordered.copy()
            for spec in changed:
                if spec not in self._entries:
                    insort(updated._ordered, spec, key=_spec_order)
        return updated

    def term(self) -> Term:
        """Return the set in wire format, with all lists sorted."""
        entries = [
            (spec.term(), sorted(self._entries[spec].items())) for spec in self._ordered_entries()
        ]
        return (_SET, entries)

    @classmethod
    def parse(cls, term: Term, *, entries: int = MAX_ENTRIES, tokens: int = MAX_TOKENS) -> OrSet:
        """Parse a set from its wire format. The lists may be in any order.

        Args:
            term: The term received from a peer.
            entries: Maximum number of entries.
            tokens: Maximum number of tokens per entry.

        Raises:
            StateError: The term is not a valid set or exceeds a limit.
        """
        match term:
            case ("state_orset", list(pairs)) if len(pairs) <= entries:
                pass
            case _:
                raise StateError(f"expected a membership set with at most {entries} entries", term)
        tokens_by_spec: dict[NodeSpec, dict[bytes, bool]] = {}
        for pair in pairs:
            match pair:
                case (spec, list(token_terms)) if len(token_terms) <= tokens:
                    pass
                case _:
                    raise StateError(f"expected an entry with at most {tokens} tokens", pair)
            spec_tokens = tokens_by_spec.setdefault(_parse_spec(spec), {})
            for token, active in _parse_tokens(token_terms):
                spec_tokens[token] = active and spec_tokens.get(token, True)
        return cls(tokens_by_spec)

    def _ordered_entries(self) -> list[NodeSpec]:
        if self._ordered is None:
            self._ordered = sorted(self._entries, key=_spec_order)
        return self._ordered


def _spec_order(spec: NodeSpec) -> Any:
    return order_key(spec.term())


def _parse_spec(term: Term) -> NodeSpec:
    try:
        return NodeSpec.parse(term)
    except ValueError as error:
        raise StateError(f"invalid node specification ({error})", term) from error


def _parse_tokens(token_terms: Iterable[Term]) -> Iterator[tuple[bytes, bool]]:
    for token_term in token_terms:
        match token_term:
            case (bytes(token), bool(active)) if len(token) <= _MAX_TOKEN_BYTES:
                yield token, active
            case _:
                raise StateError("expected a token and whether it is active", token_term)


EMPTY_SET: Final = OrSet()
"""A cluster without members."""


@dataclass(frozen=True, slots=True)
class MembershipState:
    """The membership state that nodes send each other: `{full_v1, Actor, ORSet}`."""

    actor: bytes
    """Identifies the sender (see `heliograph_marks`). It is ignored when states are merged."""
    members: OrSet

    def term(self) -> Term:
        """Return the state in wire format."""
        return (_STATE, self.actor, self.members.term())

    @classmethod
    def parse(
        cls, term: Term, *, entries: int = MAX_ENTRIES, tokens: int = MAX_TOKENS
    ) -> MembershipState:
        """Parse a state from its wire format.

        Raises:
            StateError: The term is not a full-mesh state or exceeds a limit.
        """
        match term:
            case ("full_v1", bytes(actor), members):
                return cls(actor, OrSet.parse(members, entries=entries, tokens=tokens))
            case _:
                raise StateError("not a state of the full membership strategy", term)


def exceeds_limits(
    members: OrSet, state: Term | MembershipState, entries: int, tokens: int
) -> bool:
    """Return whether merging a peer's state would exceed a limit. An invalid state doesn't."""
    if not isinstance(state, MembershipState):
        try:
            state = MembershipState.parse(state, entries=sys.maxsize, tokens=sys.maxsize)
        except StateError:
            return False
    return not members.merge(state.members).fits(entries, tokens)
