# SPDX-License-Identifier: Apache-2.0
"""A span's `erlang` key, which describes how an observed node emits the span."""

from __future__ import annotations

import json

import pytest

from heliograph._tools.checks.diff import diff
from heliograph.catalog import CatalogError, Document, load_text
from heliograph.catalog._embedding.catalog_values import serialize_catalog


def load_span(erlang: object) -> Document:
    """Load a catalog whose span `shop.request` has this `erlang` key."""
    return load_text(f"""
        catalog: shop
        version: 1.0.0
        brief: Shop
        fields:
          code: {{type: int, brief: Code}}
        spans:
          shop.request: {{brief: Request, metadata: [code], erlang: {json.dumps(erlang)}}}
          shop.route: {{brief: Route}}
        events:
          shop.failed: {{brief: Failed, metadata: [code, reason]}}
    """)


def test_erlang_options_are_loaded_and_serialized() -> None:
    ending = {"event": "shop.failed", "emits": "exception", "when": {"code": 1}, "set": {"code": 0}}
    erlang = {"ended_by": [ending], "inner": "shop.route", "leaf": True}

    spans = serialize_catalog(load_span(erlang))["spans"]

    assert spans["shop.request"]["erlang"] == erlang
    assert "erlang" not in spans["shop.route"]


@pytest.mark.parametrize(
    ("erlang", "message"),
    [
        ({"inner": "shop.rout"}, "did you mean 'shop.route'"),
        ({"inner": "shop.request"}, "no other span"),
        ({"ended_by": [{"event": "shop.request.start"}]}, "no other event"),
        ({"ended_by": [{}]}, "missing 'event'"),
        ({"ended_by": ["shop.failed"]}, "mapping"),
        (7, "mapping"),
        ({"ended_by": [{"event": "shop.failed", "when": {"size": 1}}]}, "no scalar field"),
        ({"ended_by": [{"event": "shop.failed", "when": {"reason": 1}}]}, "no scalar field"),
        ({"ended_by": [{"event": "shop.failed", "set": {"code": "a"}}]}, "type int"),
        ({"ended_by": [{"event": "shop.failed", "set": {"code": [1]}}]}, "list"),
    ],
)
def test_invalid_erlang_option_is_rejected(erlang: object, message: str) -> None:
    with pytest.raises(CatalogError, match=message):
        load_span(erlang)


def test_changed_erlang_option_is_a_patch() -> None:
    [change] = diff(load_span({}), load_span({"leaf": True})).changes

    assert change.impact == "patch"
