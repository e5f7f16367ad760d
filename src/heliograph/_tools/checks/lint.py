# SPDX-License-Identifier: Apache-2.0
"""Lint rules for catalogs that are valid but likely to cause problems.

The rules report, for example, names that violate OpenTelemetry's naming rules or conflict with its
semantic conventions, units in metric names, and unused fields. Each finding names its rule so that
it can be suppressed: `lint(document, ignore=["attribute-namespace:server.rack"])`.

The naming rules come from "Naming" and "Metrics semantic conventions" in version 1.60 of the
OpenTelemetry specification. `heliograph.catalog._mapping.semconv` lists the reserved names.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from heliograph._secret_patterns.urls import is_secret
from heliograph._tools.checks.alert_lint import check_severity
from heliograph._tools.checks.expected_exceptions import unknown_exceptions
from heliograph._tools.checks.lint_common import (
    VALID_NAME,
    RawFinding,
    describe_invalid_name,
    is_more_stable,
)
from heliograph._tools.checks.metric_lint import find_metric_collisions, lint_metrics
from heliograph._util.files.problems import Where, did_you_mean, listing
from heliograph.catalog._catalog import is_copy
from heliograph.catalog._find import builtin_folder, load_documents
from heliograph.catalog._mapping import semconv
from heliograph.catalog._mapping.exported import attribute_type
from heliograph.catalog._mapping.shared_attributes import attribute_conflicts
from heliograph.catalog._mapping.span_names import name_template_errors
from heliograph.catalog._model import STANDARD_MEASUREMENTS, Document, EventSpec, FieldSpec, Use
from heliograph.catalog._redaction.credential_fields import is_presumed_secret
from heliograph.catalog._units import suggest_ucum_code

type Level = Literal["error", "warning", "info"]

LEVELS: Final[tuple[Level, ...]] = ("error", "warning", "info")
"""Finding levels, most severe first."""

TODO: Final = "TODO"
"""The placeholder brief that drafts use."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A lint rule."""

    name: str
    level: Level
    brief: str


@dataclass(frozen=True, slots=True)
class LintFinding:
    """A violation of a lint rule."""

    level: Level
    rule: str
    """The rule's name, as in `RULES`."""
    subject: str
    """The affected attribute, field, event or metric. `rule:subject` suppresses this finding."""
    message: str
    """The problem and how to fix it."""
    where: Where | None = None


def _collect_rules(*rules: Rule) -> Mapping[str, Rule]:
    return frozendict({rule.name: rule for rule in rules})


