# SPDX-License-Identifier: Apache-2.0
"""Export of multiprocess metrics: one worker exports the totals of all of them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

lazy from opentelemetry.sdk.resources import Resource

from heliograph._util.loss_logger import LossLogger
from heliograph.metrics._points import TIMESTAMP_RESOLUTION_NS, NumberPoint, is_total
from heliograph.otel._delivery.export_queues import MetricBatch, MetricsSource
from heliograph.otel._delivery.first_zeros import zero_of
from heliograph.otel._delivery.staleness_markers import mark_ended
from heliograph.otel._process.resource import ProcessResource, ServiceResource
lazy from heliograph.metrics import Aggregate, MetricPoints
lazy from heliograph.metrics._shared.export_stream import ExportStream, Handover, StreamExport
lazy from heliograph.metrics._shared.workers import Workers

_loss_log: Final = LossLogger("heliograph.otel")
# How long to wait while another worker exports. After a timeout, the next interval tries again.
_TURN_TIMEOUT_S: Final = 10.0


class ServiceMetricsSource(MetricsSource):
    """The aggregated metrics of all workers, which only one worker exports at a time.

    *   The leader exports them at each interval. It holds a lock, which the kernel releases if it
        dies. The other workers try to acquire that lock once a second (see `LeaderElection`).
    *   Every worker also exports them on flush and at shutdown, so the last worker to exit exports
        the final totals.
    *   Workers take turns collecting and sending. Otherwise, the collector could receive a newer
        total before an older one.
    *   The directory's `ExportStream` decides on their resource, and on the part to export.
    """

    _end_turn: Callable[[], object] | None
    _export: StreamExport | None
    """What the current turn exports."""

    def __init__(
        self,
        aggregate: Aggregate,
        resource: ProcessResource,
        *arguments: Any,
        endpoint: str,
        **options: Any,
    ) -> None:
        super().__init__(aggregate, resource, *arguments, **options)
        assert aggregate.workers is not None, "the pipeline only uses this class with workers"
        assert isinstance(resource, ServiceResource), "workers share their resource"
        self._workers = aggregate.workers
        self._process_resource = resource.process
        self._stream = ExportStream(self._workers, lambda: resource.attributes, endpoint)
        self.start_if_idle()

    def start_if_idle(self) -> None:
        """Take over the directory's stream if the service was stopped."""
        self._stream.start_if_idle(self._collect_aggregate)

    def _collect(self, until: float | None) -> Sequence[MetricPoints]:
        if until is None:
            if not self._workers.exports():
                self._stream.skip_export()
                return ()
            until = time.monotonic() + _TURN_TIMEOUT_S
        self._end_turn = self._workers.take_turn(until)
        return () if self._end_turn is None else super()._collect(until)

    def _collect_aggregate(self) -> Sequence[MetricPoints]:
        metrics = self._aggregate.collect_stream(self._stream)
        for metric in metrics:
            _settle_number_type(metric)
        self._export = export = self._stream.take_export()
        # Without a stream, these are the metrics of a worker that can't use the directory.
        resource = None if export is None else export.resource
        self._resource = ServiceResource(self._process_resource, self._workers, resource)
        if export is None:
            return metrics
        if self.zeros is not None:
            self.zeros.collected_ns = export.previous_ns
        return metrics if export.handover is None else self._hand_over(export.handover, metrics)

    def _hand_over(
        self, handover: Handover, metrics: Sequence[MetricPoints]
    ) -> Sequence[MetricPoints]:
        """Enqueue the old stream's last points and the new one's zeros, and return the gauges."""
        totals: list[MetricPoints] = []
        others: list[MetricPoints] = []
        for metric in metrics:
            is_shared_total = is_total(metric) and not self._aggregate.is_fed(metric)
            (totals if is_shared_total else others).append(metric)
        new_resource = self._resource
        self._resource = ServiceResource(self._process_resource, self._workers, handover.resource)
        self._end_stream(handover, totals)
        self._resource = new_resource
        # With a configured instance ID, both streams have the same series, so their times differ.
        self._enqueue_final(map(_start_from_zero, totals))
        if not self._copy_to:  # this worker may exit before they are delivered
            self._stream.mark_unsent_zeros(self._stream.start_ns - 1)
        for metric in others:
            for point in metric.points:
                point.time += TIMESTAMP_RESOLUTION_NS
        time.sleep(2 * TIMESTAMP_RESOLUTION_NS / 1e9)  # the next export's time must differ too
        return others

    def _end_stream(self, handover: Handover, totals: Sequence[MetricPoints]) -> None:
        gauges = self._aggregate.select_shared(handover.gauges)
        for gauge in gauges:
            _settle_number_type(gauge)
        markers = list(map(mark_ended, gauges))
        if handover.sends_totals and self.zeros is not None:
            self._enqueue_final(self.zeros.update(totals, self._starts_at_zero))
        self._enqueue_final([*totals, *markers] if handover.sends_totals else markers)
        if handover.drops_totals:
            self.drop("shutdown", sum(len(metric.points) for metric in totals))
            _loss_log.warning(
                "The pushed totals start again from zero, after a change of the endpoint, an "
                "upgrade of heliograph or a long downtime. Any events since the last successful "
                "export only appear in /metrics."
            )

    def _starts_at_zero(self, metric: MetricPoints) -> bool:
        if self._export is not None and not self._aggregate.is_fed(metric):
            identity = metric.scope.name, metric.name
            if identity in self._export.event_metrics:  # even if only another worker has it
                return True
        return super()._starts_at_zero(metric)

    def _enqueue_zeros(self, zeros: Sequence[MetricPoints]) -> None:
        # Other exporters get the values regardless, so they must not get the zeros a second time.
        if self._export is None or self._copy_to:
            super()._enqueue_zeros(zeros)
        elif zeros:
            self._stream.mark_unsent_zeros(self._export.previous_ns)
            self._enqueue_metrics(zeros, _convert_zeros)

    def release(self, count: int) -> None:
        had_zeros = self._has_zeros()
        super().release(count)
        if had_zeros and not self._has_zeros():
            self._stream.clear_unsent_zeros()

    def _has_zeros(self) -> bool:
        return any(batch.convert is _convert_zeros for batch in self._pending.copy())

    def finish(self) -> None:
        """End the turn. The next one collects new totals, which replace the unsent ones."""
        super().finish()
        if self._end_turn is not None:
            if self._export is not None and not self.queued():
                self._stream.mark_delivered()
                self._stream.clear_unsent_zeros()
            self._discard_superseded()
            self._end_turn()
            self._end_turn = None

    def restart(self) -> None:
        """Reset the state in a forked child, because the current turn belongs to the parent."""
        super().restart()
        self._end_turn = None
        self._export = None

    def close(self) -> int:
        """Give up the leadership, so that another worker can take over."""
        self._workers.leave_export()
        return super().close()


