# SPDX-License-Identifier: Apache-2.0
"""A write-ahead journal for readings that have not been batched yet, so that they survive a kill.

A reading can wait a long time for its batch, but writing each one to disk would wear out flash
storage. Writing to a memory-backed file takes a microsecond and still survives the process. The
journal holds the same bytes as the batch, so a batch that is rebuilt after a kill has the same
items.
"""

from __future__ import annotations

import mmap
import os
import struct
import time
from _thread import RLock
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from heliograph._util.files.filesystems import overwrites_in_place
from heliograph._util.loss_logger import LossLogger
from heliograph._util.otlp_requests import Frame, Series, requests
from heliograph.store import _clock_correction as clock
from heliograph.store._segment_files import PageCacheFile, UnmappedFile, fill, is_gone

type Wait = Callable[[Callable[[], bool], Callable[[], int]], bool]

MAX_BATCH_ITEMS: Final = 5000
"""Maximum number of items per request, which is about 750 kB before compression."""

# The size of each half of a double buffer: one half is filled while the other is batched. At 4,000
# readings a second, a half lasts for 20 seconds.
_HALF_BYTES: Final = 2 * 1024 * 1024
_ITEM_HEADER: Final = struct.Struct("<BIII")  # presence flag, series number, length, checksum
_PRESENT_FLAG: Final = 1  # a 0 in place of the flag terminates the items
_FRAME_KIND: Final = 1
_SERIES_KIND: Final = 2
_ENTRY_HEADER: Final = struct.Struct("<BII")  # kind, number, length
_LEVEL_HEADER: Final = struct.Struct("<HI")
_UINT32: Final = struct.Struct("<I")
_SERIES_SUFFIX: Final = ".series"
_ITEMS_SUFFIX: Final = ".items"

_loss_log: Final = LossLogger("heliograph.store")


@dataclass(frozen=True, slots=True)
class Batch:
    """An uncompressed metrics request. `time` is when it was batched, in ns since the epoch."""

    request: bytes
    items: int
    time: int
    is_from_this_boot: bool = True


class _Half:
    """One half of the double buffer, backed by a file that outlives the process if possible."""

    def __init__(self, path: Path | None, *, young: bool = False) -> None:
        self.path = path
        self.items: list[tuple[Series, bytes]] = []
        self.count = 0
        self.end = 0
        self.memory: Any = bytearray(_HALF_BYTES)
        self._page_cache: PageCacheFile | None = None
        if path is not None and young:
            others = (path.with_name(f"{path.name}-{number}") for number in (2, 3))
            self._page_cache = PageCacheFile((path, *others), _HALF_BYTES)
            self.memory = self._page_cache.memory
        elif path is not None and not overwrites_in_place(path):
            self.memory = UnmappedFile(path)
        elif path is not None:
            with path.open("w+b") as file:
                # Preallocate, or a write to the mapping on a full file system would raise SIGBUS.
                fill(file.fileno(), _HALF_BYTES)
                self.memory = mmap.mmap(file.fileno(), _HALF_BYTES)

    def begin(self) -> None:
        """Prepare the buffer for writing, or raise `OSError` if the disk has become read-only."""
        if self._page_cache is not None:
            self._page_cache.begin()

    def renew(self, ahead_s: float, *, used: bool) -> None:
        """Rotate the page cache file if it would be written back within `ahead_s` seconds."""
        if self._page_cache is not None:
            self._page_cache.renew(self.end + 1 if used else 0, ahead_s)
            self.memory = self._page_cache.memory

    def clear(self) -> None:
        self.memory[0] = 0
        self.items = []
        self.count = 0
        self.end = 0

    def close(self) -> None:
        if self.path is not None:
            self.memory.close()
            if self._page_cache is not None:
                self._page_cache.delete()
            with suppress(OSError):
                self.path.unlink()


