# SPDX-License-Identifier: Apache-2.0
"""Graceful shutdown: runs the final flush at process exit, and waits for it until a deadline.

The flush runs in a dedicated thread. The process therefore meets its deadline even if the flush
blocks, for example on a gauge callback that hangs or on a lock that is never released.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Final, Literal

from heliograph._util.forks.threads import BackgroundThread
from heliograph._util.loss_logger import LossLogger
from heliograph.otel._process.gevent_support import create_inbox

_loss_log: Final = LossLogger("heliograph.otel")

type ShutdownPhase = Literal["now", "first", "last", "killed soon"]
"""The shutdown phase: the process exits immediately (`now`), the other `atexit` handlers are about
to run (`first`) or have run (`last`), or the process continues until it is killed."""

# Extra time beyond the deadline, for the cleanup that follows the final export.
_CLEANUP_GRACE_S: Final = 0.5

shutdown_functions: Final[list[Callable[[ShutdownPhase], object]]] = []
deadline_factories: Final[list[Callable[[], Callable[[], float]]]] = []
"""Called when shutdown starts. Each returns a function that returns the monotonic deadline."""


class Shutdown:
    """A shutdown in progress. Creating an instance starts it."""

    def __init__(self, when: ShutdownPhase) -> None:
        self.when: ShutdownPhase = when
        self.done: threading.Event = threading.Event()
        self._deadlines: list[Callable[[], float]] = [create() for create in deadline_factories]
        # Shutdowns run one after another, so this one also has to wait for an unfinished one.
        previous = _state.latest
        if previous is not None and not previous.done.is_set():
            self._deadlines += previous._deadlines
        _state.latest = self
        # Python can't start threads at interpreter shutdown, so this one was started in advance.
        if _state.thread is not None and _state.thread.is_alive():
            _state.requests.put(self)
        else:
            self.run()

    def run(self) -> None:
        """Run the shutdown functions in the current thread."""
        try:
            for shut_down in shutdown_functions:
                shut_down(self.when)
        except Exception:  # noqa: BLE001 - there is no caller to report it to
            _loss_log.exception("The final export at process exit failed")
        finally:
            self.done.set()

    def wait(self) -> None:
        """Block until the shutdown finishes or its deadline expires."""
        while (remaining := self._remaining()) > 0:
            # The application's signal handler may call `sys.exit`, but we are exiting anyway.
            with suppress(SystemExit):
                if self.done.wait(remaining):
                    return

    def _remaining(self) -> float:
        return max(deadline() for deadline in self._deadlines) + _CLEANUP_GRACE_S - time.monotonic()


class _ShutdownState:
    """The shutdown thread, the queue that wakes it, and the most recent shutdown."""

    def __init__(self) -> None:
        self.thread: threading.Thread | None = None
        self.requests: SimpleQueue[Shutdown | None] = SimpleQueue()
        self.latest: Shutdown | None = None


_state: Final = _ShutdownState()


def start_thread() -> None:
    """Start the shutdown thread."""
    _state.latest = None  # in a forked child, the parent's shutdown never finishes
    requests: SimpleQueue[Shutdown | None] = create_inbox()
    thread = BackgroundThread(target=_run, args=(requests,), name="heliograph-end", daemon=True)
    with suppress(RuntimeError):  # without a thread, shutdown runs in the calling thread
        thread.start()
        _state.requests = requests
        _state.thread = thread


def _run(requests: SimpleQueue[Shutdown | None]) -> None:
    while (shutdown := requests.get()) is not None:
        shutdown.run()


def shut_down_and_wait(when: ShutdownPhase = "now") -> None:
    """Run the shutdown, and block until it finishes or its deadline expires."""
    Shutdown(when).wait()


def is_shutting_down() -> bool:
    """Return whether a shutdown at process exit is in progress."""
    return _state.latest is not None and not _state.latest.done.is_set()


def stop_thread() -> None:
    """Stop the thread that `start_thread` started."""
    _state.thread = None
    _state.requests.put(None)
