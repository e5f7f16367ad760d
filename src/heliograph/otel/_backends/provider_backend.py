# SPDX-License-Identifier: Apache-2.0
"""The backend of `instrument`, which exports through the application's own providers."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self
from weakref import WeakValueDictionary

from opentelemetry.sdk.resources import SERVICE_NAME

from heliograph.otel._backends.backend import Backend
from heliograph.otel._bridge_parts import BridgeParts
from heliograph.otel._conversion.metrics import MeterBridge
from heliograph.otel._delivery.health_reports import FlushResult, Status, worst_status
from heliograph.otel._process.deadline import Deadline
from heliograph.otel._process.forks import register_after_fork
from heliograph.otel._settings.configuration import Signal
from heliograph.otel._settings.resolution import ProviderSetup
from heliograph.otel._settings.variable_parsing import global_provider

# Threads and providers reject an infinite timeout.
_MAX_FLUSH_TIMEOUT_S: Final = 86_400.0
# With one flush per target at a time, a target that hangs can't accumulate threads.
_flush_locks: Final[WeakValueDictionary[int, threading.Lock]] = WeakValueDictionary()
register_after_fork(_flush_locks.clear)


class ProviderBackend(Backend):
    """Feeds and flushes providers, but never shuts them down. A disabled bridge has none."""

    uses_providers = True
    _global_signals: Collection[Signal] = ()

    @classmethod
    def from_setup(cls, setup: ProviderSetup) -> Self:
        """Create a backend and the components that feed its providers."""
        options, identity, providers = setup
        parts = BridgeParts.from_options(identity.catalog, options)
        limits = options.attribute_limits
        if "logs" in providers:
            create_logs = parts.log_bridge_factory()
            parts.logs = create_logs(logger_provider=providers["logs"], attribute_limits=limits)
        if "traces" in providers:
            create_spans = parts.span_bridge_factory(options)
            parts.spans = create_spans(tracer_provider=providers["traces"], attribute_limits=limits)
        if "metrics" in providers:
            parts.metrics = MeterBridge(parts.catalog, providers["metrics"], parts.telemetry)
        parts.define_metrics(options.metrics)
        backend = cls(parts)
        backend.providers = providers
        backend._global_signals = [
            signal for signal, target in identity.destinations.items() if target is None
        ]
        return backend

    @property
    def service_name(self) -> str:
        resource = getattr(self.providers.get("traces"), "resource", None)
        return str(getattr(resource, "attributes", {}).get(SERVICE_NAME, ""))

    def flush(self, timeout: float) -> FlushResult:
        return self._flush(timeout) if self._is_running else FlushResult("ok")

    def begin_shutdown(self, deadline: Deadline, *, flush_given: bool) -> Callable[[], FlushResult]:
        if not flush_given:
            return lambda: FlushResult("ok")  # the provider's own shutdown reads the final values
        return partial(self._finish_shutdown, deadline)

    def _finish_shutdown(self, deadline: Deadline) -> FlushResult:
        try:
            return self._flush(max(0.0, deadline.at - time.monotonic()))
        finally:
            # Detach after the flush, because detaching removes the gauges from the provider.
            if self.parts.metrics is not None:
                self.parts.metrics.detach()

    def _flush(self, timeout: float) -> FlushResult:
        """Flush the providers, including global ones that the application set after the start."""
        providers = dict(self.providers)
        for signal in self._global_signals:
            if not hasattr(providers[signal], "force_flush"):  # the API's proxy
                providers[signal] = global_provider(signal)
        return begin_flush(providers.items(), Deadline(time.monotonic() + timeout))()


def begin_flush(
    targets: Iterable[tuple[Signal, Any]], deadline: Deadline
) -> Callable[[], FlushResult]:
    """Flush each provider or processor in a thread, and return a function that waits for them."""
    outcomes: dict[int, Status] = {}
    errors: dict[Signal, str] = {}

    def remaining() -> float:
        return min(max(0.0, deadline.at - time.monotonic()), _MAX_FLUSH_TIMEOUT_S)

    def flush(index: int, signal: Signal, target: Any) -> None:
        lock = _flush_locks.setdefault(id(target), threading.Lock())
        if not lock.acquire(timeout=remaining()):
            return
        error = None
        try:
            if target.force_flush(int(remaining() * 1000)) is False:
                error = f"{type(target).__qualname__} did not flush everything"
        except Exception as failure:  # noqa: BLE001 - the application's code may raise anything
            error = repr(failure)
        finally:
            lock.release()
        if error is not None:
            errors[signal] = error
        outcomes[index] = "ok" if error is None else "failed"

    threads: list[threading.Thread] = []
    for signal, target in targets:
        if hasattr(target, "force_flush"):
            thread = threading.Thread(
                target=flush, args=(len(threads), signal, target), daemon=True
            )
            threads.append(thread)
            with suppress(RuntimeError):
                thread.start()

    def wait() -> FlushResult:
        for thread in threads:
            if thread.ident is None:  # threads can't start in an exit handler, so flush inline
                thread.run()
            else:
                thread.join(remaining())
        ended = [outcomes.get(index, "timed out") for index in range(len(threads))]
        return FlushResult(worst_status(ended), errors=dict(errors))

    return wait
