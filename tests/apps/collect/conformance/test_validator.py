# SPDX-License-Identifier: Apache-2.0
"""The validator reports each violation of a catalog once, and accepts valid telemetry."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heliograph.apps.collect import Batch, SpanEvent, decode
from heliograph.apps.collect._conformance.expected import of_documents
from heliograph.apps.collect._conformance.findings import VerdictFinding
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
from tests.support.otlp_samples import TRACE_ID, logs_request, metrics_request, traces_request


def validate(*batches: Batch, **options: Any) -> Validator:
    validator = Validator(of_documents([load_text(SHOP_CATALOG, "shop.yaml")]), **options)
    for batch in batches:
        validator.add(batch)
    return validator


def findings_for(*batches: Batch, **options: Any) -> list[VerdictFinding]:
    return validate(*batches, **options).findings.all()


@pytest.mark.parametrize(
    "batch",
    [
        span_batch("shop.checkout", ORDER_ATTRIBUTES),
        span_batch(
            "shop.checkout",
            ORDER_ATTRIBUTES | {"shop.method": "card", "shop.tags": ["gift", "heavy"]},
        ),
        # JavaScript sends 3.0 as 3, and the count 3 as 3.0.
        span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.weight": 3}),
        counter_batch("shop.orders", {}, value=3.0),
        # SDKs and agents add these.
        span_batch(
            "shop.checkout",
            ORDER_ATTRIBUTES | {"thread.id": 1, "code.line.number": 2, "error.type": "x"},
        ),
        log_batch("shop.order.placed", PLACED_ATTRIBUTES),
        log_batch("", {"event.name": "shop.order.placed", **PLACED_ATTRIBUTES}),
        log_batch("", {"any": "text"}),
        # The header's value is redacted.
        log_batch("", {"http.request.header.cookie": ["[REDACTED]"]}),
        # The application is not responsible for the spans of a library.
        span_batch(
            "GET /",
            {"http.route": "/"},
            origin=build_source(scope="@opentelemetry/instrumentation-x"),
        ),
    ],
)
def test_valid_telemetry_has_no_findings(batch: Batch) -> None:
    assert findings_for(batch) == []


@pytest.mark.parametrize(
    ("batch", "rule", "name", "detail", "fix"),
    [
        (span_batch("shop.chekout"), "missing_span", "shop.chekout", "", "mean `shop.checkout`?"),
        (span_batch("stocktaking"), "missing_span", "stocktaking", "", "declare it"),
        (
            counter_batch("orders", {}),
            "missing_metric",
            "orders",
            "",
            "did you mean `shop.orders`?",
        ),
        (log_batch("shop.order.paid"), "missing_event", "shop.order.paid", "", "declare it"),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.coupon": "X"}),
            "missing_attribute",
            "shop.checkout",
            "shop.coupon",
            "declare it",
        ),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES | {"metod": "X"}),
            "missing_attribute",
            "shop.checkout",
            "metod",
            "did you mean `shop.method`?",
        ),
        (
            span_batch("shop.checkout"),
            "required_attribute_not_present",
            "shop.checkout",
            "shop.order.id",
            "set it",
        ),
        (
            log_batch("shop.order.placed", PLACED_ATTRIBUTES | {"shop.lines": "3"}),
            "type_mismatch",
            "shop.order.placed",
            "shop.lines",
            "convert it",
        ),
        (
            log_batch("shop.order.placed", PLACED_ATTRIBUTES | {"shop.lines": 3.5}),
            "type_mismatch",
            "shop.order.placed",
            "shop.lines",
            "convert it",
        ),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.tags": ["gift", 3]}),
            "type_mismatch",
            "shop.checkout",
            "shop.tags",
            "convert it",
        ),
        (
            counter_batch("shop.orders", {}, value=1.5),
            "type_mismatch",
            "shop.orders",
            "",
            "integers",
        ),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.method": "cash"}),
            "undefined_enum_variant",
            "shop.checkout",
            "shop.method",
            "one of `card`, `invoice`",
        ),
        (
            counter_batch("shop.orders", {}, unit="s"),
            "unit_mismatch",
            "shop.orders",
            "",
            "is created",
        ),
        (
            counter_batch("shop.orders", {}, unit=""),
            "unit_mismatch",
            "shop.orders",
            "",
            "is created",
        ),
        (
            counter_batch("shop.orders", {}, monotonic=None, kind="gauge"),
            "unexpected_instrument",
            "shop.orders",
            "",
            "create a counter",
        ),
        (
            counter_batch("shop.orders", ORDER_ATTRIBUTES),
            "missing_attribute",
            "shop.orders",
            "shop.order.id",
            "remove it from the metric",
        ),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.customer": "Ada"}),
            "sensitive",
            "shop.checkout",
            "shop.customer",
            "remove it",
        ),
        (
            log_batch("", {"http.request.header.authorization": "Basic x"}),
            "sensitive",
            "log record",
            "http.request.header.authorization",
            "remove it",
        ),
        (
            span_batch(
                "shop.checkout",
                ORDER_ATTRIBUTES,
                events=(SpanEvent(1, "login", {"password": "x"}),),
            ),
            "sensitive",
            "shop.checkout",
            "password",
            "remove it",
        ),
        (
            log_batch("shop.order.made", PLACED_ATTRIBUTES),
            "deprecated",
            "shop.order.made",
            "",
            "use `shop.order.placed`",
        ),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.till": 3}),
            "deprecated",
            "shop.checkout",
            "shop.till",
            "the order has it",
        ),
        (
            span_batch("shop.checkout", ORDER_ATTRIBUTES, kind="client"),
            "span_kind",
            "shop.checkout",
            "",
            "server",
        ),
    ],
)
def test_violations_produce_one_finding_each(
    batch: Batch, rule: str, name: str, detail: str, fix: str
) -> None:
    (finding,) = findings_for(batch, batch)

    assert (finding.rule, finding.name, finding.detail) == (rule, name, detail)
    assert fix in finding.fix
    assert finding.services == ["web"]
    assert finding.trace == (None if batch.metrics else TRACE_ID)


def test_resent_series_are_counted_once() -> None:
    batch = counter_batch("shop.orders", {"shop.till": 1}, {"shop.till": 2}, unit="s")

    findings = findings_for(batch, batch, batch)

    assert [(finding.rule, finding.count) for finding in findings] == [
        ("missing_attribute", 2),
        ("unit_mismatch", 2),
    ]


def test_series_are_counted_per_process() -> None:
    many = [
        counter_batch("shop.orders", {"a": n}, origin=build_source("crawler")) for n in range(9)
    ]
    few = counter_batch("shop.orders", {}, origin=build_source("web"))

    cardinality_findings = [
        finding for finding in findings_for(few, *many, few) if finding.rule == "too_varied"
    ]

    assert [
        (finding.name, finding.services, finding.count, finding.fix)
        for finding in cardinality_findings
    ] == [("shop.orders", ["crawler"], 1, "remove `a`, which has the most values")]


def test_sdk_cardinality_overflow_is_reported() -> None:
    findings = findings_for(counter_batch("shop.orders", {"otel.metric.overflow": True}))

    assert [finding.rule for finding in findings] == ["too_varied"]


def test_metric_defined_in_code_is_only_checked_for_secrets() -> None:
    origin = build_source(scope="heliograph.metrics")

    assert findings_for(counter_batch("depot.orders", {"country": "de"}, origin=origin)) == []
    [finding] = findings_for(counter_batch("depot.orders", {"password": "x"}, origin=origin))
    assert finding.rule == "sensitive"


def test_only_option_skips_other_names() -> None:
    validator = validate(
        span_batch("other.thing"),
        span_batch("shop.chekout"),
        counter_batch("shop.orders", {}),
        only=["shop.c*"],
    )

    assert [finding.name for finding in validator.findings.all()] == ["shop.chekout"]
    assert validator.validated_count == 1
    assert [signal.name for signal in validator.expected] == ["shop.checkout"]


def test_exception_message_is_sensitive_if_only_the_class_is_allowed() -> None:
    text = SHOP_CATALOG.replace("brief: A shop\n", "brief: A shop\nexceptions: class\n")
    validator = Validator(of_documents([load_text(text, "shop.yaml")]))
    raised = {"exception.type": "ValueError", "exception.message": "Ada has no money"}

    validator.add(
        span_batch("shop.checkout", ORDER_ATTRIBUTES, events=(SpanEvent(1, "exception", raised),))
    )
    validator.add(log_batch("shop.checkout.exception", ORDER_ATTRIBUTES | raised))

    assert [
        (finding.rule, finding.name, finding.detail) for finding in validator.findings.all()
    ] == [
        ("sensitive", "shop.checkout.exception", "exception.message"),
        ("sensitive", "shop.checkout", "exception.message"),
    ]


def test_span_event_is_validated_as_a_log_event() -> None:
    event = SpanEvent(1, "shop.order.placed", PLACED_ATTRIBUTES | {"shop.coupon": "X"})

    validator = validate(span_batch("shop.checkout", ORDER_ATTRIBUTES, events=(event,)))

    assert validator.expected.events["shop.order.placed"].count == 1
    assert [(finding.name, finding.detail) for finding in validator.findings.all()] == [
        ("shop.order.placed", "shop.coupon")
    ]


def test_all_value_and_point_types_are_handled() -> None:
    requests = {"traces": traces_request(), "metrics": metrics_request(), "logs": logs_request()}

    validator = validate(
        *(
            decode(signal, request.SerializeToString(), "protobuf")
            for signal, request in requests.items()
        )
    )

    assert validator.received == {"spans": 1, "points": 8, "logs": 1}
    assert {finding.rule for finding in validator.findings.all()} >= {
        "missing_span",
        "missing_metric",
    }


def test_misspelled_attribute_is_not_also_reported_as_absent() -> None:
    findings = findings_for(span_batch("shop.checkout", {"shop.ordr.id": "A-1"}))

    assert [finding.detail for finding in findings] == ["shop.ordr.id"]


def test_names_with_numbers_are_one_finding() -> None:
    names = ["order 17", "order 18", "order 2f1e7a0c-77aa", "other"]

    findings = findings_for(*(span_batch(name) for name in names))

    assert [(finding.name, finding.count, finding.fix) for finding in findings] == [
        ("order 17", 3, "put the number in its name into an attribute"),
        ("other", 1, "declare it, or exclude it with --only"),
    ]


TILL_CATALOG = """
catalog: till
version: 1.0.0
brief: A till
fields:
  desk: {type: string, brief: The desk, values: [north, south]}
  payment: {type: string, brief: How it is paid, values: [card, cash]}
  verb: {type: string, brief: What is asked, values: [GET, PUT]}
  route: {type: string, brief: Where, examples: [/bills]}
