# SPDX-License-Identifier: Apache-2.0
"""W3C Baggage, as services in other languages read and write it."""

from __future__ import annotations

import contextvars
from enum import Enum

import pytest
from opentelemetry import baggage, propagate
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.context import attach, get_current
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.propagators.textmap import default_getter, default_setter

import heliograph
from heliograph import Telemetry
from heliograph.catalog import Catalog, load_text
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
def test_header_is_parsed(propagator, header, fields):
    assert received(propagator, {"Baggage": header}) == fields


def test_header_is_percent_encoded(propagator):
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


def test_properties_are_forwarded_with_an_unchanged_value(propagator):
    with propagator.extract({"baggage": "a=1;ttl=3;secret,b=2;x=1,c=3;split\r\nline"}):
        assert sent(propagator) == "a=1;ttl=3;secret,b=2;x=1,c=3"
        assert sent(propagator, b="4") == "a=1;ttl=3;secret,b=4,c=3"


def test_baggage_is_ignored_without_the_baggage_propagator(monkeypatch):
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    from heliograph.otel._propagation.baggage import _BoundFieldsPropagator

    only_traces = _BoundFieldsPropagator(TraceContextTextMapPropagator())
    headers = {}
    only_traces.inject(headers, baggage.set_baggage("tenant", "acme"))
    assert headers == {}
    assert not baggage.get_all(only_traces.extract({"baggage": "tenant=acme"}))
    assert heliograph.bound() == {}


def test_entry_that_crosses_the_size_limit_is_dropped_whole(propagator):
    header = f"a={'x' * 4000},b={'x' * 4173},tenant=1234567890"

    assert list(received(propagator, {"baggage": header})) == ["a", "b"]


@pytest.mark.parametrize("base", [str, None])
def test_bound_enum_member_is_sent_as_its_value(propagator, base):
    plan = Enum("Plan", {"PRO": "pro"}, type=base).PRO

    with heliograph.bind(plan=plan, baggage=True):
        assert sent(propagator) == "plan=pro"


def test_accepted_field_has_its_declared_type():
    document = load_text(
        "catalog: shards\nversion: 1.0.0\nbrief: Shards\n"
        "fields: {shard: {type: int, brief: Shard number, context: local}}"
    )
    telemetry = Telemetry()
    with (
        configure("none", catalogs=Catalog([document]), telemetry=telemetry, baggage="shard"),
        telemetry.propagator.extract({"baggage": "shard=7"}),
    ):
        assert heliograph.bound()["shard"] == 7


class VendorPropagator(W3CBaggagePropagator):
    """Sends only its vendor's entry, and records the headers that it receives."""

    def __init__(self):
        self.headers = []

    def inject(self, carrier, context=None, setter=default_setter):
        setter.set(carrier, "baggage", "vendor-release=7")

    def extract(self, carrier, context=None, getter=default_getter):
        self.headers.append(getter.get(carrier, "baggage"))
        return context


@pytest.mark.parametrize("is_composite", [False, True])
def test_custom_propagator_keeps_control_of_the_header(request, is_composite):
    vendor = VendorPropagator()
    original = propagate.get_global_textmap()
    propagate.set_global_textmap(CompositePropagator([vendor]) if is_composite else vendor)
    try:
        propagator = request.getfixturevalue("propagator")

        assert sent(propagator, email="ada@example.com") == "vendor-release=7"
        assert received(propagator, {"baggage": "vendor-release=8"}) == {}
        assert vendor.headers == [["vendor-release=8"]]
    finally:
        propagate.set_global_textmap(original)


def test_none_unbinds_a_received_field_but_not_one_that_arrives_later(telemetry):
    def handle_message():
        heliograph.bind(tenant=None)
        with telemetry.propagator.extract({"baggage": "tenant=forged,plan=gold"}):
            with heliograph.bind(tenant=None, baggage=True):
                assert heliograph.bound() == {"plan": "gold"}
                assert sent(telemetry.propagator) == "plan=gold"
                heliograph.bind(tenant="acme")
                assert heliograph.bound() == {"tenant": "acme", "plan": "gold"}
            assert heliograph.bound() == {"tenant": "forged", "plan": "gold"}

    with configure("none", catalogs=Catalog([]), telemetry=telemetry, baggage=["tenant", "plan"]):
        contextvars.Context().run(handle_message)
