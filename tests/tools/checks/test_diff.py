# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heliograph._tools.checks.diff import IMPACTS, Diff, Impact, compare, diff
from heliograph.catalog._loading.loader import load_text
from heliograph.catalog._model import Document

SHOP = """
catalog: shop
version: 1.4.2
brief: A shop
schema_url: https://example.org/shop/1
stability: beta
fields:
  order: {type: string, brief: Order, note: As printed}
  method: {type: string, brief: Method, values: [card, cash]}
  amount: {type: number, unit: "{euro}", brief: Amount}
  note: {type: any, brief: Remarks}
  secret: {type: string, brief: Secret, attribute: none, sensitivity: sensitive}
  outcome: {type: result, brief: Outcome}
  spare: {type: int, brief: Used by nothing}
events:
  shop.order.placed:
    brief: An order came in
    measurements: [amount, duration]
    metadata: [order, method, note, secret?]
  shop.order.quiet: {brief: Nothing much, log: false}
  shop.order.gone: {brief: An order is gone, deprecated: {note: Rare}}
spans:
  shop.payment: {brief: An order is paid, metadata: [method], stop: {metadata: [outcome]}}
metrics:
  shop.payment.duration:
    brief: Time to pay
    instrument: histogram
    event: shop.payment.stop
    measurement: duration
    unit: s
    tags: [method, error.type]
    buckets: [1, 2]
    keep: {method: card}
    alert: {above: 1, quantile: 0.9}
  shop.order.amount:
    {brief: Amounts, instrument: sum, event: [shop.order.placed], measurement: amount}
  shop.orders: {brief: Orders, instrument: counter, event: shop.order.placed}
"""

METHOD = "method: {type: string, brief: Method, values: [card, cash]}"
ORDER = "order: {type: string, brief: Order, note: As printed}"
KEEP = "keep: {method: card}"
AMOUNT = "instrument: sum, event: [shop.order.placed], measurement: amount"


def document(text: str = SHOP) -> Document:
    return load_text(text, "shop.yaml")


def changed(old: str, new: str) -> Diff:
    assert old in SHOP
    return diff(document(), document(SHOP.replace(old, new)))


@pytest.mark.parametrize(("use", "is_breaking"), [("amount", False), ("amount?", True)])
def test_removing_the_measurement_of_a_counter_only_breaks_if_it_is_optional(use, is_breaking):
    new = SHOP.replace("[amount, duration]", f"[{use}, duration]")
    old = new.replace("instrument: counter,", "instrument: counter, measurement: amount,")

    impacts = {change.impact for change in diff(document(old), document(new)).changes}

    assert ("breaking" in impacts) == is_breaking


@pytest.mark.parametrize(
    ("attribute", "impact"), [("shop.order", "breaking"), ("shop.other", "additive")]
)
def test_new_sensitive_field_is_breaking_if_it_hides_an_exported_attribute(
    attribute: str, impact: Impact
) -> None:
    field = f"x: {{type: string, brief: X, attribute: {attribute}, sensitivity: sensitive}}"

    [change] = changed(ORDER, f"{ORDER}\n  {field}").changes

    assert (change.impact, change.path) == (impact, "fields.x")


