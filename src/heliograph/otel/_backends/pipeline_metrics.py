# SPDX-License-Identifier: Apache-2.0
"""Builds the sources of the built-in pipeline's metrics: totals, readings and other libraries."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from opentelemetry.sdk.resources import SERVICE_NAME

import heliograph.metrics._zeros  # noqa: F401 - scrapes of this bridge's metrics need it
from heliograph.catalog._mapping.exported import sensitive_keys
from heliograph.metrics import Aggregate, from_catalog
from heliograph.otel._backends.ticker import Ticker
from heliograph.otel._bridge_parts import BridgeParts
from heliograph.otel._conversion.metrics import never_sampled, sampled_span
from heliograph.otel._delivery.key_rotation import is_same_recipient
from heliograph.otel._delivery.pipeline import Pipeline
from heliograph.otel._delivery.readings import (
    MarkedReadings,
    Readings,
    ReadingsBuffer,
    ReadingsQueue,
)
from heliograph.otel._delivery.service_totals import LeaderElection
from heliograph.otel._process.resource import ProcessResource, ServiceResource
from heliograph.otel._settings.configuration import NO_ENDPOINT, Settings
from heliograph.otel._settings.queueing import READINGS
lazy from heliograph.metrics._shared import workers
lazy from heliograph.metrics._shared.workers import Workers
lazy from heliograph.otel._auto_instrumentation import providers
lazy from heliograph.otel._auto_instrumentation.providers import LibraryMetrics
lazy from heliograph.otel._process.worker_reports import WorkerUpkeep

# How soon another worker takes over exporting multiprocess metrics after the leader has died.
_ELECTION_INTERVAL_S: Final = 1.0


class PipelineMetrics:
    """The sources of a pipeline's metrics. Those that are disabled are None.

    Attributes:
        pipeline: The pipeline that exports them, which must be set before anything is recorded.
        resource: The resource under which they are exported.
        readings: The queue of readings, unless the disk buffer holds them.
    """

    pipeline: Pipeline

    def __init__(
        self, parts: BridgeParts, settings: Settings, replaces: Sequence[PipelineMetrics]
    ) -> None:
        self._parts = parts
        self._settings = settings
        self.resource: ProcessResource = settings.resource
        self.aggregate: Aggregate | None = None
        self.readings: ReadingsQueue | None = None
        self.libraries: LibraryMetrics | None = None
        self._workers: Workers | None = None
        destination = settings.destinations.get("metrics")
        self._has_collector = destination is not None and destination.endpoint != NO_ENDPOINT
        if self._has_collector:
            settings.resource.share(settings.destinations["metrics"].endpoint)
        if settings.multiprocess_dir is not None:
            service = str(settings.resource.attributes[SERVICE_NAME])
            self._workers = workers.Workers(settings.multiprocess_dir, service)
            self.resource = ServiceResource(settings.resource, self._workers)
        if settings.shows_metrics or self._workers is not None:
            continued = [
                old.aggregate for old in replaces if old.aggregate and self._continues(old)
            ]
            self.aggregate = self._create_aggregate(settings, continued)
        if settings.auto_instrument:
            self.libraries = providers.LibraryMetrics(settings)
            self.libraries.aggregate = self.aggregate

    def create_worker_upkeep(self) -> WorkerUpkeep | None:
        """Return the task to run before each report, if workers share their metrics."""
        if self.aggregate is None or self._workers is None:
            return None
        return WorkerUpkeep(self.aggregate, self._parts.telemetry, self._observe)

    def create_election(self) -> Ticker | None:
        """Return the ticker that elects the exporting worker, if workers share their metrics."""
        if self._workers is None:
            return None
        export = partial(self.pipeline.export_soon, "metrics") if self._has_collector else None
        return Ticker(_ELECTION_INTERVAL_S, LeaderElection(self._workers, export, self._observe))

    def _observe(self) -> None:
        if self.libraries is not None:
            self.libraries.observe()

    def take_over(self, previous: PipelineMetrics) -> None:
        """Continue a replaced bridge's gauges and up-down counters, even if its totals restart."""
        if self.aggregate is None or previous.aggregate is None:
            return
        directory = self._settings.multiprocess_dir
        is_same_directory = (
            directory is not None and directory == previous._settings.multiprocess_dir
        )
        if self._may_show(previous) and (is_same_directory or self._has_same_series(previous)):
            self.aggregate.take_over(previous.aggregate)

    def _continues(self, previous: PipelineMetrics) -> bool:
        """Return whether this bridge can record in the tables of a replaced one."""
        return (
            self._has_same_series(previous)
            and previous._workers is None  # shared totals continue in their directory
            and self._workers is None
            and previous._settings.temporality == self._settings.temporality
            and previous._settings.exemplars == self._settings.exemplars
            and self._may_show(previous)
        )

    def _has_same_series(self, previous: PipelineMetrics) -> bool:
        """Return whether a replaced bridge exports the same resource to the same recipient."""
        old = previous._settings.destinations.get("metrics")
        new = self._settings.destinations.get("metrics")
        if previous._settings.resource.attributes != self._settings.resource.attributes:
            return False
        return is_same_recipient(old, new) if old and new else old is new

    def _may_show(self, previous: PipelineMetrics) -> bool:
        """Return whether a replaced bridge's series can't have a tag that is sensitive now."""
        hidden = sensitive_keys(previous._parts.catalog.documents)
        return hidden >= sensitive_keys(self._parts.catalog.documents)

    def _create_aggregate(self, settings: Settings, continued: Sequence[Aggregate]) -> Aggregate:
        definitions = from_catalog(self._parts.catalog, exponential=settings.exponential_histograms)
        has_readings = self._has_collector  # a catalog with readings may be added at any time
        if has_readings and settings.disk_buffer is None:
            self.readings = ReadingsQueue(READINGS, lambda: self.pipeline.nudge("metrics"))
        encoder = MarkedReadings if settings.staleness_markers else Readings
        return Aggregate(
            definitions,
            telemetry=self._parts.telemetry,
            exemplar=sampled_span() if settings.exemplars else never_sampled,
            readings=encoder(self._readings_buffer, settings.resource) if has_readings else None,
            workers=self._workers,
            continues=continued,
        )

    def _readings_buffer(self) -> ReadingsBuffer:
        if self.readings is not None:
            return self.pipeline.copy_readings(self.readings)
        assert self.pipeline.store is not None, "without a queue, the disk buffer is enabled"
        return self.pipeline.copy_readings(self.pipeline.store.journal)
