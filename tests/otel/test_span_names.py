# SPDX-License-Identifier: Apache-2.0
"""Spans that are called after their fields, as a collector gets them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from heliograph import Telemetry, otel
from heliograph.apps.verdict.expected import of_documents
from heliograph.apps.verdict.validator import Validator
from heliograph.catalog import Catalog, load_text
from heliograph.catalog.checks.lint import lint
from tests.support.collectors import FakeCollector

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


def names(far: FakeCollector) -> list[str]:
    return [span.name for span in far.spans]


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


NAMED = ["GET /orders/{id}", "PUT", "GET /orders", "shop.request", "the program's own"]


def test_a_span_is_called_after_its_fields(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    assert names(export(SHOP, lambda: requests(telemetry))) == NAMED


@pytest.mark.parametrize("touched", [False, True])
def test_so_it_is_by_the_applications_own_provider(telemetry: Telemetry, touched: bool) -> None:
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

    assert [span.name for span in exporter.get_finished_spans()] == NAMED


def test_strict_checks_know_such_spans(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    judge = Validator(of_documents([load_text(SHOP)]))
    far = export(SHOP, lambda: requests(telemetry))
    for batch in far.batches:
        judge.add(batch)

    assert judge.findings.all() == []
    assert [each.count for each in judge.expected.spans.values()] == [5]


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
def test_the_check_names_fields_that_do_not_belong_there(name: str, problem: str) -> None:
    found = lint(load_text(SHOP.replace("{method} {route}", name)))

    assert [each.rule for each in found if problem in each.message] == ["span-name"] * bool(problem)


def test_span_name_without_a_field_is_exported_verbatim(
    telemetry: Telemetry, export: Callable[..., FakeCollector]
) -> None:
    text = SHOP.replace("{method} {route}", "{operation} {method}")

    assert names(export(text, lambda: requests(telemetry)))[0] == "{operation} GET"