def test_identical_catalogs_have_no_changes() -> None:
    result = diff(document(), document())

    assert result.changes == ()
    assert result.impact is None
    assert result.suggested_version == "1.4.2"
    assert result.version_fits


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("old", "new", "impact", "path", "reason"),
    [
        # the catalog
        ("brief: A shop", "brief: Shop", "patch", "brief", "reworded"),
        ("shop/1", "shop/2", "patch", "schema_url", "is now https://example.org/shop/2"),
        ("stability: beta", "stability: stable", "additive", "stability", "beta is now stable"),
        ("stability: beta", "stability: alpha", "breaking", "stability", "is now only alpha"),
        # fields
        ("brief: Order,", "brief: The order,", "patch", "fields.order", "reworded"),
        ("note: As printed", "note: Printed", "patch", "fields.order", "reworded"),
        ("type: number", "type: int", "breaking", "fields.amount", "type number is now int"),
        ("type: number", "type: float", "additive", "fields.amount", "number is now float"),
        ("type: any", "type: int", "breaking", "fields.note", "type any is now int"),
        ("spare: {type: int", "spare: {type: string", "breaking", "fields.spare", "now string"),
        ("  spare:", "#", "breaking", "fields.spare", "catalogs that use it fail to load"),
        ("spare: {", "spare: {key: x, attribute: shop.spare, ", "breaking", "fields.spare", "key"),
        ("type: any", "type: map", "additive", "fields.note", "type any is now map"),
        (
            ORDER,
            "order: {type: int, brief: Order, note: As printed}",
            "breaking",
            "fields.order",
            "",
        ),
        ('unit: "{euro}"', 'unit: "{cent}"', "breaking", "fields.amount", "change meaning"),
        (ORDER, ORDER.replace("{", "{attribute: shop.o, "), "breaking", "fields.order", "shop.o"),
        ("attribute: none", "attribute: shop.s", "breaking", "fields.secret", "as shop.s"),
        ("sensitivity: sensitive", "note: x", "breaking", "fields.secret", "no longer sensitive"),
        (ORDER, ORDER.replace("{", "{sensitivity: sensitive, "), "breaking", "fields.order", ""),
        (
            ORDER,
            ORDER.replace("{", "{cardinality: high, "),
            "breaking",
            "fields.order",
            "now has high cardinality",
        ),
        ("cash]", "cash, coin]", "additive", "fields.method", "now also allows the values 'coin'"),
        (
            "[card, cash]",
            "[card]",
            "breaking",
            "fields.method",
            "no longer allows the values 'cash'",
        ),
        (", values: [card, cash]", "", "breaking", "fields.method", "no longer restricted"),
        (
            ORDER,
            ORDER.replace("{", "{values: [a], "),
            "breaking",
            "fields.order",
            "now restricted",
        ),
        (ORDER, ORDER.replace("{", "{stability: stable, "), "additive", "fields.order", "stable"),
        (
            ORDER,
            ORDER.replace("{", "{stability: alpha, "),
            "breaking",
            "fields.order",
            "only alpha",
        ),
        (
            ORDER,
            ORDER.replace("{", "{deprecated: {renamed_to: method}, "),
            "additive",
            "fields.order",
            "is deprecated in favor of method",
        ),
        # events
        (
            "  shop.order.quiet: {brief: Nothing much, log: false}\n",
            "",
            "breaking",
            "events.shop.order.quiet",
            "removed",
        ),
        ("events:\n", "events:\n  shop.x: {brief: X}\n", "additive", "events.shop.x", "added"),
        (
            "{note: Rare}",
            "{note: Seldom}",
            "patch",
            "events.shop.order.gone",
            "deprecation notice changed",
        ),
        (", deprecated: {note: Rare}", "", "additive", "events.shop.order.gone", "no longer"),
        (
            "much, log: false",
            "much",
            "additive",
            "events.shop.order.quiet",
            "is now exported as a log record",
        ),
        ("is gone,", "is gone, log: false,", "breaking", "events.shop.order.gone", "no longer"),
        ("is gone,", "is gone, severity: warn,", "breaking", "events.shop.order.gone", "severity"),
        (
            ", note, secret?]",
            ", secret?]",
            "breaking",
            "events.shop.order.placed.metadata.note",
            "removed",
        ),
        (
            "secret?]",
            "secret?, outcome]",
            "additive",
            "events.shop.order.placed.metadata.outcome",
            "added",
        ),
        (
            "secret?",
            "secret",
            "additive",
            "events.shop.order.placed.metadata.secret",
            "now required",
        ),
        (
            "note, sec",
            "note?, sec",
            "breaking",
            "events.shop.order.placed.metadata.note",
            "now optional",
        ),
        # spans
        ("is paid,", "is paid, kind: client,", "breaking", "spans.shop.payment", "is now client"),
        ("is paid,", "is paid, span_name: Pay,", "breaking", "spans.shop.payment", "'Pay'"),
        ("is paid,", "was paid,", "patch", "spans.shop.payment", "reworded"),
        ("spans:\n", "spans:\n  shop.x: {brief: X}\n", "additive", "spans.shop.x", "added"),
        # metrics
        (
            "  shop.orders: {brief: Orders, instrument: counter, event: shop.order.placed}\n",
            "",
            "breaking",
            "metrics.shop.orders",
            "removed",
        ),
        (
            "metrics:\n",
            "metrics:\n  shop.x: {brief: X, instrument: counter, event: shop.order.gone}\n",
            "additive",
            "metrics.shop.x",
            "added",
        ),
        ("brief: Amounts", "brief: All", "patch", "metrics.shop.order.amount", "reworded"),
        (
            AMOUNT,
            AMOUNT.replace("sum", "last_value"),
            "breaking",
            "metrics.shop.order.amount",
            "instrument sum is now last_value",
        ),
        (
            AMOUNT,
            f"{AMOUNT}, monotonic: false",
            "breaking",
            "metrics.shop.order.amount",
            "monotonic True is now False",
        ),
        (
            AMOUNT,
            AMOUNT.replace(": amount", ": duration"),
            "breaking",
            "metrics.shop.order.amount",
            "measurement amount is now duration",
        ),
        (
            "unit: s\n",
            "unit: ms\n",
            "breaking",
            "metrics.shop.payment.duration",
            "unit s is now ms",
        ),
        (
            "unit: s\n",
            "unit: ms\n",
            "breaking",
            "metrics.shop.payment.duration",
            "is shop_payment_duration_milliseconds in Prometheus",
        ),
        ("[1, 2]", "[1, 3]", "additive", "metrics.shop.payment.duration", "different buckets"),
        ("[1, 2]", "exponential", "breaking", "metrics.shop.payment.duration", "exponential"),
        (KEEP, "keep: {method: cash}", "breaking", "metrics.shop.payment.duration", "keep"),
        (
            KEEP,
            "drop: {method: card}",
            "breaking",
            "metrics.shop.payment.duration",
            "drop nothing is now",
        ),
        (", error.type]", "]", "breaking", "metrics.shop.payment.duration", "'error.type' removed"),
        (
            "tags: [method, error",
            "tags: [error",
            "breaking",
            "metrics.shop.payment.duration",
            "tag",
        ),
        (
            KEEP,
            f"{KEEP}\n    cardinality_limit: 9",
            "breaking",
            "metrics.shop.payment.duration",
            "9",
        ),
        (
            "brief: Orders,",
            "brief: Orders, tags: [method],",
            "additive",
            "metrics.shop.orders",
            "tag 'method' added",
        ),
        (
            "counter, event: shop.order.placed",
            "counter, event: [shop.order.placed, shop.order.gone]",
            "additive",
            "metrics.shop.orders",
            "event 'shop.order.gone' added",
        ),
        (
            "above: 1,",
            "above: 2, for: 1m,",
            "additive",
            "metrics.shop.payment.duration.alert",
            "different conditions: above 2 instead of above 1; for 1m instead of for 8m",
        ),
        (
            "above: 1,",
            "above: 1, severity: critical,",
            "additive",
            "metrics.shop.payment.duration.alert",
            "severity warning is now critical",
        ),
        (
            "above: 1,",
            "above: 1, summary: Customers wait,",
            "patch",
            "metrics.shop.payment.duration.alert",
            "reworded",
        ),
        (
            "    alert: {above: 1, quantile: 0.9}\n",
            "",
            "breaking",
            "metrics.shop.payment.duration.alert",
            "no longer fires",
        ),
        (
            "brief: Orders,",
            "brief: Orders, alert: {above: 1},",
            "additive",
            "metrics.shop.orders.alert",
            "added",
        ),
    ],
)
def test_single_change_is_classified(
    old: str, new: str, impact: Impact, path: str, reason: str
) -> None:
    result = changed(old, new)

    assert result.impact == impact
    assert any(
        change.impact == impact and change.path == path and reason in change.reason
        for change in result.changes
    ), result.changes


