# SPDX-License-Identifier: Apache-2.0
"""The `Bridge` that `configure` and `instrument` return: flush, graceful shutdown and health."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Self

from heliograph import Telemetry, default
from heliograph._argument_checks import SpanHandle, resolve_span
from heliograph._core.declared_catalogs import bridges, default_bridges
from heliograph._core.policy import declare_policy
from heliograph._util.launcher import launcher_providers
from heliograph._util.public_classes import set_module
from heliograph.catalog import Catalog
from heliograph.catalog._embedding.loaded_catalogs import offer_to_pickles
from heliograph.catalog._mapping.exported import sensitive_keys
from heliograph.catalog._model import Document
from heliograph.metrics import Aggregate
from heliograph.otel._auto_instrumentation.log_fields import correlate
from heliograph.otel._backends.backend import Backend
from heliograph.otel._backends.provider_backend import ProviderBackend
from heliograph.otel._bridge_parts import BridgeParts, global_providers
from heliograph.otel._catalog_handlers import CatalogHandlers
from heliograph.otel._catalogs.exported_catalogs import ExportedCatalogs
from heliograph.otel._catalogs.module_catalogs import CatalogExport, ModuleCatalogs
from heliograph.otel._delivery.health_reports import FlushResult, Health
from heliograph.otel._process.bridge_registry import lifecycle_lock, registry
from heliograph.otel._process.deadline import Deadline
from heliograph.otel._process.exits import EXIT_TIMEOUT
from heliograph.otel._process.forks import restart_after_fork
from heliograph.otel._process.grace_period import wait_until_unused
from heliograph.otel._process.spawn import stop_passing_settings
from heliograph.otel._propagation.propagator import install_propagator, release_propagator
from heliograph.otel._settings.catalogs import UndeclaredTracker
from heliograph.otel._settings.configuration import Signal
from heliograph.otel._settings.queueing import MAX_WAIT_S
from heliograph.otel._settings.repeated_setup import SetupIdentity
lazy from heliograph.store import Store

_log: Final = logging.getLogger("heliograph.otel")
# While the collector keeps accepting data, shutdown may take this multiple of `exit_timeout`. That
# delivers more data, and containers typically have a grace period of 10 seconds.
_MAX_EXIT_TIMEOUT_FACTOR: Final = 4


@set_module("heliograph.otel")
class Bridge:
    """A running OpenTelemetry bridge, as returned by `instrument` and `configure`.

    The bridge shuts down when its `with` block ends, or when the process exits.

    Attributes:
        disabled: Whether the bridge records nothing, because OTEL_SDK_DISABLED is true or no
            thread could be started.
        exit_timeout: How long the final export may delay process exit, in seconds.
    """

    def __init__(
        self,
        catalog: Catalog,
        telemetry: Telemetry,
        *,
        disabled: bool = False,
        exit_timeout: float = EXIT_TIMEOUT,
        identity: SetupIdentity | None = None,
        parts: BridgeParts | None = None,
        backend: Backend | None = None,
    ) -> None:
        self._catalogs = ExportedCatalogs(catalog)
        self.disabled = disabled
        self._telemetry = telemetry
        self._parts = parts or BridgeParts(catalog, telemetry)
        self._backend = backend or ProviderBackend(self._parts)
        self._handlers = CatalogHandlers(self._parts, self._catalogs)
        self.exit_timeout: float = min(exit_timeout, MAX_WAIT_S)
        self.number: int = self._parts.number  # its sequence number within the process
        self.identity = identity
        self.launched: bool = False  # whether `opentelemetry-instrument` started it
        self._propagates = False
        self._nesting_depth = 0
        self._on = False
        self._deadline: Deadline | None = None

    def __repr__(self) -> str:
        return f"<OpenTelemetry bridge {self.number}, {'on' if self._on else 'off'}>"

    # -- Application API --------------------------------------------------------------------------

    def flush(self, timeout: float = 10.0) -> FlushResult:
        """Export all queued data now.

        This returns within the timeout even if the collector hangs, and immediately if it refuses
        connections. Data that could not be exported stays queued. The application's own providers,
        and the span and log processors that it has added to heliograph's, are flushed concurrently,
        each in a separate thread. Metric readers that it has added aren't flushed.

        Args:
            timeout: The maximum time to wait, in seconds.

        Returns:
            Whether everything was exported in time, and the item counts.

        Raises:
            ValueError: `timeout` is not a non-negative number.
        """
        check_timeout(timeout)
        restart_after_fork()
        return self._backend.flush(min(timeout, MAX_WAIT_S))

    def force_flush(self, timeout_millis: float = 30_000) -> bool:
        """Call `flush` as the SDK's providers are flushed, and return whether it succeeded."""
        return bool(self.flush(timeout_millis / 1000))

    def shutdown(self, timeout: float = 3.0) -> FlushResult:
        """Detach all handlers and export the queued data one last time.

        Data that could not be exported within the timeout is dropped and counted. The application's
        own providers and processors are flushed but not shut down. The last bridge also restores
        the hooks.

        Args:
            timeout: The maximum time to wait, in seconds.

        Raises:
            ValueError: `timeout` is not a non-negative number.
        """
        check_timeout(timeout)
        timeout = min(timeout, MAX_WAIT_S)
        result = self._begin_shutdown(Deadline(time.monotonic() + timeout), flush_given=True)()
        registry.restore_hooks_if_idle()
        return result

    def detach(self) -> None:
        """Shut down like `shutdown`, with the same time limit as at process exit."""
        self.begin_ending(time.monotonic() + self.exit_timeout, flush_given=True)()
        registry.restore_hooks_if_idle()

    def health(self) -> Health:
        """Return the counts of queued, exported and dropped items, and the most recent errors."""
        restart_after_fork()
        return self._backend.health()

    def follow(self, count: Callable[[], int]) -> Callable[[], int]:
        """Track how many of your events would survive if the process were killed now.

        Args:
            count: Returns the number of events that you have emitted. It must be thread-safe.

        Returns:
            A function that returns how many of those events have been exported, written to the disk
            buffer, or counted as dropped.
        """
        return self._backend.follow(count)

    def give_up(self, span: str | SpanHandle, context: Hashable, time: int | None = None) -> None:
        """End a span whose end event will never arrive, and mark it with `heliograph.orphan`.

        Args:
            span: The span's name in the catalog, or its handle.
            context: The operation's `telemetry_span_context`.
            time: The end time in nanoseconds since the epoch. Defaults to now.
        """
        if self._parts.spans is not None:
            self._parts.spans.give_up(resolve_span(span), context, time)

    @property
    def catalog(self) -> Catalog:
        """The catalogs whose events are exported."""
        return self._catalogs.complete

    @property
    def store(self) -> Store | None:
        """The disk buffer for undelivered data, or None if it is disabled."""
        return self._backend.store

    @property
    def resource(self) -> Mapping[str, Any]:
        """The resource attributes of the metrics. Empty if the application's providers export."""
        return self._backend.resource

    def __enter__(self) -> Self:
        self._nesting_depth += 1
        return self

    def __exit__(self, *exc: object) -> None:
        # `configure` returns the same bridge for the same settings, so blocks may be nested.
        self._nesting_depth -= 1
        if not self._nesting_depth:
            self.detach()

    # -- Lifecycle --------------------------------------------------------------------------------

    def attach(
        self,
        *,
        propagate: bool,
        learn: Callable[[Document], None] | None = None,
        replaces: Sequence[Bridge] = (),
    ) -> None:
        """Start the bridge, and undo everything if that fails.

        With `learn`, which adds a catalog, generated modules are exported too. The bridges in
        `replaces` record until this one does, and only then make their final export.
        """
        restart_after_fork()
        # Only a sole bridge defers catalogs. Loading one swaps handlers, as a replacement does, and
        # swaps must not overlap.
        for other in bridges_of(self._telemetry):
            other._handlers.components.load_all()
        try:
            if replaces:
                self._replace(replaces, partial(self._start_recording, propagate, learn, replaces))
            else:
                self._start_recording(propagate, learn, ())
                self.divide_undeclared_events()
                self._connect_libraries(())
        except BaseException:
            self._abort()
            raise

    def _abort(self) -> None:
        self.exit_timeout = 0.0
        self.detach()

    def _start_recording(
        self, propagate: bool, learn: Callable[[Document], None] | None, replaced: Sequence[Bridge]
    ) -> None:
        self._on = True
        bridges.append(self)
        if self.is_of(default()):
            default_bridges.append(self)
        parts = self._parts
        if (identity := self.identity) is not None:
            parts.undeclared = UndeclaredTracker(
                parts.catalog,
                self._telemetry,
                discovered=identity.discovers_catalogs,
                exported=identity.exports_undeclared,
                policy=identity.undeclared_policy,
                unfit=parts.omitted_values,
                recorded=parts.defined.events,
            )
        self._handlers.attach()
        # Load these before library instruments, which may use the same metric names.
        export = None
        if learn is not None:
            export = CatalogExport(
                discovers_catalogs=identity is None or identity.discovers_catalogs,
                is_exported=partial(self._is_exported, {bridge.number for bridge in replaced}),
                add=learn,
                add_events=self._handlers.add_events,
                add_metrics=self._handlers.add_metrics,
                replace=self._handlers.replace,
            )
        parts.modules = ModuleCatalogs(export, self._telemetry, self._catalogs.find)
        parts.modules.attach()
        with lifecycle_lock:  # another thread may be importing a module
            parts.export_undeclared(self.loaded_catalog)
        self._backend.start()
        correlate(self._backend.service_name)
        if propagate:
            self.start_propagating()
        registry.add(self)

    def start_propagating(self) -> None:
        """Pass trace context and baggage on until shutdown, even if the bridge is disabled."""
        self._propagates = install_propagator(self._telemetry)
        if self._parts.baggage is not None:
            self._parts.baggage.attach()

    def _stop_propagating(self) -> None:
        with lifecycle_lock:
            if self._propagates:
                self._propagates = False
                release_propagator(self._telemetry)
            if self._parts.baggage is not None:
                self._parts.baggage.detach()

    def _connect_libraries(self, replaced: Sequence[Bridge]) -> None:
        if (export := self._parts.library_export) is not None:
            exports = [
                bridge._parts.library_export for bridge in replaced if bridge._parts.library_export
            ]
            global_providers().connect(export, exports, launcher_providers)

    def _replace(self, replaced: Sequence[Bridge], start_recording: Callable[[], None]) -> None:
        """Swap this bridge's handlers for those of others in one step, and shut those down."""
        self._parts.adopt_open_spans(
            bridge._parts for bridge in replaced if self._backend.can_adopt_spans(bridge._backend)
        )
        self._parts.adopt_processors([bridge._parts for bridge in replaced])
        router = self._telemetry._router
        router.begin_swap()
        try:
            start_recording()
            stopped = [bridge for bridge in replaced if bridge._switch_off()]
            for bridge in stopped:
                bridge._stop_recording()
        except BaseException:
            self._abort()  # before the commit, so that no event reaches this bridge
            raise
        finally:
            has_late_events = not wait_until_unused(router.commit_swap())
        self._parts.give_up_unexported_spans(self.catalog)
        # The application's providers are flushed first, because this bridge may take them over. A
        # pipeline comes last, because it exports for other libraries until they are reconnected.
        with_providers = [bridge for bridge in stopped if bridge.uses_others]
        for bridge in with_providers:
            bridge._hand_over(self._backend)
        try:
            self._connect_libraries(stopped)
        finally:
            for bridge in stopped:
                if bridge not in with_providers:
                    bridge._hand_over(self._backend)
            self._backend.finish_takeover(has_late_events=has_late_events)

    def _hand_over(self, successor: Backend) -> None:
        """Make the final export of a replaced bridge, and leave the rest to its successor."""
        with successor.taking_over(self._backend):
            self._disconnect_libraries()
            deadline = self._extendable(time.monotonic() + self.exit_timeout)
            wait = self._backend.begin_shutdown(deadline, flush_given=True)
            wait()

    def add(self, document: Document, *, exponential: bool | None = None) -> None:
        """Start exporting another catalog, unless the bridge already has a version of it.

        Args:
            document: The catalog.
            exponential: Whether its histograms use base-2 exponential buckets. Defaults to the
                bridge's setting.

        Raises:
            CatalogError: The catalog conflicts with an existing one.
        """
        with lifecycle_lock:
            added = self._handlers.add_events(document, exponential)
            if added is not None:
                self._parts.declare_context(added)
                offer_to_pickles([added])

    def _is_exported(self, replaced_numbers: Collection[int], data: Mapping[str, Any]) -> bool:
        """Return whether this bridge, or another with its destination, has a module's catalog."""
        with lifecycle_lock:
            return self._catalogs.has_original(data) or any(
                other._catalogs.has_original(data)
                for other in self._find_peers()
                if other.number not in replaced_numbers
            )

    def _find_peers(self) -> list[Bridge]:
        """Return the other running bridges that share this one's dispatcher and a destination."""
        if self.identity is None:
            return []
        return [
            other
            for other in bridges_of(self._telemetry)
            if other is not self
            and other._on
            and other.identity is not None
            and self.identity.shared_signals(other.identity)
        ]

    def divide_undeclared_events(self) -> None:
        """Leave undeclared events and typed modules to the bridge that lists their catalog.

        Call this after a bridge has started or stopped. It only concerns bridges that share a
        dispatcher and a destination, which would otherwise receive those events twice.
        """
        with lifecycle_lock:
            for bridge in bridges_of(self._telemetry):
                parts = bridge._parts
                if bridge._on and parts.undeclared is not None and parts.modules is not None:
                    peers = bridge._find_peers()
                    parts.undeclared.exclude(peer.catalog for peer in peers)
                    parts.modules.exclude(peer._parts.catalog for peer in peers)

    def begin_ending(
        self, deadline: float, *, flush_given: bool = False
    ) -> Callable[[], FlushResult]:
        """Start shutting down, and return a function that waits for completion.

        The deadline is extended while the collector keeps accepting data.
        """
        return self._begin_shutdown(self._extendable(deadline), flush_given=flush_given)

    def _extendable(self, deadline: float) -> Deadline:
        now = time.monotonic()
        grace = max(0.0, deadline - now)
        self._deadline = Deadline(
            deadline, grace=grace, most=now + _MAX_EXIT_TIMEOUT_FACTOR * grace
        )
        return self._deadline

    def _begin_shutdown(
        self, deadline: Deadline, *, flush_given: bool
    ) -> Callable[[], FlushResult]:
        restart_after_fork()
        if self.disabled:
            self._stop_propagating()
        if not self._switch_off():
            return lambda: FlushResult("ok")
        self._disconnect_libraries()
        self._stop_recording()
        return self._backend.begin_shutdown(deadline, flush_given=flush_given)

    def _switch_off(self) -> bool:
        """Return True for exactly one caller, which must then complete the shutdown."""
        with lifecycle_lock:
            was_on, self._on = self._on, False
        registry.remove(self)
        return was_on

    def _disconnect_libraries(self) -> None:
        if (export := self._parts.library_export) is not None:
            global_providers().disconnect(export)

    def _stop_recording(self) -> None:
        stop_passing_settings(self.number)
        self._stop_propagating()
        self._backend.stop()
        parts = self._parts
        # Detach before the final export, so that it includes the open spans that end as orphans.
        for part in parts.modules, parts.undeclared, self._handlers:
            if part is not None:
                part.detach()
        self.divide_undeclared_events()
        # The queued data is only redacted when it is encoded, so its keys must stay sensitive.
        declare_policy({"sensitive_bindings": sensitive_keys(self.loaded_catalog.documents)})
        bridges.remove(self)
        if self in default_bridges:  # any earlier, and a standalone module would export spans twice
            default_bridges.remove(self)
        self.report()
        if parts.aggregate is not None:
            parts.aggregate.detach()

    # -- Queries for `lifecycle`, the exit hooks and `/metrics` -----------------------------------

    @property
    def loaded_catalog(self) -> Catalog:
        """Like `catalog`, but with placeholders for the components that aren't in use."""
        return self._catalogs.merged

    @property
    def backend(self) -> Backend:
        """The backend that exports the bridge's data."""
        return self._backend

    @property
    def uses_others(self) -> bool:
        """Whether the bridge exports through the application's own providers."""
        return self._backend.uses_providers

    @property
    def providers(self) -> Mapping[Signal, Any]:
        """The application's providers that the bridge uses. Empty with the built-in pipeline."""
        return self._backend.providers

    def made(self, providers: Mapping[Signal, Any]) -> Collection[Signal]:
        """Return the signals whose entry in `providers` is a global provider of this bridge."""
        export = self._parts.library_export
        return () if export is None else global_providers().signals_of(export, providers)

    @property
    def aggregate(self) -> Aggregate | None:
        """The aggregate that holds the bridge's metrics."""
        return self._parts.aggregate

    @property
    def exports_libraries(self) -> bool:
        """Whether the bridge also exports the telemetry of other libraries."""
        return self._parts.library_export is not None

    @property
    def ends_by(self) -> float:
        """The current shutdown deadline on the monotonic clock, or 0 if none has been set."""
        return 0.0 if self._deadline is None else self._deadline.at

    def is_of(self, telemetry: Telemetry) -> bool:
        """Return whether the bridge exports the events of the given dispatcher."""
        return self._telemetry is telemetry

    def shares_metrics_in(self, directory: str) -> bool:
        """Return whether the bridge stores its multiprocess metrics in this directory."""
        aggregate = self._parts.aggregate
        if aggregate is None or aggregate.workers is None:
            return False
        return os.path.realpath(aggregate.workers.directory) == os.path.realpath(directory)

    def report(self) -> None:
        """Emit the bridge's self-monitoring events."""
        try:
            self._backend.report()
        except Exception:  # noqa: BLE001 - an observer of these events can raise anything
            _log.exception("failed to emit the bridge's self-monitoring events")


def bridges_of(telemetry: Telemetry) -> list[Bridge]:
    """Return the bridges that export a dispatcher's events, oldest first."""
    return [
        bridge
        for bridge in registry.running()
        if isinstance(bridge, Bridge) and bridge.is_of(telemetry)
    ]


def check_timeout(timeout: object, name: str = "timeout") -> None:
    """Raise ValueError unless `timeout` is a non-negative number."""
    if isinstance(timeout, bool) or not isinstance(timeout, (int, float)) or not timeout >= 0:
        raise ValueError(f"{name} must be a non-negative number of seconds, got {timeout!r}")
