# SPDX-License-Identifier: Apache-2.0
"""Convert a Grafana dashboard to one for vmui, the web UI built into VictoriaMetrics.

A vmui dashboard consists of rows of panels, each with queries and legend aliases. vmui has no
template variables, so filters that use them are dropped.

The format is documented under "Predefined dashboards" in VictoriaMetrics' app/vmui/README.md.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from heliograph._tools.generators import grafana
from heliograph.catalog._model import Document

_GRID_COLUMNS: Final = 12
_CHARTS_PER_LINE: Final = 3

# Two default export intervals plus the chart's step, so that no event falls between two points.
# Outside brackets, MetricsQL reads a duration as a number of seconds.
_RATE_WINDOW: Final = "2m1i"
# A label matcher that uses a template variable, such as `job=~"$job"`.
_VARIABLE_MATCHER: Final = re.compile(r'\w+=~"\$\w+\|?"(, )?')
# The label matchers of a selector that has no range.
_INSTANT_SELECTOR: Final = re.compile(r"(?P<matchers>\{[^}]*\})(?!\[)")

# Axis labels by Grafana unit ID. Plain numbers and ratios have none. The conversion starts from
# Grafana's JSON, so that it also works for dashboards that don't come from a catalog.
_UNITS: Final = frozendict(
    {
        "amp": "A",
        "binBps": "B/s",
        "bytes": "B",
        "celsius": "°C",
        "cps": "/s",
        "d": "d",
        "decgbytes": "GB",
        "deckbytes": "kB",
        "decmbytes": "MB",
        "dectbytes": "TB",
        "gbytes": "GiB",
        "h": "h",
        "hertz": "Hz",
        "joule": "J",
        "kbytes": "KiB",
        "lengthm": "m",
        "m": "min",
        "massg": "g",
        "mbytes": "MiB",
        "ms": "ms",
        "ns": "ns",
        "ops": "/s",
        "percent": "%",
        "s": "s",
        "tbytes": "TiB",
        "volt": "V",
        "watt": "W",
        "watth": "Wh",
        "µs": "µs",
    }
)


def render(document: Document, project: str = "") -> str:
    """Return a catalog's dashboard as JSON, for the `-vmui.customDashboardsPath` directory."""
    source = json.loads(grafana.render(document, project))
    # vmui only draws charts, so it can't show the rest of the overview.
    charts = [panel for panel in source["panels"] if panel["type"] == "timeseries"]
    for chart in charts:
        chart["gridPos"]["w"] = grafana.GRID_COLUMNS // min(len(charts), _CHARTS_PER_LINE)
    rows = [panel for panel in source["panels"] if panel["type"] == "row"]
    return convert_dashboard(json.dumps({**source, "panels": [*charts, *rows]}))


def convert_dashboard(dashboard: str) -> str:
    """Convert a Grafana dashboard to vmui's format."""
    source = json.loads(dashboard)
    rows: list[dict[str, Any]] = [{"title": "", "panels": []}]  # for panels above the first row
    for panel in source["panels"]:
        if panel["type"] == "row":
            collapsed = [_convert_panel(child) for child in panel.get("panels", ())]
            rows.append({"title": panel["title"], "panels": collapsed})
        else:
            rows[-1]["panels"].append(_convert_panel(panel))
    rows = [row for row in rows if row["title"] or row["panels"]]
    return json.dumps({"title": source["title"], "rows": rows}, indent=2, ensure_ascii=False) + "\n"


def _convert_panel(panel: dict[str, Any]) -> dict[str, Any]:
    unit_id = panel["fieldConfig"]["defaults"].get("unit", "")
    unit = _UNITS.get(unit_id) or unit_id.partition("suffix:")[2]
    return {
        "title": panel["title"].removesuffix(f" (${panel.get('repeat')})"),
        **({"description": panel["description"]} if "description" in panel else {}),
        **({"unit": unit} if unit else {}),
        "expr": [_translate_query(target["expr"]) for target in panel["targets"]],
        "alias": [target["legendFormat"] for target in panel["targets"]],
        "width": panel["gridPos"]["w"] * _GRID_COLUMNS // grafana.GRID_COLUMNS,
    }


def _translate_query(expression: str) -> str:
    """Translate a PromQL query to MetricsQL.

    Gauges get a two-minute lookback window. The gateway sends an unchanged value only once a
    minute, so VictoriaMetrics would otherwise draw gaps in a series that used to change every
    second.
    """
    query = expression.replace("$__rate_interval_ms", f"({_RATE_WINDOW} * 1000)")
    query = query.replace("$__rate_interval", _RATE_WINDOW)
    query = query.replace("$__interval", "1i")
    query = _VARIABLE_MATCHER.sub("", query)
    query = _INSTANT_SELECTOR.sub(r"\g<matchers>[2m]", query)
    return query.replace("{}", "")