@pytest.mark.medium
def test_changing_the_redaction_of_exceptions_is_breaking() -> None:
    with_messages = SHOP.replace("stability: beta", "stability: beta\nexceptions: text")
    class_only = with_messages.replace("exceptions: text", "exceptions: class")

    result = diff(document(with_messages), document(class_only))

    assert result.impact == "breaking"
    assert "exception messages and stack traces are now redacted" in {
        change.reason for change in result.changes
    }
    assert diff(document(class_only), document(with_messages)).impact == "breaking"


def test_renaming_a_field_only_breaks_the_catalogs_that_import_it() -> None:
    text = SHOP.replace(ORDER, ORDER.replace("order: {", "order_id: {key: order, "))
    text = text.replace("metadata: [order,", "metadata: [order_id,")

    [change] = diff(document(), document(text)).changes

    assert (change.impact, change.path) == ("breaking", "fields.order")


def test_replacement_field_with_the_same_key_is_compared_in_its_event() -> None:
    other = (
        "other: {key: order, type: string, brief: Other, attribute: shop.order, note: As printed}"
    )
    text = SHOP.replace("fields:\n", f"fields:\n  {other}\n")
    text = text.replace("metadata: [order,", "metadata: [other,")

    [change] = diff(document(), document(text)).changes

    assert (change.impact, change.path) == ("patch", "events.shop.order.placed.metadata.order")


