# SPDX-License-Identifier: Apache-2.0
"""Descriptions of alerts' conditions, for the reference page and the live page."""

from __future__ import annotations

from typing import Final

from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._model import Alert, MetricSpec, Schedule, SpanSpec
from heliograph.catalog._units import seconds

SCHEDULE_HOLD: Final = "5m"
"""The `for` of a job's alert, which lets its reports arrive after an outage of the database."""


def summarize_schedule(span: SpanSpec) -> str:
    """Return the summary of a scheduled span's alert."""
    return f"{span.name} has not succeeded on schedule"


def describe_schedule(schedule: Schedule) -> str:
    """Return when a job's alert fires."""
    return (
        f"no success within {schedule.every} + {schedule.grace} of the last one, "
        f"or within {schedule.grace} of a start, for {SCHEDULE_HOLD}"
    )


def describe_condition(metric: MetricSpec, alert: Alert) -> str:
    """Return when an alert fires, such as `mean over 5m above 1 for 10m`."""
    if alert.when == "failing":
        condition = f"failure ratio over {alert.over} above {alert.threshold:.12g}"
    elif alert.when == "down":
        condition = f"no data within {alert.over} or repeated restarts"
    elif alert.when == "stalled" and metric.instrument == "last_value":
        condition = f"value above 0 and no decrease within {alert.over}"
    elif alert.when == "stalled":
        condition = f"no activity within {alert.over}"
    else:
        side = "above" if alert.above else "below"
        condition = f"{_describe_statistic(metric, alert)} {side} {alert.threshold:.12g}"
    return f"{condition} for {alert.hold}" if seconds(alert.hold) else condition


def _describe_statistic(metric: MetricSpec, alert: Alert) -> str:
    instrument = otel_instrument(metric)
    if instrument == "counter":
        return f"increase over {alert.over}"
    if instrument != "histogram":
        return "value"
    statistic = "mean" if alert.quantile is None else f"{alert.quantile:g} quantile"
    return f"{statistic} over {alert.over}"
