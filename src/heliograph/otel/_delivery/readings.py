# SPDX-License-Identifier: Apache-2.0
"""Export of readings: gauge values that are not aggregated, but each sent with its own timestamp.

Each point is encoded immediately, and buffered in memory or in the disk buffer's journal until it
is batched into a request.
"""

from __future__ import annotations

import struct
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any, Final, Protocol

lazy from opentelemetry.sdk.resources import Resource

from heliograph._core import spans
from heliograph._util.otlp_requests import Frame, Series, message, requests
from heliograph.catalog._mapping.prometheus_names import find_environment
from heliograph.metrics import Definition
from heliograph.metrics._points import TagValue
from heliograph.otel._delivery.delivery_policy import ExportResult
from heliograph.otel._delivery.export_queues import MetricBatches, Queue
from heliograph.otel._delivery.metric_requests import metric_identity, scope_identity
from heliograph.otel._delivery.point_labels import label_attributes
from heliograph.otel._delivery.protobuf import attribute_fields, string_field
lazy from heliograph.store import Store

# Fields of a NumberDataPoint: time_unix_nano (3), then as_double (4) or as_int (6).
_pack_double: Final = struct.Struct("<BQBd").pack
_pack_int: Final = struct.Struct("<BQBq").pack
_TIME_TAG: Final = 3 << 3 | 1
_AS_DOUBLE_TAG: Final = 4 << 3 | 1
_AS_INT_TAG: Final = 6 << 3 | 1
# A staleness marker has flags (8) instead of a value.
_pack_marker: Final = struct.Struct("<BQBB").pack
_FLAGS_TAG: Final = 8 << 3
_NO_RECORDED_VALUE: Final = 1
_MILLISECOND_NS: Final = 1_000_000
# Protobuf field numbers on the path from a request to a gauge (resource_metrics, scope_metrics,
# metrics, gauge), and of the gauge's data_points.
_GAUGE_PATH_FIELDS: Final = (1, 2, 2, 5)
_DATA_POINTS_FIELD: Final = 1
_ATTRIBUTES_FIELD: Final = 7  # of a data point


class ReadingsBuffer(Protocol):
    """Holds encoded readings until they are batched, like the disk buffer's journal."""

    def series(self, frame: Frame, head: bytes) -> Series:
        """Return the encoded parts that a series' points share."""
        ...

    def extend(self, points: Sequence[tuple[Series, bytes]], /) -> object:
        """Add points, each given as its series and its remaining encoded fields."""


class Readings:
    """Encodes readings without the SDK, and passes them on to be batched.

    The attributes of a series and the messages that enclose its points are encoded only once. Each
    reading then adds 18 bytes for its timestamp and value.

    `get_buffer` returns the in-memory queue or the journal, which is replaced after a fork.
    """

    def __init__(self, get_buffer: Callable[[], ReadingsBuffer], resource: Resource) -> None:
        self._get_buffer = get_buffer
        self._resource = resource
        # Each frame is cached with the resource attributes, which are replaced in a forked child.
        self._frames: dict[Definition, tuple[object, Frame]] = {}

    def __call__(
        self, definition: Definition, attributes: Mapping[str, TagValue]
    ) -> _SeriesRecorder:
        """Return the recorder for a new series."""
        buffer = self._get_buffer()
        labels = label_attributes(attributes, find_environment(self._resource.attributes))
        encoded_attributes = attribute_fields(_ATTRIBUTES_FIELD, dict(labels))
        return _SeriesRecorder(buffer, buffer.series(self._frame(definition), encoded_attributes))

    @staticmethod
    def together(readings: Sequence[tuple[_SeriesRecorder, int, float]]) -> None:
        """Record readings of several series, given as `(recorder, timestamp, value)` tuples."""
        readings[0][0].buffer.extend(
            [
                (
                    recorder.series,
                    _pack_int(_TIME_TAG, time, _AS_INT_TAG, value)
                    if type(value) is int
                    else _pack_double(_TIME_TAG, time, _AS_DOUBLE_TAG, value),
                )
                for recorder, time, value in readings
            ]
        )

    def _frame(self, definition: Definition) -> Frame:
        attributes = self._resource.attributes
        cached_attributes, cached_frame = self._frames.get(definition, (None, None))
        if cached_frame is None or cached_attributes is not attributes:
            cached_frame = frame(definition, self._resource)
            self._frames[definition] = (attributes, cached_frame)
        return cached_frame


class MarkedReadings(Readings):
    """Readings whose series end with a staleness marker."""

    @staticmethod
    def together(readings: Sequence[tuple[_SeriesRecorder, int, float]]) -> None:
        for recorder, time_ns, _ in readings:
            recorder.last_time_ns = time_ns
        Readings.together(readings)

    @staticmethod
    def end(recorders: Sequence[_SeriesRecorder]) -> None:
        """Record a staleness marker for each series."""
        # Databases store one sample per millisecond, so a marker must be a millisecond after the
        # last reading. If possible, it is also before one that restarts the series right away.
        ended_ns = spans.wall_clock() - _MILLISECOND_NS
        markers = []
        for recorder in recorders:
            time_ns = max(ended_ns, recorder.last_time_ns + _MILLISECOND_NS)
            marker = _pack_marker(_TIME_TAG, time_ns, _FLAGS_TAG, _NO_RECORDED_VALUE)
            markers.append((recorder.series, marker))
        recorders[0].buffer.extend(markers)


