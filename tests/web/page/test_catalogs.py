# SPDX-License-Identifier: Apache-2.0
"""The page shows the service's catalogs, even if they are configured after it is mounted."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from heliograph.web import Page
from heliograph.web._page.live_page import create_redactor, live_page
from heliograph.web._routes import Routes, WebRequest
from tests.support.processes import REPOSITORY

STALL_CATALOG = """
catalog: stall
version: 1.0.0
brief: A stall
fields: {card: {type: string, brief: Its number, sensitivity: sensitive}}
events:
  stall.order.paid: {brief: An order was paid, metadata: [card]}
spans:
  stall.checkout: {brief: An order is added up}
"""


def get_json(routes: Routes, path: str, **query: str) -> Any:
    return json.loads(routes[path](WebRequest("GET", f"/{path}", query=query)).body)


@pytest.mark.thorough
def test_service_catalogs_come_first(tmp_path: Path) -> None:
    routes = live_page(Page(directory=tmp_path, authenticated=True))
    assert "stall" not in [
        listed["name"] for listed in get_json(routes, "catalogs.json")["catalogs"]
    ]

    catalog = Catalog([load_text(STALL_CATALOG, "stall.yaml")])
    with otel.configure("none", catalogs=catalog, telemetry=Telemetry()):
        data = get_json(routes, "catalogs.json")
        assert create_redactor().attributes({"stall.card": "4111"}) == {}

    assert [listed["name"] for listed in data["catalogs"]][:2] == ["stall", "gateway"]
    entries = [(entry["catalog"], entry["type"]) for entry in data["entries"]]
    assert entries[0] == ("stall", "event")
    assert entries.index(("stall", "span")) < entries.index(("gateway", "event"))
    assert data["faults"] == []


@pytest.mark.medium
def test_conflicting_catalog_is_shown_with_its_error(tmp_path: Path) -> None:
    routes = live_page(Page(directory=tmp_path, authenticated=True))
    events = "events: {heliograph.catalog.violation: {brief: Mine}}"
    text = f"catalog: mine\nversion: 1.0.0\nbrief: Mine\n{events}\n"
    catalog = Catalog([load_text(text, "mine.yaml")])
    with otel.configure("none", catalogs=catalog, telemetry=Telemetry()):
        data = get_json(routes, "catalogs.json")

    assert [listed["name"] for listed in data["catalogs"]] == ["mine"]
    assert "heliograph.catalog.violation" in data["faults"][0]


@pytest.mark.medium
def test_service_in_a_clone_of_the_repository_shows_request_paths(monkeypatch) -> None:
    monkeypatch.chdir(REPOSITORY / "examples")
    monkeypatch.delenv("HELIOGRAPH_CATALOGS", raising=False)
    attributes = {"url.path": "/orders/7"}
    assert create_redactor().attributes(attributes) == attributes
