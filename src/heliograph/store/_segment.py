# SPDX-License-Identifier: Apache-2.0
"""The segment file format: a header page followed by checksummed records, one for each request.

    header   4 KiB: version, totals, and bitmaps of the delivered and the resent records
    record   marker, checksums, length, item count, position, time; then the gzip-compressed request
    record   ...

If a record is corrupt, only that record is lost. Reading resumes at the next marker, and the
positions of the neighboring records reveal how many items it had. If the header is corrupt, nothing
is lost: the totals are rebuilt from the records, and all of them are sent again.
"""

from __future__ import annotations

import struct
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

from heliograph.store import _clock_correction as clock
from heliograph.store._segment_files import SegmentStorage
from heliograph.store._settings import SIGNALS, Signal

SUFFIX: Final = ".otlp"
"""The file name suffix of segments."""
REJECTED_SUFFIX: Final = ".refused"
"""The file name suffix of segments that hold requests which the collector rejected."""


def parse_name(path: Path) -> tuple[Signal | None, int]:
    """Return the signal and number in a segment's file name, or `(None, 0)` if invalid."""
    name, _, number = path.stem.partition("-")
    signal = next((candidate for candidate in SIGNALS if candidate == name), None)
    return (signal, int(number)) if signal and number.isdecimal() else (None, 0)


VERSION: Final = 1
"""The version of the file format. Files with a newer version are not touched."""

MAX_SEGMENT_BYTES: Final = 8 * 1024 * 1024
"""The default size at which a segment is full."""

_HEADER_BYTES: Final = 4096
_MAGIC: Final = b"heliostr"
_HEADER_PREFIX: Final = struct.Struct("<8sII")  # magic, version, checksum of the rest of the header
_TOTALS: Final = struct.Struct("<QQQQQqqd8sqQ?")  # the fields of `_Totals`
_BITMAP_OFFSET: Final = 128
_MAX_RECORDS: Final = (_HEADER_BYTES - _BITMAP_OFFSET) * 8
# New segments only need the first half of the bitmap, so that the second can identify resends.
# Releases up to 0.3 ignore those bits, but their own segments may have up to `_MAX_RECORDS`.
_HALF_BITMAP_BYTES: Final = (_HEADER_BYTES - _BITMAP_OFFSET) // 2
_MAX_NEW_RECORDS: Final = _HALF_BITMAP_BYTES * 8
_RECORD_MARKER: Final = b"\xf1\x9d\x00rec\xe2\x0b"
_RECORD_HEADER: Final = struct.Struct("<8sIIIIIQq")
# The checksum of a record's header covers the bytes from this offset on.
_CHECKSUMMED_OFFSET: Final = 12


class _Totals(NamedTuple):
    """The summary in a segment's header, which avoids having to scan the records."""

    end: int
    """The offset for the next record."""
    records: int
    items: int
    waiting: int
    """The number of items that have not been delivered yet."""
    marked: int
    """When a record was last marked as delivered, in nanoseconds since the epoch."""
    oldest: int
    newest: int
    uptime: float
    boot: bytes
    clock: int
    position: int
    """The segment's number in the store. It can differ from the name of a reused file."""
    has_resends: bool
    """Whether the second half of the bitmap identifies resends."""

    @classmethod
    def read(cls, page: bytes) -> _Totals:
        """Parse the totals from the part of the header that follows the checksum."""
        return cls(*_TOTALS.unpack_from(page))


def position(path: Path) -> int:
    """Return a segment's sort key: the number in its header, or else the one in its file name."""
    with suppress(OSError), path.open("rb") as file:
        page = file.read(_HEADER_BYTES).ljust(_HEADER_BYTES, b"\0")
        magic, _, checksum = _HEADER_PREFIX.unpack_from(page)
        if magic == _MAGIC and crc32(page[_HEADER_PREFIX.size :]) == checksum:
            number = _Totals.read(page[_HEADER_PREFIX.size :]).position
            if number:
                return number
    return parse_name(path)[1]


