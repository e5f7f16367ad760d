# SPDX-License-Identifier: Apache-2.0
"""`OtelPropagator` carries the trace context over components' own protocols."""

from __future__ import annotations

import contextvars
from typing import Any

import pytest
from opentelemetry import baggage, trace
from opentelemetry.context import attach, get_current
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from redis import Redis

import heliograph
from heliograph.otel._propagation.propagator import OtelPropagator
from tests.otel.bridge_harness import BridgeHarness

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def test_extracted_context_becomes_the_remote_parent(harness: BridgeHarness) -> None:
    propagator = OtelPropagator()
    carrier: dict[str, str] = {}
    with harness.telemetry.span("bakery.bake"):
        sender = trace.get_current_span().get_span_context()
        propagator.inject(carrier)

    def receive() -> None:
        with propagator.extract(carrier), harness.telemetry.span("bakery.knead"):
            pass

    contextvars.Context().run(receive)

    parent = harness.span("bakery.knead").parent
    assert parent is not None
    assert parent.is_remote
    assert (parent.trace_id, parent.span_id) == (sender.trace_id, sender.span_id)


def test_link_adds_a_link_for_each_valid_carrier(harness: BridgeHarness) -> None:
    propagator = OtelPropagator()
    with harness.telemetry.span("bakery.bake"):
        for headers in ({"traceparent": PARENT}, [(b"traceparent", PARENT.encode())], {}, None, 7):
            propagator.link(headers)
        heliograph.Propagator().link({"traceparent": PARENT})

    links = harness.span("bake bread").links
    assert [each.context.span_id for each in links] == [0xB7AD6B7169203331] * 2


def test_baggage_is_propagated() -> None:
    def send() -> dict[str, str]:
        attach(baggage.set_baggage("tenant", "7"))
        carrier: dict[str, str] = {}
        OtelPropagator().inject(carrier)
        return carrier

    carrier = contextvars.copy_context().run(send)

    with OtelPropagator().extract(carrier):
        assert baggage.get_baggage("tenant") == "7"
    assert baggage.get_baggage("tenant") is None


def test_explicit_textmap_is_used() -> None:
    with OtelPropagator(TraceContextTextMapPropagator()).extract({"traceparent": PARENT}):
        assert trace.get_current_span().get_span_context().span_id == 0xB7AD6B7169203331


class OnlyGet:
    def get(self, name: str) -> str | None:
        return {"traceparent": PARENT}.get(name)


@pytest.mark.parametrize(
    "headers",
    [
        {"traceparent": PARENT.encode(), "retries": 3},
        [("key", None), ("traceparent", PARENT.encode())],
        ((b"host", b"till"), (b"traceparent", PARENT.encode())),
        {"traceparent": bytearray(PARENT.encode())},
        {"traceparent": [PARENT]},
        {"TraceParent": PARENT},
        [("TRACEPARENT", PARENT), (7, None)],
        # A Redis stream, SQS by boto3 and within AWS Lambda, and SNS.
        {b"traceparent": PARENT.encode(), b"order": b"A-17"},
        {"traceparent": {"StringValue": PARENT, "DataType": "String"}},
        {"traceparent": {"BinaryValue": PARENT.encode(), "DataType": "Binary"}},
        {"traceparent": {"stringValue": PARENT, "stringListValues": [], "dataType": "String"}},
        {"traceparent": {"Type": "String", "Value": PARENT}},
        OnlyGet(),
    ],
)
def test_message_queue_header_formats_are_accepted(headers: Any) -> None:
    with OtelPropagator().extract(headers):
        assert trace.get_current_span().get_span_context().span_id == 0xB7AD6B7169203331


@pytest.mark.thorough
def test_trace_continues_over_a_redis_stream(redis_url: str, harness: BridgeHarness) -> None:
    client, propagator = Redis.from_url(redis_url), OtelPropagator()
    with harness.telemetry.span("bakery.bake"):
        headers: dict[str, str] = {}
        propagator.inject(headers)
        client.xadd("loaves", {"kind": "rye", **headers})
        sender = trace.get_current_span().get_span_context()

    def receive() -> None:
        ((_, ((_, fields),)),) = client.xread({"loaves": 0})
        with propagator.extract(fields):
            assert trace.get_current_span().get_span_context().span_id == sender.span_id

    contextvars.Context().run(receive)


@pytest.mark.parametrize(
    "carrier",
    [
        {},
        None,
        [],
        {"traceparent": "rubbish"},
        {"traceparent": "00-0-0-0"},
        {"traceparent": b"\xff\xfe"},
        {"traceparent": {"StringValue": None}},
        {"traceparent": {}},
    ],
)
def test_invalid_carrier_leaves_the_span_unchanged(carrier: Any) -> None:
    before = trace.get_current_span()
    with OtelPropagator().extract(carrier):
        assert trace.get_current_span() is before


class Broken(TraceContextTextMapPropagator):
    def inject(self, *args: Any, **kwargs: Any) -> None:
        raise RuntimeError("inject")

    def extract(self, *args: Any, **kwargs: Any) -> Any:
        raise RuntimeError("extract")


def test_propagator_errors_are_logged_and_not_raised(caplog: pytest.LogCaptureFixture) -> None:
    before = get_current()
    propagator = OtelPropagator(Broken())

    propagator.inject({})
    with propagator.extract({}):
        assert before.items() <= get_current().items()

    assert get_current() is before
    assert [record.levelname for record in caplog.records] == ["ERROR", "ERROR"]


def test_context_attached_inside_extract_is_discarded() -> None:
    def work() -> None:
        with OtelPropagator().extract({"traceparent": PARENT}):
            attach(baggage.set_baggage("a", "b"))
        assert not baggage.get_all()

    contextvars.copy_context().run(work)


def test_set_propagator_installs_it_on_the_dispatcher() -> None:
    before = heliograph.set_propagator(OtelPropagator())
    try:
        assert isinstance(heliograph.propagator(), OtelPropagator)
    finally:
        heliograph.set_propagator(before)
