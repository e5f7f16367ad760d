# SPDX-License-Identifier: Apache-2.0
"""Compile catalog events into an extraction plan for the tap and routes for the events it sends.

A field key such as `conn__status` extracts `status` from the map or struct `conn`, so that the
rest of `conn` never leaves the node. A path also passes through `{:ok, map}`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from heliograph._core.spans import SPAN_CONTEXT
from heliograph.beam._event_names import atoms_of
from heliograph.beam._span_rules import SpanRules
from heliograph.beam._values import (
    ABSENT,
    NOTHING,
    Convert,
    converter,
    nanoseconds,
    not_nullable,
    operation,
    packed,
    samples,
)
from heliograph.catalog import Catalog
from heliograph.catalog._model import EventSpec, SpanSpec, Use
from heliograph.erlang import Atom, Term

__all__ = ["HEADERS", "Field", "Plan", "Route", "TapInstruction"]

HEADERS: Final = ("traceparent", "tracestate")
"""The W3C Trace Context headers that the tap extracts from a request."""

_DEPTH_CHANGES: Final = {"start": 1, "stop": -1, "exception": -1}

_UNITS_PER_SECOND: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}

_ABSENT: Final = frozenset({ABSENT})
_NO_VALUE: Final = _ABSENT | NOTHING

_CLOCK_KEYS: Final = frozenset({"system_time", "monotonic_time"})
"""Measurements that the tap reads from the node's clock if the emitter omits them."""

_SCALAR_TYPES: Final = frozenset({"string", "int", "float", "number", "bool", "bytes"})

type Extractor = "tuple[Atom, Atom, list[Any]]"
"""Tells the tap how to extract a value: the extraction kind, the key, and a path below the key."""


class Field(NamedTuple):
    """Describes how to convert one value that the tap sends."""

    key: str
    convert: Convert
    absent: frozenset[str]
    """The atoms that mean that the event doesn't have this field."""


class TapInstruction(NamedTuple):
    """Tells the tap what to extract from one event."""

    remote_name: list[Atom]
    route_index: int
    depth_change: int
    """1 for the start of a span, -1 for its end, and 0 for any other event."""
    measurements: list[Extractor]
    metadata: list[Extractor]

    def to_term(self) -> tuple[list[Atom], Term]:
        """Return the instruction in the format that the tap expects."""
        details = self.route_index, self.depth_change, self.measurements, self.metadata
        return self.remote_name, details


@dataclass(frozen=True, slots=True)
class Route:
    """Describes how to convert an event from the node into Python events.

    Attributes:
        names: The events to emit. Usually one, but a start and a stop event for a span that the
            node only reports on completion.
        kind: `point`, `start`, `stop`, `exception`, `undeclared`, or `whole` for a span that is
            only reported on completion.
        span: The name of the span that the event belongs to, if any.
        measurements: The measurements, in the order in which the tap sends them.
        metadata: The same for metadata. In a start event, the values of `HEADERS` come last.
        at_start: The metadata keys that the start event of a `whole` span includes.
    """

    names: tuple[str, ...]
    kind: str
    span: str | None
    measurements: tuple[Field, ...]
    metadata: tuple[Field, ...]
    at_start: frozenset[str] = frozenset()


