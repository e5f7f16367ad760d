# SPDX-License-Identifier: Apache-2.0
"""The built-in export pipeline: its queues and senders, flushing, shutdown and fork handling."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from opentelemetry.sdk.trace import SpanProcessor
from opentelemetry.sdk.trace.sampling import Sampler

from heliograph import Telemetry, __version__
from heliograph.metrics import Aggregate
from heliograph.otel._auto_instrumentation.transport_spans import without_transport
from heliograph.otel._auto_instrumentation.withholding import guard
from heliograph.otel._delivery.backpressure import Backpressure, WaitBudget
from heliograph.otel._delivery.batched_requests import Encoder, NoOpEncoder
from heliograph.otel._delivery.delivery_policy import DeliveryPolicy, RequestSource
from heliograph.otel._delivery.export_queues import ExportSource, MetricsSource, Queue
from heliograph.otel._delivery.export_reporter import EncodingReports, ExportReporter
from heliograph.otel._delivery.export_thread import FlushRequest, Sender
from heliograph.otel._delivery.health_reports import FlushResult, Status, worst_status
from heliograph.otel._delivery.key_rotation import is_same_recipient
from heliograph.otel._delivery.readings import (
    CombinedMetricsSource,
    ReadingsBuffer,
    ReadingsQueue,
    commit_older_readings,
)
from heliograph.otel._delivery.service_totals import ServiceMetricsSource
from heliograph.otel._delivery.transport import NullPoster, Poster
from heliograph.otel._process.deadline import Deadline
from heliograph.otel._process.exits import is_worker_exiting
from heliograph.otel._process.resource import ProcessResource
from heliograph.otel._process.signals import before_serving
from heliograph.otel._settings.backoff import Backoff
from heliograph.otel._settings.configuration import NO_ENDPOINT, Destination, Settings, Signal
from heliograph.otel._settings.queueing import Queueing
lazy from heliograph.otel._auto_instrumentation.providers import LibraryMetrics
lazy from heliograph.otel._delivery.additional_exports import AdditionalExport
lazy from heliograph.otel._delivery.disk_buffer_requests import DiskBufferRequests, DiskBufferWriter
lazy from heliograph.otel._delivery.sdk_sender import SdkSender
lazy from heliograph.otel._recording.tail_sampling import TailSampler, TailSampling
lazy from heliograph.store import Store

_WITHHELD: Final = "withheld"
_USER_AGENT: Final = f"heliograph/{__version__}"
# How long a stopped thread is given to exit, for example after its connection was closed.
_JOIN_TIMEOUT_S: Final = 0.05
# Deadline for an unscheduled export that no caller waits for.
_BACKGROUND_FLUSH_TIMEOUT_S: Final = 60.0


class Pipeline:
    """A queue and a sender thread for each signal.

    It calls `before_collection` when metrics are due, and `after_round` after each export round.
    """

    def __init__(
        self,
        settings: Settings,
        aggregate: Aggregate | None,
        telemetry: Telemetry,
        *,
        before_collection: Callable[[], None],
        after_round: Callable[[], None],
        backoff: Backoff | None = None,
        readings: ReadingsQueue | None = None,
        others: LibraryMetrics | None = None,
        replaces: Sequence[Pipeline] = (),
    ) -> None:
        self._replaced_sources = [old._aggregated for old in replaces if old._aggregated]
        self._exports_deltas = settings.temporality == "delta"
        self._stop_grace_s: dict[Sender, float] = {}
        # After a restart, they only continue with a shared directory or a stable instance ID.
        self._do_series_continue = (
            settings.multiprocess_dir is not None
            or settings.resource.configured_instance_id is not None
        )
        self._library_metrics = others
        self._before_collection = before_collection
        self._aggregate = aggregate
        self._readings = readings
        self.resource: ProcessResource = settings.resource
        self._senders: dict[Signal, Sender] = {}
        self._encoders: dict[Signal, Sender] = {}  # the same as `_senders` without a disk buffer
        self._queues: dict[Signal, Queue] = {}
        self._aggregated: MetricsSource | None = None
        self._additional: list[AdditionalExport] = []
        self.span_processors: list[SpanProcessor] = []
        """The global provider's processors, if it exports through this pipeline."""
        self._destinations = destinations = settings.destinations
        self.log_processors: list[Callable[[Any], None]] = []
        self._wait_budget = WaitBudget(self._total_released)
        if readings is not None:
            readings.backpressure = self._create_backpressure("metrics")
        self.store: Store | None = None
        if settings.disk_buffer is not None:
            sent = [name for name, target in destinations.items() if target.endpoint != NO_ENDPOINT]
            wait = Backpressure(lambda: True, self._wait_budget).wait
            self.store = Store(settings.disk_buffer, wait, signals=sent)
        self.reports: ExportReporter = ExportReporter(
            telemetry, self._senders, destinations, after_round, self.store
        )
        retry_backoff = backoff or Backoff()
        try:
            for signal, destination in destinations.items():
                self._create_additional_exports(signal, settings, retry_backoff)
                source = self._create_source(signal, settings, aggregate, readings)
                self._create_senders(
                    signal, destination, source, settings.queueing[signal], retry_backoff
                )
        except BaseException:
            if self.store is not None:
                self.store.close()
            raise
        self._closed = False
        self._withheld_at_flush: dict[Signal, int] = {}
        self.sampler: Sampler = settings.sampler
        self._whole_traces: TailSampler | None = None
        if "traces" in self._queues and (settings.tail_sampling or settings.health_checks):
            put = self._queue_putter("traces")
            self.sampler = self._whole_traces = TailSampler(
                settings.sampler,
                put if settings.transport_spans else without_transport(put),
                settings.tail_sampling or TailSampling(),
                settings.health_checks,
            )

    def _create_backpressure(self, signal: Signal) -> Backpressure:
        return Backpressure(partial(self.is_delivering, signal), self._wait_budget)

    def _total_released(self) -> int:
        readings = 0 if self._readings is None else self._readings.released()
        return readings + sum(queue.released() for queue in self._queues.values())

    def _create_additional_exports(
        self, signal: Signal, settings: Settings, backoff: Backoff
    ) -> None:
        for exporter in settings.destinations[signal].additional_exporters:
            self._additional.append(AdditionalExport(signal, exporter, settings, backoff))

    def _additional_exports(self, signal: Signal) -> list[AdditionalExport]:
        return [export for export in self._additional if export.signal == signal]

    def _create_source(
        self,
        signal: Signal,
        settings: Settings,
        aggregate: Aggregate | None,
        readings: ReadingsQueue | None,
    ) -> ExportSource:
        queueing = settings.queueing[signal]
        if signal != "metrics":
            backpressure = self._create_backpressure(signal)
            self._queues[signal] = Queue(queueing, partial(self.nudge, signal), backpressure)
            return self._queues[signal]
        assert aggregate is not None, "an aggregate exists whenever metrics are exported"
        endpoint = settings.destinations[signal].endpoint
        is_shared = aggregate.workers is not None and endpoint != NO_ENDPOINT
        create = partial(ServiceMetricsSource, endpoint=endpoint) if is_shared else MetricsSource
        before_batch = None if self.store is None else partial(commit_older_readings, self.store)
        self._aggregated = aggregated = create(
            aggregate,
            settings.resource,
            settings.temporality,
            queueing.batch,
            self._before_collection,
            self._library_metrics,
            before_batch=before_batch,
            staleness_markers=settings.staleness_markers,
            first_zeros=endpoint != NO_ENDPOINT,
            copy_to=[export.put_metrics for export in self._additional_exports(signal)],
            replaces=self._replaced_sources,
        )
        self._replaced_sources = []
        if readings is None:
            return aggregated
        return CombinedMetricsSource(readings, aggregated, queueing.delay)

    def _create_senders(
        self,
        signal: Signal,
        destination: Destination,
        source: ExportSource,
        queueing: Queueing,
        retry_backoff: Backoff,
    ) -> None:
        """Create a signal's sender, or with a disk buffer one to encode and one to deliver."""
        discards = destination.endpoint == NO_ENDPOINT
        requests = (NoOpEncoder if discards else Encoder)(signal, source, queueing.batch)
        if self.store is None or discards:
            self._encoders[signal] = self._senders[signal] = self._create_delivering_sender(
                signal, requests, destination, DeliveryPolicy(retry_backoff), queueing.delay
            )
            return
        writer = partial(DiskBufferWriter, signal, self.store)
        reports = EncodingReports(self.reports)
        self._encoders[signal] = Sender(
            signal, requests, writer, DeliveryPolicy(retry_backoff), reports, queueing.delay
        )
        buffered = DiskBufferRequests(signal, self.store, source)
        disk_buffer = self.store.settings
        in_order = disk_buffer.order == "time"
        delivery = DeliveryPolicy(
            retry_backoff, persistent=True, rate=disk_buffer.rate, in_order=in_order
        )
        self._senders[signal] = self._create_delivering_sender(
            signal, buffered, destination, delivery
        )
        self.store.on_put(signal, partial(self._on_buffered, signal))

    def _on_buffered(self, signal: Signal) -> None:
        # The disk buffer batches readings on its own schedule.
        source = self._aggregated
        if signal == "metrics" and source is not None and source.zeros is not None:
            source.zeros.note_sent()
            if source.has_new_series:
                self.nudge(signal)
        self._senders[signal].nudge()

    def _create_delivering_sender(
        self,
        signal: Signal,
        requests: RequestSource,
        destination: Destination,
        delivery: DeliveryPolicy,
        delay: float = 0.0,
    ) -> Sender:
        if destination.exporter is not None:
            return SdkSender(signal, requests, destination.exporter, delivery, self.reports, delay)
        if destination.endpoint == NO_ENDPOINT:
            return Sender(signal, requests, NullPoster, delivery, self.reports, delay)
        poster = partial(Poster, signal, destination, _USER_AGENT, compressed=delivery.persistent)
        return Sender(signal, requests, poster, delivery, self.reports, delay)

    def _threads(self) -> list[Sender]:
        # In a forked child, the queues for copies must be reset before anything is collected.
        additional = [export.sender for export in self._additional]
        return list(dict.fromkeys([*additional, *self._encoders.values(), *self._senders.values()]))

    def start(self) -> None:
        for sender in self._threads():
            sender.start()
        self._send_handover()
        workers = None if self._aggregate is None else self._aggregate.workers
        if workers is not None and workers.problem is not None:
            before_serving.append(self._start_stream)

    def _start_stream(self) -> None:
        """Start the stream that a server couldn't, because it loaded the application as root."""
        if isinstance(self._aggregated, ServiceMetricsSource) and not self._closed:
            self._aggregated.start_if_idle()
            self._send_handover()

    def _send_handover(self) -> None:
        if self._aggregated is not None and self._aggregated.queued():
            self.nudge("metrics")  # a stream's last totals must precede the next one's

    def putter(self, signal: Signal) -> Callable[[Any], None]:
        """Return the function that enqueues finished spans or log records. It never raises."""
        if signal == "traces" and self._whole_traces is not None:
            return self._whole_traces.take
        return self._queue_putter(signal)

    def _queue_putter(self, signal: Signal) -> Callable[[Any], None]:
        main = self._queues[signal]
        copies = [export.queue for export in self._additional_exports(signal)]

        def put_in_all(item: Any) -> None:
            main.put(item)
            for queue in copies:
                queue.put(item)

        put = put_in_all if copies else main.put
        # The application's processors only apply with auto-instrumentation.
        if self._library_metrics is None:
            return put
        return guard(signal, put, partial(self.count_withheld, signal))

    def count_withheld(self, signal: Signal) -> None:
        """Count an item that is not exported because it may not have been scrubbed."""
        self._queues[signal].drop(_WITHHELD, 1)

    def copy_readings(self, buffer: ReadingsBuffer) -> ReadingsBuffer:
        """Return `buffer`, wrapped so that any additional exporters receive its readings too."""
        for export in self._additional_exports("metrics"):
            buffer = export.copy_readings(buffer)
        return buffer

    def forward_to(self, successor: Pipeline) -> None:
        """Pass later and undelivered data to the pipeline that replaces this one.

        The final export still uses this pipeline's credentials, because the new ones may be another
        tenant's. If they are rejected, the data stays queued for a successor with a rotated key.
        """
        for signal in self._queues.keys() & successor._queues.keys():
            self._queues[signal].forward_to(successor._queues[signal])
            successors = successor._additional_exports(signal)
            for old, new in zip(self._additional_exports(signal), successors, strict=False):
                old.queue.forward_to(new.queue)
        for signal in self._destinations.keys() & successor._destinations.keys():
            if is_same_recipient(self._destinations[signal], successor._destinations[signal]):
                self._encoders[signal].has_successor = True
                if signal == "metrics":
                    self._forward_metrics(successor)

    def _forward_metrics(self, successor: Pipeline) -> None:
        if self._readings is not None and successor._readings is not None:
            self._readings.forward_to(successor._readings)
        source = self._aggregated
        # Shared totals stay in their directory.
        if source and successor._aggregated and not isinstance(source, ServiceMetricsSource):
            source.forward_to(successor._aggregated)
            self._do_series_continue |= self.resource.attributes == successor.resource.attributes
            if self._exports_deltas:
                # The collector may count an aborted request, which the successor would send again.
                self._stop_grace_s[self._senders["metrics"]] = self._destinations["metrics"].timeout

    def start_collecting(self, *, has_late_events: bool) -> None:
        """Collect metrics from now on, because the replaced pipelines have shut down."""
        if self._aggregated is not None:
            self._aggregated.start_collecting(has_late_events=has_late_events)

    def nudge(self, signal: Signal) -> None:
        """Wake a signal's sender because a full batch is ready. This never blocks."""
        self._encoders[signal].nudge()

    def is_delivering(self, signal: Signal) -> bool:
        """Return whether the current thread may block until a signal's queue has capacity."""
        return self._encoders[signal].is_delivering

    def follow(self, count: Callable[[], int]) -> Callable[[], int]:
        """Return a function that reports how much of `count` is exported or stored."""
        for sender in self._encoders.values():
            sender.follow(count)

        def settled() -> int:
            # Metrics don't hold the count back if they outlive the process anyway: multiprocess
            # metrics are in a file that the next process adds to, and fed ones stay at their
            # source.
            outlives = self._aggregate is not None and self._aggregate.outlives
            signals = self._encoders.keys() - ({"metrics"} if outlives else set())
            return min([self._encoders[signal].settled for signal in signals], default=count())

        return settled

    def export_soon(self, signal: Signal) -> None:
        """Trigger an export ahead of schedule. This never blocks."""
        self._flush_signal(signal, Deadline(time.monotonic() + _BACKGROUND_FLUSH_TIMEOUT_S))

    # -- Flush and shutdown -----------------------------------------------------------------------

    def flush(self, timeout: float) -> FlushResult:
        """Export all pending data, returning within `timeout` seconds in any case."""
        return self.begin_flush(Deadline(time.monotonic() + timeout))()

    def begin_flush(self, deadline: Deadline) -> Callable[[], FlushResult]:
        """Start exporting all pending data, and return a function that waits for the result."""
        if self._closed:
            return lambda: FlushResult("ok")
        return partial(self._wait, self._start_flush(deadline))

    def begin_shutdown(self, deadline: Deadline) -> Callable[[], FlushResult]:
        """Start the final flush, and return a function that waits for it and stops the senders."""
        if self._closed:
            return lambda: FlushResult("ok")
        self._closed = True
        if self._whole_traces is not None:
            self._whole_traces.release()
        if self._aggregated is not None:
            self._aggregated.ends_up_down_counters = not self._do_series_continue
        # A data loader starts new workers for every epoch. Each would wait for the collector, only
        # to report that it was idle, under a new instance ID.
        if self._aggregated is not None and is_worker_exiting():
            self._aggregated.skips_idle_status = not any(
                sender.source.queued() or sender.requests.delivered()
                for sender in self._senders.values()
            )
        return partial(self._finish_shutdown, self._start_flush(deadline, last=True))

    def _finish_shutdown(self, pending: _PendingFlush) -> FlushResult:
        result = self._wait(pending)
        for sender in self._threads():
            sender.stop(self._stop_grace_s.get(sender, 0.0))
        until = time.monotonic() + _JOIN_TIMEOUT_S
        for sender in self._threads():
            sender.join(max(0.0, until - time.monotonic()))
        if self.store is not None:
            self.store.close()
        self.reports.ended(self._dropped())
        for export in self._additional:
            export.log_dropped()
        # Stopping the senders dropped whatever was still queued in memory, so count again.
        dropped = {key: count - pending.dropped[key] for key, count in self._dropped().items()}
        queued = {signal: sender.source.queued() for signal, sender in self._senders.items()}
        return replace(result, dropped=dropped, queued=queued)

    def _start_flush(self, deadline: Deadline, *, last: bool = False) -> _PendingFlush:
        exported, dropped = self._exported(), self._dropped()
        flushes = {
            signal: self._flush_signal(signal, deadline, last=last) for signal in self._senders
        }
        additional = []
        for export in self._additional:
            # Metrics are only copied once the main sender has collected them.
            main = flushes[export.signal]
            after = (main.after or main) if export.signal == "metrics" else None
            additional.append(export.sender.request_flush(deadline, last=last, after=after))
        return _PendingFlush(flushes, additional, exported, dropped)

    def _flush_signal(
        self, signal: Signal, deadline: Deadline, *, last: bool = False
    ) -> FlushRequest:
        encoder, sender = self._encoders[signal], self._senders[signal]
        encoded = None if encoder is sender else encoder.request_flush(deadline, last=last)
        return sender.request_flush(deadline, last=last, after=encoded)

    def _wait(self, pending: _PendingFlush) -> FlushResult:
        outcomes: dict[Signal, Status] = {}
        errors: dict[Signal, str] = {}
        for signal, sender in self._senders.items():
            flush = pending.flushes[signal]
            outcomes[signal] = flush.wait()
            error = sender.error
            withheld = self._take_withheld(signal)
            if outcomes[signal] == "ok" and flush.after is not None:
                # Some data may not have reached the disk buffer.
                outcomes[signal] = flush.after.outcome
                error = self._encoders[signal].error
            if outcomes[signal] == "failed":
                errors[signal] = error or "unknown"
            elif outcomes[signal] == "ok" and withheld:
                outcomes[signal] = "failed"
                errors[signal] = f"withheld {withheld:,} that may not have been scrubbed"
        for flush in pending.additional:
            flush.wait()
        return FlushResult(
            worst_status(outcomes.values()),
            {key: count - pending.exported[key] for key, count in self._exported().items()},
            {key: count - pending.dropped[key] for key, count in self._dropped().items()},
            {signal: sender.source.queued() for signal, sender in self._senders.items()},
            errors,
        )

    def _take_withheld(self, signal: Signal) -> int:
        """Return the number of items that were withheld since the previous flush."""
        total = self._queues[signal].dropped().get(_WITHHELD, 0) if signal in self._queues else 0
        previous = self._withheld_at_flush.get(signal, 0)
        self._withheld_at_flush[signal] = total
        return total - previous

    def _exported(self) -> dict[Signal, int]:
        return {signal: sender.requests.delivered() for signal, sender in self._senders.items()}

    def _dropped(self) -> dict[Signal, int]:
        return {
            signal: sum(sender.source.dropped().values())
            for signal, sender in self._senders.items()
        }

    # -- Forks ------------------------------------------------------------------------------------

    def restart(self) -> None:
        """Restart in a forked child, with empty queues and zeroed counters."""
        self.resource.refresh()
        if self.store is not None:
            self.store.restart()
        self.reports.restart()
        self._withheld_at_flush.clear()
        if self._whole_traces is not None:
            self._whole_traces.restart()
        for sender in self._threads():
            sender.restart()


class _PendingFlush(NamedTuple):
    """A flush of all senders, with the counters as they were when it started."""

    flushes: Mapping[Signal, FlushRequest]
    additional: list[FlushRequest]
    exported: Mapping[Signal, int]
    dropped: Mapping[Signal, int]
