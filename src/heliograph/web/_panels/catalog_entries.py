# SPDX-License-Identifier: Apache-2.0
"""Converts a catalog's events, spans and metrics to JSON for the page's catalog browser."""

from __future__ import annotations

from typing import Any, Final

from heliograph._plain import Limits, plain
from heliograph._tools.generators import json_entries as entries
from heliograph._tools.generators.alert_descriptions import (
    describe_condition,
    describe_schedule,
    summarize_schedule,
)
from heliograph.catalog import Alert, Catalog, MetricSpec, SpanSpec, Use
from heliograph.catalog._mapping.prometheus_names import alert_name, schedule_alert_name

_LIMITS: Final = Limits(depth=8, items=200, nodes=10_000)


def declared(catalog: Catalog) -> dict[str, Any]:
    """Return all entries of a catalog, including deprecated ones, in document order."""
    all_entries = [
        entry
        for document in catalog.documents
        for entry in (
            *({"type": "event", **entries.event(spec)} for spec in document.events.values()),
            *({"type": "span", **_serialize_span(spec)} for spec in document.spans.values()),
            *({"type": "metric", **_serialize_metric(spec)} for spec in document.metrics.values()),
        )
    ]
    return {
        "catalogs": [
            {"name": document.name, "version": document.version, "brief": document.brief}
            for document in catalog.documents
        ],
        "entries": [plain(entry, _LIMITS) for entry in all_entries],
    }


def _serialize_span(spec: SpanSpec) -> dict[str, Any]:
    alerts = [
        {
            "name": schedule_alert_name(spec),
            "condition": describe_schedule(schedule),
            "keep": schedule.job,
            "drop": dict(schedule.retired),
            "summary": summarize_schedule(spec),
        }
        for schedule in spec.schedules
    ]
    return {**entries.span(spec), "alerts": alerts}


def _serialize_metric(spec: MetricSpec) -> dict[str, Any]:
    return {
        **entries.metric(spec),
        "tags": [entries.use(Use(tag)) for tag in spec.tags],
        "error_type": spec.error_type,
        "buckets": spec.buckets,
        "alerts": [_serialize_alert(spec, alert) for alert in spec.alerts],
    }


def _serialize_alert(metric: MetricSpec, alert: Alert) -> dict[str, Any]:
    return {
        "name": alert_name(metric, alert),
        "condition": describe_condition(metric, alert),
        "drop": dict(alert.drop),
        "summary": alert.summary,
        "note": alert.note,
    }
