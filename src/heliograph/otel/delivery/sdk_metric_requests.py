# SPDX-License-Identifier: Apache-2.0
"""Encode the metrics that the SDK aggregates for other libraries, with the SDK's encoder."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics

from heliograph.otel.delivery.reserved_labels import warn_about_reserved_labels
from heliograph.otel.recording.encodable import Encodable, is_encodable


def encode_sdk_metrics(batch: Any) -> bytes:
    """Encode an export request for the SDK's `MetricsData`."""
    for resource in batch.resource_metrics:
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                warn_about_reserved_labels(metric.name, metric.data.data_points)
    with suppress(Exception):
        if is_encodable(batch):
            encoded: bytes = encode_metrics(batch).SerializeToString()
            return encoded
    sanitized: Any = Encodable(batch)
    request: bytes = encode_metrics(sanitized).SerializeToString()
    return request
