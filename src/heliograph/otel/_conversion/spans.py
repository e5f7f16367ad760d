# SPDX-License-Identifier: Apache-2.0
"""Export cataloged operations as OpenTelemetry spans.

A start event opens a span and makes it current. The stop or exception event with the same
`telemetry_span_context` ends it. The name, kind and attributes come from the catalog, and the
timestamps from the events. The table of open spans is bounded; an evicted span is ended as an
orphan and counted.

Errors never propagate to the code that emits the events. They are counted in `SpanBridge.counts`.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.sdk.trace import SpanLimits, SpanProcessor
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import DEFAULT_ON, Sampler
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanKind, Status, StatusCode
lazy from opentelemetry.sdk.resources import Resource

from heliograph import EMPTY, Error, HandlerNotFoundError, Ok, Telemetry, default
from heliograph._core.context import bound, ever_bound
from heliograph._core.deferred_handlers import deferred
from heliograph._core.handlers import IdleKeys, select_all
from heliograph._core.policy import Policy, record
from heliograph._core.spans import SPAN_CONTEXT, now
from heliograph._plain import Limits as PlainLimits
from heliograph._plain import plain, rendered
from heliograph.catalog import Catalog
from heliograph.catalog._mapping.exported import ORPHAN, TRUNCATED, span_attributes
from heliograph.catalog._mapping.outcome import (
    RESULT,
    find_failure,
    outcome_fields,
    status_fields,
)
from heliograph.catalog._mapping.span_names import build_name_renderer, fields_in_name
from heliograph.catalog._model import STANDARD_METADATA, Document, EventSpec, FieldSpec, SpanSpec
from heliograph.catalog._policy import restrict_span
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.sensitive_values import remember_unrecorded, remember_values
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.otel._process.forks import (
    PROCESS_INITIALIZED,
    register_after_fork,
    restart_after_fork,
)
from heliograph.otel._recording.attributes import (
    AttributeLimits,
    Attributes,
    Extractor,
    merge_attributes,
    truncate_message,
    without_attributes,
)
from heliograph.otel._recording.bound_fields import BoundFields, fields_of_request
from heliograph.otel._recording.context_unwinding import unwind_context
from heliograph.otel._recording.current_span import (
    CURRENT_CONTEXT,
    CURRENT_SPAN,
    ContextSpan,
    UnsampledSpan,
    merge_truncated_names,
)
from heliograph.otel._recording.demand import Demand, has_sensitive_fields
from heliograph.otel._recording.exceptions import encodable, message_of, tag_with_span
from heliograph.otel._recording.ids import RandomIds
from heliograph.otel._recording.omitted_values import OmittedValues
from heliograph.otel._recording.recorded_span import Operation, OwnSpan
from heliograph.otel._recording.span_factories import (
    SpanFactory,
    builtin_span_factory,
    require_parent,
    tracer_span_factory,
)
from heliograph.otel._recording.twin_spans import (
    find_twins,
    has_current_twin,
    join_twin,
    parent_context,
)
from heliograph.otel._settings.open_span_limits import OpenSpanLimits
lazy from heliograph._core.protocols import Handler
lazy from heliograph.otel._conversion.logs import EmitLog, LogBridge

__all__ = ["OwnTracing", "SpanBridge"]

type _SpanKey = "tuple[str, Hashable]"
"""The name of a span in the catalog, and the operation's `telemetry_span_context`."""

_SPAN_KINDS: Final = {kind.name.lower(): kind for kind in SpanKind}
_STATUS_DESCRIPTION_LIMITS: Final = PlainLimits(depth=2, items=8, text=256, nodes=32)
_MAX_STATUS_LENGTH: Final = 1024
# Positions in the result of `SpanBridge.handlers_of`.
_START_INDEX: Final = 0
_STOP_INDEX: Final = 1
_EXCEPTION_INDEX: Final = 2
# Handler priorities.
_RUNS_FIRST: Final = -1
_RUNS_LAST: Final = 1
_attached_bridges: Final[list[SpanBridge]] = []


