# SPDX-License-Identifier: Apache-2.0
"""Attaches the handlers that export each of a bridge's catalogs."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection

from heliograph.catalog import Catalog
from heliograph.catalog._model import Document
from heliograph.otel._bridge_parts import BridgeParts
from heliograph.otel._catalogs.component_catalogs import ComponentCatalogs
from heliograph.otel._catalogs.exported_catalogs import ExportedCatalogs
from heliograph.otel._conversion.logs import LogBridge
from heliograph.otel._conversion.spans import SpanBridge
from heliograph.otel._process.bridge_registry import lifecycle_lock
from heliograph.otel._settings.catalogs import RenamedEventForwarder


class CatalogHandlers:
    """The span, log and metric handlers of the catalogs that a bridge starts with or adds."""

    def __init__(self, parts: BridgeParts, catalogs: ExportedCatalogs) -> None:
        self._parts = parts
        self._catalogs = catalogs
        self._old_names = RenamedEventForwarder(parts.telemetry)
        self.components: ComponentCatalogs = ComponentCatalogs(parts.telemetry, self._add_component)

    def attach(self) -> None:
        """Export the initial catalogs."""
        catalog = self._catalogs.merged
        aggregate = self._parts.aggregate
        metric_events = () if aggregate is None else aggregate.handlers
        with self._old_names.forwarding(catalog, recorded=self._parts.defined.events):
            self._attach_parts(lambda part: part.attach(), catalog, metric_events)
        self.components.attach(catalog)

    def detach(self) -> None:
        """Stop exporting spans and logs. The metrics stay, to record the bridge's last report."""
        for part in self.components, self._old_names, self._parts.spans, self._parts.logs:
            if part is not None:
                part.detach()

    def add_events(self, document: Document, exponential: bool | None = None) -> Document | None:
        """Export a catalog's events and metrics. Return it as exported, or None for a copy."""
        with lifecycle_lock:
            self.components.load_rivals(document)
            if self._catalogs.has_copy(document):
                return None
            document = self._catalogs.add(document)
            self._attach_document(document, exponential)
            return document

    def _add_component(self, document: Document) -> None:
        """Export a built-in catalog in place of its placeholder. None has context fields."""
        self._attach_document(self._catalogs.replace(document))

    def _attach_document(self, document: Document, exponential: bool | None = None) -> None:
        parts = self._parts
        parts.declare_events(document)
        catalog = Catalog([document])
        catalog.govern(parts.telemetry)
        with self._old_names.forwarding(catalog):
            metric_events = parts.add_metrics(catalog, exponential)
            self._attach_parts(lambda part: part.add(document), catalog, metric_events)

    def add_metrics(self, document: Document) -> None:
        """Export the metrics that were missing when a catalog was added."""
        with lifecycle_lock:
            self._attach_metrics(Catalog([self._catalogs.replace(document)]))

    def _attach_metrics(self, catalog: Catalog) -> None:
        parts = self._parts
        with self._old_names.forwarding(catalog, only_metrics=True):
            events = parts.add_metrics(catalog)
            if parts.metrics is not None:
                parts.metrics.attach(events)

    def replace(self, document: Document, detach_previous: Callable[[], None]) -> None:
        """Export another version of a catalog. The metrics that are running keep their totals."""
        with lifecycle_lock:
            document = self._catalogs.replace(document)
            self._parts.declare_events(document)
            self._parts.declare_context(document)
            catalog = Catalog([document])
            catalog.govern(self._parts.telemetry)
            self._attach_metrics(catalog)
            catalog = Catalog([dataclasses.replace(document, metrics={})])
            detach_previous()  # as late as possible, because other threads may be emitting
            with self._old_names.forwarding(catalog):
                self._attach_parts(lambda part: part.add(document), catalog, ())

    def _attach_parts(
        self,
        attach: Callable[[LogBridge | SpanBridge], None],
        catalog: Catalog,
        metric_events: Collection[str],
    ) -> None:
        """Call `attach` on the log and span bridges, and attach the metrics around them."""
        # Metric handlers must run after a span starts and before it ends, so that their exemplars
        # refer to that span.
        metrics = self._parts.metrics
        if metrics is not None:
            starts = {span.start.name for span in catalog.spans.values()}
            metrics.attach([event for event in metric_events if event not in starts])
        for part in (self._parts.logs, self._parts.spans):
            if part is not None:
                attach(part)
        if metrics is not None:
            metrics.attach(metric_events)
