# SPDX-License-Identifier: Apache-2.0
"""In-memory buffers for pending exports: a bounded queue, and the metrics of an aggregate.

The sender peeks at a batch and only removes it once the attempt has a final result, so a failed
attempt can be retried without losing data.
"""

from __future__ import annotations

import math
import threading
import time
from _thread import RLock
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple, Protocol

lazy from opentelemetry.sdk.metrics.export import MetricsData
lazy from opentelemetry.sdk.resources import Resource

from heliograph.otel._delivery.delivery_policy import OVERSIZED_RESPONSE, ExportResult, ExportStatus
from heliograph.otel._delivery.first_zeros import FirstZeros
from heliograph.otel._delivery.item_sizes import measure_item
from heliograph.otel._delivery.memory_budget import MemoryBudget
from heliograph.otel._delivery.queue_stats import QueueStats
from heliograph.otel._delivery.staleness_markers import StalenessTracker, end_up_down_counters
lazy from heliograph.metrics import Aggregate, MetricPoints
lazy from heliograph.metrics._points import Temporality
lazy from heliograph.otel._auto_instrumentation.providers import LibraryMetrics
lazy from heliograph.otel._delivery.backpressure import Backpressure
lazy from heliograph.otel._recording.sdk_metrics import scoped_metrics_data
lazy from heliograph.otel._settings.queueing import Queueing

type _Converter = Callable[[Iterable[Any], Resource], "MetricBatch | MetricsData"]

# How many unsent batches of final totals (see `MetricsSource`) are carried over to the next
# collection. Older ones are dropped and counted.
_MAX_FINAL_BATCHES: Final = 100
# With this many unsent batches of deltas, even a flush doesn't collect more.
_MAX_DELTA_BATCHES: Final = 100
# While a request is in flight, a queue only reads the clock for one in this many items.
_ITEMS_PER_STALL_CHECK: Final = 32
# The prefixes of the metrics that a bridge reports even if the application emits nothing.
_STATUS_METRICS: Final = (
    "heliograph.otel.kept.",
    "heliograph.otel.queue.",
    "heliograph.otel.span.open",
    "heliograph.service.uptime",
)

watchers: Final[list[Callable[[Any], None]]] = []
"""Callbacks, such as the live page's, that get every span and log record, even dropped ones."""


class ExportSource(QueueStats, Protocol):
    """A buffer from which a sender reads batches to export."""

    def gather(self, *, early: bool = False, until: float | None = None) -> None:
        """Prepare the items for an export round."""

    def finish(self) -> None:
        """Finish the round. Nothing more is sent until the next call to `gather`."""

    def enqueued(self) -> int:
        """Return the total number of items ever enqueued, including those still queued."""
        ...

    def released(self) -> int:
        """Return the total number of items that have left the queue, delivered or not."""
        ...

    def batch(self, max_items: int) -> tuple[Any, int] | None:
        """Peek at the next batch without removing it.

        Returns:
            The batch in the exporter's input format and its item count, or None if there is none.
        """
        ...

    def front(self, count: int) -> Any:
        """Peek at the first `count` remaining items of the current batch, or None after `close`."""

    def release(self, count: int) -> None:
        """Remove the first `count` items of the current batch."""

    def reject(self, count: int, result: ExportResult) -> bool:
        """Handle the first `count` items after a failure that is not transient.

        Returns:
            Whether they were set aside until the next item shows if the collector accepts any.
        """
        ...

    def drop(self, reason: str, count: int) -> None:
        """Record that `count` items will never be exported."""

    def close(self) -> int:
        """Stop accepting items, drop the queued ones, and return how many were dropped."""
        ...

    def restart(self) -> None:
        """Reset the buffer in a forked child, because the queued items belong to the parent."""


