# SPDX-License-Identifier: Apache-2.0
"""Generate Prometheus alerting rules for the metrics that declare an alert.

This module writes the labels and annotations, and `alert_conditions` builds the queries.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from typing import Any, Final

from heliograph._tools.generators import to_yaml
from heliograph._tools.generators.alert_conditions import (
    SERVICE_LABELS,
    expression,
    failed_series,
    fires_when_absent,
    format_number,
    most_frequent_error,
    silence_clause,
    tag_labels,
)
from heliograph._tools.generators.gateway_alerts import DEVICE_METRIC, UNREPORTED_DEVICE_RULE
from heliograph._tools.generators.schedules import REASONS, Job, find_jobs
from heliograph._tools.generators.silence import UPTIME, describe_kept, recording_rule
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._mapping.prometheus_names import (
    ENVIRONMENT_LABEL,
    alert_name,
    label_name,
    schedule_alert_name,
)
from heliograph.catalog._model import Alert, Document, MetricSpec
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.catalog._units import symbol

_Rule = dict[str, Any]

# Mimir's default limit.
_MAX_PLAIN_GROUP_SIZE: Final = 20

_SERVICE_VALUE: Final = "or $labels.job $labels.service_name"
# If a metric has both labels, the node is only the observer.
_NODE_LABEL: Final = "partisan_node_name"
_PEER_LABEL: Final = "partisan_peer_name"
_ERROR_LABEL: Final = label_name(ERROR_TYPE)

# Prometheus templates that format the alert's value.
_VALUE_TEMPLATE: Final = '{{ $value | printf "%.7g" }}'
_UNIT_TEMPLATES: Final = {
    "s": "{{ $value | humanizeDuration }}",
    "By": "{{ $value | humanize1024 }}B",
}
# Larger units for displaying thresholds.
_DISPLAY_UNITS: Final = {
    "s": ((3600, "h"), (60, "min")),
    "By": ((2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB")),
}
_DURATION_UNIT_NAMES: Final = {
    "y": "year",
    "w": "week",
    "d": "day",
    "h": "hour",
    "m": "minute",
    "s": "second",
    "ms": "millisecond",
}

_NEW_COUNTER_COMMENT: Final = (
    "In `(... unless last_over_time(x offset ...)) or increase(x)`, the first part",
    "counts the whole value of a new counter, because `increase` would miss its first events.",
)

_BY_SERVICE: Final = f"({', '.join(SERVICE_LABELS)})"
_MISNAMED_RULE: Final[_Rule] = {
    "alert": "HeliographMetricsMisnamed",
    "expr": f'group by {_BY_SERVICE} ({{__name__=~"heliograph[._]service[._]uptime(_seconds)?"}})\n'
    f"unless on {_BY_SERVICE} {UPTIME}",
    "for": "10m",
    "labels": {"severity": "warning", "catalog": "heliograph"},
    "annotations": {
        "summary": "The alerts can't see metrics that are stored under other names",
        # Without its naming flag, VictoriaMetrics has none of the service's labels either.
        "subject": "service={{ " + _SERVICE_VALUE + ' "unknown" }}',
        "description": f"{UPTIME} only arrives with dots, or without its suffix "
        "(service={{ " + _SERVICE_VALUE + ' "unknown" }})',
        "runbook": "Set `translation_strategy: UnderscoreEscapingWithSuffixes` in Prometheus's "
        "`otlp` section, or in the collector's Prometheus exporter. Start VictoriaMetrics with "
        "`-opentelemetry.usePrometheusNaming`, and Mimir with "
        "`-distributor.otel-metric-suffixes-enabled`.",
        "metric": "heliograph.service.uptime",
    },
}
_RELABELED_UPTIME: Final = f'{UPTIME}{{exported_job!=""}}'
# A collector that serves one service needs no `honor_labels`, even if that service is renamed, so
# two must overlap for ten minutes. Looking back a day keeps the alert firing if one of them dies.
_MERGED_RULE: Final[_Rule] = {
    "alert": "HeliographServicesMerged",
    "expr": f"max_over_time(count by {_BY_SERVICE} (\n"
    f"  group by ({', '.join(SERVICE_LABELS)}, exported_job)\n"
    f"  ({_RELABELED_UPTIME} and {_RELABELED_UPTIME} offset 10m))[1d:5m]) > 1\n"
    f"and on {_BY_SERVICE} {_RELABELED_UPTIME}",
    "for": "0s",
    "labels": {"severity": "warning", "catalog": "heliograph"},
    "annotations": {
        "summary": "The alerts can't tell the services behind a collector apart",
        "subject": "job={{ $labels.job }}",
        "description": "{{ $value }} services share one job label, so a dead one isn't reported "
        "(job={{ $labels.job }})",
        "runbook": "Set `honor_labels: true` in the job that scrapes the collector. That job's "
        "name then stops reporting, so silence `HeliographServiceDown` for it for a day.",
        "metric": "heliograph.service.uptime",
    },
}


def render(document: Document, *, plain: bool = False) -> str:
    """Return a catalog's rule file, with a rule for each alert.

    Args:
        document: The catalog.
        plain: Omit the rules that keep an alert firing while its service is silent, and limit the
            size of the groups. Otherwise, the file has one group.
    """
    alert_rules = [
        _build_rule(metric, alert, document, plain=plain)
        for metric in document.metrics.values()
        for alert in metric.alerts
    ]
    if any("keep_firing_for" in rule for rule in alert_rules):
        alert_rules.insert(0, recording_rule(document.name))
    if document.name == "heliograph":
        alert_rules += [_MISNAMED_RULE, _MERGED_RULE]
    if DEVICE_METRIC in document.metrics:
        alert_rules.append(UNREPORTED_DEVICE_RULE)
    units = [[rule] for rule in alert_rules]
    units += [list(_build_job_rules(job)) for job in find_jobs(document)]
    groups = _build_groups(document.name, units, _MAX_PLAIN_GROUP_SIZE if plain else math.inf)
    command = "heliograph catalog alerts --plain" if plain else "heliograph catalog alerts"
    source = f"the catalog {document.name} {document.version}"
    header = [f"Generated by `{command}` from {source}. Do not edit."]
    if document.name != "heliograph":
        header.append(
            f"To be alerted when a service dies, also load the output of `{command} heliograph`."
        )
    if any(" or increase(" in rule["expr"] for rule in alert_rules):
        header += _NEW_COUNTER_COMMENT
    return to_yaml({"groups": groups}, *header)


def _build_groups(name: str, units: list[list[_Rule]], max_size: float) -> list[dict[str, Any]]:
    """Fill groups without splitting a unit, because only a group's rules are evaluated in order."""
    groups: list[dict[str, Any]] = []
    for rules in units:
        if not groups or len(groups[-1]["rules"]) + len(rules) > max_size:
            groups.append({"name": f"{name}-{len(groups) + 1}" if groups else name, "rules": []})
        groups[-1]["rules"] += rules
    return groups