RULES: Final = _collect_rules(
    Rule("alert-never", "error", "An alert can never fire"),
    Rule(
        "alert-burst",
        "warning",
        "An alert misses a single burst, although its `for` doesn't exceed its window",
    ),
    Rule("alert-heartbeat", "info", "A heartbeat of over an hour could be a `schedule`"),
    Rule("alert-severity", "warning", "A severity is nearly `critical`, `warning` or `info`"),
    Rule("alert-fraction", "warning", "An alert compares a count with a fraction"),
    Rule(
        "alert-window",
        "warning",
        "An alert's window is ignored, or is too short for the default export interval",
    ),
    Rule(
        "alert-success",
        "warning",
        "An alert on a count of failures includes successes, or a failure ratio omits them",
    ),
    Rule("attribute-name", "error", "An attribute name violates OpenTelemetry's naming rules"),
    Rule("attribute-none", "warning", "A result with `attribute: none` still exports its reason"),
    Rule("attribute-reserved", "error", "An attribute is in the reserved namespace otel.*"),
    Rule("attribute-collision", "error", "One attribute name has several meanings"),
    Rule("attribute-values", "warning", "Two catalogs list different values of one attribute"),
    Rule(
        "attribute-type",
        "error",
        "An attribute's type differs from its type in the semantic conventions",
    ),
    Rule(
        "attribute-namespace",
        "warning",
        "An attribute uses a semantic convention namespace that doesn't define it",
    ),
    Rule("attribute-deprecated", "warning", "The semantic conventions deprecated the attribute"),
    Rule("attribute-unqualified", "warning", "An attribute has no namespace"),
    Rule("attribute-foreign", "info", "An attribute is outside the catalog's own namespace"),
    Rule("brief-todo", "warning", "A brief is still TODO"),
    Rule("catalog-name", "warning", "An unrelated built-in catalog has the same name"),
    Rule("event-pair", "warning", "A pair of .start and .stop events is not declared as a span"),
    Rule("field-cardinality", "warning", "A field with few values is declared as high cardinality"),
    Rule("field-deprecated", "warning", "An event has a deprecated field but not its replacement"),
    Rule("field-example", "info", "A string field has neither examples nor values"),
    Rule("field-hidden", "warning", "A field shadows an imported field of the same name"),
    Rule("field-secret", "info", "A field's name suggests a secret, but it is not sensitive"),
    Rule("field-unused", "warning", "A field is declared and never used"),
    Rule("measurement-unit", "info", "A numeric measurement has no unit"),
    Rule("metric-counter", "error", "A counter has a measurement, which it doesn't add up"),
    Rule("metric-exceptions", "warning", "A metric with error.type misses a span's exceptions"),
    Rule("metric-name", "error", "A metric name violates OpenTelemetry's naming rules"),
    Rule("metric-collision", "error", "Two different metrics share a name in Prometheus"),
    Rule(
        "metric-tag", "warning", "A metric's tag is a floating-point number, or is never exported"
    ),
    Rule(
        "metric-deprecated",
        "warning",
        "A metric, or its event, is deprecated",
    ),
    Rule("metric-duration", "warning", "A duration is not a histogram in seconds"),
    Rule(
        "metric-namespace",
        "warning",
        "A metric uses a semantic convention namespace that doesn't define it",
    ),
    Rule("metric-plural", "warning", "An up-down counter has a plural name"),
    Rule("metric-total", "warning", "A metric name contains 'total'"),
    Rule(
        "metric-unit",
        "warning",
        "A metric's unit is not a base unit, is a plural annotation, or scales a unitless field",
    ),
    Rule("metric-unit-in-name", "warning", "A metric's name repeats its unit"),
    Rule(
        "span-start",
        "warning",
        "A span's start event declares measurements, which are never emitted",
    ),
    Rule("span-name", "error", "A span name template uses an unsuitable field"),
    Rule("span-expected", "error", "A span expects an exception that does not exist"),
    Rule("unit-code", "error", "A unit is not a valid UCUM code"),
    Rule("unsafe-declaration", "error", "A metric or field would export sensitive or wrong values"),
    Rule("stability", "warning", "An entry is more stable than its fields"),
)
"""All lint rules by name."""


def lint(
    document: Document, ignore: Iterable[str] = (), others: Iterable[Document] = ()
) -> tuple[LintFinding, ...]:
    """Lint a catalog and return the findings in file order.

    Args:
        document: The catalog to lint.
        ignore: Findings to suppress, each as a rule name or `rule:subject`.
        others: Other catalogs that may use this catalog's fields.
    """
    return _collect_findings(
        ignore,
        *_lint_name(document),
        *_lint_briefs(document),
        *_lint_attributes(document),
        *_lint_fields(document, others),
        *_lint_deprecated_fields(document),
        *_lint_events(document),
        *lint_metrics(document),
        *_lint_unsafe_declarations(document),
    )


def lint_together(
    documents: Sequence[Document], ignore: Iterable[str] = (), known: Iterable[LintFinding] = ()
) -> tuple[LintFinding, ...]:
    """Return the conflicts between several catalogs, except those already listed in `known`."""
    fields = [field for document in documents for field in document.fields.values()]
    metrics = [metric for document in documents for metric in document.metrics.values()]
    reported = {(finding.rule, finding.subject) for finding in known}
    findings = _collect_findings(
        ignore,
        *_attribute_collisions(fields),
        *_different_values(fields),
        *find_metric_collisions(metrics),
    )
    return tuple(finding for finding in findings if (finding.rule, finding.subject) not in reported)


def _lint_unsafe_declarations(document: Document) -> Iterator[RawFinding]:
    for unsafe in document.unsafe_declarations:
        problem = unsafe.problem
        yield (
            "unsafe-declaration",
            unsafe.subject,
            f"{problem.message}; {problem.fix}",
            problem.where,
        )


def _collect_findings(ignore: Iterable[str], *raw: RawFinding) -> tuple[LintFinding, ...]:
    ignored = frozenset(ignore)
    check_rule_names(ignored, RULES)
    findings = [
        LintFinding(RULES[rule].level, rule, subject, message, where)
        for rule, subject, message, where in raw
        if ignored.isdisjoint((rule, f"{rule}:{subject}"))
    ]
    return tuple(sorted(findings, key=_sort_key))


