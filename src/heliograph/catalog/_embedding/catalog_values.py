# SPDX-License-Identifier: Apache-2.0
"""Convert a `Document` back to the values of a catalog file, as the inverse of loading it.

The result is self-contained, because imported fields are declared in place. Keys that have their
default value are omitted.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile
from typing import Any, Final

from heliograph.catalog._mapping.exported import own_settings
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._model import (
    UNDER_WAY,
    Alert,
    Condition,
    Document,
    ErlangEnding,
    EventSpec,
    FieldSpec,
    MetricSpec,
    Schedule,
    SpanSpec,
    Use,
)
from heliograph.catalog._standard_names import ERROR_TYPE

type Values = dict[str, Any]
"""A mapping in a catalog file. `_loading.grammar` defines its keys."""

# The loader lists a span event's own fields first, then the implied ones, starting with one of
# these, and then the fields that it inherits from earlier events.
_FIRST_IMPLIED_MEASUREMENT: Final = {
    "start": "system_time",
    "stop": "duration",
    "exception": "duration",
}
_FIRST_IMPLIED_METADATA: Final = {
    "start": "telemetry_span_context",
    "stop": "telemetry_span_context",
    "exception": "kind",
}


def serialize_catalog(document: Document) -> Values:
    """Return the values of a catalog file that declares the same as `document`."""
    span_events = {event.name for span in document.spans.values() for event in span.events}
    events = {
        name: _serialize_event(event, document)
        for name, event in document.events.items()
        if name not in span_events
    }
    spans = {name: _serialize_span(span, document) for name, span in document.spans.items()}
    # The order of these two sections determines the order of the catalog's events.
    sections = {"events": events, "spans": spans}
    if next(iter(document.events), None) in span_events:
        sections = {"spans": spans, "events": events}
    return {
        "catalog": document.name,
        "version": document.version,
        "brief": document.brief,
        **_omit_empty(schema_url=document.schema_url, subject=list(document.subject)),
        "stability": document.stability,
        "fields": {
            name: _serialize_field(field, document) for name, field in document.fields.items()
        },
        **sections,
        "metrics": {
            name: _serialize_metric(metric, document)
            for name, metric in document.declared_metrics.items()
        },
    }


def _omit_empty(**values: Any) -> Values:
    return {key: value for key, value in values.items() if value not in (None, [], {})}


def _unless_default(value: object, default: object) -> object:
    return None if value == default else value


def _serialize_documentation(
    entry: FieldSpec | EventSpec | SpanSpec | MetricSpec, document: Document
) -> Values:
    """Return the keys that every kind of entry has."""
    values = _omit_empty(
        brief=entry.brief,
        note=entry.note,
        stability=_unless_default(entry.stability, document.stability),
    )
    if entry.deprecated is not None:
        values["deprecated"] = _omit_empty(
            renamed_to=entry.deprecated.renamed_to, note=entry.deprecated.note
        )
    return values


def _serialize_field(field: FieldSpec, document: Document) -> Values:
    sensitivity = "public" if field.marked_public else None
    return _serialize_documentation(field, document) | _omit_empty(
        type=field.type,
        key=_unless_default(field.key, field.name),
        unit=field.unit,
        attribute=field.attribute or "none",  # an imported field has another catalog's default
        cardinality="high" if field.high_cardinality else None,
        sensitivity="sensitive" if field.sensitive else sensitivity,
        context=field.context,
        values=list(field.values),
        examples=[
            list(example) if isinstance(example, tuple) else example for example in field.examples
        ],
        erlang=_omit_empty(
            key=field.erlang.key,
            unit=field.erlang.unit,
            nullable=None if field.erlang.nullable else False,
            type=field.erlang.type,
        ),
    )


def _serialize_uses(uses: Iterable[Use]) -> list[str]:
    return [use.field.name if use.required else f"{use.field.name}?" for use in uses]


def _serialize_event(event: EventSpec, document: Document) -> Values:
    values = _serialize_documentation(event, document)
    if event.alias_of is not None:
        return values
    return values | _omit_empty(
        measurements=_serialize_uses(event.measurements),
        metadata=_serialize_uses(event.metadata),
        severity=_unless_default(event.severity, "info"),
        log=_unless_default(event.log, default=True),
        exceptions=_exception_detail(event),
    )


def _serialize_span(span: SpanSpec, document: Document) -> Values:
    values = _serialize_documentation(span, document)
    if span.start.alias_of is not None:
        return values
    metadata = {
        event.kind: _list_own_fields(event.metadata, _FIRST_IMPLIED_METADATA[event.kind])
        for event in span.events
    }
    shared = _find_common_prefix(metadata.values())
    values |= _omit_empty(
        kind=_unless_default(span.kind, "internal"),
        span_name=span.span_name,
        metadata=shared,
        expected=list(span.expected),
        schedule=[_serialize_schedule(schedule) for schedule in span.schedules],
        exceptions=_exception_detail(span.exception),
        erlang=_omit_empty(
            ended_by=[_serialize_ending(ending) for ending in span.erlang.ended_by],
            inner=span.erlang.inner,
            leaf=_unless_default(span.erlang.leaf, default=False),
        ),
    )
    for event in span.events:
        first_implied = _FIRST_IMPLIED_MEASUREMENT[event.kind]
        stage = _omit_empty(
            measurements=_list_own_fields(event.measurements, first_implied),
            metadata=metadata[event.kind][len(shared) :],
        )
        if stage:
            values[event.kind] = stage
    return values


def _serialize_schedule(schedule: Schedule) -> Values:
    return _omit_empty(
        every=schedule.every,
        grace=schedule.grace,
        keep={condition.field.name: condition.values[0] for condition in schedule.keep},
        retired={label: list(names) for label, names in schedule.retired},
        severity=schedule.severity,
        labels=dict(schedule.labels),
    )


def _exception_detail(event: EventSpec) -> str | None:
    if not event.class_only:
        return None
    return "frames" if event.keeps_frames else "class"


def _serialize_ending(ending: ErlangEnding) -> Values:
    return _omit_empty(
        event=ending.event,
        emits=_unless_default(ending.emits, "stop"),
        when={field.name: value for field, value in ending.when},
        set={field.name: value for field, value in ending.set},
    )


def _list_own_fields(uses: Iterable[Use], first_implied: str) -> list[str]:
    """Return the fields that the catalog file lists for one of a span's events."""
    return _serialize_uses(takewhile(lambda use: use.field.name != first_implied, uses))


