# SPDX-License-Identifier: Apache-2.0
"""Convert OpenTelemetry SDK metrics to heliograph data points, so that `/metrics` includes them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from opentelemetry.sdk.metrics.export import ExponentialHistogram, Gauge, Histogram, Metric
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from heliograph._util.scalars import unwrapped
from heliograph.metrics._definitions import Definition, Scope
from heliograph.metrics._points import (
    Exemplar,
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
    omit_on_error,
)
from heliograph.metrics._series.values_without_events import as_number, scalars
from heliograph.otel._auto_instrumentation.providers import library_metrics

_SCOPE_PROPERTIES: Final = ("name", "version", "schema_url")


def library_points() -> Iterable[MetricPoints]:
    """Return the current totals of library metrics, except those aggregated across workers."""
    converted = []
    for scope, metric in library_metrics():
        with omit_on_error(metric.name):
            common = {
                f"otel.scope.{name}": value
                for name, value in (scope.attributes or {}).items()
                if name not in _SCOPE_PROPERTIES  # reserved for the scope's own properties
            }
            points = tuple([_point(point, common) for point in metric.data.data_points])
            converted.append(MetricPoints(_definition(scope, metric), "cumulative", points))
    return converted


def _definition(scope: InstrumentationScope, metric: Metric) -> Definition:
    data: Any = metric.data
    is_histogram = isinstance(data, Histogram | ExponentialHistogram)
    return Definition(
        metric.name,
        "histogram" if is_histogram else "last_value" if isinstance(data, Gauge) else "sum",
        (),
        unit=metric.unit or "",
        description=metric.description or "",
        monotonic=getattr(data, "is_monotonic", False),
        exponential=isinstance(data, ExponentialHistogram),
        scope=Scope(str(scope.name), scope.version, scope.schema_url),
    )


def _labels(attributes: Mapping[str, Any]) -> Mapping[str, Any]:
    return {name: _label(unwrapped(value)) for name, value in scalars(attributes).items()}


def _label(value: object) -> str | int | float:
    return value if isinstance(value, str | int | float) else str(value)


def _point(point: Any, scope: Mapping[str, Any]) -> Point:
    common: dict[str, Any] = {
        "attributes": _labels({**(point.attributes or {}), **scope}),
        "start_time": point.start_time_unix_nano,
        "time": point.time_unix_nano,
        "exemplars": tuple(
            Exemplar(
                exemplar.value,
                exemplar.time_unix_nano,
                exemplar.trace_id,
                exemplar.span_id,
                _labels(exemplar.filtered_attributes or {}),
            )
            for exemplar in point.exemplars
            if exemplar.trace_id and exemplar.span_id
        ),
    }
    if hasattr(point, "value"):
        return NumberPoint(value=as_number(point.value), **common)
    common |= {"count": point.count, "sum": point.sum, "min": point.min, "max": point.max}
    if hasattr(point, "explicit_bounds"):
        bounds, counts = tuple(point.explicit_bounds), tuple(point.bucket_counts)
        return HistogramPoint(bounds=bounds, counts=counts, **common)
    return ExponentialPoint(
        scale=point.scale,
        zero_count=point.zero_count,
        offset=point.positive.offset,
        counts=tuple(point.positive.bucket_counts),
        **common,
    )