def _sort_key(finding: LintFinding) -> tuple[int, int, str, str]:
    where = finding.where
    line, column = (where.line, where.column) if where is not None else (0, 0)
    return (line, column, finding.rule, finding.subject)


def check_rule_names(ignored: Iterable[str], rules: Collection[str]) -> None:
    """Raise `ValueError` if an entry in `ignored` names an unknown rule."""
    for entry in sorted(ignored):
        name = entry.split(":", 1)[0]
        if name not in rules:
            fix = did_you_mean(name, rules, otherwise=f"available rules: {', '.join(rules)}")
            msg = f"cannot ignore {entry!r}: unknown rule {name!r}; {fix}"
            raise ValueError(msg)


def _iter_field_uses(document: Document) -> Iterator[tuple[EventSpec, Use]]:
    for event in document.events.values():
        for use in (*event.measurements, *event.metadata):
            yield event, use


def _lint_name(document: Document) -> Iterator[RawFinding]:
    built_in = builtin_folder() / f"{document.name}.yaml"
    if built_in.is_file() and not is_copy(document, load_documents(built_in)):
        message = (
            f"a built-in catalog is also named {document.name!r}, and only one of them can be "
            "loaded; rename this one"
        )
        yield "catalog-name", document.name, message, None


def _lint_briefs(document: Document) -> Iterator[RawFinding]:
    """Report all TODO briefs as one finding, so that they don't bury a draft's other findings."""
    entries = (document.own_fields, document.events, document.spans, document.metrics)
    todo = [entry for section in entries for entry in section.values() if entry.brief == TODO]
    if document.brief == TODO or todo:
        where = todo[0].where if todo else None
        message = "a brief is still TODO; replace every TODO with a one-line description"
        yield "brief-todo", document.name, message, where


# --- attributes ---


def _lint_attributes(document: Document) -> Iterator[RawFinding]:
    for field in document.own_fields.values():
        if field.attribute is not None and attribute_type(field) is not None:
            yield from _lint_attribute(document, field, field.attribute)
        if field.type == "result" and field.declines_attribute and not field.sensitive:
            message = (
                f"field {field.name!r} exports an error's reason as error.type and in a span's "
                "status despite 'attribute: none'; remove that setting, or add 'sensitivity: "
                "sensitive' to redact the reason"
            )
            yield "attribute-none", field.name, message, field.where
    yield from _attribute_collisions(document.fields.values())
    for event in document.events.values():
        if event.alias_of is None:
            yield from _collisions_in_event(event)


def _lint_attribute(document: Document, field: FieldSpec, name: str) -> Iterator[RawFinding]:
    conventions = semconv.load()
    where = field.where
    namespace, dot, _ = name.partition(".")
    standard_type = conventions.attribute_type(name)
    if standard_type is not None:
        replacement = conventions.deprecated_attributes.get(name)
        if replacement is not None:
            fix = f"use {replacement}" if replacement else "check them for a replacement"
            message = f"the semantic conventions deprecated the attribute {name!r}; {fix}"
            yield "attribute-deprecated", name, message, where
        exported = attribute_type(field)
        if standard_type not in {"any", exported}:
            message = (
                f"{name!r} is of type {standard_type} in the semantic conventions and field "
                f"{field.name!r} would be exported as {exported}; change the field's type, or "
                f"name the attribute '{document.name}.{field.key}'"
            )
            yield "attribute-type", name, message, where
    elif not VALID_NAME.fullmatch(name):
        yield "attribute-name", name, describe_invalid_name("attribute", name), where
    elif namespace == "otel":
        message = (
            f"attribute {name!r}: otel.* is reserved for OpenTelemetry itself; "
            f"name it '{document.name}.{field.key}'"
        )
        yield "attribute-reserved", name, message, where
    elif not dot:
        message = (
            f"attribute {name!r} has no namespace, so it can collide with attributes of other "
            f"libraries; name it '{document.name}.{name}'"
        )
        yield "attribute-unqualified", name, message, where
    elif namespace in conventions.namespaces:
        fix = f"name it '{document.name}.{field.key}'"
        message = (
            f"attribute {name!r} extends the namespace {namespace}.* of the semantic conventions, "
            f"which do not define it; {'rename the catalog' if namespace == document.name else fix}"
        )
        yield "attribute-namespace", name, message, where
    elif namespace != document.name and document.events:  # shared-field catalogs are exempt
        message = f"attribute {name!r} is outside the catalog's own namespace {document.name}.*"
        yield "attribute-foreign", name, message, where


