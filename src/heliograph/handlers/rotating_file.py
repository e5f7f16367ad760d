# SPDX-License-Identifier: Apache-2.0
"""A file that lines are appended to, within a bound, for `heliograph.handlers.jsonlines`.

*   A line is one `write` to a file opened for appending, without a buffer. So a forked child or
    another process may write to the same file: lines don't mix, and none is written twice.
*   Before each line the path is looked up, so that others may rotate or remove the file.
*   The path may be a link. The link stays; what it leads to is rotated. What leads to an open file
    of a process, as /dev/stdout does, is never rotated: it belongs to the program that opened it.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
import stat
import sys
from contextlib import suppress
from typing import Final

from heliograph._util.files.appending import lock, open_to_append

MAX_BYTES: Final = 16 * 2**20
"""Bytes of a file of events, by default."""
BACKUPS: Final = 3
"""How many full files are kept beside it, by default."""
_LINKS: Final = 40  # as many as Linux follows
_DESCRIPTORS: Final = re.compile(r"/proc/(\d+)(?:/task/\d+)?/fd")


class RotatingFile:
    """Appends lines to a file; a full file is renamed, and a new one begins.

    Not for several threads at a time. A forked child has to call `close` first: a file that it
    shares with its parent would share its lock, too.

    A line that would exceed `max_bytes` goes into a new file, and so many `backups` of full ones
    are kept. A full one that can't be renamed is copied, if its folder allows that, and emptied.
    """

    __slots__ = ("_backups", "_identity", "_max_bytes", "_path", "_target", "_torn", "descriptor")

    def __init__(self, path: str, max_bytes: int, backups: int) -> None:
        self._path = path
        self._max_bytes = max_bytes
        self._backups = backups
        self._target = path  # the file itself, links followed
        self._identity = (0, 0)  # device and inode of the open file
        self._torn = False  # whether the last line was written in part
        self.descriptor: int | None = None

    def append(self, line: bytes) -> None:
        """Write a line. An `OSError` says that it was not written, or in part."""
        file = self._open_for(len(line))
        # A line that was cut short, by a full disk or a crash, is ended before the next begins.
        rest = memoryview(b"\n" + line if self._torn else line)
        while rest:
            rest = rest[os.write(file, rest) :]
            self._torn = bool(rest)

    def close(self) -> None:
        """Close the file; the next line opens it again."""
        if self._is_same_file():
            assert self.descriptor is not None, "it is open here"
            with suppress(OSError):  # a network's file system may complain about an earlier write
                os.close(self.descriptor)
        self.descriptor = None

    def check(self) -> None:
        """Raise an `OSError` if lines can't be written. The file is not created."""
        target, descriptor = _followed(self._path)
        try:
            os.close(_opened(target, descriptor, create=False))
        except FileNotFoundError:
            folder = os.path.dirname(target)  # noqa: PTH120 - strings, as everywhere here
            os.stat(folder)  # noqa: PTH116 - raises if there is none
            effective = os.access in os.supports_effective_ids
            if not os.access(folder, os.W_OK | os.X_OK, effective_ids=effective):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES)) from None

    def why(self, error: OSError) -> str:
        """Describe an error of this file, with the fix."""
        folder = os.path.dirname(_followed(self._path)[0])  # noqa: PTH120
        if isinstance(error, FileNotFoundError) and not os.path.isdir(folder):  # noqa: PTH112
            return f"can't write {self._path}: there is no folder {folder}; create it"
        return f"can't write {self._path}: {error.strerror}"

    def _open_for(self, length: int) -> int:
        """Return the file to which a line of this length may be written."""
        present = _status(self._path)
        if present is None or _identity(present) != self._identity or not self._is_same_file():
            self.close()
            present = self._open()
        if (
            stat.S_ISREG(present.st_mode)
            and present.st_size
            and present.st_size + length > self._max_bytes
            and not self._target.startswith("/proc/")
        ):
            self._rotate(length)
        assert self.descriptor is not None, "it was opened, and opened again after rotating"
        return self.descriptor

    def _open(self) -> os.stat_result:
        self._target, descriptor = _followed(self._path)
        self.descriptor = file = _opened(self._target, descriptor, create=True)
        status = os.fstat(file)
        self._identity = _identity(status)
        self._torn = False
        if stat.S_ISREG(status.st_mode) and status.st_size:
            # It may be written, but not read.
            with suppress(OSError), open(self._target, "rb") as written:  # noqa: PTH123
                # The program that wrote before may have been cut short.
                written.seek(-1, os.SEEK_END)
                self._torn = written.read(1) != b"\n"  # another process may write meanwhile
        return status

    def _is_same_file(self) -> bool:
        """Return whether the open file is still the one that was opened.

        A program that closes all its files closes this one too; its number may be another file's
        now.
        """
        if self.descriptor is None:
            return False
        try:
            return _identity(os.fstat(self.descriptor)) == self._identity
        except OSError:
            return False

    def _rotate(self, length: int) -> None:
        assert self.descriptor is not None, "a file must be open in order to be full"
        try:
            if not lock(self.descriptor):
                return  # another process is at it; this line still goes into the full file
        except OSError:
            pass  # a file system without locks: two processes may then rotate at the same time
        present = _status(self._target)
        if present is not None and _identity(present) == self._identity:
            try:
                self._rename()
            except FileNotFoundError:
                pass  # another program has just moved it, and keeps it
            except OSError:
                # The folder is closed, the file is mounted, or a program on Windows reads it.
                if present.st_size + length > self._max_bytes:
                    if self._backups:
                        with suppress(OSError):  # the newest events count most
                            shutil.copyfile(self._target, f"{self._target}.1")
                    os.truncate(self._target, 0)
                    self._torn = False
        self.close()  # which unlocks it
        self._open()

    def _rename(self) -> None:
        for number in range(self._backups - 1, 0, -1):
            with suppress(FileNotFoundError):
                os.replace(f"{self._target}.{number}", f"{self._target}.{number + 1}")  # noqa: PTH105
        if self._backups:
            os.replace(self._target, f"{self._target}.1")  # noqa: PTH105
        else:
            os.unlink(self._target)  # noqa: PTH108


def _opened(target: str, descriptor: int | None, *, create: bool) -> int:
    if descriptor is not None:
        # Opened anew it could be no socket, as systemd gives, and would have a place of its own in
        # the file: what the program prints there would overwrite the lines.
        return os.dup(descriptor)
    return open_to_append(target, create=create)


def _followed(path: str) -> tuple[str, int | None]:
    """Return the file that a path leads to, or this process's descriptor that it stands for."""
    for _ in range(_LINKS):
        folder, name = os.path.split(path)
        folder = os.path.realpath(folder)
        path = f"{folder.rstrip('/')}/{name}"
        process = _DESCRIPTORS.fullmatch(folder)
        if process:
            own = int(process[1]) == os.getpid() and name.isdecimal()
            return path, int(name) if own else None
        try:
            path = os.path.join(folder, os.readlink(path))  # noqa: PTH115, PTH118
        except OSError:  # it is no link, or there is nothing yet
            break
    return path, None


def _status(path: str) -> os.stat_result | None:
    """Return what a path is at present; None if there is no such file."""
    try:
        return os.stat(path)  # noqa: PTH116 - once a line: no Path is made for it
    except FileNotFoundError:
        return None


def _identity(status: os.stat_result) -> tuple[int, int]:
    # Wine gives an open file another device once it is renamed; the handler would never close it.
    return 0 if sys.platform == "win32" else status.st_dev, status.st_ino
