# SPDX-License-Identifier: Apache-2.0
"""Graceful shutdown: runs the final flush at process exit, and waits for it until a deadline.

The flush runs in a dedicated thread. The process therefore meets its deadline even if the flush
blocks, for example on a gauge callback that hangs or on a lock that is never released.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import Final, Literal, TypeAlias

_log: Final = logging.getLogger("heliograph.otel")

ShutdownPhase: TypeAlias = Literal["now", "first", "last", "killed soon"]
"""The shutdown phase: the process exits immediately (`now`), the other `atexit` handlers are about
to run (`first`) or have run (`last`), or the process continues until it is killed."""

# Extra time beyond the deadline, for the cleanup that follows the final export.
_CLEANUP_GRACE_S: Final = 0.5

ends: Final[list[tuple[Callable[[ShutdownPhase], object], Callable[[], bool]]]] = []
"""Pairs of a shutdown function and a check that the current thread holds none of its locks."""
deadlines: Final[list[Callable[[], Callable[[], float]]]] = []
"""Called when shutdown starts. Each returns a function that returns the monotonic deadline."""
waited_for: Final[list[None]] = []
"""An atomic counter, with one item for each `shut_down_and_wait` call in progress."""
in_callbacks: Final[list[None]] = []
"""An atomic counter, with one item for each thread that is inside `running_gauge_callbacks`."""


@contextmanager
def running_gauge_callbacks() -> Generator[None]:
    """Mark a block that may call gauge callbacks, which could be waiting for the main thread."""
    in_callbacks.append(None)
    try:
        yield
    finally:
        del in_callbacks[-1:]  # the list is empty in a child that was forked inside the block


class Shutdown:
    """A shutdown in progress. Creating an instance starts it."""

    def __init__(self, when: ShutdownPhase) -> None:
        self.when: ShutdownPhase = when
        self.done: threading.Event = threading.Event()
        self._deadlines = [deadline() for deadline in deadlines]
        # Python can't start threads at interpreter shutdown, so this one was started in advance.
        if _shutdown_thread and _shutdown_thread[0][0].is_alive():
            _shutdown_thread[0][1].put(self)
        else:
            self.run()

    def run(self) -> None:
        """Run the shutdown functions in the current thread."""
        try:
            for end, _ in ends:
                end(self.when)
        except Exception:  # noqa: BLE001 - there is no caller to report it to
            _log.exception("The final export at process exit failed")
        finally:
            self.done.set()

    def wait(self, timeout: float = float("inf")) -> bool:
        """Wait up to `timeout` seconds. Return whether shutdown finished or timed out."""
        stop = time.monotonic() + timeout
        while not self.done.is_set():
            now, until = (
                time.monotonic(),
                max(until() for until in self._deadlines) + _CLEANUP_GRACE_S,
            )
            if now >= until:
                return True
            if now >= stop:
                return False
            self.done.wait(min(until, stop) - now)
        return True


_shutdown_thread: Final[list[tuple[threading.Thread, SimpleQueue[Shutdown | None]]]] = []
"""The shutdown thread and the queue that wakes it."""


def start_thread() -> None:
    """Start the shutdown thread. It keeps running after the bridges have been shut down."""
    requests: SimpleQueue[Shutdown | None] = SimpleQueue()
    thread = threading.Thread(target=_run, args=(requests,), name="heliograph-end", daemon=True)
    with suppress(RuntimeError):  # without a thread, shutdown runs in the calling thread
        thread.start()
        _shutdown_thread[:] = [(thread, requests)]


def _run(requests: SimpleQueue[Shutdown | None]) -> None:
    while (end := requests.get()) is not None:
        end.run()


def shut_down_and_wait(when: ShutdownPhase = "now") -> None:
    """Run the shutdown, and block until it finishes or its deadline expires."""
    waited_for.append(None)
    try:
        end, is_over = Shutdown(when), False
        while not is_over:
            # The application's signal handler may call `sys.exit`, but we are exiting anyway.
            with suppress(SystemExit):
                is_over = end.wait()
    finally:
        del waited_for[-1:]  # the list is empty in a child that was forked during the wait


def stop_thread() -> None:
    """Stop the thread that `start_thread` started."""
    for _, requests in _shutdown_thread:
        requests.put(None)