def _attribute_collisions(fields: Collection[FieldSpec]) -> Iterator[RawFinding]:
    """Find attribute names that collide.

    A collision is a name whose fields conflict, a name that is also the namespace of another, or
    two names that become equal when a backend replaces dots with underscores.
    """
    for _, field, message in attribute_conflicts(fields):
        yield "attribute-collision", str(field.attribute), message, field.where
    names: dict[str, FieldSpec] = {}
    for field in fields:
        if field.attribute is not None and attribute_type(field) is not None:
            names.setdefault(field.attribute, field)
    namespaces = {prefix: name for name in sorted(names) for prefix in _iter_prefixes(name)}
    flat: dict[str, str] = {}
    for name, field in sorted(names.items()):
        inner = namespaces.get(name)
        if inner is not None:
            message = f"attribute {name!r} is also the namespace of {inner!r}; rename one of them"
            yield "attribute-collision", name, message, field.where
        other = flat.setdefault(name.replace(".", "_"), name)
        if other != name:
            message = f"attributes {other!r} and {name!r} differ only in their delimiters"
            yield "attribute-collision", name, message, field.where


def _different_values(fields: Iterable[FieldSpec]) -> Iterator[RawFinding]:
    """Find attributes whose allowed values differ between catalogs.

    Within one catalog, two fields may legitimately allow different subsets of an attribute's
    values.
    """
    listed = [field for field in fields if field.values and attribute_type(field) is not None]
    first: dict[str | None, FieldSpec] = {}
    for field in listed:
        other = first.setdefault(field.attribute, field)
        if other.catalog != field.catalog and {*other.values} != {*field.values}:
            message = (
                f"attribute {field.attribute!r} has different values in {other.catalog} than in "
                f"{field.catalog}; declare the field once and import it with 'from'"
            )
            yield "attribute-values", str(field.attribute), message, field.where


def _iter_prefixes(name: str) -> Iterator[str]:
    segments = name.split(".")
    for length in range(1, len(segments)):
        yield ".".join(segments[:length])


def _collisions_in_event(event: EventSpec) -> Iterator[RawFinding]:
    carriers: dict[str, Use] = {}
    for use in (*event.metadata, *event.measurements):
        name = use.field.attribute
        if name is None or attribute_type(use.field) is None:
            continue
        first = carriers.setdefault(name, use)
        if first is not use:
            message = (
                f"{event.name}: {first.key!r} and {use.key!r} are both exported as {name!r}, so "
                f"one overwrites the other; give one of them a different attribute"
            )
            yield "attribute-collision", name, message, event.where


# --- fields ---


def _used_field_names(documents: Iterable[Document], catalog: str) -> set[str]:
    """Return the names of the fields of `catalog` that any of the documents use."""
    fields: list[FieldSpec] = []
    for document in documents:
        fields += [use.field for _, use in _iter_field_uses(document)]
        fields += [field for field in document.fields.values() if field.context]
        for metric in document.metrics.values():
            fields += [
                *metric.tags,
                *[condition.field for condition in (*metric.keep, *metric.drop)],
            ]
    return {field.name for field in fields if field.catalog in {catalog, ""}}


