# SPDX-License-Identifier: Apache-2.0
"""Encode an aggregate's metrics as an OTLP request, with protobuf's generated classes.

The result equals that of the SDK's encoder, which would import the SDK's entire metrics package.
"""

from __future__ import annotations

from math import isfinite
from typing import TYPE_CHECKING, Any, Final

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.metrics.v1 import metrics_pb2

from heliograph.metrics import MetricPoints, Scope
from heliograph.metrics.points import ExponentialPoint, HistogramPoint, NumberPoint, Point
from heliograph.otel.delivery.protobuf import add_attributes
from heliograph.otel.delivery.reserved_labels import warn_about_reserved_labels
from heliograph.otel.delivery.staleness_markers import StalenessMarker
from heliograph.otel.recording.exceptions import encodable

if TYPE_CHECKING:
    from heliograph.otel.delivery.export_queues import MetricBatch

_INT64_LIMIT: Final = 2**63
_TEMPORALITIES: Final = {
    "cumulative": metrics_pb2.AGGREGATION_TEMPORALITY_CUMULATIVE,
    "delta": metrics_pb2.AGGREGATION_TEMPORALITY_DELTA,
}


def metrics_request(batch: MetricBatch) -> ExportMetricsServiceRequest:
    """Build the export request for a batch."""
    request = ExportMetricsServiceRequest()
    parent = request.resource_metrics.add(schema_url=batch.resource.schema_url)
    parent.resource.SetInParent()
    add_attributes(parent.resource, batch.resource.attributes)
    groups: dict[Scope, metrics_pb2.ScopeMetrics] = {}
    for metric in batch.metrics:
        warn_about_reserved_labels(metric.name, metric.points)
        scope = metric.scope
        group = groups.get(scope)
        if group is None:
            group = groups[scope] = parent.scope_metrics.add(schema_url=_text(scope.schema_url))
            group.scope.name = _text(scope.name)
            group.scope.version = _text(scope.version)
        _fill_metric(group.metrics.add(), metric)
    return request


def _text(text: str | None) -> str:
    return encodable(text) if text else ""


def _fill_metric(message: metrics_pb2.Metric, metric: MetricPoints) -> None:
    message.name = _text(metric.name)
    message.unit = _text(metric.unit)
    message.description = _text(metric.description)
    data: Any
    if metric.instrument == "last_value":
        data = message.gauge
    elif metric.instrument in {"counter", "sum"}:
        data = message.sum
        data.is_monotonic = metric.monotonic
    else:
        data = message.exponential_histogram if metric.definition.exponential else message.histogram
    is_gauge = metric.instrument == "last_value"
    if not is_gauge:
        data.aggregation_temporality = _TEMPORALITIES[metric.temporality]
    for point in metric.points:
        added = data.data_points.add(time_unix_nano=point.time)
        if not is_gauge and point.start_time:
            # Backends reject a point that ends before it starts, as when the clock is set back.
            added.start_time_unix_nano = min(point.start_time, point.time)
        _fill_point(added, point)


def _fill_point(message: Any, point: Point) -> None:
    add_attributes(message, point.attributes)
    for exemplar in point.exemplars:
        added = message.exemplars.add(
            time_unix_nano=exemplar.time,
            trace_id=exemplar.trace_id.to_bytes(16),
            span_id=exemplar.span_id.to_bytes(8),
        )
        _set_number(added, exemplar.value)
        if point.attributes:
            add_attributes(added, exemplar.attributes, "filtered_attributes")
    if isinstance(point, StalenessMarker):
        message.flags = metrics_pb2.DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK
    elif isinstance(point, NumberPoint):
        _set_number(message, point.value)
    else:
        _fill_distribution(message, point)


def _set_number(message: Any, value: float) -> None:
    if isinstance(value, int) and -_INT64_LIMIT <= value < _INT64_LIMIT:
        message.as_int = int(value)
    else:
        message.as_double = float(value)


def _fill_distribution(message: Any, point: HistogramPoint | ExponentialPoint) -> None:
    message.count, message.sum = point.count, point.sum
    # Some sources don't track the minimum and maximum.
    if isfinite(point.min):
        message.min = point.min
    if isfinite(point.max):
        message.max = point.max
    if isinstance(point, HistogramPoint):
        message.explicit_bounds.extend(point.bounds)
        message.bucket_counts.extend(point.counts)
        if point.bounds and point.bounds[0] < 0:
            message.ClearField("sum")  # it can decrease, which backends would treat as a reset
    else:
        message.scale, message.zero_count = point.scale, point.zero_count
        # The SDK represents an empty range as one empty bucket.
        message.positive.offset = point.offset if point.counts else 0
        message.positive.bucket_counts.extend(point.counts or [0])
        message.negative.bucket_counts.append(0)
