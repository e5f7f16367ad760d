# SPDX-License-Identifier: Apache-2.0
"""Read the catalog that is embedded in a generated module.

A module embeds the values of a catalog file in the grammar of heliograph 0.4.0, and has newer keys
as extensions; see `catalog._embedding.embedded_catalog`. Up to 0.2.0, a standalone module embedded
an abridged format instead, which this module upgrades. That format is frozen. It lacks aliases,
allowed values and descriptions, and doesn't record which fields are required.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, Literal, NotRequired, TypedDict, cast

from heliograph.catalog._model import OUTCOME_TYPES, STANDARD_METADATA, UNDER_WAY
from heliograph.catalog._standard_names import ERROR_TYPE

EXTENSIONS: Final = "extensions"
"""The key under `policy` that holds the syntax that heliograph 0.5.0 added."""

LATER_EXTENSIONS: Final = "later_extensions"
"""The key under `policy` that lists the extensions of each later release, oldest first."""


class _LegacyField(TypedDict):
    """A field. Its other keys are those of a catalog file."""

    type: str
    attribute: str | None
    key: NotRequired[str]


class _LegacyEvent(TypedDict, total=False):
    severity: str
    """In uppercase. Missing if the event has no log record."""
    measurements: list[str]
    metadata: list[str]
    """The names of the declared fields, without the standard ones."""
    exceptions: Literal["class", "message", "text"]
    """How much of an exception is exported. Missing if the event has no exception field."""
    failures: dict[str, str]
    """Has the keys of the event's results and exceptions."""


class _LegacySpan(TypedDict):
    kind: str
    """In uppercase."""
    span_name: str
    exceptions: Literal["class", "text"]
    measurements: NotRequired[list[str]]
    metadata: NotRequired[list[str]]
    """The names of the declared fields of all three events."""
    expected: NotRequired[list[str]]


class _LegacyMetric(TypedDict):
    """A metric. Its other keys are those of a catalog file."""

    instrument: Literal["counter", "up_down_counter", "gauge", "histogram"]
    event: list[str]
    measurement: NotRequired[str]
    buckets: NotRequired[list[float]]
    """Empty for a summary."""
    exponential: NotRequired[bool]
    scale: NotRequired[float]


class _LegacyCatalog(TypedDict):
    catalog: str
    version: str
    schema_url: str | None
    fields: dict[str, _LegacyField]
    events: dict[str, _LegacyEvent]
    spans: dict[str, _LegacySpan]
    metrics: dict[str, _LegacyMetric]


_RUNTIME_ONLY_METRIC_KEYS: Final = frozenset({"scale", "exponential"})


def to_catalog_values(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return an embedded catalog as the values of a catalog file, without its extensions."""
    if "brief" in data:  # a catalog file requires this key, and the legacy format never has it
        values = {key: value for key, value in data.items() if key != "policy"}
    else:
        values = _upgrade_catalog(cast("_LegacyCatalog", data))
    fields = {name: _without_default_attribute(field) for name, field in values["fields"].items()}
    return {**values, "fields": fields}


def extended_versions(values: dict[str, Any], policy: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return a catalog's values in the syntax of each release that extends them, oldest first."""
    versions = []
    for extensions in filter(None, [policy.get(EXTENSIONS), *policy.get(LATER_EXTENSIONS, ())]):
        values = with_extensions(values, extensions)
        versions.append(values)
    return versions


def with_extensions(values: Mapping[str, Any], extensions: Mapping[str, Any]) -> dict[str, Any]:
    """Return a catalog's values with the extensions merged into them."""
    merged = dict(values)
    for key, extension in extensions.items():
        if isinstance(extension, dict) and isinstance(values.get(key), dict):
            merged[key] = with_extensions(values[key], extension)
        else:
            merged[key] = extension
    return merged


def _without_default_attribute(field: Mapping[str, Any]) -> Mapping[str, Any]:
    """Remove the `attribute: none` that a module spells out, which would redact an exception."""
    if field["type"] in OUTCOME_TYPES and field.get("attribute") == "none":
        return {key: value for key, value in field.items() if key != "attribute"}
    return field


def _upgrade_catalog(catalog: _LegacyCatalog) -> dict[str, Any]:
    brief = catalog["catalog"]  # a placeholder, because every entry requires a description
    fields = catalog["fields"]
    values = {
        "catalog": catalog["catalog"],
        "version": catalog["version"],
        "brief": brief,
        "fields": {
            name: {**field, "brief": brief, "attribute": field["attribute"] or "none"}
            for name, field in fields.items()
            if name != ERROR_TYPE
        },
        "events": {name: _upgrade_event(event, brief) for name, event in catalog["events"].items()},
        "spans": {
            name: _upgrade_span(span, brief, fields) for name, span in catalog["spans"].items()
        },
        "metrics": {name: _upgrade_metric(metric) for name, metric in catalog["metrics"].items()},
    }
    if schema_url := catalog["schema_url"]:
        values["schema_url"] = schema_url
    return values


def _mark_optional(names: Iterable[str]) -> list[str]:
    return [f"{name}?" for name in names]


def _upgrade_event(event: _LegacyEvent, brief: str) -> dict[str, Any]:
    detail = event.get("exceptions")
    metadata = list(event.get("metadata", ()))
    if detail is not None and "reason" in event["failures"]:
        metadata.append("reason")
    if detail == "text":
        metadata.append("stacktrace")
    return {
        "brief": brief,
        "log": "severity" in event,
        "severity": event.get("severity", "info").lower(),
        "measurements": _mark_optional(event.get("measurements", ())),
        "metadata": _mark_optional(metadata),
        "exceptions": "class" if detail == "class" else "text",
    }


def _upgrade_span(
    span: _LegacySpan, brief: str, fields: Mapping[str, _LegacyField]
) -> dict[str, Any]:
    start_metadata: list[str] = []
    stop_metadata: list[str] = []
    shared_metadata: list[str] = []
    for name in span.get("metadata", ()):
        if fields[name].get("key") in STANDARD_METADATA:
            # The exception event reserves the standard keys, so only the start may redefine them.
            start_metadata.append(name)
        elif fields[name]["type"] == "result":
            # Otherwise, metrics would report the result instead of an exception raised after it.
            stop_metadata.append(name)
        else:
            shared_metadata.append(name)
    values = {
        "brief": brief,
        "kind": span["kind"].lower(),
        "span_name": span["span_name"],
        "metadata": _mark_optional(shared_metadata),
        "start": {"metadata": _mark_optional(start_metadata)},
        "stop": {
            "measurements": _mark_optional(span.get("measurements", ())),
            "metadata": _mark_optional(stop_metadata),
        },
        "exceptions": span["exceptions"],
    }
    if "expected" in span:
        values["expected"] = span["expected"]
    return values


def _upgrade_metric(metric: _LegacyMetric) -> dict[str, Any]:
    values = {key: value for key, value in metric.items() if key not in _RUNTIME_ONLY_METRIC_KEYS}
    instrument = metric["instrument"]
    if instrument == "gauge":
        values["instrument"] = "last_value"
    elif instrument == "up_down_counter":
        values |= {"instrument": "sum", "monotonic": False}
    elif instrument == "counter" and "measurement" in metric:
        values["instrument"] = "sum"
    elif metric.get("exponential"):
        values["buckets"] = "exponential"
    elif instrument == "histogram" and not metric["buckets"]:
        values["instrument"] = "summary"
        del values["buckets"]
    if metric.get("measurement") == UNDER_WAY.name:
        values["event"] = metric["event"][0].removesuffix(".start")
    return values