def _lint_fields(document: Document, others: Iterable[Document]) -> Iterator[RawFinding]:
    used = _used_field_names((document, *others), document.name)
    measured = {use.field.name for event in document.events.values() for use in event.measurements}
    for name, field in document.own_fields.items():
        # A catalog without events only provides shared fields, whose users may be in other
        # projects.
        if document.events and name not in used:
            # A sensitive field also protects its attribute in the events of other catalogs.
            protects_attribute = field.sensitive and field.attribute is not None
            if not protects_attribute:
                fix = "remove it, or add it to an event"
                message = f"field {name!r} is not used by any event; {fix}"
                yield "field-unused", name, message, field.where
            continue  # other findings about an unused field are moot
        if field.hides is not None:
            message = (
                f"field {name!r} shadows the field imported from {field.hides}; remove or rename it"
            )
            yield "field-hidden", name, message, field.where
        if field.high_cardinality and (field.type == "bool" or field.values):
            message = (
                f"field {name!r} has {len(field.values) or 2} values but is declared as high "
                f"cardinality, so it can't be a metric tag; remove 'cardinality: high'"
            )
            yield "field-cardinality", name, message, field.where
        if field.type in {"string", "string[]"} and not field.examples and not field.values:
            message = f"field {name!r} has neither examples nor values; add an example"
            yield "field-example", name, message, field.where
        if not (field.sensitive or field.marked_public) and _may_hold_secret(field):
            outcome = (
                "is withheld, because" if is_presumed_secret(field) else "is exported, although"
            )
            message = (
                f"field {name!r} {outcome} its name suggests a secret; add "
                "'sensitivity: sensitive', or 'sensitivity: public' if it is harmless"
            )
            yield "field-secret", name, message, field.where
        if field.unit is not None and (code := suggest_ucum_code(field.unit)) is not None:
            message = f'field {name!r}: {field.unit!r} is not a valid UCUM code; use unit: "{code}"'
            yield "unit-code", name, message, field.where
        if name in measured and field.unit is None and field.type in {"int", "float", "number"}:
            message = f"measurement {name!r} has no unit; counts use '{{thing}}', ratios use '1'"
            yield "measurement-unit", name, message, field.where


def _may_hold_secret(field: FieldSpec) -> bool:
    """Return whether a field has a secret's name, and isn't a flag, a quantity or an enum."""
    if field.type.removesuffix("[]") in {"bool", "float"} or field.unit or field.values:
        return False
    return is_secret(field.name) or is_secret(field.key)


def _lint_deprecated_fields(document: Document) -> Iterator[RawFinding]:
    """Find uses of deprecated fields, which `heliograph collect` would report at run time.

    An event that carries both the old field and its replacement is accepted, because that lets
    consumers migrate.
    """
    events_missing_field: dict[str, list[EventSpec]] = {}
    for event in document.events.values():
        uses = (*event.measurements, *event.metadata)
        names = {use.field.name for use in uses}
        for use in uses:
            old = use.field.deprecated
            if old is not None and old.renamed_to not in names and event.deprecated is None:
                events_missing_field.setdefault(use.field.name, []).append(event)
    for name, events in events_missing_field.items():
        old = document.fields[name].deprecated
        fix = f"add {old.renamed_to!r}" if old is not None and old.renamed_to else "remove it"
        of = listing(dict.fromkeys(event.span or event.name for event in events))
        yield "field-deprecated", name, f"{of}: {name!r} is deprecated; {fix}", events[0].where


# --- events ---


def _lint_events(document: Document) -> Iterator[RawFinding]:
    for name, event in document.events.items():
        prefix, _, last = name.rpartition(".")
        stop = document.events.get(f"{prefix}.stop")
        if last == "start" and event.kind == "point" and stop is not None:
            message = (
                f"events {name!r} and {stop.name!r} describe an operation with a duration; "
                f"declare it once, as {prefix!r} under 'spans'"
            )
            yield "event-pair", name, message, event.where
    for span in document.spans.values():
        if span.deprecated is None:
            for problem in name_template_errors(span):
                message = (
                    f"span {span.name!r} has the name template {span.span_name!r}, but {problem}"
                )
                yield "span-name", span.name, message, span.where
            for problem in unknown_exceptions(span):
                yield "span-expected", span.name, f"span {span.name!r}: {problem}", span.where
        for schedule in span.schedules:
            if near_miss := check_severity(schedule.severity):
                yield "alert-severity", span.name, f"span {span.name!r}: {near_miss}", span.where
        for use in span.start.measurements:
            if use.required and use.key not in STANDARD_MEASUREMENTS:
                message = (
                    f"span {span.name!r} declares the measurement {use.key!r} on its start "
                    "event, but "
                    f"spans only emit measurements when they end; list it under 'stop'"
                )
                yield "span-start", span.name, message, span.where
    for event, use in _iter_field_uses(document):
        if event.alias_of is None and is_more_stable(event.stability, use.field):
            message = (
                f"event {event.name!r} is {event.stability}, but its field {use.field.name!r} is "
                f"{use.field.stability}; raise the field's stability or lower the event's"
            )
            yield "stability", event.name, message, event.where
