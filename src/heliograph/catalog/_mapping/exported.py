# SPDX-License-Identifier: Apache-2.0
"""The mapping from catalog fields to OpenTelemetry attributes.

This module is the single source of truth for the names, types and requirement levels of the
attributes of spans, log events and metrics. The exporters and the generated Weaver registry both
use it, so they stay consistent.

The rules are:

*   A field is exported as the attribute that it declares. Sensitive fields, and fields with
    `attribute: none`, are never exported. That setting makes an exception or a stack trace
    sensitive, and has no effect on a result.
*   Strings, ints, bools, floats and arrays of them keep their type. A `number` becomes a double,
    and `bytes` become a hexadecimal string, also within arrays. `map` and `any` become strings: a
    string is unchanged, and other values are encoded as JSON with sorted keys, or with `repr` if
    JSON can't represent them. In all strings, URLs lose their passwords and secret parameters.
*   A `result` becomes `error.type` if it is an `Error` (see `error_type`). The value of an `Ok` is
    application data and is not exported. `outcome` covers undeclared results.
*   An `exception` becomes `exception.type` and `exception.message`, and a `stacktrace` becomes
    `exception.stacktrace`. On a span, the exception becomes `error.type` instead. Only the class
    name is exported for a sensitive exception or result, and for every exception of an event with
    `exceptions: class`. Of several exceptions, a log event describes the one that ended its span,
    or else the first.
*   A span combines the attributes of its start, stop and exception events, including the stop
    event's measurements. Timestamps and durations set the span's times and are not attributes.
*   A point event becomes a log event unless it declares `log: false`. A span's exception event also
    becomes a log event, with error severity.
*   A metric's attributes are its tags, excluding high-cardinality fields.
*   A field that is bound to the context becomes an attribute of every span and log event.
*   `heliograph.truncated` lists the truncated attributes of a span or log event, and
    `heliograph.orphan` marks a span whose end event never arrived.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from heliograph._core.policy import record
from heliograph.catalog._discovery.installed_catalogs import builtin_folder
from heliograph.catalog._model import Document, EventSpec, FieldSpec, MetricSpec, SpanSpec, Use
from heliograph.catalog._standard_names import ERROR_TYPE

__all__ = [
    "EXCEPTION_MESSAGE",
    "EXCEPTION_STACKTRACE",
    "EXCEPTION_TYPE",
    "ORPHAN",
    "REPORTS",
    "TRUNCATED",
    "Attribute",
    "AttributeType",
    "Level",
    "OtelInstrument",
    "attribute_type",
    "class_only",
    "context_attributes",
    "log_attributes",
    "log_events",
    "metric_attributes",
    "otel_instrument",
    "sensitive_keys",
    "span_attributes",
    "unexported_keys",
    "value_type",
]

type AttributeType = Literal[
    "string", "int", "double", "boolean", "string[]", "int[]", "double[]", "boolean[]"
]
type Level = Literal["required", "conditionally_required", "recommended"]
"""The OpenTelemetry requirement levels that can be derived from a catalog."""
OtelInstrument: TypeAlias = Literal["counter", "updowncounter", "gauge", "histogram"]

EXCEPTION_TYPE: Final = "exception.type"
EXCEPTION_MESSAGE: Final = "exception.message"
EXCEPTION_STACKTRACE: Final = "exception.stacktrace"

TRUNCATED: Final = "heliograph.truncated"
"""The attribute that lists the attributes whose values were truncated."""

ORPHAN: Final = "heliograph.orphan"
"""The attribute that is true on a span that was ended because its end event never arrived."""


_SCALARS: Final = frozendict(
    {
        "string": "string",
        "int": "int",
        "float": "double",
        "number": "double",
        "bool": "boolean",
        "bytes": "string",
    }
)
_TYPES: Final = frozendict(
    {
        **_SCALARS,
        **{f"{source}[]": f"{target}[]" for source, target in _SCALARS.items()},
        "map": "string",
        "any": "string",
    }
)

_IF_FAILED: Final = "If the operation failed."
_IF_COMPLETED: Final = "If the operation completed without raising."
_IF_RAISED: Final = "If the operation raised."
_IF_TRUNCATED: Final = "If a value was longer than its limit."
_IF_ORPHANED: Final = "If the span's end event never arrived."


class Attribute(NamedTuple):
    """One attribute of one span, log event or metric."""

    name: str
    type: AttributeType
    level: Level
    field: FieldSpec | None = None
    """The source field, or None for a derived attribute such as `error.type`."""
    condition: str = ""
    """For `conditionally_required`, a sentence that states when the attribute is present."""
    at_start: bool = False
    """For spans, whether the value is known when the span starts."""


def attribute_type(field: FieldSpec) -> AttributeType | None:
    """Return the type of a field's attribute.

    Returns:
        The type, or None if the field has no attribute, is sensitive, or is a result, exception or
        stack trace, which are exported under standard attribute names.
    """
    if field.attribute is None or field.sensitive:
        return None
    return _TYPES.get(field.type)  # type: ignore[return-value]  # all values are attribute types


def unexported_keys(event: EventSpec) -> tuple[frozenset[str], frozenset[str]]:
    """Return the keys of an event's measurements and metadata that must not be exported.

    An exception whose class may be exported is not included.
    """
    measurements, metadata = (
        frozenset(
            use.key
            for use in uses
            if use.field.sensitive and not (event.class_only and use.field.type == "exception")
        )
        for uses in (event.measurements, event.metadata)
    )
    return measurements, metadata


def sensitive_keys(documents: Iterable[Document]) -> frozenset[str]:
    """Return the keys of the sensitive fields, which are not exported even as bound fields.

    The catalogs that ship with heliograph don't count, because their sensitive keys, such as
    `params` and `context`, mean something else in an application.
    """
    return frozenset(
        field.key
        for document in documents
        if Path(document.file).parent != builtin_folder()
        for field in document.fields.values()
        if field.sensitive
    )


REPORTS: Final = frozendict(
    {"telemetry.handler.failure": "event_name", "heliograph.poller.failure": "name"}
)
"""heliograph's failure reports, mapped to the metadata key that names the event whose code failed.
That event's catalog determines how much of the exception is exported. A poller adds `event_name`,
which takes precedence, if the measurement is not named after its event."""


def class_only(events: Mapping[str, EventSpec], event: str, metadata: object) -> bool:
    """Return whether only the class of an emitted event's exceptions may be exported."""
    if _hides_messages(events, event):
        return True
    if event not in REPORTS or not isinstance(metadata, Mapping):
        return False
    failed_event = metadata.get("event_name") or metadata.get(REPORTS[event])
    return _hides_messages(events, str(failed_event))


