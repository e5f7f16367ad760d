# SPDX-License-Identifier: Apache-2.0
"""Context fields, which a catalog declares for values that are bound."""

from __future__ import annotations

import pytest

from heliograph._tools.checks.diff import diff
from heliograph._tools.checks.lint import lint
from heliograph._tools.generators import markdown
from heliograph.catalog import CatalogError, Document, load_text
from heliograph.catalog._mapping.exported import (
    log_attributes,
    metric_attributes,
    span_attributes,
)

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  tenant: {type: string, brief: The customer's firm, context: baggage, examples: [acme]}
  user: {type: int, brief: Who asks, cardinality: high, context: local}
events:
  shop.order.placed: {brief: An order was placed, metadata: [tenant]}
spans:
  shop.checkout: {brief: An order is paid}
metrics:
  shop.orders: {brief: Orders, instrument: counter, event: shop.order.placed, tags: [tenant]}
  shop.payments: {brief: Payments, instrument: counter, event: shop.checkout.stop, tags: [tenant]}
"""


def shop(old: str = "", new: str = "") -> Document:
    assert old in SHOP
    return load_text(SHOP.replace(old, new, 1) if old else SHOP)


def test_context_field_is_an_attribute_of_spans_and_log_events() -> None:
    document = shop()
    on_log = {
        each.name: each.level for each in log_attributes(document.events["shop.order.placed"])
    }
    on_span = {each.name: each.level for each in span_attributes(document.spans["shop.checkout"])}

    assert on_log["shop.tenant"] == "required"
    assert on_log["shop.user"] == on_span["shop.user"] == on_span["shop.tenant"] == "recommended"


def test_context_field_can_be_a_metric_tag() -> None:
    document = shop()
    (attribute,) = metric_attributes(document.metrics["shop.payments"], document)

    assert (attribute.name, attribute.level) == ("shop.tenant", "recommended")


def test_context_field_has_no_lint_findings() -> None:
    assert lint(shop()) == ()


def test_reference_page_lists_context_fields() -> None:
    page = markdown.render(shop())

    assert "`user` | int, optional | Who asks. Attribute: `shop.user`. High cardinality |" in page


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("context: local", "context: global", "unknown context 'global'"),
        (
            "context: baggage",
            "context: baggage, sensitivity: sensitive",
            "sensitive field can't be propagated",
        ),
        ("{type: int, brief: Who asks", "{type: result, brief: Who", "type result can't be bound"),
        ("type: string", "type: map", "a field of type map can't be propagated as baggage"),
        ("cardinality: high, context: local", "context: local, sensitivity: secret", "sensitivity"),
    ],
)
def test_invalid_context_field_is_rejected(old: str, new: str, problem: str) -> None:
    with pytest.raises(CatalogError, match=problem):
        shop(old, new)


def test_high_cardinality_context_field_is_rejected_as_a_tag() -> None:
    with pytest.raises(CatalogError, match="tag 'user' has high cardinality"):
        shop("tags: [tenant]", "tags: [user]")


@pytest.mark.parametrize(
    ("old", "new", "impact", "reason"),
    [
        ("context: baggage", "context: local", "breaking", "context baggage is now local"),
        ("context: local", "context: baggage", "breaking", "sent to other services as baggage"),
    ],
)
def test_diff_classifies_a_changed_context(old: str, new: str, impact: str, reason: str) -> None:
    (change,) = diff(shop(), shop(old, new)).changes

    assert change.impact == impact
    assert reason in change.reason
