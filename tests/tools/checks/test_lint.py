# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import re
import textwrap

import pytest

from heliograph._tools.checks.lint import LEVELS, RULES, LintFinding, lint
from heliograph.catalog._loading.loader import load_document, load_text

VALID = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  order: {type: string, brief: Order, attribute: shop.order.id, cardinality: high, examples: [A1]}
  method: {type: string, brief: How it is paid, values: [card, cash]}
  outcome: {type: result, brief: How it ended}
  items: {type: int, unit: "{item}", brief: Items ordered}
events:
  shop.order.placed: {brief: An order came in, measurements: [items], metadata: [order, method]}
spans:
  shop.payment: {brief: An order is paid, metadata: [method], stop: {metadata: [outcome]}}
metrics:
  shop.payment.duration:
    {brief: Time to pay, instrument: histogram, event: shop.payment, measurement: duration,
     unit: s, tags: [method, error.type]}
  shop.order.items: {brief: Items, instrument: sum, event: shop.order.placed, measurement: items}
"""


def findings(text: str, *ignore: str) -> list[LintFinding]:
    return list(lint(load_text(textwrap.dedent(text), "shop.yaml"), ignore))


def rules(text: str, *ignore: str) -> list[str]:
    return [finding.rule for finding in findings(text, *ignore)]


def with_field(declaration: str) -> str:
    """Return the catalog with the additional metadata field `x`."""
    return VALID.replace("fields:\n", f"fields:\n  x: {declaration}\n").replace(
        "metadata: [order, method]", "metadata: [order, method, x]"
    )


def with_measurement(declaration: str) -> str:
    return VALID.replace("fields:\n", f"fields:\n  x: {declaration}\n").replace(
        "measurements: [items]", "measurements: [items, x]"
    )


def with_metric(name: str, declaration: str) -> str:
    return f"{VALID}  {name}: {declaration}\n"


def test_valid_catalog_has_no_findings() -> None:
    assert findings(VALID) == []


def test_name_template_of_a_deprecated_span_is_not_checked() -> None:
    named = VALID.replace("An order is paid,", "An order is paid, span_name: 'pay {order}',")
    deprecated = named.replace("is paid,", "is paid, deprecated: {note: Too rare},")

    assert rules(named) == ["span-name"]
    assert "span-name" not in rules(deprecated)


@pytest.mark.parametrize(
    ("attribute", "expected"),
    [
        ("Shop.orderId", ["attribute-name"]),
        ("shop..x", ["attribute-name"]),
        ("shop.x_", ["attribute-name"]),
        ("shop.2x", []),
        ("2shop.x", ["attribute-name"]),
        ("shop.x-y", ["attribute-name"]),
        ("_", ["attribute-name"]),
        ("otel.x", ["attribute-reserved"]),
        ("server.rack", ["attribute-namespace"]),
        ("server.address", []),
        ("http.request.header.accept", ["attribute-type"]),
        ("process.environment_variable.PATH", []),
        ("http.request.header.content-type", ["attribute-type"]),
        ("server.port", ["attribute-type"]),
        ("net.peer.name", ["attribute-deprecated"]),
        ("x", ["attribute-unqualified"]),
        ("warehouse.x", ["attribute-foreign"]),
        ("shop.order", ["attribute-collision"]),
        ("shop.order_id", ["attribute-collision"]),
        ("none", []),
    ],
)
def test_attribute_name_is_checked_against_the_conventions(
    attribute: str, expected: list[str]
) -> None:
    text = with_field(f"{{type: string, brief: X, attribute: {attribute}, examples: [a]}}")

    assert rules(text) == expected


@pytest.mark.parametrize(
    ("attribute", "words"),
    [
        ("Shop.orderId", "try 'shop.order_id'"),
        ("_", "starting with a letter"),
        ("http.method", "use http.request.method"),
        ("server.rack", "name it 'shop.x'"),
        ("shop.order", "also the namespace of 'shop.order.id'"),
    ],
)
def test_attribute_finding_suggests_a_fix(attribute: str, words: str) -> None:
    text = with_field(f"{{type: string, brief: X, attribute: {attribute}, examples: [a]}}")

    [finding] = findings(text)

    assert words in finding.message
    assert str(finding.where) == "shop.yaml:6:3"


def test_deprecated_attribute_without_a_direct_replacement_is_reported() -> None:
    text = with_field("{type: string, brief: X, attribute: code.namespace, examples: [a]}")

    [finding] = findings(text)

    assert "deprecated the attribute 'code.namespace'" in finding.message
    assert "no replacement" not in finding.message  # it became a part of `code.function.name`


def test_standard_attribute_of_type_any_accepts_an_int() -> None:
    text = with_field("{type: int, brief: X, attribute: feature_flag.result.value}")

    assert rules(text) == []


def test_attribute_of_a_sensitive_field_is_not_checked() -> None:
    text = with_field(
        "{type: string, brief: X, attribute: Shop.X, sensitivity: sensitive, examples: [a]}"
    )

    assert rules(text) == []


def test_two_types_under_one_attribute_collide() -> None:
    text = with_field("{type: int, brief: X, attribute: shop.order.id}")

    reported = [finding.message for finding in findings(text) if finding.subject == "shop.order.id"]

    assert any(
        "is of type int in field 'x' and of type string in field 'order'" in message
        for message in reported
    )


def test_two_keys_of_one_event_under_one_attribute_collide() -> None:
    text = with_field("{type: string, brief: X, attribute: shop.order.id, examples: [a]}")

    [finding] = findings(text)

    assert finding.rule == "attribute-collision"
    assert "shop.order.placed: 'order' and 'x' are both exported as 'shop.order.id'" in (
        finding.message
    )


def test_alias_does_not_repeat_the_findings_of_its_target() -> None:
    text = with_field("{type: string, brief: X, attribute: shop.order.id, examples: [a]}")
    text = text.replace(
        "events:\n", "events:\n  shop.order.made: {deprecated: {renamed_to: shop.order.placed}}\n"
    )

    assert rules(text) == ["attribute-collision"]


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ("{type: bool, brief: X, cardinality: high}", ["field-cardinality"]),
        ("{type: int, brief: X, cardinality: high, values: [1, 2]}", ["field-cardinality"]),
        ("{type: int, brief: X, cardinality: high}", []),
        ("{type: string, brief: X}", ["field-example"]),
        ("{type: 'string[]', brief: X}", ["field-example"]),
        ("{type: string, brief: X, values: [a]}", []),
    ],
)
def test_field_cardinality_and_examples_are_checked(declaration: str, expected: list[str]) -> None:
    assert rules(with_field(declaration)) == expected


@pytest.mark.parametrize(
    ("name", "declaration", "is_reported"),
    [
        ("password", "type: string", True),
        ("api_key", "type: 'string[]'", True),
        ("credentials", "type: map", True),
        ("otp", "type: int", True),
        ("password", "type: string, key: word", True),
        ("word", "type: string, key: password", True),
        ("password", "type: string, attribute: none", True),  # local handlers still print it
        ("password", "type: string, sensitivity: sensitive", False),
        ("token_count", "type: int", False),
        ("input_tokens", "type: int", False),
        ("access_tokens", "type: int, unit: '{token}'", False),
        ("has_password", "type: bool", False),
        ("password_strength", "type: float", False),
        ("token_scores", "type: 'float[]'", False),
        ("auth", "type: string, values: [basic, bearer]", False),
    ],
)
def test_unprotected_field_with_a_secret_name_is_reported(
    name: str, declaration: str, is_reported: bool
) -> None:
    text = VALID.replace("fields:\n", f"fields:\n  {name}: {{{declaration}, brief: X}}\n")
    text = text.replace("[order, method]", f"[order, method, {name}]")

    subjects = [finding.subject for finding in findings(text) if finding.rule == "field-secret"]

    assert subjects == ([name] if is_reported else [])


def test_catalog_with_a_secret_name_does_not_make_its_fields_secret() -> None:
    assert rules(VALID.replace("shop", "secrets")) == []


def test_unused_field_is_reported() -> None:
    text = VALID.replace("fields:\n", "fields:\n  x: {type: int, brief: X}\n")

    [finding] = findings(text)

    assert (finding.rule, finding.subject) == ("field-unused", "x")


def test_sensitive_field_that_only_protects_an_attribute_is_not_reported_as_unused() -> None:
    field = "x: {type: string, brief: X, attribute: user.email, sensitivity: sensitive}"

    assert rules(VALID.replace("fields:\n", f"fields:\n  {field}\n")) == []


def test_metric_filter_produces_no_findings() -> None:
    text = VALID.replace("measurement: items}", "measurement: items, keep: {method: card}}")

    assert rules(text) == []


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ("{type: int, brief: X}", ["measurement-unit"]),
        ("{type: number, brief: X}", ["measurement-unit"]),
        ("{type: float, unit: '1', brief: X}", []),
    ],
)
def test_measurement_without_a_unit_is_reported(declaration: str, expected: list[str]) -> None:
    assert rules(with_measurement(declaration)) == expected


@pytest.mark.parametrize(
    ("unit", "code"),
    [
        ("Bytes", "By"),
        ("kB", "kBy"),
        ("items", "{item}"),
        ("{item}", None),
        ("{I/O}", None),
        ("dB[SPL]", None),
        ("atm", None),
        ("msec", "ms"),
        ("Mbps", "Mbit/s"),
        ("kVA", "kV.A"),
    ],
)
def test_invalid_unit_is_reported_with_its_ucum_code(unit: str, code: str | None) -> None:
    reported = findings(with_measurement(f"{{type: int, unit: '{unit}', brief: X}}"))
    reported += findings(with_metric("shop.x", COUNTER).replace("'{order}'", "'{item}'"))

    assert [finding.rule for finding in reported] == ["unit-code"] * (code is not None)
    assert all(f'unit: "{code}"' in finding.message for finding in reported)


def test_counter_with_a_measurement_is_reported() -> None:
    text = VALID.replace("brief: Items, instrument: sum", "brief: Items, instrument: counter")

    (finding,) = findings(text)

    assert (finding.rule, finding.subject) == ("metric-counter", "shop.order.items")
    assert finding.level == "error"
    assert "'instrument: sum'" in finding.message


def test_start_and_stop_events_should_be_a_span() -> None:
    pair = "  shop.visit.start: {brief: A}\n  shop.visit.stop: {brief: B}\n"

    [finding] = findings(VALID.replace("events:\n", f"events:\n{pair}"))

    assert (finding.rule, finding.subject) == ("event-pair", "shop.visit.start")
    assert "as 'shop.visit' under 'spans'" in finding.message


def test_measurement_on_a_span_start_is_reported() -> None:
    text = (
        "catalog: shop\nversion: 1.0.0\nbrief: A shop\n"
        "fields:\n  waited: {type: int, unit: ns, brief: Time in the queue}\n"
        "spans:\n  shop.job: {brief: A job, start: {measurements: [waited]}}\n"
    )

    [finding] = findings(text)

    assert (finding.rule, finding.subject) == ("span-start", "shop.job")
    assert finding.message.endswith("list it under 'stop'")


def test_start_event_without_a_stop_is_accepted() -> None:
    text = VALID.replace("events:\n", "events:\n  shop.visit.start: {brief: A}\n")

    assert rules(text) == []


COUNTER = "{brief: X, instrument: counter, event: shop.order.placed, unit: '{order}'}"
DURATION = "{brief: X, instrument: histogram, event: shop.payment.stop, measurement: duration}"
GAUGE = "{brief: X, instrument: last_value, event: shop.order.placed, measurement: items}"
UP_DOWN_COUNTER = (
    "{brief: X, instrument: sum, event: shop.order.placed, measurement: items, monotonic: false}"
)


@pytest.mark.parametrize(
    ("name", "declaration", "expected"),
    [
        ("shop.orders", COUNTER, []),
        ("shop.orders_", COUNTER, ["metric-name"]),
        (f"shop.{'x' * 260}", COUNTER, ["metric-name"]),
        ("shop.orders.total", COUNTER, ["metric-total"]),
        ("shop.wait.seconds", COUNTER, ["metric-unit-in-name"]),
        ("http.orders", COUNTER, ["metric-namespace"]),
        ("shop.order_items", COUNTER, ["metric-collision"]),
        ("shop.order_items", GAUGE, []),  # only the sum ends in _total
        ("shop.payment.duration.seconds.count", GAUGE, ["metric-collision"]),
        ("k8s.node.memory.paging.faults", COUNTER, ["metric-deprecated"]),
        (
            "http.server.request.duration",
            DURATION.replace("}", ", unit: s}"),
            [],
        ),
        ("shop.orders", COUNTER.replace("{order}", "{orders}"), ["metric-unit"]),
        ("shop.orders", COUNTER.replace("{order}", "{process}"), []),
        (
            "shop.wait",
            DURATION,
            ["metric-unit"],
        ),
        (
            "shop.wait.duration",
            DURATION.replace("histogram", "sum").replace("}", ", unit: s}"),
            ["metric-duration"],
        ),
        ("shop.wait.duration", DURATION, ["metric-duration"]),
        (
            "shop.open_orders",
            UP_DOWN_COUNTER,
            ["metric-plural"],
        ),
        (
            "shop.open_order.count",
            UP_DOWN_COUNTER,
            [],
        ),
    ],
)
def test_metric_names_and_units_are_checked(
    name: str, declaration: str, expected: list[str]
) -> None:
    assert rules(with_metric(name, declaration)) == expected


@pytest.mark.parametrize("unit", ["%", "ms", "KiBy", "wk", "mo", "a", "mV"])
@pytest.mark.parametrize("name", ["shop.gauge", "shop.gauge.duration"])
def test_advice_about_a_unit_can_be_followed(unit: str, name: str) -> None:
    metric = "{brief: X, instrument: histogram, event: shop.order.placed, measurement: x}"
    text = with_measurement(f'{{type: int, unit: "{unit}", brief: X}}')
    [finding] = findings(f"{text}  {name}: {metric}\n")
    advised = re.findall(r"'(unit: [^']+)'", finding.message)[-1]

    if "on the measurement's field" in finding.message:
        text = with_measurement(f"{{type: int, {advised}, brief: X}}")
    else:
        metric = metric.replace("}", f", {advised}}}")

    assert findings(f"{text}  {name}: {metric}\n") == []


def test_advice_about_a_counter_can_be_followed() -> None:
    metric = COUNTER.replace("unit:", "measurement: x, unit:")
    text = with_measurement("{type: int, unit: s, brief: X}")
    [finding] = findings(f"{text}  shop.gauge: {metric}\n")

    assert "use 'instrument: sum' without 'unit' to sum it" in finding.message
    metric = metric.replace("counter", "sum").replace(", unit: '{order}'", "")
    assert findings(f"{text}  shop.gauge: {metric}\n") == []


@pytest.mark.parametrize(
    ("exception", "expected"),
    [
        ("KeyError", []),
        ("json.JSONDecodeError", []),
        ("asyncio.TimeoutError", []),
        ("shop.NotFound", []),  # it may be installed elsewhere
        ("TimeotError", ["span-expected"]),
        ("int", ["span-expected"]),
        ("json.JsonDecodeError", ["span-expected"]),
        ("urllib.errors.HTTPError", ["span-expected"]),
        ("imaplib.IMAP4.error", []),  # a nested class
        ("winreg.error", []),  # it only exists on Windows
    ],
)
def test_nonexistent_expected_exception_is_reported(exception: str, expected: list[str]) -> None:
    text = VALID.replace("metadata: [method], stop", f"expected: [{exception}], stop")
    text = text.replace("tags: [method, error.type]", "tags: [error.type]")

    assert rules(text) == expected


def test_catalog_named_after_a_standard_namespace_may_add_metrics() -> None:
    text = """
        catalog: http
        version: 1.0.0
        brief: The protocol's own
        events: {http.retry: {brief: A retry}}
        metrics:
          http.retries: {brief: Retries, instrument: counter, event: http.retry, unit: "{retry}"}
    """

    assert rules(text) == []


def test_float_tag_is_reported() -> None:
    text = with_field("{type: float, brief: X}").replace(
        "measurement: items}", "measurement: items, tags: [x]}"
    )

    assert rules(text) == ["metric-tag"]


def test_float_tag_with_listed_values_is_accepted() -> None:
    text = with_field("{type: float, brief: X, values: [0.5, 1.0]}").replace(
        "measurement: items}", "measurement: items, tags: [x]}"
    )

    assert rules(text) == []


def test_metric_of_a_deprecated_event_is_reported_unless_deprecated() -> None:
    deprecation = "deprecated: {note: Too rare}, "
    text = VALID.replace("{brief: An order came", f"{{{deprecation}brief: An order came")

    assert rules(text) == ["metric-deprecated"]
    assert rules(text.replace("brief: Items, ", f"{deprecation}brief: Items, ")) == []


def test_deprecated_standard_metric_suggests_its_replacement() -> None:
    [finding] = findings(with_metric("k8s.node.memory.paging.faults", COUNTER))

    assert "use k8s.node.paging.faults" in finding.message


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("{brief: An order came", "{stability: stable, brief: An order came", ["stability"] * 3),
        ("{brief: Time to pay", "{stability: beta, brief: Time to pay", ["stability"]),
        (
            "  shop.order.items: {brief",
            "  shop.order.items: {stability: beta, brief",
            ["stability"],
        ),
        (
            VALID.splitlines()[-1],
            f"  shop.orders: {COUNTER.replace('{brief', '{stability: beta, brief')}",
            [],
        ),
    ],
)
def test_entry_more_stable_than_its_fields_is_reported(
    old: str, new: str, expected: list[str]
) -> None:
    assert rules(VALID.replace(old, new)) == expected


def test_findings_are_in_file_order() -> None:
    text = with_metric("shop.total", COUNTER).replace(
        "fields:\n", "fields:\n  x: {type: string, brief: X}\n"
    )

    # An unused field has only that finding, because removing it resolves the others.
    assert rules(text) == ["field-unused", "metric-total"]


def with_alert(metric: str, alert: str) -> str:
    return with_metric("shop.x", metric.replace("}", f", alert: {{{alert}}}}}"))


SUM = "{brief: X, instrument: sum, event: shop.order.placed, measurement: items}"
FAILED = "{brief: X, instrument: counter, event: shop.payment.stop, tags: [error.type]}"
ENUM_GAUGE = (
    "{brief: X, instrument: last_value, event: shop.order.placed, measurement: x, unit: ms}"
)
ENDED_GAUGE = ENUM_GAUGE.replace("}", ", tags: [method], ended_by: shop.payment.stop}")
HISTOGRAM = (
    "{brief: X, instrument: histogram, event: shop.payment.stop, measurement: duration, unit: s}"
)


@pytest.mark.parametrize(
    ("metric", "alert", "expected"),
    [
        (SUM, "above: 10", []),
        (SUM, "below: 1", []),
        (SUM, "below: 0", ["alert-never"]),
        (SUM, "above: 0.05", ["alert-fraction"]),
        (SUM, "above: 10, for: 4m", []),
        (SUM, "above: 10, for: 5m", ["alert-burst"]),
        (SUM, "above: 10, over: 1m", []),
        (SUM, "above: 0.05, over: 30s", ["alert-burst", "alert-fraction"]),
        (SUM, "below: 1, for: 5m", []),
        (FAILED, "above: 10", ["alert-success"]),
        (FAILED, "below: 1", []),  # successes and failures are summed
        (FAILED.replace(".stop", ".exception"), "above: 10", []),
        (UP_DOWN_COUNTER, "below: 0.5", []),
        (ENUM_GAUGE, "above: 1999", []),
        (ENUM_GAUGE, "above: 2000", ["alert-never"]),
        (ENUM_GAUGE, "below: 1000", []),  # it fires if the series disappears
        (ENDED_GAUGE, "below: 1001", []),
        (ENDED_GAUGE, "below: 1000", ["alert-never"]),
        (HISTOGRAM, "above: 2, quantile: 0.9", []),
        (HISTOGRAM, "above: 10, quantile: 0.9", ["alert-never"]),  # the last default bucket
        (HISTOGRAM.replace("}", ", buckets: exponential}"), "above: 99, quantile: 0.9", []),
        (HISTOGRAM, "above: 2, quantile: 0.9, over: 2m", []),
        (HISTOGRAM, "above: 2, quantile: 0.9, over: 1m", ["alert-window"]),
        (HISTOGRAM.replace("}", ", buckets: [1, 5]}"), "above: 4.9, quantile: 0.9", []),
        (HISTOGRAM.replace("}", ", buckets: [1, 5]}"), "above: 5, quantile: 0.9", ["alert-never"]),
        (
            HISTOGRAM.replace("}", ", buckets: [1, 5]}"),
            "below: 0.9, quantile: 0.9",
            ["alert-never"],
        ),
        (HISTOGRAM.replace("}", ", buckets: [1, 5]}"), "below: 0.91, quantile: 0.9", []),
        (HISTOGRAM.replace("}", ", buckets: [-1, 5]}"), "below: 0, quantile: 0.9", []),
    ],
    ids=range(28),
)
def test_alert_conditions_are_checked(metric: str, alert: str, expected: list[str]) -> None:
    text = with_alert(metric, alert)
    if metric in {ENUM_GAUGE, ENDED_GAUGE}:
        text = text.replace(
            "fields:\n", "fields:\n  x: {type: int, brief: X, unit: s, values: [1, 2]}\n"
        )
        text = text.replace("measurements: [items]", "measurements: [items, x]")

    assert [rule for rule in rules(text) if rule.startswith("alert")] == expected


@pytest.mark.parametrize("ignore", ["metric-total", "metric-total:shop.total"])
def test_ignore_suppresses_a_finding(ignore: str) -> None:
    assert rules(with_metric("shop.total", COUNTER), ignore) == []


def test_ignoring_one_subject_keeps_the_others() -> None:
    text = with_metric("shop.total", COUNTER) + f"  shop.sum.total: {COUNTER}\n"

    assert [finding.subject for finding in findings(text, "metric-total:shop.total")] == [
        "shop.sum.total"
    ]


def test_ignoring_an_unknown_rule_is_rejected() -> None:
    with pytest.raises(
        ValueError, match=r"unknown rule 'metric-totals'; did you mean 'metric-total'"
    ):
        findings(VALID, "metric-totals:shop.x")


def test_every_rule_has_a_level_and_a_description() -> None:
    for name, rule in RULES.items():
        assert rule.name == name
        assert rule.level in LEVELS
        assert rule.brief


@pytest.mark.medium
@pytest.mark.parametrize("name", ["gateway", "heliograph", "modboss", "partisan"])
def test_built_in_catalog_has_no_errors_or_warnings(
    name: str, request: pytest.FixtureRequest
) -> None:
    document = load_document(request.config.rootpath / "catalogs" / f"{name}.yaml")

    assert [finding for finding in lint(document) if finding.level != "info"] == []


def test_todo_briefs_produce_one_finding() -> None:
    drafted = VALID.replace("brief: Items ordered", "brief: TODO").replace(
        "brief: Items,", "brief: TODO,"
    )
    [finding] = findings(drafted)

    assert (finding.rule, finding.level) == ("brief-todo", "warning")
    assert finding.where is not None
    assert finding.where.path == "fields.items"
    assert rules("{catalog: shop, version: 1.0.0, brief: TODO}") == ["brief-todo"]


def test_deprecated_field_without_a_replacement_should_be_removed() -> None:
    text = with_field("{type: bool, brief: Old, deprecated: {note: the order has it}}")

    [finding] = findings(text)

    assert finding.rule == "field-deprecated"
    assert finding.message.endswith("is deprecated; remove it")


@pytest.mark.parametrize(
    ("event", "tags", "expected"),
    [
        ("shop.payment.stop", "[error.type]", ["metric-exceptions"]),
        ("[shop.payment, modboss.read.stop]", "[error.type]", ["metric-exceptions"]),
        ("[shop.payment.stop, shop.payment.exception]", "[error.type]", []),
        ("shop.payment.exception", "[error.type]", []),
        ("shop.payment.stop", "[method]", []),
    ],
)
def test_metric_with_error_type_must_include_exceptions(
    event: str, tags: str, expected: list[str]
) -> None:
    metric = f"{{brief: X, instrument: counter, event: {event}, tags: {tags}}}"

    assert rules(with_metric("shop.payments", metric)) == expected


def test_warning_about_missed_exceptions_names_the_span() -> None:
    [finding] = findings(VALID.replace("event: shop.payment,", "event: shop.payment.stop,"))

    assert finding.level == "warning"
    assert finding.message.endswith("replace shop.payment.stop with shop.payment")


def gauge_findings(name: str, unit: str, instrument: str = "last_value") -> list[LintFinding]:
    """Lint a metric whose measurement has the given unit."""
    text = with_measurement(f'{{type: int, unit: "{unit}", brief: X}}')
    metric = f"{{brief: X, instrument: {instrument}, event: shop.order.placed, measurement: x}}"
    return findings(f"{text}  {name}: {metric}\n")


@pytest.mark.parametrize("unit", ["S", "C"])
def test_siemens_and_coulomb_are_base_units(unit: str) -> None:
    assert gauge_findings("shop.gauge", unit) == []


@pytest.mark.parametrize(
    ("name", "unit", "expected"),
    [
        ("shop.meter.reads", "{read}", []),
        ("shop.energy.meter", "J", []),
        ("shop.us.orders", "{order}", []),
        ("shop.bytes.sent", "By", ["metric-unit-in-name"]),
        ("shop.cable.meters", "m", ["metric-unit-in-name"]),
        ("shop.wait_ms", "s", ["metric-unit-in-name"]),
        ("shop.wait_ms", "1", ["metric-unit-in-name"]),
        ("shop.fill.percent", "1", ["metric-unit-in-name"]),
    ],
)
def test_word_in_a_metric_name_is_only_reported_if_it_is_its_unit(
    name: str, unit: str, expected: list[str]
) -> None:
    assert [finding.rule for finding in gauge_findings(name, unit)] == expected


@pytest.mark.parametrize(
    ("plural", "singular"),
    [
        ("queries", "query"),
        ("batches", "batch"),
        ("processes", "process"),
        ("boxes", "box"),
        ("caches", "cache"),
        ("open_statuses", "open_status"),
        ("responses", "response"),
    ],
)
def test_advice_uses_the_correct_singular(plural: str, singular: str) -> None:
    [in_name] = gauge_findings(f"shop.{plural}", "1", "sum, monotonic: false")
    [in_annotation] = gauge_findings("shop.gauge", f"{{{plural}}}")
    [without_braces] = gauge_findings("shop.gauge", plural)

    assert f"'shop.{singular}.count'" in in_name.message
    assert f'"{{{singular}}}"' in in_annotation.message
    assert f'"{{{singular}}}"' in without_braces.message


def test_alert_may_compare_a_sum_of_floats_with_a_fraction() -> None:
    text = with_alert(SUM, "above: 0.5").replace("items: {type: int", "items: {type: float")

    assert rules(text) == []


def test_manual_lists_every_rule(request: pytest.FixtureRequest) -> None:
    manual = (request.config.rootpath / "docs/reference/rules.md").read_text(encoding="utf-8")

    for rule in RULES.values():
        assert f"| `{rule.name}` | {rule.level} |" in manual


@pytest.mark.medium
def test_name_of_an_unrelated_built_in_catalog_is_reported() -> None:
    text = "{catalog: gateway, version: 1.0.0, brief: X, events: {gateway.paid: {brief: Paid}}}"

    assert [finding.rule for finding in lint(load_text(text))] == ["catalog-name"]


@pytest.mark.parametrize(
    ("sensitivity", "expected"), [("public", ["attribute-none"]), ("sensitive", [])]
)
def test_result_with_attribute_none_is_reported(sensitivity: str, expected: list[str]) -> None:
    field = f"{{type: result, brief: X, attribute: none, sensitivity: {sensitivity}}}"
    text = f"{{catalog: shop, version: 1.0.0, brief: X, fields: {{outcome: {field}}}}}"

    assert [finding.rule for finding in lint(load_text(text))] == expected
