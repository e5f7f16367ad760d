# SPDX-License-Identifier: Apache-2.0
"""What catalogs declare, in the form in which a receiver meets it.

`heliograph.catalog.exported` decides which spans, log events and metrics follow from a
catalog. This module only sorts them by the names that they have on the wire.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from difflib import SequenceMatcher, get_close_matches
from itertools import islice
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from heliograph.apps.verdict.span_name_patterns import SpanNamePattern
from heliograph.catalog.exported import (
    EXCEPTION_MESSAGE,
    EXCEPTION_STACKTRACE,
    context_attributes,
    log_attributes,
    log_events,
    metric_attributes,
    otel_instrument,
    span_attributes,
    value_type,
)
from heliograph.catalog.metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog.span_names import template_of_attributes

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from heliograph._util.files.problems import Where
    from heliograph.catalog.exported import Attribute
    from heliograph.catalog.model import (
        Deprecation,
        Document,
        EventSpec,
        MetricSpec,
        SpanSpec,
    )


SignalKind: TypeAlias = Literal["span", "metric", "event"]

Class: TypeAlias = type[object]
"""A class of Python; `type` has another meaning where an attribute is described."""

TYPES: Final[Mapping[str, frozenset[Class]]] = MappingProxyType(
    {
        "string": frozenset({str}),
        "int": frozenset({int}),
        # JavaScript has one type of numbers: its SDK sends 3.0 as the integer 3.
        "double": frozenset({float, int}),
        "boolean": frozenset({bool}),
    }
)
"""What a received value may be, by the type that its attribute declares."""


@dataclass(frozen=True, slots=True)
class KnownAttribute:
    """A declared attribute."""

    name: str
    type: str
    """In OpenTelemetry's words, such as `string[]`; `any` if all will do."""
    required: bool = False
    values: frozenset[object] = frozenset()
    deprecated: str | None = None
    """What to use instead, as a clause."""
    python: frozenset[Class] = field(init=False)
    plain: bool = field(init=False)
    """Whether `python` says all there is to check."""

    def __post_init__(self) -> None:
        array = self.type.endswith("[]")
        types = frozenset({list}) if array else TYPES.get(self.type, frozenset())
        object.__setattr__(self, "python", types)
        plain = bool(types) and not (array or self.values or self.deprecated)
        object.__setattr__(self, "plain", plain)


@dataclass(slots=True, kw_only=True)
class Expected:
    """A declared span, metric or log event, and how many came."""

    signal: SignalKind
    name: str
    received_as: str
    """Its name on the wire."""
    attributes: dict[str, KnownAttribute]
    required: frozenset[str] = field(init=False)
    withheld: frozenset[str] = frozenset()
    varied: frozenset[str] = frozenset()
    """Attributes that the catalog knows, but with too many values for a metric."""
    templates: Mapping[str, KnownAttribute] = field(default_factory=dict)
    """Attributes whose last segment the program chooses, by what comes before it."""
    where: Where | None = None
    deprecated: str | None = None
    rare: bool = False
    """Whether a good run may lack it, as the report of an exception."""
    kind: str = ""
    prose: bool = False
    """Whether a span's name is only described, as in most registries."""
    pattern: SpanNamePattern | None = None
    """The names that a span has, if they are made of its attributes."""
    scope: tuple[str, str] = ("", "")
    """Name and version of the catalog, which heliograph exports with its spans."""
    severity: str = ""
    """Severity of a log event; empty if any will do."""
    unit: str = ""
    instrument: str = ""
    whole: bool = False
    limit: int = CARDINALITY_LIMIT
    """How many series of a metric are expected at most."""
    count: int = 0

    def __post_init__(self) -> None:
        self.required = frozenset(each.name for each in self.attributes.values() if each.required)


