# SPDX-License-Identifier: Apache-2.0
"""Convert collected metrics to the SDK's data model, to compare them with the SDK's own.

It is next to `provider_plugin.py`, which runs without the `tests` package and imports it too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import isfinite
from typing import Any, Final

from opentelemetry.sdk.metrics import Exemplar as SdkExemplar
from opentelemetry.sdk.metrics.export import (
    AggregationTemporality,
    Buckets,
    ExponentialHistogram,
    ExponentialHistogramDataPoint,
    Gauge,
    Histogram,
    HistogramDataPoint,
    Metric,
    MetricsData,
    NumberDataPoint,
    ResourceMetrics,
    ScopeMetrics,
    Sum,
)
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from heliograph.metrics import MetricPoints, Scope
from heliograph.metrics._points import Exemplar, HistogramPoint, NumberPoint, Point, TagValue

_TEMPORALITIES: Final = {
    "cumulative": AggregationTemporality.CUMULATIVE,
    "delta": AggregationTemporality.DELTA,
}
# The SDK's representation of an empty bucket range.
_EMPTY_BUCKETS: Final = Buckets(offset=0, bucket_counts=[0])


def to_metrics_data(metrics: Iterable[MetricPoints], resource: Resource) -> MetricsData:
    """Convert an aggregate's collected metrics to the format of the SDK's exporters."""
    scopes: dict[Scope, InstrumentationScope] = {}
    scoped = []
    for metric in metrics:
        scope = scopes.get(metric.scope)
        if scope is None:
            source = metric.scope
            scope = InstrumentationScope(source.name, source.version, source.schema_url or "")
            scopes[source] = scope
        data = _convert_metric(metric)
        scoped.append((scope, Metric(metric.name, metric.description, metric.unit, data)))
    return _by_scope(scoped, resource)


def _by_scope(
    metrics: Iterable[tuple[InstrumentationScope, Metric]], resource: Resource
) -> MetricsData:
    scopes: dict[InstrumentationScope, list[Metric]] = {}
    for scope, metric in metrics:
        scopes.setdefault(scope, []).append(metric)
    scope_metrics = [
        ScopeMetrics(scope=scope, metrics=of_scope, schema_url=scope.schema_url or "")
        for scope, of_scope in scopes.items()
    ]
    return MetricsData(
        resource_metrics=[
            ResourceMetrics(
                resource=resource, scope_metrics=scope_metrics, schema_url=resource.schema_url
            )
        ]
    )


def _convert_metric(metric: MetricPoints) -> Sum | Gauge | Histogram | ExponentialHistogram:
    points: list[Any] = [_convert_point(point) for point in metric.points]
    temporality = _TEMPORALITIES[metric.temporality]
    if metric.instrument == "last_value":
        return Gauge(data_points=points)
    if metric.instrument in {"counter", "sum"}:
        return Sum(points, temporality, is_monotonic=metric.monotonic)
    if metric.definition.exponential:
        return ExponentialHistogram(points, temporality)
    return Histogram(points, temporality)


def _convert_point(
    point: Point,
) -> NumberDataPoint | HistogramDataPoint | ExponentialHistogramDataPoint:
    common: dict[str, Any] = {
        "attributes": point.attributes,
        "start_time_unix_nano": point.start_time,
        "time_unix_nano": point.time,
        "exemplars": [
            _convert_exemplar(exemplar, point.attributes) for exemplar in point.exemplars
        ],
    }
    if isinstance(point, NumberPoint):
        return NumberDataPoint(value=point.value, **common)
    common |= {"count": point.count, "sum": point.sum}
    # Some sources don't track the minimum and maximum.
    common |= {"min": point.min if isfinite(point.min) else None}
    common |= {"max": point.max if isfinite(point.max) else None}
    if isinstance(point, HistogramPoint):
        if point.bounds and point.bounds[0] < 0:
            common["sum"] = None  # the sum can decrease, which backends would treat as a reset
        return HistogramDataPoint(
            bucket_counts=point.counts, explicit_bounds=point.bounds, **common
        )
    return ExponentialHistogramDataPoint(
        scale=point.scale,
        zero_count=point.zero_count,
        positive=Buckets(point.offset, point.counts) if point.counts else _EMPTY_BUCKETS,
        negative=_EMPTY_BUCKETS,
        flags=0,
        **common,
    )


def _convert_exemplar(exemplar: Exemplar, attributes: Mapping[str, TagValue]) -> SdkExemplar:
    return SdkExemplar(
        filtered_attributes=dict(exemplar.attributes) if attributes else None,
        value=exemplar.value,
        time_unix_nano=exemplar.time,
        span_id=exemplar.span_id,
        trace_id=exemplar.trace_id,
    )
