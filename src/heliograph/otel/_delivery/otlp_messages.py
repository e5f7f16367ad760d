# SPDX-License-Identifier: Apache-2.0
"""Parse OTLP messages with protobuf's generated classes, which are slow to import."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from google.rpc.status_pb2 import Status  # type: ignore[import-untyped] # has no types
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

from heliograph.otel._delivery.delivery_policy import ExportResult, ExportStatus
from heliograph.otel._delivery.protobuf import format_server_message
lazy from heliograph.otel._settings.configuration import Signal

REQUESTS: Final[Mapping[Signal, Any]] = {
    "traces": ExportTraceServiceRequest,
    "metrics": ExportMetricsServiceRequest,
    "logs": ExportLogsServiceRequest,
}
_RESPONSES: Final[Mapping[Signal, Any]] = {
    "traces": ExportTraceServiceResponse,
    "metrics": ExportMetricsServiceResponse,
    "logs": ExportLogsServiceResponse,
}
_REJECTED_COUNT_FIELDS: Final[Mapping[Signal, str]] = {
    "traces": "rejected_spans",
    "metrics": "rejected_data_points",
    "logs": "rejected_log_records",
}


def read_response(signal: Signal, content: bytes) -> ExportResult:
    """Parse the response to an accepted batch, which may report a partial success."""
    try:
        partial = _RESPONSES[signal].FromString(content).partial_success
    except Exception as failure:
        raise ValueError("the response is not a valid OTLP message") from failure
    rejected = max(0, getattr(partial, _REJECTED_COUNT_FIELDS[signal]))
    text = format_server_message(partial.error_message)
    return ExportResult(ExportStatus.DELIVERED, text=text, rejected=rejected)


def read_error(content: bytes) -> str:
    """Return the message of an error response."""
    return str(Status.FromString(content).message)
