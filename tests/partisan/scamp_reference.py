# SPDX-License-Identifier: Apache-2.0
"""Models the state of a recorded SCAMP node, to distinguish Partisan's bugs from ours."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from random import Random
from typing import Any

from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import (
    ForwardSubscription,
    RemoveSubscription,
    ReplaceSubscription,
)
from tests.partisan.recording import Record

__all__ = ["DIAL_BLOCK_S", "NEVER", "ReferenceNode", "ScriptedRandom"]

DIAL_BLOCK_S = 2.0
"""How long an Erlang node may block while it dials an unresponsive peer."""
NEVER = float("-inf")


class ScriptedRandom(Random):
    """A random number generator that reproduces the recorded choices."""

    def __init__(self) -> None:
        super().__init__(1)
        self.script()

    def script(
        self, *, keep: bool = False, to: Atom | None = None, everybody: bool = False
    ) -> None:
        """Set whether the next subscription is kept or forwarded. By default, it is dropped."""
        self.keep, self.to, self.everybody = keep, to, everybody

    def random(self) -> float:
        return 0.0 if self.keep else 0.999

    def sample(self, population: Any, k: int, **_: Any) -> list[Any]:
        return [name for name in population if self.everybody or name == self.to][:k]


@dataclass
class ReferenceNode:
    """The state of a recorded Erlang node that determines which frames it sends."""

    view: list[Atom]
    """The partial view, including the node itself and any duplicates."""
    pending_subscriptions: dict[Atom, deque[tuple[Record, ForwardSubscription]]] = field(
        default_factory=lambda: defaultdict(deque)
    )
    """Received subscriptions by subscriber. Each is kept or forwarded once."""
    last_forwarded: dict[tuple[int, int], int] = field(default_factory=dict)
    """The last line forwarded from one connection to another, by their IDs."""
    extra_allowed: Counter[tuple[Atom, Atom]] = field(default_factory=Counter)
    """How many extra subscriptions Erlang's bugs allow, by subscriber and receiver."""
    extra_since: float = NEVER
    """When the latest burst of extra subscriptions started."""
    contacts: set[Atom] = field(default_factory=set)
    """The peers that the node treats as contacts as soon as they are connected."""
    handshake_times: dict[Atom, float] = field(default_factory=dict)
    """When each peer last sent its state in a handshake."""
    pending_pings: deque[Record] = field(default_factory=deque)
    """Received pings, which the node may have processed slightly later."""
    timer_fired_at: float = NEVER
    """When the periodic timer last fired."""
    round_started_at: float = NEVER
    """When the current round of pings started."""
    ping_counts: Counter[Atom] = field(default_factory=Counter)
    """The number of pings to each peer in this round."""
    last_removal: tuple[type, Atom] | None = None
    """The type and subject of the last removal that the node sent."""
    last_removal_at: float = NEVER
    removal_counts: Counter[Atom] = field(default_factory=Counter)
    """How often that removal was sent to each peer."""

    def reset_times(self) -> None:
        """Reset all timestamps, because each scene has a separate clock."""
        self.extra_since = self.timer_fired_at = self.round_started_at = self.last_removal_at = (
            NEVER
        )
        self.handshake_times.clear()

    def find_pending(self, outcome: Record | None, message: ForwardSubscription) -> list[Record]:
        """Return the pending subscriptions that equal `message`, the most likely first.

        A connection's frames are processed and forwarded in order, so only the first match of each
        connection is a candidate.

        Args:
            outcome: The frame that shows how the subscription was handled, if there is one.
            message: The subscription.
        """
        candidates: dict[int, Record] = {}
        for record, subscription in self.pending_subscriptions[message.spec.name]:
            number = record.connection
            if subscription != message or number in candidates:
                continue
            if outcome is None or (
                outcome.time < record.time + DIAL_BLOCK_S
                and record.line > self.last_forwarded.get((number, outcome.connection), 0)
            ):
                candidates[number] = record
        return sorted(candidates.values(), key=self._skipped_frames)

    def _skipped_frames(self, record: Record) -> tuple[int, int]:
        """Return a sort key that starts with the number of pending frames before `record`."""
        before = [
            other.line
            for subscriptions in self.pending_subscriptions.values()
            for other, _ in subscriptions
            if other.connection == record.connection and other.line < record.line
        ]
        return len(before), record.line

    def resolve(self, outcome: Record | None, record: Record, message: ForwardSubscription) -> None:
        """Mark a received subscription as kept or forwarded.

        Args:
            outcome: The frame that shows how the subscription was handled, if there is one.
            record: The received frame.
            message: The subscription in that frame.
        """
        self.pending_subscriptions[message.spec.name].remove((record, message))
        if outcome is not None:
            self.last_forwarded[record.connection, outcome.connection] = record.line

    def allows_extra(self, subscriber: Atom, to: Atom, time: float) -> bool:
        """Return whether Erlang's bugs still allow an extra subscription to `to`."""
        return self.extra_allowed[subscriber, to] > 0 and time < self.extra_since + DIAL_BLOCK_S

    def oldest_pending(self, name: Atom) -> tuple[Record, ForwardSubscription] | None:
        """Return a node's oldest pending subscription."""
        return self.pending_subscriptions[name][0] if self.pending_subscriptions[name] else None

    def add_subscriber(self, name: Atom) -> None:
        """Add a node whose subscription was kept to the view."""
        self.view.insert(0, name)
        self.contacts.add(name)

    def add_contact(self, contact: Atom, time: float, *, twice: bool) -> None:
        """Add a contact to the view, with `twice` even if it is already there."""
        if twice or contact not in self.view:
            self.view.insert(0, contact)
        self.contacts.discard(contact)
        self.extra_since = time

    def max_announcements(
        self, contact: Atom, excluded: Atom, copies: int
    ) -> Counter[tuple[Atom, Atom]]:
        """Return the maximum number of subscriptions for a contact that each peer is sent."""
        counts = Counter(name for name in self.view if name != excluded)
        return Counter({(contact, to): count + min(count, copies) for to, count in counts.items()})

    def apply_removal(self, message: Any) -> None:
        """Apply a received removal or replacement to the view."""
        name = message.spec.name
        match message:
            case RemoveSubscription() if name in self.view:
                self.view.remove(name)
            case ReplaceSubscription(_, replacement):
                self.view = [replacement.name if member == name else member for member in self.view]
            case _:
                pass