class OwnTracing:
    """Tracing settings for the built-in pipeline.

    Attributes:
        resource: The resource that describes the process.
        on_end: Called with each sampled span when it ends. The span's `readable()` method converts
            it for SDK exporters. With `processors`, it has already been converted.
        sampler: The head sampler, which is consulted for each span as in the SDK.
        limits: The SDK's span limits.
        ids: The generator of trace and span IDs.
        processors: Notified of each recording span. They must not raise, and may be added later.
        demand: If set, spans are only built while it has a receiver.
    """

    def __init__(
        self,
        resource: Resource,
        on_end: Callable[[OwnSpan], None],
        sampler: Sampler = DEFAULT_ON,
        limits: SpanLimits | None = None,
        ids: IdGenerator | None = None,
        processors: Sequence[SpanProcessor] = (),
        demand: Demand | None = None,
    ) -> None:
        self.resource = resource
        self.on_end = on_end
        self.sampler = sampler
        self.limits: SpanLimits = limits or SpanLimits()
        self.ids: IdGenerator | RandomIds = ids or RandomIds()
        self.processors = processors
        self.demand = demand


class SpanBridge:
    """Converts the start, stop and exception events of cataloged spans to OpenTelemetry spans.

    Attributes:
        counts: Anomalies by reason: `orphan` (a span whose end event never arrived), `unmatched`
            (an end event whose span was never started or was evicted) and `unreadable` (an event
            that lacks required data).
    """

    def __init__(
        self,
        catalog: Catalog,
        *,
        tracer_provider: trace.TracerProvider | None = None,
        own: OwnTracing | None = None,
        telemetry: Telemetry | None = None,
        attribute_limits: AttributeLimits | None = None,
        open_limits: OpenSpanLimits | None = None,
        record_exceptions: bool = False,
        logs: LogBridge | None = None,
        handler_id: Hashable = ("heliograph.otel", "spans"),
        unfit: OmittedValues | None = None,
    ) -> None:
        """Create the bridge. Call `attach` to start it.

        Args:
            catalog: The span declarations.
            tracer_provider: Creates the spans. Defaults to OpenTelemetry's global provider.
            own: Use the built-in pipeline with these settings instead of a provider.
            telemetry: The dispatcher. Defaults to the global one.
            attribute_limits: Size limits for attribute values.
            open_limits: Limits for the number and age of open spans.
            record_exceptions: Whether to record exceptions as span events, in addition to any log
                events from `logs`.
            logs: Emits log events for the exceptions that end spans.
            handler_id: The prefix of the handler IDs.
            unfit: Collects the names of omitted values.
        """
        self._telemetry = default() if telemetry is None else telemetry
        self._catalog = catalog
        self._provider = tracer_provider
        self._own = own
        self._demand = None if own is None else own.demand
        self.limits: AttributeLimits = attribute_limits or AttributeLimits()
        self._open_limits = open_limits or OpenSpanLimits()
        self._record_exceptions = record_exceptions
        self._logs = logs
        if logs is not None:
            logs.has_span_bridge = True
        self._bound = BoundFields(catalog, attribute_limits, unfit)
        self._handler_id = handler_id
        self._attached: list[Hashable] = []
        self._ended = False
        self._open_spans: dict[_SpanKey, ContextSpan] = {}
        # Reentrant, because a signal handler may shut down the bridge in the middle of an update.
        self._lock = threading.RLock()
        self.counts: Counter[str] = Counter()
        self.unfit: OmittedValues = unfit or OmittedValues()

    def attach(self) -> None:
        """Start exporting spans."""
        self._ended = False
        _attached_bridges.append(self)
        self._catalog.govern(self._telemetry)
        for document in self._catalog.documents:
            self.add(document)

    def declare_context(self, document: Document) -> None:
        """Apply the context fields of another catalog.

        :meta private:
        """
        self._bound.declare(document)

    def add(self, document: Document) -> None:
        """Start exporting the spans of another catalog."""
        scope = InstrumentationScope(document.name, document.version, document.schema_url)
        for spec in document.spans.values():
            if spec.deprecated is not None and spec.deprecated.renamed_to in document.spans:
                continue
            self._attach(spec, scope)

    def adopt_open_spans(self, previous: SpanBridge) -> None:
        """Share the open spans of a bridge that this one replaces. Call this before `attach`.

        :meta private:
        """
        self._open_spans = previous._open_spans

    def give_up_unless(self, is_exported: Callable[[str], bool]) -> None:
        """End the adopted spans as orphans whose end events this bridge won't receive.

        :meta private:
        """
        for name, context in self._open_spans.copy():
            if not is_exported(name):
                self.give_up(name, context)

    def detach(self) -> None:
        """Detach all handlers, and end the open spans as orphans unless they were adopted."""
        for handler_id in self._attached:
            with suppress(HandlerNotFoundError):  # the application has already detached it
                self._telemetry.detach(handler_id)
        self._attached.clear()
        with suppress(ValueError):  # it is already detached
            _attached_bridges.remove(self)
        if any(other._open_spans is self._open_spans for other in _attached_bridges):
            return
        self._ended = True
        with self._lock:
            remaining = list(self._open_spans.values())
            self._open_spans.clear()
        for span in remaining:
            self._end_as_orphan(span)

    def give_up(self, name: str, context: Hashable, time: int | None = None) -> None:
        """End a span whose end event will never arrive as an orphan, at `time` or now."""
        with self._lock:
            evicted = self._open_spans.pop((name, context), None)
        if evicted is not None:
            self._end_as_orphan(evicted, time)

    @property
    def open_count(self) -> int:
        """The number of spans that have started and not yet ended."""
        return len(self._open_spans)

    def expire(self) -> int:
        """Evict expired spans if the table is full, and return the number of spans still open.

        An operation can take days, so old spans are kept as long as there is capacity.
        """
        if len(self._open_spans) < self._open_limits.size:
            return self.open_count
        oldest = now()[1] - self._open_limits.age * 1e9
        while self._open_spans:
            key = _oldest_key(self._open_spans)
            span = self._open_spans.get(key)  # emitting threads end spans without the lock
            if span is not None and span.start_time > oldest:
                break
            evicted = self._open_spans.pop(key, None)
            if evicted is not None:
                self._end_as_orphan(evicted)
        return self.open_count

    # -- Handlers ---------------------------------------------------------------------------------

    def _attach(self, spec: SpanSpec, scope: InstrumentationScope) -> None:
        handlers = lru_cache(1)(partial(self._handlers, spec, scope))
        if self._own is None:
            # Surface errors in the application's provider now, not during an event.
            handlers(record.policy)
        standby = self._standby_filter(spec)
        # The span must be current while its events' other handlers run, as they may write logs.
        # Attach the start handler last, so that another thread can't open a span that never ends.
        stages = (
            (_STOP_INDEX, spec.stop, _RUNS_LAST, standby),
            (_EXCEPTION_INDEX, spec.exception, _RUNS_LAST, select_all),
            (_START_INDEX, spec.start, _RUNS_FIRST, standby),
        )
        failed = spec.exception.name
        if has_sensitive_fields(failed):
            self._listen((self._handler_id, failed, "values"), failed, self._remember, _RUNS_FIRST)
        if standby is not select_all:
            stop = spec.stop.name
            keys = [key for key, _ in outcome_fields(spec.stop)]
            self._listen(
                (self._handler_id, stop, "values"),
                stop,
                _standby_stop_handler(keys),
                _RUNS_LAST,
                lambda name: not standby(name),
                lambda _: keys,
            )
        for stage, event, priority, selects in stages:
            handler = deferred(partial(_handler_at, handlers, stage))
            self._listen((self._handler_id, event.name), event.name, handler, priority, selects)

    def _standby_filter(self, spec: SpanSpec) -> Callable[[str], bool]:
        """Return the filter that keeps a span's start and stop handlers on standby, if it may."""
        if self._demand is None or spec.kind != "internal":
            return select_all
        return self._demand.build_filter(spec.stop.name)

    def _listen(
        self,
        handler_id: Hashable,
        event: str,
        handler: Handler,
        priority: int,
        selects: Callable[[str], bool] = select_all,
        idle_keys: IdleKeys | None = None,
    ) -> None:
        self._telemetry._attach_export(
            handler_id, event, handler, priority, selects, idle_keys=idle_keys
        )
        self._attached.append(handler_id)

    def _remember(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
    ) -> None:
        """Remember sensitive values before other handlers log the exception, even if unsampled."""
        with suppress(Exception):  # the handler that ends the span counts an unreadable event
            remember_values(metadata["reason"], event, measurements, metadata)
            name = event.rpartition(".")[0]
            at_start = self._open_spans[name, metadata[SPAN_CONTEXT]].metadata
            remember_values(metadata["reason"], f"{name}.start", EMPTY, at_start)

    def _handlers(
        self, spec: SpanSpec, scope: InstrumentationScope, policy: Policy
    ) -> Sequence[Handler]:
        """Create the start, stop and exception handlers of a cataloged span."""
        spec = restrict_span(spec, policy)
        attributes = span_attributes(spec)
        limits = self.limits
        at_start = Extractor(spec.start, attributes, limits, unfit=self.unfit)
        start_names = {attribute.name for attribute in attributes if attribute.at_start}
        at_stop = Extractor(spec.stop, attributes, limits, start_names, self.unfit)
        at_exception = Extractor(spec.exception, attributes, limits, start_names, self.unfit)
        log = None if self._logs is None else self._logs.emitter(spec.exception.name, policy)
        return self.handlers_of(spec, scope, (at_start, at_stop, at_exception), log)

    def handlers_of(
        self,
        spec: SpanSpec,
        scope: InstrumentationScope,
        values: tuple[Extractor, Extractor, Extractor],
        log: EmitLog | None,
    ) -> Sequence[Handler]:
        """Create the start, stop and exception handlers of a span.

        Args:
            spec: The span's declaration, which need not be in the catalog.
            scope: The instrumentation scope.
            values: The attribute extractors for the three events.
            log: Emits a log event for an exception that ends the span.
        """
        at_start, at_stop, at_exception = values
        name = _initial_name(spec)
        kind = _SPAN_KINDS[spec.kind]
        if self._own is not None:
            tracing = self._own
            operation = Operation(
                name,
                kind,
                at_start,
                tracing.resource,
                scope,
                tracing.limits,
                tracing.on_end,
                processors=tracing.processors,
            )
            create_span = builtin_span_factory(
                operation, tracing.sampler, tracing.ids, self._demand
            )
        else:
            provider = self._provider or trace.get_tracer_provider()
            tracer = provider.get_tracer(scope.name, scope.version, scope.schema_url)
            create_span = tracer_span_factory(name, tracer, kind, at_start)
        if spec.erlang.leaf:
            create_span = require_parent(create_span)
        return (
            _start_handler(self, spec.name, create_span),
            _end_handler(self, spec, spec.stop, at_start, at_stop, None),
            _end_handler(self, spec, spec.exception, at_start, at_exception, log),
        )

    # -- Open spans -------------------------------------------------------------------------------

    def _evict_for(self, key: _SpanKey) -> None:
        table = self._open_spans
        with self._lock:
            # If the key is reused, evict the earlier span, whose end event would be ambiguous.
            evicted = table.pop(key, None) or table.pop(_oldest_key(table), None)
        if evicted is not None:
            self._end_as_orphan(evicted)

    def _end_as_orphan(self, span: ContextSpan, time: int | None = None) -> None:
        self.counts["orphan"] += 1
        span.left_behind = True
        if span.is_recording():
            bound_attributes = self._bound.add(
                {}, before=span.bound, left_behind=True, of_request=fields_of_request(span)
            )
            attributes = _with_bound(bound_attributes, span, {ORPHAN: True})
            merge_truncated_names(getattr(span, "attributes", None) or EMPTY, attributes)
            span.set_attributes(attributes)
        span.end(now()[1] if time is None else max(int(time), span.start_time))
        if span.request is not None:
            span.request.end()


