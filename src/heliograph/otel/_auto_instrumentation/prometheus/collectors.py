# SPDX-License-Identifier: Apache-2.0
"""Find the collectors of prometheus_client's global registry, and run them with a time limit."""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections import deque
from collections.abc import Iterable
from functools import lru_cache
from traceback import format_exception_only
from typing import Any, Final

from heliograph._util.class_names import qualified_name
from heliograph.otel._process.gevent_support import is_patched_late
from heliograph.otel._process.hooks import guarded

_log: Final = logging.getLogger("heliograph.otel")
_EXCLUDED_MODULE_PREFIXES: Final = ("heliograph.", "opentelemetry.")
_COLLECT_TIMEOUT_S: Final = 6.0
"""How long a read waits for a collector. Prometheus's default scrape timeout is 10 seconds."""
_HUNG_AFTER_S: Final = 300.0
"""How long a slow collector may run before its previous result is no longer reported."""


def registry() -> Any:
    """Return prometheus_client's global registry, or None if the library is not imported."""
    return getattr(sys.modules.get("prometheus_client"), "REGISTRY", None)


def collectors() -> list[Any]:
    """Return the collectors of the global registry, including those of nested registries."""
    global_registry = registry()
    if global_registry is None:
        return []
    selected = []
    with guarded("Exporting prometheus_client's metrics"):
        # Skip collectors that expose our own or OpenTelemetry's metrics, which would create a loop.
        selected = [
            collector
            for collector in _collectors_in(global_registry)
            if not type(collector).__module__.startswith(_EXCLUDED_MODULE_PREFIXES)
        ]
    return selected  # noqa: RET504 - the block's exceptions are suppressed


def _collectors_in(parent: Any) -> Iterable[Any]:
    for collector in list(parent._collector_to_names):
        yield from _collectors_in(collector) if is_registry(collector) else (collector,)


def is_registry(collector: object) -> bool:
    """Return whether a collector is itself a registry."""
    return hasattr(collector, "_collector_to_names")


class CollectorReader:
    """Runs collectors in a separate thread, so that one that hangs or raises affects no others.

    After a collector has timed out, reads no longer wait for it. They return its latest result and
    refresh that in the background, until the collector is fast again.
    """

    def __init__(self) -> None:
        self._slow: dict[int, _SlowCollector] = {}

    def families(self, selected: Iterable[Any]) -> list[Any]:
        """Collect and return the metric families of the given collectors."""
        families: list[Any] = []
        pending: deque[Any] = deque()
        still_slow = {}
        for collector in selected:
            slow = self._slow.get(id(collector))
            if slow is None or slow.has_recovered:
                pending.append(collector)
            else:
                still_slow[id(collector)] = slow
                families += slow.latest_families()
        self._slow = still_slow
        while pending:
            thread = _CollectorThread(pending)
            families += thread.read()
            if thread.timed_out:
                self._slow[id(thread.collector)] = _SlowCollector(thread)
        return families


class _SlowCollector:
    """The latest result of a collector that has timed out, and the thread that refreshes it."""

    def __init__(self, thread: _CollectorThread) -> None:
        self._thread: _CollectorThread = thread
        self._families: list[Any] = []
        self._lock: threading.Lock = threading.Lock()  # scrapes and exports read concurrently

    @property
    def has_recovered(self) -> bool:
        """Whether the latest run has finished within the time limit."""
        duration_s = self._thread.duration_s
        return duration_s is not None and duration_s < _COLLECT_TIMEOUT_S

    def latest_families(self) -> list[Any]:
        """Return the latest result, and start the next run if none is in progress."""
        with self._lock:
            thread = self._thread
            if not thread.is_alive():
                self._families = thread.families
                next_thread = _CollectorThread(deque([thread.collector]))
                if next_thread.try_start():
                    self._thread = next_thread
            elif time.monotonic() - thread.started_at > _HUNG_AFTER_S:
                self._families = []
            return self._families


class _CollectorThread(threading.Thread):
    """Runs collectors one after another, until one of them times out."""

    def __init__(self, pending: deque[Any]) -> None:
        super().__init__(name="heliograph-prometheus-reader", daemon=True)
        self.families: list[Any] = []
        self.collector: Any = None
        self.started_at: float = time.monotonic()
        """When the current collector started."""
        self.duration_s: float | None = None
        """How long the last collector took, once the thread has finished."""
        self.timed_out: bool = False
        self._pending: deque[Any] = pending
        self._progress_lock: threading.Lock = threading.Lock()

    def try_start(self) -> bool:
        """Start the thread, and return whether that is possible."""
        try:
            self.start()
        except RuntimeError:  # threads can't be started during interpreter shutdown
            return False
        return True

    def read(self) -> list[Any]:
        """Return the families of the collectors that finish before one times out."""
        # Waiting for a greenlet among native threads and locks stalls scrapes and exports.
        if is_patched_late() or not self.try_start():
            self.run()
        while self.is_alive():
            with self._progress_lock:
                remaining_s = self.started_at + _COLLECT_TIMEOUT_S - time.monotonic()
                if remaining_s <= 0 and self.collector is not None:
                    self.timed_out = True
                    finished = self.families
                    self.families = []
                    break
            self.join(remaining_s)
        else:
            return self.families
        report(
            qualified_name(type(self.collector)),
            f"timed out after {_COLLECT_TIMEOUT_S:g} s; its results will be reported late",
        )
        return finished

    def run(self) -> None:
        collected: list[Any] = []
        while self._advance(collected):
            try:
                collected = list(self.collector.collect())
            except Exception as failure:  # noqa: BLE001 - collectors are application code
                collected = []
                report(qualified_name(type(self.collector)), failure)

    def _advance(self, collected: list[Any]) -> bool:
        """Store a collector's result, and return whether there is another collector to run."""
        with self._progress_lock:
            self.families += collected
            if self.timed_out or not self._pending:
                self.duration_s = time.monotonic() - self.started_at
                return False
            self.collector = self._pending.popleft()
            self.started_at = time.monotonic()
            return True


def report(name: str, problem: str | Exception) -> None:
    """Log why a prometheus_client metric or collector is skipped."""
    if isinstance(problem, Exception):
        # `repr` would raise for an exception that holds an object whose `repr` raises.
        problem = "".join(format_exception_only(problem)).strip()
    _report_once(name, problem)


@lru_cache(maxsize=1024)  # log once instead of on every scrape
def _report_once(name: str, problem: str) -> None:
    _log.warning("Skipping prometheus_client's %s: %s", name, problem)
