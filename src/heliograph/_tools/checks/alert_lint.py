# SPDX-License-Identifier: Apache-2.0
"""Lint rules for alerts, mainly to detect alerts that can't fire."""

from __future__ import annotations

from collections.abc import Iterator
from difflib import SequenceMatcher
from typing import Final

from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._metric_defaults import default_buckets
from heliograph.catalog._model import Alert, MetricSpec
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.catalog._units import conversion, is_count, seconds

# The default metric export interval. A rate needs two data points within its window.
_EXPORT_INTERVAL_S: Final = 60.0
# Prometheus's default rule evaluation interval.
_EVALUATION_INTERVAL_S: Final = 60.0
_DEFAULT_WINDOW: Final = "5m"
_DOWN_LOOKBACK_S: Final = 86_400
_MAX_HEARTBEAT_S: Final = 3600
_USUAL_SEVERITIES: Final = ("critical", "warning", "info")
# Two swapped letters in `info` reach this, and `minor` doesn't.
_MIN_TYPO_SIMILARITY: Final = 0.75


def lint_alert(metric: MetricSpec, alert: Alert) -> Iterator[tuple[str, str]]:
    """Yield the rule name and the message of each finding about an alert."""
    if problem := check_severity(alert.severity):
        yield "alert-severity", f"metric {metric.name!r}: {problem}"
    dropped = dict(alert.drop)
    for tag in metric.tags:
        if tag.values and set(tag.values) <= set(dropped.get(tag.name, ())):
            message = f"metric {metric.name!r}: an alert drops every value of {tag.name!r}"
            yield "alert-never", f"{message}; remove one from 'drop'"
    if alert.when is None:
        yield from _lint_threshold(metric, alert)
    else:
        yield from _lint_symptom(metric, alert)
    if _is_heartbeat(metric, alert) and seconds(alert.over) > _MAX_HEARTBEAT_S:
        message = (
            f"metric {metric.name!r}: a heartbeat of {alert.over} misses a job that has never "
            "succeeded, and may resolve without a repair; for a scheduled job, give its span "
            "'schedule: {every: PERIOD}' instead"
        )
        yield "alert-heartbeat", message


def check_severity(severity: str) -> str | None:
    """Return the problem with a severity that is a misspelling or a variant of a usual one."""
    for usual in _USUAL_SEVERITIES:
        is_variant = usual.startswith(severity) or severity.startswith(usual)
        is_typo = SequenceMatcher(None, usual, severity).ratio() >= _MIN_TYPO_SIMILARITY
        if severity != usual and severity[0] == usual[0] and (is_variant or is_typo):
            return (
                f"routes and dashboards don't treat the severity {severity!r} as {usual!r}; "
                f"use {usual!r}"
            )
    return None


def _is_heartbeat(metric: MetricSpec, alert: Alert) -> bool:
    """Return whether an alert fires when no event has occurred within its window."""
    if alert.when is None:
        return _is_monotonic(metric) and not alert.above and 0 < alert.threshold <= 1
    return alert.when == "stalled" and metric.instrument != "last_value"


def _lint_symptom(metric: MetricSpec, alert: Alert) -> Iterator[tuple[str, str]]:
    prefix = f"metric {metric.name!r}: an alert with 'when: {alert.when}'"
    yield from _lint_short_window(prefix, alert)
    if alert.when == "down" and seconds(alert.over) + seconds(alert.hold) >= _DOWN_LOOKBACK_S:
        reason = "a service is forgotten after a day; shorten 'over' or 'for'"
        yield "alert-never", f"{prefix} can never fire: {reason}"
    if alert.when == "failing" and all(event.endswith(".exception") for event in metric.events):
        message = (
            f"{prefix} sees no successes, so its failure ratio is always 1; "
            "set 'event' to the whole span"
        )
        yield "alert-success", message


def _lint_short_window(prefix: str, alert: Alert) -> Iterator[tuple[str, str]]:
    if seconds(alert.over) <= _EXPORT_INTERVAL_S:
        message = (
            f"{prefix} needs two data points within {alert.over}, and metrics are exported once a "
            "minute by default; use over: 5m, or export or scrape them more often"
        )
        yield "alert-window", message


