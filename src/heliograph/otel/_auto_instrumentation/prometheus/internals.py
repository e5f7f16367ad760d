# SPDX-License-Identifier: Apache-2.0
"""Read the private attributes of prometheus_client's counters, gauges, histograms and summaries."""

from __future__ import annotations

import sys
from typing import Any, Final

CUMULATIVE_TYPES: Final = frozenset({"counter", "histogram", "summary"})
_COLLECTING_METHODS: Final = ("collect", "_samples", "_multi_samples", "_child_samples")


def builtin_class(collector: Any) -> type | None:
    """Return the Counter, Gauge, Histogram or Summary class that a collector is an instance of."""
    client: Any = sys.modules["prometheus_client"]
    kinds = client.Counter, client.Gauge, client.Histogram, client.Summary
    return next((kind for kind in kinds if isinstance(collector, kind)), None)


def has_plain_totals(collector: Any) -> bool:
    """Return whether a collector is a cumulative metric that reports its stored values as is."""
    base = builtin_class(collector)
    return (
        base is not None
        and collector._type in CUMULATIVE_TYPES
        and all(
            getattr(type(collector), name) is getattr(base, name) for name in _COLLECTING_METHODS
        )
    )


def children_of(metric: Any) -> list[Any]:
    """Return a metric's children, one per label combination, or the metric itself if unlabeled."""
    if metric._labelnames and not metric._labelvalues:
        return list(metric._metrics.copy().values())
    return [metric]


def labels_of(child: Any) -> dict[str, str]:
    """Return a child's label values by name."""
    return dict(zip(child._labelnames, child._labelvalues, strict=True))


def cells_of(child: Any) -> list[Any]:
    """Return the objects that hold a cumulative child's value, or its counts and its sum."""
    if child._type == "counter":
        return [child._value]
    return [*([child._count] if child._type == "summary" else child._buckets), child._sum]


def check_values(child: Any) -> None:
    """Raise `AttributeError` unless a child stores its values where the hooks expect them."""
    cells = [child._value] if child._type == "gauge" else cells_of(child)
    for cell in cells:
        cell.get()
