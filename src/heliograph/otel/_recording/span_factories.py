# SPDX-License-Identifier: Apache-2.0
"""Create the span for a start event, in the built-in pipeline or with the application's tracer."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import DEFAULT_ON, Sampler
from opentelemetry.trace import SpanContext, SpanKind

from heliograph._util.randomness import rng
from heliograph.otel._recording.attributes import Attributes, Extractor
from heliograph.otel._recording.bound_fields import is_request
from heliograph.otel._recording.current_span import (
    CURRENT_SPAN,
    KNOWN_FLAGS,
    SAMPLED,
    ContextSpan,
    ProviderSpan,
    SpanIds,
    create_unsampled_span,
    run_sampler,
    trace_of,
)
from heliograph.otel._recording.demand import Demand
from heliograph.otel._recording.handled_request import HandledRequest
from heliograph.otel._recording.head_sampling import follows_local_parent, ignores_attributes
from heliograph.otel._recording.ids import RandomIds
from heliograph.otel._recording.recorded_span import Operation

type _Data = "Mapping[str, Any]"
type SpanFactory = Callable[[Context, int, _Data, _Data, SpanContext | None], ContextSpan | None]
"""Creates a span from a parent context, a start time, the start event's data and a twin's IDs.

It returns None if nothing needs the span.
"""


def builtin_span_factory(
    operation: Operation, sampler: Sampler, ids: IdGenerator, demand: Demand | None
) -> SpanFactory:
    """Return a span factory for the built-in pipeline.

    While `demand` has no receiver, only an operation that involves another process gets a span. It
    records nothing, but has IDs for logs and outgoing headers, and may own bound fields.
    """
    open_span = operation.open
    take = operation.at_start.take
    name = operation.name
    kind = operation.kind
    processors = operation.processors
    new_span_id = ids.generate_span_id
    getrandbits = rng.getrandbits
    # Inline parts of the default ID generator, which saves up to three calls and a clock reading.
    has_default_ids = type(ids) is RandomIds
    # Skip the default sampler, which follows the parent and samples all root spans.
    has_custom_sampler = sampler is not DEFAULT_ON
    samples_children = not follows_local_parent(sampler)
    sampler_needs_attributes = not ignores_attributes(sampler)
    is_entry_kind = is_request(kind, None)
    is_internal = kind is SpanKind.INTERNAL

    def create_span(
        previous: Context,
        start_time: int,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        twin: SpanContext | None,
    ) -> ContextSpan | None:
        is_received = demand is None or demand.has_receiver()
        if not is_received and is_internal and not _has_remote_span(previous):
            return None
        enclosing = previous.get(CURRENT_SPAN)
        parent: SpanIds | SpanContext | None
        if isinstance(enclosing, SpanIds) and not enclosing.left_behind:
            # Read the parent's attributes directly, to avoid creating its `SpanContext`.
            parent = enclosing
            trace_id = enclosing.trace_id
            bits = enclosing.bits
            state = enclosing.state
            for_request = is_entry_kind
            asks_sampler = samples_children
        else:
            if enclosing is None and has_default_ids:
                parent, trace_id, bits, state = None, ids.generate_trace_id(), KNOWN_FLAGS, None
            else:
                parent, trace_id, bits, state = trace_of(enclosing, ids)
            for_request = is_entry_kind or (parent is not None and parent.is_remote)
            asks_sampler = has_custom_sampler
        span_id = (has_default_ids and getrandbits(64) ^ start_time) or new_span_id()
        if twin is not None and twin.is_valid:
            span_id = twin.span_id
            if parent is None:
                trace_id = twin.trace_id
        # Extracting attributes is the most expensive step, so it follows the decision if possible.
        attributes: Attributes = {}
        extracts_early = asks_sampler and sampler_needs_attributes
        conversion = take(attributes, measurements, metadata) if extracts_early else None
        recording = bits & SAMPLED != 0
        if asks_sampler:
            recording, bits, state, attributes = run_sampler(
                sampler, previous, trace_id, bits, name, kind, attributes
            )
        span: ContextSpan
        if recording and is_received:
            if not extracts_early:
                conversion = take(attributes, measurements, metadata)
            span = open_span(
                trace_id, span_id, bits, state, parent, attributes, start_time, metadata
            )
            span.conversion = conversion
            if processors:  # faster than iterating over an empty list
                span.started_with = attributes.copy()
                for processor in processors:
                    processor.on_start(span, previous)
        else:
            span = create_unsampled_span(trace_id, span_id, bits, state, start_time)
        if for_request:
            span.request = HandledRequest(kind)
        return span

    return create_span


def tracer_span_factory(
    name: str, tracer: trace.Tracer, kind: SpanKind, at_start: Extractor
) -> SpanFactory:
    """Return a span factory that uses the application's tracer."""
    take = at_start.take
    start_span = tracer.start_span
    is_entry_kind = is_request(kind, None)
    has_custom_sampler = not ignores_attributes(getattr(tracer, "sampler", None))

    def create_span(
        previous: Context,
        start_time: int,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _twin: SpanContext | None,  # a tracer chooses its own IDs
    ) -> ContextSpan:
        attributes: Attributes = {}
        conversion = take(attributes, measurements, metadata)
        inner = start_span(name, previous, kind, attributes, (), start_time)
        # The SDK only keeps the attributes that the sampler returns, and many samplers return none.
        if has_custom_sampler and attributes.keys().isdisjoint(
            getattr(inner, "attributes", None) or ()
        ):
            inner.set_attributes(attributes)
        span = ProviderSpan(inner, attributes, start_time, metadata)
        span.conversion = conversion
        if is_entry_kind or _has_remote_span(previous):
            span.request = HandledRequest(kind)
        return span

    return create_span


def require_parent(create_span: SpanFactory) -> SpanFactory:
    """Wrap a span factory so that a span without a parent isn't recorded."""

    def create_child(previous: Context, start_time: int, *details: Any) -> ContextSpan | None:
        if CURRENT_SPAN in previous:
            return create_span(previous, start_time, *details)
        return create_unsampled_span(0, 0, 0, None, start_time)

    return create_child


def _has_remote_span(context: Context) -> bool:
    span = context.get(CURRENT_SPAN)
    parent = span.get_span_context() if span and isinstance(span, trace.Span) else None
    return parent is not None and parent.is_remote
