# SPDX-License-Identifier: Apache-2.0
"""PromQL query builders for a catalog's metrics.

A classic histogram has the series `_bucket`, `_sum` and `_count`. An exponential histogram, which
an application may enable for all metrics, depends on the backend: it is a single native histogram
series in Prometheus, has `_bucket` series on `/metrics`, and has `_bucket` series with the label
`vmrange` instead of `le` in VictoriaMetrics.

A histogram with a negative bound has no `_sum`. On `/metrics`, OpenMetrics then also forbids its
`_count`, whereas some releases of VictoriaMetrics store nothing else if it arrives over OTLP.

The queries match every name and representation that a metric may have.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from heliograph.catalog._mapping.exported import metric_attributes, otel_instrument
from heliograph.catalog._mapping.prometheus_names import ENVIRONMENT_LABEL, label_name, metric_names
from heliograph.catalog._model import Document, MetricSpec

SERVICE_LABELS: Final = ("cluster", "namespace", "job", "service_name", ENVIRONMENT_LABEL)
"""The labels that identify a service: those of Kubernetes, Prometheus's `job`, its VictoriaMetrics
equivalent, and the environment. Labels that a series lacks have no effect."""

NEW_COUNTER_LOOKBACK: Final = "1h"
"""How long a counter must be absent to count as new. This is longer than most collector outages
but still cheap to query."""


def labels(metric: MetricSpec, document: Document) -> tuple[str, ...]:
    """Return the label names for a metric's tags, in catalog order."""
    return tuple(label_name(attribute.name) for attribute in metric_attributes(metric, document))


def selector(metric: MetricSpec, matchers: str = "", suffix: str = "") -> str:
    """Return a series selector that matches a metric in any supported backend.

    `matchers` adds label matchers such as `job="shop"`, and `suffix` is appended to the metric
    name, as in `_bucket`. If a histogram may lack its `_count`, that suffix also selects its last
    bucket, so pass the query through `count_once` before summing it.
    """
    bases = metric_names(metric.name, metric.unit, otel_instrument(metric))
    names = [base + suffix for base in bases]
    if suffix == "_count" and has_negative_bound(metric):
        names += [f"{base}_bucket" for base in bases]
        matchers = ", ".join(filter(None, (matchers, 'le=~"|[+]Inf"')))
    if len(names) == 1:
        return f"{names[0]}{{{matchers}}}" if matchers else names[0]
    any_of = "|".join(map(re.escape, names)).replace("\\", r"\\")
    return f'{{{matchers}{", " if matchers else ""}__name__=~"{any_of}"}}'


def has_negative_bound(metric: MetricSpec) -> bool:
    """Return whether a metric is a histogram that records negative values."""
    return any(bound < 0 for bound in metric.buckets)


def count_once(metric: MetricSpec, expression: str) -> str:
    """Merge the results for a histogram's `_count` and its last bucket, if both are selected."""
    return f"max without (le) ({expression})" if has_negative_bound(metric) else expression


def sum_by(by: Iterable[str], expression: str) -> str:
    """Return a query that sums an expression by the given labels."""
    grouped = ", ".join(by)
    return f"sum by ({grouped}) ({expression})" if grouped else f"sum ({expression})"


def increase_from_zero(
    series: str, window: str, total: str = "last_over_time", *, new_filter: str = ""
) -> str:
    """Return a query for the increase of counters, in which a new series starts from zero.

    A series may only appear with its first event, so `rate` and `increase` would miss that event.
    `total` is the function that reads a new series, and `new_filter` is a clause such as
    ` unless ...` that excludes series which only look new.
    """
    return f"{_new_counters(series, window, total)}{new_filter} or increase({series}[{window}])"


def rate_from_zero(series: str, window: str, window_s: str, *, new_filter: str) -> str:
    """Return the same per second, as the lower of two values that only differ in VictoriaMetrics.

    There, `increase` adds a whole gap to the window, and `rate` counts a process that has exited as
    if it were still running.
    """
    rate = f"rate({series}[{window}])"
    lower = f"increase({series}[{window}]) / {window_s} < {rate} or {rate}"
    return f"{_new_counters(series, window)} / {window_s}{new_filter} or {lower}"


def _new_counters(series: str, window: str, total: str = "last_over_time") -> str:
    """Return a query for the values of the series that first appear within the window."""
    earlier = f"last_over_time({series}[{NEW_COUNTER_LOOKBACK}] offset {window})"
    return f"({total}({series}[{window}]) unless {earlier})"


def quantile(share: float, by: Sequence[str], increase_of: Callable[[str], str]) -> str:
    """Return a query for a histogram's quantile that works for every bucket representation.

    `increase_of` returns the query for the increase of the series with a suffix such as `_bucket`.
    """

    def query(suffix: str, *bounds: str) -> str:
        return f"histogram_quantile({share:g}, {sum_by((*bounds, *by), increase_of(suffix))})"

    return f"({query('_bucket', 'le', 'vmrange')} or {query('')})"


def mean(by: Sequence[str], increase_of: Callable[[str], str]) -> str:
    """Return a query for a summary's mean. `increase_of` is as for `quantile`."""
    return f"{sum_by(by, increase_of('_sum'))} / {sum_by(by, increase_of('_count'))}"
