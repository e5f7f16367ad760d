# SPDX-License-Identifier: Apache-2.0
"""Convert the data that `outputs.standalone` embeds in a module to the catalog format."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog.model import ERROR_TYPE, STANDARD_METADATA, UNDER_WAY

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

_INSTRUMENTS: Final = {"gauge": "last_value", "up_down_counter": "sum", "histogram": "histogram"}


def to_catalog_values(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return a standalone module's embedded catalog as the values of a catalog file."""
    brief = {"brief": data["catalog"]}
    return {
        **{key: data[key] for key in ("catalog", "version", "schema_url") if data[key]},
        **brief,
        "fields": {
            name: {**field, **brief, "attribute": field["attribute"] or "none"}
            for name, field in data["fields"].items()
            if name != ERROR_TYPE
        },
        "events": {
            name: {**_serialize_event(event), **brief} for name, event in data["events"].items()
        },
        "spans": {
            name: {**_serialize_span(span, data["fields"]), **brief}
            for name, span in data["spans"].items()
        },
        "metrics": {name: _serialize_metric(metric) for name, metric in data["metrics"].items()},
    }


def _mark_optional(names: Iterable[str]) -> list[str]:
    return [f"{name}?" for name in names]


def _serialize_event(event: Mapping[str, Any]) -> dict[str, Any]:
    severity, exceptions = event.get("severity"), event.get("exceptions")
    standard = {
        "reason": exceptions and "reason" in event["failures"],
        "stacktrace": exceptions == "text",
    }
    return {
        "log": severity is not None,
        "severity": (severity or "info").lower(),
        "measurements": _mark_optional(event.get("measurements", ())),
        "metadata": _mark_optional([*event.get("metadata", ()), *filter(standard.get, standard)]),
        "exceptions": "class" if exceptions == "class" else "text",
    }


def _serialize_span(span: Mapping[str, Any], fields: Mapping[str, Any]) -> dict[str, Any]:
    # The exception event reserves the standard keys, so only the start event may redefine them.
    names = span.get("metadata", ())
    at_start = [name for name in names if fields[name].get("key") in STANDARD_METADATA]
    # Declare results on the stop event only. Otherwise metrics would report the result instead of
    # an exception raised after it was set.
    results = [name for name in names if fields[name]["type"] == "result"]
    measurements = span.get("measurements", ())
    found = {
        "kind": span["kind"].lower(),
        "span_name": span["span_name"],
        "metadata": _mark_optional(name for name in names if name not in {*at_start, *results}),
        "start": {"metadata": _mark_optional(at_start)},
        "stop": {"measurements": _mark_optional(measurements), "metadata": _mark_optional(results)},
        "exceptions": span["exceptions"],
    }
    if "expected" in span:
        found["expected"] = span["expected"]
    return found


def _serialize_metric(metric: Mapping[str, Any]) -> dict[str, Any]:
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
