# SPDX-License-Identifier: Apache-2.0
"""Dashboards for VictoriaMetrics' web UI."""

from __future__ import annotations

import json

import pytest

from heliograph._tools.generators import vmui
from heliograph.catalog import load_text


def panel_unit(instrument: str, unit: str) -> str | None:
    """Return the axis label of the panel for a metric."""
    document = load_text(f"""
        catalog: shop
        version: 1.0.0
        brief: A shop
        fields: {{value: {{type: int, unit: "{unit}", brief: Value}}}}
        events: {{shop.read: {{brief: Read, measurements: [value]}}}}
        metrics:
          shop.value: {{brief: V, instrument: {instrument}, event: shop.read, measurement: value}}
    """)
    _overview, row = json.loads(vmui.render(document))["rows"]
    [panel] = row["panels"]
    return panel.get("unit")


@pytest.mark.parametrize("unit", ["min", "h", "d", "%", "m", "g", "kW"])
def test_gauge_panel_shows_its_unit(unit: str) -> None:
    assert panel_unit("last_value", unit) == unit


@pytest.mark.parametrize("prefix", ["", "Ki", "Mi", "Gi", "Ti", "k", "M", "G", "T"])
def test_gauge_panel_shows_data_sizes_in_bytes(prefix: str) -> None:
    assert panel_unit("last_value", f"{prefix}By") == f"{prefix}B"


@pytest.mark.parametrize(("unit", "label"), [("By", "B/s"), ("J", "W")])
def test_sum_panel_shows_the_unit_of_its_rate(unit: str, label: str) -> None:
    assert panel_unit("sum", unit) == label
