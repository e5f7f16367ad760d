# SPDX-License-Identifier: Apache-2.0
"""Export events that no catalog declares.

A span's events become a span and a duration histogram, and any other event becomes a log event.
They get the names that a drafted catalog would assign, so adopting the draft renames nothing.

This only observes events that are emitted anyway: `Event.handlers` stays false, so code that a
library guards with it costs nothing until a catalog declares the event.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from heliograph import Telemetry
from heliograph._argument_checks import name_of
from heliograph._core.spans import SPAN_CONTEXT
from heliograph.catalog._inference.naming import VERSION, catalog_name, duration_metric
from heliograph.catalog._mapping import semconv
from heliograph.catalog._mapping.outcome import error_fields, find_failure
from heliograph.catalog._metric_defaults import default_buckets
from heliograph.catalog._model import (
    STANDARD_METADATA,
    Document,
    EventKind,
    EventSpec,
    FieldSpec,
    SpanSpec,
    Use,
)
from heliograph.catalog._standard_names import ERROR_TYPE, SPAN_EVENTS
from heliograph.metrics import Aggregate, Definition, DefinitionError, Scope
from heliograph.metrics._series.values_without_events import VALUE, scalars
from heliograph.otel._process.bridge_registry import lifecycle_lock
from heliograph.otel._recording.demand import Demand, has_sensitive_fields
from heliograph.otel._recording.undeclared_values import AttributeNames, UndeclaredValues
lazy from heliograph._core.protocols import Handler
lazy from heliograph.otel._conversion.logs import LogBridge
lazy from heliograph.otel._conversion.metrics import MeterBridge
lazy from heliograph.otel._conversion.spans import SpanBridge
lazy from heliograph.otel._settings.defined_metrics import DefinedMetrics

MAX_NAMES: Final = 200
"""The maximum number of distinct undeclared span and event names to export."""

_SPAN_SUFFIXES: Final = tuple(f".{stage}" for stage in SPAN_EVENTS)

# An exception's message isn't exported, because it may contain sensitive data.
_OUTCOME_FIELDS: Final = (
    Use(replace(STANDARD_METADATA["reason"], sensitive=True), required=False),
    Use(FieldSpec("result", "result", "result", "", sensitive=True), required=False),
)


class UndeclaredEvents:
    """Exports undeclared events through a bridge's components, each of which is None if disabled.

    Omissions are counted in the components: `undeclared_name` for spans and events beyond the name
    limit, and `undeclared_value` for values. `left_out` is called with the location of each.
    """

    def __init__(
        self,
        *,
        spans: SpanBridge | None,
        logs: LogBridge | None,
        metrics: Aggregate | MeterBridge | None,
        demand: Demand | None,
        declared: Collection[Document],
        defined: DefinedMetrics,
        exponential: bool,
        left_out: Callable[[str], object],
    ) -> None:
        self._spans = spans
        self._logs = logs
        self._metrics = metrics
        self._demand = demand
        self._declared_names = frozenset(document.name for document in declared)
        self._shared = [document for document in declared if not document.events]
        self._defined = defined
        self._exponential = exponential
        self._on_omitted = left_out
        self._names: dict[str, AttributeNames] = {}
        self._exported: dict[str, None] = {}
        # These are separate because a plain event can have a span event's name, like `pump.stop`.
        self._for_spans: dict[str, Handler] = {}
        self._for_events: dict[str, Handler] = {}
        self._recorders: dict[str, Callable[..., None]] = {}

    def declare(self, document: Document) -> None:
        """Apply the shared fields of another catalog. The caller must hold `lifecycle_lock`."""
        if not document.events:
            self._shared.append(document)
            for names in self._names.values():
                names.share(document)

    def attach(self, telemetry: Telemetry, wanted: Callable[[str], bool]) -> Callable[[], None]:
        """Start exporting the events that `wanted` accepts, and return a function that stops it."""
        # An earlier call may have accepted events that `wanted` rejects.
        self._for_spans = _select(self._for_spans, wanted)
        self._for_events = _select(self._for_events, wanted)
        get_span_handler = self._for_spans.get
        get_event_handler = self._for_events.get
        semconv.load()  # preload, which would otherwise add 5 ms to the first span

        def export(
            event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
        ) -> None:
            handler = get_span_handler(event)
            if handler is None or SPAN_CONTEXT not in metadata:
                is_span = event.endswith(_SPAN_SUFFIXES) and SPAN_CONTEXT in metadata
                handler = None if is_span else get_event_handler(event)
                if handler is None:
                    if not wanted(event):
                        return
                    handler = self._create_handler(name_of(event), is_span=is_span)
            handler(event, measurements, metadata, config)

        def selects(event: str) -> bool:
            return wanted(event) and not self._is_on_standby(event)

        return telemetry._observe_quietly(export, selects, self._idle_keys).close

    def _idle_keys(self, event: str) -> list[str] | None:
        """Return the keys of the outcome if this ends a span on standby that has no histogram."""
        name, _, stage = event.rpartition(".")
        if stage != "stop" or not self._is_on_standby(f"{name}.start"):
            return None
        return None if self._records_duration(name) else [use.key for use in _OUTCOME_FIELDS]

    def _records_duration(self, span: str) -> bool:
        """Return whether a span gets a duration histogram, which a definition can replace."""
        catalog = catalog_name(span.partition(".")[0], self._declared_names)
        is_replaced = self._defined.clashes(duration_metric(catalog, span), "s", "histogram")
        return self._metrics is not None and not is_replaced

    def _is_on_standby(self, event: str) -> bool:
        """Return whether this is an unneeded start event. End events also record the duration."""
        if self._demand is None or self._demand.is_active():
            return False
        name, _, stage = event.rpartition(".")
        return stage == "start" and not has_sensitive_fields(f"{name}.stop")

    def _create_handler(self, event: str, *, is_span: bool) -> Handler:
        """Create the handler for an event's first occurrence.

        Two threads may race here. That is harmless, because their handlers share all state.
        """
        name, _, stage = event.rpartition(".")
        if not is_span:
            name = event
            if event in self._defined.events:
                return self._for_events.setdefault(event, _ignore)
        if name not in self._exported and len(self._exported) >= MAX_NAMES:
            component = self._spans if is_span else self._logs
            if component is not None and not (is_span and stage == "start"):  # count each span once
                component.counts["undeclared_name"] += 1
                self._on_omitted(f"{name} (beyond {MAX_NAMES} names)")
            return _ignore
        self._exported[name] = None
        catalog = catalog_name(name.partition(".")[0], self._declared_names)
        if is_span:
            handlers = self._span_handlers(name, catalog)
            events = [name + suffix for suffix in _SPAN_SUFFIXES]
            # A single update, so that no thread finds a start handler without the end handlers.
            self._for_spans.update(dict(zip(events, handlers, strict=True)))
            return self._for_spans[event]
        handler = self._for_events[event] = self._log_handler(_event(event, catalog, "point"))
        return handler

    def _create_extractor(
        self, event: EventSpec, component: SpanBridge | LogBridge
    ) -> UndeclaredValues:
        names = self._names.get(event.catalog)
        if names is None:
            with lifecycle_lock:
                created = AttributeNames(event.catalog, self._shared)
                names = self._names.setdefault(event.catalog, created)

        def left_out(value: str) -> None:
            component.counts["undeclared_value"] += 1
            self._on_omitted(value)

        return UndeclaredValues(event, names, component.limits.text, left_out, component.unfit)

    def _log_handler(self, event: EventSpec) -> Handler:
        if self._logs is None:
            return _ignore
        emit = self._logs.emitter_of(
            event, (event.catalog, VERSION, None), self._create_extractor(event, self._logs)
        )

        def handle(
            _event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
        ) -> None:
            emit(measurements, metadata)

        return handle

    def _span_handlers(self, name: str, catalog: str) -> tuple[Handler, Handler, Handler]:
        start = _event(f"{name}.start", catalog, "start")
        stop = _event(f"{name}.stop", catalog, "stop")
        exception = _event(f"{name}.exception", catalog, "exception")
        on_start: Handler = _ignore
        on_stop: Handler = _ignore
        on_exception: Handler = _ignore
        if self._spans is not None:
            log = None
            if self._logs is not None:
                scope = catalog, VERSION, None
                log = self._logs.emitter_of(
                    exception, scope, self._create_extractor(exception, self._logs)
                )
            on_start, on_stop, on_exception = self._spans.handlers_of(
                SpanSpec(name, "", catalog, start, stop, exception),
                InstrumentationScope(catalog, VERSION),
                (
                    self._create_extractor(start, self._spans),
                    self._create_extractor(stop, self._spans),
                    self._create_extractor(exception, self._spans),
                ),
                log,
            )
        else:
            on_exception = self._log_handler(exception)
        if self._records_duration(name):
            metric = self._create_histogram(name, catalog)
            on_stop = self._with_duration(metric, stop, on_stop)
            on_exception = self._with_duration(metric, exception, on_exception)
        return on_start, on_stop, on_exception

    def _create_histogram(self, span: str, catalog: str) -> str:
        """Create a span's duration histogram, and return its name."""
        definition = Definition(
            duration_metric(catalog, span),
            "histogram",
            events=(),
            measurement=VALUE,
            unit="s",
            double=True,
            description=f"Duration of {span}",
            tagging=scalars,
            buckets=default_buckets("s"),
            exponential=self._exponential,
            scope=Scope(catalog, VERSION, None),
        )
        # Without the lock, a racing thread could continue before the recorder exists.
        with lifecycle_lock, suppress(DefinitionError):  # the name is taken by another metric
            if definition.name not in self._recorders and self._metrics is not None:
                self._recorders[definition.name] = self._metrics.recorder(definition)
        return definition.name

    def _with_duration(self, metric: str, ending: EventSpec, end_span: Handler) -> Handler:
        """Record the duration before the span ends, so that the exemplar refers to that span."""
        recorders = self._recorders
        errors = error_fields(ending)

        def handle(
            event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
        ) -> None:
            duration = measurements.get("duration")
            record = recorders.get(metric)
            if type(duration) is int and record is not None:
                failure = find_failure(metadata, errors)
                record(duration / 1e9, {} if failure is None else {ERROR_TYPE: failure.error_type})
            end_span(event, measurements, metadata, config)

        return handle


def _select(handlers: dict[str, Handler], wanted: Callable[[str], bool]) -> dict[str, Handler]:
    return {event: handler for event, handler in handlers.copy().items() if wanted(event)}


def _event(name: str, catalog: str, kind: EventKind) -> EventSpec:
    uses: tuple[Use, ...] = () if kind == "start" else _OUTCOME_FIELDS
    if kind == "exception":
        uses += (Use(STANDARD_METADATA["stacktrace"], required=False),)
    return EventSpec(name, "", catalog, kind, metadata=uses, class_only=True)


def _ignore(*_: object) -> None:
    """Discard an event that is not exported."""