def test_adding_a_unit_is_additive() -> None:
    without_unit = document(SHOP.replace(', unit: "{euro}"', ""))

    impacts = {change.path: change.impact for change in diff(without_unit, document()).changes}

    assert impacts["fields.amount"] == "additive"


def test_removed_span_is_reported_once() -> None:
    without_span = SHOP[: SHOP.index("spans:")] + SHOP[
        SHOP.index("  shop.order.amount:") :
    ].replace("  shop.order.amount:", "metrics:\n  shop.order.amount:", 1)

    paths = [change.path for change in diff(document(), document(without_span)).changes]

    assert paths == ["metrics.shop.payment.duration", "spans.shop.payment"]


@pytest.mark.parametrize(("key", "verb"), [("ended_by", "remove"), ("expired_by", "expire")])
def test_adding_an_event_that_removes_series_is_additive(key: str, verb: str) -> None:
    last = SHOP.replace(AMOUNT, f"{AMOUNT.replace('sum', 'last_value')}, tags: [method]")
    ended = last.replace("tags: [method]", f"tags: [method], {key}: shop.payment.stop")

    [change] = diff(document(last), document(ended)).changes

    assert (change.impact, change.path) == ("additive", "metrics.shop.order.amount")
    assert f"{verb} its series" in change.reason


@pytest.mark.medium
def test_exporting_every_value_is_additive() -> None:
    last = SHOP.replace(AMOUNT, AMOUNT.replace("sum", "last_value"))
    every = SHOP.replace(AMOUNT, f"{AMOUNT.replace('sum', 'last_value')}, readings: true")

    [more] = diff(document(last), document(every)).changes
    [less] = diff(document(every), document(last)).changes

    assert (more.impact, more.reason) == ("additive", "every value is exported")
    assert less.reason == "only the last value is exported"


def test_worker_aggregation_from_last_to_max_is_additive() -> None:
    last = SHOP.replace(AMOUNT, AMOUNT.replace("sum", "last_value"))
    maximum = SHOP.replace(AMOUNT, f"{AMOUNT.replace('sum', 'last_value')}, workers: max")

    [change] = diff(document(last), document(maximum)).changes

    assert (change.impact, change.reason) == (
        "additive",
        "worker aggregation 'last' is now 'max'",
    )


@pytest.mark.parametrize(
    ("old", "new", "impact"),
    [
        ("sum", "last", "breaking"),
        ("last", "sum", "breaking"),
        ("max", "min", "breaking"),
        ("last", "each", "additive"),
    ],
)
def test_worker_aggregation_change_is_classified(old: str, new: str, impact: Impact) -> None:
    every = SHOP.replace(AMOUNT, f"{AMOUNT.replace('sum', 'last_value')}, workers: last")

    changes = diff(
        *(document(every.replace("workers: last", f"workers: {mode}")) for mode in (old, new))
    ).changes

    assert [change.impact for change in changes] == [impact]