def _build_rule(metric: MetricSpec, alert: Alert, document: Document, *, plain: bool) -> _Rule:
    subject = _describe_tags(metric, alert) + "service={{ " + _SERVICE_VALUE + " }}"
    query = expression(metric, alert, document)
    observed = _describe_condition(metric, alert)
    periods = {"for": alert.hold}
    if not plain and (clause := silence_clause(metric, alert, document)):
        query = clause.extend(query)
        periods["keep_firing_for"] = clause.keep_firing_for
        observed = describe_kept(observed)
    runbook = {"runbook": _escape_template(alert.note.strip())} if alert.note else {}
    return {
        "alert": alert_name(metric, alert),
        "expr": query,
        **periods,
        "labels": {
            **{key: _escape_template(value) for key, value in alert.labels},
            "severity": alert.severity,
            "catalog": metric.catalog,
        },
        "annotations": {
            "summary": _escape_template(alert.summary or metric.brief),
            # Separate from the summary, which must be the same for all alerts of a notification.
            "subject": subject,
            "description": f"{observed} ({subject})",
            **runbook,
            "metric": metric.name,
        },
    }


def _build_job_rules(job: Job) -> Iterator[_Rule]:
    span = job.span
    schedule = job.schedule
    for state, query in job.recording_rules().items():
        labels = {"labels": job.labels} if job.labels else {}
        yield {"record": job.name_of(state), "expr": query, **labels}
    subject = _describe_tags(job.last_start, Alert(0))
    subject += "{{ with " + _SERVICE_VALUE + " }}service={{ . }}"
    subject += "{{ else }}no service has reported a success{{ end }}"
    reason = "".join(
        f"{{{{ {'else ' if value else ''}if eq $value {value}.0 }}}}{text}"
        for value, text in enumerate(REASONS)
    )
    yield {
        "alert": schedule_alert_name(span),
        "expr": job.firing_condition(),
        "for": "0s",
        "labels": {
            **{key: _escape_template(value) for key, value in schedule.labels},
            # promtool reports rules with the same name and labels as duplicates.
            **{key: _escape_template(value) for key, value in job.labels.items()},
            "severity": schedule.severity,
            "catalog": span.catalog,
        },
        "annotations": {
            "summary": _escape_template(job.summary),
            "subject": subject,
            "description": f"A run {reason}{{{{ end }}}}; one is expected every "
            f"{_format_duration(schedule.every)} ({subject})",
            "metric": job.last_end.name,
        },
    }


def subject_names(metric: MetricSpec) -> dict[str, str]:
    """Return the name to display for each of a metric's labels, in the order of display."""
    names = {label: name for name, label in tag_labels(metric).items()}
    if _NODE_LABEL in names and _PEER_LABEL in names:
        names[_PEER_LABEL] = "peer"
        del names[_NODE_LABEL]  # moves the observer behind the other tags
        names[_NODE_LABEL] = "observer"
    return names


