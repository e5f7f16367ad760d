# SPDX-License-Identifier: Apache-2.0
"""In-process context propagation: tracking the current span, even if it ends in another context.

OpenTelemetry stores the current span in a context variable. A span can start in one context and end
in another, for example in a generator that another task closes, or in a callback on another thread.
Its token can't be reset there, so the span would stay current in the first context and become the
parent of all later spans. Such a span is marked `left_behind` and reports the span context of its
predecessor instead, which keeps parents correct without detaching a foreign token.
"""

from __future__ import annotations

import sys
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from contextvars import Token
from typing import Any, Final

from opentelemetry import trace
from opentelemetry.context import Context, attach, detach, get_current
from opentelemetry.sdk.trace.sampling import Decision, Sampler
from opentelemetry.trace import (
    INVALID_SPAN,
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
    TraceState,
    set_span_in_context,
)
lazy from opentelemetry.sdk.trace.id_generator import IdGenerator

from heliograph import EMPTY
from heliograph._secret_patterns.urls import HTTP_ROUTE, URL_ATTRIBUTES, redacted_urls
from heliograph.catalog._mapping.exported import TRUNCATED
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.sensitive_values import sensitive_texts
from heliograph.otel._recording.exceptions import (
    masked_status,
    redacted_attributes,
    redacted_status,
    with_masked_texts,
)
lazy from heliograph.otel._recording.attributes import Attributes, Conversion
lazy from heliograph.otel._recording.handled_request import HandledRequest

SAMPLED: Final = int(TraceFlags.SAMPLED)
RANDOM: Final = int(TraceFlags.RANDOM_TRACE_ID)
KNOWN_FLAGS: Final = SAMPLED | RANDOM
UNSET: Final = Status()
"""The default span status."""
_NO_LIMIT: Final = sys.maxsize  # the application's own provider applies its length limits
EMPTY_CONTEXT: Final = Context()
TRACE_FLAGS: Final = tuple(TraceFlags(bits) for bits in range(KNOWN_FLAGS + 1))

_token = attach(get_current())
CURRENT_CONTEXT: Final = _token.var
"""OpenTelemetry's context variable for the current context, obtained from one of its tokens."""
detach(_token)
del _token

CURRENT_SPAN: Final = next(iter(set_span_in_context(INVALID_SPAN, Context())))
"""The context key of the current span. A direct lookup is five times as fast as the API."""


_NO_PARENT: Final = (0, 0, False, 0, None, False)
_allocate: Final = object.__new__


def trace_of(span: Any, ids: IdGenerator) -> tuple[SpanContext | None, int, int, TraceState | None]:
    """Return a parent span's context, and the ID, flags and state of its trace or of a new one."""
    # `isinstance` is slow for an abstract class, so it is only the fallback.
    if span is not None and (Span in type(span).__mro__ or isinstance(span, Span)):
        parent: SpanContext | None = span.get_span_context()
        # `SpanContext` is a tuple subclass, and unpacking it is faster than reading its properties.
        trace_id, _, _, bits, state, valid = parent or _NO_PARENT
        if valid:
            return parent, trace_id, bits, state
    return None, ids.generate_trace_id(), KNOWN_FLAGS if ids.is_trace_id_random() else SAMPLED, None


def run_sampler(
    sampler: Sampler,
    context: Context | None,
    trace_id: int,
    bits: int,
    name: str,
    kind: SpanKind,
    attributes: Any,
    links: Sequence[trace.Link] = (),
) -> tuple[bool, int, TraceState | None, Any]:
    """Run a sampler, and return whether to record, the flags, the trace state and attributes."""
    result = sampler.should_sample(context, trace_id, name, kind, attributes, links)
    bits = bits & RANDOM | (SAMPLED if result.decision is Decision.RECORD_AND_SAMPLE else 0)
    if result.attributes:
        # Merge, because some samplers return only the attributes they add and others return all.
        attributes = {**(attributes or {}), **result.attributes}
    return result.decision is not Decision.DROP, bits, result.trace_state, attributes


