# SPDX-License-Identifier: Apache-2.0
"""The expected spans, metrics and log events, indexed by their exported names.

`heliograph.catalog._mapping.exported` defines which telemetry a catalog produces. This module
arranges it for lookup during validation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from heliograph._util.files.problems import Where
from heliograph.apps.collect._conformance.span_name_patterns import SpanNamePattern
from heliograph.catalog._mapping.exported import (
    EXCEPTION_MESSAGE,
    EXCEPTION_STACKTRACE,
    Attribute,
    context_attributes,
    log_attributes,
    log_events,
    metric_attributes,
    otel_instrument,
    span_attributes,
    value_type,
)
from heliograph.catalog._mapping.span_names import template_of_attributes
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._model import (
    Deprecation,
    Document,
    EventSpec,
    MetricSpec,
    SpanSpec,
)

type SignalKind = Literal["span", "metric", "event"]

type Class = type[object]
"""A Python class. The alias is needed because `type` is a field of `KnownAttribute`."""

TYPES: Final[Mapping[str, frozenset[Class]]] = frozendict(
    {
        "string": frozenset({str}),
        "int": frozenset({int}),
        # JavaScript has a single number type, so its SDK sends 3.0 as the integer 3.
        "double": frozenset({float, int}),
        "boolean": frozenset({bool}),
    }
)
"""The Python types that are valid for each declared attribute type."""


@dataclass(frozen=True, slots=True)
class KnownAttribute:
    """A declared attribute."""

    name: str
    type: str
    """The OpenTelemetry type, such as `string[]`, or `any`."""
    required: bool = False
    values: frozenset[object] = frozenset()
    deprecated: str | None = None
    """If deprecated, the suggested fix."""
    python: frozenset[Class] = field(init=False)
    plain: bool = field(init=False)
    """Whether checking the value's type against `python` is sufficient."""

    def __post_init__(self) -> None:
        array = self.type.endswith("[]")
        types = frozenset({list}) if array else TYPES.get(self.type, frozenset())
        object.__setattr__(self, "python", types)
        plain = bool(types) and not (array or self.values or self.deprecated)
        object.__setattr__(self, "plain", plain)


@dataclass(slots=True, kw_only=True)
class Expected:
    """A declared span, metric or log event, and the number of times it was received."""

    signal: SignalKind
    name: str
    received_as: str
    """The exported name."""
    attributes: dict[str, KnownAttribute]
    required: frozenset[str] = field(init=False)
    withheld: frozenset[str] = frozenset()
    """Attributes that must not be exported, such as an exception's message."""
    high_cardinality: frozenset[str] = frozenset()
    """Declared attributes whose cardinality is too high for a metric."""
    templates: Mapping[str, KnownAttribute] = field(default_factory=dict)
    """Template attributes, whose suffix is chosen by the application, by prefix."""
    where: Where | None = None
    deprecated: str | None = None
    rare: bool = False
    """Whether it may be absent from a successful run, like an exception event."""
    kind: str = ""
    """The span kind, or empty to accept any."""
    prose: bool = False
    """Whether the span's name is only described in prose, as in most registries."""
    pattern: SpanNamePattern | None = None
    """The pattern of the span's name, if the name is built from attributes."""
    scope: tuple[str, str] = ("", "")
    """The catalog's name and version, which heliograph exports as the instrumentation scope."""
    severity: str = ""
    """The severity of a log event, or empty to accept any."""
    unit: str = ""
    instrument: str = ""
    is_integer: bool = False
    limit: int = CARDINALITY_LIMIT
    """The metric's cardinality limit."""
    count: int = 0
    is_selected: bool = True
    """If false, the signal is recognized, but only checked for sensitive attributes."""

    def __post_init__(self) -> None:
        self.required = frozenset(
            attribute.name for attribute in self.attributes.values() if attribute.required
        )

    def find_template(self, name: str) -> KnownAttribute | None:
        """Return the template that covers an attribute. The key after its prefix may have dots."""
        prefix = name
        while self.templates and (prefix := prefix.rpartition(".")[0]):
            if prefix in self.templates:
                return self.templates[prefix]
        return None