class Journal:
    """Accepts individual metric points and batches them into requests.

    The journal is thread-safe. `extend` only blocks if the journal is full.

    Args:
        directory: A memory-backed directory. Without one, a killed process loses its unbatched
            items.
        full: Called when a full batch is ready. It must not block.
        lost: Called with the number of items that were dropped because the journal was full.
        wait: Applies backpressure while the journal is full, like `Backpressure.wait`.
        young: Whether `directory` is on a disk, and the files should stay in the page cache. This
            requires calling `renew` every few seconds.
    """

    def __init__(
        self,
        directory: Path | None,
        full: Callable[[], None],
        lost: Callable[[int], None],
        *,
        wait: Wait | None = None,
        young: bool = False,
    ) -> None:
        self._on_batch_ready = full
        self._on_lost = lost
        self._wait = wait
        self._swaps = 0
        self._use_page_cache = young
        # The lock is reentrant because a signal handler may add an item during another addition.
        self._lock = RLock()
        self._frames: dict[Frame, int] = {}
        self._series_count = 0
        self._series: dict[Frame, dict[bytes, Series]] = {}
        self._series_fd: int | None = None
        self._series_path: Path | None = None
        # The content of the series file, which may have to be created later or again.
        self._series_entries = bytearray()
        self._active, self._standby = self._open(directory)
        # The halves with unbatched items. Both are listed so that the count stays correct while
        # they are swapped. The first is the one that is being batched.
        self._filled: tuple[_Half, ...] = (self._active,)

    def _open(self, directory: Path | None) -> tuple[_Half, _Half]:
        if directory is None:
            return _Half(None), _Half(None)
        # PIDs alone are not unique, especially in containers.
        name = f"{time.time_ns():x}-{os.getpid()}-{clock.BOOT_ID.hex()}"
        halves: list[_Half] = []
        self._series_path = directory / f"{name}{_SERIES_SUFFIX}"
        try:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC
            self._series_fd = os.open(self._series_path, flags, 0o600)
            for number in range(2):
                path = directory / f"{name}{_ITEMS_SUFFIX}{number}"
                halves.append(_Half(path, young=self._use_page_cache))
            halves[0].begin()
        except OSError as failure:
            _loss_log.warning(
                "If this process is killed now, its latest readings are lost: %s: %s",
                failure.strerror,
                directory,
            )
            for half in halves:
                half.close()
            if self._series_fd is not None:
                os.close(self._series_fd)
                self._series_fd = None
            with suppress(OSError):
                self._series_path.unlink()
            return _Half(None), _Half(None)
        return halves[0], halves[1]

    def reopen(
        self,
        directory: Path | None,
        *,
        young: bool = False,
    ) -> None:
        """Move to `directory` if the journal has no files, or they are deleted or inaccessible.

        This must not run concurrently with `commit`.
        """
        with self._lock:
            if directory is None:
                return
            if self._series_fd is not None and self._series_path is not None:
                path = self._series_path
                is_left_behind = path.parent != directory and not os.access(path, os.W_OK)
                if not (is_gone(path) or is_left_behind):
                    return
                os.close(self._series_fd)
                self._series_fd = None
            self._use_page_cache = young
            active = self._active
            standby = self._standby
            self._active, self._standby = self._open(directory)
            self._write_series_entries(bytes(self._series_entries))
            self.extend(active.items)
            self._filled = (self._active,)
            active.close()
            standby.close()

    def series(self, frame: Frame, head: bytes) -> Series:
        """Register the encoded parts that a series' items share. Pass the result to `extend`."""
        with self._lock:
            # Deduplicate, so that a device that reconnects repeatedly doesn't fill the file.
            series = self._series.setdefault(frame, {})
            if head in series:
                return series[head]
            self._series_count += 1
            number = self._frames.get(frame, len(self._frames))
            entries = b""
            if frame not in self._frames:
                body = _UINT32.pack(frame.item) + b"".join(
                    _LEVEL_HEADER.pack(field_number, len(level_head)) + level_head
                    for field_number, level_head in frame.levels
                )
                entries = _ENTRY_HEADER.pack(_FRAME_KIND, number, len(body)) + body
            body = _UINT32.pack(number) + head
            entries += _ENTRY_HEADER.pack(_SERIES_KIND, self._series_count, len(body)) + body
            new_series = Series(self._series_count, frame, head)
            if self._write_series_entries(entries):
                self._series_entries += entries
                self._frames[frame] = number
                series[head] = new_series
            return new_series

    def _write_series_entries(self, entries: bytes) -> bool:
        """Append to the series file. If that fails, these series' items won't survive a kill."""
        if self._series_fd is None:
            return True
        try:
            return os.write(self._series_fd, entries) == len(entries)
        except OSError:
            return False

    def extend(self, items: Sequence[tuple[Series, bytes]]) -> None:
        """Add `(series, item)` pairs. An item is its encoded fields, such as a time and a value."""
        if not items:
            return
        parts: list[bytes] = []
        for series, item in items:
            number = series.number
            parts += _ITEM_HEADER.pack(_PRESENT_FLAG, number, len(item), crc32(item, number)), item
        data = b"".join(parts)
        with self._lock:
            half = self._active
            end = half.end + len(data)
            fits = end < _HALF_BYTES
            if fits:
                # Write the presence flag last, so that a kill can't leave a partial item.
                half.memory[half.end + 1 : end + 1] = data[1:] + b"\0"
                half.memory[half.end] = _PRESENT_FLAG
                half.end = end
                before = half.count
                half.count += len(items)
                half.items += items
        if not fits and len(items) > 1:  # some of them may fit
            self.extend(items[: len(items) // 2])
            self.extend(items[len(items) // 2 :])
        elif not fits:
            self._add_when_free(half, *items[0])
        elif before // MAX_BATCH_ITEMS != half.count // MAX_BATCH_ITEMS:
            self._on_batch_ready()

    def _add_when_free(self, full: _Half, series: Series, item: bytes) -> None:
        """Wait for capacity and add an item, or drop it if the journal stays full."""
        wait = self._wait
        if wait is not None and wait(lambda: self._active is full, lambda: self._swaps):
            self.extend([(series, item)])
        else:
            self._on_lost(1)

    def waiting(self) -> int:
        """Return the number of items that have not been batched yet."""
        return sum(half.count for half in self._filled)

    def forget(self, items: int) -> None:
        """Stop counting items that `commit` has passed on, because the store now counts them."""
        self._filled[0].count -= items

    def commit(
        self, put: Callable[[Batch], None], select: Callable[[bytes], bool] | None = None
    ) -> None:
        """Batch the added items, pass each batch to `put`, and then clear them from the journal.

        Only one thread may call this at a time. Items for which `select` returns false stay in the
        journal until the next call.
        """
        if not self._active.count:
            return
        try:
            self._standby.begin()
        except OSError:  # the disk has become read-only, so the next items won't survive a kill
            self._standby = _Half(None)
        with self._lock:
            self._filled = self._active, self._standby
            batched, self._active = self._filled
            self._swaps += 1
            if select is not None:
                # Carry the items over under the lock, so that they stay ahead of newer ones.
                later = [pair for pair in batched.items if not select(pair[1])]
                self.extend(later)
                batched.count -= len(later)
        if select is not None:
            batched.items = [pair for pair in batched.items if select(pair[1])]
        now = time.time_ns()
        for request, count in requests(batched.items, MAX_BATCH_ITEMS):
            put(Batch(request, count, now))
        batched.clear()
        self._standby = batched

    def renew(self, ahead: float) -> None:
        """Prevent writeback for `ahead` seconds. This must not run concurrently with `commit`."""
        with self._lock:
            self._active.renew(ahead, used=True)
            self._standby.renew(ahead, used=False)

    def leave(self) -> None:
        """Stop writing to the files in a forked child, because they belong to the parent."""
        self._lock = RLock()
        self._active, self._standby = _Half(None), _Half(None)
        self._filled = (self._active,)
        self._series_fd = None

    def close(self) -> int:
        """Remove the files, and return how many items were added since `commit` and are lost."""
        with self._lock:
            self._active.close()
            self._standby.close()
            # Appear permanently full, so that later items are counted as lost.
            self._wait = None
            left = self._active.count
            self._active = self._standby = _Half(None)
            self._active.end = _HALF_BYTES
            self._filled = (self._active,)
            if self._series_fd is not None and self._series_path is not None:
                os.close(self._series_fd)
                self._series_fd = None
                with suppress(OSError):
                    self._series_path.unlink()
        return left


# -- Recovery --------------------------------------------------------------------------------------


def journal_files(directory: Path) -> list[Path]:
    """Return the files that hold the items of a directory's journals.

    Every store allocates a journal, even without metrics, so those without a series are omitted.
    """
    return [
        half
        for series_file in directory.glob(f"*{_SERIES_SUFFIX}")
        if series_file.stat().st_size
        for half in directory.glob(f"{series_file.stem}{_ITEMS_SUFFIX}*")
    ]


def read_journals(directory: Path, *, remove: bool = True) -> Iterator[Batch]:
    """Yield batches from the journals of killed processes, by default removing their files."""
    for series_file in sorted(directory.glob(f"*{_SERIES_SUFFIX}")):
        series = _read_series(series_file.read_bytes())
        is_from_this_boot = series_file.stem.endswith(clock.BOOT_ID.hex())
        for half in sorted(directory.glob(f"{series_file.stem}{_ITEMS_SUFFIX}*")):
            items = _read_half(half.read_bytes(), series)
            time_ns = half.stat().st_mtime_ns
            for request, count in requests(items, MAX_BATCH_ITEMS):
                yield Batch(request, count, time_ns, is_from_this_boot)
            if remove:
                half.unlink()
        if remove:
            series_file.unlink()


def _read_series(data: bytes) -> dict[int, Series]:
    frames: dict[int, Frame] = {}
    series: dict[int, Series] = {}
    offset = 0
    while offset + _ENTRY_HEADER.size <= len(data):
        kind, number, length = _ENTRY_HEADER.unpack_from(data, offset)
        offset += _ENTRY_HEADER.size
        body = data[offset : offset + length]
        offset += length
        if len(body) < length:
            break
        try:
            if kind == _FRAME_KIND:
                frames[number] = _parse_frame(body)
            else:
                frame = frames[_UINT32.unpack_from(body)[0]]
                series[number] = Series(number, frame, body[_UINT32.size :])
        except KeyError, struct.error:
            break  # after a power failure, the rest of the file may not have reached the disk
    return series


def _parse_frame(body: bytes) -> Frame:
    levels = []
    offset = _UINT32.size
    while offset < len(body):
        number, length = _LEVEL_HEADER.unpack_from(body, offset)
        offset += _LEVEL_HEADER.size
        levels.append((number, body[offset : offset + length]))
        offset += length
    return Frame(tuple(levels), _UINT32.unpack_from(body)[0])


def _read_half(data: bytes, series: dict[int, Series]) -> Iterator[tuple[Series, bytes]]:
    offset = 0
    while offset + _ITEM_HEADER.size <= len(data) and data[offset] == _PRESENT_FLAG:
        _, number, length, checksum = _ITEM_HEADER.unpack_from(data, offset)
        offset += _ITEM_HEADER.size
        item = data[offset : offset + length]
        if checksum != crc32(item, number):
            break  # after a power failure, only some of the file's pages may be on the disk
        if number in series:
            yield series[number], item
        offset += length
