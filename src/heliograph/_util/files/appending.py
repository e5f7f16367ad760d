# SPDX-License-Identifier: Apache-2.0
"""Portable opening and locking of a file that several processes append to."""

from __future__ import annotations

import os
import sys

if sys.platform == "win32":
    import _winapi
    import msvcrt

    # Windows locks are mandatory, so lock a byte far beyond any data that is read or written.
    _LOCKED_BYTE = 2**31 - 2
    # Arguments of CreateFile.
    _READ_AND_APPEND_ACCESS = 0x5
    _SHARE_ALL = 0x7
    _OPEN_EXISTING = 3
    _OPEN_ALWAYS = 4
    _FILE_ATTRIBUTE_NORMAL = 0x80

    def open_to_append(path: str, *, create: bool) -> int:
        # `os.open` would prevent the file from being renamed while it is open.
        disposition = _OPEN_ALWAYS if create else _OPEN_EXISTING
        handle = _winapi.CreateFile(
            path, _READ_AND_APPEND_ACCESS, _SHARE_ALL, 0, disposition, _FILE_ATTRIBUTE_NORMAL, 0
        )
        return msvcrt.open_osfhandle(handle, os.O_APPEND | os.O_NOINHERIT)

    def lock(file: int) -> bool:
        os.lseek(file, _LOCKED_BYTE, os.SEEK_SET)
        try:
            msvcrt.locking(file, msvcrt.LK_NBLCK, 1)
        except PermissionError:
            return False
        return True

else:
    import fcntl

    def open_to_append(path: str, *, create: bool) -> int:
        """Open a file for appending and return its descriptor. It can be renamed while open."""
        flags = os.O_APPEND | os.O_CLOEXEC | os.O_NONBLOCK | (os.O_CREAT if create else 0)
        try:
            return os.open(path, os.O_RDWR | flags, 0o666)
        except PermissionError:
            return os.open(path, os.O_WRONLY | flags, 0o666)

    def lock(file: int) -> bool:
        """Lock a file until it is closed, or return False if it is already locked."""
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True
