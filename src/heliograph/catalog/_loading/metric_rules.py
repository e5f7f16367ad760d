# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of metrics against the events that they aggregate."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import pairwise
from typing import Final, Literal, NamedTuple

from heliograph._util.files.problems import (
    FileProblem,
    FileProblems,
    Where,
    did_you_mean,
    listing,
    shorten,
)
from heliograph._util.files.scalar_shapes import ValidatedMapping
from heliograph.catalog._loading.alert_rules import AlertReader
from heliograph.catalog._loading.entry_rules import (
    LoaderState,
    check_field_value,
    item_location,
    one_or_many,
)
from heliograph.catalog._mapping.outcome import status_fields
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._model import (
    UNDER_WAY,
    Condition,
    EventSpec,
    FieldSpec,
    MetricSpec,
    UnsafeDeclaration,
)
from heliograph.catalog._standard_names import ERROR_TYPE, SPAN_EVENTS, Instrument
from heliograph.catalog._units import conversion, is_count, same_family
lazy from heliograph.catalog._loading.event_references import EventResolver

type _Role = Literal["measurement", "tag", "condition"]
"""What a metric uses a field for."""

_TAG_TYPES: Final = frozenset({"string", "int", "float", "number", "bool"})


def read_metrics(state: LoaderState, resolver: EventResolver) -> dict[str, MetricSpec]:
    """Validate the `metrics` section against the events that it uses, and return the specs.

    An invalid metric that depends on another catalog is omitted, and its problems are moved to
    `state.disabled_metrics`, because a new version of that catalog may have caused them. A
    metric that would export sensitive or wrong values is omitted too, and is recorded in
    `state.unsafe_declarations`.
    """
    members = state.top.entry("metrics").members
    state.check_renamings(members, members, "metric")
    fields_by_event: dict[str, _EventFields] = {}
    metrics_by_alert: dict[str, str] = {}
    metrics = {}
    for name, validated in members.items():
        entry: ValidatedMapping | None = validated.value
        if entry is None:
            continue
        if any(field in state.missing_fields for field in _list_field_names(entry)):
            state.disabled_metrics[name] = []  # the field has already been reported
            continue
        problem_count = len(state.problems)
        reader = _MetricReader(state, resolver, fields_by_event, entry)
        metric = reader.read(name, validated.where, metrics_by_alert)
        new_problems = state.problems[problem_count:]
        if new_problems and _depends_on_other_catalog(state, resolver, entry):
            del state.problems[problem_count:]
            state.disabled_metrics[name] = new_problems
        elif (hazard := reader.hazard) is not None:
            message = f"metric {name!r} is disabled, because {hazard.message}"
            problem = FileProblem(message, hazard.where, hazard.fix)
            state.unsafe_declarations.append(UnsafeDeclaration(name, problem))
        else:
            metrics[name] = metric
    return metrics


def _list_event_names(entry: ValidatedMapping, key: str) -> list[tuple[str, Where]]:
    """Return the names under a key that takes one name or a list, with their locations."""
    value = entry.get(key, ())
    if isinstance(value, str):
        return [(value, entry.where_of(key))]
    return [(validated.value, item_location(validated)) for validated in value]


def _list_field_names(entry: ValidatedMapping) -> list[str]:
    """Return the names of the fields that a metric uses."""
    tags = [validated.value for validated in entry.items("tags")]
    conditions = [*entry.entry("keep").members, *entry.entry("drop").members]
    return [entry.get("measurement", ""), *tags, *conditions]


def _depends_on_other_catalog(
    state: LoaderState, resolver: EventResolver, entry: ValidatedMapping
) -> bool:
    """Return whether a metric uses another catalog's event, or an imported field."""
    for key in "event", "ended_by", "expired_by":
        if any(resolver.is_foreign(name) for name, _ in _list_event_names(entry, key)):
            return True
    own_fields = state.top.entry("fields").members
    return any(
        name not in own_fields and name in document.fields
        for name in _list_field_names(entry)
        for document in state.imports
    )


def _find_difference(field: FieldSpec, other: FieldSpec, role: _Role) -> str | None:
    """Return a property that keeps a metric from reading `other` as if it were `field`."""
    if other.key != field.key:
        return "key"
    if other.type != field.type:
        return "type"
    if conversion(other.unit or "1", field.unit or "1") != 1:
        return "unit"
    if role != "condition" and other.sensitive != field.sensitive:
        return "sensitivity"
    if role == "tag" and other.high_cardinality != field.high_cardinality:
        return "cardinality"
    return None


class _EventFields(NamedTuple):
    """The fields that an event carries, by field name."""

    measurements: Mapping[str, FieldSpec]
    metadata: Mapping[str, FieldSpec]