def _handler_at(
    handlers: Callable[[Policy], Sequence[Handler]], stage: int, policy: Policy
) -> Handler:
    return handlers(policy)[stage]


def _initial_name(spec: SpanSpec) -> str:
    """Return the span's provisional name. A name template is only filled in when the span ends."""
    return spec.name if build_name_renderer(spec) is not None else spec.span_name or spec.name


def _oldest_key(table: dict[_SpanKey, ContextSpan]) -> _SpanKey:
    """Return the first key of a concurrently modified table, or a dummy key if it is empty."""
    while True:
        with suppress(RuntimeError):  # the table changed between `iter` and `next`
            return next(iter(table), ("", None))


_MASKED_EXCEPTION_KEYS: Final = dict.fromkeys(("kind", "reason", "stacktrace"))
"""Masks the standard keys of an exception event, which describe the error, not the operation."""


def _start_handler(bridge: SpanBridge, name: str, create_span: SpanFactory) -> Handler:
    """Create the handler that starts a span and makes it current."""
    # The handlers are hot paths, so they look up attributes and methods once, here.
    counts = bridge.counts
    evict_for = bridge._evict_for
    table = bridge._open_spans
    max_open_spans = bridge._open_limits.size
    current_context = CURRENT_CONTEXT.get
    set_context = CURRENT_CONTEXT.set

    def start(
        _event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
    ) -> None:
        try:
            if not PROCESS_INITIALIZED[0]:
                restart_after_fork()
            key = (name, metadata[SPAN_CONTEXT])
            start_time = measurements.get("system_time")
            if type(start_time) is not int or start_time >> 63:  # OTLP has signed 64-bit integers
                start_time = now()[1]
            previous = current_context()
            twin = None
            if len(_attached_bridges) == 1:
                span = create_span(previous, start_time, measurements, metadata, None)
            elif twins := find_twins(_spans_of_other_bridges(bridge, key), previous):
                twin = next(iter(twins.values()))
                previous = twin.previous
                parent = parent_context(bridge, previous)
                ids = twin.get_span_context()
                span = create_span(parent, start_time, measurements, metadata, ids)
            else:
                parent = parent_context(bridge, previous)
                span = create_span(parent, start_time, measurements, metadata, None)
            if span is None:
                return
            if twin is not None:
                span.twins = twins
            if ever_bound:
                span.bound = bound()
            span.previous = previous
            # Inlined `set_span_in_context`, which saves three calls. Usually there is no other key.
            if len(previous) == (CURRENT_SPAN in previous):
                current = Context({CURRENT_SPAN: span})
            else:
                current = Context({**previous, CURRENT_SPAN: span})
            span.current = current
            if key in table or len(table) >= max_open_spans:
                evict_for(key)
            table[key] = span
            span.token = set_context(current)
            if twin is not None:
                join_twin(span, twin)
            if bridge._ended:  # another thread has detached, so the end event would be missed
                bridge.give_up(*key)
        except Exception:  # noqa: BLE001 - errors must not reach the emitting code
            counts["unreadable"] += 1

    return start


