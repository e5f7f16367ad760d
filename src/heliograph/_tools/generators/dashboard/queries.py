# SPDX-License-Identifier: Apache-2.0
"""Queries for a catalog's metrics that follow the dashboard's filters.

Each filter is a template variable that is named after its label.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from heliograph._tools.generators import prometheus
from heliograph._tools.generators.alert_conditions import (
    ALIVE_LOOKBACK,
    SERVICE_LABELS,
    on_discovered_processes,
)
from heliograph._tools.generators.dashboard.names import build_pattern, match_metrics
from heliograph._tools.generators.dashboard.panels import WINDOW, WINDOW_S
from heliograph._tools.generators.prometheus import increase_from_zero, selector, sum_by
from heliograph._tools.generators.schedules import Job, find_jobs, restore_service_labels
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._mapping.prometheus_names import label_name
from heliograph.catalog._model import WALL_TIME, Document, MetricSpec
from heliograph.catalog._units import conversion, seconds

SERVICE_FILTERS: Final = ("job", "service_name")
"""VictoriaMetrics has `service_name` instead of `job` for the metrics that it receives by OTLP."""

ERROR_LABEL: Final = "error_type"

RECENT: Final = "5m"
"""The window of the values that a table shows as current."""

HISTORY: Final = "1h"
"""How long a service or a subject is remembered after its last export."""

_RESERVED_VARIABLES: Final = ("datasource", *SERVICE_FILTERS)


class Queries:
    """Builds the queries for one catalog.

    Attributes:
        declared: The metrics other than those that a schedule implies.
        subject: The labels that together identify what can fail, such as a device.
        subject_metrics: The metrics that have all of those labels.
        row_labels: The labels of a row in the table of subjects, whose names are only unique
            within a service.
        operations: The histograms whose rate, error ratio and latency the overview shows.
    """

    def __init__(self, document: Document) -> None:
        self.document = document
        self.metrics: list[MetricSpec] = list(document.metrics.values())
        self.jobs: list[Job] = list(find_jobs(document))
        self.declared: list[MetricSpec] = [
            metric for metric in self.metrics if metric.measurement != WALL_TIME
        ]
        self.subject: list[str] = self._find_subject()
        self.subject_metrics: list[MetricSpec] = [
            metric
            for metric in self.declared
            if self.subject and self.subject_labels(metric) == self.subject
        ]
        self.row_labels: list[str] = list(dict.fromkeys([*SERVICE_LABELS, *self.subject]))
        self.operations: list[MetricSpec] = self._find_operations()
        self._operation_names = {metric.name for metric in self.operations}
        self._failure_counters: dict[str, list[MetricSpec]] = defaultdict(list)  # by first event
        for metric in self.metrics:
            if metric.instrument == "counter" and metric.error_type:
                self._failure_counters[metric.events[0]].append(metric)

    def _find_subject(self) -> list[str]:
        """Return the labels of the declared subject, or else the one that most metrics have."""
        labels = {
            tag.name: label_name(tag.attribute)
            for metric in self.declared
            for tag in metric.tags
            if tag.attribute and label_name(tag.attribute) not in _RESERVED_VARIABLES
        }
        if declared := [labels[name] for name in self.document.subject if name in labels]:
            return declared
        uses = Counter(
            labels[tag.name]
            for metric in self.declared
            for tag in metric.tags
            if tag.name in labels
        )
        del uses[ERROR_LABEL]
        return [label for label, _ in uses.most_common(1)]

    def _find_operations(self) -> list[MetricSpec]:
        """Return the histograms of span durations, or else those of other events' durations."""
        timers = [metric for metric in self.metrics if _is_timer(metric)]
        return [metric for metric in timers if self.is_from_span(metric)] or timers

    def is_operation(self, metric: MetricSpec) -> bool:
        """Return whether a metric is one of `operations`."""
        return metric.name in self._operation_names

    def is_from_span(self, metric: MetricSpec) -> bool:
        """Return whether a metric aggregates the events of a span."""
        return self.document.find_event(metric.events[0]).span is not None

    def labels(self, metric: MetricSpec) -> tuple[str, ...]:
        """Return the labels of a metric's tags."""
        return prometheus.labels(metric, self.document)

    def subject_labels(self, metric: MetricSpec) -> list[str]:
        """Return those of the subject's labels that a metric has."""
        return [label for label in self.subject if label in self.labels(metric)]

    def tag_name(self, label: str) -> str:
        """Return the shortest name that the catalog has for a label."""
        tags = [tag for metric in self.metrics for tag in metric.tags]
        return min((tag.name for tag in tags if label_name(tag.attribute or "") == label), key=len)

    def filters(self, labels: Iterable[str]) -> dict[str, str]:
        """Return the regular expression of each filter that applies to series with `labels`."""
        patterns = {label: f"${label}" for label in SERVICE_FILTERS}
        for label in labels:
            if label in self.subject:
                # A tag other than the last may be absent, like the port of a serial device.
                patterns[label] = f"${label}" if label == self.subject[-1] else f"${label}|"
        return patterns

    def _matchers(self, labels: Iterable[str], *others: str) -> str:
        filters = [f'{label}=~"{pattern}"' for label, pattern in self.filters(labels).items()]
        return ", ".join([*filters, *others])

    def series(self, metric: MetricSpec, *matchers: str, suffix: str = "") -> str:
        """Return a selector for a metric."""
        return selector(metric, self._matchers(self.labels(metric), *matchers), suffix)

    def select(self, names: str, labels: Iterable[str]) -> str:
        """Return a selector for the series that have `labels`, given matchers for their names."""
        return f"{{{self._matchers(labels, names)}}}"

    def any_series(self, metrics: Sequence[MetricSpec], labels: Iterable[str]) -> str:
        """Return one selector for several metrics that have `labels`, with few series each."""
        return self.select(match_metrics(metrics), labels)

    def job_states(self, state: str) -> str:
        """Return a query for one of the series that the rules record for every job."""
        names = dict.fromkeys(job.name_of(state).removesuffix(f":{state}") for job in self.jobs)
        series = self.select(f'__name__=~"{build_pattern(list(names))}:{state}"', ())
        return restore_service_labels(series)

    def reporting(
        self, metrics: Sequence[MetricSpec], by: Sequence[str], window: str = ALIVE_LOOKBACK
    ) -> str:
        """Return a query that is 1 for each group that has exported one of the metrics."""
        periodic = [metric for metric in metrics if not metric.readings]
        if any(map(is_level, periodic)):
            metrics = periodic  # a gauge is proof enough, and readings can have many samples
        elif len(periodic) < len(metrics):
            window = HISTORY  # a reading is only exported once
        series = self.any_series(metrics, by)
        return f"group by ({', '.join(by)}) (last_over_time({series}[{window}]))"

    def unexpired_subjects(self) -> str | None:
        """Return a query that is 1 for each current subject, or None if subjects don't expire."""
        metrics = self.subject_metrics
        if not all(metric.expired_by for metric in metrics):
            return None
        gauges = [metric for metric in metrics if metric.instrument == "last_value"]
        totals = [metric for metric in metrics if metric.instrument != "last_value"]
        if not (gauges and totals):
            return self.reporting(metrics, self.row_labels)
        # Totals never expire under `instrument` or with multiprocess metrics, so they must change.
        row = self.row_labels
        return f"({self.reporting(gauges, row)} or {self.counting(totals, row)})"

    def counting(self, metrics: Sequence[MetricSpec], by: Sequence[str]) -> str:
        """Return a query that is 1 for each group in which one of the counters recently changed."""
        series = self.any_series(metrics, by)

        def last_values(window: str) -> str:
            # Operators ignore a metric's name, so it has to become a label.
            values = f"last_over_time({series}{window})"
            return f'label_replace({values}, "Metric", "$1", "__name__", "(.*)")'

        now = last_values(f"[{RECENT}]")
        earlier = last_values(f"[{prometheus.NEW_COUNTER_LOOKBACK}] offset {RECENT}")
        return f"group by ({', '.join(by)}) ({now} > 0 unless {now} == {earlier})"

    def at_zero(self, metrics: Sequence[MetricSpec], by: Sequence[str]) -> str:
        """Return a query that is 1 for each group that is reporting only zeros for the counters."""
        values = f"last_over_time({self.any_series(metrics, by)}[{ALIVE_LOOKBACK}])"
        return f"group without () (max by ({', '.join(by)}) ({values}) == 0)"

    def rate(self, metric: MetricSpec, by: Sequence[str], window: str, *matchers: str) -> str:
        """Return the increase per second of a counter, or of a histogram's count."""
        suffix = "_count" if otel_instrument(metric) == "histogram" else ""
        series = self.series(metric, *matchers, suffix=suffix)
        window_s = WINDOW_S if window == WINDOW else f"{seconds(window):g}"
        rate = prometheus.rate_from_zero(series, window, window_s, new_filter=_unless_old(window))
        return sum_by(by, prometheus.count_once(metric, rate))

    def count(self, metric: MetricSpec, by: Sequence[str], window: str, lookback: str) -> str:
        """Return the increase of a counter without extrapolation, so that one event counts as 1.

        `lookback` is the maximum age of the last sample, and must be at least `window`.
        """
        series = self.series(metric)
        at_end = f"last_over_time({series}[{lookback}])"
        at_start = f"last_over_time({series}[{prometheus.NEW_COUNTER_LOOKBACK}] offset {window})"
        lowest = f"min_over_time({series}[{lookback}])"
        discovered = f"{at_end} - {lowest} and {on_discovered_processes(lookback)}"
        return sum_by(by, f"{at_end} - {at_start} >= 0 or {discovered} or {at_end}")

    def error_ratio(self, metric: MetricSpec, by: Sequence[str], window: str) -> str | None:
        """Return a histogram's share of failures, or None if no metric counts its failures.

        The share is 0 if nothing failed, but has no value if nothing happened.
        """
        counters = [
            other
            for event in metric.events
            for other in self._failure_counters.get(event, ())
            if set(other.events) <= set(metric.events)
            and self.subject_labels(other) == self.subject_labels(metric)
            and not (metric.keep or metric.drop)
        ]
        source = next((other for other in (metric, *counters) if other.error_type), None)
        if source is None:
            return None
        total = self.rate(metric, by, window)
        failed = self.rate(source, by, window, f'{ERROR_LABEL}!=""')
        # After a gap, the failures may cover a longer time than the total, as in a new counter.
        return f"clamp_max(({failed} or 0 * {total}) / ({total} > 0), 1)"

    def quantile(self, metric: MetricSpec, share: float, by: Sequence[str], window: str) -> str:
        """Return a quantile of a histogram, or the mean of a summary, if it has had events."""

        def increase_of(suffix: str) -> str:
            series = self.series(metric, suffix=suffix)
            return increase_from_zero(series, window, new_filter=_unless_old(window))

        if metric.instrument == "summary":
            value = prometheus.mean(by, increase_of)
        else:
            value = prometheus.quantile(share, by, increase_of)
        return f"{value} > -Inf"  # drops the NaN of a window without events