class _BaseSource:
    """Base class that counts a source's released and dropped items."""

    def restart(self) -> None:
        self._released = 0
        # The lock is reentrant because a signal handler or a finalizer may end a span mid-update.
        self._lock = RLock()
        self._dropped: Counter[str] = Counter()

    def gather(self, *, early: bool = False, until: float | None = None) -> None:
        pass

    def finish(self) -> None:
        pass

    def batch(self, max_items: int) -> tuple[Any, int] | None:
        raise NotImplementedError

    def front(self, count: int) -> Any:
        batch = self.batch(count)
        return None if batch is None else batch[0]

    def release(self, count: int) -> None:
        raise NotImplementedError

    def reject(self, count: int, result: ExportResult) -> bool:
        self.release(count)
        self.drop("unencodable" if result.status is ExportStatus.UNENCODABLE else "refused", count)
        return False

    def released(self) -> int:
        return self._released

    def drop(self, reason: str, count: int) -> None:
        with self._lock:
            self._dropped[reason] += count

    def dropped(self) -> Mapping[str, int]:
        with self._lock:
            return dict(self._dropped)


class Queue(_BaseSource):
    """A bounded queue of spans, log records or readings that drops and counts any overflow.

    While its sender is stalled (see `set_stall_time`), the queue is also full if its items have
    used up the memory budget. Items that are already queued are never dropped for that reason.

    Args:
        queueing: The queue's capacity, memory budget and batch size.
        on_batch_ready: Called whenever an added item leaves at least one full batch in the queue.
            It must not block.
        backpressure: Lets the emitting thread wait for free capacity. If None, a full queue drops
            new items immediately.
    """

    _watchers: Sequence[Callable[[Any], None]] = watchers

    def __init__(
        self,
        queueing: Queueing,
        on_batch_ready: Callable[[], None],
        backpressure: Backpressure | None = None,
    ) -> None:
        self._last_batch_index = queueing.batch - 1
        self._on_batch_ready = on_batch_ready
        self.backpressure = backpressure
        self.capacity: int = queueing.size
        self._max_bytes = queueing.max_bytes
        self._successor: Queue | None = None
        self.restart()

    def restart(self) -> None:
        super().restart()
        self._items: deque[Any] = deque()
        self._closed = False
        self._rotations = 0
        self._budget = MemoryBudget(self._items, self._max_bytes)
        self.set_stall_time(math.inf)

    def set_stall_time(self, stall_time: float) -> None:
        """Apply the memory budget from this time on the monotonic clock, which may be infinity."""
        self._stall_time = stall_time
        # Below this length, `put` checks nothing else, which keeps a healthy export fast.
        self._unchecked_length = self.capacity if stall_time == math.inf else 0

    def put(self, item: Any) -> None:
        """Add an item, or drop it if the queue is closed or stays full.

        This method never raises, and only blocks to apply backpressure. Concurrent callers can each
        exceed the capacity by one item, which is not worth the cost of a lock.
        """
        items = self._items
        if self._watchers and self._successor is None:
            for watch in self._watchers:
                watch(item)
        if self._closed:
            self._forward_or_drop(item)
        elif (length := len(items)) >= self._unchecked_length and not self._admit():
            self.drop("queue_full", 1)
        else:
            items.append(item)
            if length >= self._last_batch_index:
                self._on_batch_ready()

    def forward_to(self, successor: Queue) -> None:
        """Pass all later items to another queue. The queued ones follow when this one closes."""
        self._successor = successor
        self._closed = True

    def _forward_or_drop(self, item: Any) -> None:
        latest = self
        while latest._successor is not None:
            latest = latest._successor
        if latest is self:
            self.drop("shutdown", 1)
        else:
            latest.put(item)

    def _admit(self) -> bool:
        """Return whether another item may be added, if necessary after waiting for capacity."""
        length = len(self._items)
        if length < self.capacity and time.monotonic() < self._stall_time:
            self._unchecked_length = min(length + _ITEMS_PER_STALL_CHECK, self.capacity)
            return True
        return not self._is_full() or self._wait_for_capacity()

    def _wait_for_capacity(self) -> bool:
        backpressure = self.backpressure
        return (
            backpressure is not None
            and backpressure.wait(self._is_full, self.released)
            and not self._closed
        )

    def _is_full(self) -> bool:
        if len(self._items) >= self.capacity:
            return True
        is_stalled = time.monotonic() >= self._stall_time
        return is_stalled and self._budget.is_exhausted(self._released + self._rotations)

    def enqueued(self) -> int:
        return self._released + len(self._items)

    def batch(self, max_items: int) -> tuple[Any, int] | None:
        # Iterating over the deque would raise if another thread appended to it. Indexing is safe
        # because only the sender removes items, so the positions at the front are stable.
        pending = self._items
        items = [pending[position] for position in range(min(max_items, len(pending)))]
        return (items, len(items)) if items else None

    def release(self, count: int) -> None:
        with suppress(IndexError):  # a concurrent `close` already counted the items as dropped
            for _ in range(count):
                self._items.popleft()
        self._released += count

    def move_first_to_back(self) -> None:
        """Let the other queued items overtake the first one."""
        self._items.rotate(-1)
        self._rotations += 1

    def move_large_to_back(self, min_bytes: int) -> set[int]:
        """Move the items above `min_bytes` to the back, smallest first, and return their `id`s."""
        items = self.front(len(self._items)) or []
        sizes = {id(item): size for item in items if (size := measure_item(item)) > min_bytes}
        items.sort(key=lambda item: sizes.get(id(item), 0))
        with self._lock, suppress(IndexError):  # a concurrent `close` has removed the items
            for position, item in enumerate(items):
                self._items[position] = item
        return set(sizes)

    def queued(self) -> int:
        return len(self._items)

    def close(self) -> int:
        self._closed = True
        with self._lock:
            if (successor := self._successor) is not None and not successor._closed:
                with suppress(IndexError):  # all items have been moved
                    while not successor._is_full():
                        successor._items.append(self._items.popleft())
            remaining = len(self._items)
            self._items.clear()
        self.drop("shutdown", remaining)
        return remaining


