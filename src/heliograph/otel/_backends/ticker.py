# SPDX-License-Identifier: Apache-2.0
"""A background thread for a periodic task."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextvars import Context
from typing import Final

from heliograph._util.forks.threads import BackgroundThread

_log: Final = logging.getLogger("heliograph.otel")
_JOIN_TIMEOUT_S: Final = 0.05


class Ticker:
    """Runs a task every `period` seconds in a daemon thread.

    Exceptions from the task are logged, except for repeats of the previous one.
    """

    def __init__(self, period: float, task: Callable[[], None]) -> None:
        self._period = period
        self._task = task
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the thread. The task first runs after one period."""
        self._stopped = threading.Event()
        self._thread = BackgroundThread(
            target=self._run, name="heliograph-otel-ticker", daemon=True
        )
        # On free-threaded builds, the thread would inherit the caller's context and current span.
        Context().run(self._thread.start)

    def stop(self) -> None:
        self._stopped.set()
        thread = self._thread
        if thread is not None and thread.is_alive() and thread is not threading.current_thread():
            thread.join(_JOIN_TIMEOUT_S)

    def _run(self) -> None:
        reported = ""
        while not self._stopped.wait(self._period):
            try:
                self._task()
            except Exception as failure:  # noqa: BLE001 - leader election depends on this thread
                if repr(failure) != reported:
                    reported = repr(failure)
                    _log.exception("A periodic task of the bridge failed and will be retried")
