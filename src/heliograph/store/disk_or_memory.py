# SPDX-License-Identifier: Apache-2.0
"""Whether a store's next file is in memory or on the disk, and what follows when that is full."""

from __future__ import annotations

import errno
import logging
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heliograph._util.files.filesystems import keeps_room
from heliograph.store.folders import LINK, Claim, claim, memory_folder, memory_left
from heliograph.store.segment import MOST_BYTES, SUFFIX, Segment
from heliograph.store.segment_files import Disk, Memory, Young, is_gone
from heliograph.store.settings import SIGNALS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from heliograph.store.settings import Keep, Signal

MOST_SPARE: Final = 16 * 1024 * 1024
"""Bytes of memory for as long as the disk takes nothing."""
# Bytes of a segment that is not on the disk.
_MOST_STAGED: Final = 1024 * 1024
# Bytes of a young file, which has all its room from the beginning.
_MOST_YOUNG: Final = 256 * 1024
# Seconds until a disk that took nothing is tried again.
_RETRY: Final = 5.0
# Disks are not filled to the last byte: this much is left to others, or a fiftieth of a small disk.
_RESERVE: Final = 64 * 1024 * 1024
_PART: Final = 50

_log: Final = logging.getLogger("heliograph.store")


class Places:
    """The folders that a store has to itself, and where its next file goes.

    What is delivered within seconds need never reach the disk. Each write to a file costs a disk
    far more than its bytes, for the file system notes the file's new size in a journal. So requests
    go to a folder in memory, which outlives a killed process, and from there to the disk, many at
    once. In a container no such folder lasts. There they go to young files beside the store.
    """

    def __init__(self, keep: Keep) -> None:
        self.folder: Path = Path(os.path.realpath(keep.folder))
        memory = memory_folder(self.folder, keep.journal)
        # A process before this one may have had another environment.
        others = [each for each in memory_left(self.folder) if each != memory]
        self.shared: tuple[Path, ...] = (self.folder, memory, *others)
        self.claim: Claim = Claim(0, (), ())
        self.problem: str | None = None  # why the disk takes nothing at present, in a sentence
        self.retry_at: float = 0.0  # when it is tried again, by the monotonic clock
        self._size = max(65536, min(MOST_BYTES, keep.size // 16))
        # Young files that hold nothing at present.
        self._unused: dict[Signal, list[Young]] = {signal: [] for signal in SIGNALS}
        self.open()
        if keep.journal is None and memory.parent != self.folder:
            self._link(memory)
        self.check()

    def _link(self, memory: Path) -> None:
        """Let others find the folder in memory, such as `heliograph buffer`."""
        link = self.folder / LINK
        with suppress(OSError):
            link.unlink(missing_ok=True)
            link.symlink_to(memory)

    def open(self) -> Sequence[Path]:
        """Claim the folders that could not be used before; return those that can be now."""
        known = {each.parent for each in self.claim.folders}
        wanted = [each for each in self.shared if each not in known]
        if not wanted or time.monotonic() < self.retry_at:
            return ()
        try:
            found = claim(wanted)
        except OSError as failure:
            self.report(failure)
            return ()
        self.claim = self.claim.joined(found)
        if self.disk is None:  # the one in memory can be done without
            self.report(found.errors[0])
        return found.folders

    @property
    def disk(self) -> Path | None:
        """The folder on the disk; None if it can't be used."""
        return next((each for each in self.claim.folders if each.parent == self.folder), None)

    @property
    def memory(self) -> Path | None:
        """The folder for readings that are in no request yet; best one in memory."""
        found = [each for each in self.claim.folders if each.parent != self.folder]
        return found[0] if found else self.disk

    def stages(self) -> bool:
        """Return whether requests wait elsewhere before they go to the disk."""
        return self.disk is not None and self.memory is not self.disk

    def is_young(self) -> bool:
        """Return whether young files on the disk stand in for a folder in memory."""
        try:
            devices = [each and each.stat().st_dev for each in (self.disk, self.memory)]
        except OSError:  # someone has removed one of them
            return False
        return devices[0] is not None and devices[0] == devices[1] and keeps_room(self.folder)

    def is_spare(self, segment: Segment) -> bool:
        """Return whether a segment is not on the disk yet."""
        return not isinstance(segment.place, Disk) or segment.place.path.parent != self.disk

    def works(self) -> bool:
        """Return whether the disk may be tried."""
        return self.disk is not None and time.monotonic() >= self.retry_at

    def on_disk(self, signal: Signal, number: int) -> Segment:
        """Begin a segment on the disk. If the disk takes nothing, it raises an `OSError`."""
        folder = self.disk
        if folder is None or not self.works():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.folder))
        check_room(folder)
        return self._make(folder, signal, number)

    def in_memory(self, signal: Signal, number: int) -> Segment:
        """Begin a segment in the folder in memory, or in the process's own memory without one."""
        folder = self.memory
        if folder is not None and folder != self.disk:
            try:
                if self.is_young():
                    return self._make_young(folder, signal, number)
                return self._make(folder, signal, number, _MOST_STAGED)
            except OSError:
                pass  # it is full
        return self.in_process(number)

    def in_process(self, number: int) -> Segment:
        """Begin a segment that a killed process would lose."""
        return Segment(Memory(), number, min(self._size, _MOST_STAGED))

    def _make(self, folder: Path, signal: Signal, number: int, most: int = MOST_BYTES) -> Segment:
        most = min(self._size, most)
        path = folder / f"{signal}-{number:012}{SUFFIX}"
        place = Disk(path, new=True, most=most if folder == self.disk else 0)
        try:
            return Segment(place, number, most)
        except OSError:
            place.remove()
            raise

    def _make_young(self, folder: Path, signal: Signal, number: int) -> Segment:
        unused, most = self._unused[signal], min(self._size, _MOST_YOUNG)
        if unused:
            return Segment(unused.pop(), number, most)
        check_room(folder)
        # The other files have names of their own, and no segment has their numbers.
        paths = [folder / f"{signal}-{number + each:012}{SUFFIX}" for each in range(3)]
        return Segment(Young(paths, 2 * most, unused), number, most)

    def renew(self, ahead: float) -> None:
        """See that unused files need not be written to the device."""
        for unused in self._unused.values():
            for each in unused:
                each.renew(0, ahead)

    def close(self) -> None:
        """Leave the folders to others, and remove those that hold nothing."""
        self._discard()
        self.claim.end()
        for each in self.shared[1:]:
            with suppress(OSError):
                each.rmdir()
                if (self.folder / LINK).readlink() == each:
                    (self.folder / LINK).unlink()

    def _discard(self) -> None:
        for unused in self._unused.values():
            while unused:
                unused.pop().delete()

    def report(self, failure: OSError) -> None:
        """Take note that the disk takes nothing, and say so once."""
        reason = failure.strerror or str(failure)
        if self.problem is None:
            _log.error(
                "Cannot keep data in %s: %s. Until that is fixed, up to %d MiB are kept in memory.",
                self.folder,
                reason,
                MOST_SPARE >> 20,
            )
        self.problem = f"cannot keep data in {self.folder}: {reason}"
        if time.monotonic() >= self.retry_at:
            self.retry_at = time.monotonic() + _RETRY

    def recovered(self) -> None:
        """Take note that the disk takes data."""
        if self.problem is not None:
            _log.warning("%s takes data again", self.folder)
            self.problem = None

    def check(self) -> bool:
        """See whether the disk would take data: as long as all is delivered it gets none.

        If the folder was removed, it returns False, and `open` makes another one.
        """
        disk = self.disk
        if disk is None or not self.works():
            return True
        there = not is_gone(disk)
        if not there:
            self.claim = self.claim.without(disk)
            self._discard()
        try:
            check_room(disk)
            if self.problem is not None or not os.access(disk, os.W_OK):
                probe = disk / "probe"
                probe.write_bytes(bytes(4096))
                probe.unlink()
        except OSError as failure:
            self.report(failure)
        else:
            self.recovered()
        return there


def check_room(folder: Path) -> None:
    """Raise an `OSError` if a disk has no more room than has to be left to others."""
    disk = os.statvfs(folder)
    reserve = min(_RESERVE, disk.f_blocks * disk.f_frsize // _PART)
    if disk.f_bavail * disk.f_frsize <= reserve:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(folder))
