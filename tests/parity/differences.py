# SPDX-License-Identifier: Apache-2.0
"""The intended differences between the paths.

A difference excuses nothing: it switches on a rule in the model, which then predicts the other
values exactly. The comparison therefore also fails if a difference stops occurring. The exception
is `ODD_VALUES_UNSPECIFIED`, which changes the workload instead, and has a separate test.
"""

from __future__ import annotations

from enum import Enum, unique


@unique
class Difference(Enum):
    """How a path differs from one process that exports a catalog's metrics over OTLP.

    Attributes:
        page: The section of the manual that documents it, or None if users needn't act on it.
        traits: It occurs wherever a path and its output have all of these traits.
        unless: It doesn't occur with any of these traits.
    """

    ZEROS = (
        "Known series start at zero",
        "opentelemetry/prometheus.md#series-that-start-at-zero",
        "scrape",
        "standalone",
    )
    ZEROS_ONLY_WITHOUT_TAGS = (
        "A definition in code only starts at zero if it has no tags",
        "opentelemetry/prometheus.md#series-that-start-at-zero",
        "scrape code",
    )
    NO_COUNT_WITH_NEGATIVE_BOUND = (
        "A histogram with a negative bound has no _count",
        "core/metrics.md#limits",
        "scrape",
    )
    NOTHING_SERVED = (
        "The application's own provider gets the metrics instead of /metrics",
        "opentelemetry/prometheus.md#limits",
        "scrape sdk",
    )
    READINGS_NOT_SERVED = (
        "Only the latest reading is served",
        "core/metrics.md#limits",
        "scrape",
    )
    READINGS_NOT_EXPORTED = (
        "Only the latest reading is exported",
        "core/metrics.md#limits",
        "otlp sdk",
    )
    SDK_HISTOGRAMS = (
        "Histograms skip negative values, and exponential buckets become fixed",
        "core/metrics.md#limits",
        "otlp sdk",
    )
    GAUGES_NEVER_END = (
        "ended_by has no effect",
        "catalogs/libraries.md#limits",
        "otlp sdk standalone",
    )
    ODD_VALUES_UNSPECIFIED = (
        "Mistyped, non-finite and very long values are treated differently, so the path gets none",
        None,
        "otlp sdk standalone",
    )
    UNTYPED_TAGS = (
        "Tag values keep their type, because no field declares one",
        "core/metrics.md#limits",
        "code",
    )
    NO_CATALOG_OPTIONS = (
        "Code has no equivalent of workers and under_way",
        "core/metrics.md#limits",
        "code",
    )
    SKIPPED_VALUE_STARTS_SUM = (
        "A sum starts at zero if it skips an event that a metric with the same tags records",
        None,
        "shared",
        "sdk",
    )
    EMPTY_DISTRIBUTIONS = (
        "A distribution that skips such an event is pushed as an empty series",
        None,
        "shared otlp",
        "sdk",
    )
    STATE_PER_WORKER = (
        "Up-down counters, and gauges that set workers, combine the values of the live workers",
        "opentelemetry/multiprocess.md#aggregation",
        "workers",
    )

    def __init__(self, _summary: str, page: str | None, traits: str, unless: str = "") -> None:
        self.page = page
        self.traits = frozenset(traits.split())
        self.unless = frozenset(unless.split())


def differences_of(traits: frozenset[str]) -> frozenset[Difference]:
    """Return the differences that a path's output is expected to show."""
    differences = frozenset(
        difference
        for difference in Difference
        if difference.traits <= traits and difference.unless.isdisjoint(traits)
    )
    if Difference.NOTHING_SERVED in differences:  # an empty scrape can't show any other
        return frozenset({Difference.NOTHING_SERVED})
    return differences