class ContextSpan(Span):
    """A span that remembers the context it replaced when it became current.

    Attributes:
        start_time: Nanoseconds since the epoch.
        metadata: The metadata of the start event.
        conversion: What the start event's extractor returned, for the end event's to reuse.
        started_with: The start event's attributes as they were before any processor saw them.
            It is empty if there was no processor.
        previous: The context that was current before the span started.
        current: The context in which this is the current span.
        bound: The fields that were bound when the span started.
        request: The binding scope of the request or message that the span represents, if any.
        token: The token that restores `previous`.
        left_behind: Whether the span ended in another context and is still set in its own.
        is_unwound: Whether an enclosing span has ended, so that `previous` is obsolete.
        twins: The spans that other bridges started earlier for the same operation, by bridge.
    """

    start_time: int
    metadata: Mapping[str, Any]
    conversion: Conversion | None
    previous: Context
    current: Context
    token: Token[Context]
    left_behind: bool
    # Class-level defaults instead of slots, because most spans never set these.
    started_with: Mapping[str, Any] = EMPTY
    bound: Mapping[str, Any] = EMPTY
    request: HandledRequest | None = None
    is_unwound: bool = False
    twins: Mapping[Any, Any] = EMPTY
    _sensitive_texts: Sequence[str] = ()  # of a recorded exception, which a status may quote

    def drop_unchanged(self, attributes: Attributes) -> None:
        """Remove what the span started with, since setting it again would undo any scrubbing."""
        started_with = self.started_with
        has_route = HTTP_ROUTE in started_with or HTTP_ROUTE in attributes
        if has_route and not URL_ATTRIBUTES.isdisjoint(attributes):
            # Either event may lack the route, so compare URLs that are redacted with the same one.
            route = {HTTP_ROUTE: attributes.get(HTTP_ROUTE) or started_with.get(HTTP_ROUTE, "")}
            attributes.update(redacted_urls(attributes | route))
            started_with = {**started_with, **redacted_urls({**started_with, **route})}
        for name, previous in started_with.items():
            value = attributes.get(name)
            if type(value) is type(previous) and value == previous:  # True == 1 == 1.0
                del attributes[name]

    @abstractmethod
    def finish(self, attributes: Attributes, end_time: int) -> None:
        """Add already validated attributes and end the span."""

    def release_contexts(self) -> None:
        """Drop the references that only an open span needs, unless the span was left behind.

        Otherwise, a task that schedules its successor within a span would keep all earlier spans
        alive. This also breaks the cycle between the span and its context.
        """
        if not self.left_behind:
            self.metadata = EMPTY
            self.conversion = None
            self.current = EMPTY_CONTEXT
            self.previous = EMPTY_CONTEXT
            del self.token

    def _previous_span_context(self) -> SpanContext:
        """Return the context of the nearest predecessor that was not left behind itself."""
        span = trace.get_current_span(self.previous)
        # The attribute is tested first, because `isinstance` is slow for an abstract class.
        while getattr(span, "left_behind", False) is True and isinstance(span, ContextSpan):
            # Unlink it, or a loop that leaves spans behind would build an endless chain.
            self.previous = span.previous
            self.token = span.token
            span = trace.get_current_span(self.previous)
        return span.get_span_context()


class SpanIds:
    """A mixin for the built-in pipeline's spans, which only create their `SpanContext` on demand.

    Hot paths read the attributes directly. Unlike the span classes, this is not an abstract base
    class, so `isinstance` is fast.
    """

    __slots__ = ()
    trace_id: int
    span_id: int
    bits: int
    state: TraceState | None
    left_behind: bool
    _ended: bool
    _context: SpanContext | None

    def own_context(self) -> SpanContext:
        """Return this span's context, even if it was left behind."""
        context = self._context
        if context is None:
            flags = TRACE_FLAGS[self.bits & KNOWN_FLAGS]
            self._context = context = SpanContext(  # type: ignore[misc] # a slot of the subclass
                self.trace_id, self.span_id, False, flags, self.state
            )
        return context


class UnsampledSpan(SpanIds, ContextSpan, NonRecordingSpan):
    """A span of the built-in pipeline that is unsampled or has no receiver. It only propagates."""

    _context: Any = None
    _ended = False
    left_behind = False

    def __repr__(self) -> str:
        return f"<unsampled span, {self.own_context()}>"

    def get_span_context(self) -> SpanContext:
        """Return this span's context, or the previous span's if this one was left behind."""
        return self._previous_span_context() if self.left_behind else self.own_context()

    def finish(self, attributes: Attributes, end_time: int) -> None:  # noqa: ARG002 - an override
        """Break the reference cycle with the span's context, even if the span was left behind."""
        self.current = EMPTY_CONTEXT
        if not self.left_behind:  # the part of `release_contexts` that applies, inlined for speed
            self.previous = EMPTY_CONTEXT
            del self.token


def create_unsampled_span(
    trace_id: int, span_id: int, bits: int, state: TraceState | None, start_time: int
) -> UnsampledSpan:
    """Create a span without calling its class, which is slow for the subclass of an ABC."""
    span = _allocate(UnsampledSpan)
    span.trace_id = trace_id
    span.span_id = span_id
    span.bits = bits
    span.state = state
    span.start_time = start_time
    return span


