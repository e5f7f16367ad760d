# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of generated outputs: sample catalogs and promtool."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph.catalog._loading.loader import load_document, load_text
from heliograph.catalog._model import Document
from tests.support.processes import REPOSITORY
from tests.tools.generators.support import Promtool

SHOP_CATALOG_YAML = """
catalog: shop
version: 1.2.3
brief: A small shop.
fields:
  order_id: {type: string, brief: Number of the order, cardinality: high, examples: [A-17]}
  amount: {type: float, unit: EUR, brief: What it costs, examples: [12]}
  count: {type: int, unit: "{order}", brief: How many}
events:
  shop.order.placed:
    {brief: A customer ordered, measurements: [count, "amount?"], metadata: [order_id]}
spans:
  shop.checkout: {brief: One checkout, metadata: [order_id]}
metrics:
  shop.orders: {brief: Orders placed, instrument: sum, event: shop.order.placed, measurement: count}
"""


FULL_CATALOG_PATH = REPOSITORY / "tests" / "data" / "everything.yaml"


@pytest.fixture(scope="session")
def shop_catalog() -> Document:
    """A small catalog, such as a user would write."""
    return load_text(SHOP_CATALOG_YAML)


@pytest.fixture(scope="session")
def full_catalog() -> Document:
    """A catalog that uses every feature of the format."""
    return load_document(FULL_CATALOG_PATH)


@pytest.fixture(scope="session", params=["gateway", "heliograph", "modboss", "partisan"])
def bundled_catalog(request: pytest.FixtureRequest) -> Document:
    """Each catalog that is bundled with heliograph."""
    return load_document(REPOSITORY / "catalogs" / f"{request.param}.yaml")


@pytest.fixture(
    scope="session", params=["shop", "everything", "gateway", "heliograph", "modboss", "partisan"]
)
def any_catalog(request: pytest.FixtureRequest) -> Document:
    """Each sample catalog and each bundled catalog."""
    if request.param == "shop":
        return load_text(SHOP_CATALOG_YAML)
    if request.param == "everything":
        return load_document(FULL_CATALOG_PATH)
    return load_document(REPOSITORY / "catalogs" / f"{request.param}.yaml")


@pytest.fixture
def promtool(tmp_path: Path, foreign_tool: Callable[[str, str], Path]) -> Promtool:
    """Prometheus's `promtool`, running in `tmp_path`."""
    return Promtool(foreign_tool("promtool", "prometheus"), tmp_path)
