# SPDX-License-Identifier: Apache-2.0
"""The disk buffer's retention policy: where requests go, and eviction at its maximum size."""

from __future__ import annotations

import gzip
import time
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from heliograph._util.loss_logger import LossLogger
from heliograph.store import _clock_correction as clock
from heliograph.store._journal import journal_files, read_journals
from heliograph.store._locations import FIRST_SEGMENT_NUMBER, MAX_IN_MEMORY_BYTES, StoreLocations
from heliograph.store._segment import (
    MAX_SEGMENT_BYTES,
    REJECTED_SUFFIX,
    SUFFIX,
    Segment,
    SegmentEntry,
    UnsupportedVersionError,
    parse_name,
    position,
)
from heliograph.store._segment_files import DiskFile, PageCacheFile, is_gone
from heliograph.store._settings import SIGNALS, DiskBuffer, Signal
from heliograph.store._signal_queue import SignalQueue

_loss_log: Final = LossLogger("heliograph.store")
# Data is evicted in this order when the buffer is full.
_EVICTION_ORDER: Final[tuple[Signal, ...]] = ("traces", "logs", "metrics")
_MAX_REJECTED_FILES: Final = 100


class Retention:
    """The pending requests of all signals, in segments in memory and on disk.

    This class is not thread-safe, and relies on the store's lock. `dropped` counts each signal's
    dropped items by reason.
    """

    def __init__(self, settings: DiskBuffer, signals: Collection[Signal] = SIGNALS) -> None:
        self._settings = settings
        self._signals = signals
        self.places: StoreLocations = StoreLocations(settings, signals)
        self.queues: dict[Signal, SignalQueue] = {
            signal: SignalQueue(
                in_order=settings.order == "time", resend_window_s=settings.resend_window
            )
            for signal in SIGNALS
        }
        self.dropped: dict[Signal, Counter[str]] = {signal: Counter() for signal in SIGNALS}
        self._lowest_number = self._next_number = FIRST_SEGMENT_NUMBER
        directories = self.places.claim.directories
        for directory in directories:
            self.load_segments(directory)
        for directory in directories:
            self.load_journals(directory)

    def drop(self, signal: Signal, reason: str, items: int) -> None:
        """Record that `items` items will never be delivered."""
        self.dropped[signal][reason] += items

    def append(self, signal: Signal, compressed: bytes, items: int, time_ns: int) -> None:
        """Append a compressed request to a segment.

        The segment is in memory if requests are staged or the disk is failing, and otherwise on
        disk.
        """
        if not self.places.is_staging() and self.places.is_disk_usable():
            self.save(signal)  # write the older requests in memory first
            try:
                self._append(signal, compressed, items, time_ns, in_memory=False)
                return
            except OSError as failure:
                self.places.report(failure)
        self._append(signal, compressed, items, time_ns, in_memory=True)

    def _append(
        self, signal: Signal, compressed: bytes, items: int, time_ns: int, *, in_memory: bool
    ) -> None:
        """Append a request in memory or on disk, making room first if it needs a new segment."""
        segment = self._writable_segment(signal, in_memory=in_memory)
        if segment is None:
            if self.places.is_staging():
                self.save(signal)  # the staged segment is full
            if not self._evict(signal, len(compressed)):
                self.drop(signal, "store_full", items)
                return
        add = self._stage if in_memory else self._write
        self.queues[signal].put(add(segment, signal, compressed, items, time_ns))

    def _writable_segment(self, signal: Signal, *, in_memory: bool) -> Segment | None:
        """Return the segment that the next request can be appended to, if there is one."""
        newest_first = self.queues[signal].segments[::-1]
        if in_memory:
            # Appending behind a newer segment on disk would break the order.
            newest_first = newest_first[:1]
        latest = next(
            (segment for segment in newest_first if self.places.is_in_memory(segment) == in_memory),
            None,
        )
        return None if latest is None or latest.full or not latest.fits() else latest

    def number(self) -> int:
        """Allocate the next file number, reserving the two after it for page cache files."""
        self._next_number += 3
        return self._next_number - 3

    def _write(
        self, segment: Segment | None, signal: Signal, compressed: bytes, items: int, time_ns: int
    ) -> SegmentEntry:
        """Append a request to a segment on disk, creating one if `segment` is None.

        Raises:
            OSError: The disk is full or failing.
        """
        if segment is not None:
            try:
                entry = segment.append(compressed, items, time_ns)
            except OSError:
                segment.close()
                raise
        else:
            segment = self.places.on_disk(signal, self.number())
            try:
                entry = segment.append(compressed, items, time_ns)
            except OSError:
                segment.storage.remove()
                raise
            self.queues[signal].add(segment)
            # Only a new file proves that the disk has recovered, because an open file stays
            # writable even after its directory's permissions were revoked.
            self.places.recovered()
        return entry

    def _stage(
        self, segment: Segment | None, signal: Signal, compressed: bytes, items: int, time_ns: int
    ) -> SegmentEntry:
        """Append a request to a segment in memory, creating one if `segment` is None."""
        queue = self.queues[signal]
        if segment is None:
            self._evict_from_memory(len(compressed))
            segment = self.places.create_staged_segment(signal, self.number())
            queue.add(segment)
        try:
            return segment.append(compressed, items, time_ns)
        except OSError:  # the staging directory is full
            segment.close()
        segment = self.places.create_heap_segment(self.number())
        queue.add(segment)
        return segment.append(compressed, items, time_ns)

    def save(self, signal: Signal) -> None:
        """Move a signal's pending requests from memory to disk."""
        queue = self.queues[signal]
        places = self.places
        in_memory = [
            segment
            for segment in queue.segments
            if segment.waiting and places.is_in_memory(segment)
        ]
        if not in_memory or not places.is_disk_usable():
            return
        moved: dict[SegmentEntry, SegmentEntry] = {}
        try:
            for segment in in_memory:
                for entry in segment.entries():
                    request = queue.read(entry)
                    if request is not None:
                        copy = moved[entry] = self._copy_to_disk(signal, entry, request)
                        if segment.is_resend(entry):
                            copy.segment.mark_resend(copy)
                        segment.mark(entry)
                segment.full = True
        except OSError as failure:
            places.report(failure)
        queue.replace(moved)
        queue.clear()

    def _copy_to_disk(self, signal: Signal, entry: SegmentEntry, compressed: bytes) -> SegmentEntry:
        """Write a staged request to disk, correcting its timestamps if the clock has been set."""
        if not entry.segment.is_from_this_boot() and clock.unsynchronized_boot_time():
            return self._write_uncorrected(signal, compressed, entry.items, entry.time)
        offset_ns = entry.segment.clock_offset()
        corrected = clock.corrected(signal, compressed, offset_ns, entry.time)
        segment = self._writable_segment(signal, in_memory=False)
        return self._write(segment, signal, corrected, entry.items, entry.time + offset_ns)

    def _write_uncorrected(
        self, signal: Signal, compressed: bytes, items: int, time_ns: int
    ) -> SegmentEntry:
        """Write a request from an earlier boot, to which this boot's clock error doesn't apply."""
        entry = self._write(None, signal, compressed, items, time_ns)
        entry.segment.disable_clock_correction()
        return entry

    def unload_idle_segments(self) -> None:
        """Close the full segments on disk that aren't being read, and discard their cached entries.

        Otherwise, a long outage would use up the process's memory and file descriptors.
        """
        for signal, segment in self.segments():
            if segment is not self.queues[signal].reading and not self.places.is_in_memory(segment):
                segment.unload()

    def set_aside(self, signal: Signal, request: bytes, items: int) -> None:
        """Save a rejected request to a separate file, unless the limits for those are reached."""
        disk = self.places.disk
        if disk is None:
            return
        existing = list(disk.glob(f"*{REJECTED_SUFFIX}"))
        total_bytes = sum(path.stat().st_size for path in existing) + len(request)
        if len(existing) < _MAX_REJECTED_FILES and total_bytes <= MAX_SEGMENT_BYTES:
            number = 1 + max((parse_name(path)[1] for path in existing), default=0)
            path = disk / f"{signal}-{number:012}{REJECTED_SUFFIX}"
            segment = Segment(DiskFile(path, new=True), 0)
            segment.append(gzip.compress(request, mtime=0), items, time.time_ns())
            segment.close()

    def renew(self, ahead_s: float) -> None:
        """Rotate the page cache files that would be written back within `ahead_s` seconds."""
        for _, segment in self.segments():
            if isinstance(segment.storage, PageCacheFile):
                segment.storage.renew(segment.storage.size(), ahead_s)
        self.places.renew(ahead_s)

    def rescue(self) -> None:
        """Handle segment files that have been deleted externally.

        Files that are still open remain readable. The items in the others are counted as dropped.
        """
        for signal, segment in self.segments():
            storage = segment.storage
            if isinstance(storage, DiskFile) and is_gone(storage.path):
                segment.full = True
                segment.unsynced = None  # it wouldn't survive a kill, so it is due to be saved
                storage.path = self.places.directory / "removed" / storage.path.name
                try:
                    storage.size()
                except OSError:  # it was not open
                    self.remove(signal, segment, "damaged")

    # -- Eviction ---------------------------------------------------------------------------------

    def _evict(self, signal: Signal, size: int) -> bool:
        """Evict data of the same or lower priority to fit `size` bytes. Return whether they fit."""
        evictable = _EVICTION_ORDER[: _EVICTION_ORDER.index(signal) + 1]
        for queue in self.queues.values():
            queue.clear()
        while sum(segment.size for _, segment in self.segments()) + size > self._settings.size:
            candidates = [
                (owner, segment) for owner, segment in self.segments(evictable) if segment.waiting
            ]
            if not candidates:
                return False
            self.remove(*candidates[0], "store_full")
        return True

    def _evict_from_memory(self, size: int) -> None:
        """Evict segments from memory until `size` more bytes fit within the memory limit."""
        while True:
            in_memory = [
                (signal, segment)
                for signal, segment in self.segments(_EVICTION_ORDER)
                if self.places.is_in_memory(segment)
            ]
            used_bytes = sum(segment.size for _, segment in in_memory)
            if not in_memory or used_bytes + size <= MAX_IN_MEMORY_BYTES:
                return
            self.remove(*in_memory[0], "disk_full")

    def segments(self, signals: Sequence[Signal] = SIGNALS) -> list[tuple[Signal, Segment]]:
        """Return the segments of the given signals, grouped by signal and oldest first."""
        return [(signal, segment) for signal in signals for segment in self.queues[signal].segments]

    def remove(self, signal: Signal, segment: Segment, reason: str) -> None:
        """Remove a segment, and count its pending items as dropped."""
        self.drop(signal, reason, self.queues[signal].remove(segment))

    # -- Recovery ---------------------------------------------------------------------------------

    def load_segments(self, directory: Path) -> None:
        """Load the segments that the previous owner of a directory left in it."""
        for path in directory.glob(f"*{SUFFIX}"):
            signal, number = parse_name(path)
            if signal is not None:
                self._next_number = max(self._next_number, number + 3)
                number = position(path)
                self._next_number = max(self._next_number, number + 3)
                self._lowest_number = min(self._lowest_number, number)
                self._load_segment(signal, path, number)
        if self._settings.resend_window:
            for queue in self.queues.values():
                queue.repeat_after_crash()

    def _load_segment(
        self, signal: Signal, path: Path, number: int, *, renumber: bool = False
    ) -> None:
        try:
            segment = Segment(DiskFile(path), number)
            # A resend must not add to the delivered items, because some may have been rejected.
            self.queues[signal].repeated += segment.count_pending_resends()
        except UnsupportedVersionError as failure:
            _loss_log.warning("%s is skipped: %s. Update heliograph to send it.", path, failure)
            return
        except OSError as failure:
            _loss_log.warning("%s can't be read and is skipped: %s", path, failure)
            return
        if renumber:
            segment.renumber(number)
        segment.storage.release()
        if segment.waiting and segment.has_unknown_clock_offset():
            _loss_log.warning(
                "%s has wrong timestamps that can't be corrected, because the system shut down "
                "before its clock was set.",
                path,
            )
        self.queues[signal].add(segment)

    def load_journals(self, directory: Path) -> None:
        """Batch the readings that a killed process left in its journal."""
        try:
            for batch in read_journals(directory):
                compressed = gzip.compress(batch.request, 1, mtime=0)
                if not batch.is_from_this_boot and clock.unsynchronized_boot_time():
                    self.save("metrics")  # the staged requests are older
                    with suppress(OSError):  # `append` handles a failing disk
                        self._write_uncorrected("metrics", compressed, batch.items, batch.time)
                        continue
                self.append("metrics", compressed, batch.items, batch.time)
            self.queues["metrics"].interrupt()  # they belong to the backlog
        except OSError as failure:
            _loss_log.warning(
                "Readings in %s can't be read and are skipped: %s", directory, failure
            )

    def can_hold(self, directories: Sequence[Path]) -> bool:
        """Return whether the segments in other directories would fit without an eviction."""
        used_bytes = sum(segment.size for _, segment in self.segments())
        paths = [path for directory in directories for path in self._inheritable(directory)]
        return used_bytes + sum(path.stat().st_size for path in paths) <= self._settings.size

    def take_over(self, directory: Path) -> None:
        """Move the pending data from another process's directory into ours."""
        destination = next(
            claimed
            for claimed in self.places.claim.directories
            if claimed.parent == directory.parent
        )
        # A directory that was claimed late may already use the numbers below ours.
        numbers = [parse_name(path)[1] for path in destination.glob(f"*{SUFFIX}")]
        self._lowest_number = min([self._lowest_number, *filter(None, numbers)])
        # Process the newest first, because the numbers are assigned in descending order.
        for path in sorted(self._inheritable(directory), key=position)[::-1]:
            signal, _ = parse_name(path)
            if signal is not None:
                self._lowest_number -= 1
                target = destination / f"{signal}-{self._lowest_number:012}{SUFFIX}"
                path.rename(target)
                self._load_segment(signal, target, self._lowest_number, renumber=True)
        if all(self._may_inherit("metrics", path) for path in journal_files(directory)):
            self.load_journals(directory)

    def _inheritable(self, directory: Path) -> list[Path]:
        paths = directory.glob(f"*{SUFFIX}")
        return [path for path in paths if self._may_inherit(parse_name(path)[0], path)]

    def _may_inherit(self, signal: Signal | None, path: Path) -> bool:
        """Return whether this process would send a file's data, or remove it as expired.

        The latter cleans up after a signal that no process exports anymore.
        """
        return signal in self._signals or clock.age(path.stat().st_mtime_ns) > self._settings.age
