# SPDX-License-Identifier: Apache-2.0
"""Build the PromQL conditions of alerts.

A threshold is evaluated separately for each combination of tags, aggregated over all processes of
a service. The compared value depends on the instrument:

*   Counters and monotonic sums use the increase within the alert's window, so `above: 10, over:
    5m` means more than 10 in five minutes. The increase is computed by subtraction because
    `increase` extrapolates and could report 11 for 9. A counter that is new or was reset has
    increased by its whole value. It only counts as new if it was absent for an hour before the
    window, so that a gap in the data isn't mistaken for a new counter. If the window starts in such
    a gap, a burst alert omits the gap's events, unless its threshold is 0. Counts from a process
    that has exited are included. After a restart within the window, `increase` combines the counts
    of both processes, minus the amount it may have extrapolated: see `_across_reset`. The totals
    in the first export of a process that has been running for a while are not counted.
*   Up-down counters are summed.
*   Last values use the maximum over the service's processes, or the minimum for a `below` alert.
    The alert therefore keeps firing during a rolling restart or a crash loop. A value that is
    exported only once (`readings`) stays valid for an hour. With `over`, any value expires that
    long after its last export.
*   Histograms use the quantile over the window. Summaries have no quantiles and use the mean. Both
    combine all values of `error.type`, because a few timeouts would always look slow on their own.

Except for histograms, summaries and metrics whose series an event removes, a `below` alert also
fires for a day after all processes stop reporting the metric. A counter's `below` alert ignores
`error.type`, because a low count of one error type is not a problem. It also ignores a series that
lacks a required tag, as long as the service reports other series, because such a series comes from
an earlier version of the service.

An alert with `when` detects a symptom instead: see `_failing`, `_stalled` and `_down`.

A condition is a self-contained query with one series for each affected subject. It doesn't depend
on other rules, so a dashboard can evaluate it too. A rule adds its `silence_clause` to it.
"""

from __future__ import annotations

import json
import math
from itertools import pairwise
from typing import Final

from heliograph._tools.generators import prometheus
from heliograph._tools.generators.prometheus import (
    NEW_COUNTER_LOOKBACK,
    count_once,
    increase_from_zero,
    labels,
    mean,
    quantile,
    selector,
    sum_by,
)
from heliograph._tools.generators.silence import (
    MAX_AGE_S,
    SERVICE_UPTIME_S,
    SETTLING_S,
    TWO_EXPORTS_S,
    UPTIME,
    SilenceClause,
)
from heliograph.catalog._mapping.exported import metric_attributes, otel_instrument
from heliograph.catalog._mapping.prometheus_names import alert_name, label_name, label_value
from heliograph.catalog._model import Alert, Document, MetricSpec
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.catalog._units import seconds

SERVICE_LABELS: Final = prometheus.SERVICE_LABELS
_SERVICE: Final = ", ".join(SERVICE_LABELS)
PROCESS_LABELS: Final = ("instance", "service_instance_id")
_PROCESS: Final = ", ".join(("job", *PROCESS_LABELS))

# Covers the crash loop backoff of Kubernetes, which is up to five minutes.
_RESTART_LOOKBACK: Final = "10m"

# Without staleness markers, a backend repeats an exited process's values for this long.
_BACKEND_LOOKBACK_S: Final = 300

# A process counts as alive for this long after its last export, which tolerates two missed ones.
ALIVE_LOOKBACK: Final = "3m"

# `failing` looks back this many windows for events that are too rare to occur in each one.
_RARE_EVENT_WINDOWS: Final = 6

# A deployment may take one window, and its processes need another to grow old enough for `down`.
_CRASH_LOOP_WINDOWS: Final = 3

_EXPORT_INTERVAL_S: Final = 60

_SCHEDULED_TIME: Final = "heliograph_service_scheduled_time_seconds"


def expression(metric: MetricSpec, alert: Alert, document: Document) -> str:
    """Return the alert's condition in PromQL."""
    tags = [label for label in labels(metric, document) if label != label_name(ERROR_TYPE)]
    if alert.when == "failing":
        return _failing(metric, alert, tags)
    if alert.when == "stalled":
        return _stalled(metric, alert, tags)
    if alert.when == "down":
        return _down(metric, alert)
    return _threshold(metric, alert, document)


