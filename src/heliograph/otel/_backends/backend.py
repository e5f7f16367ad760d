# SPDX-License-Identifier: Apache-2.0
"""The interface between a bridge and whatever exports its data.

A bridge calls `start`, `stop` and `begin_shutdown` in that order, each at most once.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any, ClassVar, Final

from heliograph.otel._backends.bridge_monitor import BridgeMonitor
from heliograph.otel._backends.ticker import Ticker
from heliograph.otel._bridge_parts import BridgeParts
from heliograph.otel._delivery.health_reports import FlushResult, Health
from heliograph.otel._process.deadline import Deadline
from heliograph.otel._process.forks import register_after_fork
from heliograph.otel._settings.configuration import Signal
lazy from heliograph.store import Store

# How often a bridge reports, and checks its open spans for expiry, if no metric collection does so.
_REPORT_INTERVAL_S: Final = 60.0


class Backend(ABC):
    """Exports what a bridge's components record. `Bridge` documents the members that it exposes."""

    uses_providers: ClassVar[bool]
    """Whether the application owns the export, which therefore outlives the bridge."""

    def __init__(self, parts: BridgeParts) -> None:
        self.parts: BridgeParts = parts
        self.providers: Mapping[Signal, Any] = {}
        self.store: Store | None = None
        self._monitor = BridgeMonitor(parts)
        self._ticker: Ticker | None = Ticker(_REPORT_INTERVAL_S, self.report)

    @property
    @abstractmethod
    def service_name(self) -> str:
        """The name for log lines, or an empty string if it is unknown."""

    @property
    def resource(self) -> Mapping[str, Any]:
        return {}

    @abstractmethod
    def flush(self, timeout: float) -> FlushResult:
        """Export all queued data, and return within `timeout` seconds."""

    @abstractmethod
    def begin_shutdown(self, deadline: Deadline, *, flush_given: bool) -> Callable[[], FlushResult]:
        """Start the final export, and return a function that waits for it.

        If `flush_given` is true, nothing else will flush the application's providers or processors.
        """

    def follow(self, count: Callable[[], int]) -> Callable[[], int]:
        return count

    def can_adopt_spans(self, previous: Backend) -> bool:
        """Return whether the spans that a replaced backend has started can still be exported."""
        return previous.uses_providers  # a span ends in the provider or queue in which it started

    def taking_over(self, previous: Backend) -> AbstractContextManager[None]:  # noqa: ARG002 - for subclasses
        """Inherit what a replaced backend can't deliver in its final export, which is the block."""
        return nullcontext()

    def finish_takeover(self, *, has_late_events: bool) -> None:  # noqa: B027 - optional hook
        """Note that the replaced backends have shut down, though events may still reach them."""

    def health(self) -> Health:
        self._run_maintenance()
        return Health(open_spans=self.parts.open_spans(), unusable=self.parts.unusable())

    def report(self) -> None:
        """Emit the self-monitoring events."""
        self._run_maintenance()
        self._monitor.report()

    def _run_maintenance(self) -> None:
        self.parts.run_maintenance()

    @property
    def _is_running(self) -> bool:
        return id(self) in _running

    def start(self) -> None:
        """Start the background threads, here and in every forked child."""
        _running[id(self)] = self
        self._start_threads(is_fork=False)

    def restart(self) -> None:
        """Continue in a forked child, which has no threads."""
        self._monitor.restart()
        self._start_threads(is_fork=True)

    def _start_threads(self, *, is_fork: bool) -> None:  # noqa: ARG002 - for subclasses
        if self._ticker is not None:
            self._ticker.start()

    def stop(self) -> None:
        """Stop the periodic task, because the bridge no longer records."""
        _running.pop(id(self), None)
        if self._ticker is not None:
            self._ticker.stop()


# Dictionary operations are atomic, so a forked child always sees a consistent state.
_running: Final[dict[int, Backend]] = {}


def _restart_all() -> None:
    for backend in list(_running.values()):
        backend.restart()


register_after_fork(_restart_all)