spans:
  till.open: {brief: The till is opened}
  till.pay: {brief: A bill is paid, metadata: [desk, payment], span_name: "pay by {payment}"}
  till.request:
    {brief: A request, kind: server, metadata: [verb, "route?"], span_name: "{verb} {route}"}
"""
PAYMENT_ATTRIBUTES = {"till.desk": "north", "till.payment": "card"}


def till_findings(batch: Batch) -> list[tuple[str, str, str]]:
    validator = Validator(of_documents([load_text(TILL_CATALOG, "till.yaml")]))
    validator.add(batch)
    return [(finding.rule, finding.name, finding.detail) for finding in validator.findings.all()]


@pytest.mark.parametrize(
    ("batch", "findings"),
    [
        (span_batch("pay by card", PAYMENT_ATTRIBUTES, kind="internal"), []),
        (span_batch("GET /bills", {"till.verb": "GET", "till.route": "/bills"}), []),
        (span_batch("GET", {"till.verb": "GET"}), []),
        # The name matches the template, so missing attributes are violations.
        (
            span_batch("pay by card", {"till.payment": "card"}, kind="internal"),
            [("required_attribute_not_present", "till.pay", "till.desk")],
        ),
        (
            span_batch(
                "pay by card", {"till.payment": "card", "till.dsk": "north"}, kind="internal"
            ),
            [("missing_attribute", "till.pay", "till.dsk")],
        ),
        (
            span_batch(
                "pay by cheque", PAYMENT_ATTRIBUTES | {"till.payment": "cheque"}, kind="internal"
            ),
            [("undefined_enum_variant", "till.pay", "till.payment")],
        ),
        (
            span_batch("pay by card", PAYMENT_ATTRIBUTES, kind="client"),
            [("span_kind", "till.pay", "")],
        ),
        (
            span_batch("PUT /bills", {"till.route": "/bills"}),
            [("required_attribute_not_present", "till.request", "till.verb")],
        ),
        # Another name doesn't match, even with all of the span's attributes.
        (
            span_batch("till.refund", PAYMENT_ATTRIBUTES, kind="internal"),
            [("missing_span", "till.refund", "")],
        ),
        (span_batch("refund", {"till.verb": "GET"}), [("missing_span", "refund", "")]),
        (span_batch("till.request.count", {}), [("missing_span", "till.request.count", "")]),
        # A span of an instrumentation library may match the template by chance.
        (
            span_batch(
                "GET /", {"http.route": "/"}, origin=build_source(scope="opentelemetry.http")
            ),
            [],
        ),
    ],
)
def test_span_is_matched_by_its_name_template(
    batch: Batch, findings: list[tuple[str, str, str]]
) -> None:
    assert till_findings(batch) == findings


def test_wrong_severity_is_a_warning() -> None:
    catalog = SHOP_CATALOG.replace("An order came in,", "An order came in, severity: warn,")
    validator = Validator(of_documents([load_text(catalog, "shop.yaml")]))

    validator.add(log_batch("shop.order.placed", PLACED_ATTRIBUTES))

    [finding] = validator.findings.all()
    assert (finding.rule, finding.level) == ("severity", "warning")
    assert finding.problem == "has the severity info, not warn"


def test_renamed_attribute_is_reported_with_its_new_name() -> None:
    fields = "fields:\n  place: {type: string, brief: Place, deprecated: {renamed_to: order}}\n"
    validator = Validator(
        of_documents([load_text(SHOP_CATALOG.replace("fields:\n", fields), "shop.yaml")])
    )

    validator.add(span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.place": "A-1"}))

    [finding] = validator.findings.all()
    assert (finding.rule, finding.detail) == ("deprecated", "shop.place")
    assert finding.fix == "use `shop.order.id`"


def test_similar_deprecated_attribute_does_not_hide_a_missing_required_one() -> None:
    fields = "fields:\n  order_id: {type: string, brief: Order, deprecated: {renamed_to: order}}\n"
    validator = Validator(
        of_documents([load_text(SHOP_CATALOG.replace("fields:\n", fields), "shop.yaml")])
    )

    validator.add(span_batch("shop.checkout", {"shop.order_id": "A-1"}))

    assert {(finding.rule, finding.detail) for finding in validator.findings.all()} == {
        ("deprecated", "shop.order_id"),
        ("required_attribute_not_present", "shop.order.id"),
    }


def test_series_with_equal_values_of_different_types_are_all_validated() -> None:
    catalog = SHOP_CATALOG.replace("metadata: [order, customer]", "metadata: [order, gift]")
    catalog = catalog.replace("fields:\n", "fields:\n  gift: {type: bool, brief: Gift}\n")
    validator = Validator(of_documents([load_text(f"{catalog}    tags: [gift]\n", "shop.yaml")]))

    validator.add(counter_batch("shop.orders", {"shop.gift": True}, {"shop.gift": 1}))

    [finding] = validator.findings.all()
    assert (finding.rule, finding.detail) == ("type_mismatch", "shop.gift")


RENAMED_FIELD_CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  region: {type: string, brief: Where, values: [north], deprecated: {renamed_to: area}}
  area: {type: string, brief: Where, values: [north]}
events:
  shop.old: {brief: Old, metadata: [region]}
  shop.both: {brief: On the way, metadata: [region, area]}
"""


