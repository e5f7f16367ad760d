# SPDX-License-Identifier: Apache-2.0
"""Baggage as the W3C's text has it, which services in other languages read and write."""

from __future__ import annotations

import contextvars

import pytest
from opentelemetry import baggage
from opentelemetry.context import attach, get_current

import heliograph
from heliograph import Telemetry
from heliograph.catalog import Catalog
from heliograph.otel import configure


@pytest.fixture
def propagator():
    telemetry = Telemetry()
    with configure("none", catalogs=Catalog([]), telemetry=telemetry, signals=["traces"]):
        yield telemetry.propagator


def received(propagator, headers):
    with propagator.extract(headers):
        return dict(baggage.get_all())


def sent(propagator, **fields):
    def send():
        context = get_current()
        for name, value in fields.items():
            context = baggage.set_baggage(name, value, context)
        attach(context)
        headers = {}
        propagator.inject(headers)
        return headers.get("baggage")

    return contextvars.copy_context().run(send)


@pytest.mark.parametrize(
    ("header", "fields"),
    [
        ("tenant=Salt+Pepper", {"tenant": "Salt+Pepper"}),
        ("tenant=Blue%20Harbour", {"tenant": "Blue Harbour"}),
        ("tenant=%20x%20", {"tenant": " x "}),
        ("a+b%20c = 1 ;ttl=3;secret , b=x=y", {"a+b%20c": "1", "b": "x=y"}),
        ("tenant=K%C3%A4se,bad=%FF", {"tenant": "Käse", "bad": "\ufffd"}),
        ("empty=,none,two words=1,=3,", {"empty": ""}),
        (["a=1", "b=2,a=3"], {"a": "3", "b": "2"}),
    ],
)
def test_a_header_is_read(propagator, header, fields):
    assert received(propagator, {"Baggage": header}) == fields


def test_a_header_is_written(propagator):
    assert sent(propagator) is None
    assert sent(propagator, tenant="Blue Harbour, Salt+Pepper") == (
        "tenant=Blue%20Harbour%2C%20Salt%2BPepper"
    )
    assert sent(propagator, **{"two words": 7, "a+b%": "100%"}) == "two%20words=7,a+b%=100%25"


def test_oversized_baggage_is_omitted_and_the_rest_is_sent(propagator):
    values = {"a": "x" * 5000, "b": "y" * 4000, "c": "z" * 4000, "d": "z" * 4000, "e": 1}
    names = [each[0] for each in sent(propagator, **values).split(",")]
    assert names == ["b", "c", "e"]
    assert len(received(propagator, {"baggage": ",".join(f"n{n}=1" for n in range(500))})) == 180


def test_properties_are_sent_on_with_their_value(propagator):
    with propagator.extract({"baggage": "a=1;ttl=3;secret,b=2;x=1,c=3;split\r\nline"}):
        assert sent(propagator) == "a=1;ttl=3;secret,b=2;x=1,c=3"
        assert sent(propagator, b="4") == "a=1;ttl=3;secret,b=4,c=3"


def test_a_program_that_sends_no_baggage_reads_none(monkeypatch):
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    from heliograph.otel.settings.baggage import _BoundFieldsPropagator

    only_traces = _BoundFieldsPropagator(TraceContextTextMapPropagator())
    headers = {}
    only_traces.inject(headers, baggage.set_baggage("tenant", "acme"))
    assert headers == {}
    assert not baggage.get_all(only_traces.extract({"baggage": "tenant=acme"}))
    assert heliograph.bound() == {}
