# SPDX-License-Identifier: Apache-2.0
"""The building blocks of Grafana's panels: queries, charts, units and titles."""

from __future__ import annotations

import re
from typing import Any, Final

from heliograph._tools.generators import visible
from heliograph.catalog._model import MetricSpec

type Json = dict[str, Any]

GRID_COLUMNS: Final = 24
"""The width of Grafana's layout grid."""

DATASOURCE: Final = frozendict({"type": "prometheus", "uid": "${datasource}"})
WINDOW: Final = "$__rate_interval"
WINDOW_S: Final = "($__rate_interval_ms / 1000)"
# The default export interval. Grafana makes `$__rate_interval` at least four times a query's
# minimum interval. Without one, it assumes 15 s, and the window holds too few samples for a rate.
MIN_INTERVAL: Final = "1m"

# Grafana unit IDs by UCUM code, for raw values and for per-second rates.
_UNITS: Final = frozendict(
    {
        "ns": "ns",
        "us": "µs",
        "ms": "ms",
        "s": "s",
        "min": "m",
        "h": "h",
        "d": "d",
        "By": "bytes",
        "KiBy": "kbytes",
        "MiBy": "mbytes",
        "GiBy": "gbytes",
        "TiBy": "tbytes",
        "kBy": "deckbytes",
        "MBy": "decmbytes",
        "GBy": "decgbytes",
        "TBy": "dectbytes",
        "1": "percentunit",
        "%": "percent",
        "Cel": "celsius",
        "Hz": "hertz",
        "V": "volt",
        "A": "amp",
        "W": "watt",
        "J": "joule",
        "m": "lengthm",
        "g": "massg",
    }
)
_RATE_UNITS: Final = frozendict({"By": "binBps", "s": "percentunit", "J": "watt", "1": "short"})


def escape_variables(text: str) -> str:
    """Escape text so that Grafana doesn't interpolate template variables such as `$job`."""
    return re.sub(r"\$(?=[A-Za-z_{])|\[(?=\[)", lambda match: f"{match[0]}\u200b", visible(text))


def humanize(name: str) -> str:
    """Turn a name such as `queue.length` into a title such as `Queue length`."""
    return re.sub(r"(?i)\bid\b", "ID", re.sub("[._]", " ", name).capitalize())


def unit_id(metric: MetricSpec, *, per_second: bool = False) -> str:
    """Return the Grafana unit of a metric's values, or of their rate."""
    if metric.unit.startswith("{"):
        return "cps" if per_second else "short"
    is_score = metric.unit == "1" and any(alert.threshold > 1 for alert in metric.alerts)
    if is_score or not metric.has_unit:
        return "short"  # a plain number, whereas a declared `1` is usually a ratio
    custom_unit = f"suffix:{metric.unit.strip('[]')}{'/s' if per_second else ''}"
    return (_RATE_UNITS if per_second else _UNITS).get(metric.unit, custom_unit)


def build_target(ref_id: str, query: str, legend: str = "") -> Json:
    """Return a panel's range query."""
    return {
        "refId": ref_id,
        "datasource": dict(DATASOURCE),
        "expr": query,
        "legendFormat": legend,
        "editorMode": "code",
        "range": True,
        **({"interval": MIN_INTERVAL} if WINDOW in query else {}),
    }


def build_chart(title: str, description: str, unit: str, lines: dict[str, str]) -> Json:
    """Return a time series panel. `lines` has the query for each legend."""
    defaults = {
        "unit": unit,
        "noValue": "Nothing recorded",
        "color": {"mode": "palette-classic"},
        "custom": {"drawStyle": "line", "showPoints": "auto", "pointSize": 3},
    }
    return {
        "type": "timeseries",
        "title": title,
        "description": description,
        "datasource": dict(DATASOURCE),
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
            "tooltip": {"mode": "multi", "sort": "desc"},
        },
        "targets": [
            build_target(f"Q{index}", query, legend)
            for index, (legend, query) in enumerate(lines.items())
        ],
    }


def build_override(field: str, properties: Json) -> Json:
    """Return the settings of one line or column."""
    return {
        "matcher": {"id": "byName", "options": field},
        "properties": [{"id": key, "value": value} for key, value in properties.items()],
    }