def test_rewording_a_metric_is_not_reported_for_its_alert() -> None:
    result = changed("brief: Time to pay", "brief: Time it takes to pay")

    assert [(change.impact, change.path) for change in result.changes] == [
        ("patch", "metrics.shop.payment.duration")
    ]


def test_newly_expected_exception_is_breaking() -> None:
    expecting, other = (
        document(SHOP.replace("metadata: [method], stop", f"metadata: [method], {expected}, stop"))
        for expected in ("expected: [KeyError]", "expected: [OSError]")
    )

    [breaking, additive] = diff(expecting, other).changes

    assert (breaking.impact, breaking.path) == ("breaking", "spans.shop.payment")
    assert breaking.reason.startswith("OSError: no longer counts as a failure")
    assert (additive.impact, additive.reason) == ("additive", "KeyError: now counts as a failure")


def test_added_catalog_is_additive_and_removed_catalog_is_breaking() -> None:
    added, removed = compare(None, document()), compare(document(), None)

    assert added.impact == "additive"
    assert added.version_fits
    assert removed.impact == "breaking"


COMMON = """
catalog: common
version: 1.0.0
brief: Fields
fields:
  order: {type: string, brief: Order}
  tenant: {type: string, brief: Tenant, context: baggage}
"""


def test_fields_of_a_catalog_without_events_are_compared() -> None:
    common = document(COMMON)

    for new, reason in (
        ("order: {type: int", "type string is now int"),
        ("number: {type: string", "removed: catalogs that use it fail to load"),
        (
            "order: {sensitivity: sensitive, type: string",
            "is now sensitive: it is not exported, and catalogs that use it as a tag fail to load",
        ),
        (
            "order: {cardinality: high, type: string",
            "now has high cardinality: catalogs that use it as a tag fail to load",
        ),
        (
            "order: {values: [a], type: string",
            (
                "is now restricted to a list of values: catalogs that filter on other values "
                "fail to load"
            ),
        ),
    ):
        result = diff(common, document(COMMON.replace("order: {type: string", new)))
        assert (result.impact, result.changes[0].reason) == ("breaking", reason)


TENANT = "  tenant: {type: string, brief: Tenant, context: baggage}\n"
BOUND = f"{COMMON}events: {{common.seen: {{brief: X}}}}\n"


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (
            TENANT,
            "",
            "removed: it was bound",
        ),
        (
            "context: baggage",
            "context: baggage, key: client, attribute: common.tenant",
            "key 'tenant' is now 'client'",
        ),
        ("context: baggage", "context: local", "it no longer propagates to other services"),
    ],
)
def test_removing_or_changing_a_context_field_is_breaking(old: str, new: str, reason: str) -> None:
    [change] = diff(document(BOUND), document(BOUND.replace(old, new))).changes

    assert change.impact == "breaking"
    assert reason in change.reason


@pytest.mark.parametrize("context", ["local", "baggage"])
def test_new_bound_field_is_additive(context: str) -> None:
    old = BOUND.replace(TENANT, "")

    assert diff(document(old), document(BOUND.replace("baggage", context))).impact == "additive"


def test_added_span_is_reported_once() -> None:
    result = changed("spans:\n", "spans:\n  shop.x: {brief: X}\n")

    assert [change.path for change in result.changes] == ["spans.shop.x"]


def test_point_event_that_becomes_a_span_event_is_reported() -> None:
    pair = "  shop.visit.start: {brief: A}\n  shop.visit.stop: {brief: B}\n"
    span = "spans:\n  shop.visit: {brief: A visit}\n"
    old = document(SHOP.replace("events:\n", f"events:\n{pair}"))
    new = document(SHOP.replace("spans:\n", span))

    reasons = {change.path: change.reason for change in diff(old, new).changes}

    assert reasons["events.shop.visit.start.metadata.telemetry_span_context"] == "added"
    assert any(
        "was a point event, is a start event" in change.reason for change in diff(old, new).changes
    )


