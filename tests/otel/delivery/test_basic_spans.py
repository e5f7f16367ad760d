# SPDX-License-Identifier: Apache-2.0
"""The encoder's fast path for spans with only basic fields loses nothing."""

from __future__ import annotations

from inspect import get_annotations

import pytest
from opentelemetry.sdk.trace import SpanLimits
from opentelemetry.trace import (
    NonRecordingSpan,
    SpanContext,
    StatusCode,
    TraceFlags,
    TraceState,
    get_current_span,
    use_span,
)

from heliograph.otel._delivery.protobuf import encode_spans
from heliograph.otel._recording.recorded_span import OwnSpan
from tests.otel.bridge_harness import BridgeHarness

MAX_ATTRIBUTES = 8
REMOTE_PARENT = SpanContext(5, 7, True, TraceFlags(1))

# Each field that `has_only_basic_fields` checks, with a change that the fast path can't encode.
CHECKED_FIELDS = {
    "_attributes": lambda span: span.set_attributes(
        {f"n{n}": n for n in range(MAX_ATTRIBUTES + 1)}
    ),
    "_events": lambda span: span.add_event("retry"),
    "_links": lambda span: span.add_link(REMOTE_PARENT),
    "_status": lambda span: span.set_status(StatusCode.OK),
    "exported_context": lambda span: setattr(span, "exported_context", REMOTE_PARENT),
    "state": lambda span: setattr(span, "state", TraceState([("shop", "7")])),
    "under": lambda span: setattr(span, "under", REMOTE_PARENT),
}
BASIC_FIELDS = {"_end_time", "_name", "_operation", "span_id", "start_time", "trace_id"}
UNEXPORTED_FIELDS = {
    "_context",
    "_ended",
    "_sensitive_texts",
    "bits",
    "bound",
    "conversion",
    "current",
    "is_unwound",
    "left_behind",
    "metadata",
    "previous",
    "request",
    "started_with",
    "token",
    "twins",
}


def record_span(change, parent=None):
    harness = BridgeHarness("own", span_limits=SpanLimits(max_span_attributes=MAX_ATTRIBUTES))
    with use_span(parent or get_current_span()), harness.telemetry.span("bakery.knead"):
        span = get_current_span()
        change(span)
    harness.span_bridge.detach()
    return span


def test_every_field_of_a_span_is_basic_checked_or_unexported():
    """If a new field is exported, `has_only_basic_fields` must check it, or it would be lost."""
    fields = set()
    for cls in OwnSpan.__mro__:
        fields.update(get_annotations(cls), vars(cls).get("__slots__", ()))
    for change in CHECKED_FIELDS.values():
        fields.update(vars(record_span(change)))

    assert fields == BASIC_FIELDS | set(CHECKED_FIELDS) | UNEXPORTED_FIELDS


@pytest.mark.parametrize("field", CHECKED_FIELDS)
def test_span_with_more_than_basic_fields_is_encoded_like_an_sdk_span(field):
    span = record_span(CHECKED_FIELDS[field])

    assert not span.has_only_basic_fields()
    assert encode_spans([span]) == encode_spans([span.readable()])


@pytest.mark.parametrize(
    "parent", [None, NonRecordingSpan(SpanContext(5, 7, False, TraceFlags(1)))]
)
def test_basic_span_is_encoded_like_an_sdk_span(parent):
    span = record_span(lambda span: span.update_name("knead"), parent)

    assert span.has_only_basic_fields()
    assert encode_spans([span]) == encode_spans([span.readable()])
