# SPDX-License-Identifier: Apache-2.0
"""Calls the function that ends a process's export, and waits for it until a deadline.

The function is called in a thread that waits for this. So the process keeps its deadline whatever
the function waits for: a gauge's callback that hangs, or a lock that some thread holds for ever.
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

When: TypeAlias = Literal["now", "first", "last", "killed soon"]
"""Whether a process ends now, or `atexit` is about to call the functions of others, or has; or
whether it goes on until something kills it."""

# Seconds beyond the deadline for what follows the last export.
_GRACE: Final = 0.5

ends: Final[list[tuple[Callable[[When], object], Callable[[], bool]]]] = []
"""The function that ends the export, and one that says whether this thread holds no lock of it."""
deadlines: Final[list[Callable[[], Callable[[], float]]]] = []
"""Called when the end begins; the result gives the deadline, in seconds of the monotonic clock."""
waited_for: Final[list[None]] = []
"""Has an item for each call of `end_and_wait` that has not returned."""
in_callbacks: Final[list[None]] = []
"""Has an item for each thread within `calling_back`."""


@contextmanager
def calling_back() -> Generator[None]:
    """Say that the export may call the program's gauges, which may wait for the main thread."""
    in_callbacks.append(None)
    try:
        yield
    finally:
        del in_callbacks[-1:]  # it is empty in a child that was forked meanwhile


class End:
    """The end that is under way."""

    def __init__(self, when: When) -> None:
        self.when: When = when
        self.done: threading.Event = threading.Event()
        self._until = [deadline() for deadline in deadlines]
        # At its end, Python starts no thread any more. So one waits for this from the beginning.
        if _waiting and _waiting[0][0].is_alive():
            _waiting[0][1].put(self)
        else:
            self.run()

    def run(self) -> None:
        """Call the function in the present thread."""
        try:
            for end, _ in ends:
                end(self.when)
        except Exception:  # noqa: BLE001 - nothing else would say so
            _log.exception("The last data of the process could not be exported")
        finally:
            self.done.set()

    def wait(self, most: float = float("inf")) -> bool:
        """Wait so many seconds at most; return whether it is done, or has had its time."""
        stop = time.monotonic() + most
        while not self.done.is_set():
            now, until = time.monotonic(), max(until() for until in self._until) + _GRACE
            if now >= until:
                return True
            if now >= stop:
                return False
            self.done.wait(min(until, stop) - now)
        return True


_waiting: Final[list[tuple[threading.Thread, SimpleQueue[End | None]]]] = []
"""The thread that waits for the end, and what tells it."""


def start_thread() -> None:
    """Start the thread that waits for the end. It stays when the bridges have been shut down."""
    begun: SimpleQueue[End | None] = SimpleQueue()
    thread = threading.Thread(target=_run, args=(begun,), name="heliograph-end", daemon=True)
    with suppress(RuntimeError):  # there is no thread to be had; see `End`
        thread.start()
        _waiting[:] = [(thread, begun)]


def _run(begun: SimpleQueue[End | None]) -> None:
    while (end := begun.get()) is not None:
        end.run()


def end_and_wait(when: When = "now") -> None:
    """Call the function; return when it has returned, or has had its time."""
    waited_for.append(None)
    try:
        end, is_over = End(when), False
        while not is_over:
            # The program's handler of a signal may call `sys.exit`, and the process ends anyway.
            with suppress(SystemExit):
                is_over = end.wait()
    finally:
        del waited_for[-1:]  # it is empty in a child that was forked meanwhile


def stop_thread() -> None:
    """Let the thread end that `start_thread` has started."""
    for _, begun in _waiting:
        begun.put(None)
