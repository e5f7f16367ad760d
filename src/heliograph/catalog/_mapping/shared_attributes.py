# SPDX-License-Identifier: Apache-2.0
"""Conflict detection for attributes that several fields share, possibly across catalogs.

A backend stores an attribute in one column, so all fields with that attribute must have the same
type. If any of them is sensitive, the attribute is redacted for all of them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from heliograph.catalog._mapping.exported import attribute_type
from heliograph.catalog._model import Document, EventSpec, FieldSpec, MetricSpec, SpanSpec

_log: Final = logging.getLogger("heliograph.catalog")
_logged: Final = set[str]()


def attribute_conflicts(fields: Iterable[FieldSpec]) -> Iterator[tuple[FieldSpec, FieldSpec, str]]:
    """Yield each pair of fields that conflict over an attribute, with an error message."""
    first_by_attribute: dict[str, FieldSpec] = {}
    for field in fields:
        if field.attribute is None or (not field.sensitive and attribute_type(field) is None):
            continue
        first = first_by_attribute.setdefault(field.attribute, field)
        if (conflict := _describe_conflict(first, field)) is not None:
            yield first, field, f"attribute {field.attribute!r} {conflict}"


def _describe_conflict(first: FieldSpec, second: FieldSpec) -> str | None:
    """Return how two fields with the same attribute conflict, or None if they don't."""

    def label(field: FieldSpec) -> str:
        if first.catalog == second.catalog:
            return f"field {field.name!r}"
        return f"field {field.name!r} of {field.catalog}"

    def sensitivity(field: FieldSpec) -> str:
        return "sensitive" if field.sensitive else "public"

    if first.sensitive != second.sensitive:
        return (
            f"is {sensitivity(first)} in {label(first)} and {sensitivity(second)} in "
            f"{label(second)}; use the same sensitivity in both"
        )
    # A sensitive attribute is never exported, so its type doesn't matter.
    if first.type != second.type and not first.sensitive:
        return (
            f"is of type {first.type} in {label(first)} and of type {second.type} in "
            f"{label(second)}; rename one of them"
        )
    return None


def propagate_sensitivity(documents: Sequence[Document]) -> tuple[Document, ...]:
    """Return the catalogs with each attribute marked sensitive in all if it is sensitive in any.

    Conflicts are logged once per process rather than raised, because they must not prevent the
    application from starting.
    """
    fields = [field for document in documents for field in document.fields.values()]
    conflicts = [
        (second, message)
        for first, second, message in attribute_conflicts(fields)
        if first.catalog != second.catalog or first.sensitive != second.sensitive
    ]
    if not conflicts:
        return tuple(documents)
    for field, message in conflicts:
        if message not in _logged:
            _logged.add(message)
            _log.warning("%s: %s", field.where, message)
    sensitive = frozenset(field.attribute for field in fields if field.sensitive) - {None}
    return tuple([_mark_sensitive(document, sensitive) for document in documents])


def _mark_sensitive(document: Document, sensitive: AbstractSet[str | None]) -> Document:
    """Return a copy of a catalog in which the fields with the given attributes are sensitive."""

    def redact_field(field: FieldSpec) -> FieldSpec:
        if field.sensitive or field.attribute not in sensitive:
            return field
        # A sensitive field must not be propagated as baggage.
        return replace(field, sensitive=True, context="local" if field.context else None)

    def redact_event(spec: EventSpec) -> EventSpec:
        measurements, metadata = (
            tuple([replace(use, field=redact_field(use.field)) for use in uses])
            for uses in (spec.measurements, spec.metadata)
        )
        context = tuple(map(redact_field, spec.context))
        return replace(spec, measurements=measurements, metadata=metadata, context=context)

    def redact_span(spec: SpanSpec) -> SpanSpec:
        start, stop, exception = map(redact_event, spec.events)
        return replace(spec, start=start, stop=stop, exception=exception)

    def redact_tags(spec: MetricSpec) -> MetricSpec:
        return replace(
            spec, tags=tuple([tag for tag in spec.tags if tag.attribute not in sensitive])
        )

    def exposes_measurement(spec: MetricSpec) -> bool:
        if spec.measurement is None or spec.instrument == "counter":
            return False
        return spec.measurement.attribute in sensitive

    metrics = {
        name: spec for name, spec in document.metrics.items() if not exposes_measurement(spec)
    }
    return replace(
        document,
        fields=_map_values(document.fields, redact_field),
        events=_map_values(document.events, redact_event),
        spans=_map_values(document.spans, redact_span),
        metrics=_map_values(metrics, redact_tags),
    )


def _map_values[Entry](
    entries: Mapping[str, Entry], change: Callable[[Entry], Entry]
) -> Mapping[str, Entry]:
    return MappingProxyType({name: change(entry) for name, entry in entries.items()})