@dataclass(frozen=True, slots=True)
class Expectations:
    """All declared telemetry, by exported name."""

    spans: dict[str, Expected] = field(default_factory=dict)
    metrics: dict[str, Expected] = field(default_factory=dict)
    events: dict[str, Expected] = field(default_factory=dict)
    sensitive: dict[str, str] = field(default_factory=dict)
    """Maps attribute names that must not be exported to their sensitive field."""
    fixes: dict[str, str] = field(default_factory=dict)
    """The suggested fix for each renamed or removed attribute."""
    namespaces: set[str] = field(default_factory=set)
    """The span namespaces of heliograph catalogs, in which every span name is declared."""

    def __iter__(self) -> Iterator[Expected]:
        """Iterate over the selected signals."""
        for group in (self.spans, self.events, self.metrics):
            yield from (expected for expected in group.values() if expected.is_selected)

    def add(self, other: Expectations) -> None:
        """Merge in other expectations. For duplicate names, the existing entry wins."""
        for signal in ("span", "metric", "event"):
            group = self.of(signal)
            for name, expected in other.of(signal).items():
                group.setdefault(name, expected)
        for name, field_name in other.sensitive.items():
            self.sensitive.setdefault(name, field_name)
        for name, fix in other.fixes.items():
            self.fixes.setdefault(name, fix)
        self.namespaces.update(other.namespaces)

    def keep_only(self, is_selected: Callable[[str], bool]) -> None:
        """Deselect the signals whose declared name is not selected.

        They remain declared, because their telemetry could otherwise match a selected signal.
        """
        for expected in self:
            expected.is_selected = is_selected(expected.name)

    def of(self, signal: SignalKind) -> dict[str, Expected]:
        """Return the spans, the metrics or the events."""
        return {"span": self.spans, "metric": self.metrics, "event": self.events}[signal]


def of_documents(documents: Iterable[Document]) -> Expectations:
    """Build the expectations for heliograph catalogs."""
    expectations = Expectations()
    documents = tuple(documents)
    for document in documents:
        _add_document(document, expectations)
    expectations = replace(expectations, spans=index_spans(expectations.spans.values()))
    # Fields bound to a context appear on the spans and log events of every catalog.
    for document in documents:
        bound = _known_attributes(
            tuple(context_attributes(document.fields.values())), expectations.fixes
        )
        for expected in (*expectations.spans.values(), *expectations.events.values()):
            for name, attribute in bound.items():
                expected.attributes.setdefault(name, attribute)
    return expectations


def index_spans(spans: Collection[Expected]) -> dict[str, Expected]:
    """Return spans by their exported name.

    If several spans have the same fixed name, it becomes their pattern, so that the validator tells
    them apart by their kind and attributes.
    """
    name_counts = Counter(span.received_as for span in spans)
    for span in spans:
        if span.pattern is None and name_counts[span.received_as] > 1:
            span.pattern = pattern(span.received_as, {})
            span.received_as = span.name
    return {span.received_as: span for span in spans}


def scoped(metric: str, scope: str) -> str:
    """Return the `Expectations.metrics` key for a metric that an earlier catalog declares too."""
    return f"{metric} ({scope})"


def _add_document(document: Document, expectations: Expectations) -> None:
    expectations.namespaces.update(
        name.partition(".")[0] for name in (document.name, *document.spans)
    )
    renamed, withdrawn = _deprecation_fixes(document)
    expectations.fixes.update(renamed)
    fixes = renamed | withdrawn
    for span in document.spans.values():
        expected = _span(span, fixes)
        expected.scope = document.name, document.version
        expectations.spans.setdefault(span.name, expected)
    for event in log_events(document):
        expectations.events[event.name] = _event(event, event, fixes)
    for alias in document.events.values():
        current = document.events.get(alias.alias_of or "")
        if current is not None and current.name in expectations.events:
            expectations.events[alias.name] = _event(alias, current, fixes)
    high_cardinality = frozenset(
        spec.attribute
        for spec in document.fields.values()
        if spec.high_cardinality and spec.attribute is not None
    )
    for metric in document.metrics.values():
        # Several catalogs may declare one metric, each in its own scope.
        key = (
            scoped(metric.name, document.name)
            if metric.name in expectations.metrics
            else metric.name
        )
        expectations.metrics[key] = _metric(metric, document, high_cardinality, fixes)
    for spec in document.fields.values():
        if spec.sensitive:
            for name in {spec.attribute, spec.key} - {None}:
                expectations.sensitive[str(name)] = spec.name


