# SPDX-License-Identifier: Apache-2.0
"""Derive what a standalone module exports through the OpenTelemetry API.

The plan comes from the same functions that heliograph's exporter uses, so the module's runtime
doesn't have to interpret the catalog. Only that runtime reads the plan.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from heliograph._secret_patterns.urls import (
    URL_ATTRIBUTES,
    is_secret,
    redact_urls_in,
    redacted_urls,
    url_of,
)
from heliograph._tools.generators.standalone_runtime import (
    Attribute,
    Condition,
    EventPlan,
    ExportPlan,
    FailureField,
    MetricPlan,
    SpanPlan,
    StatusField,
    UrlRules,
)
from heliograph.catalog._mapping.exported import (
    attribute_type,
    otel_instrument,
    sensitive_keys,
    value_type,
)
from heliograph.catalog._mapping.outcome import outcome_fields, status_fields
from heliograph.catalog._mapping.span_names import naming_keys
from heliograph.catalog._metric_defaults import default_buckets
from heliograph.catalog._model import (
    STANDARD_MEASUREMENTS,
    STANDARD_METADATA,
    UNDER_WAY,
    WALL_TIME,
    Document,
    EventSpec,
    FieldSpec,
    MetricSpec,
    SpanSpec,
)
from heliograph.catalog._redaction.credential_fields import is_presumed_secret
from heliograph.catalog._units import conversion


def build_plan(document: Document) -> ExportPlan:
    """Return the export plan for a catalog's events and spans, without their aliases.

    Raises:
        ValueError: A metric needs an event or a field that a standalone module can't provide.
    """
    for metric in document.metrics.values():
        _validate_metric(metric, document)
    events = [event for event in document.events.values() if event.alias_of is None]
    spans = [span for span in document.spans.values() if span.start.alias_of is None]
    fields = [use.field for event in events for use in (*event.measurements, *event.metadata)]
    attributes = {
        field.name: Attribute(field.key, field.attribute, field.type)
        for field in fields
        if field.attribute is not None and attribute_type(field) is not None
    }
    has_urls = any(attribute.name in URL_ATTRIBUTES for attribute in attributes.values())
    return ExportPlan(
        name=document.name,
        version=document.version,
        schema_url=document.schema_url,
        attributes=attributes,
        events={event.name: _plan_event(event, document) for event in events},
        spans={span.name: _plan_span(span, document) for span in spans},
        metrics={name: _plan_metric(metric) for name, metric in document.metrics.items()},
        load_url_rules=_load_url_rules,
        has_url_attributes=has_urls,
        sensitive_keys=tuple(sorted(sensitive_keys([document]))),
    )


def _load_url_rules() -> UrlRules:
    """Stand in for the generated function of the same name, which contains these functions."""
    return UrlRules(redacted_urls, redact_urls_in, url_of, is_secret)


def _list_exported(fields: Iterable[FieldSpec]) -> list[str]:
    return [field.name for field in fields if attribute_type(field) is not None]


def _plan_event(event: EventSpec, document: Document) -> EventPlan:
    fields = {use.key: use.field for use in event.metadata}
    statuses = () if event.span is None else status_fields(event, document.spans[event.span].kind)
    stacktrace_keys = [
        key for key, field in fields.items() if field.type == "stacktrace" and not field.sensitive
    ]
    # The module takes a metric's tags from the event's attributes.
    tags = [tag for metric in document.metrics.values() for tag in metric.tags]
    shown = [field for field in fields.values() if field in tags or not is_presumed_secret(field)]
    return EventPlan(
        measurements=_list_exported(use.field for use in event.measurements),
        metadata=_list_exported(shown),
        severity=event.severity.upper() if event.log else None,
        failures=[
            FailureField(
                key,
                is_result=key not in fields or fields[key].type == "result" or sensitive == "data",
                redacted=bool(sensitive) or event.class_only,
                exports_reason=not sensitive,
                is_data=sensitive == "data",
            )
            for key, sensitive in outcome_fields(event)
        ],
        statuses=[StatusField(key, minimum) for key, minimum in statuses],
        stacktrace_key=next(iter(stacktrace_keys), None),
        metrics=[
            name
            for name, metric in document.metrics.items()
            if event.name in metric.events and metric.measurement != UNDER_WAY
        ],
    )


def _plan_span(span: SpanSpec, document: Document) -> SpanPlan:
    name = span.span_name or span.name
    name_keys = []
    if keys := naming_keys(span):
        # Splitting yields literal text and field names alternately.
        parts = re.split("{(" + "|".join(keys) + ")}", name)
        name = "{}".join(text.replace("{", "{{").replace("}", "}}") for text in parts[::2])
        name_keys = [keys[field] for field in parts[1::2]]
    return SpanPlan(
        kind=span.kind.upper(),
        name=name,
        name_keys=name_keys,
        expected=span.expected,
        in_flight_metrics=[
            metric.name
            for metric in document.metrics.values()
            if span.start.name in metric.events and metric.measurement == UNDER_WAY
        ],
    )


def _plan_metric(metric: MetricSpec) -> MetricPlan:
    buckets: tuple[float, ...] = ()  # a summary is a histogram without buckets
    if metric.instrument == "histogram":
        buckets = metric.buckets or default_buckets(metric.unit)
    return MetricPlan(
        instrument=otel_instrument(metric),
        description=metric.brief,
        unit=metric.unit,
        measurement_key=None if metric.measurement is None else metric.measurement.key,
        records_time=metric.measurement == WALL_TIME,
        counts_events=metric.instrument == "counter",
        divisor=_find_divisor(metric),
        buckets=buckets,
        tags=_list_exported(metric.tags),
        has_error_type=metric.error_type,
        keep=[Condition(test.field.key, test.values) for test in metric.keep],
        drop=[Condition(test.field.key, test.values) for test in metric.drop],
    )


def _find_divisor(metric: MetricSpec) -> float | None:
    """Return what to divide a measurement by, or None if integers are recorded unchanged."""
    if metric.measurement is None or metric.instrument == "counter":
        return None
    factor = conversion(metric.measurement.unit or "1", metric.unit) or 1
    needs_float = otel_instrument(metric) != "histogram" and value_type(metric) == "double"
    if factor == 1 and not needs_float:
        return None
    divisor = 1 / factor
    return int(divisor) if divisor == int(divisor) else float(divisor)


def _validate_metric(metric: MetricSpec, document: Document) -> None:
    """Raise ValueError if a metric needs a value that the module never has."""
    for name in metric.events:
        if name not in document.events:
            raise ValueError(
                f"metric {metric.name!r} needs {name!r} of another catalog, which a standalone "
                "module doesn't receive; declare the metric in the application's catalog"
            )
        if missing := _find_missing_value(metric, document.events[name]):
            field, fix = missing
            raise ValueError(
                f"metric {metric.name!r} needs {field.name!r} of {name!r}, for which a standalone "
                f"module has no value; {fix}"
            )


def _find_missing_value(metric: MetricSpec, event: EventSpec) -> tuple[FieldSpec, str] | None:
    """Return a field that a metric needs but the module lacks for an event, and how to fix it."""
    carried = {use.field.name for use in event.metadata}
    tested = [test.field for test in (*metric.keep, *metric.drop)]
    for field in (*tested, *(tag for tag in metric.tags if tag.attribute)):
        if field.name not in carried:  # it is only bound to the context
            return field, "list the field in `metadata`, and pass it in the call"
        if field.name in STANDARD_METADATA and event.kind != "point":
            return field, "split the metric by error.type instead"
    measurement = metric.measurement
    if (
        measurement is None
        or measurement in (UNDER_WAY, WALL_TIME)
        or metric.instrument == "counter"
    ):
        return None
    if event.kind == "start" and measurement.name not in STANDARD_MEASUREMENTS:
        return measurement, "list the field under `stop`, and measure that event"
    return None
