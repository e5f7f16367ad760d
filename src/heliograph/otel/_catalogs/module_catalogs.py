# SPDX-License-Identifier: Apache-2.0
"""Discover the catalogs embedded in generated modules, so that their events are exported."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from heliograph import HandlerNotFoundError, Telemetry, default
from heliograph._core.declared_catalogs import declared, is_pickled, is_typed, listeners
from heliograph._core.handlers import AttachedHandler
from heliograph._util.preloading import preload
from heliograph.catalog._catalog import Catalog, find_original
from heliograph.catalog._find import discover_catalogs, installed, prepare_for_standalone_modules
from heliograph.catalog._model import Document, StaleReferences
from heliograph.catalog._stale_references import warn_about_unresolved_references
from heliograph.catalog.errors import CatalogError
from heliograph.otel._catalogs.catalog_differences import (
    warn_about_redefinitions,
    withhold_unrecognized_urls,
)
from heliograph.otel._process.bridge_registry import lifecycle_lock
from heliograph.otel._process.lazy_imports import import_lock
from heliograph.otel._settings.catalogs import is_disabled
lazy from heliograph.catalog._loading.loader import load_module_data

_log: Final = logging.getLogger("heliograph.otel")


class CatalogExport(NamedTuple):
    """The operations of a bridge that exports more than a fixed list of catalogs."""

    discovers_catalogs: bool
    is_exported: Callable[[Mapping[str, Any]], bool]
    """Returns whether the bridge's destination already gets a version of an embedded catalog."""
    add: Callable[[Document], None]
    add_events: Callable[[Document], object]
    """Like `add`, but ignores the context fields."""
    add_metrics: Callable[[Document], None]
    """Adds the metrics that were missing when the catalog was added."""
    replace: Callable[[Document, Callable[[], None]], None]
    """Exports another version of a catalog. It calls its second argument to detach the first."""


class _PickledCatalog(NamedTuple):
    """A catalog that is exported until the process imports its own module."""

    data: Mapping[str, Any]
    event_handlers: list[AttachedHandler]
    """The handlers that export its spans and log records."""


