# SPDX-License-Identifier: Apache-2.0
"""A faster tracer for spans that libraries create through the OpenTelemetry API.

The tracer is the SDK's, but it creates heliograph's lightweight spans, because SDK spans take locks
and are copied when they end. It falls back to SDK spans once the application adds a span processor,
which may depend on them.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import TracebackType
from typing import Any, Final

from opentelemetry.context import Context
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, SpanLimits, Tracer
from opentelemetry.sdk.trace import Span as SdkSpan
from opentelemetry.sdk.trace.sampling import DEFAULT_ON, Decision, StaticSampler
from opentelemetry.trace import (
    INVALID_SPAN_CONTEXT,
    Link,
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    get_current_span,
)

from heliograph import EMPTY
from heliograph._core.context import bound, ever_bound
from heliograph._core.spans import now
from heliograph._secret_patterns.urls import HTTP_ROUTE
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.catalog._redaction.sensitive_values import sensitive_texts
from heliograph.otel._auto_instrumentation.request_outcomes import correct_outcome
from heliograph.otel._auto_instrumentation.span_activation import SpanActivation
from heliograph.otel._process.hooks import guarded
from heliograph.otel._recording.attributes import coerce_name
from heliograph.otel._recording.bound_fields import is_request
from heliograph.otel._recording.current_span import (
    CURRENT_CONTEXT,
    CURRENT_SPAN,
    KNOWN_FLAGS,
    SAMPLED,
    TRACE_FLAGS,
    run_sampler,
    trace_of,
)
from heliograph.otel._recording.exceptions import (
    masked_status,
    redacted_attributes,
    redacted_status,
    with_masked_texts,
)
from heliograph.otel._recording.handled_request import HandledRequest
from heliograph.otel._recording.head_sampling import follows_local_parent
from heliograph.otel._recording.recorded_span import Operation, OwnSpan

# Spans with the same name share a cached `Operation`. Names that contain IDs would leak memory.
_MAX_CACHED_OPERATIONS: Final = 1024
DISCONNECTED: Final = StaticSampler(Decision.DROP)
"""The sampler while no bridge is connected. Spans then pass on their parent's context, like those
of the API's no-op tracer, because an unsampled span would suppress the spans of events under it."""


class _ApiSpan(OwnSpan, ReadableSpan):  # type: ignore[misc] # `OwnSpan` overrides the properties
    """A span created by a library. Applications may check that it is a `ReadableSpan`."""

    __slots__ = ("_monotonic_start", "_records_exception", "_sets_status")
    _monotonic_start: int | None
    """The start on the monotonic clock, or None if the library supplied the start time."""
    _records_exception: bool
    _sets_status: bool
    instrumentation_info: Any = OwnSpan.instrumentation_scope  # the SDK's deprecated name

    def __init__(self) -> None:
        """Skip `ReadableSpan.__init__`, because the tracer sets all attributes."""

    def end(self, end_time: int | None = None) -> None:
        if self.request is not None and self._end_time is None:
            correct_outcome(self)
        if end_time is None and self._monotonic_start is not None:
            # Use the monotonic clock, because the system clock may have been adjusted.
            end_time = self.start_time + now()[0] - self._monotonic_start
        super().end(end_time)
        if self.request is not None:
            self.request.end()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        if exc_val is not None:
            if self._records_exception:
                self.record_exception(exc_val, escaped=True)
            if self._sets_status:
                text = f"{type(exc_val).__name__}: {exc_val}"
                self.set_status(Status(StatusCode.ERROR, text))
        self.end()


class _MaskingSdkSpan(SdkSpan):
    """An SDK span that redacts values before they are truncated or a processor sees them."""

    _sensitive_texts: Sequence[str] = ()
    span_limits: SpanLimits

    def record_exception(
        self, exception: BaseException, attributes: Any = None, *args: Any, **options: Any
    ) -> None:
        if sensitive := sensitive_texts(exception):
            self._sensitive_texts = sensitive
            # The SDK's `set_status` doesn't replace a description.
            self._status = masked_status(self.status, None, sensitive)
            attributes = with_masked_texts(exception, attributes)
        super().record_exception(exception, attributes, *args, **options)

    def set_attribute(self, key: str, value: Any) -> None:
        self.set_attributes({key: value})

    def set_attributes(self, attributes: Any) -> None:
        max_length = self.span_limits.max_span_attribute_length
        super().set_attributes(redacted_attributes(attributes, max_length))

    def add_event(self, name: str, attributes: Any = None, timestamp: int | None = None) -> None:
        redactor = current_redactor()
        attributes = redactor.attributes(attributes, self.span_limits.max_attribute_length)
        super().add_event(redactor.body(name), attributes, timestamp)

    def set_status(self, status: Status | StatusCode, description: str | None = None) -> None:
        masked = masked_status(status, description, self._sensitive_texts)
        super().set_status(redacted_status(masked))


class UnsampledApiSpan(NonRecordingSpan):
    """An unsampled span. It keeps the request scope, so that log records get its fields."""

    request: HandledRequest | None = None
    has_ended: bool = False

    def end(self, end_time: int | None = None) -> None:  # noqa: ARG002 - the API's signature
        self.has_ended = True
        if self.request is not None:
            self.request.end()


