# SPDX-License-Identifier: Apache-2.0
"""Storage backends for segments: regular files, page cache files and process memory.

Flash wear comes less from the data than from file system metadata: whenever a file grows or its
modification time changes, ext4 writes at least three blocks. Regular files are therefore
preallocated in large chunks, and short-lived data goes to a `PageCacheFile`, which never reaches
the device.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Protocol

MAX_DIRTY_AGE_S: Final = 28.0
"""How long a page cache file's pages may be dirty. Linux writes them back after 30 seconds."""

_PAGE_BYTES: Final = mmap.PAGESIZE
# Regular files are preallocated in chunks of this size.
_PREALLOCATION_BYTES: Final = 1024 * 1024
# Without this flag, reading a modified file updates its access time, which writes to the device.
_NO_ATIME: Final = getattr(os, "O_NOATIME", 0)
# FALLOC_FL_KEEP_SIZE and FALLOC_FL_ZERO_RANGE, which are flags of the Linux `fallocate` call.
_FALLOC_KEEP_SIZE: Final = 1
_FALLOC_ZERO_RANGE: Final = 16

_libc: Final = ctypes.CDLL(None)
# On 32-bit systems, the C library has both functions, and only the first takes 64-bit offsets.
_fallocate: Final[Any] = getattr(_libc, "fallocate64", getattr(_libc, "fallocate", None))
if _fallocate is not None:
    _fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)


def _allocate(file: int, mode: int, offset: int, size: int) -> bool:
    """Call `fallocate`, and return whether it succeeded. Not all file systems support it."""
    return _fallocate is not None and _fallocate(file, mode | _FALLOC_KEEP_SIZE, offset, size) == 0


def fill(file: int, size: int) -> None:
    """Preallocate a new file with `size` zero bytes, so that overwriting them needs no space."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(file, 0, size)
    else:  # macOS
        with open(file, "wb", closefd=False) as opened:
            opened.write(bytes(size))


class SegmentStorage(Protocol):
    """The storage that holds a segment's bytes."""

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at an offset."""
        ...

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at an offset, or raise `OSError`."""

    def size(self) -> int:
        """Return the size in bytes."""
        ...

    def sync(self) -> None:
        """Block until all data has reached the device."""

    def trim(self) -> None:
        """Free any preallocated space that is unused."""

    def release(self) -> None:
        """Close the file descriptor until the next access."""

    def remove(self) -> None:
        """Delete the data."""


