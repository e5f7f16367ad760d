# SPDX-License-Identifier: Apache-2.0
"""Attaches the handlers of a deferred built-in catalog when its component is imported.

Until then, an observer stands in for the handlers, because an event can also be emitted by name.
The router swaps one for the other atomically. An event in any thread therefore either reaches the
handlers, or else the observer, which waits for the swap and then calls them itself.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final

from heliograph import Observation, Telemetry
from heliograph._core.handlers import AttachedHandler
from heliograph._util.components import component_listeners, used_components
from heliograph.catalog import Catalog
from heliograph.catalog._deferred_documents import (
    DeferredDocument,
    event_names,
    is_contested,
    load_deferred,
)
from heliograph.catalog._model import Document
from heliograph.otel._process.bridge_registry import lifecycle_lock
from heliograph.otel._process.forks import restart_after_fork

_log: Final = logging.getLogger("heliograph.otel")


class ComponentCatalogs:
    """Loads a bridge's deferred catalogs, and passes each to `export`, which attaches handlers."""

    def __init__(self, telemetry: Telemetry, export: Callable[[Document], None]) -> None:
        self._telemetry = telemetry
        self._export = export
        self._deferred: dict[str, Document] = {}
        self._stand_in: Observation | None = None
        self._handlers: dict[str, list[AttachedHandler]] = {}  # by catalog, in call order
        self._postponed: list[Callable[[], None]] | None = None  # a list during a swap

    def attach(self, catalog: Catalog) -> None:
        """Start waiting for the components whose catalogs are deferred."""
        with lifecycle_lock:
            for document in catalog.documents:
                if isinstance(document, DeferredDocument):
                    self._deferred[document.name] = document
            self._replace_stand_in()
        component_listeners.append(self._load)
        for name in used_components.copy():  # another thread may just have imported one
            self._load(name)

    def detach(self) -> None:
        with suppress(ValueError):  # the bridge has failed to start
            component_listeners.remove(self._load)
        with lifecycle_lock:
            self._deferred.clear()
            self._replace_stand_in()

    def load_all(self) -> None:
        with lifecycle_lock:
            for name in list(self._deferred):
                self._load(name)

    def load_rivals(self, document: Document) -> None:
        """Load the catalogs that have the name of `document`, or one of its events."""
        for name, deferred in self._deferred.copy().items():
            if name == document.name or is_contested(deferred, document):
                self._load(name)

    def _load(self, name: str, then: Callable[[], None] = lambda: None) -> None:
        """Attach a catalog's handlers unless it has them already, and call `then`."""
        restart_after_fork()
        with lifecycle_lock:
            if self._postponed is not None:  # a signal handler has interrupted a swap
                self._postponed.append(partial(self._load, name, then))
                return
            postponed = self._postponed = []
            try:
                if (deferred := self._deferred.pop(name, None)) is not None:
                    self._swap(deferred)
            finally:
                self._postponed = None
        for load in postponed:
            load()
        then()

    def _swap(self, deferred: Document) -> None:
        router = self._telemetry._router
        router.begin_swap()
        try:
            self._replace_stand_in()
            self._export(load_deferred(deferred))
        except Exception:  # noqa: BLE001 - the application's providers may raise anything
            _log.exception("Can't export the catalog %r", deferred.name)
        finally:
            handlers = sorted(router.list_incoming(), key=attrgetter("priority"))
            self._handlers[deferred.name] = handlers
            router.commit_swap()

    def _replace_stand_in(self) -> None:
        """Observe the events of the catalogs that are still deferred, and no others."""
        catalogs = {
            event: name
            for name, document in self._deferred.items()
            for event in event_names(document)
        }

        def forward(
            event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
        ) -> None:
            if event in catalogs:
                name = catalogs[event]
                self._load(name, partial(self._call, name, event, measurements, metadata))

        if self._stand_in is not None:
            self._stand_in.close()
            self._stand_in = None
        if catalogs:
            self._stand_in = self._telemetry._observe_quietly(
                forward, catalogs.__contains__, kind="stand_in"
            )

    def _call(
        self, name: str, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        """Call a catalog's handlers for an event, as the dispatcher would."""
        for attached in self._handlers.get(name, ()):
            if event in attached.events and attached.selects(event):
                try:
                    attached.handler(event, measurements, metadata, attached.config)
                except Exception as error:  # noqa: BLE001 - isolates the handlers from each other
                    attached.handle_failure(error, event, measurements, metadata)
