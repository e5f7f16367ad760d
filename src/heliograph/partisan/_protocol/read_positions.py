# SPDX-License-Identifier: Apache-2.0
"""Where a node stopped reading broadcasts, so that its replacement can resume there.

As it exits or leaves, a node sends its neighbors three kinds of ID for each subscribed topic:

*   A `position` for each stream has the sequence number of the first unread message.
*   A `default` covers the streams that the node has not heard of. It has the node's incarnation and
    start time, and means that other nodes' streams that began after that time are entirely unread.
    Its field `previous` is the number of subscriptions.
*   A `range` has messages that were read although an earlier one wasn't. Nodes of 0.12.0 ignore it.

A neighbor keeps them until a node of that name connects. It then returns them to that replacement,
and announces the unread messages to it. The replacement needs the positions to skip what was read,
because neighbors announce recent messages to every new node.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from heliograph.partisan._protocol.broadcast_ids import DEFAULT_POSITION, READ_RANGE, Stamp
from heliograph.partisan.wire import Atom

_MAX_POSITIONS: Final = 16_384
"""Limit on the IDs of one node. Further ones are ignored."""
_MAX_READ_RANGES: Final = 256
"""Limit on the ranges of one node, which a replacement searches to recognize those messages."""
_END_OF_STREAM: Final = 2**63 - 1
"""The position in a node's own streams, in which nothing is ever unread."""


class ReadPositions:
    """The positions of one node."""

    def __init__(self) -> None:
        self._defaults: dict[Atom, Stamp] = {}
        self._positions: dict[tuple[Atom, bytes, int], Stamp] = {}
        self._read_ranges: list[tuple[Atom, Stamp]] = []
        self._ranges_end: dict[tuple[bytes, int], int] = {}  # the last of them, by stream

    def __iter__(self) -> Iterator[tuple[Atom, Stamp]]:
        yield from self._read_ranges
        for (topic, _, _), stamp in self._positions.items():
            yield topic, stamp
        # These come last, because a default would also apply to a stream whose position was lost.
        yield from self._defaults.items()

    def add(self, topic: Atom, stamp: Stamp) -> None:
        """Add an ID of any kind. Of two positions in one stream, the earlier applies."""
        key = (topic, stamp.incarnation, stamp.began)
        if stamp.kind == DEFAULT_POSITION:
            if len(self._defaults) < _MAX_POSITIONS:
                self._defaults[topic] = stamp
        elif stamp.kind == READ_RANGE:
            self._add_range(topic, stamp)
        elif key in self._positions:
            if stamp.sequence < self._positions[key].sequence:
                self._positions[key] = stamp
        elif len(self._positions) < _MAX_POSITIONS:
            self._positions[key] = stamp

    def _add_range(self, topic: Atom, stamp: Stamp) -> None:
        if len(self._read_ranges) < _MAX_READ_RANGES and (topic, stamp) not in self._read_ranges:
            self._read_ranges.append((topic, stamp))
            stream = stamp.incarnation, stamp.began
            self._ranges_end[stream] = max(stamp.previous, self._ranges_end.get(stream, 0))

    def advance(self, topic: Atom, stamp: Stamp) -> None:
        """Like `add`, but the later one applies, because a neighbor may have missed a restart."""
        key = (topic, stamp.incarnation, stamp.began)
        if stamp.kind == DEFAULT_POSITION:
            if stamp.began >= self._defaults.get(topic, stamp).began:
                self.add(topic, stamp)
        elif stamp.kind == READ_RANGE or key not in self._positions:
            self.add(topic, stamp)
        elif stamp.sequence > self._positions[key].sequence:
            self._positions[key] = stamp

    def inherit(self, previous: ReadPositions) -> None:
        """Take over the positions of a previous incarnation in the streams that have none."""
        for (topic, *stream), stamp in previous._positions.items():
            # A neighbor also pins a stream that the node began before that neighbor had connected.
            is_own = self.is_from(int.from_bytes(stamp.incarnation))
            if (topic, *stream) not in self._positions and not is_own:
                self.add(topic, stamp)
        for topic, stamp in previous._read_ranges:
            if not self.has_seen(topic, stamp._replace(sequence=stamp.previous)):
                self.add(topic, stamp)

    def is_from(self, incarnation: int | None) -> bool:
        """Return whether this incarnation has sent the positions."""
        return any(int.from_bytes(s.incarnation) == incarnation for s in self._defaults.values())

    def has_topic(self, topic: Atom) -> bool:
        """Return whether the node subscribed to a topic."""
        return topic in self._defaults

    def count_subscriptions(self, topic: Atom) -> int:
        """Return how many of the node's subscriptions to a topic can be resumed."""
        default = self._defaults.get(topic)
        # The count omits subscriptions with `replay=False`, but their positions are valid too.
        return 0 if default is None else max(1, default.previous)

    def has_seen(self, topic: Atom, stamp: Stamp) -> bool:
        """Return whether the node has read or sent a message."""
        if stamp.sequence < (self.first_unread(topic, stamp) or 0):
            return True
        stream = stamp.incarnation, stamp.began
        return stamp.sequence <= self._ranges_end.get(stream, 0) and any(
            (name, read.incarnation, read.began) == (topic, *stream)
            and read.sequence <= stamp.sequence <= read.previous
            for name, read in self._read_ranges
        )

    def first_unread(self, topic: Atom, stream: Stamp) -> int | None:
        """Return the first unread message of a topic's stream, or None if it is unknown."""
        default = self._defaults.get(topic)
        if default is None:
            return None
        position = self._positions.get((topic, stream.incarnation, stream.began))
        if position is not None:
            return position.sequence
        if stream.incarnation == default.incarnation:
            return _END_OF_STREAM
        return default.sequence if stream.began >= default.began else None


