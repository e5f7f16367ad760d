# SPDX-License-Identifier: Apache-2.0
"""Metric definitions, and in-process aggregation of the events that they describe.

    from heliograph import metrics

    definitions = [
        metrics.counter("shop.orders", event="shop.order.placed", tags=["country"]),
        metrics.histogram(
            "shop.checkout.duration",
            event=["shop.checkout.stop", "shop.checkout.exception"],
            unit="s",
            measurement_unit="ns",
            tags=["error.type"],
        ),
    ]

To export definitions, pass them to `otel.configure(metrics=definitions)`. To read their values in
your own process, use an `Aggregate`. `from_catalog` returns the definitions of a catalog. This
package does not depend on OpenTelemetry.
"""

from __future__ import annotations

from heliograph.catalog._metric_defaults import DEFAULT_BUCKETS
from heliograph.metrics._aggregate import Aggregate
from heliograph.metrics._definitions import Condition, Definition, Scope, Tag
from heliograph.metrics._kinds import (
    counter,
    gauge,
    histogram,
    last_value,
    sum,  # noqa: A004 - the established name; callers write metrics.sum
    summary,
)
from heliograph.metrics._points import (
    Exemplar,
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
)
from heliograph.metrics.errors import DefinitionError
lazy from heliograph.metrics._from_catalog import from_catalog

__all__ = [
    "DEFAULT_BUCKETS",
    "Aggregate",
    "Condition",
    "Definition",
    "DefinitionError",
    "Exemplar",
    "ExponentialPoint",
    "HistogramPoint",
    "MetricPoints",
    "NumberPoint",
    "Scope",
    "Tag",
    "counter",
    "from_catalog",
    "gauge",
    "histogram",
    "last_value",
    "sum",
    "summary",
]