def _lint_threshold(metric: MetricSpec, alert: Alert) -> Iterator[tuple[str, str]]:
    side = "above" if alert.above else "below"
    prefix = f"metric {metric.name!r}: an alert {side} {alert.threshold:g}"
    reason = _why_never_fires(metric, alert)
    if reason is not None:
        yield "alert-never", f"{prefix} can never fire: {reason}"
        return
    if metric.instrument in {"histogram", "summary", "last_value"}:
        yield from _lint_short_window(prefix, alert)
    if otel_instrument(metric) == "updowncounter" and alert.over != _DEFAULT_WINDOW:
        message = f"{prefix} compares the current value and ignores 'over'; use 'for' instead"
        yield "alert-window", message
    hold_s = seconds(alert.hold)
    if (
        _is_monotonic(metric)
        and alert.above
        # A `for` that is longer than the window is the way to ignore a burst on purpose.
        and 0 <= seconds(alert.over) - hold_s < _EVALUATION_INTERVAL_S
    ):
        fix = "remove 'for', or raise it to ignore bursts" if hold_s else "use over: 5m"
        message = (
            f"{prefix} can't fire on a single burst: a burst is visible for {alert.over}, but the "
            f"condition must hold for {alert.hold if hold_s else '1m'}; {fix}"
        )
        yield "alert-burst", message
    if _is_integer_count(metric) and 0 < alert.threshold < 1:
        message = (
            f"{prefix} applies to the count within {alert.over}, which is an integer; "
            "use 0, multiply a per-second rate by the length of the window in seconds, or use "
            "'when: failing' on a metric of the whole span for a failure ratio"
        )
        yield "alert-fraction", message
    if _is_monotonic(metric) and alert.above and _counts_successes(metric, alert):
        message = (
            f"{prefix} also fires for successes, which are the series without error.type; use "
            '{when: failing, above: 0.05} for the failure ratio, or add drop: {error.type: ""} to '
            "count only failures"
        )
        yield "alert-success", message


def _counts_successes(metric: MetricSpec, alert: Alert) -> bool:
    """Return whether an alert includes the successes of a metric that is tagged by outcome."""
    if not metric.error_type or "" in dict(alert.drop).get(ERROR_TYPE, ()):
        return False
    return any(event.endswith(".stop") for event in metric.events)


def _is_monotonic(metric: MetricSpec) -> bool:
    return otel_instrument(metric) == "counter"


def _is_integer_count(metric: MetricSpec) -> bool:
    measurement = metric.measurement
    sums_floats = metric.instrument == "sum" and measurement and measurement.type != "int"
    return _is_monotonic(metric) and is_count(metric.unit) and not sums_floats


def _allowed_values(metric: MetricSpec) -> list[float]:
    """Return the measurement's allowed values in the metric's unit, if it declares any."""
    measurement = metric.measurement
    if measurement is None or not measurement.values:
        return []
    factor = conversion(measurement.unit or "1", metric.unit) or 1
    return [float(value) * float(factor) for value in measurement.values]


def _why_never_fires(metric: MetricSpec, alert: Alert) -> str | None:
    """Return why an alert can never fire, with a hint, or None if it can fire."""
    threshold = alert.threshold
    if _is_monotonic(metric):
        if not alert.above and threshold <= 0:
            return "a counter's increase is never negative; raise the threshold"
        return None
    if metric.instrument == "last_value":
        values = _allowed_values(metric)
        if values and alert.above and max(values) <= threshold:
            return f"the maximum value is {max(values):g}; lower the threshold"
        # Unless events remove series, a `below` alert can still fire when they disappear.
        if values and not alert.above and min(values) >= threshold and metric.removed_by:
            return f"the minimum value is {min(values):g}; raise the threshold"
        return None
    if metric.instrument == "histogram" and not metric.exponential:
        # Prometheus interpolates quantiles linearly within a bucket, and assumes that the first
        # bucket starts at 0.
        buckets = metric.buckets or default_buckets(metric.unit)
        highest = buckets[-1]
        if alert.above and threshold >= highest:
            return (
                f"quantiles are capped at the last bucket boundary, {highest:g}; add larger buckets"
            )
        lowest = buckets[0] * (alert.quantile or 0) if buckets[0] > 0 else buckets[0]
        if not alert.above and threshold <= lowest:
            return (
                f"the quantile is never less than {lowest:g}; raise the threshold or add a "
                "smaller bucket"
            )
    return None
