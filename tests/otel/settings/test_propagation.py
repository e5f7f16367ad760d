# SPDX-License-Identifier: Apache-2.0
"""Trace context crosses a component's wire through the core's propagator."""

from __future__ import annotations

import contextvars
from typing import Any

import pytest
from opentelemetry import baggage, trace
from opentelemetry.context import attach, get_current
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from redis import Redis

import heliograph
from heliograph.otel.settings.propagation import OtelPropagator
from tests.otel.bridge_harness import BridgeHarness

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def test_spans_link_across_a_wire(harness: BridgeHarness) -> None:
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


def test_a_batch_links_to_the_traces_of_its_messages(harness: BridgeHarness) -> None:
    propagator = OtelPropagator()
    with harness.telemetry.span("bakery.bake"):
        for headers in ({"traceparent": PARENT}, [(b"traceparent", PARENT.encode())], {}, None, 7):
            propagator.link(headers)
        heliograph.Propagator().link({"traceparent": PARENT})

    links = harness.span("bake bread").links
    assert [each.context.span_id for each in links] == [0xB7AD6B7169203331] * 2


def test_baggage_travels_along() -> None:
    def send() -> dict[str, str]:
        attach(baggage.set_baggage("tenant", "7"))
        carrier: dict[str, str] = {}
        OtelPropagator().inject(carrier)
        return carrier

    carrier = contextvars.copy_context().run(send)

    with OtelPropagator().extract(carrier):
        assert baggage.get_baggage("tenant") == "7"
    assert baggage.get_baggage("tenant") is None


def test_a_format_of_ones_own_may_be_chosen() -> None:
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
def test_headers_are_taken_as_message_queues_give_them(headers: Any) -> None:
    with OtelPropagator().extract(headers):
        assert trace.get_current_span().get_span_context().span_id == 0xB7AD6B7169203331


@pytest.mark.thorough
def test_a_trace_goes_on_over_a_redis_stream(redis_url: str, harness: BridgeHarness) -> None:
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
def test_a_broken_context_changes_nothing(carrier: Any) -> None:
    before = trace.get_current_span()
    with OtelPropagator().extract(carrier):
        assert trace.get_current_span() is before


class Broken(TraceContextTextMapPropagator):
    def inject(self, *args: Any, **kwargs: Any) -> None:
        raise RuntimeError("inject")

    def extract(self, *args: Any, **kwargs: Any) -> Any:
        raise RuntimeError("extract")


def test_a_broken_propagator_is_logged_and_never_raised(caplog: pytest.LogCaptureFixture) -> None:
    before = get_current()
    propagator = OtelPropagator(Broken())

    propagator.inject({})
    with propagator.extract({}):
        assert get_current() is before

    assert [record.levelname for record in caplog.records] == ["ERROR", "ERROR"]


def test_a_context_changed_meanwhile_is_left_alone() -> None:
    def work() -> None:
        with OtelPropagator().extract({"traceparent": PARENT}):
            attach(other := baggage.set_baggage("a", "b"))
        assert get_current() is other

    contextvars.copy_context().run(work)


def test_components_find_it_as_the_dispatchers_propagator() -> None:
    before = heliograph.set_propagator(OtelPropagator())
    try:
        assert isinstance(heliograph.propagator(), OtelPropagator)
    finally:
        heliograph.set_propagator(before)
