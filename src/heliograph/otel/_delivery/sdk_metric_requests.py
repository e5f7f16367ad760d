# SPDX-License-Identifier: Apache-2.0
"""Encode the metrics that the SDK aggregates for other libraries, with the SDK's encoder."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

lazy from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics

from heliograph._util.preloading import preload
from heliograph.otel._delivery.point_labels import label_points
from heliograph.otel._process.lazy_imports import import_lock
from heliograph.otel._recording.encodable import Encodable, is_encodable


def load_encoder() -> Callable[[Any], bytes]:
    """Return `encode_sdk_metrics`, once the SDK's encoder and protobuf are imported."""
    with import_lock:
        preload(encode_metrics)
    return encode_sdk_metrics


def encode_sdk_metrics(batch: Any) -> bytes:
    """Encode an export request for the SDK's `MetricsData`."""
    batch = replace(batch, resource_metrics=list(map(_with_labels, batch.resource_metrics)))
    with suppress(Exception):
        if is_encodable(batch):
            encoded: bytes = encode_metrics(batch).SerializeToString()
            return encoded
    sanitized: Any = Encodable(batch)
    request: bytes = encode_metrics(sanitized).SerializeToString()
    return request


def _with_labels(parent: Any) -> Any:
    """Return a copy of the SDK's `ResourceMetrics` whose points have their final attributes."""
    scopes = []
    for scope in parent.scope_metrics:
        metrics = []
        for metric in scope.metrics:
            points = label_points(metric.data.data_points, parent.resource.attributes)
            metrics.append(replace(metric, data=replace(metric.data, data_points=points)))
        scopes.append(replace(scope, metrics=metrics))
    return replace(parent, scope_metrics=scopes)
