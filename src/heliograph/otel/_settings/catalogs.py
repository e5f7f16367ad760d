# SPDX-License-Identifier: Apache-2.0
"""Selects the catalogs that a bridge exports, and reports events that none of them declares."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Final, Literal

from heliograph import EMPTY, HandlerInfo, HandlerNotFoundError, Telemetry, default
from heliograph._core.declared_catalogs import (
    imported_catalogs,
    is_standalone_event,
    register_imported,
)
from heliograph._core.policy import record
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._util.files.problems import shorten
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph._util.loss_logger import LossLogger
from heliograph.catalog import Catalog
from heliograph.catalog._deferred_documents import DeferredDocument, event_names, load_deferred
from heliograph.catalog._discovery.registry import CATALOGS_ENV_VAR, sources_of_namespace
from heliograph.catalog._embedding.loaded_catalogs import offer_to_pickles
from heliograph.catalog._find import (
    OWN,
    discover_catalogs,
    installed,
    load_documents,
    load_installed,
    load_known,
)
from heliograph.catalog._model import Document, EventSpec
from heliograph.catalog._policy import register
from heliograph.catalog._standard_names import SPAN_EVENTS
from heliograph.metrics._unrecorded import unrecorded
from heliograph.otel._recording.declared_keys import DeclaredKeys
from heliograph.otel._recording.omitted_values import OmittedValues, format_names
from heliograph.otel._settings.variable_parsing import Environment

type _AttachExport = Callable[[Callable[[str], bool]], Callable[[], object]]

type Catalogs = Catalog | str | os.PathLike[str] | Iterable[str | os.PathLike[str]] | None

_DISABLED_ENV_VAR: Final = "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"

_log: Final = logging.getLogger("heliograph.otel")
_loss_log: Final = LossLogger("heliograph.otel")
_MAX_TRACKED_NAMES: Final = 1000
_VALID_EVENT_NAME: Final = lazy_pattern(r"[a-z][a-z0-9_]*(?:\.[a-z][a-z0-9_]*)*")


def select_catalogs(catalogs: Catalogs, *, defer: bool = False) -> Catalog:
    """Load the given catalogs, or by default the application's own and all installed ones.

    The application's own catalogs are listed in `HELIOGRAPH_CATALOGS`, or else under
    `[tool.heliograph]` in the project's pyproject.toml. `ModuleCatalogs` adds the catalogs of
    generated modules once the bridge starts. `defer` is passed to `load_known`.
    """
    if isinstance(catalogs, Catalog):
        catalog = catalogs
    elif isinstance(catalogs, (str, os.PathLike)):
        catalog = Catalog(load_documents(catalogs))
    elif catalogs is not None:
        sources: list[Any] = [*catalogs]
        if any(isinstance(source, Catalog) for source in sources):
            raise TypeError("catalogs= takes names and paths in a list; pass a Catalog without one")
        # An empty list means the installed catalogs.
        catalog = Catalog(load_documents(*sources) or load_installed())
    else:
        catalog = Catalog(load_known(strict=Environment().strict, log=_log, defer=defer))
    register(catalog.documents)
    offer_to_pickles(catalog.documents)
    register_imported()
    if any(is_disabled(document.name) for document in catalog.documents):
        return Catalog(map(unless_disabled, catalog.documents))
    return catalog


def load_components(catalog: Catalog) -> Catalog:
    """Return a catalog as `select_catalogs` would have without `defer`."""
    if not any(isinstance(document, DeferredDocument) for document in catalog.documents):
        return catalog
    return Catalog(unless_disabled(load_deferred(document)) for document in catalog.documents)


def is_disabled(catalog: str) -> bool:
    """Return whether `OTEL_PYTHON_DISABLED_INSTRUMENTATIONS` lists a catalog."""
    names = os.environ.get(_DISABLED_ENV_VAR, "").split(",")
    # In that variable, `heliograph` is the instrumentor that `opentelemetry-instrument` loads.
    return catalog != OWN and catalog in map(str.strip, names)


def unless_disabled(document: Document) -> Document:
    """Return a catalog, or if it is disabled, a copy that exports nothing.

    The copy still declares the events and fields, so that sensitive fields stay redacted.
    """
    if not is_disabled(document.name):
        return document
    events = {name: replace(event, log=False) for name, event in document.events.items()}
    return replace(document, events=events, spans={}, metrics={})


class RenamedEventForwarder:
    """Exports events that are emitted under a former name as if they had their current name."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._aliases: dict[str, str] = {}
        self._attached: list[Hashable] = []
        # The handlers of metrics, by event, whose aliases may arrive with a later catalog.
        self._metric_handlers: dict[str, list[list[HandlerInfo]]] = {}

    @contextmanager
    def forwarding(
        self, catalog: Catalog, *, only_metrics: bool = False, recorded: Collection[str] = ()
    ) -> Iterator[None]:
        """Forward aliases to the handlers that the block attaches for `catalog`.

        The metrics on other catalogs' events also get the aliases that become known later. So do
        all metrics if the block attaches nothing else, which `only_metrics` indicates.
        """
        telemetry = self._telemetry
        for old, new in catalog.aliases.items():
            if self._aliases.get(old) != new:
                self._aliases[old] = new
                for handlers in self._metric_handlers.get(new, ()):
                    self._forward(old, new, handlers)
        metric_events = set(recorded)  # the events of metrics in code
        for metric in catalog.metrics.values():
            metric_events.update(metric.events, metric.removed_by)
        watched = metric_events if only_metrics else metric_events - catalog.events.keys()
        events = metric_events.union(catalog.events)
        renames = {old: new for old, new in self._aliases.items() if new in events}
        # Listing the handlers for every added catalog would take quadratic time.
        if not (renames or watched):
            yield
            return
        existing_ids = set(telemetry._router.handlers.copy())
        yield
        relevant = watched.union(renames.values())
        added: dict[str, list[HandlerInfo]] = {}
        for handler_id, attached in telemetry._router.handlers.copy().items():
            if handler_id not in existing_ids:
                for event in relevant.intersection(attached.events):
                    added.setdefault(event, []).append(attached.describe(event))
        for event in watched & added.keys():
            self._metric_handlers.setdefault(event, []).append(added[event])
        for old, new in renames.items():
            if new in added:
                self._forward(old, new, added[new])

    def _forward(self, old: str, new: str, handlers: Sequence[HandlerInfo]) -> None:
        handler_id = (handlers[0].handler_id, old)
        # Another version of the catalog may have had the same alias.
        self._telemetry.attach(
            handler_id, old, _forward_to_new_name, (new, handlers), on_failure="keep", replace=True
        )
        self._attached.append(handler_id)

    def detach(self) -> None:
        while self._attached:
            with suppress(HandlerNotFoundError):  # the application has already detached it
                self._telemetry.detach(self._attached.pop())