def test_deprecated_attribute_is_allowed_with_its_replacement() -> None:
    validator = Validator(of_documents([load_text(RENAMED_FIELD_CATALOG, "shop.yaml")]))

    validator.add(log_batch("shop.both", {"shop.region": "north", "shop.area": "north"}))

    assert validator.findings.all() == []


def test_invalid_value_does_not_hide_a_deprecation() -> None:
    """Otherwise, the deprecation's line in a baseline would appear to be stale."""
    validator = Validator(of_documents([load_text(RENAMED_FIELD_CATALOG, "shop.yaml")]))

    validator.add(log_batch("shop.old", {"shop.region": "west"}))

    rules = sorted(finding.rule for finding in validator.findings.all())
    assert rules == ["deprecated", "undefined_enum_variant"]


def test_bound_fields_are_allowed_on_events_of_other_catalogs() -> None:
    bound = RENAMED_FIELD_CATALOG.replace(
        "brief: Where, values: [north]}", "brief: Where, context: local}"
    )
    other = "catalog: depot\nversion: 1.0.0\nbrief: Depot\nevents: {depot.opened: {brief: Opened}}"
    validator = Validator(
        of_documents([load_text(bound, "shop.yaml"), load_text(other, "depot.yaml")])
    )

    validator.add(log_batch("depot.opened", {"shop.area": "x"}))

    assert validator.findings.all() == []


