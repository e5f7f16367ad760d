# SPDX-License-Identifier: Apache-2.0
"""Infer draft catalogs from the events that an application emits (`heliograph catalog draft`)."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from numbers import Integral
from threading import RLock
from typing import Any, Final, Literal, NamedTuple

from heliograph._secret_patterns.scanner import is_secret_field, redact_text
from heliograph._tools.checks.lint import TODO
from heliograph._tools.generators import to_yaml
from heliograph._util.files.problems import shorten
from heliograph._util.scalars import number_of
from heliograph.catalog._conformance import matches_type
from heliograph.catalog._inference.naming import (
    NAME,
    VERSION,
    catalog_name,
    clean,
    duration_metric,
    holds_secret,
    unique_name,
)
from heliograph.catalog._inference.scalars import TYPE_NAMES, to_scalar
from heliograph.catalog._mapping.exported import sensitive_keys
from heliograph.catalog._model import (
    SCALAR_TYPES,
    STANDARD_MEASUREMENTS,
    STANDARD_METADATA,
    TYPES,
    Document,
    FieldSpec,
)
from heliograph.catalog._standard_names import SPAN_ENDINGS, SPAN_EVENTS

_FRAMES_COMMENT: Final = (
    "# `frames` exports stack traces with their source lines, which can contain literal secrets.\n"
    "# Use `text` to export the exceptions' messages too, or `class` to export neither.\n"
)

# Limits that bound the memory used for recording.
_MAX_EVENTS: Final = 1000
_MAX_ITEMS: Final = 100  # keys per event, values per key, array elements and string length
_MAX_MISNAMED: Final = 10

_RESERVED_FIELD_NAMES: Final = frozenset({*STANDARD_MEASUREMENTS, *STANDARD_METADATA, "from"})
_SPAN_CONTEXT: Final = "telemetry_span_context"
# Examples must not reveal personal data or secrets, so only plain words such as `card` and `GET`
# are used as examples.
_WORD: Final = re.compile(r"[a-z][a-z_]{0,19}|[A-Z][A-Z_]{0,19}")
_PERSONAL: Final = re.compile(r"account|address|customer|login|mail|name|person|phone|user")
# The export of these types is the same with and without a catalog.
_EXPORTED_TYPES: Final = frozenset({*TYPE_NAMES.values(), "result", "exception", "stacktrace"})


class _EventKey(NamedTuple):
    """Identifies a point event, or the start or the end of a span."""

    name: str
    """The name of the event or the span."""
    stage: Literal["start", "stop"] | None = None
    """None for a point event. `stop` also covers the span's exception event."""

    @property
    def event_name(self) -> str:
        return self.name if self.stage is None else f"{self.name}.{self.stage}"


class _WantedField(NamedTuple):
    """The requirements for reusing another catalog's field."""

    key: str
    types: Container[str]
    sensitive: bool

    def matches(self, field: FieldSpec) -> bool:
        exposes_secret = self.sensitive and not field.sensitive
        return field.key == self.key and field.type in self.types and not exposes_secret


class _ObservedValues:
    """Statistics about the values observed for one key."""

    def __init__(self) -> None:
        self.count: int = 0
        self.types: set[str] = set()
        self.scalar_types: set[str] = set()
        """The types that the values are exported as without a catalog; `any` if they aren't."""
        self.distinct: dict[Any, None] = {}
        self.has_secret: bool = False

    def add(self, value: object) -> None:
        if value is None:  # None is exported as a missing value
            return
        self.count += 1
        self.scalar_types.add(TYPE_NAMES.get(type(to_scalar(value)), "any"))
        if not isinstance(value, int | float) and (number := number_of(value)) is not None:
            value = number if isinstance(value, Integral) else float(number)  # such as a Decimal
        self.types.add(_infer_type(value))
        if isinstance(value, str | int | float) and len(self.distinct) < _MAX_ITEMS:
            # Store only the hash of a long string, which is enough to count distinct values.
            is_long = isinstance(value, str) and len(value) > _MAX_ITEMS
            self.distinct[str(hash(value)) if is_long else value] = None
        with suppress(Exception):  # an object's `__str__` may raise
            text = str(value)  # lists, mappings and objects may contain secrets too
            self.has_secret = self.has_secret or redact_text(text) != text

    def is_statistic(self, key: str) -> bool:
        """Return whether the values were exported although their key suggests a secret."""
        if not self.types or not self.scalar_types <= {"bool", "float"}:
            return False
        return not any(is_secret_field(key, value) for value in self.distinct)