def _standby_stop_handler(result_keys: Sequence[str]) -> Handler:
    """Create the stop handler of a span on standby, which only keeps a failure's values masked."""

    def remember(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
    ) -> None:
        try:
            for key in result_keys:
                if key in metadata and type(result := metadata[key]) is not Ok:
                    remember_unrecorded(result, event, measurements, metadata)
        except Exception:  # noqa: BLE001, S110 - `suppress` is too slow for this path
            pass

    return remember


def _spans_of_other_bridges(bridge: SpanBridge, key: _SpanKey) -> dict[object, ContextSpan | None]:
    return {other: other._open_spans.get(key) for other in _attached_bridges if other is not bridge}


def _find_reused_keys(spec: SpanSpec, ending: EventSpec) -> list[str]:
    """Return the keys of a span's public fields that hold something else in its ending event.

    The exception event overwrites `kind`, `reason` and `stacktrace`, and either ending may use a
    key for a sensitive field.
    """
    replacements = {
        use.key: use.field
        for use in ending.metadata
        if use.field.sensitive or use.field.name in STANDARD_METADATA
    }
    return [
        use.key
        for use in (*spec.start.metadata, *spec.stop.metadata)
        if not use.field.sensitive and replacements.get(use.key, use.field) != use.field
    ]


def _restore_start_values(
    metadata: Mapping[str, Any], start_metadata: Mapping[str, Any], keys: Sequence[str]
) -> Mapping[str, Any]:
    return {**metadata, **{key: start_metadata.get(key) for key in keys}}


