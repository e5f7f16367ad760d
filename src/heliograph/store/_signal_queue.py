# SPDX-License-Identifier: Apache-2.0
"""The order in which a signal's buffered requests are sent: live ones first, then the backlog."""

from __future__ import annotations

import errno
import time
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

from heliograph.store._segment import DamagedError, Segment, SegmentEntry

# If more live requests than this are pending, they all become part of the backlog.
_MAX_LIVE_REQUESTS: Final = 1000
# A fully delivered segment is removed after this time even if it isn't full. The kernel writes
# files back after 30 seconds, so data that is delivered promptly never reaches the device.
_DELIVERED_SEGMENT_TTL_S: Final = 10.0
# These errors mean that the process is out of resources, not that a file is damaged.
_TRANSIENT_ERRORS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})


class SignalQueue:
    """The pending requests in one signal's segments.

    This class is not thread-safe, and relies on the store's lock. If `in_order` is true, the oldest
    request is always sent next. Delivered requests are retained for `resend_window_s` seconds.
    """

    def __init__(self, *, in_order: bool, resend_window_s: float) -> None:
        self._in_order = in_order
        self._resend_window_s = resend_window_s
        self.segments: list[Segment] = []  # oldest first; only the last one may be appended to
        self.delivered: int = 0
        self.repeated: int = 0  # items that were requeued after they had been delivered
        self.damaged: int = 0
        self._live: deque[SegmentEntry] = deque()
        self._backlog: deque[SegmentEntry] = deque()
        self.reading: Segment | None = None  # the segment that the backlog is being read from
        self._recently_delivered: deque[tuple[float, SegmentEntry]] = deque()
        self._added_at: dict[Segment, float] = {}
        self._deferred: set[SegmentEntry] = set()
        # Full segments with only deferred requests, whose files needn't be scanned for a backlog.
        self._deferred_segments: set[Segment] = set()
        # The new locations of entries that were moved to another segment. The keys are weak because
        # a mapping is only needed while some caller still holds the old entry.
        self._moved: WeakKeyDictionary[SegmentEntry, SegmentEntry] = WeakKeyDictionary()

    def add(self, segment: Segment) -> None:
        """Add a segment. Inherited segments have lower numbers, so they sort before our own."""
        self._count_damage(segment)
        self.segments.append(segment)
        self.segments.sort(key=lambda queued: queued.number)
        self._added_at[segment] = time.monotonic()

    def put(self, entry: SegmentEntry) -> None:
        if self._in_order:
            return
        self._live.append(entry)
        if len(self._live) > _MAX_LIVE_REQUESTS:
            self.interrupt()

    # -- Choosing the next request ----------------------------------------------------------------

    def next_live(self) -> SegmentEntry | None:
        """Return the oldest pending request that was stored since the last export failure."""
        while self._live and not self._is_sendable(self._live[0]):
            self._live.popleft()
        return self._live[0] if self._live else None

    def next_backlog(self) -> SegmentEntry | None:
        """Return the oldest pending request in the backlog."""
        while True:
            while self._backlog:
                if self._is_sendable(self._backlog[0]):
                    return self._backlog[0]
                self._backlog.popleft()
            if not self._load_backlog():
                return None

    def _is_sendable(self, entry: SegmentEntry) -> bool:
        return not entry.segment.is_done(entry) and entry not in self._deferred

    def put_off(self, entry: SegmentEntry) -> None:
        """Skip a request from now on. It stays pending until `done` is called for it."""
        self._deferred.add(self.resolve(entry))

    def replace(self, moved: Mapping[SegmentEntry, SegmentEntry]) -> None:
        """Record that requests have moved to another segment, preserving their order."""
        if not moved:
            return
        for entry, location in list(self._moved.items()):
            self._moved[entry] = moved.get(location, location)
        self._moved.update(moved)
        self._live = deque(moved.get(queued, queued) for queued in self._live)
        self._backlog = deque(moved.get(queued, queued) for queued in self._backlog)
        self._deferred = {moved.get(queued, queued) for queued in self._deferred}

    def resolve(self, entry: SegmentEntry) -> SegmentEntry:
        """Return the current location of a request, which may have moved to another segment."""
        return self._moved.get(entry, entry)

    def holds(self, entry: SegmentEntry) -> bool:
        """Return whether a request is still pending. It may have expired, for example."""
        entry = self.resolve(entry)
        return entry.segment in self._added_at and not entry.segment.is_done(entry)

    def _load_backlog(self) -> bool:
        """Load the entries of the oldest segment with a backlog. Return False if there is none."""
        live = self._live[0] if self._live else None
        for segment in list(self.segments):
            if live is not None and segment.number > live.segment.number:
                break
            if not segment.waiting or segment in self._deferred_segments:
                continue
            try:
                entries = segment.entries()
            except OSError as error:
                if error.errno in _TRANSIENT_ERRORS:
                    raise
                # A deleted or unreadable file must not block the ones after it.
                self.damaged += self.remove(segment)
                continue
            self._count_damage(segment)
            if live is not None and segment is live.segment:
                entries = [entry for entry in entries if entry.number < live.number]
            entries = [entry for entry in entries if entry not in self._deferred]
            if entries:
                self.reading = segment
                self._backlog.extend(entries)
                return True
            if segment.full and live is None:
                self._deferred_segments.add(segment)
        return False

    def interrupt(self) -> None:
        """Move all pending requests to the backlog."""
        self._live.clear()
        self._backlog.clear()

    def repeat_after_crash(self) -> None:
        """Requeue a killed process's last deliveries, because the collector may have died too.

        It is unknown which records those were, so recently updated segments are requeued entirely.
        """
        latest = max((segment.marked for segment in self.segments), default=0)
        for segment in self.segments:
            if segment.marked and latest - segment.marked <= self._resend_window_s * 1e9:
                self.repeated += segment.repeat()
                self._deferred_segments.discard(segment)

    def repeat(self) -> int:
        """Requeue the recently delivered requests, and return their number of items."""
        since = time.monotonic() - self._resend_window_s
        count = 0
        for delivered_at, entry in self._recently_delivered:
            if delivered_at >= since and entry.segment in self._added_at:
                entry.segment.mark(entry, done=False)
                count += entry.items
        self._recently_delivered.clear()
        self._deferred_segments.clear()
        self._backlog.clear()
        self.repeated += count
        return count

    # -- Reading and acknowledging ----------------------------------------------------------------

    def read(self, entry: SegmentEntry) -> bytes | None:
        """Return a request's compressed body. If it is corrupt, count it and return None.

        Raises:
            OSError: The process is out of file descriptors or memory. The request stays pending.
        """
        try:
            return entry.segment.read(entry)
        except (OSError, DamagedError) as error:
            if isinstance(error, OSError) and error.errno in _TRANSIENT_ERRORS:
                raise
            entry.segment.discard_damaged(entry)
            self._count_damage(entry.segment)
            return None

    def _count_damage(self, segment: Segment) -> None:
        self.damaged += segment.damaged
        segment.damaged = 0

    def done(self, entry: SegmentEntry, delivered: int) -> None:
        """Mark a request as finished, with `delivered` of its items delivered."""
        entry = self.resolve(entry)
        self._deferred.discard(entry)
        if not self.holds(entry):
            return
        entry.segment.mark(entry)
        self.delivered += delivered
        if self._resend_window_s and delivered:
            self._recently_delivered.append((time.monotonic(), entry))

    # -- Removing segments ------------------------------------------------------------------------

    def clear(self) -> None:
        """Remove the segments that have no pending requests and are no longer needed."""
        now = time.monotonic()
        while (
            self._recently_delivered
            and self._recently_delivered[0][0] < now - self._resend_window_s
        ):
            self._recently_delivered.popleft()
        needed = {entry.segment for _, entry in self._recently_delivered}
        for segment in list(self.segments):
            is_finished = not segment.waiting and segment not in needed
            if is_finished and (
                segment.full or now - self._added_at[segment] > _DELIVERED_SEGMENT_TTL_S
            ):
                self.remove(segment)

    def remove(self, segment: Segment) -> int:
        """Remove a segment, and return the number of items that were still pending in it."""
        self.segments.remove(segment)
        del self._added_at[segment]
        self._deferred_segments.discard(segment)
        self._deferred = {entry for entry in self._deferred if entry.segment is not segment}
        self._live = deque(entry for entry in self._live if entry.segment is not segment)
        self._backlog = deque(entry for entry in self._backlog if entry.segment is not segment)
        if self.reading is segment:
            self.reading = None
        with suppress(OSError):  # on a read-only disk, the data is resent after a restart
            segment.storage.remove()
        return segment.waiting