def _forward_to_new_name(
    _event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
) -> None:
    new, handlers = config
    for attached in handlers:
        attached.handler(new, measurements, metadata, attached.config)


class UndeclaredTracker:
    """Detects events and fields that no catalog declares, and logs each of them once.

    It inspects only the first occurrence of each event name. The fields of later ones are checked
    when they are converted to a span or a log record.

    Args:
        catalog: The exported catalogs.
        telemetry: The dispatcher to observe.
        discovered: Whether the catalogs were discovered, as opposed to being passed explicitly.
        exported: Whether to export undeclared events whose namespace (the first segment of the
            name) appears in no catalog. Other undeclared events are typos or excluded on purpose.
        policy: The explicit `undeclared` setting, if any. The outcome that it selects isn't logged.
        unfit: Collects the undeclared fields.
        recorded: The events of metrics that are defined in code. A plain event among them needs no
            declaration, and is only exported as those metrics.
    """

    def __init__(
        self,
        catalog: Catalog,
        telemetry: Telemetry,
        *,
        discovered: bool,
        exported: bool = False,
        policy: Literal["export", "drop"] | None = None,
        unfit: OmittedValues | None = None,
        recorded: Collection[str] = (),
    ) -> None:
        self._recorded = recorded
        self._telemetry = telemetry
        self._known: dict[str, EventSpec] = {**catalog.events}
        self._discovered = discovered
        self._policy = policy
        self._reported_catalogs: set[str] = set()
        self._initial_events = {*event_names(document) for document in catalog.documents}
        self._own_namespaces = _namespaces(self._initial_events)
        self._declared_namespaces = self._own_namespaces
        # Another dispatcher's bridge is usually not the one that monitors the process.
        is_expected = not discovered and policy != "drop" and telemetry is default()
        self._lacks_uptime = is_expected and OWN not in self._own_namespaces
        if exported and not discovered:
            # Installed catalogs that weren't listed are excluded. Discovery also protects the
            # fields of the application's unlisted catalogs, whose events count as undeclared.
            installed_names = installed().keys()
            for document in discover_catalogs():
                if document.name in installed_names:
                    self._declared_namespaces |= _namespaces(event_names(document))
        self.exports: bool = exported
        self._seen: set[str] = set()
        self._unreported_events: list[str] = []
        self._unfit = unfit or OmittedValues()
        self._exported_undeclared: list[str] = []
        self._announced = False
        self._stop_export: Callable[[], object] = int  # a no-op
        self._attach_export: _AttachExport | None = None
        self._excluded_namespaces: frozenset[str] = frozenset()
        # Don't let this observer alone enable an event that is exported as undeclared, or only its
        # first occurrence would be emitted. Likewise, a standalone module would emit the first
        # occurrence here and all later ones through OpenTelemetry.
        self._observation = telemetry._observe_first(
            self._inspect, lambda event: not (self.is_exported(event) or is_standalone_event(event))
        )

    def is_exported(self, event: str) -> bool:
        """Return whether an event is exported without a declaration."""
        return (
            self.exports
            and (event not in self._recorded or event.rpartition(".")[2] in SPAN_EVENTS)
            and event.partition(".")[0] not in self._declared_namespaces
            and event.partition(".")[0] not in self._excluded_namespaces
            and _VALID_EVENT_NAME.fullmatch(event) is not None
            and not is_standalone_event(event)  # the module's catalog is exported instead
            and not record.policy.withholds(event)
        )

    def export_by(self, attach: _AttachExport) -> None:
        """Start exporting undeclared events.

        `attach` receives a predicate for the event names, and returns a function that detaches.
        """
        self._attach_export = attach
        self._stop_export = attach(self.is_exported)

    def exclude(self, catalogs: Iterable[Catalog]) -> None:
        """Set the catalogs that other bridges export, whose events are left to those bridges."""
        namespaces = _namespaces(event for catalog in catalogs for event in catalog.events)
        self._lacks_uptime &= OWN not in namespaces
        if namespaces != self._excluded_namespaces:
            self._excluded_namespaces = namespaces
            self._reattach()

    def _reattach(self) -> None:
        """Apply a change of `is_exported`, whose results are cached."""
        if self._attach_export is not None:
            self._stop_export()
            self.export_by(self._attach_export)

    def learn(self, document: Document) -> None:
        """Add a catalog that was registered after the bridge started."""
        self._known.update(document.events)
        self._declared_namespaces |= _namespaces(document.events)
        if not self._seen.isdisjoint(document.events):  # they would now be exported twice
            self._reattach()
        # Other threads may have emitted the catalog's events before it was added.
        self._unreported_events = [
            event for event in self._unreported_events if event not in document.events
        ]

    def _inspect(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        if event in self._seen:  # a concurrent emitter, or another bridge has started observing
            return
        if event in self._initial_events and event not in self._known:
            return  # the event is about to load its deferred catalog
        self._seen.add(event)
        if len(self._seen) >= _MAX_TRACKED_NAMES:  # the names are generated dynamically
            self._observation.close()
        spec = self._known.get(event)
        if spec is None:
            if event.partition(".")[0] in self._excluded_namespaces:
                return
            if self._is_only_a_metric(event, is_span=SPAN_CONTEXT in metadata):
                return
            if self.is_exported(event):
                self._exported_undeclared.append(event)
            else:
                self._unreported_events.append(event)
            return
        # A span's last event repeats the start's metadata, and may declare more of it.
        checked_metadata = EMPTY if spec.kind == "start" else metadata
        DeclaredKeys(spec, self._unfit).check(measurements, checked_metadata)

    def _is_only_a_metric(self, event: str, *, is_span: bool) -> bool:
        """Return whether a metric in code records the event, and nothing else is expected of it."""
        if not is_span:
            return event in self._recorded
        span = event.rpartition(".")[0]
        is_recorded = any(f"{span}.{stage}" in self._recorded for stage in SPAN_EVENTS)
        return is_recorded and self._policy == "drop"

    def _is_unselected(self, namespace: str) -> bool:
        """Return whether a namespace belongs to a known catalog that was not selected."""
        if namespace in self._own_namespaces:
            return False
        return next(sources_of_namespace(namespace), None) is not None

    def _report_omitted_catalogs(self, events: Iterable[str]) -> None:
        """Log each library that emitted some of these events and whose catalog wasn't passed."""
        # The exporter itself emits the events of `OWN`, so they reveal nothing about the
        # application.
        ignored = {OWN, *_namespaces(self._known.copy()), *self._reported_catalogs}
        for name in sorted(_namespaces(events) - ignored):
            if not is_disabled(name) and (name in installed() or name in imported_catalogs()):
                self._reported_catalogs.add(name)
                _log.warning(
                    "catalogs= omits %r, so its events are not exported. Add it to that list, or "
                    "remove the argument and list your own catalog in pyproject.toml or %s. If "
                    'the omission is intended, pass undeclared="drop".',
                    name,
                    CATALOGS_ENV_VAR,
                )

    def report_missing_metrics(self) -> None:
        """Log the metrics that the application probably expects, but that nothing records."""
        if self._lacks_uptime:
            self._lacks_uptime = False
            _loss_log.warning(
                "catalogs= omits %r, so heliograph.service.uptime and the exporter's health "
                "metrics are missing, and the built-in alerts can't fire. Add it to that list. If "
                'the omission is intended, pass undeclared="drop".',
                OWN,
            )
        if names := unrecorded.take(self._is_missed):
            _loss_log.warning(
                "Nothing records these metrics, although their events are emitted: %s. Pass them "
                "to otel.configure() as metrics=.",
                format_names(names),
            )

    def _is_missed(self, event: str) -> bool:
        """Return whether an event occurred, and no custom reporter may have handled it."""
        return event in self._seen and all(
            (getattr(info.handler, "__module__", None) or OWN).partition(".")[0] == OWN
            for info in self._telemetry.list_handlers(event)
            if info.event == event
        )

    def detach(self) -> None:
        """Stop detecting and exporting undeclared events."""
        self._observation.close()
        self._stop_export()

    def report(self) -> None:
        """Log the findings since the last call. This runs outside the emitting threads."""
        if self._exported_undeclared and not self._announced:
            self._announced = True
            _announce_undeclared(self._exported_undeclared, is_intended=self._policy == "export")
        if not self._unreported_events:
            return
        events, self._unreported_events = self._unreported_events, []
        if self._policy == "drop":  # within a catalog's namespace, a name is probably a typo
            declared = self._declared_namespaces
            events = [event for event in events if event.partition(".")[0] in declared]
        elif not self._discovered:
            self._report_omitted_catalogs(events)
            unselected = set(filter(self._is_unselected, _namespaces(events)))
            events = [event for event in events if event.partition(".")[0] not in unselected]
        if events:
            advice = "Declare them, or correct their names."
            if self._discovered and record.policy.withholds_all:
                advice = (
                    "List the catalog that does in pyproject.toml, or set "
                    f"{CATALOGS_ENV_VAR}=FILE.yaml. "
                    "If there is none, write it: heliograph catalog draft PROGRAM."
                )
            _log.warning(
                "No catalog declares these events, so they are not exported: %s. %s",
                ", ".join(sorted(map(shorten, events))),
                advice,
            )


def _announce_undeclared(events: Sequence[str], *, is_intended: bool) -> None:
    """Log the namespaces that are exported without a catalog, and how to export them with one."""
    unlisted = _namespaces(record.policy.events.intersection(events))
    if unlisted:
        _log.warning(
            "The catalog of %s is not among the exported catalogs, so its events are exported "
            "without their metrics and their sensitive fields. To export it, list it in "
            "pyproject.toml or %s, or add it to catalogs= if you pass that argument.",
            format_names([f"{namespace}.*" for namespace in unlisted]),
            CATALOGS_ENV_VAR,
        )
    undeclared = _namespaces(events) - unlisted
    if undeclared and not is_intended:  # a warning, as the only hint at a forgotten catalog
        _log.warning(
            "No catalog declares %s, so these events are exported without exception messages. "
            "To export the messages, list your catalog in %s, or create one with `heliograph "
            'catalog draft PROGRAM`. To silence this warning, pass undeclared="export", or "drop" '
            "to omit the events.",
            format_names([f"{namespace}.*" for namespace in undeclared]),
            CATALOGS_ENV_VAR,
        )


def _namespaces(events: Iterable[str]) -> frozenset[str]:
    return frozenset([event.partition(".")[0] for event in events])
