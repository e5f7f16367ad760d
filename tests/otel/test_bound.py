# SPDX-License-Identifier: Apache-2.0
"""What a program binds to a context, as it arrives at a collector and at the next service."""

from __future__ import annotations

import contextvars
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import baggage, context

import heliograph
from heliograph import Telemetry
from heliograph.apps.collect import NumberPoint
from heliograph.apps.verdict.expected import of_documents
from heliograph.apps.verdict.validator import Validator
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

    for each in (request, checkout, call, placed, logged):
        assert each.attributes["shop.tenant.name"] == "acme"
        assert each.attributes["region"] == "north"
        assert "tenant" not in each.attributes

    # The next service gets what the catalog names, and nothing else.
    assert done.stdout == "tenant=acme\n"
    assert checked.attributes == {"shop.tenant.name": "acme"}
    assert checked.trace_id == request.trace_id

    # Metrics have it where the catalog names it.
    assert [point.attributes for point in orders.points] == [{"shop.tenant.name": "acme"}]
    assert [point.attributes for point in checks.points] == [{}]

    # The program's own lines have it, and the trace's id.
    assert f"WARNING trace={request.trace_id} tenant=acme placed" in done.stderr
    lines = [json.loads(line) for line in (tmp_path / "events.jsonl").read_text().splitlines()]
    for line in lines:
        assert (line["trace_id"], line["span_id"]) == (request.trace_id, checkout.span_id)
        assert line["metadata"]["tenant"] == "acme"


@pytest.fixture
def export(telemetry: Telemetry, collector: FakeCollector) -> Callable[..., FakeCollector]:
    """Export the events of a function, which may leave fields bound in its copied context."""

    def run(function: Callable[[], object], **options: Any) -> FakeCollector:
        with exporting(collector, SHOP, telemetry=telemetry, **options):
            contextvars.copy_context().run(function)
        return collector

    return run


def test_a_span_has_what_is_bound_when_it_begins_and_when_it_ends(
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


def test_a_span_that_ends_in_another_context_has_none_of_its_fields(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def end(checkout: Any) -> None:
        heliograph.bind(tenant="ajax", region="south")
        checkout.__exit__(None, None, None)

    def work() -> None:
        with heliograph.bind(tenant="acme"):
            checkout = telemetry.span("shop.checkout")
            checkout.__enter__()
        contextvars.Context().run(end, checkout)

    assert export(work).span("shop.checkout").attributes == {"shop.tenant.name": "acme"}


@pytest.mark.medium
def test_an_events_own_field_wins(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        heliograph.bind(tenant="acme", order="A-1")
        telemetry.execute("shop.order.placed", {}, {"tenant": "ajax", "order": "A-17"})

    attributes = export(work).log("shop.order.placed").attributes
    assert attributes == {"shop.tenant.name": "ajax", "shop.order": "A-17"}


def test_values_are_exported_as_declared_and_what_is_sensitive_stays(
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


def test_a_span_that_never_ends_has_what_was_bound_when_it_began(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        heliograph.bind(tenant="acme")
        telemetry.span("shop.checkout").__enter__()

    collector = export(work)
    attributes = collector.span("shop.checkout").attributes
    assert attributes == {"heliograph.orphan": True, "shop.tenant.name": "acme"}


@pytest.mark.medium
def test_strict_checks_of_all_catalogs_know_what_one_declares(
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
        judge = Validator(
            of_documents([load_text(each) for each in documents]), only=["shop.checkout"]
        )
        for batch in collector.batches:
            judge.add(batch)
        assert [each.detail for each in judge.findings.all()] == problems
    both = of_documents([load_text(mail), load_text(SHOP)])
    assert "shop.tenant.name" in both.spans["shop.checkout"].attributes


def test_strangers_can_bind_only_what_is_named(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    headers = {"baggage": "tenant=acme,seat=7,vip=true,role=admin,lane=fast,order=A-1"}

    def work() -> None:
        with telemetry.propagator.extract(headers):
            assert heliograph.bound() == {"tenant": "acme", "seat": 7, "vip": True, "lane": "fast"}
            heliograph.bind(tenant="ajax")
            assert heliograph.bound()["tenant"] == "ajax"
        assert heliograph.bound() == {"tenant": "ajax"}
        with telemetry.propagator.extract({"baggage": "seat=first,vip=perhaps"}):
            assert heliograph.bound() == {"tenant": "ajax"}

    export(work, baggage="lane")
    with context_of("tenant", "acme"):
        assert heliograph.bound() == {}


def test_only_named_fields_go_to_the_next_service(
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

    # Newer versions of OpenTelemetry's API write a space as the standard has it.
    assert [sorted(each["baggage"].replace("%20", "+").split(",")) for each in sent] == [
        ["tenant=K%C3%A4se+%26+Co", "user=7", "vip=false"]
    ] * 2
    refused = [each for each in caplog.messages if "can't be propagated" in each]
    assert len(refused) == 3


def test_without_propagation_nothing_is_taken_from_strangers(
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
def test_numbers_have_the_tag_of_the_sender(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    def work() -> None:
        with telemetry.propagator.extract({"baggage": "tenant=acme"}):
            telemetry.execute("shop.order.placed", {})

    (point,) = export(work).metric("shop.orders").points
    assert isinstance(point, NumberPoint)
    assert (point.value, point.attributes) == (1, {"shop.tenant.name": "acme"})
