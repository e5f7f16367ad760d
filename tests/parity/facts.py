# SPDX-License-Identifier: Apache-2.0
"""Reduces an OTLP export or a scrape to facts, which are single numbers that can be compared."""

from __future__ import annotations

import math
import operator
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from heliograph.apps import collect
from tests.parity.quarry import METRICS, Metric

PROBES: Final = (1, 256, 65536)
"""The bounds at which exponential buckets are compared. They are bounds at any scale."""

_BY_NAME: Final = {f"quarry.{metric.name}": metric for metric in METRICS}
_BY_SAMPLE_NAME: Final = {
    metric.prometheus_name + suffix: (metric, part)
    for metric in METRICS
    for suffix, part in {"": "value", "_count": "count", "_sum": "sum", "_bucket": "le"}.items()
}


class Fact(NamedTuple):
    """The identity of a number. `part` is `value`, `count`, `sum`, `min`, `max` or a bucket."""

    metric: str
    labels: str
    part: str


class Facts(dict[Fact, float]):
    """The numbers of one output at one time."""

    def add(self, metric: Metric, labels: Mapping[str, Any], parts: Mapping[str, float]) -> None:
        """Add a series' numbers, merging them with the earlier ones, as deltas require."""
        if "cardinality_limit" in metric.options:
            labels = {}  # which series overflow depends on the path, but their total doesn't
        text = " ".join(f"{name}={value!r}" for name, value in sorted(labels.items()))
        for part, value in parts.items():
            if metric.measurement == "duration" and part in {"sum", "min", "max"}:
                continue
            fact = Fact(metric.name, text, part)
            merge = {"min": min, "max": max}.get(part, operator.add)
            self[fact] = merge(self[fact], value) if fact in self else value


def bucket(bound: float) -> str:
    """Return the name of the part that counts the values up to a bound."""
    return f"le={float(bound)}"


def list_mismatches(expected: Facts, actual: Facts) -> list[str]:
    """Describe each fact that is missing, unexpected or wrong."""
    return [
        f"{fact.metric} {{{fact.labels[:100]}}} {fact.part}: "
        f"expected {expected.get(fact)}, got {actual.get(fact)}"
        for fact in sorted({*expected, *actual})
        if not math.isclose(expected.get(fact, math.nan), actual.get(fact, math.nan), abs_tol=1e-9)
    ]


def read_scrape(text: str) -> Facts:
    """Return the facts in the body of a scrape. A series with an unknown name raises KeyError."""
    lines = [line for line in text.split("\n") if line.startswith("quarry_")]
    series = [line.rpartition(" ")[0] for line in lines]
    assert len(set(series)) == len(series), "a series is served twice"
    facts = Facts()
    for family in text_string_to_metric_families("\n".join(lines)):
        for sample in family.samples:
            metric, part = _BY_SAMPLE_NAME[sample.name]
            labels = {k: v for k, v in sample.labels.items() if not k.startswith("otel_scope_")}
            if part == "le":
                bound = float(labels.pop("le"))
                is_exponential = metric.options.get("buckets") == "exponential"
                if is_exponential and bound not in {*PROBES, math.inf}:
                    continue
                part = bucket(bound)
            facts.add(metric, labels, {part: sample.value})
    return facts


def read_export(received: Iterable[collect.Metric], *, has_readings: bool) -> Facts:
    """Return the facts in all exports so far: the deltas and readings, and the latest totals."""
    facts = Facts()
    snapshots = []
    for export in received:
        if not export.name.startswith("quarry."):
            continue
        metric = _BY_NAME[export.name]
        for point in export.points:
            if has_readings and "readings" in metric.options:
                facts.add(metric, point.attributes, {"count": 1, "sum": point.value})
            elif export.temporality == "delta":
                facts.add(metric, point.attributes, _read_point(point))
            else:
                snapshots.append((metric, point))
    latest_time = max((point.time for _, point in snapshots), default=0)
    for metric, point in snapshots:
        if point.time == latest_time:
            facts.add(metric, point.attributes, _read_point(point))
    return facts


def _read_point(point: Any) -> dict[str, float]:
    if isinstance(point, collect.NumberPoint):
        return {"value": point.value}
    if isinstance(point, collect.HistogramPoint):
        bounds: Sequence[float] = (*point.bounds, math.inf)
        counts = list(zip(bounds, point.bucket_counts, strict=True))
    else:
        bounds = (*PROBES, math.inf)
        counts = [(0, point.zero_count)]
        for index, count in enumerate(point.positive, point.positive_offset):
            counts.append((2 ** ((index + 1) / 2**point.scale), count))
    parts = {"count": point.count, "sum": point.sum, "min": point.min, "max": point.max}
    for bound in bounds:
        parts[bucket(bound)] = sum(count for upper, count in counts if upper <= bound)
    return {part: value for part, value in parts.items() if value is not None}
