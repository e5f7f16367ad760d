# SPDX-License-Identifier: Apache-2.0
"""The `Catalog` class, which selects events, attaches handlers and validates emitted events."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import islice
from types import MappingProxyType
from typing import Any, Final, Self

import heliograph
from heliograph._argument_checks import (
    EventHandle,
    NameOrHandle,
    check_decorator_arguments,
    resolve_event,
    resolve_events,
)
from heliograph._core.declared_catalogs import declares
from heliograph._core.protocols import Handler, OnFailure
from heliograph._util.files.problems import FileProblem, FileProblems
from heliograph._util.public_classes import set_module
from heliograph.catalog._deferred_documents import is_contested, load_deferred
from heliograph.catalog._discovery.standalone_catalogs import find_embedded
from heliograph.catalog._mapping.exported import sensitive_keys
from heliograph.catalog._mapping.shared_attributes import propagate_sensitivity
from heliograph.catalog._model import Document, EventSpec, MetricSpec, SpanSpec
from heliograph.catalog._patterns import compile_pattern, is_glob, suggest
from heliograph.catalog._policy import register
from heliograph.catalog._stale_references import (
    warn_about_unresolved_references,
    warn_about_unsafe_declarations,
)
from heliograph.catalog.errors import CatalogError, PatternError, Violation
lazy from heliograph.catalog._conformance import Conformance, Mode, enforce
lazy from heliograph.catalog._redaction.redacted_repr import build_repr_redactor
lazy from heliograph.stream import Stream


class AttachedEvents(tuple[str, ...]):  # noqa: SLOT001 - a tuple's subclass can't have named slots
    """The event names that `Catalog.attach` returns. A `with` block detaches the handler."""

    _attachment: heliograph.HandlerAttachment

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self._attachment.close()

    def __reduce__(self) -> tuple[object, ...]:
        return tuple, (tuple(self),)  # a handler may not be picklable


@set_module("heliograph.catalog")
class Catalog:
    """The merged events, spans and metrics of one or more catalog files, in declaration order.

    Attributes:
        documents: The catalog files. An attribute that is sensitive in one is sensitive in all.
        events: All events by full name, including span events and aliases.
        spans: All spans by name, including aliases.
        metrics: All metrics by name. If several documents declare a metric, this has the first.
        aliases: Maps the old name of each renamed event to its current name.

    Raises:
        CatalogError: Two documents declare the same catalog, event or span.
    """

    documents: tuple[Document, ...]
    events: Mapping[str, EventSpec]
    spans: Mapping[str, SpanSpec]
    metrics: Mapping[str, MetricSpec]
    aliases: Mapping[str, str]

    def __init__(self, documents: Iterable[Document]) -> None:
        declared = tuple(documents)
        if problems := find_conflicts(declared):
            raise CatalogError(problems)
        warn_about_unresolved_references(declared)
        warn_about_unsafe_declarations(declared)
        self.documents = propagate_sensitivity(declared)
        self.events = MappingProxyType(
            {name: event for document in self.documents for name, event in document.events.items()}
        )
        self.spans = MappingProxyType(
            {name: span for document in self.documents for name, span in document.spans.items()}
        )
        self.metrics = MappingProxyType(
            _first_by_name(
                metric for document in self.documents for metric in document.metrics.values()
            )
        )
        self.aliases = MappingProxyType(
            {
                name: event.alias_of
                for name, event in self.events.items()
                if event.alias_of is not None
            }
        )
        self._names: Final = tuple(name for name in self.events if name not in self.aliases)

    def __repr__(self) -> str:
        names = ", ".join(document.name for document in self.documents)
        return f"<catalog of {names or 'nothing'}: {len(self._names)} events>"

    def select(self, *patterns: NameOrHandle) -> tuple[str, ...]:
        """Return the unique names of the events that match any pattern, in catalog order.

        `*` matches a segment or part of one, and `**` matches any number of segments. The old name
        of a renamed event resolves to its current name. An event's handle matches that event, and
        a span's handle its three events.

        Raises:
            PatternError: A pattern matches no event. The error includes suggestions.
            TypeError: A pattern is neither a string nor a handle.
            ValueError: No pattern was given.
        """
        if not patterns:
            raise ValueError("at least one pattern is required; use '**' to match every event")
        selected: set[str] = set()
        for pattern in resolve_events(patterns):
            if not isinstance(pattern, str):
                raise TypeError(f"pattern {pattern!r} is not a string")
            if is_glob(pattern):
                matches = compile_pattern(pattern).fullmatch
                matched = {name for name in self.events if matches(f"{name}.")}
            else:
                matched = {pattern} & self.events.keys()
            if not matched:
                raise PatternError(pattern, self._suggest(pattern))
            selected.update(self.aliases.get(name, name) for name in matched)
        return tuple(name for name in self._names if name in selected)

    def _suggest(self, pattern: str) -> str:
        namespace = pattern.partition(".")[0]
        is_loaded = any(name.partition(".")[0] == namespace for name in self.events)
        if not is_loaded and find_embedded(namespace) is not None:
            return f"the catalog of that library is not loaded; use load({namespace!r})"
        return suggest(pattern, self._names)

    def with_old_names(self, names: Sequence[NameOrHandle]) -> tuple[str, ...]:
        """Return `names` followed by their aliases, under which code may still emit them."""
        current = resolve_events(names)
        return (*current, *(old for old, new in self.aliases.items() if new in current))

    def attach(
        self,
        handler_id: Hashable,
        patterns: NameOrHandle | Iterable[NameOrHandle],
        handler: Handler,
        config: Any = None,
        *,
        on_failure: OnFailure = "keep",
        replace: bool = False,
        telemetry: heliograph.Telemetry | None = None,
    ) -> AttachedEvents:
        """Attach a handler to every event that matches the patterns, and return the event names.

        The handler is also called for events emitted under an alias, and receives the alias as the
        event name. The returned tuple is also a context manager that detaches the handler on exit.

        Args:
            handler_id: Any hashable value that is unique within the dispatcher.
            patterns: One or more patterns or handles, as for `select`. There is no `{a,b}` syntax.
            handler: Called as `handler(event, measurements, metadata, config)`.
            config: Passed to the handler unchanged.
            on_failure: See `heliograph.attach`.
            replace: See `heliograph.attach`.
            telemetry: The dispatcher, or None for the default one.

        Raises:
            PatternError: A pattern matches no event.
            HandlerExistsError: The ID is already in use.
            TypeError: The ID is not hashable, or the handler is not callable.
            ValueError: No pattern was given, or `on_failure` is invalid.
        """
        names = self.select(*resolve_events(patterns))
        dispatcher = _resolve_dispatcher(telemetry)
        emitted = self.with_old_names(names)
        self.govern(dispatcher)  # first, because another thread may be emitting these events
        attachment = dispatcher.attach_many(
            handler_id, emitted, handler, config, on_failure=on_failure, replace=replace
        )
        events = AttachedEvents(names)
        events._attachment = attachment
        return events

    def govern(self, telemetry: heliograph.Telemetry) -> None:
        """Register the catalog's exception redaction and expected exceptions with a dispatcher.

        This also makes the catalog known to the process, as `load` does. `attach`, `stream`,
        `enforce`, `attach_from_config` and the OpenTelemetry bridge call it automatically.
        """
        register(self.documents)
        telemetry.class_only.update(name for name, event in self.events.items() if event.class_only)
        telemetry.expected.update(
            {name: frozenset(span.expected) for name, span in self.spans.items() if span.expected}
        )

    def on[H: Handler](
        self,
        *patterns: NameOrHandle,
        id: Hashable = None,  # noqa: A002 - a short form of `attach`'s handler_id
        config: Any = None,
        on_failure: OnFailure = "keep",
        replace: bool = False,
        telemetry: heliograph.Telemetry | None = None,
    ) -> Callable[[H], H]:
        """Return a decorator that attaches a function to every event that matches the patterns.

        The handler ID and stacked decorators work as with `heliograph.on`. The other arguments and
        the exceptions are those of `attach`. Exceptions are raised when the decorator is applied.
        """
        check_decorator_arguments(patterns)

        def attach(handler: H) -> H:
            names = self.with_old_names(self.select(*patterns))
            dispatcher = _resolve_dispatcher(telemetry)
            self.govern(dispatcher)
            on = dispatcher.on(*names, id=id, config=config, on_failure=on_failure, replace=replace)
            return on(handler)

        return attach

    def stream(
        self,
        *patterns: NameOrHandle,
        capacity: int = 1024,
        name: str | None = None,
        telemetry: heliograph.Telemetry | None = None,
    ) -> Stream:
        """Return a stream of snapshots of the events that match the patterns.

        The arguments are those of `heliograph.stream.events`. Sensitive fields are redacted from a
        snapshot's `repr`.

        Raises:
            PatternError: A pattern matches no event.
            ValueError: No pattern was given, or `capacity` is less than 1.
        """
        names = self.with_old_names(self.select(*patterns))
        dispatcher = _resolve_dispatcher(telemetry)
        self.govern(dispatcher)
        return Stream(
            names,
            capacity,
            name,
            dispatcher,
            build_repr_redactor(self.events, sensitive_keys(self.documents)),
        )

    def check(
        self,
        event: str | EventHandle,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any] = heliograph.EMPTY,
    ) -> list[Violation]:
        """Validate an event against its declaration and return the violations, if any.

        This checks for missing and undeclared keys, wrong types and values that aren't allowed. An
        int is accepted as a float, but a bool is not accepted as an int. Only the first 100
        elements of an array are checked. An undeclared event or an alias is also a violation.
        """
        return self._conformance.check(resolve_event(event), measurements, metadata)

    def enforce(
        self,
        mode: Mode = "raise",
        *,
        rate: float = 0.01,
        telemetry: heliograph.Telemetry | None = None,
    ) -> heliograph.Observation:
        """Validate every emitted event until the returned observation is closed.

            with catalog.enforce():
                run_the_tests()

        An event is only validated if its first segment, such as `shop`, is used by an event of
        this catalog, or if its name has no dot. Events of other libraries, including heliograph
        itself, are therefore ignored.

        Args:
            mode: `"raise"` raises `ConformanceError` in the emitting code, which suits tests.
                `"report"` emits `heliograph.catalog.violation` and logs one warning per event
                name. `"sample"` is like `"report"`, but only validates a fraction of the events.
            rate: The sampling rate for `"sample"`. The first occurrence of each event is
                validated, and then one in `1 / rate` on average.
            telemetry: The dispatcher, or None for the default one.

        Raises:
            ValueError: `mode` is invalid, or `rate` is not in the range (0, 1].
        """
        dispatcher = _resolve_dispatcher(telemetry)
        self.govern(dispatcher)
        conformance = Conformance(self.events, quote_values=mode == "raise")
        return enforce(conformance, mode, rate, dispatcher, self._catalog_of)

    @cached_property
    def _conformance(self) -> Conformance:
        return Conformance(self.events)

    def _catalog_of(self, event: str) -> str | None:
        spec = self.events.get(event)
        return spec.catalog if spec is not None else None


def _first_by_name(metrics: Iterable[MetricSpec]) -> dict[str, MetricSpec]:
    by_name: dict[str, MetricSpec] = {}
    for metric in metrics:
        by_name.setdefault(metric.name, metric)
    return by_name


def _resolve_dispatcher(telemetry: heliograph.Telemetry | None) -> heliograph.Telemetry:
    return heliograph.default() if telemetry is None else telemetry


def is_copy(document: Document, others: Iterable[Document]) -> bool:
    """Return whether another catalog is a version of `document`, rather than just its namesake."""
    return any(
        other.name == document.name
        and (not document.events or not other.events.keys().isdisjoint(document.events))
        for other in others
    )


def find_original(data: Mapping[str, Any], documents: Iterable[Document]) -> Document | None:
    """Return the version of a module's catalog among `documents`, without loading the former."""
    has_events = data["events"] or data["spans"]
    for document in documents:
        if document.name == data["catalog"] and (
            not has_events or any(declares(data, event) for event in document.events)
        ):
            return document
    return None