class MetricBatch(NamedTuple):
    """Metrics collected from an aggregate, and the resource that reports them."""

    metrics: Iterable[MetricPoints]
    resource: Resource


class PendingMetrics(NamedTuple):
    """Unsent metrics, which are either an aggregate's or the SDK's `(scope, metric)` pairs."""

    metrics: list[Any]
    points: int
    convert: _Converter
    resource: Resource
    newest_ns: int
    """The timestamp of the newest point."""
    is_final: bool = False
    """Whether no later collection contains these points."""

    def slice(self, start: int, stop: int) -> PendingMetrics:
        """Return the batch with only the points from `start` to `stop`, counted across metrics."""
        selected = []
        offset = 0
        for metric in self.metrics:
            points = _points_of(metric)
            points_in_range = points[max(0, start - offset) : max(0, stop - offset)]
            if len(points_in_range) == len(points) > 0:
                selected.append(metric)
            elif points_in_range:
                selected.append(_with_points(metric, points_in_range))
            offset += len(points)
        return self._replace(metrics=selected, points=stop - start)


class MetricBatches(_BaseSource):
    """A queue of collected metrics, whose items are their points. The caller limits its size."""

    capacity = 0

    def __init__(self, before_batch: Callable[[int], None] | None = None) -> None:
        self._before_batch = before_batch
        self.restart()

    def restart(self) -> None:
        super().restart()
        self._pending: deque[PendingMetrics] = deque()
        self._enqueued = 0

    def put(self, batch: PendingMetrics) -> None:
        self._pending.append(batch)
        self._enqueued += batch.points

    def enqueued(self) -> int:
        return self._enqueued

    def next_time(self) -> int | None:
        """Return the timestamp of the next batch's newest point, or None if there is no batch."""
        try:
            return self._pending[0].newest_ns
        except IndexError:
            return None

    def batch(self, max_items: int) -> tuple[Any, int] | None:
        try:
            first = self._pending[0]
        except IndexError:
            return None
        if self._before_batch is not None:
            self._before_batch(first.newest_ns)
        if first.points > max_items:
            first = first.slice(0, max_items)
        return first.convert(first.metrics, first.resource), first.points

    def release(self, count: int) -> None:
        with suppress(IndexError):  # a concurrent `close` already counted the items as dropped
            first = self._pending[0]
            if count < first.points:
                self._pending[0] = first.slice(count, first.points)
            else:
                self._pending.popleft()
        self._released += count

    def queued(self) -> int:
        # The sender thread may be mutating the deque. Take a snapshot with `copy()`, because
        # `list()` can raise in that case on free-threaded builds.
        return sum(batch.points for batch in self._pending.copy())

    def close(self) -> int:
        remaining = self.queued()
        self._pending.clear()
        self.drop("shutdown", remaining)
        return remaining


