# SPDX-License-Identifier: Apache-2.0
"""Label matchers for the names of many metrics, whose length doesn't grow with the catalog."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from heliograph._tools.generators.prometheus import has_negative_bound
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._mapping.prometheus_names import metric_names
from heliograph.catalog._model import MetricSpec

# A query has up to five patterns, and VictoriaMetrics limits it to 16 KiB.
_MAX_PATTERN_LENGTH: Final = 2500
_SUFFIXES: Final = ("_bucket", "_count", "_sum", "_total")


def match_metrics(metrics: Sequence[MetricSpec]) -> str:
    """Return matchers for several metrics, with only the counts of histograms.

    A histogram with a negative bound may have no count, so its buckets match too.
    """
    names = _list_names(metrics)
    names += [f"{name}_bucket" for name in _list_names(filter(has_negative_bound, metrics))]
    if _fits(names):
        return f'__name__=~"({_join(names)})(_count)?"'
    # A prefix would also match buckets, or the counters next to the requested gauges.
    used = {f"_{name.rpartition('_')[2]}" for name in names}
    if any(otel_instrument(metric) == "histogram" for metric in metrics):
        used.add("_count")
    exclusions = [f'__name__!~".*{suffix}"' for suffix in _SUFFIXES if suffix not in used]
    return ", ".join([f'__name__=~"{build_pattern(names)}"', *exclusions])


def match_exact_names(metrics: Sequence[MetricSpec]) -> Iterator[str]:
    """Yield as many matchers as it takes to select the metrics' names without any suffix."""
    names = _list_names(metrics)
    if names:
        batch_size = max(1, _MAX_PATTERN_LENGTH // max(map(len, names)))
        for start in range(0, len(names), batch_size):
            yield f'__name__=~"{_join(names[start : start + batch_size])}"'


def build_pattern(names: Sequence[str]) -> str:
    """Return a regular expression for the names, or else for their longest prefixes that fit."""
    if _fits(names):
        return f"({_join(names)})"
    length = max(map(len, names))
    while not _fits(prefixes := list(dict.fromkeys(name[:length] for name in names))):
        length -= 1
    return f"({_join(prefixes)}).*"


def _list_names(metrics: Iterable[MetricSpec]) -> list[str]:
    return [
        name
        for metric in metrics
        for name in metric_names(metric.name, metric.unit, otel_instrument(metric))
    ]


def _fits(names: Sequence[str]) -> bool:
    return len("|".join(names)) <= _MAX_PATTERN_LENGTH


def _join(names: Iterable[str]) -> str:
    return "|".join(map(re.escape, names)).replace("\\", r"\\")
