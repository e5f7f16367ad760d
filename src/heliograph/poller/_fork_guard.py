# SPDX-License-Identifier: Apache-2.0
"""Makes a fork wait for running measurements, whose locks the child could otherwise never acquire.

A run and a fork each announce themselves first, and then look for the other, so at least one of
them notices a conflict. Both poll instead of sharing a lock, which would block an event loop.

Threads are identified by their native IDs. Under gevent, all greenlets therefore count as the
forking thread and are not waited for. A running function continues in the child, where it releases
its locks. The poller's event loop ends, along with its coroutines, so no further run starts.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from threading import get_native_id
from typing import Final

from heliograph._util.forks.locks import pause_before_other_hooks, pause_during_fork

with suppress(RuntimeError):  # the main thread has exited, so thread pools are unavailable
    import concurrent.futures.thread  # noqa: F401 - `to_thread` would add its fork hook mid-run

_POLL_INTERVAL_S: Final = 0.002

_log: Final = logging.getLogger("heliograph")


@dataclass(slots=True, eq=False)
class GuardedRun:
    """One run of a measurement, which forks wait for until it ends.

    Attributes:
        name: The measurement's name.
        thread_id: The thread that calls the function, once that is known.
        is_overdue: Whether a fork has given up waiting, so that later forks don't wait again.
    """

    name: str
    thread_id: int | None = None
    is_overdue: bool = False

    def enter(self) -> None:
        """Note that the current thread and context belong to this run."""
        self.thread_id = get_native_id()
        _current_run.set(self)

    def end(self) -> None:
        """Stop holding up forks. Later calls have no effect."""
        _runs.discard(self)


_runs: Final[set[GuardedRun]] = set()
# The threads that are forking, each with the run on whose behalf it does so, as in `to_thread`.
_forks: Final[dict[int, GuardedRun | None]] = {}
_current_run: Final[ContextVar[GuardedRun | None]] = ContextVar("heliograph_run", default=None)
_module_count = 0


async def begin_run(name: str, *, is_async: bool) -> GuardedRun:
    """Wait until no fork is in progress, and register a run of a measurement."""
    _precede_new_hooks()
    run = GuardedRun(name, get_native_id() if is_async else None)
    while True:
        _runs.add(run)
        if not _forks:
            return run
        run.end()
        await asyncio.sleep(_POLL_INTERVAL_S)


def _precede_new_hooks() -> None:
    """Make a fork wait before it runs the hooks of the modules that have been imported so far.

    Those of `logging`, Loguru and thread pools acquire locks that a run may need in order to
    finish. Hooks can't be removed, so ours is only registered again after an import.
    """
    global _module_count  # noqa: PLW0603 - fork hooks are process-wide
    if len(sys.modules) > _module_count:
        _module_count = len(sys.modules)
        pause_before_other_hooks()


def _pause(timeout: float) -> None:
    """Hold back new runs, and wait up to `timeout` seconds for the current ones."""
    thread_id = get_native_id()
    _forks[thread_id] = _current_run.get()
    deadline = time.monotonic() + timeout
    while (runs := _find_awaited_runs(thread_id)) and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL_S)
    for run in runs:
        run.is_overdue = True
        _log.warning(
            "measurement %r is still running after a fork waited %g s for it, so the child can "
            "never acquire a lock that it holds; make it faster, or start the poller after forking",
            run.name,
            timeout,
        )


def _find_awaited_runs(thread_id: int) -> list[GuardedRun]:
    """Return the runs that a forking thread still has to wait for."""
    runs = [run for run in _runs.copy() if not run.is_overdue]
    forks = _forks.copy()
    if not any(run.thread_id == thread_id or run is forks.get(thread_id) for run in runs):
        return runs
    # This fork holds up a run itself. Waiting for that run, or for one that another fork holds up,
    # would be a deadlock.
    return [run for run in runs if run.thread_id not in forks and run not in forks.values()]


def _resume() -> None:
    _forks.pop(get_native_id(), None)


def _restart() -> None:
    _runs.clear()
    _forks.clear()


pause_during_fork(_pause, _resume, _restart)
