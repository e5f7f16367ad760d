# SPDX-License-Identifier: Apache-2.0
"""Decode OTLP requests from protobuf or JSON into the receiver's data model.

The encodings are defined in opentelemetry-proto, docs/specification.md. Unlike standard protobuf
JSON, OTLP/JSON encodes trace and span IDs in hexadecimal.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Literal

from google.protobuf import json_format
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import (
    ExportLogsServiceRequest,
    ExportLogsServiceResponse,
)
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
    ExportMetricsServiceResponse,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from opentelemetry.proto.metrics.v1 import metrics_pb2
lazy from opentelemetry.proto.common.v1 import common_pb2
lazy from opentelemetry.proto.logs.v1 import logs_pb2
lazy from opentelemetry.proto.trace.v1 import trace_pb2

from heliograph.apps.collect._model import (
    Batch,
    ExponentialPoint,
    HistogramPoint,
    Log,
    Metric,
    MetricKind,
    NumberPoint,
    Point,
    Scope,
    Signal,
    Source,
    Span,
    SpanEvent,
    SpanLink,
    SummaryPoint,
    Temporality,
    Value,
)
from heliograph.apps.collect.errors import MalformedError

type Encoding = Literal["protobuf", "json"]

_REQUESTS: Final = {
    "traces": ExportTraceServiceRequest,
    "metrics": ExportMetricsServiceRequest,
    "logs": ExportLogsServiceRequest,
}
_RESPONSES: Final = {
    "traces": ExportTraceServiceResponse,
    "metrics": ExportMetricsServiceResponse,
    "logs": ExportLogsServiceResponse,
}
_ID_KEYS: Final = frozenset(
    {"traceId", "spanId", "parentSpanId", "trace_id", "span_id", "parent_span_id"}
)
_LONE_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_KINDS: Final = ("unspecified", "internal", "server", "client", "producer", "consumer")
_STATUSES: Final = ("unset", "ok", "error")
_TEMPORALITIES: Final[tuple[Temporality, ...]] = ("unspecified", "delta", "cumulative")


def decode(signal: Signal, body: bytes, encoding: Encoding) -> Batch:
    """Decode a request.

    Args:
        signal: The signal that the request carries.
        body: The decompressed request body.
        encoding: The encoding of the body.

    Raises:
        MalformedError: The body is not a valid export request for this signal.
    """
    request: Any = _REQUESTS[signal]()
    try:
        if encoding == "json":
            json_format.ParseDict(
                _to_protobuf_json(json.loads(body)), request, ignore_unknown_fields=True
            )
        else:
            request.ParseFromString(body)
    except (
        DecodeError,
        json_format.ParseError,
        ValueError,
        OverflowError,
        RecursionError,
    ) as error:
        msg = f"the body is not a valid {type(request).__name__} in {encoding}: {error}"
        raise MalformedError(msg) from error
    if signal == "traces":
        return Batch(
            spans=tuple(_convert_items(request.resource_spans, "scope_spans", "spans", _span))
        )
    if signal == "metrics":
        metrics = _convert_items(request.resource_metrics, "scope_metrics", "metrics", _metric)
        return Batch(metrics=tuple(metric for metric in metrics if metric is not None))
    return Batch(
        logs=tuple(_convert_items(request.resource_logs, "scope_logs", "log_records", _log))
    )


def success_response_body(signal: Signal, encoding: Encoding) -> bytes:
    """Return the body of a success response."""
    response = _RESPONSES[signal]()
    return b"{}" if encoding == "json" else response.SerializeToString()


def _to_protobuf_json(document: Any) -> dict[str, Any]:
    """Adapt an OTLP/JSON document in place to protobuf's JSON parser.

    The parser expects IDs in base64. It would also reject the whole request for one lone
    surrogate, which JavaScript sends if it truncates a string in the middle of an emoji.
    """
    if not isinstance(document, dict):
        msg = "expected a JSON object"
        raise MalformedError(msg)
    pending: list[Any] = [document]
    while pending:
        node = pending.pop()
        if isinstance(node, list):
            pending.extend(node)
        elif isinstance(node, dict):
            for key, value in node.items():
                if not isinstance(value, str):
                    pending.append(value)
                elif key in _ID_KEYS:
                    node[key] = base64.urlsafe_b64encode(bytes.fromhex(value)).decode()
                elif not value.isascii():
                    node[key] = _LONE_SURROGATE.sub("\N{REPLACEMENT CHARACTER}", value)
    return document


# -- Signals ---------------------------------------------------------------------------------------


def _convert_items[Item](
    resource_groups: Iterable[Any],
    scopes_field: str,
    items_field: str,
    convert: Callable[[Source, Any], Item],
) -> Iterator[Item]:
    """Convert each item of a request. All signals are nested as resource, scope and item."""
    for resource_group in resource_groups:
        resource = _attributes(resource_group.resource.attributes)
        for scope_group in getattr(resource_group, scopes_field):
            source = _source(
                resource, resource_group.schema_url, scope_group.scope, scope_group.schema_url
            )
            for item in getattr(scope_group, items_field):
                yield convert(source, item)


def _span(source: Source, span: trace_pb2.Span) -> Span:
    return Span(
        source=source,
        trace_id=span.trace_id.hex(),
        span_id=span.span_id.hex(),
        parent_id=_id(span.parent_span_id),
        name=span.name,
        kind=_enum_name(_KINDS, span.kind),
        start=span.start_time_unix_nano,
        end=span.end_time_unix_nano,
        status=_enum_name(_STATUSES, span.status.code),
        status_message=span.status.message,
        attributes=_attributes(span.attributes),
        events=tuple(
            SpanEvent(event.time_unix_nano, event.name, _attributes(event.attributes))
            for event in span.events
        ),
        links=tuple(
            SpanLink(link.trace_id.hex(), link.span_id.hex(), _attributes(link.attributes))
            for link in span.links
        ),
        trace_state=span.trace_state,
        flags=span.flags,
        dropped_attributes=span.dropped_attributes_count,
        dropped_events=span.dropped_events_count,
    )


def _metric(source: Source, metric: metrics_pb2.Metric) -> Metric | None:
    kind = metric.WhichOneof("data")
    if kind is None:
        return None
    data = getattr(metric, kind)
    return Metric(
        source=source,
        name=metric.name,
        unit=metric.unit,
        description=metric.description,
        kind=kind,
        temporality=None
        if kind in {"gauge", "summary"}
        else _enum_name(_TEMPORALITIES, data.aggregation_temporality),
        monotonic=data.is_monotonic if kind == "sum" else None,
        points=tuple(_point(kind, point) for point in data.data_points),
    )


def _point(kind: MetricKind, point: Any) -> Point:
    common: dict[str, Any] = {
        "attributes": _attributes(point.attributes),
        "start": point.start_time_unix_nano,
        "time": point.time_unix_nano,
    }
    if kind in {"gauge", "sum"}:
        is_marker = point.flags & metrics_pb2.DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK
        value_field = None if is_marker else point.WhichOneof("value")
        return NumberPoint(
            value=None if value_field is None else getattr(point, value_field), **common
        )
    common["count"] = point.count
    if kind == "summary":
        quantiles = tuple((entry.quantile, entry.value) for entry in point.quantile_values)
        return SummaryPoint(sum=point.sum, quantiles=quantiles, **common)
    for name in ("sum", "min", "max"):
        common[name] = getattr(point, name) if point.HasField(name) else None
    if kind == "histogram":
        bounds, counts = tuple(point.explicit_bounds), tuple(point.bucket_counts)
        return HistogramPoint(bounds=bounds, bucket_counts=counts, **common)
    return ExponentialPoint(
        scale=point.scale,
        zero_count=point.zero_count,
        positive_offset=point.positive.offset,
        positive=tuple(point.positive.bucket_counts),
        negative_offset=point.negative.offset,
        negative=tuple(point.negative.bucket_counts),
        **common,
    )


def _log(source: Source, record: logs_pb2.LogRecord) -> Log:
    return Log(
        source=source,
        event_name=record.event_name,
        time=record.time_unix_nano,
        observed=record.observed_time_unix_nano,
        severity=record.severity_number,
        severity_text=record.severity_text,
        body=_value(record.body),
        attributes=_attributes(record.attributes),
        trace_id=_id(record.trace_id),
        span_id=_id(record.span_id),
    )


# -- Common types ----------------------------------------------------------------------------------


def _source(
    resource: dict[str, Value],
    resource_schema_url: str,
    scope: common_pb2.InstrumentationScope,
    schema_url: str,
) -> Source:
    attributes = _attributes(scope.attributes)
    return Source(
        resource, resource_schema_url, Scope(scope.name, scope.version, schema_url, attributes)
    )


def _attributes(pairs: Iterable[common_pb2.KeyValue]) -> dict[str, Value]:
    return {pair.key: _value(pair.value) for pair in pairs}


def _value(value: common_pb2.AnyValue) -> Value:
    value_field = value.WhichOneof("value")
    if value_field is None:
        return None
    if value_field == "array_value":
        return [_value(element) for element in value.array_value.values]
    if value_field == "kvlist_value":
        return {pair.key: _value(pair.value) for pair in value.kvlist_value.values}
    scalar: str | bool | int | float | bytes = getattr(value, value_field)
    return scalar


def _id(raw_id: bytes) -> str | None:
    """Return an ID in hexadecimal, or None if it is empty or all zeros."""
    return raw_id.hex() if any(raw_id) else None


def _enum_name[Name: str](names: Sequence[Name], number: int) -> Name:
    return names[number] if 0 <= number < len(names) else names[0]