@pytest.mark.parametrize(("version", "expected"), [("1.0.0", []), ("", ["deprecated"])])
def test_deprecated_metric_derived_from_the_catalog_is_not_reported(
    version: str, expected: list[str]
) -> None:
    """heliograph exports it along with its replacement until the catalog removes it."""
    old = "  shop.orders:\n    deprecated: {renamed_to: shop.sales}\n"
    new = "  shop.sales: {brief: Orders, instrument: counter, event: shop.order.placed}\n"
    text = SHOP_CATALOG.replace("  shop.orders:\n", new + old)
    validator = Validator(of_documents([load_text(text, "shop.yaml")]))
    source = build_source()
    origin = replace(source, scope=replace(source.scope, version=version))

    validator.add(counter_batch("shop.orders", {}, origin=origin))

    assert [finding.rule for finding in validator.findings.all()] == expected


@pytest.mark.parametrize(
    ("name", "value", "reported"),
    [
        ("http.request.header.x-csrftoken", "x", True),
        ("user.password_confirmation", "x", True),
        ("password", "***", False),
        ("session.id", "x", False),
        ("max_tokens", 5, False),
        ("token_rate", 0.5, False),
        ("otp", 123456, True),
    ],
)
def test_secret_names_come_from_the_shared_list(name, value, reported) -> None:
    assert bool(findings_for(log_batch("", {name: value}))) is reported