def test_rename_with_an_alias_is_additive() -> None:
    old = document(
        SHOP.replace(
            "shop.order.gone: {brief: An order is gone, deprecated: {note: Rare}}",
            "shop.order.gone: {brief: An order is gone}",
        )
    )
    new = document(
        SHOP.replace(
            "shop.order.gone: {brief: An order is gone, deprecated: {note: Rare}}",
            "shop.order.lost: {brief: An order is gone}\n"
            "  shop.order.gone: {deprecated: {renamed_to: shop.order.lost}}",
        )
    )

    result = diff(old, new)

    assert result.impact == "additive"
    assert (
        "is deprecated in favor of shop.order.lost: "
        "backend queries and handlers attached without a catalog must use the new name"
    ) in {change.reason for change in result.changes}


def test_renaming_an_event_does_not_change_its_metrics() -> None:
    old = "shop.order.placed"
    events = SHOP.replace(old, "shop.order.made").replace(
        "events:\n", f"events:\n  {old}: {{deprecated: {{renamed_to: shop.order.made}}}}\n", 1
    )

    changes = diff(document(), document(events)).changes

    assert {change.impact for change in changes} == {"additive"}
    assert not [change for change in changes if change.path.startswith("metrics.")]


def test_change_of_an_alias_target_is_reported_once() -> None:
    text = SHOP.replace(
        "events:\n", "events:\n  shop.order.made: {deprecated: {renamed_to: shop.order.placed}}\n"
    )

    result = diff(document(text), document(text.replace(", note, secret?]", ", secret?]")))

    assert [change.path for change in result.changes] == ["events.shop.order.placed.metadata.note"]


def test_renaming_the_catalog_is_breaking() -> None:
    result = diff(document(), replace(document(), name="store"))

    [change] = result.changes
    assert (change.impact, change.path) == ("breaking", "catalog")


def test_changes_are_sorted_by_impact() -> None:
    text = SHOP.replace("brief: A shop", "brief: Shop").replace("unit: s\n", "unit: ms\n")
    text = text.replace("events:\n", "events:\n  shop.x: {brief: X}\n")

    impacts = [change.impact for change in diff(document(), document(text)).changes]

    assert list(dict.fromkeys(impacts)) == list(IMPACTS)


@pytest.mark.parametrize(
    ("old", "impact", "expected"),
    [
        ("1.4.2", "breaking", "2.0.0"),
        ("1.4.2", "additive", "1.5.0"),
        ("1.4.2", "patch", "1.4.3"),
        ("0.4.2", "breaking", "0.5.0"),
        ("0.4.2", "additive", "0.4.3"),
        ("0.4.2", "patch", "0.4.3"),
        ("1.0.0-rc.1", "breaking", "1.0.0-rc.2"),
        ("1.0.0-beta", "patch", "1.0.0-beta.1"),
        ("1.2.3+build", "patch", "1.2.4"),
    ],
)
def test_suggested_version_follows_semantic_versioning(
    old: str, impact: Impact, expected: str
) -> None:
    assert with_impact(old, old, impact).suggested_version == expected


@pytest.mark.parametrize(
    ("old", "new", "impact", "fits"),
    [
        ("1.4.2", "2.0.0", "breaking", True),
        ("1.4.2", "1.5.0", "breaking", False),
        ("1.4.2", "1.5.0", "additive", True),
        ("1.4.2", "3.0.0", "patch", True),
        ("1.4.2", "1.4.2", "patch", False),
        ("1.4.2", "1.3.0", None, False),
        ("1.4.2", "1.4.2", None, True),
        ("1.0.0-rc.1", "1.0.0-rc.2", "breaking", True),
        ("1.0.0-rc.2", "1.0.0-rc.1", "breaking", False),
        ("1.0.0-rc.9", "1.0.0-rc.10", "breaking", True),
        ("1.0.0-rc.1", "1.0.0", "breaking", True),
        ("1.0.0-rc.1", "1.0.0-rc.1", "breaking", False),
        ("1.0.0", "1.0.0-rc.1", "breaking", False),
    ],
)
def test_version_fits_only_if_it_covers_the_changes(
    old: str, new: str, impact: Impact | None, *, fits: bool
) -> None:
    assert with_impact(old, new, impact).version_fits is fits


