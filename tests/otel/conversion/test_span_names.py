# SPDX-License-Identifier: Apache-2.0
"""Span name templates, as a collector receives them."""

from __future__ import annotations

from contextlib import suppress

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from heliograph import Telemetry, otel
from heliograph._tools.checks.lint import lint
from heliograph.apps.collect._conformance.expected import of_documents
from heliograph.apps.collect._conformance.validator import Validator
from heliograph.catalog import Catalog, load_text
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  method: {type: string, brief: The method, examples: [GET]}
  route: {type: string, brief: The route, examples: [/orders]}
  order: {type: string, brief: The order's id, cardinality: high, examples: [A-17]}
  token: {type: string, brief: A secret, sensitivity: sensitive, examples: [x]}
  result: {type: result, brief: What came of it}
spans:
  shop.request:
    brief: Somebody asks
    span_name: "{method} {route}"
    metadata: [method, "order?", "token?"]
    stop: {metadata: ["route?", "result?"]}
"""


def names(collector: FakeCollector) -> list[str]:
    return [span.name for span in collector.spans]


def requests(telemetry: Telemetry) -> None:
    with telemetry.span("shop.request", {"method": "GET"}) as request:
        request.metadata["route"] = "/orders/{id}"
    with telemetry.span("shop.request", {"method": "PUT"}):
        pass  # no route was found
    with suppress(KeyError), telemetry.span("shop.request", {"method": "GET"}) as request:
        request.metadata["route"] = "/orders"
        raise KeyError
    with telemetry.span("shop.request", {"method": ""}):
        pass
    with telemetry.span("shop.request", {"method": "GET"}):
        trace.get_current_span().update_name("the program's own")


EXPECTED_NAMES = ["GET /orders/{id}", "PUT", "GET /orders", "shop.request", "the program's own"]


def test_name_template_is_filled_from_fields(collector: FakeCollector) -> None:
    with exporting(collector, SHOP) as app:
        requests(app.telemetry)

    assert names(collector) == EXPECTED_NAMES


@pytest.mark.parametrize("touched", [False, True])
def test_name_template_is_filled_with_an_application_provider(
    telemetry: Telemetry, touched: bool
) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    if touched:  # then each span is one of the SDK's
        telemetry.attach(
            "touch", "shop.request.start", lambda *_: trace.get_current_span().set_attribute("a", 1)
        )
    with otel.instrument(
        Catalog([load_text(SHOP)]),
        tracer_provider=provider,
        signals=["traces"],
        telemetry=telemetry,
    ):
        requests(telemetry)

    assert [span.name for span in exporter.get_finished_spans()] == EXPECTED_NAMES


@pytest.mark.medium
def test_validator_recognizes_templated_names(collector: FakeCollector) -> None:
    validator = Validator(of_documents([load_text(SHOP)]))
    with exporting(collector, SHOP) as app:
        requests(app.telemetry)
    for batch in collector.batches:
        validator.add(batch)

    assert validator.findings.all() == []
    assert [item.count for item in validator.expected.spans.values()] == [5]


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("{method} {route}", ""),
        ("{method} {order}", "'order' has high cardinality"),
        ("{token}", "'token' is sensitive"),
        ("{result}", "'result' is of type result"),
        ("{mehtod}", "no event of the span carries 'mehtod'"),
    ],
)
def test_catalog_check_reports_unsuitable_name_fields(name: str, problem: str) -> None:
    found = lint(load_text(SHOP.replace("{method} {route}", name)))

    assert [item.rule for item in found if problem in item.message] == ["span-name"] * bool(problem)


@pytest.mark.medium
def test_span_name_without_a_field_is_exported_verbatim(collector: FakeCollector) -> None:
    text = SHOP.replace("{method} {route}", "{operation} {method}")
    with exporting(collector, text) as app:
        requests(app.telemetry)

    assert names(collector)[0] == "{operation} GET"


SHARED_KEYS = """\
catalog: shop
version: 1.0.0
brief: A shop
exceptions: class
fields:
  role: {type: string, key: user, brief: Role, attribute: shop.role}
  email: {type: string, key: user, brief: Email address, sensitivity: sensitive}
  cause: {type: string, key: reason, brief: Cause of the refund}
  refund_kind: {type: string, key: kind, brief: Kind of refund}
spans:
  shop.login:
    brief: A user logs in
    span_name: "login {role}"
    start: {metadata: [role]}
    stop: {metadata: [email]}
  shop.refund:
    brief: An order is refunded
    span_name: "{refund_kind} refund {cause}"
    start: {metadata: [refund_kind, cause]}
"""


@pytest.mark.medium
@pytest.mark.parametrize("fails", [False, True])
def test_sensitive_stop_value_is_not_exported_as_the_start_field_with_its_key(
    collector: FakeCollector, fails: bool
) -> None:
    with (
        exporting(collector, SHARED_KEYS) as app,
        suppress(KeyError),
        app.telemetry.span("shop.login", {"user": "admin"}) as login,
    ):
        login.metadata["user"] = "ada@example.org"
        if fails:
            raise KeyError

    [span] = collector.spans
    assert span.attributes["shop.role"] == "admin"
    assert "ada" not in span.name


def test_name_field_with_the_key_of_a_sensitive_field_fails_the_check() -> None:
    [error] = [finding for finding in lint(load_text(SHARED_KEYS)) if finding.level == "error"]

    assert error.subject == "shop.login"
    assert "sensitive" in error.message


@pytest.mark.medium
def test_exception_does_not_replace_start_fields_in_the_name(collector: FakeCollector) -> None:
    with (
        exporting(collector, SHARED_KEYS) as app,
        suppress(ValueError),
        app.telemetry.span("shop.refund", {"kind": "full", "reason": "late"}),
    ):
        raise ValueError("ada@example.org")

    assert names(collector) == ["full refund late"]