class _SeriesRecorder:
    """Records the readings of one series."""

    __slots__ = ("buffer", "last_time_ns", "series")

    def __init__(self, buffer: ReadingsBuffer, series: Series) -> None:
        self.buffer: ReadingsBuffer = buffer
        self.series: Series = series
        self.last_time_ns: int = 0

    def __call__(self, time: int, value: float) -> None:
        self.last_time_ns = time
        Readings.together(((self, time, value),))


def frame(definition: Definition, resource: Resource) -> Frame:
    """Encode the messages that enclose a metric's points, as the SDK's exporters would."""
    scope = definition.scope
    heads = (
        message(1, attribute_fields(1, resource.attributes)) + string_field(3, resource.schema_url),
        scope_identity(scope) + string_field(3, scope.schema_url),
        metric_identity(definition),
        b"",
    )
    return Frame(tuple(zip(_GAUGE_PATH_FIELDS, heads, strict=True)), _DATA_POINTS_FIELD)


def _is_older(point: bytes, time_ns: int) -> bool:
    """Return whether an encoded reading was taken before `time_ns`."""
    return int.from_bytes(point[1:9], "little") < time_ns


def commit_older_readings(store: Store, time_ns: int) -> None:
    """Batch the journaled readings from before `time_ns`, so that newer metrics follow them."""
    store.commit_readings(lambda point: _is_older(point, time_ns))


# -- Export sources --------------------------------------------------------------------------------


class ReadingsQueue(Queue):
    """The in-memory queue of encoded readings, which is used if there is no disk buffer."""

    # The live page only shows spans and log records, which readings would crowd out.
    _watchers = ()
    _series_numbers = count()

    def series(self, frame: Frame, head: bytes) -> Series:
        """Return the encoded parts that a series' points share, like `Journal.series`."""
        return Series(next(self._series_numbers), frame, head)

    def extend(self, points: Sequence[tuple[Series, bytes]]) -> None:
        """Enqueue points, each given as its series and its remaining encoded fields."""
        for point in points:
            self.put(point)

    def count_older(self, time_ns: int, max_items: int) -> int:
        """Return how many of the first `max_items` readings precede the first from `time_ns` on."""
        points, size = super().batch(max_items) or ((), 0)
        newer = (index for index, (_, point) in enumerate(points) if not _is_older(point, time_ns))
        return next(newer, size)

    def batch(self, max_items: int) -> tuple[Any, int] | None:
        """Return the next encoded request and its number of points, without removing them."""
        batch = super().batch(max_items)
        if batch is None:
            return None
        points, _ = batch
        return next(requests(points, max_items))


class CombinedMetricsSource:
    """The combined source for the metrics signal: readings and aggregated metrics, oldest first.

    A full batch of readings triggers an early round, which skips collecting the aggregated metrics.
    """

    def __init__(self, readings: ReadingsQueue, aggregated: MetricBatches, delay: float) -> None:
        self._delay = delay
        self._due = time.monotonic() + delay
        self._readings = readings
        self._aggregated = aggregated
        self._current_source: Queue | MetricBatches = aggregated
        self._readings_in_round = 0
        self.capacity: int = readings.capacity

    def gather(self, *, early: bool = False, until: float | None = None) -> None:
        is_due = not early or time.monotonic() >= self._due
        if is_due:
            self._due = time.monotonic() + self._delay
        self._aggregated.gather(early=not is_due, until=until)
        self._readings_in_round = self._readings.enqueued()

    def finish(self) -> None:
        self._aggregated.finish()

    def enqueued(self) -> int:
        return self._readings.enqueued() + self._aggregated.enqueued()

    def released(self) -> int:
        return self._readings.released() + self._aggregated.released()

    def batch(self, max_items: int) -> tuple[Any, int] | None:
        self._current_source = self._readings
        aggregated_at = self._aggregated.next_time()
        if aggregated_at is not None:
            # A round has a fixed number of items, so later readings would displace the metrics.
            remaining = self._readings_in_round - self._readings.released()
            if older := self._readings.count_older(aggregated_at, min(max_items, remaining)):
                return self._readings.batch(older)
            self._current_source = self._aggregated
        return self._current_source.batch(max_items)

    def front(self, count: int) -> Any:
        return self._current_source.front(count)

    def release(self, count: int) -> None:
        self._current_source.release(count)

    def reject(self, count: int, result: ExportResult) -> bool:
        return self._current_source.reject(count, result)

    def drop(self, reason: str, count: int) -> None:
        self._current_source.drop(reason, count)

    def dropped(self) -> Mapping[str, int]:
        return dict(Counter(self._readings.dropped()) + Counter(self._aggregated.dropped()))

    def queued(self) -> int:
        return self._readings.queued() + self._aggregated.queued()

    def close(self) -> int:
        return self._readings.close() + self._aggregated.close()

    def restart(self) -> None:
        self._readings.restart()
        self._aggregated.restart()
