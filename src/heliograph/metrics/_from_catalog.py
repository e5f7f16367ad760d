# SPDX-License-Identifier: Apache-2.0
"""Conversion of a catalog's metrics to definitions."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from fractions import Fraction

from heliograph.catalog import Catalog
from heliograph.catalog._mapping.exported import attribute_type, value_type
from heliograph.catalog._mapping.outcome import outcome_fields, status_fields
from heliograph.catalog._metric_defaults import default_buckets
from heliograph.catalog._model import (
    UNDER_WAY,
    WALL_TIME,
    Document,
    EventSpec,
    FieldSpec,
    MetricSpec,
    SpanSpec,
)
from heliograph.catalog._model import Condition as CatalogCondition
from heliograph.catalog._stale_references import warn_once
from heliograph.catalog._units import conversion
from heliograph.metrics._definitions import Condition, Definition, Scope, Tag, TagType
from heliograph.metrics._series.in_flight import count_in_flight
from heliograph.metrics._series.scheduled_runs import record_run_times


def from_catalog(catalog: Catalog, *, exponential: bool = False) -> tuple[Definition, ...]:
    """Return the metrics that a catalog declares, in declaration order.

    Args:
        catalog: The result of `heliograph.catalog.load`.
        exponential: Whether every histogram uses base-2 exponential buckets, regardless of the
            bounds in the catalog. This corresponds to OpenTelemetry's default aggregation
            `base2_exponential_bucket_histogram`. A histogram with a negative bound keeps its
            bounds, because exponential buckets would skip its negative values.
    """
    definitions = [
        _build_definition(metric, document)
        for document in catalog.documents
        for metric in document.metrics.values()
    ]
    return tuple(map(with_exponential_buckets, definitions) if exponential else definitions)


def with_exponential_buckets(definition: Definition) -> Definition:
    """Return a histogram with exponential buckets, unless it has a negative bound."""
    if definition.instrument == "histogram" and min(definition.buckets, default=0) >= 0:
        return replace(definition, exponential=True)
    return definition


def _build_definition(metric: MetricSpec, document: Document) -> Definition:
    measurement = metric.measurement
    events = [document.find_event(name) for name in metric.events]
    factor = Fraction(1)
    conditions = metric.keep or metric.drop
    if measurement is not None and metric.instrument != "counter":
        factor = conversion(measurement.unit or "1", metric.unit) or factor
    elif measurement is not None:
        # The advice of the lint rule `metric-counter`. The linter is too slow to load here.
        warn_once(
            f"Catalog {document.name!r}: metric {metric.name!r} counts events and does not sum "
            f"{measurement.name!r}; use 'instrument: sum' to sum it, or remove 'measurement'"
        )
    # Compare by value, because a catalog from the cache has its own copy of the field.
    in_flight = measurement == UNDER_WAY
    # An in-flight span has no outcome yet, and its end must decrement the series of its start.
    with_outcome = events if metric.error_type and not in_flight else []
    definition = Definition(
        name=metric.name,
        instrument=metric.instrument,
        events=metric.events,
        measurement=None if measurement is None else measurement.key,
        unit=metric.unit,
        factor=factor,
        whole=measurement is not None and measurement.type == "int",
        double=value_type(metric) == "double",
        description=metric.brief,
        tags=tuple(_build_tags(metric.tags, events)),
        errors={event.name: outcome_fields(event) for event in with_outcome},
        statuses={
            event.name: status_fields(event, span.kind)
            for event in with_outcome
            if (span := _find_span(event, document)) is not None
        },
        keep=_convert_conditions(conditions),
        inverted=bool(metric.drop),
        buckets=_resolve_buckets(metric),
        exponential=metric.exponential,
        monotonic=metric.monotonic and metric.instrument != "last_value",
        cardinality_limit=metric.cardinality_limit,
        ended_by=metric.removed_by,
        readings=metric.readings,
        workers=metric.workers,
        bound=frozenset(
            field.key
            for field in (*metric.tags, *[condition.field for condition in conditions])
            if field.context
        ),
        scope=Scope(document.name, document.version, document.schema_url),
    )
    if measurement == WALL_TIME:
        return record_run_times(definition, events[0].span or "", is_start=not metric.error_type)
    return count_in_flight(definition) if in_flight else definition


def _find_span(event: EventSpec, document: Document) -> SpanSpec | None:
    """Return an event's span, or None if it has none or a caller has removed it."""
    name = event.span or ""
    return document.spans.get(name) or document.foreign_spans.get(name)


def _resolve_buckets(metric: MetricSpec) -> tuple[float, ...]:
    if metric.instrument == "summary":
        return ()
    return metric.buckets or default_buckets(metric.unit)


def _build_tags(fields: Iterable[FieldSpec], events: Iterable[EventSpec]) -> Iterable[Tag]:
    for field in fields:
        if field.attribute is None or attribute_type(field) is None or field.high_cardinality:
            continue
        always_present = all(
            any(
                use.field.name == field.name and use.field == field and use.required
                for use in event.metadata
            )
            for event in events
        )
        # The loader allows only these types as tags.
        kind: TagType = field.type  # type: ignore[assignment]
        yield Tag(field.key, field.attribute, kind, always_present)


def _convert_conditions(conditions: Iterable[CatalogCondition]) -> tuple[Condition, ...]:
    return tuple(Condition(condition.field.key, condition.values) for condition in conditions)
