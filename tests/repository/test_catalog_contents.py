# SPDX-License-Identifier: Apache-2.0
"""Conventions that all built-in catalogs follow."""

from __future__ import annotations

import json
from pathlib import Path

import jsonschema
import pytest
import yaml

from heliograph._tools.checks.lint import lint
from heliograph.catalog import load

CATALOGS = Path(__file__).parents[2] / "catalogs"
NAMES = ("gateway", "heliograph", "modboss", "partisan")

pytestmark = pytest.mark.parametrize("name", NAMES)


@pytest.mark.thorough
def test_catalog_is_valid_under_the_json_schema(name: str) -> None:
    schema = json.loads((CATALOGS / "catalog.schema.json").read_text("utf-8"))
    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    document = yaml.load((CATALOGS / f"{name}.yaml").read_text("utf-8"), loader)

    jsonschema.validate(document, schema, cls=jsonschema.Draft202012Validator)


def test_catalog_points_editors_to_the_json_schema(name: str) -> None:
    first_line = (CATALOGS / f"{name}.yaml").read_text("utf-8").partition("\n")[0]

    assert first_line == "# yaml-language-server: $schema=./catalog.schema.json"


@pytest.mark.medium
def test_schema_url_contains_the_catalog_version(name: str) -> None:
    [document] = load(name).documents

    assert document.schema_url is not None
    assert document.schema_url.endswith(f"/{document.name}/{document.version}")


@pytest.mark.thorough
def test_every_event_field_and_metric_has_a_brief(name: str) -> None:
    [document] = load(name).documents
    briefs = {
        **{event.name: event.brief for event in document.events.values()},
        **{span.name: span.brief for span in document.spans.values()},
        **{f"metric {metric.name}": metric.brief for metric in document.metrics.values()},
        **{f"field {field.name}": field.brief for field in document.fields.values()},
    }

    assert [name for name, brief in briefs.items() if not brief.strip()] == []


@pytest.mark.medium
def test_lint_reports_no_warnings_or_errors(name: str) -> None:
    [document] = load(name).documents

    findings = [finding for finding in lint(document) if finding.level != "info"]

    assert findings == []


@pytest.mark.medium
def test_metrics_read_fields_that_their_events_carry(name: str) -> None:
    [document] = load(name).documents
    missing = [
        (metric.name, event, field.name)
        for metric in document.metrics.values()
        for event in metric.events
        for field in (
            *metric.tags,
            *((metric.measurement,) if metric.measurement is not None else ()),
            *(condition.field for condition in (*metric.keep, *metric.drop)),
        )
        if field.name
        not in {
            use.field.name
            for use in (*document.events[event].measurements, *document.events[event].metadata)
        }
    ]

    assert missing == []


def test_every_alert_has_a_summary(name: str) -> None:
    [document] = load(name).documents
    alerts = [metric.alert for metric in document.metrics.values() if metric.alert is not None]

    assert all(alert.summary for alert in alerts)


def test_every_event_has_a_metric_or_is_logged(name: str) -> None:
    [document] = load(name).documents
    metrics = document.metrics.values()
    measured = {event for metric in metrics for event in (*metric.events, *metric.removed_by)}
    silent = [
        event.name
        for event in document.events.values()
        if event.kind == "point" and not event.log and event.alias_of is None
    ]

    assert [event for event in silent if event not in measured] == []


def test_measurements_have_units(name: str) -> None:
    [document] = load(name).documents
    measured = [use.field for e in document.events.values() for use in e.measurements]

    assert [field.name for field in measured if field.unit is None and field.type != "map"] == []
