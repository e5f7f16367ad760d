# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of a span's `erlang` key, which refers to other entries of its catalog."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from heliograph._util.files.problems import FileProblems, did_you_mean, shorten
from heliograph._util.files.scalar_shapes import ValidatedMapping
from heliograph.catalog._conformance import SCALAR_CHECKS
from heliograph.catalog._model import ErlangEnding, ErlangSpan, EventSpec, FieldSpec, SpanSpec


def parse_erlang_span(
    problems: FileProblems,
    entry: ValidatedMapping,
    span: SpanSpec,
    events: Mapping[str, EventSpec],
) -> ErlangSpan:
    """Validate a span's `erlang` key, given the catalog's events without their aliases."""
    other_events = {name: event for name, event in events.items() if event.span != span.name}
    other_spans = {event.span for event in other_events.values() if event.span is not None}
    endings = []
    for item in entry.items("ended_by"):
        ending: ValidatedMapping = item.value
        name = _find_name(problems, ending, "event", other_events, "event")
        if name is None:
            continue
        emits = ending.get("emits", "stop")
        when = _parse_values(problems, ending.entry("when"), events[name])
        values = _parse_values(problems, ending.entry("set"), getattr(span, emits))
        endings.append(ErlangEnding(name, emits, when, values))
    inner = _find_name(problems, entry, "inner", other_spans, "span")
    return ErlangSpan(tuple(endings), inner, entry.get("leaf", False))


def _find_name(
    problems: FileProblems, entry: ValidatedMapping, key: str, names: Collection[str], noun: str
) -> str | None:
    """Return the name under a key, or None if it is missing or not one of `names`."""
    name: str | None = entry.get(key)
    if name is None or name in names:
        return name
    fix = did_you_mean(name, sorted(names), f"use the current name of another {noun}")
    problems.add(f"this catalog has no other {noun} {shorten(name)!r}", entry.where_of(key), fix)
    return None


def _parse_values(
    problems: FileProblems, entry: ValidatedMapping, event: EventSpec
) -> tuple[tuple[FieldSpec, str | int | float | bool], ...]:
    """Validate a mapping from an event's metadata fields to constants."""
    fields = {use.field.name: use.field for use in event.metadata}
    values = []
    for name, validated in entry.members.items():
        field = fields.get(name)
        if field is None or field.type not in SCALAR_CHECKS:
            fix = "use a string, number or boolean field of its metadata"
            message = f"{event.name} has no scalar field {shorten(name)!r}"
            problems.add(message, validated.where, fix)
        elif SCALAR_CHECKS[field.type](validated.value):
            values.append((field, validated.value))
        else:
            fix = f"use a value of type {field.type}"
            problems.add(f"invalid value for {name!r}", validated.where, fix)
    return tuple(values)