def join_labels(query: str, target: str, separator: str, labels: Sequence[str]) -> str:
    """Add the label `target` to a query's result, with the joined values of other labels."""
    return f"label_join({query}, {', '.join(map(json.dumps, [target, separator, *labels]))})"


def name_service(query: str) -> str:
    """Add the label for a table's `Service` column to a query's result."""
    return join_labels(query, "Service", " ", SERVICE_LABELS)


def _unless_old(window: str) -> str:
    """Return a clause that omits the processes that ran long before their first scrape."""
    return f" unless {on_discovered_processes(window)}"


def _is_timer(metric: MetricSpec) -> bool:
    """Return whether a metric is a histogram of how long an operation takes."""
    if metric.instrument != "histogram" or conversion(metric.unit, "s") is None:
        return False
    is_duration = metric.measurement is not None and metric.measurement.key == "duration"
    return is_duration or metric.error_type


def is_level(metric: MetricSpec) -> bool:
    """Return whether a metric has a current value, as opposed to accumulating events."""
    return otel_instrument(metric) in {"gauge", "updowncounter"}


def short_name(metric: MetricSpec) -> str:
    """Return a name such as `checkout` for `shop.checkout.duration`."""
    return metric.name.removesuffix(".duration").removeprefix(f"{metric.catalog}.")
