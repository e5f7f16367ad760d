# SPDX-License-Identifier: Apache-2.0
"""Compile the `ended_by` and `inner` keys of spans into rules with which the tap balances them.

The tap applies the rules before it forwards or counts an event, so spans, handlers and metrics all
get the same end event. The tap's `apply_rule` describes each rule.
"""

from __future__ import annotations

from collections.abc import Mapping

from heliograph.beam._event_names import atoms_of
from heliograph.beam._values import ABSENT, matching_terms
from heliograph.catalog import Catalog
from heliograph.catalog._mapping.outcome import error_fields, status_fields
from heliograph.catalog._model import ErlangEnding, EventSpec, FieldSpec, SpanSpec
from heliograph.erlang import Atom, Term

__all__ = ["SpanRules"]


class SpanRules:
    """The balancing rules of a catalog's spans.

    Args:
        catalog: The event declarations.
        names: Maps an event's name on the node to its name in the catalog, where they differ.
    """

    def __init__(self, catalog: Catalog, names: Mapping[str, str]) -> None:
        self._catalog = catalog
        self._names = names

    def add_to(self, instructions: list[tuple[list[Atom], Term]], *, may_hold: bool) -> list[Term]:
        """Add the rules to a handler's instructions, and the events that only the rules need.

        Args:
            instructions: Each event's name on the node, and what the handler does with it.
            may_hold: Whether a failed span's stop event may wait for the cause of the failure.
                Metrics don't wait, because they would miss the event if its process is killed.
        """
        by_event = {tuple(event): instruction for event, instruction in instructions}
        rules = {
            tuple(event): event_rules
            for name, event_rules in self._compile(may_hold).items()
            for event in self._remote_names(name)
        }
        if not by_event.keys().isdisjoint(rules):
            for event, event_rules in rules.items():
                by_event[event] = Atom("balanced"), event_rules, by_event.get(event, ABSENT)
        return [(list(event), instruction) for event, instruction in by_event.items()]

    def _remote_names(self, event: str) -> list[list[Atom]]:
        renamed = [remote_name for remote_name, name in self._names.items() if name == event]
        aliases = [alias for alias, name in self._catalog.aliases.items() if name == event]
        return [atoms_of(name) for name in (*(renamed or [event]), *aliases)]

    def _compile(self, may_hold: bool) -> dict[str, list[Term]]:
        """Return each event's rules. The first one decides what becomes of the event itself."""
        all_spans = self._catalog.spans
        inner_names = {span.erlang.inner for span in all_spans.values()}
        spans = [
            span
            for span in all_spans.values()
            if span.erlang.ended_by or span.erlang.inner or span.name in inner_names
        ]
        spans.sort(key=lambda span: span.name not in inner_names)  # inner spans end first
        rules: dict[str, list[Term]] = {}
        for span in spans:
            span_id = span.name.encode()
            rules[span.start.name] = [(Atom("open"), span_id)]
            rules[span.stop.name] = [(Atom("close"), span_id, _failure_rule(span, may_hold))]
            rules[span.exception.name] = [(Atom("close"), span_id, ABSENT)]
        for span in spans:
            span_id = span.name.encode()
            if (inner := all_spans.get(span.erlang.inner or "")) is not None:
                copies = _shared_paths(inner.start, span.stop, span)
                rules[inner.start.name].append((Atom("inherit"), span_id, copies))
                rules[inner.stop.name].append((Atom("release"), span_id))
                rules[inner.exception.name] += [
                    (Atom("blame"), span_id),
                    (Atom("release"), span_id),
                ]
            for ending in span.erlang.ended_by:
                event_rules = rules.setdefault(ending.event, [Atom("pass")])
                # The cause comes first, because ending the inner span releases a held stop event.
                event_rules.insert(1, (Atom("blame"), span_id))
                event_rules.append(self._end_rule(span, ending))
        return rules

    def _end_rule(self, span: SpanSpec, ending: ErlangEnding) -> Term:
        end_event = span.stop if ending.emits == "stop" else span.exception
        conditions = [(_path(field), matching_terms([value])) for field, value in ending.when]
        copies = _shared_paths(self._catalog.events[ending.event], end_event, span)
        constants = [
            (_path(field), value.encode() if isinstance(value, str) else value)
            for field, value in ending.set
        ]
        remote_name = self._remote_names(end_event.name)[0]
        return Atom("finish"), span.name.encode(), conditions, remote_name, copies, constants


def _failure_rule(span: SpanSpec, may_hold: bool) -> Term:
    """Return how the tap adds the cause to a stop event whose HTTP status is an error."""
    paths = {use.key: _path(use.field) for use in span.stop.metadata}
    match status_fields(span.stop, span.kind), error_fields(span.stop):
        case [(status_key, min_status), *_], [(result_key, _), *_]:
            inner = span.erlang.inner
            awaited = inner.encode() if inner is not None and may_hold else ABSENT
            return paths[status_key], min_status, paths[result_key], awaited, [*paths.values()]
        case _:
            return ABSENT


def _shared_paths(source: EventSpec, end_event: EventSpec, span: SpanSpec) -> list[Term]:
    """Pair the paths of fields that have the same attribute, unless the span starts with them."""
    at_start = {use.key for use in span.start.metadata}
    sources = {use.field.attribute: use.field for use in source.metadata if not use.field.sensitive}
    return [
        (_path(sources[use.field.attribute]), _path(use.field))
        for use in end_event.metadata
        if use.field.attribute and use.field.attribute in sources and use.key not in at_start
    ]


def _path(field: FieldSpec) -> list[Atom]:
    return [Atom(part) for part in (field.erlang.key or field.key).split("__")]
