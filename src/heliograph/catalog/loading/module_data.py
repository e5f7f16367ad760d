# SPDX-License-Identifier: Apache-2.0
"""Read the catalog that a standalone module has as data; `outputs.standalone` writes it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog.loading.loader import load_values
from heliograph.catalog.model import ERROR_TYPE, STANDARD_METADATA, UNDER_WAY

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from heliograph.catalog.model import Document

_INSTRUMENTS: Final = {"gauge": "last_value", "up_down_counter": "sum", "histogram": "histogram"}


def load_module_data(data: Mapping[str, Any]) -> Document:
    """Return the catalog.

    Raises:
        CatalogError: the module was changed, or another version of heliograph generated it.
    """
    named = {"brief": data["catalog"]}
    found: dict[str, Any] = {
        **{key: data[key] for key in ("catalog", "version", "schema_url") if data[key]},
        **named,
        "fields": {
            name: {**field, **named, "attribute": field["attribute"] or "none"}
            for name, field in data["fields"].items()
            if name != ERROR_TYPE
        },
        "events": {name: {**_event(event), **named} for name, event in data["events"].items()},
        "spans": {
            name: {**_span(span, data["fields"]), **named} for name, span in data["spans"].items()
        },
        "metrics": {name: _metric(metric) for name, metric in data["metrics"].items()},
    }
    return load_values(found, f"module {data['catalog']}")


def _optional(names: Iterable[str]) -> list[str]:
    return [f"{name}?" for name in names]


def _event(event: Mapping[str, Any]) -> dict[str, Any]:
    severity, said = event.get("severity"), event.get("exceptions")
    standard = {"reason": said and "reason" in event["failures"], "stacktrace": said == "text"}
    return {
        "log": severity is not None,
        "severity": (severity or "info").lower(),
        "measurements": _optional(event.get("measurements", ())),
        "metadata": _optional([*event.get("metadata", ()), *filter(standard.get, standard)]),
        "exceptions": "class" if said == "class" else "text",
    }


def _span(span: Mapping[str, Any], fields: Mapping[str, Any]) -> dict[str, Any]:
    # An exception has keys of its own, which only the start may give another meaning.
    names = span.get("metadata", ())
    at_start = [name for name in names if fields[name].get("key") in STANDARD_METADATA]
    # A result belongs to the stop. Else metrics would name it, not an exception raised after it.
    results = [name for name in names if fields[name]["type"] == "result"]
    measurements = span.get("measurements", ())
    found = {
        "kind": span["kind"].lower(),
        "span_name": span["span_name"],
        "metadata": _optional(name for name in names if name not in {*at_start, *results}),
        "start": {"metadata": _optional(at_start)},
        "stop": {"measurements": _optional(measurements), "metadata": _optional(results)},
        "exceptions": span["exceptions"],
    }
    if "expected" in span:
        found["expected"] = span["expected"]
    return found


def _metric(metric: Mapping[str, Any]) -> dict[str, Any]:
    found = {key: value for key, value in metric.items() if key not in {"scale", "exponential"}}
    kind = metric["instrument"]
    found["instrument"] = _INSTRUMENTS.get(kind, "sum" if "measurement" in metric else "counter")
    if kind == "up_down_counter":
        found["monotonic"] = False
    if metric.get("measurement") == UNDER_WAY.name:
        found["event"] = metric["event"][0].removesuffix(".start")
    if metric.get("exponential"):
        found["buckets"] = "exponential"
    elif kind == "histogram" and not metric["buckets"]:
        found["instrument"] = "summary"
        del found["buckets"]
    return found