class DiskFile:
    """A regular file, which is preallocated in large chunks up to `max_size` bytes."""

    def __init__(
        self, path: Path, *, new: bool = False, writable: bool = True, max_size: int = 0
    ) -> None:
        self.path = path
        self._flags = (os.O_RDWR if writable else os.O_RDONLY) | os.O_CLOEXEC | _NO_ATIME
        self._file: int | None = None
        self._is_new = new
        self._max_size = max_size
        self._allocated = 0
        if new:
            self._file = os.open(path, self._flags | os.O_CREAT | os.O_EXCL, 0o600)

    def _open(self) -> int:
        if self._file is None:
            try:
                self._file = os.open(self.path, self._flags)
            except OSError as failure:
                if failure.errno == errno.EPERM:  # only the file's owner may use O_NOATIME
                    flags = self._flags & ~_NO_ATIME
                elif failure.errno == errno.EROFS:
                    flags = os.O_RDONLY | os.O_CLOEXEC
                else:
                    raise
                self._file = os.open(self.path, flags)
        return self._file

    def read(self, offset: int, size: int) -> bytes:
        file = self._open()
        data = os.pread(file, size, offset)
        while 0 < len(data) < size:
            chunk = os.pread(file, size - len(data), offset + len(data))
            if not chunk:
                break
            data += chunk
        return data

    def write(self, offset: int, data: bytes) -> None:
        file = self._open()
        view = memoryview(data)
        if self._allocated < offset + len(data) < self._max_size:
            chunk = min(_PREALLOCATION_BYTES, self._max_size - offset)
            # If preallocation fails, stop trying. The write either succeeds anyway or raises.
            self._allocated = (
                offset + chunk if _allocate(file, 0, offset, chunk) else self._max_size
            )
        while view:
            written = os.pwrite(file, view, offset)
            view = view[written:]
            offset += written

    def size(self) -> int:
        return os.fstat(self._open()).st_size

    def sync(self) -> None:
        # Use a separate descriptor, because another thread may close ours concurrently.
        try:
            file = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return  # the segment has been delivered or evicted in the meantime
        try:
            getattr(os, "fdatasync", os.fsync)(file)
        finally:
            os.close(file)
        if self._is_new:  # the directory entry of a new file has to be synced too
            directory = os.open(self.path.parent, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
            self._is_new = False

    def trim(self) -> None:
        if self._allocated:
            self._allocated = self._max_size = 0
            os.ftruncate(self._open(), self.size())

    def release(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            os.close(file)

    def remove(self) -> None:
        self.release()
        self.path.unlink(missing_ok=True)


class PageCacheFile(DiskFile):
    """A memory-mapped file that survives the process but stays in the page cache.

    Linux writes dirty pages back after 30 seconds. Before that happens, `renew` copies the content
    to another file and discards the old file's pages. A write through `memory` only touches file
    system metadata the first time for each page, so those first writes are done together up front.

    The content rotates through three files, and `path` is the current one. Two are not enough,
    because Linux still considers a just-discarded file old and would flush its new pages early.
    Creating the files is the most expensive part, so `remove` returns the object to the pool
    `removed` for reuse.
    """

    memory: mmap.mmap

    def __init__(
        self, paths: Sequence[Path], size: int, removed: list[PageCacheFile] | None = None
    ) -> None:
        super().__init__(paths[0])
        self._alternate_paths = deque(paths[1:])
        self._capacity = size
        self._removed = removed
        self._end = 0
        # The bytes in use at the last rotation, and the typical growth between two rotations.
        self._used = 0
        self._typical_growth = 4 * _PAGE_BYTES
        self._dirty_since: float | None = None
        try:
            for path in (*self._alternate_paths, self.path):
                file = os.open(path, self._flags | os.O_CREAT | os.O_EXCL, 0o600)
                try:
                    # Preallocate, or a write to the mapping on a full disk would raise SIGBUS.
                    fill(file, size)
                    self.memory = mmap.mmap(file, size)
                finally:
                    os.close(file)
        except OSError:
            self.delete()
            raise

    def begin(self) -> None:
        """Dirty the pages that will be needed, or raise `OSError` if the file is not writable."""
        if self._dirty_since is None:
            self._dirty_pages(self.path, self.memory, 0)

    def _dirty_pages(self, path: Path, memory: mmap.mmap, used: int) -> None:
        file = os.open(path, self._flags)
        try:
            os.pwrite(file, memory[:1], 0)  # raises where a write to the mapping would crash
        finally:
            os.close(file)
        # Dirty no more pages than needed, because a system under write pressure flushes them early.
        expected_bytes = used + self._typical_growth * 5 // 4 + _PAGE_BYTES
        for offset in range(0, min(self._capacity, expected_bytes), _PAGE_BYTES):
            memory[offset] = memory[offset]
        self._dirty_since = time.monotonic()

    def renew(self, used: int, ahead_s: float) -> None:
        """Move the first `used` bytes to the next file if writeback is due in `ahead_s` seconds."""
        if (
            self._dirty_since is None
            or time.monotonic() - self._dirty_since + ahead_s < MAX_DIRTY_AGE_S
        ):
            return
        self._typical_growth = max(used - self._used, self._typical_growth * 31 // 32)
        self._used = used
        path = self._alternate_paths[0]
        try:
            file = os.open(path, self._flags)
            try:
                memory = mmap.mmap(file, self._capacity)
            finally:
                os.close(file)
            self._dirty_pages(path, memory, used)
        except OSError:
            return  # the only consequence is that the pages are written back
        # The first byte marks the content as valid. After a kill, it is in one file or in both.
        memory[1:used] = self.memory[1:used]
        memory[0] = self.memory[0]
        self.memory[:used] = bytes(used)
        self.memory.close()
        self.memory = memory
        self._alternate_paths.popleft()
        self._alternate_paths.append(self.path)
        self.path = path
        with suppress(OSError):
            file = os.open(self._alternate_paths[-1], self._flags)
            try:
                _allocate(file, _FALLOC_ZERO_RANGE, 0, self._capacity)
            finally:
                os.close(file)

    # -- Segment storage --------------------------------------------------------------------------

    def read(self, offset: int, size: int) -> bytes:
        return self.memory[offset : min(offset + size, self._end)]

    def write(self, offset: int, data: bytes) -> None:
        end = offset + len(data)
        if end > self._capacity:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.path))
        self.begin()
        self.memory[offset:end] = data
        self._end = max(self._end, end)

    def size(self) -> int:
        return self._end

    def sync(self) -> None:
        pass

    def trim(self) -> None:
        pass

    def release(self) -> None:
        pass

    def remove(self) -> None:
        self.memory[: self._end] = bytes(self._end)
        self._end = 0
        if self._removed is not None and not is_gone(self.path):
            self._removed.append(self)
        else:
            self.delete()

    def delete(self) -> None:
        for path in (*self._alternate_paths, self.path):
            with suppress(OSError):
                path.unlink()


def is_gone(path: Path) -> bool:
    """Return whether a path is known not to exist. An inaccessible path counts as existing."""
    try:
        path.lstat()
    except FileNotFoundError, NotADirectoryError:
        return True
    except OSError:
        return False
    return False


class MemoryBuffer:
    """Storage in process memory, which is the fallback if no file can be written."""

    def __init__(self) -> None:
        self._data = bytearray()

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self._data[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        self._data[offset : offset + len(data)] = data

    def size(self) -> int:
        return len(self._data)

    def sync(self) -> None:
        pass

    def trim(self) -> None:
        pass

    def release(self) -> None:
        pass

    def remove(self) -> None:
        self._data = bytearray()


class UnmappedFile:
    """Emulates a mapping with `pwrite`, on file systems where preallocation doesn't reserve space.

    Failed writes are ignored, so their data is only lost if the process is killed.
    """

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self._write_failed = False

    def __setitem__(self, offset: int | slice, data: int | bytes) -> None:
        start = offset.start if isinstance(offset, slice) else offset
        # Writes to a full disk fail slowly, so only the first write of each batch is retried.
        if self._write_failed and start:
            return
        try:
            os.pwrite(self._file, data if isinstance(data, bytes) else bytes((data,)), start)
            self._write_failed = False
        except OSError:
            self._write_failed = True

    def close(self) -> None:
        os.close(self._file)
