# SPDX-License-Identifier: Apache-2.0
"""The components of a bridge, which convert events for its backend."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final, Self

from heliograph import Telemetry
from heliograph.catalog import Catalog
from heliograph.catalog._model import Document
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.metrics import Aggregate, Definition, DefinitionError, from_catalog
from heliograph.metrics._from_catalog import with_exponential_buckets
from heliograph.otel._catalogs.module_catalogs import ModuleCatalogs
from heliograph.otel._conversion.logs import LogBridge
from heliograph.otel._conversion.metrics import MeterBridge
from heliograph.otel._conversion.spans import SpanBridge
from heliograph.otel._conversion.undeclared_events import UndeclaredEvents
from heliograph.otel._propagation.baggage import Baggage
from heliograph.otel._recording.demand import Demand, end_standby
from heliograph.otel._recording.omitted_values import OmittedValues
from heliograph.otel._settings.catalogs import UndeclaredTracker
from heliograph.otel._settings.configuration import CommonOptions, Signal
from heliograph.otel._settings.defined_metrics import DefinedMetrics
lazy from heliograph.otel._auto_instrumentation.global_providers import (
    GlobalProviders,
    get_global_providers,
)
lazy from heliograph.otel._auto_instrumentation.providers import LibraryExport

_log: Final = logging.getLogger("heliograph.otel")
_bridge_numbers: Final = itertools.count(1)


class BridgeParts:
    """The components of a bridge. Those that are disabled are None.

    The backend creates them, except for `undeclared` and `modules`, which the bridge adds when it
    starts.
    """

    def __init__(
        self, catalog: Catalog, telemetry: Telemetry, baggage: Baggage | None = None
    ) -> None:
        self.catalog = catalog
        self.telemetry = telemetry
        self.number: int = next(_bridge_numbers)
        """The bridge's sequence number within the process."""
        self.spans: SpanBridge | None = None
        self.logs: LogBridge | None = None
        self.metrics: MeterBridge | Aggregate | None = None
        self.exponential = False
        """Whether histograms use base-2 exponential buckets."""
        self.defined: DefinedMetrics = DefinedMetrics()
        """The metrics that the application has defined in code."""
        self.library_export: LibraryExport | None = None
        """Exports the telemetry of other libraries (auto-instrumentation)."""
        self.undeclared: UndeclaredTracker | None = None
        self.modules: ModuleCatalogs | None = None
        self.baggage = baggage
        self.demand: Demand | None = None
        """Decides when spans and log records are built, or None if they always are."""
        self.omitted_values: OmittedValues = OmittedValues()
        self._undeclared_events: UndeclaredEvents | None = None

    @classmethod
    def from_options(cls, catalog: Catalog, options: CommonOptions) -> Self:
        """Create the components that don't depend on the backend."""
        baggage = Baggage(catalog, options.baggage or ()) if options.propagate else None
        return cls(catalog, options.dispatcher, baggage=baggage)

    def log_bridge_factory(self) -> partial[LogBridge]:
        """Return a constructor to which a backend adds the destination and the limits."""
        return partial(
            LogBridge,
            self.catalog,
            telemetry=self.telemetry,
            handler_id=("heliograph.otel", self.number, "logs"),
            unfit=self.omitted_values,
        )

    def span_bridge_factory(self, options: CommonOptions) -> partial[SpanBridge]:
        """Return the same for spans. Set `logs` first, because spans log their exceptions."""
        return partial(
            SpanBridge,
            self.catalog,
            telemetry=self.telemetry,
            open_limits=options.open_span_limits,
            record_exceptions=options.record_exceptions,
            logs=self.logs,
            handler_id=("heliograph.otel", self.number, "spans"),
            unfit=self.omitted_values,
        )

    @property
    def aggregate(self) -> Aggregate | None:
        """The aggregate that holds the bridge's metrics."""
        return self.metrics.aggregate if isinstance(self.metrics, MeterBridge) else self.metrics

    def define_metrics(self, definitions: Iterable[Definition]) -> None:
        """Add the metrics that the application has defined in code. Set `metrics` first."""
        self.defined = DefinedMetrics(definitions)
        if self.metrics is None or not definitions:
            return
        if self.exponential:
            definitions = map(with_exponential_buckets, definitions)
        # Code declares no number type, and a series must keep the one that it starts with.
        self.metrics.extend(
            metric if metric.instrument == "counter" else replace(metric, double=True)
            for metric in definitions
        )

    def add_metrics(self, catalog: Catalog, exponential: bool | None = None) -> list[str]:
        """Add a catalog's metrics, and return the events that they have to be attached to."""
        if self.metrics is None:
            return []
        if exponential is None:
            exponential = self.exponential
        definitions = []
        for definition in from_catalog(catalog, exponential=exponential):
            if definition in self.defined:
                _log.warning(
                    "The metric %s of the catalog %r is not exported, because metrics= has one "
                    "with the same name. Rename the definition, or remove one of the two",
                    definition.name,
                    definition.scope.name,
                )
            else:
                definitions.append(definition)
        try:
            self.metrics.extend(definitions)
        except DefinitionError:
            # A span that was emitted earlier, as undeclared, has taken the name of its histogram.
            for definition in definitions.copy():
                try:
                    self.metrics.extend([definition])
                except DefinitionError as failure:
                    definitions.remove(definition)
                    _log.warning(
                        "The metric %s is not exported: %s. Import its catalog's module before "
                        "emitting its events",
                        definition.name,
                        failure,
                    )
        return [event for metric in definitions for event in (*metric.events, *metric.ended_by)]

    def declare_context(self, document: Document) -> None:
        """Apply another catalog to bound fields, baggage and undeclared events."""
        if self._undeclared_events is not None:
            self._undeclared_events.declare(document)
        for part in self.spans, self.logs:
            if part is not None:
                part.declare_context(document)
        if self.baggage is not None:
            self.baggage.declare(document)
        if self.library_export is not None:
            self.library_export.bound.declare(document)

    def declare_events(self, document: Document) -> None:
        """Stop treating another catalog's events as undeclared, or exporting their log lines."""
        if self.undeclared is not None:
            self.undeclared.learn(document)
        if self.library_export is not None and self.library_export.records is not None:
            self.library_export.records.skip_events(document.events)

    def export_undeclared(self, catalog: Catalog) -> None:
        """Start exporting the events that no catalog declares, if the settings ask for that."""
        if self.undeclared is not None and self.undeclared.exports:
            events = UndeclaredEvents(
                spans=self.spans,
                logs=self.logs,
                metrics=self.metrics,
                demand=self.demand,
                declared=catalog.documents,
                defined=self.defined,
                exponential=self.exponential,
                left_out=self.omitted_values.note_undeclared,
            )
            self._undeclared_events = events
            self.undeclared.export_by(partial(events.attach, self.telemetry))

    def adopt_open_spans(self, replaced: Iterable[BridgeParts]) -> None:
        """Take over the open spans of the first replaced bridge that records spans."""
        for previous in replaced:
            if self.spans is not None and previous.spans is not None:
                end_standby()  # or the end events of these spans would be missed
                self.spans.adopt_open_spans(previous.spans)
                return

    def adopt_processors(self, replaced: Iterable[BridgeParts]) -> None:
        """Apply the application's processors even before the global providers are connected."""
        for previous in replaced:
            if self.library_export is not None and previous.library_export is not None:
                self.library_export.span_processors.extend(previous.library_export.span_processors)
                self.library_export.log_processors.extend(previous.library_export.log_processors)

    def give_up_unexported_spans(self, catalog: Catalog) -> None:
        """End the adopted spans that are neither in `catalog` nor exported as undeclared."""
        if self.spans is not None and (undeclared := self.undeclared) is not None:
            self.spans.give_up_unless(
                lambda name: name in catalog.spans or undeclared.is_exported(f"{name}.stop")
            )

    def open_spans(self) -> int:
        """Return the number of open spans."""
        return 0 if self.spans is None else self.spans.open_count

    def report_undeclared(self) -> None:
        """Log the events and fields that no catalog declares, unless they were logged before."""
        if self.undeclared is not None:
            self.undeclared.report()
        self.omitted_values.report_undeclared()
        observations.report()

    def run_maintenance(self) -> None:
        """Log warnings about omitted data, and evict expired spans.

        This runs with each health report: once a minute, on each flush and at shutdown.
        """
        self.report_undeclared()
        if self.modules is not None:
            self.modules.report()
        if self.aggregate is not None:
            if self.undeclared is not None:
                self.undeclared.report_missing_metrics()
            self.aggregate.warn_of_skipped_events()
            self.omitted_values.note_skipped(self.aggregate.skipped)
        self.omitted_values.report()
        if self.spans is not None:
            self.spans.expire()

    def unusable(self) -> Mapping[tuple[Signal, str], int]:
        """Count the items that could not be exported, by signal and reason."""
        counts: dict[tuple[Signal, str], int] = {}
        if self.spans is not None:
            counts |= {("traces", reason): n for reason, n in self.spans.counts.copy().items()}
        if self.logs is not None:
            counts |= {("logs", reason): n for reason, n in self.logs.counts.copy().items()}
        if self.aggregate is not None:
            for (_metric, reason), count in self.aggregate.skipped.items():
                counts["metrics", reason] = counts.get(("metrics", reason), 0) + count
        return counts


def global_providers() -> GlobalProviders:
    """Return the providers to which a bridge connects its export of other libraries."""
    return get_global_providers()
