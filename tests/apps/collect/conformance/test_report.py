# SPDX-License-Identifier: Apache-2.0
"""The validation report as text, JSON and JUnit XML."""

from __future__ import annotations

import json
from typing import Any
from xml.etree import ElementTree

import pytest

from heliograph.apps.collect import Batch
from heliograph.apps.collect._conformance.expected import of_documents
from heliograph.apps.collect._conformance.report import (
    Outcome,
    conclude,
    junit,
    lines,
    outcome_to_json,
)
from heliograph.apps.collect._conformance.validator import Validator
from heliograph.catalog import load_text
from tests.support.conformance_samples import (
    ORDER_ATTRIBUTES,
    PLACED_ATTRIBUTES,
    SHOP_CATALOG,
    build_source,
    counter_batch,
    log_batch,
    span_batch,
)
from tests.support.otlp_samples import TRACE_ID


def outcome(*batches: Batch, **options: Any) -> Outcome:
    validator = Validator(of_documents([load_text(SHOP_CATALOG, "shop.yaml")]))
    for batch in batches:
        validator.add(batch)
    return conclude(validator, **options)


def text(concluded: Outcome) -> str:
    return "\n".join("".join(part for part, _ in line) for line in lines(concluded))


INVALID_SPAN = span_batch(
    "shop.checkout", ORDER_ATTRIBUTES | {"ordr.id": 1, "shop.coupon": 1, "shop.customer": "Ada"}
)


def test_report_has_problem_location_and_fix() -> None:
    concluded = outcome(
        INVALID_SPAN, INVALID_SPAN, log_batch("shop.order.made", PLACED_ATTRIBUTES), coverage=True
    )

    assert (
        text(concluded)
        == f"""\
shop.order.made  1 log event of web, first trace {TRACE_ID}, shop.yaml:15
  ! is deprecated; use `shop.order.placed`
shop.checkout  2 spans of web, first trace {TRACE_ID}, shop.yaml:17
  ✗ attribute `ordr.id` is not declared; did you mean `shop.order.id`?
  ✗ attribute `shop.coupon` is not declared; declare it, or remove it
  ✗ attribute `shop.customer` is sensitive; remove it: it must not be exported
2 of 4 declared signals were never received; run the code that emits them
  ✗ shop.order.placed  log event, shop.yaml:14
  ✗ shop.orders  metric, shop.yaml:22
Telemetry failed: 6 findings in 2 spans, 0 metric points, 1 log record."""
    )


def test_warnings_fail_only_a_strict_run() -> None:
    old = log_batch("shop.order.made", PLACED_ATTRIBUTES)

    assert outcome(old).result == "passed"
    assert outcome(old, strict=True).result == "failed"


@pytest.mark.parametrize(
    ("batches", "summary"),
    [
        ((), "Nothing arrived; does the application initialize OpenTelemetry"),
        (
            (
                span_batch(
                    "GET /", origin=build_source(scope="@opentelemetry/instrumentation-http")
                ),
            ),
            "Nothing to validate: 1 span",
        ),
    ],
)
def test_run_without_covered_telemetry_does_not_pass(
    batches: tuple[Batch, ...], summary: str
) -> None:
    concluded = outcome(*batches, strict=True, coverage=True)

    assert concluded.result == "nothing"
    assert text(concluded).startswith(summary)


def test_coverage_requires_exception_events_only_on_request() -> None:
    valid_batches = (
        span_batch("shop.checkout", ORDER_ATTRIBUTES),
        counter_batch("shop.orders", {}),
        log_batch("shop.order.placed", PLACED_ATTRIBUTES),
    )

    assert outcome(*valid_batches, coverage=True).result == "passed"
    with_exceptions = outcome(*valid_batches, coverage=True, exceptions=True)
    assert [finding.name for finding in with_exceptions.findings] == ["shop.checkout.exception"]


@pytest.mark.medium
def test_report_stays_below_1_mb() -> None:
    """The report is limited to 500 findings."""
    validator = Validator(of_documents([load_text(SHOP_CATALOG, "shop.yaml")]))
    letters = str.maketrans("0123456789", "klmnopqrst")
    for number in range(1000):
        name = str(number).translate(letters) * 100
        (first,) = span_batch("shop.checkout", ORDER_ATTRIBUTES | {name: 1}).spans
        (other,) = span_batch(name).spans
        validator.add(Batch(spans=(first, other)))

    concluded = conclude(validator, coverage=True)

    assert concluded.omitted_count == 1500
    assert len(json.dumps(outcome_to_json(concluded))) < 1_000_000
    assert len(junit(concluded)) < 1_000_000
    assert len(text(concluded)) < 1_000_000


def test_junit_has_a_case_for_each_signal() -> None:
    concluded = outcome(
        INVALID_SPAN, span_batch("a\x00b"), run_errors=["`npm test` exited with status 1"]
    )

    suite = ElementTree.fromstring(junit(concluded))[0]

    cases = {case.get("name"): case for case in suite}
    assert list(cases) == ["shop.checkout", "shop.order.placed", "shop.orders", "a\ufffdb", "run"]
    assert {name: [part.tag for part in case] for name, case in cases.items()} == {
        "shop.checkout": ["failure"],
        "shop.order.placed": ["skipped"],
        "shop.orders": ["skipped"],
        "a\ufffdb": ["failure"],
        "run": ["failure"],
    }
    assert (suite.get("tests"), suite.get("failures"), suite.get("skipped")) == ("5", "3", "2")
    failure = cases["shop.checkout"][0]
    assert "did you mean `shop.order.id`?" in (failure.text or "")
    assert "shop.coupon" in (failure.text or "")


@pytest.mark.parametrize(("strict", "failures"), [(False, "0"), (True, "1")])
def test_junit_fails_on_a_warning_only_if_the_run_does(strict, failures):
    report = junit(outcome(log_batch("shop.order.made", PLACED_ATTRIBUTES), strict=strict))

    assert ElementTree.fromstring(report)[0].get("failures") == failures
    assert b"is deprecated" in report


@pytest.mark.parametrize(
    ("batches", "result"),
    [([], "nothing"), ([span_batch("shop.checkout", ORDER_ATTRIBUTES)], "passed")],
)
def test_refused_requests_are_reported_without_strict(batches, result):
    concluded = outcome(*batches, refused={400: 2}, refusal="POST /v1/traces", known=["a b c"])

    assert (concluded.result, concluded.stale_baseline) == (result, ())
    assert "2 requests were refused" in text(concluded)
    assert "initialize OpenTelemetry" not in text(concluded)
