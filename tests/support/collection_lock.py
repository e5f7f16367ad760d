# SPDX-License-Identifier: Apache-2.0
"""Keeps parallel workers from compiling the same test file at the same time.

Every worker collects all files, in the same order. In a fresh checkout, each would therefore
rewrite the assertions of every file, which is most of the cost of collecting it. With the lock,
the first worker caches the bytecode and the others load it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

if sys.platform != "win32":
    import fcntl


@contextmanager
def collection_lock(path: Path) -> Iterator[None]:
    """Wait until no other process is collecting `path`, and lock it until the block exits."""
    if sys.platform == "win32" or sys.dont_write_bytecode or not path.is_file():
        yield
        return
    with path.open("rb") as file:
        # The lock only saves time, so a file system that doesn't support it is not an error.
        with suppress(OSError):
            fcntl.flock(file, fcntl.LOCK_EX)
        yield
