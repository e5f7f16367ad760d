# SPDX-License-Identifier: Apache-2.0
"""The backend of `configure`, which exports through the built-in pipeline in `delivery`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from opentelemetry.sdk.resources import SERVICE_NAME

from heliograph._util.loss_logger import LossLogger
from heliograph._util.preloading import preload
from heliograph.catalog import Catalog
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.otel._auto_instrumentation.missing_instrumentations import warn_missing_packages
from heliograph.otel._backends.backend import Backend
from heliograph.otel._backends.pipeline_metrics import PipelineMetrics
from heliograph.otel._backends.provider_backend import begin_flush
from heliograph.otel._bridge_parts import BridgeParts, global_providers
from heliograph.otel._conversion.logs import OwnLogging
from heliograph.otel._conversion.metrics import warn_without_provider
from heliograph.otel._conversion.spans import OwnTracing
from heliograph.otel._delivery.export_queues import watchers
from heliograph.otel._delivery.health_reports import FlushResult, Health, worst_status
from heliograph.otel._delivery.pipeline import Pipeline
from heliograph.otel._process.deadline import Deadline
from heliograph.otel._process.forks import restart_after_fork
from heliograph.otel._recording.attributes import AttributeLimits
from heliograph.otel._recording.bound_fields import BoundFields
from heliograph.otel._recording.demand import Demand
from heliograph.otel._settings.configuration import Options, Settings, Signal
lazy from heliograph.otel._auto_instrumentation.library_points import library_points
lazy from heliograph.otel._auto_instrumentation.logging_records import LoggingRecords
lazy from heliograph.otel._auto_instrumentation.providers import LibraryExport, LibraryMetrics
lazy from heliograph.store import Store

_loss_log: Final = LossLogger("heliograph.otel")


class PipelineBackend(Backend):
    """Owns a pipeline, and creates the components that feed it."""

    uses_providers = False

    def __init__(
        self, catalog: Catalog, settings: Settings, options: Options, replaces: Sequence[Backend]
    ) -> None:
        parts = BridgeParts.from_options(catalog, options)
        super().__init__(parts)
        replaced = [backend for backend in replaces if isinstance(backend, PipelineBackend)]
        metrics = PipelineMetrics(parts, settings, [backend._metrics for backend in replaced])
        self._metrics: PipelineMetrics = metrics
        parts.metrics = metrics.aggregate
        parts.exponential = settings.exponential_histograms
        parts.define_metrics(options.metrics)
        self._worker_upkeep = metrics.create_worker_upkeep()
        self.pipeline: Pipeline = Pipeline(
            settings._replace(resource=metrics.resource),
            metrics.aggregate,
            parts.telemetry,
            before_collection=self.report,
            after_round=parts.report_undeclared,
            backoff=options.backoff,
            readings=metrics.readings,
            others=metrics.libraries,
            replaces=[backend.pipeline for backend in replaced],
        )
        metrics.pipeline = self.pipeline
        self.store: Store | None = self.pipeline.store
        if "metrics" in settings.destinations:  # each collection reports, so no ticker has to
            self._ticker = metrics.create_election()
        if settings.on_demand:
            parts.demand = Demand(
                parts.telemetry,
                watchers,
                self.pipeline.span_processors,
                self.pipeline.log_processors,
            )
        observations.max_length = max(observations.max_length, *_length_limits(settings))
        if "logs" in settings.destinations:
            parts.logs = parts.log_bridge_factory()(
                own=_log_destination(self.pipeline, settings, parts.demand),
                attribute_limits=settings.attribute_limits["logs"],
            )
        if "traces" in settings.destinations:
            parts.spans = parts.span_bridge_factory(options)(
                own=_span_destination(self.pipeline, settings, options, parts.demand),
                attribute_limits=settings.attribute_limits["traces"],
            )
        if metrics.libraries is not None:
            parts.library_export = _create_library_export(
                parts, self.pipeline, metrics.libraries, settings, options
            )

    @property
    def service_name(self) -> str:
        return str(self.resource.get(SERVICE_NAME, ""))

    @property
    def resource(self) -> Mapping[str, Any]:
        return self.pipeline.resource.attributes

    def flush(self, timeout: float) -> FlushResult:
        deadline = Deadline(time.monotonic() + timeout)
        wait = self.pipeline.begin_flush(deadline)
        processors = self._added_processors() if self._is_running else []
        wait_for_processors = begin_flush(processors, deadline)
        return _combine(wait(), wait_for_processors())

    def begin_shutdown(self, deadline: Deadline, *, flush_given: bool) -> Callable[[], FlushResult]:
        wait = self.pipeline.begin_shutdown(deadline)
        processors = self._added_processors() if flush_given else []
        return partial(self._finish_shutdown, wait, begin_flush(processors, deadline))

    def _added_processors(self) -> list[tuple[Signal, object]]:
        """Return the application's processors, whose exit handlers a signal or `os._exit` skips."""
        wrappers: dict[Signal, list[Any]] = {
            "traces": self.pipeline.span_processors,
            "logs": self.pipeline.log_processors,
        }
        return [
            (signal, wrapper.processor)
            for signal in wrappers
            for wrapper in wrappers[signal]
            if not wrapper.is_shut_down
        ]

    def _finish_shutdown(
        self, wait: Callable[[], FlushResult], wait_for_processors: Callable[[], FlushResult]
    ) -> FlushResult:
        """Wait for the final export, and release the metrics that it had to collect."""
        try:
            result = wait()
            if not (added := wait_for_processors()):
                reason = "; ".join(added.errors.values()) or added.status
                _loss_log.warning("The application's processors may have lost data: %s", reason)
            return _combine(result, added)
        finally:
            if self.parts.library_export is not None:
                global_providers().close(self.parts.library_export)
            self._release_worker_slot()

    def _release_worker_slot(self) -> None:
        """Leave the multiprocess directory, where this process would count as two workers."""
        aggregate = self.parts.aggregate
        # An update that a signal has interrupted still needs the slot.
        if aggregate is not None and aggregate.workers is not None and not aggregate.busy:
            aggregate.clear()
            with aggregate.workers.lock:
                aggregate.workers.restart()

    def follow(self, count: Callable[[], int]) -> Callable[[], int]:
        return self.pipeline.follow(count)

    def can_adopt_spans(self, previous: Backend) -> bool:  # noqa: ARG002 - an override
        return True  # a replaced pipeline forwards them to this one

    @contextmanager
    def taking_over(self, previous: Backend) -> Iterator[None]:
        if isinstance(previous, PipelineBackend):
            self._metrics.take_over(previous._metrics)
            previous.pipeline.forward_to(self.pipeline)
        yield
        if self.store is not None:
            with suppress(OSError):  # the store retries this periodically
                self.store.inherit()

    def finish_takeover(self, *, has_late_events: bool) -> None:
        self.pipeline.start_collecting(has_late_events=has_late_events)

    def health(self) -> Health:
        return replace(
            super().health(),
            signals=self.pipeline.reports.snapshot(),
            problem=None if self.store is None else self.store.problem,
        )

    def report(self) -> None:
        self.pipeline.reports.report()
        super().report()

    def _run_maintenance(self) -> None:
        if self._worker_upkeep is not None:
            self._worker_upkeep()
        super()._run_maintenance()
        warn_without_provider()
        if self.parts.library_export is not None:
            warn_missing_packages()  # the application may have imported more libraries since

    def _start_threads(self, *, is_fork: bool) -> None:
        if is_fork:
            self.pipeline.restart()
        else:
            self.pipeline.start()
        super()._start_threads(is_fork=is_fork)


