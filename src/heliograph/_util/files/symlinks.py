# SPDX-License-Identifier: Apache-2.0
"""Symlink resolution that recognizes paths of file descriptors, such as /dev/stdout."""

from __future__ import annotations

import os
from typing import Final

from heliograph._util.lazy_patterns import lazy_pattern

_MAX_SYMLINK_DEPTH: Final = 40  # the same limit as Linux
_PROC_FD_DIRECTORY: Final = lazy_pattern(r"/proc/(\d+)(?:/task/\d+)?/fd")


def resolve_path(path: str) -> tuple[str, int | None]:
    """Resolve symlinks, and return the path plus the descriptor if it is one of this process's."""
    for _ in range(_MAX_SYMLINK_DEPTH):
        directory, name = os.path.split(path)
        directory = os.path.realpath(directory)
        path = f"{directory.rstrip('/')}/{name}"
        process = _PROC_FD_DIRECTORY.fullmatch(directory)
        if process:
            is_ours = int(process[1]) == os.getpid() and name.isdecimal()
            return path, int(name) if is_ours else None
        try:
            path = os.path.join(directory, os.readlink(path))  # noqa: PTH115, PTH118
        except OSError:  # not a symlink, or it doesn't exist yet
            break
    return path, None
