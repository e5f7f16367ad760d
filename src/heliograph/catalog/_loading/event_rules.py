# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of events, spans and their aliases (the old names of renamed entries)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from heliograph._util.files.problems import FileProblem, FileProblems, Where, shorten
from heliograph._util.files.scalar_shapes import ValidatedMapping, ValidatedValue
from heliograph.catalog._loading.entry_rules import (
    LoaderState,
    merge_uses,
    renamed_to,
    resolve_uses,
)
from heliograph.catalog._loading.erlang_rules import parse_erlang_span
from heliograph.catalog._loading.schedule_rules import parse_schedules
from heliograph.catalog._model import (
    STANDARD_MEASUREMENTS,
    STANDARD_METADATA,
    Deprecation,
    EventSpec,
    FieldSpec,
    SpanSpec,
    UnsafeDeclaration,
    Use,
)
from heliograph.catalog._standard_names import SPAN_EVENTS

_IMPLIED_MEASUREMENTS: Final = frozendict(
    {
        "start": ("system_time", "monotonic_time"),
        "stop": ("duration", "monotonic_time"),
        "exception": ("duration", "monotonic_time"),
    }
)
_REDACTED_TYPES: Final = frozendict(
    {"text": (), "frames": ("exception",), "class": ("exception", "stacktrace")}
)
_IMPLIED_METADATA: Final = frozendict(
    {
        "start": ("telemetry_span_context",),
        "stop": ("telemetry_span_context",),
        "exception": ("kind", "reason", "stacktrace", "telemetry_span_context"),
    }
)


def _mark_exceptions_sensitive(uses: tuple[Use, ...], detail: str) -> tuple[Use, ...]:
    """Mark the fields that this `exceptions` setting redacts as sensitive."""
    return tuple(
        replace(use, field=replace(use.field, sensitive=True))
        if use.field.type in _REDACTED_TYPES[detail]
        else use
        for use in uses
    )


def _relax_stop_fields(stop: EventSpec, start: EventSpec) -> EventSpec:
    """Make the stop event's own fields optional, since an expected exception may preempt them."""
    always_present = {"duration", *(use.key for use in (*start.measurements, *start.metadata))}
    measurements, metadata = (
        tuple([use if use.key in always_present else replace(use, required=False) for use in uses])
        for uses in (stop.measurements, stop.metadata)
    )
    return replace(stop, measurements=measurements, metadata=metadata)


