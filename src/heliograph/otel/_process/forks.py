# SPDX-License-Identifier: Apache-2.0
"""Fork safety: restarts the exporter in a forked child, even if Python is unaware of the fork.

`os.fork` runs the hooks registered with `os.register_at_fork`, but a fork in C skips them. Such a
child would fill queues whose sender threads exist only in its parent, so its first event has to
detect the fork. `PROCESS_INITIALIZED[0]` is false until then. It reads a memory page that Linux
zeroes in each child, which is ten times faster than `os.getpid`.
"""

from __future__ import annotations

import mmap
import os
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from heliograph._util.forks.locks import reinit_after_fork
from heliograph._util.forks.threads import is_starting_subprocess

_MADV_WIPEONFORK: Final = 18  # added in Linux 4.14, but not defined by the `mmap` module


class PidForkFlag:
    """Emulates the wipe-on-fork page by comparing PIDs, on systems that lack the feature."""

    def __init__(self) -> None:
        self._pid = os.getpid()

    def __getitem__(self, _: int) -> int:
        return self._pid == os.getpid()

    def __setitem__(self, _: int, __: int) -> None:
        self._pid = os.getpid()


def _create_fork_flag() -> Any:
    if sys.platform == "win32":
        return bytearray([1])  # Windows can't fork
    try:
        page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        page.madvise(_MADV_WIPEONFORK)
    except AttributeError, OSError:  # pragma: no cover - an older kernel, or another system
        return PidForkFlag()
    page[0] = 1
    return page


PROCESS_INITIALIZED: Final = _create_fork_flag()
"""`PROCESS_INITIALIZED[0]` is false in a forked child until `restart_after_fork` has run."""

_tasks: Final[list[Callable[[], None]]] = []
_lock: Final = threading.RLock()


class _RestartState:
    """Determines when a forked child runs its tasks."""

    def __init__(self) -> None:
        self.is_blocked: bool = False
        """Whether the tasks, or other libraries' fork hooks, are running."""
        self.latest_hook: object = None
        """Identifies the last of our fork hooks, which is the one that runs the tasks."""


_state: Final = _RestartState()


def register_after_fork(task: Callable[[], None]) -> None:
    """Register a task to run in every forked child. Tasks run in registration order."""
    _tasks.append(task)


def restart_after_fork(*, noticed: bool = False) -> None:
    """Run the registered tasks if this is a forked child in which they have not run yet.

    `noticed` is true if Python's fork hooks have run, and have therefore already reset the locks.
    """
    if PROCESS_INITIALIZED[0]:
        return  # avoid the lock, because a concurrent fork would leave it held in the child
    # The lock blocks the child's other threads until the tasks have finished. It is reentrant
    # because a task may emit events, which call this function again.
    with _lock:
        if PROCESS_INITIALIZED[0] or _state.is_blocked:
            return
        _state.is_blocked = True
        try:
            if not noticed:
                reinit_after_fork()
            for task in _tasks:
                task()
        finally:
            PROCESS_INITIALIZED[0] = 1
            _state.is_blocked = False


# -- Python's fork hooks ---------------------------------------------------------------------------


def restart_after_other_hooks() -> None:
    """Move the restart behind all fork hooks that other libraries have registered so far.

    gRPC's hook can deadlock if one of our threads has already started to export.
    """
    hook = object()
    _state.latest_hook = hook
    if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
        os.register_at_fork(after_in_child=partial(_restart_after_hooks, hook))


def _restart_after_hooks(hook: object) -> None:
    # A subprocess stays blocked, so that an event in its `preexec_fn` doesn't restart it either.
    if hook is _state.latest_hook and not is_starting_subprocess():
        _state.is_blocked = False
        restart_after_fork(noticed=True)


def _block_until_hooks_have_run() -> None:
    _state.is_blocked = True


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(after_in_child=_block_until_hooks_have_run)
restart_after_other_hooks()
