# SPDX-License-Identifier: Apache-2.0
"""The owner of the process-wide state: the running bridges, the global providers and the hooks."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any, Final, Protocol

from heliograph._util.forks.locks import hold_during_fork
from heliograph._util.forks.threads import BackgroundThread
from heliograph.otel._process.exits import ExitHooks
from heliograph.otel._process.hooks import Hooks, process_hooks
from heliograph.otel._process.shutdown import ShutdownPhase
from heliograph.otel._process.signals import is_terminating

# Interval between flushes in a process that is about to be killed.
_FLUSH_INTERVAL_S: Final = 1.0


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

        If `flush_given` is true, nothing else will flush the application's providers or processors.
        """
        ...

    def flush(self, timeout: float) -> object:
        """Export pending data within `timeout` seconds."""
        ...


class BridgeRegistry:
    """Tracks the running bridges, keeps the hooks installed for them, and shuts them down at exit.

    Attributes:
        setup_lock: Held from resolving a call's settings until its bridge runs. Otherwise,
            concurrent calls would each create a bridge, and events would be duplicated.
        hooks: The disabled hooks and the installed patches.
        providers: The `GlobalProviders`, once a bridge has enabled auto-instrumentation.
        has_distro: Whether `opentelemetry-instrument` has loaded heliograph's distro.
    """

    def __init__(self, hooks: Hooks) -> None:
        self.setup_lock: threading.RLock = threading.RLock()
        self.hooks = hooks
        self.providers: Any = None
        self.has_distro: bool = False
        self._targets: dict[int, ShutdownTarget] = {}
        self._exit_hooks = ExitHooks(self.shut_down_all, self._deadline)
        self._flushes_periodically = False

    def running(self) -> list[ShutdownTarget]:
        """Return the running bridges and other registered components, oldest first."""
        return list(self._targets.values())

    def add(self, target: ShutdownTarget) -> None:
        """Register a component to be shut down at process exit."""
        self._targets[id(target)] = target
        self.install_hooks()

    def install_hooks(self) -> None:
        """Install the exit hooks that are enabled and missing."""
        self._exit_hooks.install()

    def remove(self, target: ShutdownTarget) -> None:
        """Unregister a component that is shutting down."""
        self._targets.pop(id(target), None)

    def restore_hooks_if_idle(self) -> None:
        """Restore the hooks, unless a component is running or starting, or a signal needs them."""
        if not self.setup_lock.acquire(blocking=False):
            return
        try:
            if not self._targets and not is_terminating():
                self._exit_hooks.uninstall()
                self.hooks.restore()
        finally:
            self.setup_lock.release()

    def shut_down_all(self, when: ShutdownPhase) -> None:
        """Run one phase of the shutdown at process exit."""
        if when == "killed soon":
            if not self._flushes_periodically:
                self._flushes_periodically = True
                BackgroundThread(
                    target=self._flush_until_killed, name="heliograph-otel-end", daemon=True
                ).start()
            return
        deadline = self._deadline()
        targets = self.running()
        self._shut_down(targets, when)
        # A replacement in progress still has to start its bridge, or to export the old one's data.
        remaining = max(0.0, deadline() - time.monotonic())
        if when != "first" and self.setup_lock.acquire(timeout=remaining):
            self.setup_lock.release()
            self._shut_down([target for target in self.running() if target not in targets], when)

    def _shut_down(self, targets: list[ShutdownTarget], when: ShutdownPhase) -> None:
        # Shut down concurrently, so that several bridges take no longer than one. Providers flush
        # in their own `atexit` handlers, so the bridges that use them have to shut down first.
        started_at = time.monotonic()
        waits = [
            target.begin_ending(started_at + target.exit_timeout, flush_given=when == "now")
            for target in reversed(targets)  # or the next would take over the providers
            if when != "first" or target.uses_others
        ]
        for wait in reversed(waits):
            wait()

    def _deadline(self) -> Callable[[], float]:
        started_at = time.monotonic()
        targets = self.running()
        latest = max((target.exit_timeout for target in targets), default=0.0) + started_at
        return lambda: max([latest, *(target.ends_by for target in targets)])

    def _flush_until_killed(self) -> None:
        while self._targets:
            time.sleep(_FLUSH_INTERVAL_S)  # first, because most processes exit within this time
            for target in self.running():
                target.flush(_FLUSH_INTERVAL_S)


registry: Final = BridgeRegistry(process_hooks)
running_bridges: Final = registry.running
hold_during_fork("setup", lambda: (registry.setup_lock,))

lifecycle_lock: Final = threading.RLock()
"""Held while a bridge starts or stops. It is reentrant because a signal may trigger shutdown."""
hold_during_fork("bridges", lambda: (lifecycle_lock,))