def _find_common_prefix(lists: Iterable[list[str]]) -> list[str]:
    prefix = []
    for first, *others in zip(*lists, strict=False):
        if any(other != first for other in others):
            break
        prefix.append(first)
    return prefix


def _serialize_metric(metric: MetricSpec, document: Document) -> Values:
    event: str | list[str] | None = list(metric.events)
    if metric.measurement == UNDER_WAY:
        event = document.find_event(metric.events[0]).span
    tags = [tag.name for tag in metric.tags]
    if metric.error_type:
        tags.append(ERROR_TYPE)
    alerts = [_serialize_alert(alert) for alert in metric.alerts]
    values = _omit_empty(
        instrument=metric.instrument,
        event=event,
        measurement=None if metric.measurement is None else metric.measurement.name,
        unit=metric.unit if metric.has_unit else None,
        tags=tags,
        buckets="exponential" if metric.exponential else list(metric.buckets),
        monotonic=_unless_default(metric.monotonic, default=True),
        keep=_serialize_conditions(metric.keep),
        drop=_serialize_conditions(metric.drop),
        cardinality_limit=_unless_default(metric.cardinality_limit, CARDINALITY_LIMIT),
        alert=alerts[0] if len(alerts) == 1 else alerts,
    )
    return _serialize_documentation(metric, document) | values | own_settings(metric)


def _serialize_conditions(conditions: Iterable[Condition]) -> Values:
    return {condition.field.name: list(condition.values) for condition in conditions}


def _serialize_alert(alert: Alert) -> Values:
    threshold = {"above" if alert.above else "below": alert.threshold}
    drop = {tag: list(values) for tag, values in alert.drop}
    return {
        **(threshold if alert.when in {None, "failing"} else {}),
        **_omit_empty(when=alert.when, drop=drop, labels=dict(alert.labels), note=alert.note),
        **_omit_empty(quantile=alert.quantile, over=_unless_default(alert.over, "5m")),
        "for": alert.hold,
        "severity": alert.severity,
        "summary": alert.summary,
    }
