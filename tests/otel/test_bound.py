# SPDX-License-Identifier: Apache-2.0
"""Bound fields, as a collector and a downstream service receive them."""

from __future__ import annotations

import contextvars
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import baggage, context, trace

import heliograph
from heliograph import Telemetry
from heliograph.apps.collect import NumberPoint
from heliograph.apps.collect._conformance.expected import of_documents
from heliograph.apps.collect._conformance.validator import Validator
from heliograph.catalog import load_text
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import exporting, run_script

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  tenant: {type: string, brief: The customer's firm, context: baggage, attribute: shop.tenant.name}
  seat: {type: int, brief: The seat, context: baggage}
  vip: {type: bool, brief: Whether the customer is, context: baggage}
  note: {type: string, brief: Not exported, context: local, attribute: none}
  email: {type: string, brief: An address, sensitivity: sensitive}
  count: {type: int, unit: "{order}", brief: How many}
  order: {type: string, brief: The order, cardinality: high}
events:
  shop.order.placed: {brief: Placed, measurements: ["count?"], metadata: ["order?", "tenant?"]}
  shop.stock.checked: {brief: Checked}
spans:
  shop.checkout: {brief: An order is paid, metadata: ["order?", "email?"]}
metrics:
  shop.orders: {brief: Orders, instrument: counter, event: shop.order.placed, tags: [tenant]}
  shop.checks: {brief: Checks, instrument: counter, event: shop.stock.checked}
"""

PROGRAM = """\
import http.server, logging, threading
import requests
import heliograph
from heliograph import otel
from heliograph.handlers import JsonLines
from opentelemetry import trace

class NextService(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        print(self.headers["baggage"])
        with heliograph.propagator().extract(self.headers):
            heliograph.execute("shop.stock.checked", {})
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass

server = http.server.HTTPServer(("127.0.0.1", 0), NextService)
threading.Thread(target=server.serve_forever, daemon=True).start()
otel.configure(auto_instrument=True, catalogs="shop.yaml", exit_timeout=60)
logging.basicConfig(format="%(levelname)s trace=%(otelTraceID)s tenant=%(tenant)s %(message)s")
lines = JsonLines("events.jsonl")
heliograph.attach_many("lines", ["shop.order.placed", "shop.checkout.stop"], lines)

with heliograph.bind(tenant="acme", region="north"):
    with trace.get_tracer("library").start_as_current_span("GET /order"):
        with heliograph.span("shop.checkout", {"order": "A-17"}):
            heliograph.execute("shop.order.placed", {"count": 1})
            logging.getLogger("shop").warning("placed")
            requests.get("http://127.0.0.1:%d" % server.server_port)
"""


@pytest.mark.medium
def test_bound_fields_reach_all_telemetry_of_a_request(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text(SHOP)
    with FakeCollector() as collector, Rotel(collector.http, "http", tmp_path) as rotel:
        done = run_script(PROGRAM, export_to=rotel, cwd=tmp_path)
        request, checkout, call = (
            collector.span("GET /order"),
            collector.span("shop.checkout"),
            collector.span("GET"),
        )
        placed, checked = collector.log("shop.order.placed"), collector.log("shop.stock.checked")
        collector.wait_until(lambda: any(log.body == "placed" for log in collector.logs))
        (logged,) = [log for log in collector.logs if log.body == "placed"]
        orders, checks = collector.metric("shop.orders"), collector.metric("shop.checks")

    for item in (request, checkout, call, placed, logged):
        assert item.attributes["shop.tenant.name"] == "acme"
        assert item.attributes["region"] == "north"
        assert "tenant" not in item.attributes

    # The downstream service only receives the fields that are declared as baggage.
    assert done.stdout == "tenant=acme\n"
    assert checked.attributes == {"shop.tenant.name": "acme"}
    assert checked.trace_id == request.trace_id

    # Metrics have the field if they declare it as a tag.
    assert [point.attributes for point in orders.points] == [{"shop.tenant.name": "acme"}]
    assert [point.attributes for point in checks.points] == [{}]

    # The application's log lines have the field and the trace ID.
    assert f"WARNING trace={request.trace_id} tenant=acme placed" in done.stderr
    lines = [json.loads(line) for line in (tmp_path / "events.jsonl").read_text().splitlines()]
    for line in lines:
        assert (line["trace_id"], line["span_id"]) == (request.trace_id, checkout.span_id)
        assert line["metadata"]["tenant"] == "acme"


@pytest.fixture
def export(telemetry: Telemetry, collector: FakeCollector) -> Callable[..., FakeCollector]:
    """Export the events of a function, which may leave fields bound in its enclosing block."""

    def run(function: Callable[[], object], **options: Any) -> FakeCollector:
        with exporting(collector, SHOP, telemetry=telemetry, **options), heliograph.bind():
            contextvars.copy_context().run(function)
        return collector

    return run


@pytest.mark.medium
def test_span_has_the_fields_bound_at_its_start_and_end(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        with heliograph.bind(tenant="anonymous", region="north"):
            checkout = telemetry.span("shop.checkout", {"order": "A-17"})
            checkout.__enter__()
        heliograph.bind(tenant="acme")
        with heliograph.bind(step="pay"):
            telemetry.execute("shop.order.placed", {})
        checkout.__exit__(None, None, None)

    collector = export(work)

    span, placed = (
        collector.span("shop.checkout").attributes,
        collector.log("shop.order.placed").attributes,
    )
    assert span == {"shop.order": "A-17", "shop.tenant.name": "acme", "region": "north"}
    assert placed == {"shop.tenant.name": "acme", "step": "pay"}


def test_span_ignores_the_fields_of_another_context_that_ends_it(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def end(checkout: Any) -> None:
        heliograph.bind(tenant="ajax", region="south").keep()
        checkout.__exit__(None, None, None)

    def work() -> None:
        with heliograph.bind(tenant="acme"):
            checkout = telemetry.span("shop.checkout")
            checkout.__enter__()
        contextvars.Context().run(end, checkout)

    assert export(work).span("shop.checkout").attributes == {"shop.tenant.name": "acme"}


@pytest.mark.medium
def test_event_metadata_takes_precedence_over_a_bound_field(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        heliograph.bind(tenant="acme", order="A-1")
        telemetry.execute("shop.order.placed", {}, {"tenant": "ajax", "order": "A-17"})

    attributes = export(work).log("shop.order.placed").attributes
    assert attributes == {"shop.tenant.name": "ajax", "shop.order": "A-17"}


def test_bound_values_are_converted_and_sensitive_ones_omitted(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    class Broken:
        def __repr__(self) -> str:
            raise RuntimeError

    def work() -> None:
        heliograph.bind(seat="no number", vip=True, note="x", email="a@b.example")
        heliograph.bind({"\udcff": 1, "cart": ["a", 2]}, huge=2**70, broken=Broken())
        with telemetry.span("shop.checkout"):
            pass

    attributes = dict(export(work).span("shop.checkout").attributes)
    assert attributes.pop("broken", "") is not None
    assert attributes == {"shop.vip": True, "\\udcff": 1, "cart": '["a", 2]', "huge": str(2**70)}


def test_orphan_has_the_fields_bound_at_its_start(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        heliograph.bind(tenant="acme")
        telemetry.span("shop.checkout").__enter__()

    collector = export(work)
    attributes = collector.span("shop.checkout").attributes
    assert attributes == {"heliograph.orphan": True, "shop.tenant.name": "acme"}


@pytest.mark.medium
def test_validator_accepts_a_context_field_from_another_catalog(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    mail = """
catalog: mail
version: 1.0.0
brief: Mails
spans: {shop.checkout: {brief: Another library's}}
"""

    def work() -> None:
        heliograph.bind(tenant="acme")
        with telemetry.span("shop.checkout"):
            telemetry.execute("shop.stock.checked", {})

    collector = export(work)
    for documents, problems in (((SHOP,), []), ((mail,), ["shop.tenant.name"])):
        validator = Validator(
            of_documents([load_text(item) for item in documents]), only=["shop.checkout"]
        )
        for batch in collector.batches:
            validator.add(batch)
        assert [item.detail for item in validator.findings.all()] == problems
    both = of_documents([load_text(mail), load_text(SHOP)])
    assert "shop.tenant.name" in both.spans["shop.checkout"].attributes


def test_incoming_baggage_only_binds_accepted_names(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    headers = {"baggage": "tenant=acme,seat=7,vip=true,role=admin,lane=fast,order=A-1"}

    def work() -> None:
        with telemetry.propagator.extract(headers):
            assert heliograph.bound() == {"tenant": "acme", "seat": 7, "vip": True, "lane": "fast"}
            heliograph.bind(tenant="ajax")
            assert heliograph.bound()["tenant"] == "ajax"
        assert heliograph.bound() == {}
        with telemetry.propagator.extract({"baggage": "seat=first,vip=perhaps"}):
            assert heliograph.bound() == {}

    export(work, baggage="lane")
    with context_of("tenant", "acme"):
        assert heliograph.bound() == {}


def test_outgoing_baggage_only_has_selected_fields(
    telemetry: Telemetry, export: Callable[..., FakeCollector], caplog: pytest.LogCaptureFixture
) -> None:
    sent: list[dict[str, str]] = []

    def work() -> None:
        heliograph.bind(user=7, cart=["a"], email="a@b.example", text="x" * 5000, baggage=True)
        heliograph.bind({"two words": 1}, baggage=True)
        heliograph.bind(tenant="Käse & Co", vip=False, region="north")
        for _ in range(2):
            sent.append({})
            telemetry.propagator.inject(sent[-1])

    export(work)

    # Newer versions of the OpenTelemetry API encode a space as %20.
    assert [sorted(item["baggage"].replace("%20", "+").split(",")) for item in sent] == [
        ["tenant=K%C3%A4se+%26+Co", "user=7", "vip=false"]
    ] * 2
    refused = [item for item in caplog.messages if "can't be propagated" in item]
    assert len(refused) == 3


def test_incoming_baggage_is_ignored_without_propagation(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        with context_of("tenant", "acme"):
            assert heliograph.bound() == {}

    export(work, propagate=False)


class context_of:  # noqa: N801 - it reads like a function
    """OpenTelemetry's context with a value in its baggage."""

    def __init__(self, name: str, value: str) -> None:
        self.context = baggage.set_baggage(name, value)

    def __enter__(self) -> None:
        self.token = context.attach(self.context)

    def __exit__(self, *_: object) -> None:
        context.detach(self.token)


@pytest.mark.medium
def test_metrics_are_tagged_with_incoming_baggage(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        with telemetry.propagator.extract({"baggage": "tenant=acme"}):
            telemetry.execute("shop.order.placed", {})

    (point,) = export(work).metric("shop.orders").points
    assert isinstance(point, NumberPoint)
    assert (point.value, point.attributes) == (1, {"shop.tenant.name": "acme"})


def test_attribute_set_on_the_span_takes_precedence_over_a_bound_field(harness) -> None:
    with heliograph.bind(tenant="bound", region="eu"), harness.telemetry.span("bakery.knead"):
        trace.get_current_span().set_attribute("tenant", "explicit")

    assert harness.span("bakery.knead").attributes == {"tenant": "explicit", "region": "eu"}