def merge_truncated_names(present: Mapping[str, Any], attributes: Attributes) -> None:
    """Merge the `heliograph.truncated` list from the span's start into `attributes`."""
    if TRUNCATED in attributes and TRUNCATED in present:
        attributes[TRUNCATED] = tuple(dict.fromkeys((*present[TRUNCATED], *attributes[TRUNCATED])))


class ProviderSpan(ContextSpan):
    """A wrapper that delegates to a span from the application's own tracer provider.

    No encoder of heliograph's sees that span, so the wrapper redacts what it passes on.
    """

    __slots__ = (
        "_context",
        "conversion",
        "current",
        "inner",
        "left_behind",
        "metadata",
        "previous",
        "start_time",
        "started_with",
        "token",
    )
    start_time: int
    left_behind: bool
    metadata: Mapping[str, Any]
    inner: Span
    started_with: Mapping[str, Any]
    _context: SpanContext

    def __init__(
        self,
        inner: Span,
        attributes: Attributes,
        start_time: int,
        metadata: Mapping[str, Any],
    ) -> None:
        """Wrap a span."""
        self.metadata = metadata
        self.inner = inner
        self._context = inner.get_span_context()
        self.started_with = attributes
        self.start_time = start_time
        self.left_behind = False

    def get_span_context(self) -> SpanContext:
        """Return the inner span's context, or the previous span's if this one was left behind."""
        return self._previous_span_context() if self.left_behind else self._context

    def finish(self, attributes: Attributes, end_time: int) -> None:
        """Add attributes to the inner span, and end it."""
        if HTTP_ROUTE in attributes or HTTP_ROUTE in self.started_with:
            # The path and its route may come from different events, and a processor may have
            # scrubbed the path since.
            route = attributes.get(HTTP_ROUTE) or self.started_with.get(HTTP_ROUTE, "")
            present = getattr(self.inner, "attributes", self.started_with) or EMPTY
            urls = {name: present[name] for name in self.started_with if name in present}
            attributes = attributes | redacted_urls({**urls, **attributes, HTTP_ROUTE: route})
        if attributes:
            merge_truncated_names(self.started_with, attributes)
            self.inner.set_attributes(attributes)
        self.release_contexts()
        self.inner.end(end_time)

    def __getattr__(self, name: str) -> Any:
        # Forward SDK properties that the API lacks, such as `attributes`, `name` and `parent`.
        return getattr(self.inner, name)

    def is_recording(self) -> bool:
        """Return whether the inner span is recording."""
        return self.inner.is_recording()

    def set_attribute(self, key: str, value: Any) -> None:
        """Set an attribute of the inner span."""
        self.set_attributes({key: value})

    def set_attributes(self, attributes: Mapping[str, Any]) -> None:
        """Set attributes of the inner span."""
        self.inner.set_attributes(redacted_attributes(attributes, _NO_LIMIT))

    def add_event(
        self, name: str, attributes: Mapping[str, Any] | None = None, timestamp: int | None = None
    ) -> None:
        """Add an event to the inner span."""
        redactor = current_redactor()
        self.inner.add_event(
            redactor.message(name), redactor.attributes(attributes, _NO_LIMIT), timestamp
        )

    def add_link(self, context: SpanContext, attributes: Mapping[str, Any] | None = None) -> None:
        """Add a link to the inner span."""
        self.inner.add_link(context, current_redactor().attributes(attributes, _NO_LIMIT))

    def update_name(self, name: str) -> None:
        """Rename the inner span."""
        self.inner.update_name(name)

    def set_status(self, status: Status | StatusCode, description: str | None = None) -> None:
        """Set the status of the inner span."""
        masked = masked_status(status, description, self._sensitive_texts)
        self.inner.set_status(redacted_status(masked, _NO_LIMIT))

    def record_exception(
        self,
        exception: BaseException,
        attributes: Mapping[str, Any] | None = None,
        timestamp: int | None = None,
        escaped: bool = False,
    ) -> None:
        """Record an exception on the inner span."""
        self._sensitive_texts = sensitive_texts(exception) or self._sensitive_texts
        attributes = current_redactor().attributes(
            with_masked_texts(exception, attributes), _NO_LIMIT
        )
        self.inner.record_exception(exception, attributes, timestamp, escaped)

    def end(self, end_time: int | None = None) -> None:
        """End the inner span."""
        self.inner.end(end_time)