class MetricsSource(MetricBatches):
    """Collects an aggregate's metrics and splits them into batches that a collector accepts.

    What happens to unsent batches at the next collection depends on the temporality:

    *   Cumulative batches are replaced, because the new totals supersede them. The exception is the
        final totals of a series that has expired, or was reset because its node restarted. No later
        collection contains those, so they stay queued, as do staleness markers and first zeros.
    *   Delta batches can't be replaced without losing data, so collection is skipped until they
        have been sent. New measurements accumulate in the aggregate in the meantime. A flush does
        collect them, because it may be the last one.

    Either way, memory use depends on the number of series and not on the length of an outage.

    A batch also stays queued while the collector rejects the credentials. After another rejection,
    a final batch is set aside, so that it can't block the others. It is retried in each round until
    the collector accepts another batch, and then once more.

    A replacement collects nothing until the replaced bridges have made their final export. It then
    takes over what they couldn't deliver to the same recipient, with their resource.

    Batches are sent oldest first, because Prometheus rejects a whole request if any of its points
    is older than the newest one in the previous request. For the same reason, `before_batch` is
    called with the time of a batch's newest point, so that it can send older data first.

    Each function in `copy_to` receives every batch as soon as it has been collected.

    Attributes:
        zeros: Creates the zeros of new totals, or is None if they don't need any.
    """

    skips_idle_status: bool = False
    """Whether to export nothing if the bridge's status is all there is."""
    ends_up_down_counters: bool = False
    """Whether the next process has other series, to which these must not be added."""

    def __init__(
        self,
        aggregate: Aggregate,
        resource: Resource,
        temporality: Temporality,
        batch_size: int,
        before_collect: Callable[[], None],
        others: LibraryMetrics | None = None,
        *,
        before_batch: Callable[[int], None] | None = None,
        staleness_markers: bool = False,
        first_zeros: bool = True,
        copy_to: Sequence[Callable[[PendingMetrics], None]] = (),
        replaces: Sequence[MetricsSource] = (),
    ) -> None:
        self._aggregate = aggregate
        self._resource = resource
        aggregate.retain_final_totals()
        self._staleness_markers = staleness_markers
        has_zeros = first_zeros and temporality != "delta"
        self.zeros: FirstZeros | None = FirstZeros(aggregate.is_inherited) if has_zeros else None
        self._copy_to = copy_to
        self._temporality: Temporality = temporality
        self._batch_size = batch_size
        self._before_collect = before_collect
        self._library_metrics = others
        if others is not None:
            self._convert_sdk_metrics = scoped_metrics_data
        super().__init__(before_batch)
        if replaces:
            self._replaced.extend(replaces)
            self._may_collect.clear()

    def restart(self) -> None:
        super().restart()
        self._set_aside: list[PendingMetrics] = []
        self._replaced: deque[MetricsSource] = deque()
        self._successor: MetricsSource | None = None
        self._may_collect = threading.Event()
        self._may_collect.set()
        self._is_closed = False
        self._has_run_on_schedule = False
        self._has_uncollected = False
        """Whether the aggregate may have values that are neither queued nor delivered."""
        self._staleness = StalenessTracker()
        self._series_count = 0
        if self._library_metrics is not None:
            self._library_metrics.restart()

    def gather(self, *, early: bool = False, until: float | None = None) -> None:
        """Collect the metrics. An early round only adds the zeros of new totals.

        Such a round sends readings, after which a zero with an older time would be out of order.
        """
        timeout = None if until is None else max(0.0, until - time.monotonic())
        if not self._may_collect.wait(timeout) or self._is_closed:
            return
        self._take_over()
        if not early:
            self._collect_all(until)
        elif self.zeros is not None and self.has_new_series:
            self._series_count = self._aggregate.series
            self.zeros.wait_for_room()
            metrics = self._aggregate.scrape().metrics
            self._enqueue_final(self.zeros.update(metrics, self._starts_at_zero, is_peek=True))
        if self.zeros is not None and (early or self._pending):
            self.zeros.note_sent()

    def finish(self) -> None:
        self._restore_set_aside()

    def _restore_set_aside(self) -> None:
        set_aside, self._set_aside = self._set_aside, []
        self._pending.extendleft(reversed(set_aside))

    def release(self, count: int) -> None:
        super().release(count)
        self._pending.extend(batch._replace(is_final=False) for batch in self._set_aside)
        self._set_aside = []

    def reject(self, count: int, result: ExportResult) -> bool:
        if result.blames_credentials:
            return False
        self._has_uncollected = True
        set_aside, self._set_aside = self._set_aside, []  # only a delivery may release them
        first = next(iter(self._pending.copy()), None)  # unless the source has just been closed
        may_retry = result.status is ExportStatus.NON_RETRYABLE and result != OVERSIZED_RESPONSE
        if first is None or not (first.is_final and may_retry and self.zeros):
            super().reject(count, result)
            self._set_aside = set_aside
            return False
        self.release(count)
        self._released -= count
        self._set_aside = _append_part(set_aside, first.slice(0, count))
        return True

    def forward_to(self, successor: MetricsSource) -> None:
        """Leave what the final export doesn't deliver to a source that `replaces` this one."""
        self._successor = successor
        self._has_uncollected = True

    def start_collecting(self, *, has_late_events: bool) -> None:
        """Note that the replaced bridges have shut down, though events may still reach them."""
        for previous in self._replaced.copy():
            previous._has_uncollected |= has_late_events
        self._may_collect.set()

    def close(self) -> int:
        self._is_closed = True
        self._may_collect.set()
        self._take_over()
        self._restore_set_aside()  # only the sender's thread may finish a round
        if self._successor is not None and not self._successor._is_closed:
            return 0
        return super().close()

    def _take_over(self) -> None:
        """Queue the undelivered metrics of the replaced bridges."""
        with self._lock:
            replaced, self._replaced = self._replaced, deque()
        for previous in replaced:
            if previous._successor is self and previous._is_closed:
                if previous._has_uncollected:
                    previous._enqueue_final(previous._collect_with_zeros(None))
                undelivered, previous._pending = previous._pending, deque()
                for batch in sorted(undelivered.copy(), key=lambda batch: batch.newest_ns):
                    self.put(batch._replace(is_final=True))
            if self.zeros is not None and previous.zeros is not None:
                self.zeros.follow(previous.zeros)

    @property
    def has_new_series(self) -> bool:
        """Whether an early round may find totals that need a zero."""
        return self._aggregate.workers is None and self._aggregate.series != self._series_count

    def _collect_all(self, until: float | None) -> None:
        self._before_collect()
        self._series_count = self._aggregate.series
        if self._temporality != "delta":
            self._discard_superseded()
        elif self._pending and (until is None or len(self._pending) >= _MAX_DELTA_BATCHES):
            return
        metrics = self._collect_with_zeros(until)
        is_idle = self.skips_idle_status and all(
            metric.name.startswith(_STATUS_METRICS) for metric in metrics
        )
        if not is_idle:
            self._enqueue_metrics(metrics, MetricBatch)
        # A short job only exports at its end, so a marker would hide its result.
        if self.ends_up_down_counters and self._has_run_on_schedule:
            self._enqueue_final(end_up_down_counters(metrics))
        self._has_run_on_schedule |= until is None
        if self._library_metrics is not None:
            self._enqueue_metrics(self._library_metrics.collect(), self._convert_sdk_metrics)
            started_ns = time.time_ns()
            backdated, current = _separate_backdated(
                self._library_metrics.prometheus.collect(), started_ns
            )
            self._enqueue_metrics(backdated, MetricBatch)
            self._enqueue_metrics(current, MetricBatch)
        if is_idle and self._pending:  # a library has reported something
            self._enqueue_metrics(metrics, MetricBatch)
        self._pending = deque(sorted(self._pending.copy(), key=lambda batch: batch.newest_ns))

    def _collect_with_zeros(self, until: float | None) -> Sequence[MetricPoints]:
        """Return the aggregate's metrics, and enqueue the zeros and final totals before them."""
        self._has_uncollected = False
        if self.zeros is not None:
            self.zeros.wait_for_room()
        metrics = self._collect(until)
        # Afterward, so that a series which expires during the collection is in one of the two.
        ended = self._aggregate.ended(self._temporality)
        if self.zeros is not None:
            self._enqueue_zeros(self.zeros.update(metrics, self._starts_at_zero, ended=ended))
        self._enqueue_final(ended)
        if self.zeros is not None:
            counted = list(filter(self._starts_at_zero, metrics))
            self._enqueue_final(self.zeros.restart_returned(ended, counted))
        return metrics

    def _discard_superseded(self) -> None:
        """Discard the unsent cumulative batches, except for final totals, markers and zeros."""
        final = [batch for batch in self._pending if batch.is_final]
        if overflow := final[:-_MAX_FINAL_BATCHES]:
            self.drop("queue_full", sum(batch.points for batch in overflow))
            del final[:-_MAX_FINAL_BATCHES]
        self._released += self.queued() - sum(batch.points for batch in final)
        self._pending = deque(final)

    def _collect(self, until: float | None) -> Sequence[MetricPoints]:  # noqa: ARG002 - see below
        """Collect the points to export, and enqueue markers for the series that have ended.

        `until` is a deadline for subclasses that block.
        """
        metrics = self._collect_aggregate()
        if self._staleness_markers:
            self._enqueue_final(self._staleness.update(metrics))
        return metrics

    def _starts_at_zero(self, metric: MetricPoints) -> bool:
        return self._aggregate.is_counted_from_zero(metric)

    def _enqueue_zeros(self, zeros: Sequence[MetricPoints]) -> None:
        self._enqueue_final(zeros)

    def _enqueue_final(self, metrics: Iterable[MetricPoints]) -> None:
        """Enqueue points that no later collection contains."""
        self._enqueue_metrics(metrics, MetricBatch, is_final=True)

    def _collect_aggregate(self) -> Sequence[MetricPoints]:
        return self._aggregate.collect(self._temporality)

    def _enqueue_metrics(
        self, metrics: Iterable[Any], convert: _Converter, *, is_final: bool = False
    ) -> None:
        batch: list[Any] = []
        size = 0
        for metric in metrics:
            points = len(_points_of(metric))
            if size and size + points > self._batch_size:
                self._enqueue_batch(batch, size, convert, is_final=is_final)
                batch, size = [], 0
            batch.append(metric)
            size += points
        if size:
            self._enqueue_batch(batch, size, convert, is_final=is_final)

    def _enqueue_batch(
        self, batch: list[Any], size: int, convert: _Converter, *, is_final: bool
    ) -> None:
        newest_ns = max(map(_newest_time, batch))
        pending = PendingMetrics(batch, size, convert, self._resource, newest_ns, is_final)
        self.put(pending)
        for put_copy in self._copy_to:
            put_copy(pending)