def _describe_tags(metric: MetricSpec, alert: Alert) -> str:
    """Return a template that names what is affected in a service, such as `device=boiler `."""
    names = subject_names(metric)
    tags = {label: _format_tag(name, f"$labels.{label}") for label, name in names.items()}
    if alert.when == "failing":
        tags[_ERROR_LABEL] = _describe_error(metric, alert)
    parts = list(tags.values())
    if alert.when == "stalled":
        parts.append(_format_tag("process", "or $labels.instance $labels.service_instance_id"))
    parts.append(_format_tag("environment", f"$labels.{ENVIRONMENT_LABEL}"))
    return "".join(parts)


def _describe_error(metric: MetricSpec, alert: Alert) -> str:
    """Return a template that queries the most frequent error type of a `failing` alert.

    As a label, the type would start a new alert whenever it changed.
    """
    tags = [label for label in tag_labels(metric).values() if label != _ERROR_LABEL]
    exact = [label for label in (*SERVICE_LABELS, *tags) if label != "cluster"]
    # vmalert's `$labels` include its external labels, so the series may have no cluster.
    matchers = ", ".join(["cluster=~%q", *(f"{label}=%q" for label in exact)])
    values = " ".join(
        [r"(printf `\Q%s\E|` $labels.cluster)", *(f"$labels.{label}" for label in exact)]
    )
    series = failed_series(metric, alert).replace("%", "%%").replace("{", f"{{{matchers}, ", 1)
    return (
        "{{ with " + f"printf {json.dumps(series, ensure_ascii=False)} {values}"
        f' | printf "{most_frequent_error(alert, "%[1]s")}" | query' + " }}"
        f'{ERROR_TYPE}={{{{ . | first | label "{_ERROR_LABEL}" }}}} {{{{ end }}}}'
    )


def _format_tag(name: str, value: str) -> str:
    """Return a template for `name=value `, which is empty if the alert has no such value."""
    return "{{ with " + value + " }}" + name + "={{ . }} {{ end }}"


def _describe_condition(metric: MetricSpec, alert: Alert) -> str:
    """Return a template for what was observed."""
    window = _format_duration(alert.over)
    if alert.when == "failing":
        # The brief is omitted because it usually describes a duration.
        return (
            "{{ $value | humanizePercentage }} failed, " + f"more than {alert.threshold * 100:g}%"
        )
    if alert.when == "stalled":
        change = "no decrease" if metric.instrument == "last_value" else "nothing recorded"
        return f"{_escape_template(metric.brief)}: {change} in {window}"
    if alert.when == "down":
        return f"No process has reported in {window}, or none keeps running for that long"
    return _describe_threshold(metric, alert)


def _describe_threshold(metric: MetricSpec, alert: Alert) -> str:
    """Return a template such as `Orders refused: 12 in 5 minutes, more than 10`."""
    instrument = otel_instrument(metric)
    text = _escape_template(metric.brief)
    if instrument == "histogram":
        text += " (mean)" if alert.quantile is None else f" (p{alert.quantile * 100:g})"
    value = _UNIT_TEMPLATES.get(metric.unit) or _format_with_unit(_VALUE_TEMPLATE, metric.unit)
    text += f": {value}"
    if instrument == "counter":
        text += f" in {_format_duration(alert.over)}"
        side = "more than" if alert.above else "less than"
    else:
        side = "above" if alert.above else "below"
    if alert.threshold or not alert.above:
        text += f", {side} {_format_threshold(alert.threshold, metric.unit)}"
    return f"{text}, or no longer reported" if fires_when_absent(metric, alert) else text


def _format_threshold(value: float, unit: str) -> str:
    """Format a threshold for display, such as `256 MiB`."""
    for size, name in _DISPLAY_UNITS.get(unit, ()):
        if value and not value % size:
            return f"{format_number(value / size)} {name}"
    return _format_with_unit(format_number(value), unit)


def _format_with_unit(value: str, unit: str) -> str:
    # Counts have no symbol, since the metric's brief names what is counted.
    return f"{value} {symbol(unit)}".rstrip()


def _format_duration(period: str) -> str:
    """Spell out a duration, such as `5 minutes` for `5m`."""
    parts = re.findall(r"(\d+)(ms|[ywdhms])", period)
    return " ".join(
        f"{count} {_DURATION_UNIT_NAMES[unit]}{'' if count == '1' else 's'}"
        for count, unit in parts
    )


def _escape_template(text: str) -> str:
    """Escape `{{`, which starts a template, and `%{`, which vmalert takes for a variable."""
    return re.sub(r"[{%]+\{", r'{{ "\g<0>" }}', text)