def with_impact(old: str, new: str, impact: Impact | None) -> Diff:
    """Return a diff between two versions that has the given impact."""
    text = {
        None: SHOP,
        "patch": SHOP.replace("brief: A shop", "brief: Shop"),
        "additive": SHOP.replace("events:\n", "events:\n  shop.x: {brief: X}\n"),
        "breaking": SHOP.replace("unit: s\n", "unit: ms\n"),
    }[impact]
    return diff(replace(document(), version=old), replace(document(text), version=new))


def test_invalid_version_is_rejected() -> None:
    with pytest.raises(ValueError, match="'latest' is not a version"):
        diff(document(), replace(document(), version="latest"))


def test_renamed_attribute_is_reported_as_a_changed_prometheus_label() -> None:
    text = SHOP.replace("  method: {", "  method: {attribute: shop.way, ", 1)

    reasons = {(change.path, change.reason) for change in diff(document(), document(text)).changes}

    label = "tag 'method' is the label shop_way in Prometheus instead of shop_method"
    assert ("metrics.shop.payment.duration", label) in reasons


@pytest.mark.parametrize(
    ("metric", "impact"),
    [
        ("instrument: counter, alert: {above: 3}", "breaking"),
        ("instrument: sum, measurement: amount, monotonic: false, alert: {above: 3}", "breaking"),
        # Each series has a smaller count, so the alert fires sooner.
        ("instrument: counter, alert: {below: 3}", "breaking"),
        ("instrument: sum, measurement: amount, monotonic: false, alert: {below: 3}", "breaking"),
        # Splitting a gauge doesn't change its maximum.
        ("instrument: last_value, measurement: amount, alert: {above: 3}", "additive"),
    ],
)
def test_new_tag_is_breaking_if_it_splits_the_sum_of_an_alert(metric: str, impact: Impact) -> None:
    def with_tags(tags: str) -> str:
        entry = f"{{brief: X, event: shop.order.placed, tags: [{tags}], {metric}}}"
        return SHOP.replace("metrics:\n", f"metrics:\n  shop.x: {entry}\n", 1)

    result = diff(document(with_tags("")), document(with_tags("method")))

    assert result.impact == impact
    assert impact == "additive" or "separately for each method" in result.changes[0].reason


@pytest.mark.parametrize(("side", "impact"), [("above", "breaking"), ("below", "additive")])
def test_error_type_only_splits_a_counter_alert_above_a_threshold(
    side: str, impact: Impact
) -> None:
    def with_tags(tags: str) -> str:
        options = f"tags: [{tags}], alert: {{{side}: 3}}"
        entry = f"{{brief: X, instrument: counter, event: shop.payment, {options}}}"
        return SHOP.replace("metrics:\n", f"metrics:\n  shop.x: {entry}\n", 1)

    assert diff(document(with_tags("")), document(with_tags("error.type"))).impact == impact


PRIVATE = """
catalog: shop
version: 1.0.0
brief: A shop
exceptions: class
fields:
  card: {type: string, brief: Card, sensitivity: sensitive}
  note: {type: string, brief: Note, attribute: none}
  user: {type: string, brief: User, context: local}
  region: {type: string, brief: Region}
  email: {type: string, brief: Unused, attribute: user.email, sensitivity: sensitive}
events:
  shop.paid: {brief: Paid, metadata: [card, note, region]}
"""