def _hides_messages(events: Mapping[str, EventSpec], event: str) -> bool:
    spec = events.get(event)
    if spec is not None and (spec.class_only or spec.exports_sensitive):
        return spec.class_only
    return record.policy.hides_messages(event)


def log_events(document: Document) -> tuple[EventSpec, ...]:
    """Return the events that are exported as log events, in catalog order and without aliases."""
    return tuple(
        event
        for event in document.events.values()
        if event.alias_of is None and (event.kind == "exception" or _is_logged(event))
    )


def _is_logged(event: EventSpec) -> bool:
    return event.kind == "point" and event.log


def log_attributes(event: EventSpec) -> tuple[Attribute, ...]:
    """Return the attributes of an event's log record."""
    attributes: list[Attribute] = []
    for use in _list_field_uses(event):
        level: Level = "required" if use.required else "recommended"
        field = use.field
        if field.type == "result":
            attributes.append(_error_type_attribute())
        elif field.type == "exception":
            attributes.append(Attribute(EXCEPTION_TYPE, "string", level))
            if not field.sensitive:
                # Not required, because an exception without arguments has an empty message.
                attributes.append(Attribute(EXCEPTION_MESSAGE, "string", "recommended"))
        elif field.type == "stacktrace":
            if not field.sensitive:
                attributes.append(Attribute(EXCEPTION_STACKTRACE, "string", level))
        else:
            attributes.extend(_field_attribute(field, level))
    attributes.extend(context_attributes(event.context))
    return _deduplicate([*attributes, *_truncation_marker(attributes)])


