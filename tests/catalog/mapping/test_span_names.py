# SPDX-License-Identifier: Apache-2.0
"""Rendering of span name templates."""

from __future__ import annotations

from enum import Enum

from heliograph.catalog import load_text
from heliograph.catalog._mapping.span_names import build_name_renderer

SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
fields: {method: {type: string, brief: Payment method}}
spans: {shop.pay: {brief: Pay, span_name: "pay by {method}", metadata: [method]}}
"""


def test_span_name_uses_the_value_of_an_enum() -> None:
    method = Enum("Method", {"CARD": "card"}, type=str)
    render = build_name_renderer(load_text(SHOP).spans["shop.pay"])

    assert render({"method": method.CARD}) == "pay by card"