class DamagedError(ValueError):
    """A record is corrupt."""


class UnsupportedVersionError(ValueError):
    """The file was written by a later release."""


@dataclass(frozen=True, slots=True, weakref_slot=True)
class SegmentEntry:
    """The location and metadata of one record. Entries for the same record compare equal."""

    segment: Segment
    number: int
    """The record's index in the segment."""
    at: int
    """The offset of the record's header."""
    length: int
    """The compressed size of the request in bytes."""
    items: int
    before: int
    """The number of items in the segment's earlier records."""
    time: int
    """When the request was stored, in nanoseconds since the epoch."""


class Segment:
    """A sequence of records in a file or in memory.

    This class is not thread-safe, and relies on the store's lock. If the storage is not empty, its
    records are loaded and the segment counts as full. A new segment is full at `max_size` bytes.
    """

    def __init__(
        self, storage: SegmentStorage, number: int, max_size: int = MAX_SEGMENT_BYTES
    ) -> None:
        self.storage: SegmentStorage = storage
        self._max_size = max_size
        self.number: int = number
        self.full: bool = False
        # The monotonic time of the oldest record that has not been synced, or None if all are.
        self.unsynced: float | None = None
        self.waiting: int = 0  # items that have not been delivered
        self.items: int = 0
        self.records: int = 0
        self.damaged: int = 0  # items lost to corruption that the queue has not counted yet
        # When a record was last marked, in nanoseconds since the epoch. It is 0 if none was, and
        # after a clean shutdown.
        self.marked: int = 0
        self.oldest: int = 0
        self.newest: int = 0
        self._end = _HEADER_BYTES
        self._uptime, self._boot = clock.uptime(), clock.BOOT_ID
        self._clock = clock.unsynchronized_boot_time()
        self._done = bytearray(_HEADER_BYTES - _BITMAP_OFFSET)
        self._resends = 0  # a bit for each record that was requeued after it had been done
        self._entries: list[SegmentEntry] | None = []
        size = storage.size()
        if size:
            self.full = True
            self._entries = None
            self._load_header(size)
        else:
            self._write_header()

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self._end

    def oldest_time(self) -> int:
        """Return when the first record was stored, corrected for a clock that was set since."""
        return self.oldest + self.clock_offset()

    def age(self) -> float:
        """Return the seconds since the last record was appended."""
        return clock.age(self.newest, self._uptime, self._boot, synced=not self._clock)

    def clock_offset(self) -> int:
        """Return the nanoseconds to add to its timestamps because the clock has been set since."""
        return clock.step_since(self._clock) if self._boot == clock.BOOT_ID else 0

    def is_from_this_boot(self) -> bool:
        """Return whether its records were stored since the system last started."""
        return self._boot == clock.BOOT_ID

    def disable_clock_correction(self) -> None:
        """Leave its timestamps unchanged when the clock is set, and accept no more records."""
        self._clock = 0
        self.close()

    def has_unknown_clock_offset(self) -> bool:
        """Return whether its timestamps are wrong by an unknown offset."""
        return self._boot != clock.BOOT_ID and not clock.is_plausible(self.newest)

    def fits(self) -> bool:
        """Return whether the clock is unchanged, so that new records can share this segment."""
        return (
            bool(self._clock) == bool(clock.unsynchronized_boot_time()) and not self.clock_offset()
        )

    # -- Writing ----------------------------------------------------------------------------------

    def append(self, request: bytes, items: int, time_ns: int) -> SegmentEntry:
        """Append a compressed request, or raise `OSError` if it can't be written."""
        entry = SegmentEntry(
            self, self.records, self._end, len(request), items, self.items, time_ns
        )
        body = struct.pack(
            "<IIIIQq", crc32(request), len(request), items, entry.number, entry.before, time_ns
        )
        head = _RECORD_MARKER + struct.pack("<I", crc32(body)) + body
        self.storage.write(self._end, head + request)
        self._update_totals(entry)
        self._uptime, self._boot = clock.uptime(), clock.BOOT_ID
        self.unsynced = self.unsynced or time.monotonic()
        self.waiting += items
        self.full = self._end >= self._max_size or self.records >= _MAX_NEW_RECORDS
        if self._entries is not None:
            self._entries.append(entry)
        if self.full:
            with suppress(OSError):  # at worst, the next process has to scan the records
                self._write_header()
        return entry

    def _update_totals(self, entry: SegmentEntry) -> None:
        self._end = entry.at + _RECORD_HEADER.size + entry.length
        self.items = entry.before + entry.items
        self.records = entry.number + 1
        self.oldest = self.oldest or entry.time
        self.newest = max(self.newest, entry.time)

    def mark(self, entry: SegmentEntry, *, done: bool = True) -> None:
        """Mark a record as delivered, or as a pending resend if `done` is false."""
        if self.is_done(entry) == done:
            return
        self._done[entry.number >> 3] ^= 1 << (entry.number & 7)
        if not done:
            self._resends |= 1 << entry.number
        self.waiting += -entry.items if done else entry.items
        if not self.waiting:
            self.unsynced = None
        self.marked = time.time_ns()
        if not done and self._entries is not None and entry not in self._entries:
            self._entries.append(entry)
            self._entries.sort(key=lambda pending: pending.number)
        with suppress(OSError):  # at worst, the record is resent after a restart
            self._write_header()

    def repeat(self) -> int:
        """Mark all delivered records as pending resends, and return their number of items."""
        before = self.waiting
        self._resends |= int.from_bytes(self._done, "little")
        self._done = bytearray(len(self._done))
        self._entries = self._scan()
        return self.waiting - before

    def is_done(self, entry: SegmentEntry) -> bool:
        return bool(self._done[entry.number >> 3] >> (entry.number & 7) & 1)

    def is_resend(self, entry: SegmentEntry) -> bool:
        """Return whether a record was requeued after it had been done."""
        return bool(self._resends >> entry.number & 1)

    def count_pending_resends(self) -> int:
        """Return the number of items in pending resends. The file is only read if it has any."""
        if not self._resends & ~int.from_bytes(self._done, "little"):
            return 0
        return sum(entry.items for entry in self.entries() if self.is_resend(entry))

    def mark_resend(self, entry: SegmentEntry) -> None:
        """Mark a record as a resend, because it is the copy of one."""
        self._resends |= 1 << entry.number
        with suppress(OSError):  # at worst, the next process treats it as undelivered
            self._write_header()

    def _write_header(self) -> None:
        bitmap = self._done
        has_resends = (
            self._resends != 0 and max(self.records, self._resends.bit_length()) <= _MAX_NEW_RECORDS
        )
        if has_resends:
            resends = self._resends.to_bytes(_HALF_BITMAP_BYTES, "little")
            bitmap = bitmap[:_HALF_BITMAP_BYTES] + resends
        totals = _TOTALS.pack(  # positional, because creating a `_Totals` would slow each request
            self._end,
            self.records,
            self.items,
            self.waiting,
            self.marked,
            self.oldest,
            self.newest,
            self._uptime,
            self._boot,
            self._clock,
            self.number,
            has_resends,
        )
        rest = totals.ljust(_BITMAP_OFFSET - _HEADER_PREFIX.size, b"\0") + bitmap
        self.storage.write(0, _HEADER_PREFIX.pack(_MAGIC, VERSION, crc32(rest)) + rest)

    def renumber(self, number: int) -> None:
        """Change the segment's position in the store's order."""
        self.number = number
        with suppress(OSError):
            self._write_header()

    def close(self) -> None:
        """Write the header, so that the next process doesn't have to scan the records."""
        self.full = True
        self.marked = 0
        with suppress(OSError):
            self._write_header()
            self.storage.trim()
        self.storage.release()

    # -- Reading ----------------------------------------------------------------------------------

    def _load_header(self, size: int) -> None:
        # A header usually ends in zeros, so padding a truncated one recovers its count of items.
        page = self.storage.read(0, _HEADER_BYTES).ljust(_HEADER_BYTES, b"\0")
        magic, version, checksum = _HEADER_PREFIX.unpack_from(page)
        if magic == _MAGIC and version > VERSION:
            raise UnsupportedVersionError(
                f"its version is {version}, and this release reads {VERSION}"
            )
        rest = page[_HEADER_PREFIX.size :]
        if magic == _MAGIC and crc32(rest) == checksum:
            totals = _Totals.read(rest)
            self._end, self.records, self.items = totals.end, totals.records, totals.items
            self.waiting, self.marked = totals.waiting, totals.marked
            self.oldest, self.newest = totals.oldest, totals.newest
            self._uptime, self._boot, self._clock = totals.uptime, totals.boot, totals.clock
            self._done = bytearray(page[_BITMAP_OFFSET:])
            if totals.has_resends:
                self._resends = int.from_bytes(self._done[_HALF_BITMAP_BYTES:], "little")
                self._done[_HALF_BITMAP_BYTES:] = bytes(_HALF_BITMAP_BYTES)
        else:
            self._boot = bytes(8)
        if self._end != size:
            self.entries()

    def entries(self) -> list[SegmentEntry]:
        """Return the pending records in order, scanning the file if they aren't cached."""
        if self._entries is None:
            self._entries = self._scan()
        self._entries = [entry for entry in self._entries if not self.is_done(entry)]
        return self._entries.copy()

    def unload(self) -> None:
        """Discard the cached entries of a full segment and close its file."""
        if self.full:
            self._entries = None
            self.storage.release()

    def _scan(self) -> list[SegmentEntry]:
        data = self.storage.read(0, max(self.storage.size(), _HEADER_BYTES))
        expected_items = self.items
        waiting = self.waiting
        entries: list[SegmentEntry] = []
        offset = _HEADER_BYTES
        while (offset := data.find(_RECORD_MARKER, offset)) >= 0:
            entry = self._parse(data, offset)
            if entry is None:
                offset += 1
                continue
            entries.append(entry)
            offset += _RECORD_HEADER.size + entry.length
        if entries:
            self._update_totals(entries[-1])
            self.oldest = entries[0].time
            self.newest = max(entry.time for entry in entries)
        # A page cache file has zero padding after its records, which is not part of the segment.
        if self._end > len(data) or data[self._end :].strip(b"\0"):
            self._end = len(data)
        # The damage is the expected number of pending items minus the number that was found.
        self.items = max(self.items, expected_items)
        waiting += self.items - expected_items
        self.waiting = sum(entry.items for entry in entries if not self.is_done(entry))
        self.damaged += max(0, waiting - self.waiting)
        with suppress(OSError):
            self._write_header()
        return entries

    def _parse(self, data: bytes, offset: int) -> SegmentEntry | None:
        head = data[offset : offset + _RECORD_HEADER.size]
        if len(head) < _RECORD_HEADER.size:
            return None
        _, header_checksum, _, length, items, number, before, time_ns = _RECORD_HEADER.unpack(head)
        is_complete = offset + _RECORD_HEADER.size + length <= len(data) and number < _MAX_RECORDS
        if not is_complete or crc32(head[_CHECKSUMMED_OFFSET:]) != header_checksum:
            return None
        return SegmentEntry(self, number, offset, length, items, before, time_ns)

    def read(self, entry: SegmentEntry) -> bytes:
        """Return a record's compressed request, or raise `DamagedError` if it is corrupt."""
        record = self.storage.read(entry.at, _RECORD_HEADER.size + entry.length)
        request = record[_RECORD_HEADER.size :]
        if len(request) != entry.length:
            raise DamagedError("truncated record")
        _, _, checksum, *_ = _RECORD_HEADER.unpack_from(record)
        if crc32(request) != checksum:
            raise DamagedError("record checksum mismatch")
        return request

    def discard_damaged(self, entry: SegmentEntry) -> None:
        """Count a corrupt record's items as lost, and mark it so that it is never sent."""
        self.damaged += entry.items
        self.mark(entry)