class _Resumption(NamedTuple):
    positions: ReadPositions
    ends_at: int
    awaits_replacement: bool


class PeerPositions:
    """The positions of the neighbors that have exited, until their replacements have resumed.

    Args:
        max_peers: The limit on neighbors, beyond which the oldest positions are evicted.
        resume_ns: How long a replacement may take to fetch its messages.
    """

    def __init__(self, max_peers: int, resume_ns: int) -> None:
        self._max_peers = max_peers
        self._resume_ns = resume_ns
        self._exited: dict[Atom, ReadPositions] = {}
        # A replacement that exits before it has learned of the streams has no positions in them.
        self._resumed: dict[Atom, _Resumption] = {}

    def add(self, peer: Atom, topic: Atom, stamp: Stamp, now: int) -> None:
        """Record an ID from a neighbor that is exiting."""
        if peer not in self._exited:
            self._exited[peer] = ReadPositions()
            if peer not in self.resuming_peers(now):
                self._resumed.pop(peer, None)
            if len(self._exited) > self._max_peers:
                del self._exited[next(iter(self._exited))]
        self._exited[peer].add(topic, stamp)

    def resume(self, peer: Atom, now: int, incarnation: int | None = None) -> ReadPositions | None:
        """Return the positions for a neighbor that has connected, if it has left any."""
        previous = self._resumed.pop(peer, None)
        positions = self._exited.pop(peer, None)
        if positions is None:
            if previous is None or not previous.awaits_replacement:
                return None
            positions = previous.positions
        elif previous is not None:
            positions.inherit(previous.positions)
        # An overlay can redial a node that has left, before that node exits.
        is_same_run = positions.is_from(incarnation)
        self._resumed[peer] = _Resumption(positions, now + self._resume_ns, is_same_run)
        if len(self._resumed) > self._max_peers:
            del self._resumed[next(iter(self._resumed))]
        return positions

    def resuming_peers(self, now: int) -> list[Atom]:
        """Return the neighbors that have only just been offered their unread messages."""
        return [peer for peer, resumption in self._resumed.items() if now < resumption.ends_at]