def span_attributes(span: SpanSpec) -> tuple[Attribute, ...]:
    """Return the attributes of a span."""
    attributes: list[Attribute] = []
    for event in span.events:
        for use in _list_field_uses(event):
            if use.field.type in {"result", "exception"}:
                attributes.append(_error_type_attribute())
                continue
            carriers = {other.name for other in span.events if use in _list_field_uses(other)}
            if not use.required:
                attributes.extend(
                    _field_attribute(use.field, "recommended", at_start=event is span.start)
                )
            elif span.start.name in carriers or len(carriers) == 2:
                attributes.extend(
                    _field_attribute(use.field, "required", at_start=event is span.start)
                )
            else:
                condition = _IF_COMPLETED if event is span.stop else _IF_RAISED
                attributes.extend(_field_attribute(use.field, "conditionally_required", condition))
    attributes.extend(context_attributes(span.start.context))
    orphan = Attribute(ORPHAN, "boolean", "conditionally_required", condition=_IF_ORPHANED)
    return _deduplicate([*attributes, *_truncation_marker(attributes), orphan])


def context_attributes(fields: Iterable[FieldSpec]) -> Iterator[Attribute]:
    """Yield the attributes of the context fields among `fields`."""
    for field in fields:
        if field.context:
            yield from _field_attribute(field, "recommended")


def _list_field_uses(event: EventSpec) -> tuple[Use, ...]:
    return (*event.measurements, *event.metadata)


def metric_attributes(metric: MetricSpec, document: Document) -> tuple[Attribute, ...]:
    """Return the attributes of a metric's points.

    Args:
        metric: The metric.
        document: The metric's catalog, which specifies whether its events always carry each tag.
    """
    events = [
        document.find_event(name)
        for name in metric.events
        if name in document.events or name in document.foreign_events
    ]
    attributes: list[Attribute] = []
    for tag in metric.tags:
        if tag.high_cardinality:
            continue
        always_present = all(
            any(use.field == tag and use.required for use in event.metadata) for event in events
        )
        attributes.extend(_field_attribute(tag, "required" if always_present else "recommended"))
    if metric.error_type:
        attributes.append(_error_type_attribute())
    return _deduplicate(attributes)


def otel_instrument(metric: MetricSpec) -> OtelInstrument:
    """Return the OpenTelemetry instrument that a metric becomes.

    A non-monotonic sum is an up-down counter. A summary is a histogram without buckets, which
    leaves the count, sum, minimum and maximum.
    """
    if metric.instrument == "counter" or (metric.instrument == "sum" and metric.monotonic):
        return "counter"
    if metric.instrument == "sum":
        return "updowncounter"
    if metric.instrument == "last_value":
        return "gauge"
    return "histogram"


def value_type(metric: MetricSpec) -> Literal["int", "double"]:
    """Return a metric's value type, which is int only for counts and unscaled integers."""
    measurement = metric.measurement
    if metric.instrument == "counter" or measurement is None:
        return "int"
    if metric.instrument in {"sum", "last_value"} and measurement.type == "int":
        return "int" if measurement.unit in {None, metric.unit} else "double"
    return "double"


def own_settings(metric: MetricSpec) -> dict[str, Any]:
    """Return a metric's heliograph-specific settings, keyed as in a catalog.

    Settings with their default value are omitted.
    """
    settings: dict[str, Any] = {}
    if metric.ended_by:
        settings["ended_by"] = list(metric.ended_by)
    if metric.expired_by:
        settings["expired_by"] = list(metric.expired_by)
    if metric.readings:
        settings["readings"] = True
    if metric.workers != "last":
        settings["workers"] = metric.workers
    return settings


def _error_type_attribute() -> Attribute:
    return Attribute(ERROR_TYPE, "string", "conditionally_required", condition=_IF_FAILED)


def _truncation_marker(attributes: Iterable[Attribute]) -> Iterator[Attribute]:
    """Yield `heliograph.truncated` if any of the attributes can be truncated."""
    candidates = [attribute for attribute in attributes if attribute.name != ERROR_TYPE]
    if any(attribute.type == "string" or attribute.type.endswith("[]") for attribute in candidates):
        yield Attribute(TRUNCATED, "string[]", "conditionally_required", condition=_IF_TRUNCATED)


def _field_attribute(
    field: FieldSpec, level: Level, condition: str = "", *, at_start: bool = False
) -> Iterator[Attribute]:
    kind = attribute_type(field)
    if kind is not None and field.attribute is not None:
        yield Attribute(field.attribute, kind, level, field, condition, at_start)


def _deduplicate(attributes: Iterable[Attribute]) -> tuple[Attribute, ...]:
    """Deduplicate attributes by name, keeping the first."""
    by_name: dict[str, Attribute] = {}
    for attribute in attributes:
        by_name.setdefault(attribute.name, attribute)
    return tuple(by_name.values())