def silence_clause(metric: MetricSpec, alert: Alert, document: Document) -> SilenceClause | None:
    """Return what keeps the alert firing while its service is silent.

    Returns None for a burst, which is over when its window has passed, and for an alert that the
    silence itself keeps firing.
    """
    tags = _subject_labels(metric, alert, document)
    instrument = otel_instrument(metric)
    hold_s = math.ceil(seconds(alert.hold))
    over_s = math.ceil(seconds(alert.over))
    is_increase = not alert.when and instrument == "counter"
    is_level = not alert.when and instrument not in {"counter", "histogram"}
    reports_absence = is_level and fires_when_absent(metric, alert)
    if alert.when == "down" or (is_increase and (not alert.above or hold_s <= over_s)):
        return None
    if reports_absence and not tags and over_s >= _BACKEND_LOOKBACK_S:
        return None

    # The silence must be noticed by the time the condition loses its data.
    if is_level and not metric.readings:
        max_age_s = over_s if over_s < _BACKEND_LOOKBACK_S else None
    elif is_increase:
        max_age_s = min(over_s, MAX_AGE_S)
    else:  # a rate needs two samples, and a reading is older than its export
        max_age_s = min(max(over_s - _EXPORT_INTERVAL_S, math.ceil(over_s / 2)), MAX_AGE_S)
    is_backlog = alert.when == "stalled" and metric.instrument == "last_value"
    attributes = metric_attributes(metric, document)
    optional = {tag.name for tag in attributes if tag.level != "required"}
    return SilenceClause(
        metric.catalog,
        alert_name(metric, alert),
        tags,
        max_age_s,
        settling_s=max(over_s, SETTLING_S) if is_backlog else SETTLING_S,
        needs_tag=reports_absence and bool(tags),
        # Only an attribute without a namespace, such as `region`, has the same name as its label.
        ambiguous_tags=tuple(tag for tag in tags if tag in optional),
        needs_close_exports=not is_level and over_s < TWO_EXPORTS_S,
    )


def kept_while_silent(metric: MetricSpec, alert: Alert, document: Document) -> str | None:
    """Return a cheap query for the alerts that the rule keeps firing, or None if it keeps none."""
    clause = silence_clause(metric, alert, document)
    return clause.kept_alerts() if clause else None


def _subject_labels(metric: MetricSpec, alert: Alert, document: Document) -> tuple[str, ...]:
    """Return the labels that distinguish a rule's alerts within a service."""
    tags = labels(metric, document)
    if alert.when or otel_instrument(metric) == "histogram":
        tags = tuple(label for label in tags if label != label_name(ERROR_TYPE))
    if alert.when == "stalled" and not tags:
        return PROCESS_LABELS
    return tuple(label for label in tags if label not in SERVICE_LABELS)


def most_frequent_error(alert: Alert, series: str) -> str:
    """Return a query for the most frequent `error.type` of a `failing` alert's failed `series`."""

    def count(window: str) -> str:
        return f"{sum_by([label_name(ERROR_TYPE)], increase_from_zero(series, window))} > 0"

    return f"topk(1, {count(alert.over)} or on () {count(_rare_event_window(alert))})"


def failed_series(metric: MetricSpec, alert: Alert) -> str:
    """Return a selector for the numbers of failed events."""
    return _counts(metric, alert, f'{label_name(ERROR_TYPE)}!=""')


def _rare_event_window(alert: Alert) -> str:
    return f"{math.ceil(_RARE_EVENT_WINDOWS * seconds(alert.over))}s"


