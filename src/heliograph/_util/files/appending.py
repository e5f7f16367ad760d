# SPDX-License-Identifier: Apache-2.0
"""Open a file to which several processes append, and lock it: on Windows and elsewhere."""

from __future__ import annotations

import os
import sys

if sys.platform == "win32":
    import _winapi
    import msvcrt

    # A process that reads or writes the file would lack the locked byte; no line gets this far.
    _LOCKED_BYTE = 2**31 - 2

    def open_to_append(path: str, *, create: bool) -> int:
        # `os.open` would forbid all processes to rename the file while it is open.
        read_and_append, share_all, existing, always, normal = 0x5, 0x7, 3, 4, 0x80
        handle = _winapi.CreateFile(
            path, read_and_append, share_all, 0, always if create else existing, normal, 0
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
        """Return the file's descriptor. Others may rename the file meanwhile."""
        flags = os.O_APPEND | os.O_CLOEXEC | os.O_NONBLOCK | (os.O_CREAT if create else 0)
        try:
            return os.open(path, os.O_RDWR | flags, 0o666)
        except PermissionError:
            return os.open(path, os.O_WRONLY | flags, 0o666)

    def lock(file: int) -> bool:
        """Lock a file until it is closed; return False if another process has locked it."""
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True
