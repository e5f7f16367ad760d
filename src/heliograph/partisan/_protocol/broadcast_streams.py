# SPDX-License-Identifier: Apache-2.0
"""Deduplication and gap detection for the messages of one sender on one topic.

A node expects every message that was sent after it started, and every message after one that it has
received. It learns that a message exists from a later one, or from an announcement. Missing
messages are requested from neighbors in rounds. If a round makes no progress for too long, the rest
is reported as a gap. Messages that arrive after that are still delivered.

Time doesn't count toward that limit while a connection is busy receiving, because the missing
messages may be in the frame that is arriving, or queued behind it.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from typing import Final, NamedTuple

from heliograph.partisan._protocol.broadcast_ids import EVICTED, RepairRequest, Stamp

_MAX_INT64: Final = 2**63 - 1
"""Greater than any sequence number or timestamp."""
_MAX_RANGES: Final = 4_096
"""Maximum number of separate ranges of received messages. Beyond it, the oldest hole is a gap."""


class Missed(NamedTuple):
    """Lower bounds for the number of messages in a gap."""

    total: int
    since_start: int
    """Excludes the messages that are known to have been sent before this node started."""


class Progress(NamedTuple):
    """Every message up to `head` has arrived or is no longer expected, except in `holes`."""

    head: Stamp
    holes: list[range]

    def covers(self, sequence: int) -> bool:
        """Return whether a message had arrived or was no longer expected."""
        return sequence <= self.head.sequence and not any(sequence in hole for hole in self.holes)

    def count_from(self, first: int) -> int:
        """Count the covered messages from `first` on."""
        holes = [
            range(max(first, hole.start), hole.stop) for hole in self.holes if first < hole.stop
        ]
        return max(0, self.head.sequence + 1 - first) - _count_messages(holes)


class _SequenceSet:
    """A set of sequence numbers, stored as sorted ranges that don't touch each other."""

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        # The start and the exclusive end of each range, in one list: 1, 2 and 5 are [1, 3, 5, 6].
        # A number is in the set if an odd number of bounds is less than or equal to it.
        self._bounds: list[int] = []

    def __contains__(self, sequence: int) -> bool:
        return bisect_right(self._bounds, sequence) % 2 == 1

    @property
    def range_count(self) -> int:
        """The number of separate ranges."""
        return len(self._bounds) // 2

    def add(self, sequence: int) -> None:
        """Add a number that is not in the set yet."""
        bounds = self._bounds
        index = bisect_right(bounds, sequence)
        extends_previous = index > 0 and bounds[index - 1] == sequence
        extends_next = index < len(bounds) and bounds[index] == sequence + 1
        if extends_previous and extends_next:
            del bounds[index - 1 : index + 1]
        elif extends_previous:
            bounds[index - 1] = sequence + 1
        elif extends_next:
            bounds[index] = sequence
        else:
            bounds[index:index] = [sequence, sequence + 1]

    def fill_oldest_hole(self) -> range:
        """Merge the first two ranges, and return the numbers that were missing between them."""
        hole = range(self._bounds[1], self._bounds[2])
        del self._bounds[1:3]
        return hole

    def covers(self, first: int, last: int) -> bool:
        """Return whether the set contains every number from `first` to `last`."""
        if first > last:
            return True
        index = bisect_right(self._bounds, first)
        return index % 2 == 1 and last < self._bounds[index]

    def holes(self, first: int, last: int) -> list[range]:
        """Return the ranges of numbers from `first` to `last` that are not in the set."""
        end = last + 1
        # With one more bound on each side, the pairs describe the holes instead of the ranges.
        edges = [first, *self._bounds, end]
        holes = (
            range(max(start, first), min(stop, end))
            for start, stop in zip(edges[::2], edges[1::2], strict=True)
        )
        return [hole for hole in holes if hole]