class _ObservedEvent:
    """The values observed for one event. A span's stop and exception events share an instance."""

    def __init__(self) -> None:
        self.count: int = 0
        self.measurements: defaultdict[str, _ObservedValues] = defaultdict(_ObservedValues)
        self.metadata: defaultdict[str, _ObservedValues] = defaultdict(_ObservedValues)


def _record_values(
    observed: defaultdict[str, _ObservedValues], values: Mapping[str, Any], implied: Container[str]
) -> None:
    for key, value in values.items():
        if key not in implied and (key in observed or len(observed) < _MAX_ITEMS):
            observed[str(key)].add(value)


class Draft:
    """Records emitted events and drafts catalogs that declare them.

    Args:
        known: Names of events to ignore because they are already declared.
        sensitive: Field types to declare as sensitive. By default, that applies to results, whose
            reasons aren't exported without a catalog either.
        shared: Catalogs that the drafts may import fields from, keyed by their `from` value.
        exceptions: The drafts' `exceptions` setting, `text`, `frames` or `class`. The default is
            the closest to how undeclared events are exported.
    """

    def __init__(
        self,
        known: Container[str] = (),
        sensitive: Container[str] = ("result",),
        shared: Mapping[str, Document] = frozendict(),
        exceptions: str = "frames",
    ) -> None:
        self._known: Container[str] = known
        self._exceptions: str = exceptions
        self._sensitive_types: Container[str] = sensitive
        self._shared: Mapping[str, Document] = shared
        self._events: dict[_EventKey, _ObservedEvent] = {}
        self.invalid_names: dict[str, None] = {}
        """Events that no catalog can declare because their names are invalid."""
        self._lock: RLock = RLock()  # reentrant, because a finalizer may emit an event in `record`

    def record(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        """Record one event. This is an observer for `Telemetry.observe`."""
        if event in self._known:
            return
        if not all(map(NAME.fullmatch, event.split("."))):
            if len(self.invalid_names) < _MAX_MISNAMED:
                self.invalid_names[shorten(event)] = None
            return
        with self._lock, suppress(Exception):  # a custom mapping's methods may raise
            event_key = _EventKey(event)
            implied_measurements: Container[str] = ()
            implied_metadata: Container[str] = ()
            span, _, suffix = event.rpartition(".")
            if suffix in SPAN_EVENTS and _SPAN_CONTEXT in metadata:
                event_key = _EventKey(span, "start" if suffix == "start" else "stop")
                implied_measurements = STANDARD_MEASUREMENTS
                implied_metadata = STANDARD_METADATA if suffix == "exception" else {_SPAN_CONTEXT}
            if event_key not in self._events and len(self._events) >= _MAX_EVENTS:
                return
            observed = self._events.setdefault(event_key, _ObservedEvent())
            observed.count += 1
            _record_values(observed.measurements, measurements, implied_measurements)
            _record_values(observed.metadata, metadata, implied_metadata)

    def catalogs(
        self, declared: Container[str] = (), existing: Sequence[Document] = ()
    ) -> dict[str, str]:
        """Return a YAML catalog by name for each event namespace.

        Args:
            declared: Names of events to omit.
            existing: Catalogs that the drafts may extend. A draft for the namespace of such a
                catalog takes its name and repeats the fields that they have in common.
        """
        by_namespace: dict[str, dict[_EventKey, _ObservedEvent]] = {}
        with self._lock:
            for event_key, event in self._events.copy().items():  # a finalizer may emit meanwhile
                if event_key.event_name not in declared:
                    namespace = event_key.name.partition(".")[0]
                    by_namespace.setdefault(namespace, {})[event_key] = event
            builders = [
                _CatalogBuilder(namespace, events, self._sensitive_types, self._shared, existing)
                for namespace, events in by_namespace.items()
            ]
            return {builder.name: builder.render(self._exceptions) for builder in builders}


class _CatalogBuilder:
    """Builds the catalog for the events of one namespace."""

    def __init__(
        self,
        namespace: str,
        events: Mapping[_EventKey, _ObservedEvent],
        sensitive_types: Container[str],
        shared: Mapping[str, Document],
        existing: Sequence[Document],
    ) -> None:
        extended = _find_extended_catalog(namespace, existing)
        self.name: str = extended.name if extended else catalog_name(namespace)
        self._extended_fields: Mapping[str, FieldSpec] = extended.fields if extended else {}
        self._sensitive_keys: frozenset[str] = sensitive_keys(
            [*shared.values(), extended] if extended else shared.values()
        )
        self._keys_without_attribute: set[str] = {
            field.key for field in self._extended_fields.values() if field.declines_attribute
        }
        self._events: Mapping[_EventKey, _ObservedEvent] = events
        self._sensitive_types: Container[str] = sensitive_types
        self._shared: Mapping[str, Document] = shared
        self._fields: dict[str, dict[str, Any]] = {}
        self._attributes: set[str] = {
            field.attribute.removeprefix(f"{self.name}.")
            for field in self._extended_fields.values()
            if field.attribute is not None
        }
        self._field_names: dict[tuple[str, str], str | None] = {}
        self._notes: list[str] = []
        if extended is not None:
            self._notes.append(f"These are additions: merge them into the catalog {self.name}.")
        self._imports: dict[str, None] = {}

    def render(self, exceptions: str) -> str:
        """Return the catalog as YAML."""
        events: dict[str, Any] = {}
        spans: dict[str, dict[str, Any]] = {}
        for (name, stage), event in self._events.items():
            if stage is not None:
                span = spans.setdefault(name, {"brief": TODO})
                span |= self._describe_stage(name, stage, event)
            elif not self._belongs_to_span(name):
                events[name] = {"brief": TODO, **self._list_field_uses(event)}
        fields: dict[str, Any] = {}
        if sources := list(self._imports):
            fields["from"] = sources if len(sources) > 1 else sources[0]
        sections = {
            "fields": fields | self._fields,
            "events": events,
            "spans": spans,
            "metrics": self._describe_metrics(spans),
        }
        text = to_yaml(
            {
                "catalog": self.name,
                "version": VERSION,
                "brief": TODO,
                "exceptions": exceptions,
                **{section: entries for section, entries in sections.items() if entries},
            },
            "Drafted from the events that the application emitted. Replace each TODO, then run:",
            f"heliograph catalog check {self.name}.yaml",
            *self._notes,
        )
        return text.replace("\nexceptions: frames\n", f"\n{_FRAMES_COMMENT}exceptions: frames\n", 1)

    def _describe_stage(self, span: str, stage: str, event: _ObservedEvent) -> dict[str, Any]:
        """Return the keys that the start or the end of a span adds to its declaration."""
        declaration: dict[str, Any] = {}
        if stage == "start":
            # Start metadata is shared by all three events, except for keys such as `kind` and
            # `reason`, which the exception event reserves.
            event.measurements.clear()  # spans only emit measurements when they end
            declaration |= self._list_field_uses(event, excluded=STANDARD_METADATA)
            shared_keys = event.metadata.keys() - STANDARD_METADATA.keys()
        else:
            start = self._events.get(_EventKey(span, "start"), _ObservedEvent())
            shared_keys = set(start.metadata)
        if stage_uses := self._list_field_uses(event, excluded=shared_keys):
            declaration[stage] = stage_uses
        return declaration

    def _describe_metrics(self, spans: Iterable[str]) -> dict[str, Any]:
        """Return a duration histogram for each span."""
        metrics = {}
        # Names that only differ in their delimiters would collide in Prometheus.
        span_by_flat_name = {
            duration_metric(self.name, span).replace(".", "_"): span for span in spans
        }
        for span in span_by_flat_name.values():
            event: str | list[str] = span
            if _EventKey(span) in self._events:  # the bare name would select that point event
                event = [f"{span}.{ending}" for ending in SPAN_ENDINGS]
            metrics[duration_metric(self.name, span)] = {
                "brief": f"Duration of {span}",
                "instrument": "histogram",
                "event": event,
                "measurement": "duration",
                "unit": "s",
                "tags": ["error.type"],
            }
        return metrics

    def _belongs_to_span(self, event: str) -> bool:
        span, _, suffix = event.rpartition(".")
        if suffix not in SPAN_EVENTS:
            return False
        return _EventKey(span, "start") in self._events or _EventKey(span, "stop") in self._events

    def _list_field_uses(
        self, event: _ObservedEvent, excluded: Container[str] = ()
    ) -> dict[str, list[str]]:
        """List an event's fields, marking optional ones with `?`, without `excluded` metadata."""
        metadata = {key: values for key, values in event.metadata.items() if key not in excluded}
        uses: dict[str, list[str]] = {}
        for part, observed in (("measurements", event.measurements), ("metadata", metadata)):
            for key, values in observed.items():
                if (part, key) not in self._field_names:
                    self._field_names[part, key] = self._declare_field(part, key)
                if (name := self._field_names[part, key]) is not None:
                    is_optional = values.count < event.count
                    uses.setdefault(part, []).append(f"{name}?" if is_optional else name)
        return uses

    def _declare_field(self, part: str, key: str) -> str | None:
        """Declare or import the field for a key and return its name, or None if it is omitted."""
        is_measurement = part == "measurements"
        observations = []
        for event in self._events.values():
            observed = event.measurements if is_measurement else event.metadata
            if key in observed:
                observations.append(observed[key])
        field_type = _common_type(set().union(*(values.types for values in observations)))
        standard = (STANDARD_MEASUREMENTS if is_measurement else STANDARD_METADATA).get(key)
        is_standard = standard is not None and standard.type == field_type and not standard.values
        # A standard field has no attribute, so a plain event's `duration` needs its own field.
        if is_standard and key not in {"duration", "monotonic_time"}:
            return key
        sensitive = (
            key in self._sensitive_keys
            or (holds_secret(key) and not all(values.is_statistic(key) for values in observations))
            or any(values.has_secret for values in observations)
            or field_type in self._sensitive_types
        )
        scalar_types = set[str]().union(*(values.scalar_types for values in observations))
        wanted = _WantedField(key, _matching_types(part, field_type, scalar_types), sensitive)
        wider = wanted._replace(types=_wider_types(part, field_type))
        if (
            name := self._import_field(wanted)
            or self._copy_field(wanted)
            or self._copy_field(wider)
        ):
            return name
        if not NAME.fullmatch(key):
            self._note_omission(part, key, "keys may only contain a-z, 0-9 and _")
            return None
        if is_measurement and field_type not in {"int", "float"}:
            self._note_omission(part, key, "emit it as metadata")
            return None
        name = self._choose_field_name(key)
        attribute = unique_name(clean(key), self._attributes)
        self._attributes.add(attribute)
        field: dict[str, Any] = {"type": field_type, "brief": TODO}
        if name != key:
            field["key"] = key
        if is_standard:
            field["unit"] = "ns"
        if attribute != key:
            field["attribute"] = f"{self.name}.{attribute}"
        # The contents of an object or a collection have not been reviewed.
        may_be_object = field_type not in _EXPORTED_TYPES and (
            not scalar_types or "any" in scalar_types
        )
        if sensitive:
            field["sensitivity"] = "sensitive"
        elif may_be_object or key in self._keys_without_attribute:
            field["attribute"] = "none"
            self._notes.append(f"Not exported: {name}; remove its 'attribute: none' to export it.")
        elif field_type in {"string", "int", "float"} and not is_measurement:
            field |= _infer_properties(key, field_type, observations)
        self._fields[name] = field
        return name

    def _note_omission(self, part: str, key: str, fix: str) -> None:
        self._notes.append(f"Omitted from the {part}: {shorten(key)!r}; {fix}.")

    def _choose_field_name(self, key: str) -> str:
        used_names = {*self._fields, *self._extended_fields}
        for document in self._shared.values():
            used_names.update(document.fields)
        name = f"{self.name}_{key}" if key in _RESERVED_FIELD_NAMES else key
        return unique_name(name, used_names)

    def _import_field(self, wanted: _WantedField) -> str | None:
        """Import a matching field from a shared catalog and return its name, if there is one."""
        for source, document in self._shared.items():
            others = [self._shared[other] for other in self._imports if other != source]
            if any(document.fields.keys() & other.fields.keys() for other in others):
                continue  # importing both catalogs would make a field ambiguous
            for name, field in document.fields.items():
                if wanted.matches(field):
                    self._imports[source] = None
                    return name
        return None

    def _copy_field(self, wanted: _WantedField) -> str | None:
        """Copy a matching field of the extended catalog and return its name, if there is one."""
        for name, field in self._extended_fields.items():
            if wanted.matches(field):
                properties = {
                    "type": field.type,
                    "brief": field.brief,
                    "key": field.key if field.key != name else None,
                    "unit": field.unit,
                    "attribute": "none" if field.declines_attribute else field.attribute,
                    "cardinality": "high" if field.high_cardinality else None,
                    "sensitivity": "sensitive" if field.sensitive else None,
                    "context": field.context,
                    "values": list(field.values),
                }
                self._fields[name] = {key: value for key, value in properties.items() if value}
                return name
        return None


def _find_extended_catalog(namespace: str, existing: Iterable[Document]) -> Document | None:
    """Return the catalog that is named after a namespace and already declares events."""
    names = {namespace, catalog_name(namespace, used_names=())}
    for document in existing:
        if document.name in names and document.events:
            return document
    return None


def _matching_types(part: str, field_type: str, scalar_types: set[str]) -> Container[str]:
    """Return the types that an existing field may have in order to be reused for a key."""
    if not scalar_types:  # the value was always None
        return {"int", "float", "number"} if part == "measurements" else TYPES
    if field_type == "any" and len(scalar_types) == 1 and part == "metadata":
        return scalar_types  # for example, a UUID is exported as a string
    return {field_type}


def _wider_types(part: str, field_type: str) -> set[str]:
    """Return the types that accept every value of `field_type`."""
    types = {"float", "number"} if field_type in {"int", "float"} else set()
    return types if part == "measurements" else {*types, "any"}


def _infer_properties(
    key: str, field_type: str, observations: list[_ObservedValues]
) -> dict[str, Any]:
    """Infer a metadata field's `cardinality` or `examples` from the observed values."""
    is_mostly_unique = any(
        len(values.distinct) >= min(_MAX_ITEMS, max(5, values.count // 2 + 1))
        for values in observations
    )
    if is_mostly_unique or key.rsplit("_", maxsplit=1)[-1] == "id":
        return {"cardinality": "high"}
    is_repetitive = all(len(values.distinct) <= values.count // 3 for values in observations)
    if field_type != "string" or not is_repetitive or _PERSONAL.search(key):
        return {}
    distinct = dict.fromkeys(value for values in observations for value in values.distinct)
    examples = list(map(str.__str__, distinct))  # YAML can't represent a StrEnum member
    return {"examples": examples[:3]} if all(map(_WORD.fullmatch, examples)) else {}


def _infer_type(value: Any) -> str:
    """Infer a value's field type. An empty array could have any type, so it yields ""."""
    scalars = (kind for kind in TYPES if kind != "any" and not kind.endswith("[]"))
    kind = next((kind for kind in scalars if matches_type(kind, value)), "any")
    if kind != "any" or not isinstance(value, list | tuple):
        return kind
    inner = _common_type({_infer_type(item) for item in value[:_MAX_ITEMS]})
    return "" if not value else f"{inner}[]" if inner in SCALAR_TYPES else "any"


def _common_type(kinds: set[str]) -> str:
    kinds = kinds - {""}
    if kinds in ({"int", "float"}, {"int[]", "float[]"}):
        return min(kinds)
    return kinds.pop() if len(kinds) == 1 else "any"
