# SPDX-License-Identifier: Apache-2.0
"""The page knows the catalogs that the service exports, whenever it was told of them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from heliograph.web import Page
from heliograph.web.page.live_page import create_secrets, live_page
from heliograph.web.routes import Routes, WebRequest

STALL = """
catalog: stall
version: 1.0.0
brief: A stall
fields: {card: {type: string, brief: Its number, sensitivity: sensitive}}
events:
  stall.order.paid: {brief: An order was paid, metadata: [card]}
spans:
  stall.checkout: {brief: An order is added up}
"""


def ask(routes: Routes, path: str, **query: str) -> Any:
    return json.loads(routes[path](WebRequest("GET", f"/{path}", query=query)).body)


@pytest.mark.thorough
def test_service_catalogs_come_first(tmp_path: Path) -> None:
    routes = live_page(Page(directory=tmp_path, authenticated=True))
    assert "stall" not in [each["name"] for each in ask(routes, "catalogs.json")["catalogs"]]

    catalog = Catalog([load_text(STALL, "stall.yaml")])
    with otel.configure("none", catalogs=catalog, telemetry=Telemetry()):
        found = ask(routes, "catalogs.json")
        assert create_secrets().without({"stall.card": "4111"}) == {}

    assert [each["name"] for each in found["catalogs"]][:2] == ["stall", "gateway"]
    entries = [(each["catalog"], each["type"]) for each in found["entries"]]
    assert entries[0] == ("stall", "event")
    assert entries.index(("stall", "span")) < entries.index(("gateway", "event"))
    assert found["faults"] == []


@pytest.mark.medium
def test_conflicting_catalog_is_shown_with_its_error(tmp_path: Path) -> None:
    routes = live_page(Page(directory=tmp_path, authenticated=True))
    events = "events: {heliograph.catalog.violation: {brief: Mine}}"
    text = f"catalog: mine\nversion: 1.0.0\nbrief: Mine\n{events}\n"
    catalog = Catalog([load_text(text, "mine.yaml")])
    with otel.configure("none", catalogs=catalog, telemetry=Telemetry()):
        found = ask(routes, "catalogs.json")

    assert [each["name"] for each in found["catalogs"]] == ["mine"]
    assert "heliograph.catalog.violation" in found["faults"][0]