class _MetricReader:
    """Validates one metric and builds its spec."""

    def __init__(
        self,
        state: LoaderState,
        resolver: EventResolver,
        fields_by_event: dict[str, _EventFields],
        entry: ValidatedMapping,
    ) -> None:
        self.state: LoaderState = state
        self.problems: FileProblems = state.problems
        self.resolver: EventResolver = resolver
        self.fields_by_event: dict[str, _EventFields] = fields_by_event
        self.entry: ValidatedMapping = entry
        instrument = entry.get("instrument")
        self.instrument: Instrument = "last_value" if instrument == "gauge" else instrument
        is_shadowed = UNDER_WAY.name in state.top.entry("fields").members
        self.under_way: bool = entry.get("measurement") == UNDER_WAY.name and not is_shadowed
        self.monotonic: bool = entry.get("monotonic", not self.under_way)
        self.hazard: FileProblem | None = None
        """A reason why the metric would export sensitive or wrong values."""
        self.events: tuple[EventSpec, ...] = (
            self._parse_span() if self.under_way else self._parse_events("event")
        )

    def read(self, name: str, where: Where, metrics_by_alert: dict[str, str]) -> MetricSpec:
        """Build the metric's spec, which is only usable if no problems were reported."""
        entry = self.entry
        state = self.state
        self._check_instrument()
        measurement = self._parse_measurement()
        fields_by_tag = self._parse_tags()
        tags = tuple(field for field in fields_by_tag.values() if field is not None)
        if "keep" in entry and "drop" in entry:
            fix = "remove one of them"
            self.problems.add("both 'keep' and 'drop'", entry.where_of("drop"), fix)
        metric = MetricSpec(
            name=name,
            brief=entry.get("brief", ""),
            catalog=state.catalog,
            instrument=self.instrument,
            events=tuple(event.name for event in self.events),
            measurement=measurement,
            unit=self._parse_unit(measurement),
            tags=tags,
            error_type=ERROR_TYPE in fields_by_tag,
            buckets=self._parse_buckets(),
            exponential=entry.get("buckets") == "exponential",
            monotonic=self.monotonic,
            keep=self._parse_conditions("keep"),
            drop=self._parse_conditions("drop"),
            cardinality_limit=entry.get("cardinality_limit", CARDINALITY_LIMIT),
            ended_by=self._parse_removals("ended_by", tags),
            expired_by=self._parse_removals("expired_by", tags),
            readings=entry.get("readings", False),
            workers=entry.get("workers", "last"),
            stability=state.stability(entry),
            deprecated=state.deprecation(entry),
            note=entry.get("note"),
            where=where,
            has_unit="unit" in entry or (measurement is not None and measurement.unit is not None),
        )
        if "alert" not in entry:
            return metric
        return AlertReader(self.problems, metric, entry, fields_by_tag, metrics_by_alert).read()

    def _fields_of(self, event: EventSpec) -> _EventFields:
        if event.name not in self.fields_by_event:
            # This catalog's bound fields also apply to other catalogs' events, unless the event
            # has its own value for the key, which may be sensitive.
            event_fields = (*event.context, *[use.field for use in event.metadata])
            event_keys = {field.key for field in event_fields}
            bound = [field for field in self.state.context if field.key not in event_keys]
            self.fields_by_event[event.name] = _EventFields(
                {use.field.name: use.field for use in event.measurements},
                {field.name: field for field in (*bound, *event_fields)},
            )
        return self.fields_by_event[event.name]

    def _check_instrument(self) -> None:
        for key, instrument in (
            ("buckets", "histogram"),
            ("monotonic", "sum"),
            ("ended_by", "last_value"),  # a scrape would miss the final total
            ("readings", "last_value"),  # totals lose nothing when a point is missed
            ("workers", "last_value"),  # the other instruments are always summed
        ):
            if key in self.entry and self.instrument not in (instrument, None):
                message = f"{key!r} is not allowed on a {self.instrument}"
                fix = f"remove it; it only applies to a {instrument}"
                if key == "ended_by":
                    fix = "use expired_by, with an event some minutes after the last change"
                self.problems.add(message, self.entry.where_of(key), fix)

    def _parse_span(self) -> tuple[EventSpec, ...]:
        """Return the three events of the span whose in-flight operations the metric counts."""
        name = str(self.entry.get("event"))
        events = self.resolver.resolve_span(name, self.entry.where_of("event"))
        where = self.entry.where_of("measurement")
        if len(events) < len(SPAN_EVENTS):
            fix = "set `event` to the name of a span, such as shop.checkout"
            self.problems.add("'under_way' requires a span", where, fix)
            return ()
        if self.instrument not in ("sum", None) or self.entry.get("monotonic", False):
            fix = "use instrument: sum without monotonic: true"
            self.problems.add("'under_way' requires a non-monotonic sum", where, fix)
        return tuple(events)

    def _parse_events(self, key: str) -> tuple[EventSpec, ...]:
        """Return the valid events listed under `key`, with each span replaced by its endings."""
        events: dict[str, EventSpec] = {}
        listed: set[str] = set()
        for name, where in _list_event_names(self.entry, key):
            for event in self.resolver.resolve(name, where):
                events[event.name] = event
                if name not in {event.name, event.span}:
                    continue  # an old name doesn't count as a duplicate of the new one
                if event.name in listed:
                    message = f"event {shorten(event.name)!r} is listed twice"
                    self.problems.add(message, where, "remove one")
                listed.add(event.name)
        return tuple(events.values())

    def _parse_removals(self, key: str, resolved_tags: Iterable[FieldSpec]) -> tuple[str, ...]:
        tags = {validated.value for validated in self.entry.items("tags")}
        tags.update(tag.name for tag in resolved_tags)  # a tag may have been renamed
        where = self.entry.where_of(key)
        events = self._parse_events(key)
        for event in events:
            if event in self.events:
                message = f"event {shorten(event.name)!r} is listed in both 'event' and {key!r}"
                self.problems.add(message, where, "name another event")
            elif not tags & self._fields_of(event).metadata.keys():
                message = (
                    f"event {shorten(event.name)!r} carries none of the tags that identify the "
                    "series to remove"
                )
                fix = f"add one of {listing(sorted(tags))} to its metadata" if tags else "add tags"
                self.problems.add(message, where, fix)
        return tuple(event.name for event in events)

    def _parse_measurement(self) -> FieldSpec | None:
        entry = self.entry
        if "measurement" not in entry:
            if self.instrument not in ("counter", None):
                message = f"{self.instrument} requires a measurement"
                self.problems.add(message, entry.where, "add measurement: NAME")
            return None
        name: str | None = entry.get("measurement")
        if name is None:
            return None
        if self.under_way:
            return UNDER_WAY
        where = entry.where_of("measurement")
        field = self._find_field("measurement", name, where)
        if field is not None and field.sensitive and self.instrument != "counter":
            fix = "remove the metric; sensitive fields are never exported"
            self.hazard = FileProblem(f"its measurement {name!r} is sensitive", where, fix)
        return field

    def _find_field(self, role: _Role, name: str, where: Where) -> FieldSpec | None:
        """Look up a field, reporting each of the metric's events that lacks it.

        A metric reads one key from all of its events, so they must agree on what that key holds.
        """
        noun = "measurement" if role == "measurement" else "metadata"
        matches: list[tuple[EventSpec, FieldSpec]] = []
        for event in self.events:
            fields = self._fields_of(event)
            available = fields.measurements if role == "measurement" else fields.metadata
            if name in available:
                matches.append((event, available[name]))
            elif (new_name := self.resolver.current_field_name(event, name)) in available:
                matches.append((event, available[new_name]))
                message = f"field {name!r} has been renamed"
                self.state.renamed.append(FileProblem(message, where, f"use {new_name}"))
            else:
                self._report_missing_field(event, noun, name, available, where)
        if not matches:
            return None
        _, field = matches[-1]
        for event, match in matches:
            # The event's own metadata, or another bound field, may have a bound field's key.
            same_key = self._metadata_with_key(event, field.key) if field.context else []
            for other in (match, *same_key):
                if difference := _find_difference(field, other, role):
                    message = (
                        f"its {role} {name!r} differs in {difference} from the field "
                        f"{other.name!r} of the event {event.name!r}"
                    )
                    fix = "declare the two fields alike, or use a separate key or metric for each"
                    self.hazard = FileProblem(message, where, fix)
        return field

    def _metadata_with_key(self, event: EventSpec, key: str) -> list[FieldSpec]:
        return [field for field in self._fields_of(event).metadata.values() if field.key == key]

    def _report_missing_field(
        self,
        event: EventSpec,
        noun: str,
        name: str,
        available: Mapping[str, FieldSpec],
        where: Where,
    ) -> None:
        """Report that an event lacks a field, unless either of them already has an error."""
        if self.state.has_error(name):
            return
        if event.where is not None and self.problems.concern(event.where):
            return
        by_key = [field.name for field in available.values() if field.key == name]
        fix = f"use the field name {by_key[0]} instead of its key" if by_key else ""
        fallback_hint = f"it has {listing(available)}" if available else "it has none"
        fix = fix or did_you_mean(name, available, fallback_hint)
        message = f"event {shorten(event.name)!r} has no {noun} {shorten(name)!r}"
        self.problems.add(message, where, fix)

    def _parse_unit(self, measurement: FieldSpec | None) -> str:
        entry = self.entry
        unit = self.state.unit(entry)
        if self.instrument == "counter":
            if unit is not None and not is_count(unit):
                fix = 'a counter counts events, so use 1 or an annotation such as "{request}"'
                self.problems.add(
                    f"invalid unit {unit!r} for a counter", entry.where_of("unit"), fix
                )
            return unit or "{event}"
        measured_unit = (measurement.unit if measurement is not None else None) or "1"
        if unit is None:
            return measured_unit
        if measurement is not None and conversion(measured_unit, unit) is None:
            message = f"unit {unit!r} cannot be converted from {measured_unit!r}, the unit of"
            message = f"{message} {measurement.name!r}"
            fix = f"use one of {', '.join(same_family(measured_unit))}"
            self.problems.add(message, entry.where_of("unit"), fix)
        return unit

    def _parse_tags(self) -> dict[str, FieldSpec | None]:
        """Return the field of each tag, or None for `error.type` and for an unknown field."""
        tags: dict[str, FieldSpec | None] = {}
        attributes: dict[str, str] = {}
        for validated in self.entry.items("tags"):
            name: str = validated.value
            where = item_location(validated)
            if name in tags:
                self.problems.add(f"tag {shorten(name)!r} is listed twice", where, "remove one")
                continue
            if name == ERROR_TYPE:
                tags[name] = None
                self._check_error_type(where)
                attribute: str | None = ERROR_TYPE
            else:
                tags[name] = field = self._find_field("tag", name, where)
                attribute = field.attribute if field is not None else None
                if field is not None:
                    self._check_tag(field, where)
            if attribute is not None and (other := attributes.setdefault(attribute, name)) != name:
                message = f"tags {other!r} and {name!r} are both the attribute {attribute!r}"
                self.problems.add(message, where, "use one of them")
        return tags

    def _check_tag(self, field: FieldSpec, where: Where) -> None:
        declared = self.state.fields.get(field.name)
        is_redacted = field.sensitive and declared == replace(field, sensitive=False)
        if is_redacted and field.type in _TAG_TYPES:
            fix = "give the field another key"
            self.hazard = FileProblem(f"its tag {field.name!r} is redacted", where, fix)
        elif field.sensitive:
            message = f"tag {field.name!r} is sensitive"
            self.problems.add(message, where, "remove it; sensitive fields are never exported")
        elif field.type not in _TAG_TYPES:
            message = f"tag {field.name!r} is of type {field.type}"
            self.problems.add(message, where, "a tag must be a string, a number or a boolean")
        elif field.high_cardinality:
            message = f"tag {field.name!r} has high cardinality"
            if field.catalog == self.state.catalog:
                fix = "remove it, or declare cardinality: low if it has few distinct values"
            else:
                fix = "remove it; only the catalog that owns the field can change its cardinality"
            self.problems.add(message, where, fix)
        elif field.attribute is None and field.where is not None:
            message = f"tag {field.name!r} has no attribute name"
            self.problems.add(message, where, "give the field an attribute other than none")

    def _check_error_type(self, where: Where) -> None:
        kinds = {use.field.type for event in self.events for use in event.metadata}
        has_status = any(status_fields(event, "internal") for event in self.events)
        if self.events and not has_status and not kinds & {"result", "exception"}:
            message = f"tag {ERROR_TYPE!r} requires an event with a result or an exception"
            spans = [event.span for event in self.events if event.kind == "stop"]
            if spans:
                fix = f"use event: {spans[0]}, which includes the operations that raise"
            else:
                fix = "remove it, or add a field of type result"
            self.problems.add(message, where, fix)

    def _parse_buckets(self) -> tuple[float, ...]:
        items = self.entry.get("buckets", ())
        if isinstance(items, str):
            return ()
        for lower, upper in pairwise(items):
            if upper.value <= lower.value:
                message = f"bucket {upper.value} is not above {lower.value}"
                self.problems.add(
                    message, item_location(upper), "list the boundaries in increasing order"
                )
        return tuple(validated.value for validated in items)

    def _parse_conditions(self, key: str) -> tuple[Condition, ...]:
        conditions = []
        for name, validated in self.entry.entry(key).members.items():
            field = self._find_field("condition", name, validated.where)
            if field is None or validated.value is None:
                continue
            values = tuple(item.value for item in one_or_many(validated))
            if field.type not in _TAG_TYPES:
                message = f"condition on {name!r}, which is of type {field.type}"
                fix = "use a string, number or boolean field"
                self.problems.add(message, validated.where, fix)
                continue
            for value in values:
                check_field_value(field, value, validated.where, self.problems)
            conditions.append(Condition(field, values))
        return tuple(conditions)
