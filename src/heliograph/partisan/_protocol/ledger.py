# SPDX-License-Identifier: Apache-2.0
"""The account of the `ack=True` messages on one channel to one peer.

A message stays in its ledger until it is read or dropped, whichever stream carries it:

| state     | next state                                                 | if it is discarded  |
| --------- | ---------------------------------------------------------- | ------------------- |
| unsent    | in flight, when there is a connection and its batch is due | dropped             |
| in flight | unread, when it is acknowledged; unsent, if it is refused  | dropped unless read |
| unread    | none, after a read receipt; in flight, after a restart     | dropped if the peer |
|           |                                                            | is down             |

The account of a message ends early if the peer sends no read receipts, as with Erlang nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from itertools import chain, islice
from typing import Any, NamedTuple

from heliograph.partisan._protocol.acknowledged_messages import Entry, OutgoingStream
from heliograph.partisan.wire import Atom


class Volume(NamedTuple):
    """A number of messages, and their total size."""

    messages: int
    bytes: int


@dataclass(slots=True)
class Totals:
    """How many messages have been acknowledged and retransmitted so far, and their sizes."""

    delivered: int = 0
    delivered_bytes: int = 0
    retransmitted: int = 0
    retransmitted_bytes: int = 0


@dataclass(slots=True, eq=False, repr=False)
class Ledger[T]:
    """The outstanding messages on one channel to one peer, and the totals of earlier ones."""

    peer: Atom
    channel: Atom
    lane_count: int = 0
    """Number of lanes across which partition keys are distributed, or 0 if not decided yet."""
    lanes: dict[int, OutgoingStream[T]] = field(default_factory=dict)
    """The shared stream of each lane."""
    streams: list[OutgoingStream[T]] = field(default_factory=list)
    """All streams, including per-name and idle ones."""
    _earlier_totals: Totals = field(default_factory=Totals)

    @property
    def unacknowledged_count(self) -> int:
        """Number of messages that are unsent or in flight."""
        return sum(map(len, self.streams))

    @property
    def has_unread(self) -> bool:
        """Whether any acknowledged message awaits its read receipt."""
        return any(stream.unread for stream in self.streams)

    @property
    def unsent(self) -> Volume:
        """The messages that wait for a connection, or for capacity in their inbox."""
        return Volume(
            sum(stream.unsent for stream in self.streams),
            sum(stream.unsent_bytes for stream in self.streams),
        )

    @property
    def in_flight(self) -> Volume:
        """The messages that were sent and are not acknowledged yet."""
        return Volume(
            sum(len(stream) - stream.unsent for stream in self.streams),
            sum(stream.bytes - stream.unsent_bytes for stream in self.streams),
        )

    @property
    def totals(self) -> Totals:
        """The totals since the ledger was created."""
        totals = replace(self._earlier_totals)
        for stream in self.streams:
            totals.delivered += stream.delivered
            totals.delivered_bytes += stream.delivered_bytes
            totals.retransmitted += stream.retransmitted
            totals.retransmitted_bytes += stream.retransmitted_bytes
        return totals

    def is_acknowledged_before(self, serial: int) -> bool:
        """Return whether `count_unacknowledged_before` is 0, without visiting every message."""
        return all(next(stream.entries()).serial >= serial for stream in self.streams if stream)

    def count_unacknowledged_before(self, serial: int) -> int:
        """Count the unacknowledged messages with a lower serial number."""
        return sum(entry.serial < serial for stream in self.streams for entry in stream.entries())

    def count_unread_before(self, serial: int) -> int:
        """Count the messages with a lower serial number that still await a read receipt."""
        return sum(
            entry.serial < serial
            for stream in self.streams
            for entry in chain(
                stream.unread or (), islice(stream.entries(), stream.read_count, None)
            )
        )

    def due_retransmissions(self, now: int) -> list[tuple[OutgoingStream[T], list[tuple[int, T]]]]:
        """Return each stream that has overdue messages, with those messages."""
        return [
            (stream, messages)
            for stream in self.streams
            if stream and (messages := stream.due_retransmissions(now))
        ]

    def undelivered(self, name_of: Callable[[Any], Hashable], *, is_down: bool) -> list[Entry[T]]:
        """Return the messages that count as dropped if the ledger is cleared now, oldest first.

        Args:
            name_of: Returns the destination name of a payload, or None.
            is_down: Whether the peer is down. Otherwise, it can still read what it acknowledged.
        """
        entries: list[Entry[T]] = []
        for stream in self.streams:
            entries += islice(stream.entries(), stream.read_count, None)
            if is_down and stream.unread:
                # A reply goes to no inbox, so it is consumed without a read receipt.
                entries += [entry for entry in stream.unread if name_of(entry.payload) is not None]
        return sorted(entries, key=lambda entry: entry.serial)

    def clear(self) -> None:
        """Discard all messages and streams, but keep the totals."""
        totals = self.totals
        for stream in self.streams:
            stream.drop()
        self.streams = []
        self.lanes.clear()
        self.lane_count = 0
        self._earlier_totals = totals
