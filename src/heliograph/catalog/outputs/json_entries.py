# SPDX-License-Identifier: Apache-2.0
"""Parts of catalogs as plain data, with the keys that docs/reference/cli.md lists."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from heliograph.catalog.model import Deprecation

if TYPE_CHECKING:
    from heliograph._util.files.problems import FileProblem, Where
    from heliograph.catalog.checks.diff import CatalogChange
    from heliograph.catalog.checks.events_in_source import Execution
    from heliograph.catalog.checks.lint import LintFinding
    from heliograph.catalog.model import Document, EventSpec, MetricSpec, SpanSpec, Use


def _attributes(of: object, *names: str) -> dict[str, Any]:
    found = {}
    for name in names:
        value = getattr(of, name)
        if isinstance(value, tuple):
            value = list(value)
        elif isinstance(value, Deprecation):
            value = _attributes(value, "renamed_to", "note")
        found[name] = value
    return found


def catalog(document: Document) -> dict[str, Any]:
    """Return a catalog without its entries."""
    return _attributes(document, "name", "version", "brief", "file", "stability", "schema_url")


def event(spec: EventSpec) -> dict[str, Any]:
    """Return an event and what it carries."""
    return {
        **_attributes(spec, "name", "catalog", "kind", "span", "brief"),
        "measurements": [use(each) for each in spec.measurements],
        "metadata": [use(each) for each in spec.metadata],
        **_attributes(spec, "severity", "log", "stability", "deprecated", "note"),
    }


def use(spec: Use) -> dict[str, Any]:
    """Return a field, and whether it is always there."""
    field = spec.field
    return {
        "key": spec.key,
        **_attributes(field, "type", "unit"),
        "required": spec.required,
        **_attributes(field, "brief", "attribute"),
        "cardinality": "high" if field.high_cardinality else "low",
        "sensitivity": "sensitive" if field.sensitive else "public",
        **_attributes(field, "context", "values", "examples", "stability", "deprecated", "note"),
    }


def span(spec: SpanSpec) -> dict[str, Any]:
    """Return a span, with the names of its events."""
    return {
        **_attributes(spec, "name", "catalog", "kind"),
        "span_name": spec.span_name or spec.name,
        **_attributes(spec, "expected", "brief"),
        "events": [each.name for each in spec.events],
        **_attributes(spec, "stability", "deprecated", "note"),
    }


def metric(spec: MetricSpec) -> dict[str, Any]:
    """Return a metric, with the names of its events, its measurement and its tags."""
    return {
        **_attributes(spec, "name", "catalog", "brief", "instrument", "unit", "events"),
        "measurement": None if spec.measurement is None else spec.measurement.key,
        "tags": [*(tag.key for tag in spec.tags), *(["error.type"] if spec.error_type else [])],
        **_attributes(spec, "stability", "deprecated", "note"),
    }


def fault(found: FileProblem) -> dict[str, Any]:
    """Return a problem of a catalog that does not load."""
    return {**_where(found.where), **_attributes(found, "path", "message", "mend")}


def finding(found: LintFinding) -> dict[str, Any]:
    """Return a finding about a catalog that loads."""
    return {**_attributes(found, "level", "rule", "subject", "message"), **_where(found.where)}


def change(found: CatalogChange) -> dict[str, Any]:
    """Return a difference between two versions."""
    return _attributes(found, "impact", "path", "reason")


def execution(found: Execution) -> dict[str, Any]:
    """Return a place in the source that executes an event or opens a span."""
    place = ("file", "line", "column")
    return _attributes(found, "name", "kind", "dynamic", "used", "certain", *place)


def _where(where: Where | None) -> dict[str, Any]:
    place = ("file", "line", "column")
    return dict.fromkeys(place) if where is None else _attributes(where, *place)
