# SPDX-License-Identifier: Apache-2.0
"""Deduplication and gap detection for the messages of one sender on one topic.

A node expects every message that was sent after it started, and every message after one that it has
received. It learns that a message exists from a later one, or from an announcement. Missing
messages are requested from neighbors in rounds. If a round makes no progress for too long, the rest
is reported as a gap. Messages that arrive after that are still delivered.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Final, NamedTuple

from heliograph.partisan.protocol.broadcast_ids import EVICTED, RepairRequest

if TYPE_CHECKING:
    from heliograph.partisan.protocol.broadcast_ids import Stamp

_MAX_INT64: Final = 2**63 - 1
"""Greater than any sequence number or timestamp."""
_MAX_RANGES: Final = 4_096
"""Maximum number of separate ranges of received messages. Beyond it, the oldest hole is a gap."""


class Missed(NamedTuple):
    """Lower bounds for the number of messages in a gap."""

    total: int
    since_start: int
    """Excludes the messages that are known to have been sent before this node started."""


class Stream:
    """Tracks which messages of a stream a node has received, and which it is missing.

    Args:
        stamp: Any message of the stream.
        started: When this node started, in nanoseconds since the Unix epoch.

    Attributes:
        head: The latest known message, which this node has not necessarily received.
        head_id: The ID of that message.
        changed: The monotonic time at which `head` was set.
        touched: The monotonic time at which any node last mentioned the stream.
        evicted: The latest message that was evicted from the cache, and its arrival time.
    """

    __slots__ = (
        "_before_start",
        "_bounds",
        "_first",
        "_overrun",
        "_remaining",
        "_reported",
        "_stalled_ticks",
        "_started",
        "_target",
        "changed",
        "evicted",
        "head",
        "head_id",
        "touched",
    )

    def __init__(self, stamp: Stamp, started: int) -> None:
        self.head: Stamp = stamp._replace(sequence=0)
        self.head_id: bytes = b""
        self.changed: int = 0
        self.touched: int = 0
        self.evicted: tuple[Stamp, int] | None = None
        self._started = started
        self._bounds: list[int] = []  # the start and exclusive end of each received range
        # The sequence number of the first expected message.
        self._first = 1 if stamp.began >= started else _MAX_INT64
        self._before_start = 0  # the last message known to precede this node's start
        self._reported = 0  # messages up to this one are no longer expected
        self._overrun = 0  # expected messages that were abandoned because of `_MAX_RANGES`
        self._target = 0  # the last message of the current repair round
        self._remaining = 0  # how many messages of the round were missing on the previous tick
        self._stalled_ticks = 0

    def has(self, sequence: int) -> bool:
        """Return whether a message has been received."""
        return bisect_right(self._bounds, sequence) % 2 == 1

    def note(self, stamp: Stamp, message_id: bytes, now: int) -> None:
        """Record that a message exists."""
        self.touched = now
        sequence = stamp.sequence
        if stamp.kind == EVICTED:
            self._first = min(self._first, sequence)
        elif sequence > self.head.sequence:
            self.head, self.head_id, self.changed = stamp, message_id, now
        if stamp.sent < self._started:
            self._before_start = max(self._before_start, sequence)
        elif stamp.previous < self._started:
            self._before_start = max(self._before_start, sequence - 1)
            self._first = min(self._first, sequence)
        else:
            self._first = min(self._first, sequence - 1)

    def add(self, sequence: int) -> None:
        """Record the arrival of a new message."""
        self._first = min(self._first, sequence)
        bounds = self._bounds
        at = bisect_right(bounds, sequence)
        extends_previous = at > 0 and bounds[at - 1] == sequence
        extends_next = at < len(bounds) and bounds[at] == sequence + 1
        if extends_previous and extends_next:
            del bounds[at - 1 : at + 1]
        elif extends_previous:
            bounds[at - 1] += 1
        elif extends_next:
            bounds[at] = sequence
        else:
            bounds[at:at] = sequence, sequence + 1
            if len(bounds) > 2 * _MAX_RANGES:
                self._overrun += max(0, bounds[2] - max(bounds[1], self._reported + 1))
                del bounds[1:3]

    @property
    def is_complete(self) -> bool:
        """Whether no expected message is missing, and no gap remains to be reported."""
        first, last = max(self._first, self._reported + 1), self.head.sequence
        if self._overrun:
            return False
        bounds = self._bounds
        return first > last or (bool(bounds) and bounds[-2] <= first and last < bounds[-1])

    def repair(self, patience: int) -> RepairRequest | Missed | None:
        """Advance the repair by one tick, and return a request to send or a gap to report.

        Args:
            patience: The number of ticks without progress after which a round is abandoned.
        """
        if self._overrun:
            overrun, self._overrun = self._overrun, 0
            return Missed(overrun, overrun)
        holes = self._holes(self._first)
        remaining = _count(holes)
        if not remaining:  # start a round; most holes close without a request
            self._target, self._stalled_ticks = self.head.sequence, 0
            self._remaining = _count(self._holes(self._first))
            return None
        if remaining != self._remaining:
            self._remaining, self._stalled_ticks = remaining, 0
            return None
        self._stalled_ticks += 1
        if self._stalled_ticks >= patience:
            recent = self._holes(max(self._first, self._before_start + 1))
            self._reported = self._target
            return Missed(remaining, _count(recent))
        first = holes[0].start
        # More messages may precede the first expected one, and only timestamps identify them.
        since = self._started if first == self._first else _MAX_INT64
        return RepairRequest(self.head.incarnation, self.head.began, first, holes[-1][-1], since)

    def _holes(self, first: int) -> list[range]:
        """Return the missing messages of the current round, from `first` on."""
        first, end = max(first, self._reported + 1), self._target + 1
        edges = [first, *self._bounds, end]
        holes = (
            range(max(start, first), min(stop, end))
            for start, stop in zip(edges[::2], edges[1::2], strict=True)
        )
        return [each for each in holes if each]


def _count(holes: list[range]) -> int:
    return sum(each.stop - each.start for each in holes)  # `len` can overflow on 32-bit platforms