@dataclass(frozen=True, slots=True)
class Expectations:
    """All that is declared, by the names on the wire."""

    spans: dict[str, Expected] = field(default_factory=dict)
    metrics: dict[str, Expected] = field(default_factory=dict)
    events: dict[str, Expected] = field(default_factory=dict)
    sensitive: dict[str, str] = field(default_factory=dict)
    """Names that attributes must not have, each with the field that is sensitive."""
    instead: dict[str, str] = field(default_factory=dict)
    """What to use instead of each attribute that was renamed or withdrawn, as a clause."""
    namespaces: set[str] = field(default_factory=set)
    """First segments of spans' names in heliograph's catalogs, which say exactly what they are."""

    def __iter__(self) -> Iterator[Expected]:
        for group in (self.spans, self.events, self.metrics):
            yield from group.values()

    def add(self, other: Expectations) -> None:
        """Take what others declare, too. Of two that declare a name, the first counts."""
        for signal in ("span", "metric", "event"):
            group = self.of(signal)
            for name, expected in other.of(signal).items():
                group.setdefault(name, expected)
        for own, others in ((self.sensitive, other.sensitive), (self.instead, other.instead)):
            for name, text in others.items():
                own.setdefault(name, text)
        self.namespaces.update(other.namespaces)

    def of(self, signal: SignalKind) -> dict[str, Expected]:
        return {"span": self.spans, "metric": self.metrics, "event": self.events}[signal]


def of_documents(documents: Iterable[Document]) -> Expectations:
    """Return what follows from heliograph's catalogs."""
    found = Expectations()
    documents = tuple(documents)
    for document in documents:
        _add(document, found)
    # What a program binds to a context is on the spans and log events of all its libraries.
    for document in documents:
        bound = _known(tuple(context_attributes(document.fields.values())), found.instead)
        for expected in (*found.spans.values(), *found.events.values()):
            for name, known in bound.items():
                expected.attributes.setdefault(name, known)
    return found


def _add(document: Document, found: Expectations) -> None:
    found.namespaces.update(name.partition(".")[0] for name in (document.name, *document.spans))
    renamed, withdrawn = _deprecated(document)
    found.instead.update(renamed)
    instead = renamed | withdrawn
    for span in document.spans.values():
        expected = _span(span, instead)
        expected.scope = document.name, document.version
        found.spans.setdefault(expected.received_as, expected)
    for event in log_events(document):
        found.events[event.name] = _event(event, event, instead)
    for old in document.events.values():
        present = document.events.get(old.alias_of or "")
        if present is not None and present.name in found.events:
            found.events[old.name] = _event(old, present, instead)
    varied = frozenset(
        spec.attribute
        for spec in document.fields.values()
        if spec.high_cardinality and spec.attribute is not None
    )
    for metric in document.metrics.values():
        found.metrics[metric.name] = _metric(metric, document, varied, instead)
    for spec in document.fields.values():
        if spec.sensitive:
            for name in {spec.attribute, spec.key} - {None}:
                found.sensitive[str(name)] = spec.name


def _deprecated(document: Document) -> tuple[dict[str, str], dict[str, str]]:
    """Return what to use instead of the attributes that only deprecated fields have.

    First those with a new name, then the others.
    """
    fields = document.fields
    present = {field.attribute for field in fields.values() if field.deprecated is None}
    renamed: dict[str, str] = {}
    withdrawn: dict[str, str] = {}
    for spec in fields.values():
        if spec.deprecated is None or spec.attribute is None or spec.attribute in present:
            continue
        heir = fields.get(spec.deprecated.renamed_to or "")
        if heir is not None and heir.attribute is not None:
            renamed[spec.attribute] = f"use `{heir.attribute}`"
        else:
            withdrawn[spec.attribute] = spec.deprecated.note or "remove it"
    return renamed, withdrawn


def _withheld(event: EventSpec) -> frozenset[str]:
    """Return what an exception's class does not say, if only that may leave the process."""
    return frozenset({EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE} if event.class_only else ())