def _threshold(metric: MetricSpec, alert: Alert, document: Document) -> str:
    """Return the condition that the metric's value is beyond the threshold."""

    def increase_of(suffix: str) -> str:
        # In VictoriaMetrics, `rate` misses a bucket's first value but `increase` includes it.
        return f"increase({_series(metric, alert, suffix=suffix)}[{alert.over}])"

    by = (*SERVICE_LABELS, *_subject_labels(metric, alert, document))
    comparison = f"{'>' if alert.above else '<'} {format_number(alert.threshold)}"
    instrument = otel_instrument(metric)
    if instrument == "counter":
        return _increase_expression(metric, alert, document, comparison)
    if instrument == "histogram":
        if alert.quantile is None:
            return f"{mean(by, increase_of)} {comparison}"
        return f"{quantile(alert.quantile, by, increase_of)} {comparison}"
    if instrument == "updowncounter":
        value = sum_by(by, _series(metric, alert))
    else:
        aggregation = "max" if alert.above else "min"
        value = f"{aggregation} by ({', '.join(by)}) ({_gauge_values(metric, alert)})"
    if fires_when_absent(metric, alert):
        return f"{value} {comparison}\nor\n{_absence_expression(metric, alert)}"
    return f"{value} {comparison}"


def tag_labels(metric: MetricSpec) -> dict[str, str]:
    """Return the label of each tag, keyed by the tag's name in the catalog."""
    tags = {tag.name: label_name(tag.attribute) for tag in metric.tags if tag.attribute}
    return tags | {ERROR_TYPE: label_name(ERROR_TYPE)} if metric.error_type else tags


def _series(metric: MetricSpec, alert: Alert, *matchers: str, suffix: str = "") -> str:
    """Return a selector for the series that the alert doesn't drop."""
    dropped = [
        f"{tag_labels(metric)[tag]}!={json.dumps(label_value(value), ensure_ascii=False)}"
        for tag, values in alert.drop
        for value in values
    ]
    return selector(metric, ", ".join((*matchers, *dropped)), suffix)


def _counts(metric: MetricSpec, alert: Alert, *matchers: str) -> str:
    """Return the same as `_series`, but select a histogram's number of events."""
    suffix = "_count" if otel_instrument(metric) == "histogram" else ""
    return _series(metric, alert, *matchers, suffix=suffix)


def _failing(metric: MetricSpec, alert: Alert, tags: list[str]) -> str:
    """Return the condition that too large a share of the events fails.

    Rare events often leave the window empty, so the condition also holds if a longer window has
    several events, and all of them have failed.
    """

    def count(window: str, *matchers: str) -> str:
        series = _counts(metric, alert, *matchers)
        # Old events in the total only lower the share for a while.
        unless_old = f" unless {on_discovered_processes(window)}" if matchers else ""
        # A restart resets the successes to zero, whereas the failures keep their last value.
        increase = increase_from_zero(series, window, "max_over_time", new_filter=unless_old)
        return sum_by((*SERVICE_LABELS, *tags), count_once(metric, increase))

    failed = f'{label_name(ERROR_TYPE)}!=""'
    share = f"{count(alert.over, failed)}\n/ {count(alert.over)}"
    long_window = _rare_event_window(alert)
    # `increase` extrapolates, so neither the count nor the share is compared with exactly 1.
    all_failed = f"({count(long_window, failed)} > 1.5)\n/ {count(long_window)} > 0.999"
    return f"{share} > {format_number(alert.threshold)}\nor {all_failed}"


def _stalled(metric: MetricSpec, alert: Alert, tags: list[str]) -> str:
    """Return the condition that work has stopped in a process that is still reporting.

    Work with tags may move to another process of the service. Without tags, each process counts.
    """
    by = ", ".join((*SERVICE_LABELS, *(tags or PROCESS_LABELS)))
    series = _counts(metric, alert)
    window = f"{series}[{alert.over}]"
    alive = f"last_over_time({series}[{ALIVE_LOOKBACK}])"
    if metric.instrument == "last_value":
        # On a gauge, `resets` counts the decreases. The offset excludes a series that is too new.
        stuck = f"min_over_time({window}) > 0 and resets({window}) == 0"
        return f"max by ({by}) ({alive} and {stuck} and {series} offset {alert.over})"
    idle = f"sum by ({by}) ({increase_from_zero(series, alert.over)}) == 0\nand on ({by}) {alive}"
    if not tags:
        return idle
    # Some tag values may be rare, so require that they once occurred in three periods in a row.
    step_s = math.ceil(0.4 * seconds(alert.over))
    samples = [series, *[f"{series} offset {n * step_s}s" for n in (1, 2, 3)]]
    regular = " and ".join(f"{later} > {earlier}" for later, earlier in pairwise(samples))
    return f"{idle}\nand on ({by}) last_over_time(({regular})[1d:5m])"


