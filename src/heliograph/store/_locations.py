# SPDX-License-Identifier: Apache-2.0
"""Decides whether a new segment goes to memory or to disk, and handles a full or failing disk."""

from __future__ import annotations

import errno
import logging
import os
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from heliograph._util.files.filesystems import overwrites_in_place
from heliograph._util.loss_logger import LossLogger
from heliograph.store._directories import (
    MEMORY_LINK_NAME,
    Claim,
    claim,
    create_staging_directory,
    existing_staging_directories,
    staging_directory,
)
from heliograph.store._journal import journal_files
from heliograph.store._segment import MAX_SEGMENT_BYTES, SUFFIX, Segment, parse_name
from heliograph.store._segment_files import DiskFile, MemoryBuffer, PageCacheFile, is_gone
from heliograph.store._settings import SIGNALS, DiskBuffer, Signal

MAX_IN_MEMORY_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of the data that is held in memory while the disk is failing."""
FIRST_SEGMENT_NUMBER: Final = 10**9
"""A process numbers its own segments upward from here, and inherited segments downward."""
# Eviction removes whole segments, so a segment holds only a small share of the buffer.
_MIN_SEGMENTS_PER_BUFFER: Final = 16
_MIN_SEGMENT_BYTES: Final = 64 * 1024
# Maximum size of a segment that is staged in memory.
_MAX_STAGED_SEGMENT_BYTES: Final = 1024 * 1024
# Maximum size of a segment in a page cache file, whose space is allocated up front.
_MAX_PAGE_CACHE_SEGMENT_BYTES: Final = 256 * 1024
# How long to wait before retrying a failing disk.
_DISK_RETRY_DELAY_S: Final = 5.0
# Free space that is left for other users: this much, or 1/50 of the disk if that is less.
_RESERVED_BYTES: Final = 64 * 1024 * 1024
_RESERVED_DIVISOR: Final = 50

_log: Final = logging.getLogger("heliograph.store")
_loss_log: Final = LossLogger("heliograph.store")


class StoreLocations:
    """The directories that a store has locked, and the choice of where new segments go.

    Data that is delivered within seconds never has to reach the disk. Each append costs far more
    than its payload, because the file system journals the file's new size. Requests are therefore
    staged in an in-memory directory that survives a killed process, and moved to disk in bulk. A
    container has no such directory, so there they are staged in page cache files on the disk.
    """

    def __init__(self, settings: DiskBuffer, signals: Collection[Signal] = SIGNALS) -> None:
        self._unsent_signals = frozenset(SIGNALS).difference(signals)
        self._user = os.getuid()
        self.directory: Path = Path(os.path.realpath(settings.directory))
        memory = staging_directory(self.directory, settings.journal)
        # An earlier process may have chosen another directory because its environment differed.
        others = [path for path in existing_staging_directories(self.directory) if path != memory]
        self.shared: tuple[Path, ...] = (self.directory, memory, *others)
        # Another user could recreate these after they have been deleted.
        self._exposed = {
            path
            for path in (self.shared if settings.journal is None else others)
            if not path.is_relative_to(self.directory)
        }
        self.claim: Claim = Claim(1, (), ())
        self.problem: str | None = None  # why the disk is currently failing
        self.retry_at: float = 0.0  # when to retry the disk, on the monotonic clock
        share = int(settings.size) // _MIN_SEGMENTS_PER_BUFFER
        self._segment_size = max(_MIN_SEGMENT_BYTES, min(MAX_SEGMENT_BYTES, share))
        # Empty page cache files that are available for reuse.
        self._unused: dict[Signal, list[PageCacheFile]] = {signal: [] for signal in SIGNALS}
        self.open()
        if settings.journal is None and memory.parent != self.directory:
            self._create_symlink(memory)
        self.check()

    def _create_symlink(self, memory: Path) -> None:
        """Create a symlink through which tools such as `heliograph buffer` find `memory`."""
        link = self.directory / MEMORY_LINK_NAME
        with suppress(OSError):
            if link.is_symlink():
                link.unlink()
            link.symlink_to(memory)

    def open(self) -> Sequence[Path]:
        """Claim any directories that were unavailable before, and return the newly claimed ones."""
        claimed_roots = {path.parent for path in self.claim.directories}
        missing = [
            path
            for path in self.shared
            if path not in claimed_roots
            and (path not in self._exposed or create_staging_directory(path, self.directory))
        ]
        if not missing or time.monotonic() < self.retry_at:
            return ()
        try:
            new_claim = claim(missing, self.claim.number, self._holds_unsent_signals)
        except OSError as failure:
            self.report(failure)
            return ()
        self.claim.add(new_claim)
        if self.disk is None:  # the in-memory directory is optional
            self.report(new_claim.errors[0])
        return new_claim.directories

    def _holds_unsent_signals(self, directory: Path) -> bool:
        """Return whether locking a directory would strand data that this process doesn't send."""
        signals = {parse_name(path)[0] for path in directory.glob(f"*{SUFFIX}")}
        if journal_files(directory):
            signals.add("metrics")
        return not signals.isdisjoint(self._unsent_signals)

    @property
    def disk(self) -> Path | None:
        """The directory on disk, or None if it is unavailable."""
        return next(
            (path for path in self.claim.directories if path.parent == self.directory), None
        )

    @property
    def memory(self) -> Path | None:
        """The directory for the journal and staged requests, preferably in memory."""
        candidates = [path for path in self.claim.directories if path.parent != self.directory]
        return candidates[0] if candidates else self.disk

    def is_staging(self) -> bool:
        """Return whether requests are staged elsewhere before they are written to disk."""
        return self.disk is not None and self.memory is not self.disk

    def uses_page_cache(self) -> bool:
        """Return whether page cache files on the disk replace the in-memory directory."""
        try:
            devices = [path and path.stat().st_dev for path in (self.disk, self.memory)]
        except OSError:  # one of them has been deleted
            return False
        return (
            devices[0] is not None
            and devices[0] == devices[1]
            and overwrites_in_place(self.directory)
        )

    def is_in_memory(self, segment: Segment) -> bool:
        """Return whether a segment has not been moved to the disk directory yet."""
        return not isinstance(segment.storage, DiskFile) or segment.storage.path.parent != self.disk

    def is_disk_usable(self) -> bool:
        """Return whether the disk is available and not waiting for a retry."""
        return self.disk is not None and time.monotonic() >= self.retry_at

    def on_disk(self, signal: Signal, number: int) -> Segment:
        """Create a segment on disk, or raise `OSError` if the disk is full or failing."""
        directory = self.disk
        if directory is None or not self.is_disk_usable():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.directory))
        check_free_space(directory)
        return self._create_segment(directory, signal, number)

    def create_staged_segment(self, signal: Signal, number: int) -> Segment:
        """Create a segment in the staging directory, or in process memory if that fails."""
        directory = self.memory
        if directory is not None and directory != self.disk:
            try:
                if self.uses_page_cache():
                    return self._create_page_cache_segment(directory, signal, number)
                return self._create_segment(directory, signal, number, _MAX_STAGED_SEGMENT_BYTES)
            except OSError:
                pass  # the directory is full
        return self.create_heap_segment(number)

    def create_heap_segment(self, number: int) -> Segment:
        """Create a segment in process memory, which is lost if the process is killed."""
        return Segment(MemoryBuffer(), number, min(self._segment_size, _MAX_STAGED_SEGMENT_BYTES))

    def _create_segment(
        self, directory: Path, signal: Signal, number: int, max_size: int = MAX_SEGMENT_BYTES
    ) -> Segment:
        max_size = min(self._segment_size, max_size)
        path = _segment_path(directory, signal, number)
        storage = DiskFile(path, new=True, max_size=max_size if directory == self.disk else 0)
        try:
            return Segment(storage, number, max_size)
        except OSError:
            storage.remove()
            raise

    def _create_page_cache_segment(self, directory: Path, signal: Signal, number: int) -> Segment:
        unused = self._unused[signal]
        max_size = min(self._segment_size, _MAX_PAGE_CACHE_SEGMENT_BYTES)
        if unused:
            return Segment(unused.pop(), number, max_size)
        check_free_space(directory)
        # The two alternate files use the next numbers, which are reserved for them.
        paths = [_segment_path(directory, signal, number + index) for index in range(3)]
        return Segment(PageCacheFile(paths, 2 * max_size, unused), number, max_size)

    def renew(self, ahead_s: float) -> None:
        """Rotate the unused page cache files, so that they are not written back either."""
        for unused in self._unused.values():
            for file in unused:
                file.renew(0, ahead_s)

    def close(self) -> None:
        """Unlock the directories, and remove the empty ones."""
        self._delete_unused()
        self.claim.end()
        for root in self.shared[1:]:
            with suppress(OSError):
                root.rmdir()
                if (self.directory / MEMORY_LINK_NAME).readlink() == root:
                    (self.directory / MEMORY_LINK_NAME).unlink()

    def _delete_unused(self) -> None:
        for unused in self._unused.values():
            while unused:
                unused.pop().delete()

    def report(self, failure: OSError) -> None:
        """Record a disk failure, and log it if it is the first in a row."""
        reason = failure.strerror or str(failure)
        was_healthy = self.problem is None
        # Update the state before logging, or another thread would log the same failure meanwhile.
        self.problem = f"cannot buffer data in {self.directory}: {reason}"
        if was_healthy:
            _loss_log.error(
                "Cannot buffer data in %s: %s. Until that is fixed, "
                "up to %d MiB are held in memory.",
                self.directory,
                reason,
                MAX_IN_MEMORY_BYTES >> 20,
            )
        if time.monotonic() >= self.retry_at:
            self.retry_at = time.monotonic() + _DISK_RETRY_DELAY_S

    def recovered(self) -> None:
        """Record that the disk is writable."""
        if self.problem is not None:
            self.problem = None
            _log.warning("%s is writable again", self.directory)

    def drop_deleted(self) -> bool:
        """Give up deleted directories, which `open` recreates. Return whether there were any."""
        deleted = [path for path in self.claim.directories if is_gone(path)]
        for path in deleted:
            self.claim.drop(path)
            self._delete_unused()
            if path.parent == self.directory:
                self.report(OSError(errno.ENOENT, os.strerror(errno.ENOENT)))
            else:
                _log.warning("The journal directory %s was deleted and will be recreated", path)
        return bool(deleted)

    def drop_after_user_change(self) -> bool:
        """Give up the directories of this process's former user. Return whether there were any.

        Servers such as gunicorn fork a worker as root, and only then switch to another user.
        """
        if self._user == os.getuid():
            return False
        self._user = os.getuid()
        foreign = [path for path in self.claim.directories if not os.access(path, os.W_OK)]
        for path in foreign:
            self.claim.drop(path)
            self._delete_unused()
            self.retry_at = 0.0
        return bool(foreign)

    def check(self) -> None:
        """Probe the disk, which otherwise sees no writes while everything is being delivered."""
        disk = self.disk
        if disk is None or not self.is_disk_usable():
            return
        try:
            check_free_space(disk)
            if self.problem is not None or not os.access(disk, os.W_OK):
                probe = disk / "probe"
                probe.write_bytes(bytes(4096))
                probe.unlink(missing_ok=True)  # another thread may be probing too
        except OSError as failure:
            self.report(failure)
        else:
            self.recovered()


def _segment_path(directory: Path, signal: Signal, number: int) -> Path:
    return directory / f"{signal}-{number:012}{SUFFIX}"


def check_free_space(directory: Path) -> None:
    """Raise `OSError` if a disk's free space is down to the reserve for other users."""
    disk = os.statvfs(directory)
    reserve = min(_RESERVED_BYTES, disk.f_blocks * disk.f_frsize // _RESERVED_DIVISOR)
    if disk.f_bavail * disk.f_frsize <= reserve:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(directory))
