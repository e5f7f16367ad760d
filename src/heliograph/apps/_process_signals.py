# SPDX-License-Identifier: Apache-2.0
"""Signal handling for long-running commands: graceful shutdown and reload on SIGHUP.

An event loop only handles signals while it runs. Before and after that, a SIGHUP would kill the
process even though it only requests a configuration reload.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
lazy import asyncio

if sys.platform == "win32":
    HANG_UP: Final = signal.SIGBREAK  # Ctrl-Break
else:
    HANG_UP: Final = signal.SIGHUP

SIGNAL_POLL_INTERVAL_S: Final = 0.25
"""The maximum time for which a command's main thread should block.

Python only runs signal handlers in the main thread. That thread isn't woken by a signal that
arrives just before it blocks, or that another thread receives, as when a suspended job is killed.
"""


class Signals:
    """Queues SIGHUPs that arrive before the event loop starts, and ignores signals after it."""

    def __init__(self) -> None:
        self._pending: list[int] = []
        self._callback: Callable[[int], object] | None = None
        self._previous_handlers: dict[int, Any] = {}
        self._whole_process = False

    def hold(self) -> None:
        """Start queuing SIGHUPs. Only use this if the command is all that the process runs."""
        self._whole_process = True
        self._install(HANG_UP)

    def serve(self, callback: Callable[[int], object]) -> None:
        """Call `callback` for each queued or future `HANG_UP`, SIGINT and SIGTERM."""
        self._install(HANG_UP, signal.SIGINT, signal.SIGTERM)
        self._callback = callback
        pending, self._pending = self._pending, []
        for signum in pending:
            callback(signum)

    def end(self) -> None:
        """Ignore signals if the process is about to exit; otherwise restore their handlers."""
        for signum, before in self._previous_handlers.items():
            # Python resets its handlers at shutdown, after which a signal would kill the process.
            signal.signal(signum, signal.SIG_IGN if self._whole_process else before)
        self._previous_handlers = {}
        self._callback = None

    def _install(self, *signums: signal.Signals) -> None:
        for signum in signums:
            if signum not in self._previous_handlers:
                self._previous_handlers[signum] = signal.signal(signum, self._handle)

    def _handle(self, signum: int, _frame: object) -> None:
        if self._callback is None:
            self._pending.append(signum)
        else:
            self._callback(signum)


SIGNALS: Final = Signals()
"""The process-wide instance."""


@contextmanager
def stop_on_signals(end: Callable[[int], None]) -> Iterator[None]:
    """Call `end` on the first SIGINT or SIGTERM, and raise KeyboardInterrupt on the second.

    Raising immediately could interrupt the processing of a batch and lose the rest of it.
    """
    signaled = False

    def handle(signum: int, _frame: object) -> None:
        nonlocal signaled
        if signaled:
            raise KeyboardInterrupt
        signaled = True
        end(signum)

    # Shells start background jobs with SIGINT ignored, and it should stay that way.
    signums = [signal.SIGTERM]
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signums.append(signal.SIGINT)
    before = {signum: signal.signal(signum, handle) for signum in signums}
    try:
        yield
    finally:
        for signum, handler in before.items():
            signal.signal(signum, handler)


@contextmanager
def shutdown_event() -> Iterator[asyncio.Event]:
    """Yield an event that is set on SIGINT or SIGTERM. Requires a running event loop."""
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()

    def end(_signum: int, _frame: object) -> None:  # Windows has no `add_signal_handler`
        loop.call_soon_threadsafe(ended.set)

    async def poll_for_signals() -> None:
        while True:  # noqa: ASYNC110 - the event is only set if the loop wakes up
            await asyncio.sleep(SIGNAL_POLL_INTERVAL_S)

    before = {signum: signal.signal(signum, end) for signum in (signal.SIGINT, signal.SIGTERM)}
    poll_task = loop.create_task(poll_for_signals())
    try:
        yield ended
    finally:
        poll_task.cancel()
        for signum, handler in before.items():
            signal.signal(signum, handler)