class ApiTracer(Tracer):
    """An SDK tracer that creates lightweight spans. `span_processor` belongs to our provider."""

    # The sampler that was last inspected, and whether it repeats a local parent's decision.
    _inspected_sampler: tuple[object, bool] = (None, False)

    def start_as_current_span(
        self,
        name: str,
        context: Context | None = None,
        kind: SpanKind = SpanKind.INTERNAL,
        attributes: Any = None,
        links: Sequence[Link] | None = (),
        start_time: int | None = None,
        record_exception: bool = True,
        set_status_on_exception: bool = True,
        end_on_exit: bool = True,
        **_experimental: Any,  # such as `_type`, which the SDK doesn't export
    ) -> Any:
        on_exception = record_exception, set_status_on_exception
        arguments = (name, context, kind, attributes, links, start_time, *on_exception)
        if _experimental:
            sdk_manager: Any = super().start_as_current_span
            return sdk_manager(*arguments, end_on_exit, **_experimental)
        return SpanActivation(self, arguments, end_on_exit)

    def start_span(
        self,
        name: str,
        context: Context | None = None,
        kind: SpanKind = SpanKind.INTERNAL,
        attributes: Any = None,
        links: Sequence[Link] | None = None,
        start_time: int | None = None,
        record_exception: bool = True,
        set_status_on_exception: bool = True,
        **_experimental: Any,  # such as `_type`, which the SDK doesn't export
    ) -> Span:
        if kind is SpanKind.SERVER and attributes:
            # An access log may quote the path before the span ends, or even if it isn't sampled.
            observations.routes.remember(attributes.get(HTTP_ROUTE))
        processor: Any = self.span_processor
        if processor.has_user_processors and self.sampler is not DISCONNECTED:
            started = super().start_span(
                name,
                context,
                kind,
                redacted_attributes(attributes, self._span_limits.max_span_attribute_length),
                links,
                start_time,
                record_exception,
                set_status_on_exception,
                **_experimental,
            )
            if type(started) is NonRecordingSpan:  # the SDK doesn't call `on_start` for these
                started = UnsampledApiSpan(started.get_span_context())
                if is_request(kind, get_current_span(context).get_span_context(), attributes):
                    started.request = HandledRequest(kind)
            elif isinstance(started, SdkSpan):
                with guarded("The masking of exceptions in other libraries' spans"):
                    vars(started)["span_limits"] = self._span_limits
                    started.__class__ = _MaskingSdkSpan
            return started
        if type(name) is not str or type(kind) is not SpanKind:
            name, kind = coerce_name(name), kind if type(kind) is SpanKind else SpanKind.INTERNAL
        ids, sampler = self.id_generator, self.sampler
        if context is None:  # saves this function and the sampler several lookups
            context = CURRENT_CONTEXT.get()
        parent, trace_id, bits, state = trace_of(context.get(CURRENT_SPAN), ids)
        recording = bits & SAMPLED != 0
        # A sampler that follows the parent would only repeat what `bits` says.
        if sampler is not DEFAULT_ON and (
            parent is None or parent.is_remote or not self._follows_local_parent(sampler)
        ):
            recording, bits, state, attributes = run_sampler(
                sampler, context, trace_id, bits, name, kind, attributes, links or ()
            )
        span_id = ids.generate_span_id()
        if not recording:
            if sampler is DISCONNECTED:
                dropped = UnsampledApiSpan(parent or INVALID_SPAN_CONTEXT)
            else:
                flags = TRACE_FLAGS[bits & KNOWN_FLAGS]
                dropped = UnsampledApiSpan(SpanContext(trace_id, span_id, False, flags, state))
            if is_request(kind, parent, attributes):
                dropped.request = HandledRequest(kind)
            return dropped
        monotonic_start: int | None
        monotonic_start, wall_start = now()
        if start_time is not None:
            monotonic_start, wall_start = None, start_time
        operation = self._operation(name, kind)
        span: Any = operation.open(trace_id, span_id, bits, state, parent, {}, wall_start, EMPTY)
        span._monotonic_start = monotonic_start
        span._records_exception, span._sets_status = record_exception, set_status_on_exception
        if is_request(kind, parent, attributes):
            span.request = HandledRequest(kind)  # discards stale fields before `bound` reads them
        if ever_bound:
            span.bound = bound()
        if attributes:
            span.set_attributes(attributes)
        if links:
            # Messaging libraries pass None for a message without a span.
            for link in filter(None, links):
                span.add_link(link.context, link.attributes)
        return span  # type: ignore[no-any-return] # an `_ApiSpan`

    def reconfigure(self, resource: Resource, limits: SpanLimits) -> None:
        """Apply a bridge's settings to the spans that start from now on."""
        self.resource = resource
        self._span_limits = limits
        self.__dict__.pop("_operations", None)

    def _follows_local_parent(self, sampler: object) -> bool:
        inspected, follows = self._inspected_sampler
        if inspected is not sampler:
            follows = follows_local_parent(sampler)
            self._inspected_sampler = sampler, follows
        return follows

    def _operation(self, name: str, kind: SpanKind) -> Operation:
        cache: dict[tuple[str, SpanKind], Operation] = self.__dict__.setdefault("_operations", {})
        operation = cache.get((name, kind))
        if operation is None:
            if len(cache) >= _MAX_CACHED_OPERATIONS:
                cache.clear()
            processor: Any = self.span_processor
            no_event: Any = None  # there is no start event to extract attributes from
            operation = cache[name, kind] = Operation(
                name,
                kind,
                no_event,
                self.resource,
                self._instrumentation_scope,
                self._span_limits,
                processor.take,
                _ApiSpan,
            )
        return operation
