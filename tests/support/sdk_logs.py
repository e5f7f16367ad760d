# SPDX-License-Identifier: Apache-2.0
"""OpenTelemetry's modules and classes for logs, which were renamed in version 1.46."""

from __future__ import annotations

try:
    from opentelemetry import logs as logs_api
    from opentelemetry.exporter.otlp.proto.common.log_encoder import encode_logs
    from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
    from opentelemetry.sdk.logs import LoggerProvider, ReadableLogRecord
    from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor
except ImportError:
    from opentelemetry import _logs as logs_api
    from opentelemetry.exporter.otlp.proto.common._log_encoder import encode_logs
    from opentelemetry.exporter.otlp.proto.http._log_exporter import OTLPLogExporter
    from opentelemetry.sdk._logs import LoggerProvider, ReadableLogRecord
    from opentelemetry.sdk._logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor

__all__ = [
    "InMemoryLogRecordExporter",
    "LoggerProvider",
    "OTLPLogExporter",
    "ReadableLogRecord",
    "SimpleLogRecordProcessor",
    "encode_logs",
    "logs_api",
]