@pytest.mark.parametrize("first_name", ["till.open", "till.unlock"])
def test_spans_that_share_a_name_are_told_apart_by_their_attributes(first_name):
    catalog = TILL_CATALOG.replace(
        "till.open: {brief: The till is opened}",
        f"{first_name}: {{brief: A, span_name: till.open, metadata: [desk]}}\n"
        "  till.reopen: {brief: B, span_name: till.open, metadata: [desk, payment]}",
    )
    validator = Validator(of_documents([load_text(catalog, "till.yaml")]))

    validator.add(span_batch("till.open", {"till.desk": "north"}, kind="internal"))
    validator.add(span_batch("till.open", PAYMENT_ATTRIBUTES, kind="internal"))

    assert validator.findings.all() == []
    assert [span.name for span in validator.expected if span.count] == [first_name, "till.reopen"]


def test_exact_span_name_takes_precedence_over_a_template():
    catalog = TILL_CATALOG.replace("is opened}", "is opened, span_name: pay by hand}")
    validator = Validator(of_documents([load_text(catalog, "till.yaml")]))

    validator.add(span_batch("pay by hand", kind="internal"))

    assert validator.findings.all() == []


@pytest.mark.parametrize(("value", "type_name"), [(["A"], "string[]"), ([], "an empty array")])
def test_type_mismatch_names_the_array_type(value, type_name):
    [finding] = findings_for(span_batch("shop.checkout", {"shop.order.id": value}))

    assert f"is {type_name}," in finding.problem


