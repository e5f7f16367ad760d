# SPDX-License-Identifier: Apache-2.0
"""Group the SDK's metrics for its exporters. Importing this loads the SDK's metrics package."""

from __future__ import annotations

from collections.abc import Iterable

from opentelemetry.sdk.metrics.export import (
    Metric,
    MetricsData,
    ResourceMetrics,
    ScopeMetrics,
)
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from heliograph.otel._process.resource import ServiceResource


def scoped_metrics_data(
    metrics: Iterable[tuple[InstrumentationScope, Metric]], resource: Resource
) -> MetricsData:
    """Group SDK metrics by scope, in the format of the SDK's exporters."""
    # The SDK aggregates these per worker, so they belong to the process's resource.
    if isinstance(resource, ServiceResource):
        resource = resource.process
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