def _span(span: SpanSpec, instead: Mapping[str, str]) -> Expected:
    attributes = _known(span_attributes(span), instead)
    template = template_of_attributes(span)
    return Expected(
        signal="span",
        name=span.name,
        received_as=span.name if template is not None else span.span_name or span.name,
        pattern=pattern(template, attributes) if template is not None else None,
        attributes=attributes,
        withheld=_withheld(span.exception),
        where=span.where,
        deprecated=_instead(span.deprecated),
        kind=span.kind,
    )


def pattern(template: str, attributes: Mapping[str, KnownAttribute]) -> SpanNamePattern:
    """Return the names that a template makes of a span's attributes."""
    return SpanNamePattern(template, {name: each.values for name, each in attributes.items()})


def _event(event: EventSpec, present: EventSpec, instead: Mapping[str, str]) -> Expected:
    return Expected(
        signal="event",
        name=event.name,
        received_as=event.name,
        attributes=_known(log_attributes(present), instead),
        withheld=_withheld(present),
        where=event.where,
        deprecated=_instead(event.deprecated),
        rare=event.kind == "exception",
        severity=present.severity,
    )


def _metric(
    metric: MetricSpec, document: Document, varied: frozenset[str], instead: Mapping[str, str]
) -> Expected:
    return Expected(
        signal="metric",
        name=metric.name,
        received_as=metric.name,
        attributes=_known(metric_attributes(metric, document), instead),
        varied=varied,
        where=metric.where,
        deprecated=_instead(metric.deprecated),
        scope=(document.name, document.version),
        unit=metric.unit,
        instrument=otel_instrument(metric),
        whole=value_type(metric) == "int",
        limit=metric.cardinality_limit,
    )


def _known(
    attributes: Sequence[Attribute], instead: Mapping[str, str]
) -> dict[str, KnownAttribute]:
    # What carries the old attribute and the new one lets its readers move.
    carried = {f"use `{each.name}`" for each in attributes}
    return {
        each.name: KnownAttribute(
            each.name,
            each.type,
            required=each.level == "required",
            values=frozenset(each.field.values) if each.field is not None else frozenset(),
            deprecated=None if instead.get(each.name) in carried else instead.get(each.name),
        )
        for each in attributes
    }


def _instead(deprecation: Deprecation | None) -> str | None:
    if deprecation is None:
        return None
    if deprecation.renamed_to is not None:
        return f"use `{deprecation.renamed_to}`"
    return deprecation.note or "remove it"


_COMPARED: Final = 2000
_LONGEST: Final = 100
# Our choice: `custommer` is near to `customer`, `coupon` is not near to `count`.
_NEAR: Final = 0.8
_SLIP: Final = 0.75

_SEPARATORS: Final = str.maketrans("", "", "._- ")


def nearest(name: str, candidates: Iterable[str]) -> str | None:
    """Return the candidate that differs by a slip, in spelling or first segment; or None.

    `orderId` and `order_id` mean `shop.order.id`.
    """
    wanted = squeezed(name[:_LONGEST])
    tails: dict[str, str] = {}
    for each in islice(candidates, _COMPARED):
        if each != name:
            tails.setdefault(squeezed(each), each)
            # A namespace that all names share would make every two of them similar.
            tails.setdefault(squeezed(each.partition(".")[2]) or squeezed(each), each)
    if wanted in tails:
        return tails[wanted]
    own = squeezed(name[:_LONGEST].partition(".")[2])
    for word in (own, wanted):
        for near in get_close_matches(word, tails, cutoff=_NEAR) if word else ():
            if _slip(name, tails[near]):
                return tails[near]
    return None


def _slip(name: str, meant: str) -> bool:
    """Whether the parts in which two names differ are similar: `paid` does not mean `placed`."""
    one, other = name.split("."), meant.split(".")
    if len(one) < len(other):  # the namespace is missing
        del other[0]
    for end in (0, -1):
        while one and other and one[end] == other[end]:
            del one[end], other[end]
    ratio = SequenceMatcher(None, "".join(one), "".join(other)).ratio()
    return not (one and other) or ratio > _SLIP


def squeezed(name: str) -> str:
    """Return a name without what languages write differently: case and separators."""
    return name.translate(_SEPARATORS).casefold()