def _apply_scrubbing(
    metadata: Mapping[str, Any], fields: Sequence[FieldSpec], span: ContextSpan, added: Attributes
) -> Mapping[str, Any]:
    """Return the values for a span's name, as processors have left them in its attributes."""
    present = getattr(span, "attributes", span.started_with) or EMPTY
    for spec in fields:
        name = spec.attribute or ""
        if name in added or name not in span.started_with:
            continue
        value = present.get(name)
        is_evicted = value is None and getattr(span, "dropped_attributes", 0) > 0
        if value != span.started_with[name] and not is_evicted:
            metadata = {**metadata, spec.key: value}
    return metadata


def _end_handler(
    bridge: SpanBridge,
    spec: SpanSpec,
    event: EventSpec,
    at_start: Extractor,
    at_end: Extractor,
    log: EmitLog | None,
) -> Handler:
    """Create the handler that ends a span, even if the event is malformed."""
    counts = bridge.counts
    failed = event is spec.exception
    take = at_end.take
    match = _span_matcher(bridge, spec.name, log)
    add_bound = bridge._bound.add
    render_name = build_name_renderer(spec)
    name_fields = [field for field in fields_in_name(spec).values() if field is not None]
    errors = outcome_fields(event)
    statuses = status_fields(event, spec.kind)
    has_other_outcome = any(key != RESULT for key, _ in (*errors, *statuses))
    has_other_error = any(key != RESULT for key, _ in errors)
    messages = not event.class_only
    recorded = failed and bridge._record_exceptions
    reused_keys = _find_reused_keys(spec, event)
    masked_keys = dict.fromkeys(reused_keys) | (_MASKED_EXCEPTION_KEYS if failed else {})

    def end(
        _event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
    ) -> None:
        span = match(measurements, metadata)
        is_unsampled = type(span) is UnsampledSpan
        attributes: Attributes = {}
        try:
            if span is None or is_unsampled or not span.is_recording():
                if (
                    has_other_error or (RESULT in metadata and type(metadata[RESULT]) is not Ok)
                ) and (failure := find_failure(metadata, errors)):
                    # The exception may still be logged, with its values and the span's trace ID.
                    remember_unrecorded(failure.cause, event.name, measurements, metadata)
                    if span is not None and isinstance(failure.cause, BaseException):
                        tag_with_span(failure.cause, span.get_span_context())
            else:
                end_metadata = dict(metadata, **masked_keys) if masked_keys else metadata
                if end_metadata is not span.metadata:
                    at_start.retake(attributes, end_metadata, span.metadata)
                take(attributes, measurements, metadata, span.conversion)
                if span.started_with:
                    span.drop_unchanged(attributes)
                # Most spans have no result or a successful one, which needs no call.
                if (
                    has_other_outcome or (RESULT in metadata and type(metadata[RESULT]) is not Ok)
                ) and (failure := find_failure(metadata, errors, statuses)):
                    attributes = {**attributes, ERROR_TYPE: failure.error_type}
                    remember_values(failure.cause, event.name, measurements, metadata)
                    _mark_failed(span, *failure, messages=messages, recorded=recorded)
                # Keep a name that the application has set.
                if render_name is not None and getattr(span, "name", spec.name) == spec.name:
                    name_values = metadata
                    if reused_keys:
                        name_values = _restore_start_values(metadata, span.metadata, reused_keys)
                    if span.started_with:
                        name_values = _apply_scrubbing(name_values, name_fields, span, attributes)
                    span.update_name(encodable(render_name(name_values)))
                if ever_bound:
                    bound_attributes = add_bound(
                        {},
                        metadata,
                        span.bound,
                        event=event.name,
                        left_behind=span.left_behind,
                        of_request=fields_of_request(span),
                    )
                    if bound_attributes:
                        attributes = _with_bound(bound_attributes, span, attributes)
        except Exception:  # noqa: BLE001 - as in `match`; the span must still be ended
            counts["unreadable"] += 1
        if span is None:
            return
        if is_unsampled:
            span.finish(attributes, 0)  # it has no end time
        else:
            try:
                duration = measurements["duration"]
                has_duration = type(duration) is int and not duration >> 62
            except Exception:  # noqa: BLE001 - the mapping's methods can raise anything
                has_duration = False
            # Add the monotonic duration to the start time, so that clock adjustments are harmless.
            span.finish(attributes, span.start_time + duration if has_duration else now()[1])
        if span.request is not None:
            span.request.end()

    return end