@pytest.mark.parametrize(("tags", "other_type"), [(["A", 1], "int"), (["A", None], "empty")])
def test_type_mismatch_names_every_item_type_of_a_mixed_array(tags, other_type):
    [finding] = findings_for(span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.tags": tags}))

    assert f"is (string | {other_type})[], not string[]" in finding.problem


def test_sdk_attribute_does_not_stand_in_for_a_required_one():
    catalog = SHOP_CATALOG.replace("shop.order.id", "shop.thread.id")
    validator = Validator(of_documents([load_text(catalog, "shop.yaml")]))

    validator.add(span_batch("shop.checkout", {"thread.id": 1}))

    assert [finding.detail for finding in validator.findings.all()] == ["shop.thread.id"]


def test_second_instrument_with_the_same_name_is_validated():
    findings = findings_for(
        counter_batch("shop.orders", {}), counter_batch("shop.orders", {}, unit="s")
    )

    assert [finding.rule for finding in findings] == ["unit_mismatch"]


@pytest.mark.parametrize(
    ("value", "reported"), [(["***"], False), (["[REDACTED]", "id=1"], True), ([], False)]
)
def test_array_is_redacted_only_if_every_item_is(value, reported):
    assert bool(findings_for(log_batch("", {"http.request.header.cookie": value}))) is reported


@pytest.mark.parametrize("scope", ["opentelemetry.instrumentation.flask", "orders"])
def test_events_of_an_undeclared_span_are_validated(scope):
    events = (
        SpanEvent(1, "shop.order.placed", PLACED_ATTRIBUTES | {"shop.coupon": "X"}),
        SpanEvent(2, "login", {"password": "x"}),
    )

    findings = findings_for(span_batch("GET /", events=events, origin=build_source(scope=scope)))

    assert {finding.key for finding in findings} >= {
        "missing_attribute event shop.order.placed shop.coupon",
        "sensitive span GET / password",
    }


def test_signals_outside_only_are_still_recognized():
    text = """
catalog: till
version: 1.0.0
brief: A till
fields:
  method: {type: string, brief: Payment method}
  voucher: {type: string, brief: Kind of voucher, attribute: till.token}
spans:
  till.pay: {brief: Pay, span_name: "pay by {method}", metadata: [method]}
  till.refund: {brief: Refund, span_name: "pay by {method} back", metadata: [method, voucher]}
"""
    validator = Validator(of_documents([load_text(text, "till.yaml")]), only=["till.pay"])
    attributes = {"till.method": "card", "till.token": "gift", "till.extra": 1, "password": "x"}

    validator.add(span_batch("pay by card back", attributes))

    assert [finding.key for finding in validator.findings.all()] == [
        "sensitive span till.refund password"
    ]
    assert validator.validated_count == 0
