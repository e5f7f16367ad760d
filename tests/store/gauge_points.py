# SPDX-License-Identifier: Apache-2.0
"""Encodes gauge data points for the journal, and decodes the requests that it builds."""

from __future__ import annotations

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
)
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.metrics.v1.metrics_pb2 import Metric, NumberDataPoint

from heliograph._util.otlp_requests import Frame

GAUGE_FRAME = Frame(
    ((1, b""), (2, b""), (2, Metric(name="value", unit="V").SerializeToString()), (5, b"")), 1
)
"""The OTLP messages that enclose the data points of a gauge named `value`."""


def encode_attributes(device: str) -> bytes:
    """Encode the part of a data point that is the same throughout a series."""
    attribute = KeyValue(key="device", value=AnyValue(string_value=device))
    return NumberDataPoint(attributes=[attribute]).SerializeToString()


def encode_point(time_ns: int, value: float) -> bytes:
    """Encode the timestamp and the value of a data point."""
    return NumberDataPoint(time_unix_nano=time_ns, as_double=value).SerializeToString()


def decode_points(request: bytes) -> list[tuple[str, int, float]]:
    """Return the device, the timestamp and the value of each data point in an OTLP request."""
    metrics = [
        metric
        for resource in ExportMetricsServiceRequest.FromString(request).resource_metrics
        for scope in resource.scope_metrics
        for metric in scope.metrics
    ]
    assert {(metric.name, metric.unit) for metric in metrics} <= {("value", "V")}
    return [
        (point.attributes[0].value.string_value, point.time_unix_nano, point.as_double)
        for metric in metrics
        for point in metric.gauge.data_points
    ]
