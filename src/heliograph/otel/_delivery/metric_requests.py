# SPDX-License-Identifier: Apache-2.0
"""Encode an aggregate's metrics as an OTLP request, in the same way as spans and log records.

The result equals that of the SDK's encoder, but doesn't need protobuf, which is slow to import.
The numeric literals are field numbers from OTLP's `metrics.proto`.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from math import isfinite, isnan
from typing import Any, Final

from heliograph._util.otlp_requests import message, varint
from heliograph.metrics import Definition, MetricPoints, Scope
from heliograph.metrics._points import ExponentialPoint, HistogramPoint, NumberPoint, Point
from heliograph.otel._delivery.point_labels import label_points
from heliograph.otel._delivery.protobuf import (
    attribute_fields,
    fixed64_field,
    string_field,
    varint_field,
)
from heliograph.otel._delivery.staleness_markers import StalenessMarker
lazy from heliograph.otel._delivery.export_queues import MetricBatch

_INT64_LIMIT: Final = 2**63
_TEMPORALITIES: Final = {"delta": 1, "cumulative": 2}
_FLAG_NO_RECORDED_VALUE: Final = 1


def encode_metrics(batch: MetricBatch) -> bytes:
    """Encode the export request for a batch."""
    groups: dict[Scope, list[bytes]] = {}
    for metric in batch.metrics:
        points = label_points(metric.points, batch.resource.attributes)
        encoded = groups.setdefault(metric.scope, [])
        if points and isinstance(points[0], StalenessMarker):
            # The Collector's `prometheus` exporter stops reading a metric at its first marker.
            encoded.extend(_metric(metric, [marker]) for marker in points)
        else:
            encoded.append(_metric(metric, points))
    return message(
        1,
        message(1, _attributes(1, batch.resource.attributes)),
        *[_scope(scope, metrics) for scope, metrics in groups.items()],
        string_field(3, batch.resource.schema_url),
    )


def scope_identity(scope: Scope) -> bytes:
    """Encode the field that starts a `ScopeMetrics` message."""
    return message(1, string_field(1, scope.name), string_field(2, scope.version))


def metric_identity(metric: Definition) -> bytes:
    """Encode the fields that start a `Metric` message."""
    return (
        string_field(1, metric.name)
        + string_field(2, metric.description)
        + string_field(3, metric.unit)
    )


def _scope(scope: Scope, metrics: Sequence[bytes]) -> bytes:
    return message(2, scope_identity(scope), *metrics, string_field(3, scope.schema_url))


def _metric(metric: MetricPoints, labeled_points: Sequence[Point]) -> bytes:
    is_gauge = metric.instrument == "last_value"
    points = [_point(point, is_gauge=is_gauge) for point in labeled_points]
    temporality = varint_field(2, _TEMPORALITIES[metric.temporality])
    if is_gauge:
        data = message(5, *points) if points else b""
    elif metric.instrument in {"counter", "sum"}:
        data = message(7, *points, temporality, varint_field(3, int(metric.monotonic)))
    else:
        data = message(10 if metric.definition.exponential else 9, *points, temporality)
    return message(2, metric_identity(metric.definition), data)


def _point(point: Point, *, is_gauge: bool) -> bytes:
    # Backends reject a point that ends before it starts, as when the clock is set back.
    start = 0 if is_gauge else min(point.start_time or 0, point.time)
    times = fixed64_field(2, start) + fixed64_field(3, point.time)
    if isinstance(point, HistogramPoint):
        return message(1, times, *_histogram_fields(point))
    if isinstance(point, ExponentialPoint):
        return message(1, _attributes(1, point.attributes), times, *_exponential_fields(point))
    return message(1, times, *_number_fields(point))


def _number_fields(point: NumberPoint) -> tuple[bytes, ...]:
    rest = _exemplars(5, point), _attributes(7, point.attributes)
    if isinstance(point, StalenessMarker):
        value = b"" if isnan(point.value) else _number(point.value, double_field=4)
        return value, *rest, varint_field(8, _FLAG_NO_RECORDED_VALUE)
    return _number(point.value, double_field=4), *rest


def _histogram_fields(point: HistogramPoint) -> tuple[bytes, ...]:
    # The sum of negative values can decrease, which backends would treat as a reset.
    has_sum = not (point.bounds and point.bounds[0] < 0)
    return (
        fixed64_field(4, point.count),
        _double(5, point.sum) if has_sum else b"",
        _packed(6, "Q", point.counts),
        _packed(7, "d", point.bounds),
        _exemplars(8, point),
        _attributes(9, point.attributes),
        _extreme(11, point.min),
        _extreme(12, point.max),
    )


def _exponential_fields(point: ExponentialPoint) -> tuple[bytes, ...]:
    return (
        fixed64_field(4, point.count),
        _double(5, point.sum),
        _signed(6, point.scale),
        fixed64_field(7, point.zero_count),
        _buckets(8, point.offset, point.counts),
        _buckets(9, 0, ()),
        _exemplars(11, point),
        _extreme(12, point.min),
        _extreme(13, point.max),
    )


def _buckets(number: int, offset: int, counts: Sequence[int]) -> bytes:
    # The SDK represents an empty range as one empty bucket.
    encoded = message(2, *map(varint, counts or [0]))
    return message(number, _signed(1, offset if counts else 0), encoded)


def _exemplars(number: int, point: Point) -> bytes:
    if not point.exemplars:
        return b""
    return b"".join(
        message(
            number,
            fixed64_field(2, exemplar.time),
            _number(exemplar.value, double_field=3),
            message(4, exemplar.span_id.to_bytes(8)),
            message(5, exemplar.trace_id.to_bytes(16)),
            _attributes(7, exemplar.attributes) if point.attributes else b"",
        )
        for exemplar in point.exemplars
    )


def _attributes(number: int, attributes: Mapping[str, Any]) -> bytes:
    if not attributes:  # as for most exemplars
        return b""
    return attribute_fields(number, {str(key): attributes[key] for key in attributes})


def _number(value: float, *, double_field: int) -> bytes:
    if isinstance(value, int) and -_INT64_LIMIT <= value < _INT64_LIMIT:
        return struct.pack("<Bq", 6 << 3 | 1, value)  # `as_int`, of a point or an exemplar
    return _double(double_field, value)


def _double(number: int, value: float) -> bytes:
    return struct.pack("<Bd", number << 3 | 1, value)


def _extreme(number: int, value: float) -> bytes:
    return _double(number, value) if isfinite(value) else b""  # some sources don't track it


def _signed(number: int, value: int) -> bytes:
    """Encode a `sint32`, which uses ZigZag encoding."""
    return varint_field(number, 2 * value if value >= 0 else -2 * value - 1)


def _packed(number: int, code: str, values: Sequence[float]) -> bytes:
    return message(number, struct.pack(f"<{len(values)}{code}", *values)) if values else b""