def _append_part(batches: list[PendingMetrics], part: PendingMetrics) -> list[PendingMetrics]:
    """Append a part of a batch, joining it to the previous part if the batch was bisected."""
    if batches and batches[-1]._replace(metrics=part.metrics, points=part.points) == part:
        *batches, last = batches
        part = part._replace(metrics=last.metrics + part.metrics, points=last.points + part.points)
    return [*batches, part]


def _separate_backdated(
    metrics: Iterable[MetricPoints], now_ns: int
) -> tuple[list[MetricPoints], list[MetricPoints]]:
    """Return the metrics with their points from before `now_ns`, and with their other points.

    A backend may reject backdated points, which must not take the current ones with them.
    """
    backdated = []
    current = []
    for metric in metrics:
        if points := [point for point in metric.points if point.time < now_ns]:
            backdated.append(_with_points(metric, points))
        if points := [point for point in metric.points if point.time >= now_ns]:
            current.append(_with_points(metric, points))
    return sorted(backdated, key=_newest_time), current


def _newest_time(metric: Any) -> int:
    """Return the latest timestamp in an aggregate's metric or an SDK `(scope, metric)`."""
    field = "time_unix_nano" if isinstance(metric, tuple) else "time"
    return max((getattr(point, field) or 0 for point in _points_of(metric)), default=0)


def _points_of(metric: Any) -> Sequence[Any]:
    """Return the data points of an aggregate's metric or an SDK `(scope, metric)`."""
    points: Sequence[Any] = (
        metric[1].data.data_points if isinstance(metric, tuple) else metric.points
    )
    return points


def _with_points(metric: Any, points: Sequence[Any]) -> Any:
    """Return a copy of an aggregate's metric or an SDK `(scope, metric)` with other points."""
    if not isinstance(metric, tuple):
        return replace(metric, points=tuple(points))
    scope, sdk_metric = metric
    return scope, replace(sdk_metric, data=replace(sdk_metric.data, data_points=points))
