# SPDX-License-Identifier: Apache-2.0
"""Size-based log rotation for `heliograph.handlers._jsonlines`.

*   Each line is one unbuffered `write` in append mode. Forked children and other processes can
    therefore share the file without interleaving or duplicating lines.
*   The path is checked before each line, so external tools may rotate or delete the file.
*   If the path is a symlink, the target is rotated and the link is kept. A path that resolves to a
    process's file descriptor, such as /dev/stdout, is never rotated, because we don't own the file.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import sys
from contextlib import suppress
from typing import Final

from heliograph._util.files.appending import lock, open_to_append
from heliograph._util.files.symlinks import resolve_path

MAX_BYTES: Final = 16 * 2**20
"""The default maximum file size."""
DEFAULT_BACKUP_COUNT: Final = 3
"""The default number of rotated files to keep."""


class RotatingFile:
    """Appends lines to a file, and rotates it when it is full.

    This class is not thread-safe. A forked child must call `close` first, because an inherited
    descriptor would share the parent's file lock.

    The file is rotated before a line would exceed `max_bytes`, and `backups` rotated files are
    kept. A file that can't be renamed is copied, if its directory is writable, and then truncated.
    """

    __slots__ = ("_backups", "_identity", "_max_bytes", "_path", "_target", "_torn", "descriptor")

    def __init__(self, path: str, max_bytes: int, backups: int) -> None:
        self._path = path
        self._max_bytes = max_bytes
        self._backups = backups
        self._target = path  # the path with symlinks resolved
        self._identity = (0, 0)  # device and inode of the open file
        self._torn = False  # whether the last line was only partially written
        self.descriptor: int | None = None

    def append(self, line: bytes) -> None:
        """Write a line, or raise `OSError` if it could not be written completely."""
        file = self._get_descriptor(len(line))
        # Terminate a partial line, left by a full disk or a crash, before starting the next.
        rest = memoryview(b"\n" + line if self._torn else line)
        while rest:
            rest = rest[os.write(file, rest) :]
            self._torn = bool(rest)

    def close(self) -> None:
        """Close the file. The next `append` reopens it."""
        if self._is_same_file():
            assert self.descriptor is not None, "it is open here"
            with suppress(OSError):  # network file systems may report an earlier write error here
                os.close(self.descriptor)
        self.descriptor = None

    def check(self) -> None:
        """Raise `OSError` if the file is not writable, without creating it."""
        target, descriptor = resolve_path(self._path)
        try:
            os.close(_open_descriptor(target, descriptor, create=False))
        except FileNotFoundError:
            directory = os.path.dirname(target)  # noqa: PTH120 - strings, as everywhere here
            os.stat(directory)  # noqa: PTH116 - raises if the directory is missing
            effective = os.access in os.supports_effective_ids
            if not os.access(directory, os.W_OK | os.X_OK, effective_ids=effective):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES)) from None

    def describe_error(self, error: OSError) -> str:
        """Describe an error for this file, with a fix if one is known."""
        directory = os.path.dirname(resolve_path(self._path)[0])  # noqa: PTH120
        if isinstance(error, FileNotFoundError) and not os.path.isdir(directory):  # noqa: PTH112
            has_variable = "$" in directory
            fix = "environment variables are not expanded" if has_variable else "create it"
            return f"can't write {self._path}: directory {directory} does not exist; {fix}"
        return f"can't write {self._path}: {error.strerror}"

    def _get_descriptor(self, length: int) -> int:
        """Return the descriptor for a line of `length` bytes, reopening or rotating if needed."""
        current = _stat_or_none(self._path)
        if (
            current is None
            or _get_file_identity(current) != self._identity
            or not self._is_same_file()
        ):
            self.close()
            current = self._open()
        if (
            stat.S_ISREG(current.st_mode)
            and current.st_size
            and current.st_size + length > self._max_bytes
            and not self._target.startswith("/proc/")
        ):
            self._rotate(length)
        assert self.descriptor is not None, "it was opened, and opened again after rotating"
        return self.descriptor

    def _open(self) -> os.stat_result:
        self._target, descriptor = resolve_path(self._path)
        self.descriptor = file = _open_descriptor(self._target, descriptor, create=True)
        status = os.fstat(file)
        self._identity = _get_file_identity(status)
        self._torn = False
        if stat.S_ISREG(status.st_mode) and status.st_size:
            # The file may be writable but not readable.
            with suppress(OSError), open(self._target, "rb") as written:  # noqa: PTH123
                # The previous writer may have been interrupted in the middle of a line.
                written.seek(-1, os.SEEK_END)
                self._torn = written.read(1) != b"\n"  # another process may be writing
        return status

    def _is_same_file(self) -> bool:
        """Return whether the descriptor still refers to the file that was opened.

        An application that closes all descriptors closes this one too, and its number may then be
        reused for another file.
        """
        if self.descriptor is None:
            return False
        try:
            return _get_file_identity(os.fstat(self.descriptor)) == self._identity
        except OSError:
            return False

    def _rotate(self, length: int) -> None:
        assert self.descriptor is not None, "a file must be open in order to be full"
        try:
            if not lock(self.descriptor):
                return  # another process is rotating, so this line still goes into the full file
        except OSError:
            pass  # the file system has no locks, so two processes may rotate concurrently
        current = _stat_or_none(self._target)
        if current is not None and _get_file_identity(current) == self._identity:
            try:
                self._shift_backups()
            except FileNotFoundError:
                pass  # an external tool has just rotated the file
            except OSError:
                # The directory is read-only, the file is a mount point, or it is open on Windows.
                if current.st_size + length > self._max_bytes:
                    if self._backups:
                        with suppress(OSError):  # new events matter more than the backup
                            shutil.copyfile(self._target, f"{self._target}.1")
                    os.truncate(self._target, 0)
                    self._torn = False
        mode = stat.S_IMODE(os.fstat(self.descriptor).st_mode)
        self.close()  # this also releases the lock
        self._open()
        with suppress(OSError):  # another user's process may have created the new file
            os.chmod(self._target, mode)  # noqa: PTH101

    def _shift_backups(self) -> None:
        for number in range(self._backups - 1, 0, -1):
            with suppress(FileNotFoundError):
                os.replace(f"{self._target}.{number}", f"{self._target}.{number + 1}")  # noqa: PTH105
        if self._backups:
            os.replace(self._target, f"{self._target}.1")  # noqa: PTH105
        else:
            os.unlink(self._target)  # noqa: PTH108


def _open_descriptor(target: str, descriptor: int | None, *, create: bool) -> int:
    if descriptor is not None:
        # Reopening by path fails for a socket, which systemd provides as stdout. For a file, it
        # would create a separate offset, so that the application's output would overwrite lines.
        return os.dup(descriptor)
    return open_to_append(target, create=create)


def _stat_or_none(path: str) -> os.stat_result | None:
    """Return the result of `stat`, or None if the file does not exist."""
    try:
        return os.stat(path)  # noqa: PTH116 - runs for each line, so avoid creating a Path
    except FileNotFoundError:
        return None


def _get_file_identity(status: os.stat_result) -> tuple[int, int]:
    # Wine changes an open file's device number on rename, so the handler would never close it.
    return 0 if sys.platform == "win32" else status.st_dev, status.st_ino
