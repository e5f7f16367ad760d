# SPDX-License-Identifier: Apache-2.0
"""Converts the SDK's data to plain values, so that two ways of producing it can be compared."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from opentelemetry.sdk.logs import ReadableLogRecord
from opentelemetry.sdk.metrics.export import (
    ExponentialHistogramDataPoint,
    HistogramDataPoint,
    MetricsData,
)
from opentelemetry.sdk.trace import ReadableSpan

from heliograph.otel._recording.recorded_span import OwnSpan


def snapshot_spans(spans: Sequence[OwnSpan | ReadableSpan]) -> list[dict[str, Any]]:
    """Return the content of spans without times, and with IDs replaced by what they refer to."""
    names = {span.context.span_id: span.name for span in spans if span.context is not None}
    trace_numbers: dict[int, int] = {}
    snapshots = []
    for span in spans:
        assert span.context is not None
        assert span.start_time is not None
        assert span.end_time is not None
        snapshots.append(
            {
                "name": span.name,
                "kind": span.kind,
                "attributes": dict(span.attributes or {}),
                "types": {key: type(value) for key, value in (span.attributes or {}).items()},
                "status": (span.status.status_code, span.status.description),
                "events": [*span.events],
                "links": [*span.links],
                "scope": span.instrumentation_scope,
                "resource": span.resource,
                "parent": None if span.parent is None else names[span.parent.span_id],
                "remote": span.parent is not None and span.parent.is_remote,
                "trace": trace_numbers.setdefault(span.context.trace_id, len(trace_numbers)),
                "flags": span.context.trace_flags,
                "state": dict(span.context.trace_state),
                "dropped": (span.dropped_attributes, span.dropped_events, span.dropped_links),
                "ordered": span.start_time <= span.end_time,
            }
        )
    return snapshots


def snapshot_log(readable: ReadableLogRecord) -> dict[str, Any]:
    """Return the content of a log record without its times."""
    record = readable.log_record
    return {
        "name": record.event_name,
        "severity": (record.severity_number, record.severity_text),
        "body": record.body,
        "attributes": dict(record.attributes or {}),
        "trace": (record.trace_id, record.span_id, record.trace_flags),
        "scope": readable.instrumentation_scope,
        "resource": readable.resource,
        "timed": bool(record.timestamp and record.observed_timestamp),
        "dropped": readable.dropped_attributes,
    }


def snapshot_metrics(data: MetricsData | None, *, exemplars: bool = True) -> Any:
    """Return one row per data point, without times, sorted by metric and attributes."""
    assert data is not None
    rows = []
    for resource in data.resource_metrics:
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                temporality = getattr(metric.data, "aggregation_temporality", None)
                monotonic = getattr(metric.data, "is_monotonic", None)
                identity = (metric.name, metric.unit, metric.description)
                kind = (type(metric.data).__name__, temporality, monotonic)
                source = (resource.resource, resource.schema_url, scope.scope, scope.schema_url)
                points = metric.data.data_points
                rows += [
                    (identity, kind, source, _snapshot_point(point, exemplars)) for point in points
                ]
    return sorted(rows, key=lambda row: (row[0], sorted(row[3]["attributes"].items())))


def _snapshot_point(point: Any, exemplars: bool) -> dict[str, Any]:
    snapshot: dict[str, Any] = {"attributes": dict(point.attributes)}
    snapshot["started"] = point.start_time_unix_nano is not None
    if isinstance(point, HistogramDataPoint | ExponentialHistogramDataPoint):
        snapshot |= {"count": point.count, "min": point.min, "max": point.max}
        # The SDK sums rounded seconds, whereas heliograph sums nanoseconds.
        snapshot["sum"] = pytest.approx(point.sum, rel=1e-12)
    if isinstance(point, HistogramDataPoint):
        snapshot["buckets"] = list(zip(point.explicit_bounds, point.bucket_counts, strict=False))
        snapshot["last"] = point.bucket_counts[-1]
    elif isinstance(point, ExponentialHistogramDataPoint):
        snapshot["scale"] = point.scale
        snapshot["zeros"] = point.zero_count
    else:
        snapshot["value"] = point.value
        snapshot["type"] = type(point.value)
    if exemplars:
        snapshot["exemplars"] = [
            (exemplar.value, exemplar.trace_id, exemplar.span_id, exemplar.filtered_attributes)
            for exemplar in point.exemplars
        ]
    return snapshot
