# SPDX-License-Identifier: Apache-2.0
"""JSON serialization of catalog entries for `--json`, documented in docs/reference/cli-json.md."""

from __future__ import annotations

from typing import Any

from heliograph._util.files.problems import FileProblem, Where
from heliograph.catalog._model import Deprecation, Document, EventSpec, MetricSpec, SpanSpec, Use
lazy from heliograph._tools.checks.diff import CatalogChange
lazy from heliograph._tools.checks.events_in_source import Execution
lazy from heliograph._tools.checks.lint import LintFinding


def _serialize_attributes(of: object, *names: str) -> dict[str, Any]:
    values = {}
    for name in names:
        value = getattr(of, name)
        if isinstance(value, tuple):
            value = list(value)
        elif isinstance(value, Deprecation):
            value = _serialize_attributes(value, "renamed_to", "note")
        values[name] = value
    return values


def catalog(document: Document) -> dict[str, Any]:
    """Serialize a catalog's header, without its entries."""
    return _serialize_attributes(
        document, "name", "version", "brief", "file", "stability", "schema_url"
    )


def event(spec: EventSpec) -> dict[str, Any]:
    """Serialize an event and its fields."""
    return {
        **_serialize_attributes(spec, "name", "catalog", "kind", "span", "brief"),
        "measurements": [use(field_use) for field_use in spec.measurements],
        "metadata": [use(field_use) for field_use in spec.metadata],
        **_serialize_attributes(spec, "severity", "log", "stability", "deprecated", "note"),
    }


def use(spec: Use) -> dict[str, Any]:
    """Serialize a field as an event uses it, including whether it is required."""
    field = spec.field
    return {
        "key": spec.key,
        **_serialize_attributes(field, "type", "unit"),
        "required": spec.required,
        **_serialize_attributes(field, "brief", "attribute"),
        "cardinality": "high" if field.high_cardinality else "low",
        "sensitivity": "sensitive" if field.sensitive else "public",
        **_serialize_attributes(
            field, "context", "values", "examples", "stability", "deprecated", "note"
        ),
    }


def span(spec: SpanSpec) -> dict[str, Any]:
    """Serialize a span, referring to its events by name."""
    return {
        **_serialize_attributes(spec, "name", "catalog", "kind"),
        "span_name": spec.span_name or spec.name,
        **_serialize_attributes(spec, "expected", "brief"),
        "events": [stage.name for stage in spec.events],
        **_serialize_attributes(spec, "stability", "deprecated", "note"),
    }


def metric(spec: MetricSpec) -> dict[str, Any]:
    """Serialize a metric, referring to its events, measurement and tags by name."""
    return {
        **_serialize_attributes(spec, "name", "catalog", "brief", "instrument", "unit", "events"),
        "measurement": None if spec.measurement is None else spec.measurement.key,
        "tags": [*(tag.key for tag in spec.tags), *(["error.type"] if spec.error_type else [])],
        **_serialize_attributes(spec, "stability", "deprecated", "note"),
    }


def fault(problem: FileProblem) -> dict[str, Any]:
    """Serialize a validation error."""
    return {
        **_serialize_location(problem.where),
        **_serialize_attributes(problem, "path", "message"),
        "fix": problem.fix,
    }


def finding(lint_finding: LintFinding) -> dict[str, Any]:
    """Serialize a lint or scan finding."""
    return {
        **_serialize_attributes(lint_finding, "level", "rule", "subject", "message"),
        **_serialize_location(lint_finding.where),
    }


def change(catalog_change: CatalogChange) -> dict[str, Any]:
    """Serialize a difference between two versions."""
    return _serialize_attributes(catalog_change, "impact", "path", "reason")


def execution(call: Execution) -> dict[str, Any]:
    """Serialize a call site that emits an event or opens a span."""
    location_keys = ("file", "line", "column")
    return _serialize_attributes(call, "name", "kind", "dynamic", "used", "certain", *location_keys)


def _serialize_location(where: Where | None) -> dict[str, Any]:
    location_keys = ("file", "line", "column")
    return (
        dict.fromkeys(location_keys)
        if where is None
        else _serialize_attributes(where, *location_keys)
    )
