# SPDX-License-Identifier: Apache-2.0
"""Encode the metrics that the SDK aggregates for other libraries, with the SDK's encoder."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics

from heliograph.otel.recording.encodable import Encodable, is_encodable


def encode_sdk_metrics(batch: Any) -> bytes:
    """Encode an export request for the SDK's `MetricsData`."""
    with suppress(Exception):
        if is_encodable(batch):
            encoded: bytes = encode_metrics(batch).SerializeToString()
            return encoded
    sanitized: Any = Encodable(batch)
    request: bytes = encode_metrics(sanitized).SerializeToString()
    return request