@pytest.mark.parametrize(
    "replacements",
    [
        pytest.param({"Card, sensitivity: sensitive": "Card"}, id="public field"),
        pytest.param(
            {
                "  card: {type: string, brief: Card, sensitivity: sensitive}": (
                    "  number: {type: string, brief: Card, key: card}"
                ),
                "[card,": "[number,",
            },
            id="public field with the same key",
        ),
        pytest.param({", attribute: none": ""}, id="exported attribute"),
        pytest.param({"exceptions: class": ""}, id="exception messages"),
        pytest.param({"brief: Paid": "brief: Paid, exceptions: text"}, id="one event's messages"),
        pytest.param({"context: local": "context: baggage"}, id="bound field as baggage"),
        pytest.param({"brief: Region": "brief: Region, context: baggage"}, id="field as baggage"),
        pytest.param({"email, sensitivity: sensitive": "email"}, id="public unused field"),
        pytest.param({"  email:": "#"}, id="removed unused field"),
        pytest.param({"user.email": "user.name"}, id="other attribute of an unused field"),
    ],
)
def test_loss_of_privacy_is_breaking(replacements: dict[str, str]) -> None:
    text = PRIVATE
    for old, new in replacements.items():
        text = text.replace(old, new)

    assert diff(document(PRIVATE), document(text)).impact == "breaking"


EMAIL = "fields: {email: {type: string, brief: Email, %s}}\n"
IMPORT = "fields: {from: common.yaml}\n"
EVENT = "events: {shop.paid: {brief: Paid}}\n"
EVENT_WITH_EMAIL = "events: {shop.paid: {brief: Paid, metadata: [email]}}\n"


def load_shop(directory: Path, body: str, shared_properties: str = "context: local") -> Document:
    """Load a catalog that may import the field `email` from `common.yaml`."""
    header = "version: 1.0.0\nbrief: A catalog\n"
    (directory / "common.yaml").write_text(f"catalog: common\n{header}{EMAIL % shared_properties}")
    return load_text(f"catalog: shop\n{header}{body}", beside=directory / "shop.yaml")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(EMAIL % "sensitivity: sensitive", EMAIL % "" + EVENT, id="first event"),
        pytest.param(EMAIL % "" + EVENT, EMAIL % "context: baggage" + EVENT, id="baggage"),
        pytest.param(
            EMAIL % "attribute: none" + EVENT, EMAIL % "" + EVENT_WITH_EMAIL, id="first use"
        ),
        pytest.param(EMAIL % "context: local", IMPORT, id="replaced by an import"),
        pytest.param(IMPORT, EMAIL % "attribute: common.email, context: baggage", id="shadowed"),
    ],
)
def test_field_that_no_event_lists_is_compared(tmp_path: Path, old: str, new: str) -> None:
    result = diff(load_shop(tmp_path, old), load_shop(tmp_path, new))

    assert (result.impact, result.changes[0].path) == ("breaking", "fields.email")


def test_unused_imported_field_is_not_compared(tmp_path: Path) -> None:
    old = load_shop(tmp_path, IMPORT + EVENT, "")
    new = load_shop(tmp_path, IMPORT + EVENT, "cardinality: high")

    assert diff(old, new).changes == ()


def test_imported_field_may_be_replaced_by_an_equivalent_one(tmp_path: Path) -> None:
    replacement = EMAIL.replace("email:", "address:") % "key: email, attribute: common.email"
    old = load_shop(tmp_path, IMPORT + EVENT_WITH_EMAIL, "")
    new = load_shop(tmp_path, replacement + EVENT_WITH_EMAIL.replace("email", "address"))

    assert diff(old, new).changes == ()


def test_removed_field_is_reported_once_with_its_event() -> None:
    text = PRIVATE.replace("  card:", "#").replace("[card, ", "[")

    [change] = diff(document(PRIVATE), document(text)).changes

    assert (change.impact, change.path) == ("breaking", "events.shop.paid.metadata.card")


def test_rewording_an_imported_field_is_not_reported(tmp_path: Path) -> None:
    old = load_shop(tmp_path, IMPORT + EVENT_WITH_EMAIL, "note: Verified")
    new = load_shop(tmp_path, IMPORT + EVENT_WITH_EMAIL, "note: Confirmed")

    assert diff(old, new).changes == ()
