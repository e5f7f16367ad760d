# SPDX-License-Identifier: Apache-2.0
"""Sends copies of a signal to further exporters, as with `OTEL_TRACES_EXPORTER=otlp,console`.

Each of them has its own queue in memory and its own thread. It therefore receives every item once,
even while the main destination is unreachable, and it can't hold up that destination.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from heliograph._util.loss_logger import LossLogger
from heliograph._util.otlp_requests import Frame, Series
from heliograph.otel._delivery.batched_requests import Encoder
from heliograph.otel._delivery.delivery_policy import Decision, DeliveryPolicy, ExportStatus
from heliograph.otel._delivery.export_queues import (
    ExportSource,
    MetricBatches,
    PendingMetrics,
    Queue,
)
from heliograph.otel._delivery.export_reporter import OverflowWarning
from heliograph.otel._delivery.export_thread import Reports
from heliograph.otel._delivery.readings import CombinedMetricsSource, ReadingsBuffer, ReadingsQueue
from heliograph.otel._delivery.sdk_sender import SdkSender
from heliograph.otel._settings.backoff import Backoff
from heliograph.otel._settings.configuration import Settings, Signal
from heliograph.otel._settings.queueing import READINGS
lazy from heliograph.otel._settings.sdk_exporters import SdkExporter

_loss_log: Final = LossLogger("heliograph.otel")


class AdditionalExport(Reports):
    """The queues and the sender of one additional exporter.

    Attributes:
        queue: Receives the copies of spans, log records or readings.
    """

    def __init__(
        self, signal: Signal, exporter: SdkExporter, settings: Settings, backoff: Backoff
    ) -> None:
        self.signal: Signal = signal
        self._name = exporter.name
        self._is_failing = False
        self._overflow_warning = OverflowWarning(signal, exporter.name)
        self._metrics = MetricBatches()
        queueing = settings.queueing[signal]
        self.queue: Queue
        source: ExportSource
        if signal == "metrics":
            self.queue = ReadingsQueue(READINGS, self._nudge)
            source = CombinedMetricsSource(self.queue, self._metrics, queueing.delay)
        else:
            source = self.queue = _CopiesQueue(queueing, self._nudge)
        requests = Encoder(signal, source, queueing.batch)
        self.sender: SdkSender = SdkSender(
            signal, requests, exporter, DeliveryPolicy(backoff), self, queueing.delay
        )

    def put_metrics(self, batch: PendingMetrics) -> None:
        """Queue a batch that was collected for the main destination."""
        if self._metrics.queued() >= self.queue.capacity:
            self._metrics.drop("queue_full", batch.points)
        else:
            self._metrics.put(batch)
            self._nudge()

    def copy_readings(self, buffer: ReadingsBuffer) -> ReadingsBuffer:
        """Return a buffer that passes readings to both `buffer` and this export."""
        return _CopiedReadings(buffer, self.queue)

    def attempted(self, signal: Signal, count: int, duration: int, decision: Decision) -> None:  # noqa: ARG002 - an override
        """Log the first of a series of failures or drops."""
        self._overflow_warning.update(self.sender.source.dropped())
        has_failed = decision.result.status is not ExportStatus.DELIVERED
        if has_failed and not self._is_failing:
            _loss_log.warning("Cannot send %s to %s: %s", signal, self._name, decision.result.text)
        self._is_failing = has_failed

    def log_dropped(self) -> None:
        """Log how many items the exporter has missed, if any."""
        if dropped := sum(self.sender.source.dropped().values()):
            _loss_log.warning(
                "Exporter %s shut down; dropped %s: %d", self._name, self.signal, dropped
            )

    def _nudge(self) -> None:
        self.sender.nudge()


class _CopiesQueue(Queue):
    _watchers = ()  # they have already seen the originals


class _CopiedReadings:
    def __init__(self, buffer: ReadingsBuffer, copies: Queue) -> None:
        self._buffer = buffer
        self._copies = copies

    def series(self, frame: Frame, head: bytes) -> Series:
        return self._buffer.series(frame, head)

    def extend(self, points: Sequence[tuple[Series, bytes]]) -> None:
        self._buffer.extend(points)
        for point in points:
            self._copies.put(point)