class EventReader:
    """Validates the `events` and `spans` sections and builds their specs."""

    def __init__(self, state: LoaderState) -> None:
        self.state: LoaderState = state
        self.problems: FileProblems = state.problems
        self.context: tuple[FieldSpec, ...] = state.context
        self.event_members: Mapping[str, ValidatedValue] = state.top.entry("events").members
        self.span_members: Mapping[str, ValidatedValue] = state.top.entry("spans").members
        # Register all names first, in file order, because an alias may refer to a later entry.
        self.spans: dict[str, SpanSpec | None] = dict.fromkeys(self.span_members)
        self.events: dict[str, EventSpec | None] = dict.fromkeys(self._collect_names())

    def read(self) -> tuple[dict[str, EventSpec | None], dict[str, SpanSpec | None]]:
        """Return the events and the spans by full name. An invalid entry maps to None."""
        for name, validated in self.span_members.items():
            if validated.value is not None and renamed_to(validated) is None:
                self._register_span(self._parse_span(name, validated.value, validated.where))
        for name, validated in self.event_members.items():
            if validated.value is not None and renamed_to(validated) is None:
                self.events[name] = self._event(name, validated.value, validated.where)
        current_events = {name: event for name, event in self.events.items() if event is not None}
        self._read_span_aliases()
        self._read_event_aliases()
        for name, span in self.spans.items():
            entry = self.span_members[name].value
            if span is not None and "erlang" in entry:
                erlang = parse_erlang_span(
                    self.problems, entry.entry("erlang"), span, current_events
                )
                self.spans[name] = replace(span, erlang=erlang)
        return self.events, self.spans

    def _collect_names(self) -> dict[str, Where]:
        locations: dict[str, Where] = {}
        for section in self.state.top.members:
            if section == "events":
                for name, validated in self.event_members.items():
                    self._register_name(locations, name, validated.where)
            elif section == "spans":
                for name, validated in self.span_members.items():
                    for stage in SPAN_EVENTS:
                        self._register_name(locations, f"{name}.{stage}", validated.where)
        return locations

    def _register_name(self, locations: dict[str, Where], name: str, where: Where) -> None:
        first = locations.setdefault(name, where)
        if first is not where:
            message = f"duplicate event {shorten(name)!r} (first declared on line {first.line})"
            self.problems.add(
                message, where, "a span implicitly declares its start, stop and exception events"
            )

    def _register_span(self, span: SpanSpec) -> None:
        self.spans[span.name] = span
        self.events.update((event.name, event) for event in span.events)

    def _event(self, name: str, entry: ValidatedMapping, where: Where) -> EventSpec:
        self._check_brief(entry)
        state = self.state
        detail = state.exception_detail(entry)
        return EventSpec(
            name=name,
            brief=entry.get("brief", ""),
            catalog=state.catalog,
            measurements=merge_uses(state, resolve_uses(state, entry, "measurements")),
            metadata=_mark_exceptions_sensitive(
                merge_uses(state, resolve_uses(state, entry, "metadata")), detail
            ),
            severity=entry.get("severity", "info"),
            log=entry.get("log", True),
            class_only=detail != "text",
            keeps_frames=detail == "frames",
            context=self.context,
            stability=state.stability(entry),
            deprecated=state.deprecation(entry),
            note=entry.get("note"),
            where=where,
        )

    def _parse_span(self, name: str, entry: ValidatedMapping, where: Where) -> SpanSpec:
        self._check_brief(entry)
        state = self.state
        brief = entry.get("brief", "")
        deprecated = state.deprecation(entry)
        stability = state.stability(entry)
        detail = state.exception_detail(entry)
        common = resolve_uses(state, entry, "metadata")
        stages: dict[str, EventSpec] = {}
        for stage in SPAN_EVENTS:
            stage_entry = entry.entry(stage)
            # Later events inherit the start event's metadata, and the exception event also
            # inherits the stop event's fields.
            stop = stages.get("stop")
            earlier = stop or stages.get("start")
            stages[stage] = EventSpec(
                name=f"{name}.{stage}",
                brief=f"{brief}: {stage}",
                catalog=state.catalog,
                kind=stage,
                span=name,
                measurements=self._inherit(
                    merge_uses(
                        state,
                        resolve_uses(state, stage_entry, "measurements"),
                        [STANDARD_MEASUREMENTS[key] for key in _IMPLIED_MEASUREMENTS[stage]],
                    ),
                    stop.measurements if stop is not None else (),
                ),
                metadata=self._inherit(
                    _mark_exceptions_sensitive(
                        merge_uses(
                            state,
                            [*common, *resolve_uses(state, stage_entry, "metadata")],
                            [STANDARD_METADATA[key] for key in _IMPLIED_METADATA[stage]],
                        ),
                        detail,
                    ),
                    earlier.metadata if earlier is not None else (),
                ),
                severity="error" if stage == "exception" else "info",
                log=False,
                class_only=detail != "text",
                keeps_frames=detail == "frames",
                context=self.context,
                stability=stability,
                deprecated=deprecated,
                note=entry.get("note"),
                where=where,
            )
        expected = tuple([validated.value for validated in entry.items("expected")])
        if expected:
            stages["stop"] = _relax_stop_fields(stages["stop"], stages["start"])
        span = SpanSpec(
            name=name,
            brief=brief,
            catalog=state.catalog,
            start=stages["start"],
            stop=stages["stop"],
            exception=stages["exception"],
            kind=entry.get("kind", "internal"),
            span_name=entry.get("span_name"),
            expected=expected,
            stability=stability,
            deprecated=deprecated,
            note=entry.get("note"),
            where=where,
        )
        schedules = parse_schedules(state, entry.members.get("schedule"), span)
        return replace(span, schedules=schedules) if schedules else span

    def _inherit(self, uses: tuple[Use, ...], earlier: Iterable[Use]) -> tuple[Use, ...]:
        """Append the fields of the span's earlier events to `uses` as optional fields.

        Values are inherited by key, so a field that reuses a sensitive field's key is redacted.
        """
        by_key = {use.key: use for use in uses}
        for inherited in earlier:
            use = by_key.setdefault(inherited.key, replace(inherited, required=False))
            is_standard = use.field.name in STANDARD_METADATA  # the span always overwrites these
            if inherited.field.sensitive and not use.field.sensitive and not is_standard:
                by_key[use.key] = replace(use, field=replace(use.field, sensitive=True))
                message = (
                    f"field {use.field.name!r} is redacted, because it has the same key in a span "
                    f"as the sensitive field {inherited.field.name!r}"
                )
                problem = FileProblem(message, use.field.where, "give one of them another key")
                self.state.unsafe_declarations.append(UnsafeDeclaration(use.field.name, problem))
        return tuple(by_key.values())

    def _check_brief(self, entry: ValidatedMapping) -> None:
        # The schema makes `brief` optional for all deprecated entries, but only an alias, which
        # gets a generated one, may omit it.
        if "deprecated" in entry and "brief" not in entry:
            fix = "add brief: one-line description"
            self.problems.add("missing 'brief'", entry.where, fix)

    def _read_span_aliases(self) -> None:
        self.state.check_renamings(self.span_members, self.span_members, "span")
        for name, validated in self.span_members.items():
            target = renamed_to(validated)
            if target is None or not self._check_alias(validated, target, self.span_members):
                continue
            original = self.spans.get(target)
            if original is None:
                continue
            entry: ValidatedMapping = validated.value
            brief = entry.get("brief") or f"Old name of {target}"
            note = validated.value.entry("deprecated").get("note")
            stages = {
                stage: replace(
                    event,
                    name=f"{name}.{stage}",
                    brief=f"{brief}: {stage}",
                    span=name,
                    deprecated=Deprecation(event.name, note),
                    note=entry.get("note"),
                    where=validated.where,
                )
                for stage, event in zip(SPAN_EVENTS, original.events, strict=True)
            }
            alias = replace(
                original,
                name=name,
                brief=brief,
                start=stages["start"],
                stop=stages["stop"],
                exception=stages["exception"],
                schedules=(),
                deprecated=Deprecation(target, note),
                note=entry.get("note"),
                where=validated.where,
            )
            self._register_span(alias)

    def _read_event_aliases(self) -> None:
        self.state.check_renamings(self.event_members, self.events, "event")
        for name, validated in self.event_members.items():
            target = renamed_to(validated)
            if target is None or not self._check_alias(validated, target, self.event_members):
                continue
            original = self.events.get(target)
            if original is None:
                continue
            target = original.alias_of or target  # the event may belong to a renamed span
            entry: ValidatedMapping = validated.value
            self.events[name] = replace(
                original,
                name=name,
                brief=entry.get("brief") or f"Old name of {target}",
                deprecated=Deprecation(target, entry.entry("deprecated").get("note")),
                note=entry.get("note"),
                where=validated.where,
            )

    def _check_alias(
        self, validated: ValidatedValue, target: str, members: Mapping[str, ValidatedValue]
    ) -> bool:
        """Report disallowed keys of an alias. Return whether its target is a current name."""
        entry: ValidatedMapping = validated.value
        for key in entry.members:
            if key not in ("brief", "deprecated", "note", "stability"):
                message = f"{key!r} is not allowed on an alias"
                fix = f"remove it; an alias inherits everything from {shorten(target)}"
                self.problems.add(message, entry.where_of(key), fix)
        seen = {target}
        current = target
        while current in members and (next_name := renamed_to(members[current])) is not None:
            if next_name in seen:
                return False  # the cycle has already been reported
            seen.add(next_name)
            current = next_name
        if current != target:
            where = entry.entry("deprecated").where_of("renamed_to")
            fix = f"use renamed_to: {shorten(current)}"
            self.problems.add(f"{shorten(target)!r} has also been renamed", where, fix)
            return False
        return True