@dataclass(slots=True)
class _RepairRound:
    """An attempt to fetch the messages that are missing up to a sequence number."""

    last_sequence: int = 0
    missing_count: int = 0
    """How many of the round's messages were missing on the previous tick."""
    stalled_ticks: int = 0
    """Ticks since the last of those messages arrived, except for the `grace_ticks`."""
    grace_ticks: int = 0
    """Ticks that didn't count because other data was arriving."""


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
        gap_start: The sequence number at which the latest gap begins.
    """

    __slots__ = (
        "_first_expected",
        "_last_before_start",
        "_last_reported",
        "_received",
        "_round",
        "_started",
        "_unreported_count",
        "changed",
        "evicted",
        "gap_start",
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
        self.gap_start: int = 0
        self._started = started
        self._received = _SequenceSet()
        self._round = _RepairRound()
        # The next three are sequence numbers. A stream that is older than this node has no expected
        # message until `note` or `add` finds one.
        self._first_expected = 1 if stamp.began >= started else _MAX_INT64
        self._last_before_start = 0  # the last message known to precede this node's start
        self._last_reported = 0  # messages up to this one are no longer expected
        self._unreported_count = 0  # expected messages that were abandoned because of `_MAX_RANGES`

    def follow_clock_step(self, step: int) -> None:
        """Move this node's start time by the nanoseconds by which its wall clock has changed."""
        self._started += step

    def has(self, sequence: int) -> bool:
        """Return whether a message has been received."""
        return sequence in self._received

    def note(self, stamp: Stamp, message_id: bytes, now: int) -> None:
        """Record that a message exists, and infer from its timestamps which ones to expect."""
        self.touched = now
        sequence = stamp.sequence
        if stamp.kind == EVICTED:
            self._expect_from(sequence)
        elif sequence > self.head.sequence:
            self.head = stamp
            self.head_id = message_id
            self.changed = now
        elif sequence == self.head.sequence and not self.has(sequence):
            self.head_id = message_id  # the earlier ID may have been a hint

        if stamp.sent < self._started:
            self._last_before_start = max(self._last_before_start, sequence)
        elif stamp.previous < self._started:  # the first message since this node started
            self._last_before_start = max(self._last_before_start, sequence - 1)
            self._expect_from(sequence)
        else:  # its predecessor was also sent after this node started
            self._expect_from(sequence - 1)

    def add(self, sequence: int) -> None:
        """Record the arrival of a new message."""
        self._expect_from(sequence)
        self._received.add(sequence)
        if self._received.range_count > _MAX_RANGES:
            hole = self._received.fill_oldest_hole()
            first_unreported = max(hole.start, self._last_reported + 1)
            if not self._unreported_count:
                self.gap_start = first_unreported
            self._unreported_count += max(0, hole.stop - first_unreported)

    def _expect_from(self, sequence: int) -> None:
        self._first_expected = min(self._first_expected, sequence)

    @property
    def _first_awaited(self) -> int:
        """The first expected message that has not been reported as part of a gap."""
        return max(self._first_expected, self._last_reported + 1)

    @property
    def first_missing(self) -> int:
        """The first message that is still awaited, or else the next one that will be sent."""
        holes = self._received.holes(self._first_awaited, self.head.sequence)
        return holes[0].start if holes else self.head.sequence + 1

    def skip_to(self, sequence: int) -> None:
        """Stop expecting the messages before `sequence`, so that they never count as a gap."""
        self._last_reported = max(self._last_reported, sequence - 1)

    def progress(self) -> Progress:
        """Return a snapshot of how far the stream has been received."""
        holes = self._received.holes(self._last_reported + 1, self.head.sequence)
        return Progress(self.head, holes)

    @property
    def is_complete(self) -> bool:
        """Whether no expected message is missing, and no gap remains to be reported."""
        if self._unreported_count:
            return False
        return self._received.covers(self._first_awaited, self.head.sequence)

    def repair(self, timeout_ticks: int, max_grace_ticks: int = 0) -> RepairRequest | Missed | None:
        """Advance the repair by one tick, and return a request to send or a gap to report.

        Args:
            timeout_ticks: The number of ticks without progress after which a round is abandoned.
            max_grace_ticks: Nonzero if data is arriving, in which case this tick doesn't count. It
                limits the number of such ticks, so that a saturated link can't hide a gap forever.
        """
        if self._unreported_count:
            count = self._unreported_count
            self._unreported_count = 0
            return Missed(total=count, since_start=count)

        last_sequence = self._round.last_sequence
        holes = self._received.holes(self._first_awaited, last_sequence)
        missing_count = _count_messages(holes)
        if not missing_count:
            # Most holes close without a request, so a new round waits for one tick.
            self._start_round(self.head.sequence)
            return None
        if missing_count != self._round.missing_count:
            self._start_round(last_sequence)  # messages are arriving, so the timeout starts over
            return None

        if self._round.grace_ticks < max_grace_ticks:
            self._round.grace_ticks += 1
        else:
            self._round.stalled_ticks += 1
        if self._round.stalled_ticks >= timeout_ticks:
            return self._abandon_round()
        return self._build_request(holes)

    def _start_round(self, last_sequence: int) -> None:
        holes = self._received.holes(self._first_awaited, last_sequence)
        self._round = _RepairRound(last_sequence, _count_messages(holes))

    def _abandon_round(self) -> Missed:
        """Stop expecting the round's missing messages, and return the gap."""
        first_since_start = max(self._first_awaited, self._last_before_start + 1)
        holes_since_start = self._received.holes(first_since_start, self._round.last_sequence)
        self.gap_start = self.first_missing
        self._last_reported = self._round.last_sequence
        return Missed(self._round.missing_count, _count_messages(holes_since_start))

    def _build_request(self, holes: list[range]) -> RepairRequest:
        first = holes[0].start
        last = holes[-1].stop - 1
        # More messages may precede the first expected one, and only timestamps identify them.
        since = self._started if first == self._first_expected else _MAX_INT64
        return RepairRequest(self.head.incarnation, self.head.began, first, last, since)


def _count_messages(holes: list[range]) -> int:
    return sum(hole.stop - hole.start for hole in holes)  # `len` can overflow on 32-bit platforms