class ModuleCatalogs:
    """Passes each embedded catalog to `export`, including those of modules that are used later.

    A typed module stands in for its catalog's file, so it applies to every dispatcher, and also
    declares the application's context fields. A standalone module does neither, and is silenced
    if `OTEL_PYTHON_DISABLED_INSTRUMENTATIONS` lists it. A pickled handle's catalog stands in for a
    typed module until that is imported.

    Args:
        export: None if the bridge only exports a fixed list of catalogs.
        telemetry: The bridge's dispatcher.
        find_exported: Returns the bridge's catalog with a given name, if it has one.
    """

    def __init__(
        self,
        export: CatalogExport | None,
        telemetry: Telemetry,
        find_exported: Callable[[str], Document | None],
    ) -> None:
        self._export = export
        self._find_exported = find_exported
        self._pickled: dict[str, _PickledCatalog] = {}
        # The pickled catalogs that modules have replaced. Their metrics are still running.
        self._replaced: dict[str, Document] = {}
        # The typed modules' catalogs that have metrics on the events of unknown catalogs.
        self._incomplete: dict[str, Document] = {}
        self._telemetry = telemetry
        self._silenced: set[str] = set()
        # The handlers that export each typed module. Those of `_excluded` modules are detached.
        self._handlers: dict[str, list[AttachedHandler]] = {}
        self._excluded: set[str] = set()

    def attach(self) -> None:
        prepare_for_standalone_modules()
        listeners.append(self._on_catalog)
        for catalog in list(declared.values()):
            self._on_catalog(catalog)

    def detach(self) -> None:
        listeners.remove(self._on_catalog)
        with lifecycle_lock:
            self._export = None
        while self._silenced:
            with suppress(HandlerNotFoundError):  # the application has already detached it
                self._telemetry.detach((self, self._silenced.pop()))

    def exclude(self, catalogs: Iterable[Catalog]) -> None:
        """Set the catalogs that other bridges list, and pause the export of their typed modules."""
        listed = [document for catalog in catalogs for document in catalog.documents]
        excluded = self._handlers.keys() & {document.name for document in listed}
        excluded = {name for name in excluded if find_original(declared[name], listed)}
        for name in excluded - self._excluded:
            self._detach(self._handlers[name])
        for name in self._excluded - excluded:
            for attached in self._handlers[name]:
                self._telemetry._attach(
                    attached.handler_id,
                    attached.events,
                    attached.handler,
                    attached.config,
                    "keep",
                    replace=True,
                    priority=attached.priority,
                )
        self._excluded = excluded

    def report(self) -> None:
        """Log the metrics whose events no module has declared so far."""
        warn_about_unresolved_references(self._incomplete.copy().values())

    def _detach(self, handlers: list[AttachedHandler]) -> None:
        for attached in reversed(handlers):
            with suppress(HandlerNotFoundError):  # the application has already detached it
                self._telemetry.detach(attached.handler_id)

    def _on_catalog(self, data: Mapping[str, Any]) -> None:
        self._add_catalog(data)
        if (exported := self._find_exported(data["catalog"])) is not None:
            withhold_unrecognized_urls(exported)
            if (replaced := self._replaced.get(exported.name)) is not None:
                withhold_unrecognized_urls(replaced, exported.events)

    def _add_catalog(self, data: Mapping[str, Any]) -> None:
        if not is_typed(data):
            if self._telemetry is not default():
                return
            if is_disabled(data["catalog"]):
                self._silence(data)
        export = self._export
        if export is None:
            return
        incomplete = list(self._incomplete)
        try:
            if is_typed(data):
                self._add_typed(data, export)
            elif data["catalog"] not in self._pickled:
                export.add_events(_load(data))
            if data["catalog"] in self._pickled:
                self._prefer_module(data["catalog"], export)
        except CatalogError as failure:
            _log.warning("Ignoring the catalog of a generated module: %s", failure)
        for name in incomplete:
            # A pickled catalog stays in use if the module that should replace it is invalid.
            pickled = self._pickled.get(name)
            document = _load(declared[name] if pickled is None else pickled.data)
            self._export_resolved(document, export.add_metrics)

    def _add_typed(self, data: Mapping[str, Any], export: CatalogExport) -> None:
        with lifecycle_lock:  # another thread may have added the events, but not yet the metrics
            if data["catalog"] in self._pickled or export.is_exported(data):
                return
        original = None
        if not export.discovers_catalogs:
            if data["catalog"] in installed():  # `catalogs=` omits it on purpose
                return
            original = find_original(data, discover_catalogs())
        if original is not None:
            self._attach_handlers(original, export.add)
        elif is_pickled(data):
            self._export_resolved(_load(data), partial(self._add_pickled, data, export))
        else:
            self._export_resolved(_load(data), export.add)

    def _add_pickled(
        self, data: Mapping[str, Any], export: CatalogExport, document: Document
    ) -> None:
        """Add the events separately from the metrics, because only the former can be replaced."""
        if export.is_exported(data):  # another thread was faster
            return
        handlers = self._handlers_added_by(export.add, replace(document, metrics={}))
        self._pickled[document.name] = _PickledCatalog(data, handlers)
        export.add_metrics(document)

    def _prefer_module(self, name: str, export: CatalogExport) -> None:
        """Replace a pickled catalog if the process has imported its own version by now."""
        data = declared[name]
        if is_pickled(data):
            return
        pickled = self._pickled.get(name)
        if pickled is not None and _without_policy(pickled.data) == _without_policy(data):
            self._pickled.pop(name, None)
        else:
            self._export_resolved(_load(data), partial(self._replace_pickled, export))
            with lifecycle_lock:
                if name in self._excluded:
                    self._detach(self._handlers[name])

    def _replace_pickled(self, export: CatalogExport, document: Document) -> None:
        name = document.name
        pickled = self._pickled.get(name)
        previous = self._find_exported(name)
        if pickled is None or previous is None:  # another thread was faster
            return
        # The handlers of the other events stay, because spans of those may be open.
        superseded = [
            attached for attached in pickled.event_handlers if attached.events[0] in document.events
        ]
        export.replace(document, partial(self._detach, superseded))
        self._pickled.pop(name, None)
        self._replaced[name] = previous
        self._handlers[name] = [
            attached for attached in self._handlers[name] if attached not in superseded
        ]
        warn_about_redefinitions(previous, document)

    def _export_resolved(self, document: Document, add: Callable[[Document], None]) -> None:
        """Call `add`, but leave unresolved metrics to `report`, as the next import may fix them."""
        self._attach_handlers(replace(document, stale_references=StaleReferences()), add)
        if document.stale_references.disabled_metrics:
            self._incomplete[document.name] = document
        else:
            self._incomplete.pop(document.name, None)

    def _attach_handlers(self, document: Document, add: Callable[[Document], None]) -> None:
        """Call `add`, and record the handlers that it attaches."""
        with lifecycle_lock:
            if self._export is None:  # the bridge has stopped while the catalog was loading
                return
            added = self._handlers_added_by(add, document)
            self._handlers.setdefault(document.name, []).extend(added)

    def _handlers_added_by(
        self, add: Callable[[Document], None], document: Document
    ) -> list[AttachedHandler]:
        handlers = self._telemetry._router.handlers
        existing = handlers.copy()
        add(document)
        return [
            handler for key, handler in handlers.copy().items() if existing.get(key) is not handler
        ]

    def _silence(self, data: Mapping[str, Any]) -> None:
        """Attach a no-op handler, because older modules call the API if an event has none."""
        events = [*data["events"], *(f"{span}.stop" for span in data["spans"])]
        with suppress(ValueError):  # the module has no events, or is already silenced
            self._telemetry.attach_many((self, data["catalog"]), events, _ignore)
            self._silenced.add(data["catalog"])


def _load(data: Mapping[str, Any]) -> Document:
    with import_lock:
        preload(load_module_data)
    return load_module_data(data)


def _without_policy(data: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return what a catalog exports. A pickled copy's policy also has the sender's other rules."""
    policy = data.get("policy", {})
    return {**data, "policy": [policy.get("extensions"), policy.get("later_extensions")]}


def _ignore(*_: object) -> None:
    """Discard an event of a disabled library."""