def find_conflicts(documents: Sequence[Document]) -> list[FileProblem]:
    """Return a problem for each name that two documents declare, up to `FileProblems.LIMIT`."""
    return list(islice(_iter_conflicts(documents), FileProblems.LIMIT))


def _iter_conflicts(documents: Sequence[Document]) -> Iterable[FileProblem]:
    named: dict[str, Document] = {}
    for document in documents:
        first = named.setdefault(document.name, document)
        if first is not document:
            message = (
                f"{document.file}: catalog {document.name!r} is already declared in {first.file}"
            )
            yield FileProblem(message, None, "load one of them, or rename one")
    documents = [  # skip the duplicate catalogs reported above
        load_deferred(document)
        if any(is_contested(document, other) for other in named.values())
        else document
        for document in named.values()
    ]
    # A span is reported once, not for each of its three events. Metrics don't conflict, because
    # each is exported in the instrumentation scope of its catalog.
    for noun, section in (("span", "spans"), ("event", "events")):
        claimed: dict[str, Any] = {}
        for document in documents:
            for name, entry in getattr(document, section).items():
                first_entry = claimed.setdefault(name, entry)
                of_one_span = noun == "event" and entry.span and entry.span == first_entry.span
                if first_entry is not entry and not of_one_span:
                    message = f"{noun} {name!r} is already declared at {first_entry.where}"
                    yield FileProblem(
                        message, entry.where, "remove it from one of the two catalogs"
                    )