def _down(metric: MetricSpec, alert: Alert) -> str:
    """Return the condition that a service is silent, or that its processes keep restarting.

    A service is up if it has reported within the window, and one of its processes has been older
    than the window at some point in the last three. That doesn't depend on instance IDs.
    """

    def uptime(window: str) -> str:
        return f"max by ({_SERVICE}) (max_over_time({_series(metric, alert)}[{window}]))"

    over_s = math.ceil(seconds(alert.over))
    longest_recent_run = uptime(f"{_CRASH_LOOP_WINDOWS * over_s}s")
    is_up = f"{uptime(alert.over)} and {longest_recent_run} > {over_s}"
    lifetimes = f"max_over_time({_series(metric, alert)}[1d])"
    if selector(metric) == UPTIME:
        # Subtract the time in scheduled jobs, so that a job's own process may exit after hours.
        in_jobs = f'label_replace(-max_over_time({_SCHEDULED_TIME}[1d]), "term", "jobs", "", "")'
        lifetimes = f"sum without (term) ({lifetimes} or {in_jobs})"
    return f"max by ({_SERVICE}) ({lifetimes}) > {SERVICE_UPTIME_S}\nunless ({is_up})"


def _current_values(metric: MetricSpec, alert: Alert) -> str:
    """Return a query for the values that are being reported. A reading is valid for an hour."""
    series = _series(metric, alert)
    if metric.instrument == "last_value" and seconds(alert.over) > _BACKEND_LOOKBACK_S:
        return f"last_over_time({series}[{alert.over}])"
    return f"last_over_time({series}[1h])" if metric.readings else series


def _gauge_values(metric: MetricSpec, alert: Alert) -> str:
    """Return a query for a gauge's current values, or its last ones while the service restarts."""
    if seconds(alert.over) != _BACKEND_LOOKBACK_S:
        series = _series(metric, alert)
        recent = f"last_over_time({series}[{alert.over}])"
        # A range ignores staleness markers, which should still end a value early.
        return f"{series} and {recent}" if seconds(alert.over) < _BACKEND_LOOKBACK_S else recent
    current = _current_values(metric, alert)
    # `ended_by` removes a value on purpose. An expired one has settled, so looking back is safe.
    if metric.readings or metric.ended_by:
        return current
    last = f"last_over_time({current}[{_RESTART_LOOKBACK}])"
    # `unless` binds more tightly than `or`, so it only filters the last values.
    return f"{current} or {last} unless on ({_SERVICE}) {current}"


def _absence_expression(metric: MetricSpec, alert: Alert) -> str:
    """Return a query that is 0 for each service that has stopped reporting within the last day."""
    series = _series(metric, alert)
    # Require ten minutes of data, so that a periodic job doesn't count as down between runs.
    reported = f"last_over_time(({series} and {series} offset 10m)[1d:5m])"
    current = _current_values(metric, alert)
    return f"0 * max by ({_SERVICE}) ({reported}) unless on ({_SERVICE}) {current}"


def fires_when_absent(metric: MetricSpec, alert: Alert) -> bool:
    """Return whether the alert also fires when no process reports the metric."""
    # An event can remove a series while its process is healthy.
    return not (alert.above or metric.removed_by or otel_instrument(metric) == "histogram")