def _with_bound(fields: Attributes, span: ContextSpan, attributes: Attributes) -> Attributes:
    """Add the bound attributes that the span doesn't have, and that no processor has deleted."""
    existing = getattr(span, "attributes", None) or EMPTY
    if not (existing.keys().isdisjoint(fields) and span.started_with.keys().isdisjoint(fields)):
        taken = {*existing, *span.started_with} - {TRUNCATED}
        fields = without_attributes(fields, taken)
    return merge_attributes(fields, attributes)


def _span_matcher(
    bridge: SpanBridge, name: str, log: Callable[..., None] | None
) -> Callable[[Mapping[str, Any], Mapping[str, Any]], ContextSpan | None]:
    """Return a function that pops the span for an end event and restores the previous context."""
    counts = bridge.counts
    may_be_skipped = bridge._demand is not None
    pop = bridge._open_spans.pop
    current_context = CURRENT_CONTEXT.get
    set_context = CURRENT_CONTEXT.set
    reset = CURRENT_CONTEXT.reset

    def match(measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> ContextSpan | None:
        try:
            span = pop((name, metadata[SPAN_CONTEXT]), None)
            if span is None:
                if not may_be_skipped:
                    counts["unmatched"] += 1
                if log is not None:
                    log(measurements, metadata)
                return None
            if log is not None:
                log(measurements, metadata, span.current)
            if current_context() is span.current:
                try:
                    reset(span.token)
                except ValueError:
                    # This is a copy of the start context. The span stays set in the original.
                    set_context(span.previous)
                    span.left_behind = True
            elif not has_current_twin(bridge, span, current_context()):  # which would restore it
                unwind_context(span)
        except Exception:  # noqa: BLE001 - errors must not reach the emitting code
            counts["unreadable"] += 1
            return None
        return span

    return match


def _mark_failed(
    span: ContextSpan,
    error: str,
    value: object,
    sensitive: bool,
    *,
    messages: bool,
    recorded: bool,
) -> None:
    span.set_status(_error_status(value, error, sensitive=sensitive, messages=messages))
    if isinstance(value, BaseException):
        tag_with_span(value, span.get_span_context())
        if recorded and not sensitive:
            span.record_exception(value, escaped=True)


def _error_status(outcome: object, error: str, *, sensitive: bool, messages: bool) -> Status:
    if outcome is None:  # an HTTP status, which the semantic conventions leave undescribed
        return Status(StatusCode.ERROR)
    if sensitive:
        return Status(StatusCode.ERROR, error)
    reason = outcome.reason if isinstance(outcome, Error) else outcome
    if isinstance(reason, BaseException):
        message = message_of(reason) if messages else ""
        text = f"{error}: {message}" if message else error
    elif isinstance(reason, str):
        text = reason
    else:
        # The whole value is redacted first, because the description has tight limits.
        redactor = current_redactor().values
        simplified = redactor.value(redactor.simplify(reason, messages=messages))
        simplified = plain(simplified, _STATUS_DESCRIPTION_LIMITS)
        text = simplified if isinstance(simplified, str) else rendered(simplified)
    return Status(StatusCode.ERROR, truncate_message(encodable(text), _MAX_STATUS_LENGTH))


def _clear_in_child() -> None:  # pragma: no cover - coverage is not measured in forked children
    # The open spans belong to the parent, which will end them.
    for bridge in _attached_bridges:
        bridge._lock = threading.RLock()
        bridge._open_spans.clear()


register_after_fork(_clear_in_child)
