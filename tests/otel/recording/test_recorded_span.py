# SPDX-License-Identifier: Apache-2.0
"""Redacting a finished span's URLs doesn't depend on the SDK's private attributes."""

from __future__ import annotations

from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import ReadableSpan, SpanLimits, TracerProvider
from opentelemetry.trace import SpanKind, StatusCode, get_current_span, set_span_in_context

from heliograph.otel._delivery.batched_requests import encode
from heliograph.otel._delivery.protobuf import encode_spans
from heliograph.otel._recording import recorded_span
from tests.otel.bridge_harness import BridgeHarness

URL = "https://shop.example/orders?token=hunter2"
REDACTED_URL = "https://shop.example/orders?token=***"


class RenamedSpan(ReadableSpan):
    """A span of an SDK version that has renamed `_attributes`."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._values = vars(self).pop("_attributes")

    @property
    def attributes(self) -> Any:
        return self._values

    @property
    def dropped_attributes(self) -> int:
        return 0


def finished_span(limit: int) -> Any:
    """Return an SDK span that was given three attributes, events and links."""
    limits = SpanLimits(max_span_attributes=limit, max_events=limit, max_links=limit)
    tracer = TracerProvider(span_limits=limits, shutdown_on_exit=False).get_tracer("shop")
    parent = tracer.start_span("checkout")
    span = tracer.start_span("GET", set_span_in_context(parent), SpanKind.CLIENT)
    # At the limit, SDKs drop either the oldest or the newest attribute.
    span.set_attributes({"first": 1, "url.full": URL, "last": 3})
    for number in range(3):
        span.add_event("retry", {"number": number})
        span.add_link(parent.get_span_context(), {"number": number})
    span.set_status(StatusCode.ERROR, "timed out")
    span.end()
    return span


def test_urls_are_redacted_if_the_sdk_renames_its_private_attribute(monkeypatch):
    monkeypatch.setattr(recorded_span, "ReadableSpan", RenamedSpan)
    context = finished_span(3).context
    spans = [
        RenamedSpan("GET", context, attributes={"url.full": url}, start_time=1, end_time=2)
        for url in (URL, "https://shop.example/health")
    ]

    request = encode("traces", spans)

    assert isinstance(request, bytes)
    assert b"hunter2" not in request
    assert REDACTED_URL.encode() in request
    assert b"https://shop.example/health" in request


@pytest.mark.parametrize("limit", [2, 3])
def test_redacted_copy_differs_from_the_span_only_in_its_url(limit):
    span = finished_span(limit)
    expected = ExportTraceServiceRequest.FromString(encode_spans([span]))
    (exported,) = expected.resource_spans[0].scope_spans[0].spans
    assert exported.dropped_attributes_count == exported.dropped_links_count == 3 - limit
    (url,) = [each for each in exported.attributes if each.key == "url.full"]
    url.value.string_value = REDACTED_URL

    request = encode_spans(recorded_span.readable([span]))

    assert ExportTraceServiceRequest.FromString(request) == expected
    assert span.attributes["url.full"] == URL


@pytest.mark.security
def test_urls_of_events_and_links_are_redacted_in_a_copy():
    limits = SpanLimits(max_event_attributes=2, max_link_attributes=2)
    tracer = TracerProvider(span_limits=limits, shutdown_on_exit=False).get_tracer("shop")
    span = tracer.start_span("GET", attributes={"http.route": "/calendar/{token}"})
    span.add_event("redirect", {"first": 1, "url.path": "/calendar/hunter2", "last": 3}, 17)
    span.add_link(span.get_span_context(), {"first": 1, "url.full": URL, "last": 3})
    span.end()

    (redacted,) = recorded_span.readable([span])

    (event,), (link,) = redacted.events, redacted.links
    assert (event.name, event.timestamp) == ("redirect", 17)
    assert event.attributes["url.path"] == "/calendar/***"
    assert link.attributes["url.full"].endswith("?token=***")
    assert event.dropped_attributes == link.dropped_attributes == 1
    assert span.links[0].attributes["url.full"] == URL


@pytest.mark.parametrize("max_length", [None, len("https://ada:hunter2")])
@pytest.mark.parametrize("part", ["span", "event", "link"])
def test_password_is_redacted_even_if_its_url_is_truncated(part, max_length):
    harness = BridgeHarness("own", span_limits=SpanLimits(max_attribute_length=max_length))
    attributes = {"url.full": "https://ada:hunter2@shop.example/"}
    with harness.telemetry.span("bakery.knead"):
        span = get_current_span()
        span.set_attributes(attributes if part == "span" else {})
        if part == "event":
            span.add_event("redirect", attributes)
        if part == "link":
            span.add_link(span.get_span_context(), attributes)
    harness.span_bridge.detach()

    request = encode_spans(recorded_span.readable([span]))

    assert b"https://***@" in request
    assert b"hunter2" not in request


@pytest.mark.parametrize(
    ("url", "exported"),
    [
        ("https://ada:hunter2", "https://***"),
        ("git+ssh://ada:hun#ter", "git+ssh://***"),
        ("redis://:2hunter", "redis://***"),
        ("https://ada:hunter2@shop.exa", "https://***@shop.exa"),
        ("https://shop.example:8443", "https://shop.example:8443"),
        ("https://shop.example:8443?page=2", "https://shop.example:8443?page=2"),
        ("https://shop.example/a:b", "https://shop.example/a:b"),
        ("http://[fe80::a]", "http://[fe80::a]"),
        ("mongodb://one:27017,two:27017", "mongodb://one:27017,two:27017"),
    ],
)
def test_url_of_an_sdk_span_is_redacted_if_it_ends_in_a_password(url, exported):
    tracer = TracerProvider(shutdown_on_exit=False).get_tracer("shop")
    span = tracer.start_span("GET", attributes={"url.full": url})
    span.end()

    (redacted,) = recorded_span.readable([span])

    assert redacted.attributes["url.full"] == exported
