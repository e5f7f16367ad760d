# SPDX-License-Identifier: Apache-2.0
"""The catalog that the handlers' tests share."""

from __future__ import annotations

from pathlib import Path

import pytest

SHOP_CATALOG_YAML = """\
catalog: shop
version: 1.0.0
brief: Orders of a shop
fields:
  count: {type: int, unit: "{order}", brief: How many}
  wait: {type: int, unit: ns, brief: Time in the queue}
  margin: {type: float, unit: "1", brief: What is earned, sensitivity: sensitive}
  order_id: {type: string, brief: Id of the order, cardinality: high}
  card: {type: string, brief: Card number, sensitivity: sensitive, cardinality: high}
events:
  shop.order.placed:
    brief: An order was placed
    measurements: [count, wait, margin]
    metadata: [order_id, card]
    severity: warn
  shop.order.seen: {brief: An order was seen, measurements: [count], severity: trace}
spans:
  shop.checkout: {brief: A customer pays, metadata: [card]}
"""


@pytest.fixture(autouse=True)
def empty_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the handlers from finding this project's own catalog named `shop`."""
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def shop_catalog(tmp_path: Path) -> Path:
    """The path of a catalog in which `margin` and `card` are sensitive."""
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP_CATALOG_YAML)
    return path