def _convert_zeros(metrics: Iterable[Any], resource: Resource) -> MetricBatch:
    """Convert zeros that only stay queued for one turn. This function identifies their batches."""
    return MetricBatch(metrics, resource)


def _start_from_zero(metric: MetricPoints) -> MetricPoints:
    zeros = [zero_of(point, point.time + TIMESTAMP_RESOLUTION_NS) for point in metric.points]
    return replace(metric, points=tuple(zeros))


def _settle_number_type(metric: MetricPoints) -> None:
    """Convert a metric's values to floats, unless they are known to be integers.

    Shared cells don't record the type, so a total of floats would read as an integer whenever it is
    whole. Consumers such as the cumulativetodelta processor track each type as a separate series.
    """
    if metric.instrument != "counter" and not metric.definition.whole:
        for point in metric.points:
            if isinstance(point, NumberPoint):
                point.value = float(point.value)


class LeaderElection:
    """A periodic task that tries to become the exporting worker, and then triggers an export."""

    def __init__(
        self,
        workers: Workers,
        export: Callable[[], object] | None,
        observe: Callable[[], object] | None = None,
    ) -> None:
        self._workers = workers
        self._observe = observe
        self._export = export
        self._leader_pid = 0
        self._pid = os.getpid()

    def __call__(self) -> None:
        if self._pid != os.getpid():  # pragma: no cover - a child reports no coverage
            # Join only after the fork, so that the workers' user owns the directory. The server
            # that forked them may run as another user, and its first report would create it.
            self._pid = os.getpid()
            self._workers.join()
            if self._observe is not None:
                self._observe()  # soon after the fork, to separate inherited totals from new ones
        if self._export is None:
            return
        # Storing the PID instead of a flag lets a forked child notice that the parent was leader.
        leader_pid = os.getpid() if self._workers.exports() else 0
        if leader_pid not in {0, self._leader_pid}:
            self._export()
        self._leader_pid = leader_pid
