# SPDX-License-Identifier: Apache-2.0
"""Relays messages through other nodes to nodes that have no direct connection.

The sender wraps the message as `{relay_message, Node, Message, TTL}` and sends it to its neighbors,
which forward it until it reaches a node that is connected to the destination. Erlang Partisan
forwards every copy, which turns one message into dozens. Heliograph only forwards a copy that can
travel farther than the earlier ones, and adds a random nonce as padding so that two identical
messages can be told apart.

A heliograph node strips the padding on the last hop. An Erlang node leaves it in place, and only
the pluggable manager strips it on arrival. With HyParView, the nonce therefore goes in the
padding of the process reference, which every node strips. That requires the URI format, so a
destination with a colon in its name falls back to a padded payload.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final, NamedTuple
lazy from random import Random

from heliograph._util.public_classes import set_module
from heliograph.erlang._terms import exact
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import Forward, Padded, Relay
from heliograph.partisan.wire._refs import URI_DELIMITERS, RemoteRef, target

_SECOND: Final = 1_000_000_000
_NONCE_BYTES: Final = 8
_DIGEST_BYTES: Final = 16


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class RelayConfig(Timed):
    """Limits for relayed messages."""

    ttl: int = 4
    """Maximum number of hops after the first; Erlang Partisan's `relay_ttl` minus one."""
    max_ttl: int = 64
    """Maximum TTL of a message. A sender lowers a higher one, and a receiver drops the message."""
    dedup_cache_size: int = 4_096
    """Size of the deduplication cache."""
    dedup_window: Nanoseconds = 5 * _SECOND
    """How long a message stays in that cache. An identical message after that counts as new."""


@dataclass(slots=True)
class RelayStatistics:
    """Cumulative counters."""

    delivered: int = 0
    """Messages for this node."""
    passed: int = 0
    """Messages forwarded."""
    duplicates: int = 0
    """Messages that had been forwarded already."""
    expired: int = 0
    """Messages dropped because their TTL expired or their sender had no neighbor."""
    malformed: int = 0
    """Messages dropped because of an invalid TTL."""


class Delivered(NamedTuple):
    """The message is for this node."""

    message: Term


class Sent(NamedTuple):
    """Send the message directly to its destination node."""

    to: Atom
    message: Term


class Passed(NamedTuple):
    """Forward the message to the given neighbors."""

    to: tuple[Atom, ...]
    relay: Relay


type Step = Delivered | Sent | Passed


class _SeenMessage(NamedTuple):
    expires_at: int
    reach: int
    """The highest TTL of any copy, or the maximum if the message needs no further relaying."""


class Relays:
    """Decides whether to deliver, forward or drop each relayed message.

    Args:
        name: The node's name.
        random: Generates nonces.
        config: Limits.

    Attributes:
        statistics: Counters.
    """

    def __init__(self, name: Atom, *, random: Random, config: RelayConfig | None = None) -> None:
        self.name = name
        self.config: RelayConfig = config if config is not None else RelayConfig()
        self.statistics: RelayStatistics = RelayStatistics()
        self._random = random
        self._seen: dict[bytes, _SeenMessage] = {}  # by digest

    def send(
        self,
        node: Atom,
        to: Term,
        message: Term,
        eager: Sequence[Atom],
        now: int,
        *,
        ttl: int | None = None,
        by_reference: bool = False,
    ) -> Step | None:
        """Send a message to a node without a direct connection.

        Args:
            node: The destination node.
            to: The destination process on that node.
            message: The payload.
            eager: The neighbors that can relay the message.
            now: Monotonic time in nanoseconds.
            ttl: Maximum number of hops after the first. Defaults to `RelayConfig.ttl`.
            by_reference: Whether to put the nonce in the process reference.

        Returns:
            The next step, or None if there is no neighbor to relay through.
        """
        nonce = self._random.randbytes(_NONCE_BYTES)
        named = target(to) if by_reference else None
        if named is None or not URI_DELIMITERS.isdisjoint(node + named.id):
            inner = Forward(to, Padded(nonce, message).term()).term()
        else:
            reference = RemoteRef(node, named.kind, named.id)
            inner = Forward(reference.padded(nonce.hex()), message).term()
        self._is_duplicate(node, inner, self.config.max_ttl, now)  # in case it comes back
        ttl = min(self.config.ttl if ttl is None else ttl, self.config.max_ttl)
        return self._forward(node, inner, ttl, eager)

    def received(
        self,
        peer: Atom | None,
        node: Atom,
        message: Term,
        ttl: int,
        connected: Collection[Atom],
        eager: Sequence[Atom],
        now: int,
    ) -> Step | None:
        """Handle an incoming relayed message.

        Args:
            peer: The previous hop, or None if it is unknown.
            node: The destination node.
            message: The frame for the destination.
            ttl: The number of hops remaining.
            connected: The directly connected nodes.
            eager: As for `send`.
            now: As for `send`.

        Returns:
            The next step, or None if the message is dropped.
        """
        if not 0 <= ttl <= self.config.max_ttl:
            self.statistics.malformed += 1
            return None
        # The first copy may have taken a detour, and have too few hops left to arrive.
        reach = self.config.max_ttl if node == self.name or node in connected else ttl
        if self._is_duplicate(node, message, reach, now):
            self.statistics.duplicates += 1
            return None
        if node == self.name:
            self.statistics.delivered += 1
            return Delivered(message)
        if node in connected:
            self.statistics.passed += 1
            return Sent(node, message)
        next_hops = [neighbor for neighbor in eager if neighbor != peer]
        if not next_hops:
            return None  # flooding reaches every leaf, even if another copy is delivered
        return self._forward(node, message, ttl - 1, next_hops if ttl else [])

    def _forward(self, node: Atom, message: Term, ttl: int, to: Sequence[Atom]) -> Step | None:
        if not to:
            self.statistics.expired += 1
            return None
        self.statistics.passed += 1
        return Passed(tuple(to), Relay(node, message, ttl))

    def _is_duplicate(self, node: Atom, message: Term, reach: int, now: int) -> bool:
        """Return whether a recent copy had at least this `reach`, and otherwise record this one."""
        key = blake2b(exact((node, message)), digest_size=_DIGEST_BYTES).digest()
        earlier = self._seen.get(key)
        if earlier is not None and now < earlier.expires_at and reach <= earlier.reach:
            return True
        self._seen.pop(key, None)
        self._seen[key] = _SeenMessage(now + self.config.dedup_window, reach)
        if len(self._seen) > self.config.dedup_cache_size:
            del self._seen[next(iter(self._seen))]
        return False