class Plan:
    """The instructions for a node's tap, and the routes for converting the events that it sends.

    Args:
        catalog: The event declarations.
        selected: The names of the events to observe.
        names: Maps an event's name on the node to its name in the catalog, where they differ. If
            the catalog name is a span, the node only reports that span on completion.
        frequency: The node's native time units per second.
        values: Whether the node also sends result values and exception messages.
        undeclared: Events to observe although the catalog doesn't declare them. The node sends
            their numeric measurements, but only the keys of their metadata.
        dated: Whether stop and exception events also carry the node's system time.
        sampled: Whether undeclared events carry metadata samples instead of only the keys. Samples
            contain types, numbers and atoms, but no strings.
    """

    def __init__(
        self,
        catalog: Catalog,
        selected: Iterable[str],
        names: Mapping[str, str],
        *,
        frequency: int = 1_000_000_000,
        values: bool = False,
        undeclared: Iterable[str] = (),
        dated: bool = False,
        sampled: bool = False,
    ) -> None:
        self.routes: list[Route] = []
        self.instructions: list[TapInstruction] = []
        """The instruction for each route, in the same order."""
        self.native: Convert = nanoseconds(frequency)
        """Converts the node's native time units to nanoseconds."""
        self._fetch_values = values
        self._include_system_time = dated
        self.spans: Mapping[str, SpanSpec] = catalog.spans
        self.span_rules: SpanRules = SpanRules(catalog, names)
        chosen = set(selected)
        renamed = set(names.values())
        # The node calls a handler once for each time that it lists an event, so each name on the
        # node gets exactly one route. `names` overrides the catalog, which overrides `undeclared`.
        events: dict[str, EventSpec | SpanSpec] = {
            former_name: catalog.events[name]
            for former_name, name in catalog.aliases.items()
            if name in chosen and former_name not in names
        }
        events |= {
            name: event
            for name, event in catalog.events.items()
            if name in chosen and name not in renamed
        }
        for remote_name, name in names.items():
            if name in chosen:
                events[remote_name] = catalog.events[name]
            elif name in catalog.spans and f"{name}.stop" in chosen:
                events[remote_name] = catalog.spans[name]
        for remote_name, spec in events.items():
            if isinstance(spec, SpanSpec):
                self._add(remote_name, spec.stop, whole_span=spec)
            else:
                self._add(remote_name, spec)
        for remote_name in dict.fromkeys(undeclared):
            if remote_name not in events:
                self._add_undeclared(remote_name, "samples" if sampled else "keys")

    def _add(self, remote_name: str, event: EventSpec, whole_span: SpanSpec | None = None) -> None:
        measurements: list[Field] = []
        measurement_extractors: list[Extractor] = []
        for use in event.measurements:
            if use.field.sensitive:
                continue
            remote_key = _remote_key(use)
            if whole_span is not None and remote_key == "duration":
                remote_key = "total_time"  # as Ecto names it
            measurement_kind = (
                use.key if use.key in _CLOCK_KEYS else use.field.erlang.type or "text"
            )
            measurements.append(
                Field(use.key, self._measurement_converter(use), _absent_atoms(use))
            )
            measurement_extractors.append(_build_extractor(measurement_kind, remote_key))
        needs_time = whole_span or self._include_system_time or event.kind in {"point", "start"}
        if needs_time and not any(use.key == "system_time" for use in event.measurements):
            measurements.append(Field("system_time", self.native, _ABSENT))
            measurement_extractors.append(_build_extractor("system_time", "system_time"))

        metadata: list[Field] = []
        metadata_extractors: list[Extractor] = []
        for use in event.metadata:
            kind = self._extraction_kind(use, event)
            if kind is not None:
                metadata.append(
                    Field(use.key, self._metadata_converter(use, kind), _absent_atoms(use))
                )
                metadata_extractors.append(_build_extractor(kind, _remote_key(use)))
            elif use.required and use.field.type == "map":
                # The contents stay on the node, but handlers may rely on a required key.
                metadata.append(Field(use.key, lambda _: {}, frozenset()))
                metadata_extractors.append(_build_extractor("text"))

        route = Route((event.name,), event.kind, event.span, tuple(measurements), tuple(metadata))
        if whole_span is not None:
            route = replace(
                route,
                names=(whole_span.start.name, whole_span.stop.name),
                kind="whole",
                at_start=frozenset(use.key for use in whole_span.start.metadata),
            )
        if route.kind == "start":
            header_names = [name.encode() for name in HEADERS]
            metadata_extractors.append((Atom("headers"), ABSENT, header_names))
        self._add_route(remote_name, route, measurement_extractors, metadata_extractors)

    def _measurement_converter(self, use: Use) -> Convert:
        field = use.field
        if field.erlang.unit is not None:
            return nanoseconds(_UNITS_PER_SECOND[field.erlang.unit])
        return self.native if field.unit == "ns" else converter(field.type)

    def _metadata_converter(self, use: Use, kind: str) -> Convert:
        field = use.field
        if use.key == SPAN_CONTEXT:
            convert: Convert = operation
        elif field.erlang.unit is not None:
            convert = self._measurement_converter(use)
        else:
            convert = converter(field.type)
        if not field.erlang.nullable:
            convert = not_nullable(convert)
        return packed(convert) if kind == "raw" else convert

    def _add_route(
        self,
        remote_name: str,
        route: Route,
        measurements: list[Extractor],
        metadata: list[Extractor],
    ) -> None:
        depth_change = _DEPTH_CHANGES.get(route.kind, 0)
        self.instructions.append(
            TapInstruction(
                atoms_of(remote_name), len(self.routes), depth_change, measurements, metadata
            )
        )
        self.routes.append(route)

    def _add_undeclared(self, name: str, metadata_kind: str) -> None:
        """Add an event with its numeric measurements, and its metadata's `keys` or `samples`."""
        measurements = (
            Field("numbers", packed(converter("map")), _ABSENT),
            Field("system_time", self.native, _ABSENT),
        )
        convert_metadata = samples if metadata_kind == "samples" else converter("any")
        metadata = (Field(metadata_kind, packed(convert_metadata), _ABSENT),)
        self._add_route(
            name,
            Route((name,), "undeclared", None, measurements, metadata),
            [_build_extractor("numbers"), _build_extractor("system_time", "system_time")],
            [_build_extractor(metadata_kind)],
        )

    def _extraction_kind(self, use: Use, event: EventSpec) -> str | None:
        """Return how the tap extracts a field, or None if the field must not leave the node."""
        field = use.field
        if use.key == SPAN_CONTEXT:
            return "raw"
        redacted = field.sensitive or event.class_only
        if field.type == "exception":  # the message may contain user input
            return "reason" if self._fetch_values and not redacted else "class"
        if field.type == "result":
            if self._fetch_values:
                return "raw"
            return "redacted_result" if redacted else "result"
        if field.sensitive:
            return None
        if field.type == "stacktrace":
            return "frames"
        return field.erlang.type or ("text" if field.type in _SCALAR_TYPES else "raw")


def _remote_key(use: Use) -> str:
    """Return a field's key on the node."""
    return use.field.erlang.key or use.key


def _absent_atoms(use: Use) -> frozenset[str]:
    """Return the atoms that mean "absent". Elixir uses `nil` for optional values."""
    return _NO_VALUE if use.field.erlang.nullable and not use.required else _ABSENT


def _build_extractor(kind: str, key: str = "") -> Extractor:
    first, *path = [Atom(part) for part in key.split("__")]
    return Atom(kind), first, path
