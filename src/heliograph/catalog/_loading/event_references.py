# SPDX-License-Identifier: Apache-2.0
"""Resolve the names of events and spans in a catalog's metrics, also in other catalogs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from heliograph._core.declared_catalogs import is_typed
from heliograph._util.files.problems import (
    FileProblem,
    Where,
    did_you_mean,
    listing,
    nearest,
    shorten,
)
from heliograph.catalog._discovery.registry import sources_of_namespace
from heliograph.catalog._model import Document, EventSpec, SpanSpec
from heliograph.catalog._standard_names import SPAN_ENDINGS, SPAN_EVENTS
from heliograph.catalog.errors import CatalogError
lazy from heliograph.catalog._discovery.registry import Source
lazy from heliograph.catalog._loading.entry_rules import LoaderState


def _namespace_of(name: str) -> str:
    return name.partition(".")[0]


class ForeignEvents:
    """The events of other catalogs, which are loaded on demand, one namespace at a time.

    If several catalogs declare the same name, the first one wins.

    Args:
        state: The state of the catalog that refers to the events.
        directory: That catalog's directory.
        load: Loads another catalog.
    """

    def __init__(
        self, state: LoaderState, directory: Path, load: Callable[[Source], Document]
    ) -> None:
        self.events: dict[str, EventSpec] = {}
        """The events of the catalogs that have been loaded so far."""
        self.spans: dict[str, SpanSpec] = {}
        """The spans of the same catalogs."""
        self._own_name: str = state.catalog
        self._directory: Path = directory
        self._load: Callable[[Source], Document] = load
        self._documents: dict[str, Document] = {}
        self._searched_namespaces: set[str] = set()
        for document in state.imports:
            self._add(document)

    def find(self, name: str) -> EventSpec | None:
        """Return the event called `name`, or None if no other catalog declares it."""
        self._search(_namespace_of(name))
        return self.events.get(name)

    def in_namespace(self, namespace: str) -> dict[str, EventSpec]:
        """Return the events whose first segment is `namespace`."""
        self._search(namespace)
        return {
            name: event for name, event in self.events.items() if _namespace_of(name) == namespace
        }

    def current_field_name(self, event: EventSpec, name: str) -> str:
        """Return the name that a field has now in the catalog of a foreign event."""
        fields = self._documents[event.catalog].fields
        # Shadowing an imported field can create a cycle, so limit the number of steps.
        for _ in fields:
            deprecation = fields[name].deprecated if name in fields else None
            if deprecation is not None and deprecation.renamed_to is not None:
                name = deprecation.renamed_to
        return name

    def _search(self, namespace: str) -> None:
        if namespace in self._searched_namespaces:
            return
        self._searched_namespaces.add(namespace)
        for source in sources_of_namespace(namespace, self._directory):
            if (
                isinstance(source, dict)
                and is_typed(source)
                and source["catalog"] in self._documents
            ):
                continue  # the module may still have events that its file has removed
            with suppress(CatalogError):  # reported when that catalog itself is loaded
                self._add(self._load(source))

    def _add(self, document: Document) -> None:
        if document.name == self._own_name:  # this catalog, or another version of it
            return
        self._documents.setdefault(document.name, document)
        self.events = {**document.events, **self.events}
        self.spans = {**document.spans, **self.spans}


class EventResolver:
    """Finds the events that a name in a metric refers to, and reports invalid names.

    The old name of another catalog's event or span resolves to the current one. An old name from
    the same catalog is an error, because its author can update the metric along with the rename.

    Args:
        state: The loader's state.
        own_events: The catalog's own events. An invalid event maps to None.
        foreign: The events of other catalogs.
    """

    def __init__(
        self, state: LoaderState, own_events: Mapping[str, EventSpec | None], foreign: ForeignEvents
    ) -> None:
        self._state: LoaderState = state
        self._own_events: Mapping[str, EventSpec | None] = own_events
        self._foreign: ForeignEvents = foreign
        self._own_namespaces: set[str] = {state.catalog, *map(_namespace_of, own_events)}

    def is_foreign(self, name: str) -> bool:
        """Return whether a name refers to another catalog, even if it doesn't resolve."""
        if name in self._own_events or f"{name}.stop" in self._own_events:
            return False
        namespace = _namespace_of(name)
        return namespace not in self._own_namespaces or bool(self._foreign.in_namespace(namespace))

    def resolve(self, name: str, where: Where) -> list[EventSpec]:
        """Return the event called `name`, or else the endings of the span called `name`."""
        if name in self._own_events or (self.is_foreign(name) and self._foreign.find(name)):
            return self._resolve_event(name, where)
        if self._is_span(name):
            return self.resolve_span(name, where, SPAN_ENDINGS)
        if not self._may_be_in_invalid_section(name):
            self._state.problems.add(f"unknown event {shorten(name)!r}", where, self._suggest(name))
        return []

    def resolve_span(
        self, name: str, where: Where, stages: Sequence[str] = SPAN_EVENTS
    ) -> list[EventSpec]:
        """Return the given events of a span, or nothing if it is unknown or invalid."""
        stop = self._find(f"{name}.stop")
        if stop is not None and stop.alias_of is not None:
            new_name = stop.alias_of.removesuffix(".stop")
            self._report_rename("span", name, new_name, where)
            name = new_name
        events = [self._find(f"{name}.{stage}") for stage in stages]
        return [event for event in events if event is not None]

    def current_field_name(self, event: EventSpec, name: str) -> str:
        """Return the new name of a field of another catalog's event, or else `name`."""
        if event.name in self._own_events:
            return name
        return self._foreign.current_field_name(event, name)

    def _is_span(self, name: str) -> bool:
        if name in self._state.top.entry("spans").members:
            return True
        stop = self._find(f"{name}.stop")
        return stop is not None and stop.span == name

    def _resolve_event(self, name: str, where: Where) -> list[EventSpec]:
        event = self._find(name)
        if event is not None and event.alias_of is not None:
            self._report_rename("event", name, event.alias_of, where)
            event = self._find(event.alias_of)
        return [event] if event is not None else []

    def _find(self, name: str) -> EventSpec | None:
        return self._own_events[name] if name in self._own_events else self._foreign.find(name)

    def _report_rename(self, noun: str, name: str, new_name: str, where: Where) -> None:
        problems = self._state.renamed if self.is_foreign(name) else self._state.problems
        message = f"{noun} {shorten(name)!r} has been renamed"
        problems.append(FileProblem(message, where, f"use {shorten(new_name)}"))

    def _may_be_in_invalid_section(self, name: str) -> bool:
        """Return whether the event may be declared in a section that already has errors."""
        top = self._state.top
        # An event ends up under `fields` if its section header is missing or misindented.
        misnamed = frozenset[str]().union(
            *(top.entry(section).invalid_keys for section in ("events", "spans", "fields"))
        )
        is_misnamed = name in misnamed or bool(nearest(name, misnamed))
        return is_misnamed or bool({"events", "spans"} & top.invalid_keys)

    def _suggest(self, name: str) -> str:
        events = {**self._foreign.in_namespace(_namespace_of(name)), **self._own_events}
        children = [other for other in events if other.rpartition(".")[0] == name]
        if children:
            return f"specify one of {listing(children)}"
        candidates = []
        for other, event in events.items():
            if event is not None and event.alias_of is not None:
                continue
            candidates.append(other)
            if event is not None and event.span is not None:
                candidates.append(event.span)
        fix = "declare it, install the library that does, or add its package to fields.from"
        return did_you_mean(name, candidates, fix)