def _combine(own: FlushResult, added: FlushResult) -> FlushResult:
    """Return the pipeline's result, with the failures of the application's processors."""
    status = worst_status([own.status, added.status])
    return replace(own, status=status, errors={**added.errors, **own.errors})


def _log_destination(pipeline: Pipeline, settings: Settings, demand: Demand | None) -> OwnLogging:
    put = pipeline.putter("logs")
    return OwnLogging(settings.resource, put, settings.log_limits, pipeline.log_processors, demand)


def _span_destination(
    pipeline: Pipeline, settings: Settings, options: Options, demand: Demand | None
) -> OwnTracing:
    return OwnTracing(
        settings.resource,
        pipeline.putter("traces"),
        pipeline.sampler,
        settings.span_limits,
        options.id_generator,
        processors=pipeline.span_processors,
        demand=demand,
    )


def _length_limits(settings: Settings) -> list[int]:
    """Return each length limit that the settings have for a string."""
    limits = [
        settings.span_limits.max_attribute_length,
        settings.span_limits.max_span_attribute_length,
        settings.log_limits.max_log_record_attribute_length,
    ]
    for own_limits in settings.attribute_limits.values():
        limits += [own_limits.text, own_limits.stacktrace]
    return [limit for limit in limits if isinstance(limit, int)]


def _create_library_export(
    parts: BridgeParts,
    pipeline: Pipeline,
    metrics: LibraryMetrics,
    settings: Settings,
    options: Options,
) -> LibraryExport:
    preload(library_points)  # for scrapes
    bound = BoundFields(parts.catalog, options.attribute_limits, parts.omitted_values)
    records = None
    if parts.logs is not None and settings.logging_level is not None:
        records = LoggingRecords(
            _log_destination(pipeline, settings, parts.demand),
            settings.attribute_limits["logs"],
            # The environment can only raise this limit, which is already low for a message.
            max(
                settings.attribute_limits["logs"].stacktrace,
                (options.attribute_limits or AttributeLimits()).stacktrace,
            ),
            parts.catalog.events,
            parts.logs.counts,
            bound,
            count_withheld=partial(pipeline.count_withheld, "logs"),
            level=settings.logging_level,
            code_attributes=settings.logging_code_attributes,
            unfit=parts.omitted_values,
        )

    def flush(timeout: float) -> object:
        restart_after_fork()
        return pipeline.flush(timeout)

    return LibraryExport(
        settings=settings._replace(sampler=pipeline.sampler),
        putter=pipeline.putter,
        flush=flush,
        metrics=metrics,
        bound=bound,
        records=records,
        ids=options.id_generator,
        span_processors=pipeline.span_processors,
        log_processors=pipeline.log_processors,
    )