def _deprecation_fixes(document: Document) -> tuple[dict[str, str], dict[str, str]]:
    """Return the fixes for attributes of deprecated fields, as (renamed, removed)."""
    fields = document.fields
    current_attributes = {field.attribute for field in fields.values() if field.deprecated is None}
    renamed: dict[str, str] = {}
    withdrawn: dict[str, str] = {}
    for spec in fields.values():
        if (
            spec.deprecated is None
            or spec.attribute is None
            or spec.attribute in current_attributes
        ):
            continue
        successor = fields.get(spec.deprecated.renamed_to or "")
        if successor is not None and successor.attribute is not None:
            renamed[spec.attribute] = f"use `{successor.attribute}`"
        else:
            withdrawn[spec.attribute] = spec.deprecated.note or "remove it"
    return renamed, withdrawn


def _forbidden_attributes(event: EventSpec) -> frozenset[str]:
    """Return the exception attributes that the event's `exceptions` setting redacts."""
    if event.keeps_frames:
        return frozenset({EXCEPTION_MESSAGE})
    return frozenset({EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE} if event.class_only else ())


def _span(span: SpanSpec, fixes: Mapping[str, str]) -> Expected:
    attributes = _known_attributes(span_attributes(span), fixes)
    template = template_of_attributes(span)
    return Expected(
        signal="span",
        name=span.name,
        received_as=span.name if template is not None else span.span_name or span.name,
        pattern=pattern(template, attributes) if template is not None else None,
        attributes=attributes,
        withheld=_forbidden_attributes(span.exception),
        where=span.where,
        deprecated=_deprecation_fix(span.deprecated),
        kind=span.kind,
    )


def pattern(template: str, attributes: Mapping[str, KnownAttribute]) -> SpanNamePattern:
    """Return the pattern that matches the span names produced by a template."""
    return SpanNamePattern(
        template, {name: attribute.values for name, attribute in attributes.items()}
    )


def _event(event: EventSpec, current: EventSpec, fixes: Mapping[str, str]) -> Expected:
    return Expected(
        signal="event",
        name=event.name,
        received_as=event.name,
        attributes=_known_attributes(log_attributes(current), fixes),
        withheld=_forbidden_attributes(current),
        where=event.where,
        deprecated=_deprecation_fix(event.deprecated),
        rare=event.kind == "exception",
        severity=current.severity,
    )


def _metric(
    metric: MetricSpec,
    document: Document,
    high_cardinality: frozenset[str],
    fixes: Mapping[str, str],
) -> Expected:
    return Expected(
        signal="metric",
        name=metric.name,
        received_as=metric.name,
        attributes=_known_attributes(metric_attributes(metric, document), fixes),
        high_cardinality=high_cardinality,
        where=metric.where,
        deprecated=_deprecation_fix(metric.deprecated),
        scope=(document.name, document.version),
        unit=metric.unit,
        instrument=otel_instrument(metric),
        is_integer=value_type(metric) == "int",
        limit=metric.cardinality_limit,
    )


def _known_attributes(
    attributes: Sequence[Attribute], fixes: Mapping[str, str]
) -> dict[str, KnownAttribute]:
    # Sending both the old and the new attribute lets consumers migrate, so it is not reported.
    current_fixes = {f"use `{attribute.name}`" for attribute in attributes}
    return {
        attribute.name: KnownAttribute(
            attribute.name,
            attribute.type,
            required=attribute.level == "required",
            values=frozenset(attribute.field.values)
            if attribute.field is not None
            else frozenset(),
            deprecated=None
            if fixes.get(attribute.name) in current_fixes
            else fixes.get(attribute.name),
        )
        for attribute in attributes
    }


def _deprecation_fix(deprecation: Deprecation | None) -> str | None:
    if deprecation is None:
        return None
    if deprecation.renamed_to is not None:
        return f"use `{deprecation.renamed_to}`"
    return deprecation.note or "remove it"
