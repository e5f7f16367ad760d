# SPDX-License-Identifier: Apache-2.0
"""Causal message ordering with vector clocks.

This implements Schiper, Eggli and Sandoz, "A new algorithm to implement causal ordering" (WDAG
1989). Each message carries the sender's vector clock and an order buffer, which holds, for each
destination, the count of each node's latest known message to it. The receiver delays a message
until it has reached the counts in its own entry. The paper stores whole clocks there, as do Erlang
nodes, which gives the same order but hides whose messages are awaited.

The format is Erlang Partisan's: `{causal, Label, Node, To, Order, Clock, Message}`. Erlang
Partisan only sends the receiver's entry and discards the entries it receives, so it misses
dependencies that pass through a third node. Heliograph sends the whole buffer, which Erlang nodes
can also read. Messages are never delayed indefinitely: if the dependencies don't arrive within
`max_wait`, or too many messages are pending, the message is delivered and counted as forced.

A restart loses a node's clock. Its own count never falls behind the time of day, so that counts
aren't reused. To keep it from waiting for messages that its previous incarnation has read, peers
exchange a baseline when their incarnations first meet: "expect nothing from me up to this count".
The baseline also lists the holes between the resent messages, left if later ones were read first.
Only the sender knows what it will resend, so a node vouches for another as little as possible:

*   For an absent sender, it covers all known messages.
*   For a sender that is certain to send its own baseline, it covers none.
*   For any other, it covers those sent before the receiver went down. Later ones are still queued.

A baseline is a causal message to `heliograph_names`, whose payload is `{Sender, Holes}`. An Erlang
node's restart can't be detected, so it may get one whenever it reconnects.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final, NamedTuple, cast

from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import Causal, Counts

_SECOND: Final = 1_000_000_000


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class CausalConfig(Timed):
    """Limits for causal delivery."""

    max_wait: Nanoseconds = 30 * _SECOND
    """Maximum time that a message waits for its dependencies. Erlang Partisan has no limit."""
    max_pending: int = 16_384
    """Maximum number of pending messages. Beyond it, the oldest is delivered. A sender that uses
    `ack=True` is paused before it has 800 pending messages per inbox and connection."""
    max_destinations: int = 1_024
    """Maximum number of destinations in the order buffer."""
    max_clock_entries: int = 10_000
    """Maximum number of entries in a vector clock. A message with more is malformed."""


@dataclass(slots=True)
class CausalStatistics:
    """Cumulative counters."""

    held: int = 0
    """Messages that arrived before their dependencies."""
    forced: int = 0
    """Messages that were delivered without their dependencies."""
    malformed: int = 0
    """Messages dropped because of a malformed order buffer."""


class _PendingMessage(NamedTuple):
    message: Causal
    sender: Atom | None
    clock: dict[Atom, int]
    dependencies: dict[Atom, int]
    until: int


class CausalOrder:
    """One node's causal ordering state for one label.

    Args:
        node: The node's name.
        label: The causal label. Each label has its own clocks.
        config: Limits.

    Attributes:
        clock: This node's vector clock.
        statistics: Counters.
    """

    def __init__(self, node: Atom, label: Atom, config: CausalConfig | None = None) -> None:
        self.node = node
        self.label = label
        self.config: CausalConfig = config if config is not None else CausalConfig()
        self.clock: dict[Atom, int] = {}
        self.statistics: CausalStatistics = CausalStatistics()
        self._order: dict[Atom, dict[Atom, int]] = {}  # the order buffer
        self._order_when_down: dict[Atom, dict[Atom, int]] = {}  # of disconnected receivers
        # Baselines stay out of `clock`, which would pass them on to nodes that they don't apply to.
        self._reached: dict[Atom, int] = {}  # the clocks of delivered messages and of baselines
        self._holes: dict[Atom, list[tuple[int, int]]] = {}  # of each baseline, latest first
        # Each pending message follows a predecessor in its queue, so only the first of a queue can
        # be ready. A long backlog therefore doesn't slow down the messages of other senders.
        self._queues: list[deque[_PendingMessage]] = []  # by `_causal_rank`

    def __len__(self) -> int:
        """Return the number of pending messages."""
        return sum(map(len, self._queues))

    def emit(self, receiver: Atom, to: Term, message: Term, timestamp: int = 0) -> Causal:
        """Advance the clock and wrap a message for sending.

        Args:
            receiver: The destination node.
            to: The destination process on that node.
            message: The payload.
            timestamp: The minimum for this node's count, in microseconds since the Unix epoch.
        """
        self._tick()
        _merge(self.clock, [(self.node, timestamp)])
        order = self._encode_order()
        clock = tuple(_sorted_counts(self.clock))
        self._update_order(receiver, [(self.node, self.clock[self.node])])
        return Causal(self.label, receiver, to, order, clock, message)

    def received(self, message: Causal, now: int, sender: Atom | None = None) -> list[Causal]:
        """Handle an incoming message and return those that are now deliverable, in order."""
        try:
            order = {node: dict(counts) for node, counts in cast("Any", message.order)}
        except TypeError, ValueError:
            order = None
        if order is None or not self._is_valid(order, message.clock):
            self.statistics.malformed += 1
            return []
        dependencies = order.get(self.node, {})
        dependencies.pop(self.node, None)  # its own events have happened, even before a restart
        until = now + self.config.max_wait
        pending = _PendingMessage(message, sender, dict(message.clock), dependencies, until)
        if _has_reached(self._reached, dependencies) and not self._awaits_pending(pending):
            return self._deliver(pending)
        self.statistics.held += 1
        self._hold(pending)
        if len(self) > self.config.max_pending:
            return self._force_oldest()
        return []

    def due(self, now: int) -> list[Causal]:
        """Return the messages whose timeout has expired, and any that they unblock."""
        delivered: list[Causal] = []
        while self._queues and self._oldest().until <= now:
            delivered += self._force_oldest()
        return delivered

    def next_due(self) -> int | None:
        """Return the time of the next timeout in nanoseconds, or None if nothing is pending."""
        return self._oldest().until if self._queues else None

    def forget(self, node: Atom) -> None:
        """Discard the state for a node that has left."""
        self._order.pop(node, None)
        self._order_when_down.pop(node, None)
        self._holes.pop(node, None)

    # --- restarts ---

    def receiver_down(self, receiver: Atom) -> None:
        """Record which messages were sent to a receiver before it disconnected."""
        if receiver in self._order:
            self._order_when_down[receiver] = dict(self._order[receiver])

    def baseline(
        self,
        receiver: Atom,
        to: Term,
        queued: Iterable[Causal],
        present: Container[Atom] = (),
        timestamp: int = 0,
        reconnecting: Container[Atom] = (),
    ) -> Causal | None:
        """Return the baseline for a receiver's new incarnation, or None if it would be empty.

        Args:
            receiver: The new or restarted node.
            to: The destination process of the baseline.
            queued: This label's messages that will be resent to the receiver.
            present: The nodes that are running, and may have messages queued for the receiver.
            timestamp: As in `emit`. It covers the messages of this node's earlier incarnations.
            reconnecting: The nodes that will connect to the receiver and send their own baseline.
        """
        _merge(self.clock, [(self.node, timestamp)])
        entry = dict(self._order.get(receiver, {}))
        for pending in self._pending_messages():  # its entry is adopted on delivery
            _merge(entry, _entry_for(receiver, pending.message).items())
        counts = {node: count for node, count in entry.items() if node not in present}
        for node, count in self._order_when_down.pop(receiver, {}).items():
            if node not in reconnecting:
                counts.setdefault(node, count)
        last_sent = max(entry.get(self.node, 0), timestamp)
        counts[self.node] = last_sent
        holes: list[Term] = []
        resent = {dict(message.clock).get(self.node, 1): message for message in queued}
        for count in sorted(resent, reverse=True):
            if count < last_sent:
                holes.append((count, last_sent))
            last_sent = _entry_for(receiver, resent[count]).get(self.node, 0)
            counts[self.node] = count - 1
        if not any(counts.values()):
            return None
        clock = tuple(_sorted_counts(counts))
        return Causal(self.label, receiver, to, [], clock, (self.node, holes))

    def received_baseline(self, baseline: Causal) -> list[Causal]:
        """Stop waiting for what a baseline covers, and return the messages that this unblocks."""
        counts = dict(baseline.clock[: self.config.max_clock_entries])
        match baseline.message:
            case (Atom() as sender, list(holes)) if all(map(_is_hole, holes)):
                for node in self._holes.keys() - {sender}:
                    counts.pop(node, None)  # its own baseline takes precedence
                self._holes[sender] = cast("Any", holes[-self.config.max_clock_entries :])
                _merge(self._reached, counts.items())
        return self._deliver(self._pop_deliverable())

    # --- delivery ---

    def _pending_messages(self) -> Iterator[_PendingMessage]:
        return chain.from_iterable(self._queues)

    def _hold(self, pending: _PendingMessage) -> None:
        for queue in self._queues:
            if _has_reached(pending.clock, queue[-1].clock):
                queue.append(pending)
                return
        insort(self._queues, deque([pending]), key=_causal_rank)

    def _pop_first(self, index: int) -> _PendingMessage:
        """Remove and return the first message of a queue."""
        queue = self._queues.pop(index)
        pending = queue.popleft()
        if queue:
            insort(self._queues, queue, key=_causal_rank)
        return pending

    def _deliver(self, pending: _PendingMessage | None) -> list[Causal]:
        """Deliver a message, followed by the pending messages that it unblocks."""
        delivered: list[Causal] = []
        while pending is not None:
            self._merge_clocks(pending.message, pending.sender)
            delivered.append(pending.message)
            pending = self._pop_deliverable()
        return delivered

    def _pop_deliverable(self) -> _PendingMessage | None:
        for sender, holes in self._holes.items():
            while holes and holes[-1][0] <= self._reached.get(sender, 0):
                _, last_count = holes.pop()
                _merge(self._reached, [(sender, last_count)])
        for index, queue in enumerate(self._queues):
            pending = queue[0]
            is_ready = _has_reached(self._reached, pending.dependencies)
            if is_ready and not self._awaits_pending(pending, end=index):
                return self._pop_first(index)
        return None

    def _awaits_pending(self, later: _PendingMessage, end: int | None = None) -> bool:
        """Return whether a predecessor is pending in one of the first `end` queues.

        After a rejoin, a sender's baseline covers its pending messages, so only clocks show this.
        """
        return any(_has_reached(later.clock, queue[0].clock) for queue in islice(self._queues, end))

    def _oldest(self) -> _PendingMessage:
        return min(self._pending_messages(), key=attrgetter("until"))

    def _force_oldest(self) -> list[Causal]:
        """Deliver the oldest pending message, or else the earliest of its pending predecessors."""
        self.statistics.forced += 1
        clock = self._oldest().clock
        index = 0
        while not _has_reached(clock, self._queues[index][0].clock):
            index += 1
        return self._deliver(self._pop_first(index))

    # --- clocks ---

    def _merge_clocks(self, message: Causal, sender: Atom | None) -> None:
        _merge(self._reached, message.clock)
        _merge(self.clock, message.clock)
        self._tick()
        for node, counts in cast("Any", message.order):
            self._update_order(node, counts)
        if sender is not None:  # it resends the message if this node restarts before reading it
            self._update_order(self.node, [(sender, dict(message.clock).get(sender, 0))])

    def _tick(self) -> None:
        self.clock[self.node] = self.clock.get(self.node, 0) + 1

    def _update_order(self, receiver: Atom, counts: Iterable[tuple[Atom, int]]) -> None:
        entry = self._order.pop(receiver, {})
        _merge(entry, counts)
        self._order[receiver] = entry
        if len(self._order) > self.config.max_destinations:
            self.forget(next(iter(self._order)))

    def _encode_order(self) -> list[Term]:
        entries = sorted(self._order.items())
        return [(node, _sorted_counts(counts)) for node, counts in entries]

    def _is_valid(self, order: Mapping[Any, Mapping[Any, Any]], clock: Counts) -> bool:
        limit = self.config.max_clock_entries
        if len(order) > limit or len(clock) > limit:
            return False
        return all(
            isinstance(node, str) and len(counts) <= limit and all(map(_is_count, counts.items()))
            for node, counts in order.items()
        )


def _causal_rank(queue: deque[_PendingMessage]) -> int:
    """Return a number that is greater for a queue's first message than for its predecessors."""
    return sum(queue[0].clock.values())


def _entry_for(receiver: Atom, message: Causal) -> dict[Atom, int]:
    return dict(dict(cast("Any", message.order)).get(receiver, ()))


def _is_hole(hole: Any) -> bool:
    """Return whether a term is a pair of counts: the one before a hole, and the hole's last."""
    return type(hole) is tuple and [type(count) for count in hole] == [int, int]


def _is_count(pair: tuple[Any, Any]) -> bool:
    node, count = pair
    return isinstance(node, str) and type(count) is int


def _has_reached(clock: Mapping[Atom, int], other: Mapping[Atom, int]) -> bool:
    return all(clock.get(node, 0) >= count for node, count in other.items())


def _merge(clock: dict[Atom, int], counts: Iterable[tuple[Atom, int]]) -> None:
    for node, count in counts:
        if clock.get(node, 0) < count:
            clock[node] = count


def _sorted_counts(clock: Mapping[Atom, int]) -> list[tuple[Atom, int]]:
    return sorted(clock.items())