def _increase_expression(
    metric: MetricSpec, alert: Alert, document: Document, comparison: str
) -> str:
    """Return the condition for a counter, which compares its increase within the window."""
    tags = metric_attributes(metric, document)
    grouped_tags = [label_name(tag.name) for tag in tags if alert.above or tag.name != ERROR_TYPE]
    by = [*SERVICE_LABELS, *grouped_tags]
    if alert.above:
        end_lookback = alert.over
        start_lookback = NEW_COUNTER_LOOKBACK
    else:
        # Look back an extra day, so that a process that is down has an increase of 0.
        end_lookback = start_lookback = f"{24 + math.ceil(seconds(alert.over) / 3600)}h"
    series = _series(metric, alert)
    window = f"{series}[{alert.over}]"
    at_end = f"last_over_time({series}[{end_lookback}])"
    at_start = f"last_over_time({series}[{start_lookback}] offset {alert.over})"

    # `or` takes the first of these that has a value for a series. It binds less tightly than the
    # other operators. The increase can only exceed the current value if the counter was reset.
    across_reset = f"({_across_reset(window)}) > {at_end}"
    lowest = f"min_over_time({window})"
    without_reset = f"{at_end} - {at_start} unless {lowest} < {at_start}"
    if alert.above and alert.threshold > 0 and seconds(alert.hold) <= seconds(alert.over):
        # After a gap, start at the window's first sample, or the whole gap would count as a burst.
        # A longer `for` outlasts that jump, and needs it to keep firing when the service returns.
        just_before = f"last_over_time({series}[{ALIVE_LOOKBACK}] offset {alert.over})"
        without_reset = f"{at_end} - ({just_before} or {lowest}) and {lowest} >= {at_start}"
    new_or_reset = at_end
    if alert.above:
        new_or_reset = f"{at_end} - {lowest} and {_has_old_total(series, alert.over)}\nor {at_end}"
    increase = f"{across_reset}\nor {without_reset}\nor {new_or_reset}"
    condition = f"{sum_by(by, increase)} {comparison}"
    if alert.above:
        return condition

    # Require data from before the window, because a new process has had no time to count.
    established = at_start
    required = [label_name(tag.name) for tag in tags if tag.level == "required"]
    if required:
        tagged = _series(metric, alert, ", ".join(f'{label}!=""' for label in required))
        established = (
            f"last_over_time({tagged}[{start_lookback}] offset {alert.over})\n"
            f"or {at_start} unless on ({_SERVICE}) {tagged}"
        )
    if metric.expired_by:  # otherwise, an expired series would have an increase of 0 for a day
        condition += f"\nand\n{sum_by(by, f'last_over_time({series}[{ALIVE_LOOKBACK}])')}"
    return f"{condition}\nand\n{sum_by(by, established)}"


def _across_reset(window: str) -> str:
    """Return a query for the increase within a range that includes a counter's resets.

    VictoriaMetrics's `increase` is exact. Prometheus extrapolates it, by one interval if the
    samples are evenly spaced, so that much is subtracted. The result remains an estimate: no other
    function reads the value before each reset, and the resampling of a subquery skips short runs.
    """
    estimate = f"increase({window}) * (1 - 1 / count_over_time({window}))"
    # VictoriaMetrics drops a NaN, so it skips the estimate.
    return f"{estimate} and on () vector(NaN) or increase({window})"


def on_discovered_processes(window: str) -> str:
    """Return the operand of `and` or `unless` for the series whose first totals may be old."""
    return f"on ({_PROCESS}) ({_discovered(window, NEW_COUNTER_LOOKBACK)})"


def _discovered(window: str, lookback: str) -> str:
    """Return a query for the processes that first appear within the window, but aren't new.

    Its value is their number of exports.
    """
    is_old = f"min_over_time({UPTIME}[{window}]) > {TWO_EXPORTS_S}"
    was_known = f"last_over_time({UPTIME}[{lookback}] offset {window})"
    return f"count_over_time({UPTIME}[{window}]) and {is_old} unless {was_known}"


def _has_old_total(series: str, window: str) -> str:
    """Return a query for the series that a discovered process has had since its first export."""
    # Look back a day, so that an outage doesn't hide the events that it has caused, such as drops.
    exports = f"max by ({_PROCESS}) ({_discovered(window, '1d:5m')})"
    return f"count_over_time({series}[{window}])\n  >= on ({_PROCESS}) group_left () {exports}"


def format_number(value: float) -> str:
    """Format a number without rounding: 268435456 rather than 2.68435e+08."""
    return str(int(value)) if value == int(value) else repr(value)
