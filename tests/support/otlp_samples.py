# SPDX-License-Identifier: Apache-2.0
"""Builds sample spans, metrics and log records, both decoded and as OTLP requests.

Keyword arguments override the fields of the decoded objects.
"""

from __future__ import annotations

from typing import Any

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.metrics.v1.metrics_pb2 import (
    AGGREGATION_TEMPORALITY_CUMULATIVE,
    AGGREGATION_TEMPORALITY_DELTA,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Status

from heliograph.apps.collect import (
    ExponentialPoint,
    HistogramPoint,
    Log,
    Metric,
    NumberPoint,
    Scope,
    Source,
    Span,
)

TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
SOURCE = Source({"service.name": "shop"}, "", Scope("shop", "1.0.0", "https://shop.example/1", {}))


def build_span(span_id: str, parent_id: str | None = None, **overrides: Any) -> Span:
    """Return a span of one millisecond, which is named after its ID."""
    defaults: dict[str, Any] = {
        "source": SOURCE,
        "trace_id": TRACE_ID,
        "name": span_id,
        "kind": "internal",
        "start": 0,
        "end": 1_000_000,
        "status": "unset",
        "status_message": "",
        "attributes": {},
        "events": (),
        "links": (),
        "trace_state": "",
        "flags": 1,
    }
    return Span(span_id=span_id, parent_id=parent_id, **(defaults | overrides))


def build_number_point(value: float | None, **attributes: Any) -> NumberPoint:
    """Return a point of a sum or gauge, with the given attributes."""
    return NumberPoint(attributes, 0, 1, value)


def build_histogram_point(
    counts: tuple[int, ...], bounds: tuple[float, ...], **overrides: Any
) -> HistogramPoint:
    """Return a histogram point with explicit bucket bounds."""
    defaults: dict[str, Any] = {
        "attributes": {},
        "start": 0,
        "time": 1,
        "count": sum(counts),
        "sum": None,
        "min": None,
        "max": None,
    }
    return HistogramPoint(bounds=bounds, bucket_counts=counts, **(defaults | overrides))


def build_exponential_point(**overrides: Any) -> ExponentialPoint:
    """Return an exponential histogram point, which is empty by default."""
    defaults: dict[str, Any] = {
        "attributes": {},
        "start": 0,
        "time": 1,
        "count": 0,
        "sum": None,
        "min": None,
        "max": None,
        "scale": 0,
        "zero_count": 0,
        "positive_offset": 0,
        "positive": (),
        "negative_offset": 0,
        "negative": (),
    }
    return ExponentialPoint(**(defaults | overrides))


def build_metric(*points: Any, **overrides: Any) -> Metric:
    """Return a metric, which is a cumulative counter by default."""
    defaults: dict[str, Any] = {
        "source": SOURCE,
        "name": "shop.orders",
        "unit": "{order}",
        "description": "Orders",
        "kind": "sum",
        "temporality": "cumulative",
        "monotonic": True,
    }
    return Metric(points=points, **(defaults | overrides))


def build_log(**overrides: Any) -> Log:
    """Return a log record with an event name and no trace context."""
    defaults: dict[str, Any] = {
        "source": SOURCE,
        "event_name": "shop.order.placed",
        "time": 1_700_000_000_123_000_000,
        "observed": 0,
        "severity": 9,
        "severity_text": "INFO",
        "body": None,
        "attributes": {},
        "trace_id": None,
        "span_id": None,
    }
    return Log(**(defaults | overrides))


def traces_request() -> ExportTraceServiceRequest:
    """Return a request with one span that has an event, a link and every attribute type."""
    request = ExportTraceServiceRequest()
    resource_spans = request.resource_spans.add(schema_url="https://resource.example/1")
    resource_spans.resource.attributes.add(key="service.name").value.string_value = "shop"
    scope_spans = resource_spans.scope_spans.add(schema_url="https://shop.example/1")
    scope_spans.scope.name = "shop"
    scope_spans.scope.version = "1.0.0"
    scope_spans.scope.attributes.add(key="plan").value.bool_value = True
    span = scope_spans.spans.add(
        trace_id=bytes.fromhex(TRACE_ID),
        span_id=bytes.fromhex("b7ad6b7169203331"),
        parent_span_id=bytes.fromhex("00f067aa0ba902b7"),
        name="checkout",
        kind=2,
        start_time_unix_nano=1_000,
        end_time_unix_nano=5_000,
        trace_state="vendor=1",
        flags=257,
    )
    span.status.code = Status.STATUS_CODE_ERROR
    span.status.message = "no money"
    values = {
        "string": {"string_value": "text"},
        "int": {"int_value": -5},
        "double": {"double_value": 0.5},
        "bytes": {"bytes_value": b"\x00\xff"},
        "array": {"array_value": {"values": [{"int_value": 1}, {"bool_value": False}]}},
        "map": {"kvlist_value": {"values": [{"key": "deep", "value": {"int_value": 2}}]}},
        "nothing": {},
    }
    for key, value in values.items():
        span.attributes.add(key=key, value=value)
    event = span.events.add(name="retry", time_unix_nano=2_000)
    event.attributes.add(key="attempt").value.int_value = 2
    span.links.add(trace_id=bytes.fromhex(TRACE_ID), span_id=bytes.fromhex("00f067aa0ba902b7"))
    return request


def metrics_request() -> ExportMetricsServiceRequest:
    """Return a request with one metric of each kind, and one that has no data."""
    request = ExportMetricsServiceRequest()
    metrics = request.resource_metrics.add().scope_metrics.add().metrics
    metrics.add(name="nothing")
    gauge = metrics.add(name="gauge", unit="Cel", description="Heat").gauge
    gauge.data_points.add(as_double=20.5, time_unix_nano=2)
    gauge.data_points.add()
    total = metrics.add(name="sum").sum
    total.aggregation_temporality = AGGREGATION_TEMPORALITY_DELTA
    total.is_monotonic = True
    total.data_points.add(as_int=3, start_time_unix_nano=1, time_unix_nano=2)
    explicit = metrics.add(name="histogram").histogram
    explicit.aggregation_temporality = AGGREGATION_TEMPORALITY_CUMULATIVE
    explicit.data_points.add(
        count=3, sum=6.0, min=1.0, max=3.0, explicit_bounds=[2.0], bucket_counts=[1, 2]
    )
    explicit.data_points.add(count=1)
    exponential_histogram = metrics.add(name="exponential").exponential_histogram
    exponential_histogram.data_points.add(
        count=3,
        sum=1.0,
        min=-1.0,
        max=2.0,
        scale=1,
        zero_count=1,
        positive={"offset": 2, "bucket_counts": [1]},
        negative={"offset": -1, "bucket_counts": [1]},
    )
    exponential_histogram.data_points.add(count=0)
    quantiles = metrics.add(name="summary").summary.data_points.add(count=2, sum=3.0)
    quantiles.quantile_values.add(quantile=0.5, value=1.5)
    return request


def logs_request() -> ExportLogsServiceRequest:
    """Return a request with one log record."""
    request = ExportLogsServiceRequest()
    record = (
        request.resource_logs.add()
        .scope_logs.add()
        .log_records.add(
            event_name="shop.order.placed",
            time_unix_nano=1,
            observed_time_unix_nano=2,
            severity_number=13,
            severity_text="WARN",
            trace_id=bytes.fromhex(TRACE_ID),
            span_id=bytes(8),
        )
    )
    record.body.string_value = "placed"
    record.attributes.add(key="count").value.int_value = 3
    return request
