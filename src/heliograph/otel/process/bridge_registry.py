# SPDX-License-Identifier: Apache-2.0
"""The registry of running bridges, which shuts them all down gracefully at process exit."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

from heliograph._util.forks.locks import hold_during_fork
from heliograph.otel.process.exits import install_exit_hooks
from heliograph.otel.process.shutdown import ShutdownPhase


class ShutdownTarget(Protocol):
    """A component, usually a bridge, that has to shut down before the process exits."""

    exit_timeout: float

    @property
    def ends_by(self) -> float:
        """The monotonic deadline of the shutdown in progress, or 0 if it has not started."""
        ...

    @property
    def uses_others(self) -> bool:
        """Whether it depends on objects with their own `atexit` handlers, such as providers."""
        ...

    def begin_ending(self, deadline: float, *, flush_given: bool) -> Callable[[], object]:
        """Start shutting down, and return a function that waits for that until `deadline`.

        If `flush_given` is true, nothing else will flush the application's own providers.
        """
        ...

    def flush(self, timeout: float) -> object:
        """Export pending data within `timeout` seconds."""
        ...


# Interval between flushes in a process that is about to be killed.
_FLUSH_INTERVAL_S: Final = 1.0
_flush_thread_started: Final = threading.Event()
_registered: Final[dict[int, ShutdownTarget]] = {}


def register_for_shutdown(target: ShutdownTarget) -> None:
    """Register a component to be shut down at process exit."""
    _registered[id(target)] = target
    install_exit_hooks(_shut_down_all, _deadline)


def unregister_for_shutdown(target: ShutdownTarget) -> None:
    """Unregister a component that has already shut down."""
    _registered.pop(id(target), None)


def running_bridges() -> list[ShutdownTarget]:
    """Return the running bridges and other registered components, oldest first."""
    return list(_registered.values())


def _shut_down_all(when: ShutdownPhase) -> None:
    if when == "killed soon":
        if not _flush_thread_started.is_set():
            _flush_thread_started.set()
            threading.Thread(
                target=_flush_until_killed, name="heliograph-otel-end", daemon=True
            ).start()
        return
    # Shut down concurrently, so that several bridges take no longer than one. Providers flush in
    # their own `atexit` handlers, so the bridges that use them have to shut down first.
    started_at = time.monotonic()
    waits = [
        target.begin_ending(started_at + target.exit_timeout, flush_given=when == "now")
        for target in running_bridges()
        if when != "first" or target.uses_others
    ]
    for wait in waits:
        wait()


def _deadline() -> Callable[[], float]:
    started_at = time.monotonic()
    targets = running_bridges()
    latest = max((target.exit_timeout for target in targets), default=0.0) + started_at
    return lambda: max([latest, *(target.ends_by for target in targets)])


def _flush_until_killed() -> None:
    while running_bridges():
        time.sleep(_FLUSH_INTERVAL_S)  # sleep first, because most processes exit within this time
        for target in running_bridges():
            target.flush(_FLUSH_INTERVAL_S)


lifecycle_lock: Final = threading.RLock()
"""Held while a bridge starts or stops. It is reentrant because a signal may trigger shutdown."""
hold_during_fork("bridges", lambda: (lifecycle_lock,))
