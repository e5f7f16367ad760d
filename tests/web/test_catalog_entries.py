# SPDX-License-Identifier: Apache-2.0
"""The catalog entries that the live page shows."""

from __future__ import annotations

import json

import pytest

from heliograph.catalog import load
from heliograph.web._panels.catalog_entries import declared


@pytest.mark.medium
def test_catalog_entries_are_complete() -> None:
    catalog = load("modboss")
    document = declared(catalog)
    by_kind: dict[str, set[str]] = {}
    for entry in document["entries"]:
        by_kind.setdefault(entry["type"], set()).add(entry["name"])

    assert by_kind == {
        "event": set(catalog.events),
        "span": set(catalog.spans),
        "metric": set(catalog.metrics),
    }
    assert json.loads(json.dumps(document)) == document


@pytest.mark.medium
def test_catalog_entries_have_units_types_and_related_events() -> None:
    entries = {
        (entry["type"], entry["name"]): entry for entry in declared(load("modboss"))["entries"]
    }
    stop = entries["event", "modboss.read.stop"]
    duration = next(entry for entry in stop["measurements"] if entry["key"] == "duration")

    assert (duration["unit"], duration["type"]) == ("ns", "int")
    assert stop["span"] == "modboss.read"
    assert entries["span", "modboss.read"]["events"][1] == "modboss.read.stop"
    assert entries["metric", "modboss.read.duration"]["unit"] == "s"
