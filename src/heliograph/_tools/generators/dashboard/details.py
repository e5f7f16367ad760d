# SPDX-License-Identifier: Apache-2.0
"""A dashboard's collapsed rows: one for each span or event group, with a panel for each metric.

Counters are shown as counts or rates, histograms as three quantiles, summaries as means, and other
metrics as raw values, each grouped by the metric's tags.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator
from typing import Final

from heliograph._tools.generators.alert_conditions import SERVICE_LABELS, fires_when_absent
from heliograph._tools.generators.alerts import subject_names
from heliograph._tools.generators.dashboard.panels import (
    GRID_COLUMNS,
    WINDOW,
    Json,
    build_chart,
    escape_variables,
    humanize,
    unit_id,
)
from heliograph._tools.generators.dashboard.queries import (
    ERROR_LABEL,
    Queries,
    is_level,
    short_name,
)
from heliograph._tools.generators.markdown import escaped
from heliograph._tools.generators.prometheus import sum_by
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._mapping.prometheus_names import label_name
from heliograph.catalog._model import Document, MetricSpec
from heliograph.catalog._units import seconds

QUANTILES: Final = (0.5, 0.95, 0.99)

_PANELS_PER_LINE: Final = 3
_PANEL_HEIGHT: Final = 8  # in grid units
_MAX_TITLE_LENGTH: Final = 52  # fits a third of a window of 1,600 pixels
_SECOND_PANEL_ID_OFFSET: Final = 10_000

# Scraped metrics have `job` and `instance`, whereas VictoriaMetrics has `service_*` for OTLP.
_PROCESS_LEGEND: Final = "{{job}}{{service_name}} {{instance}}{{service_instance_id}}"

# Links refer to a panel by its ID, which follows the catalog's order. These built-in metrics are
# numbered last instead, because adding them would have changed the IDs of released panels.
_APPENDED_METRICS: Final = (
    "beam.connections",
    "gateway.value.missing",
    "heliograph.service.uptime",
    "modboss.verification.failures",
    "modboss.poll.rejections",
    "partisan.message.process.failures",
    "partisan.discovery.isolations",
    "partisan.inbox.idle_time",
    "heliograph.service.scheduled_time",
    "partisan.message.unread",
)


def build_rows(queries: Queries, top: int) -> Iterator[Json]:
    """Yield the rows with their panels, starting at the grid position `top`."""
    ids = _assign_ids(queries.document)
    rows = _group_into_rows(queries.metrics, queries.document)
    for y, (title, metrics) in enumerate(rows.items(), top):
        panels = [
            {"id": ids["metric", metric.name] + index * _SECOND_PANEL_ID_OFFSET, **panel}
            for metric in metrics
            for index, panel in enumerate(_build_panels(metric, queries))
        ]
        _arrange(panels, y + 1)
        yield {
            "id": ids["row", title],
            "type": "row",
            "title": title,
            "collapsed": True,
            "gridPos": {"x": 0, "y": y, "w": GRID_COLUMNS, "h": 1},
            "panels": panels,
        }


def _assign_ids(document: Document) -> dict[tuple[str, str], int]:
    """Return the ID of each row and metric, keyed by its kind and name."""
    original = [
        metric for name, metric in document.metrics.items() if name not in _APPENDED_METRICS
    ]
    appended = [[document.metrics[name]] for name in _APPENDED_METRICS if name in document.metrics]
    ids: dict[tuple[str, str], int] = {}
    for batch in (original, *appended):
        for title, metrics in _group_into_rows(batch, document).items():
            ids.setdefault(("row", title), len(ids) + 1)
            for metric in metrics:
                ids["metric", metric.name] = len(ids) + 1
    return ids


def _group_into_rows(
    metrics: Iterable[MetricSpec], document: Document
) -> dict[str, list[MetricSpec]]:
    """Group metrics by their span, or else by the first two segments of their event name."""
    rows: dict[str, list[MetricSpec]] = {}
    for metric in metrics:
        source = metric.events[0]
        event = document.events.get(source)
        if event is not None and event.span is not None:
            span = document.spans[event.span]
            title = f"{span.name}: {escape_variables(span.brief)}"
        else:
            title = ".".join(source.split(".")[:2])
        rows.setdefault(title, []).append(metric)
    return rows


def _arrange(panels: list[Json], top: int) -> None:
    """Position panels so that they fill each line. A repeated panel needs a whole line."""
    lines = [[panel] for panel in panels if "repeat" in panel]
    others = [panel for panel in panels if "repeat" not in panel]
    starts = range(0, len(others), _PANELS_PER_LINE)
    lines += [others[start : start + _PANELS_PER_LINE] for start in starts]
    for number, line in enumerate(lines):
        y = top + number * _PANEL_HEIGHT
        width = GRID_COLUMNS // len(line)
        for column, panel in enumerate(line):
            panel["gridPos"] = {"x": column * width, "y": y, "w": width, "h": _PANEL_HEIGHT}


def unit_label(metric: MetricSpec) -> str:
    """Return the label that has each series' unit, for a gauge of mixed `{value}`s, or else ""."""
    if metric.instrument == "last_value" and metric.unit == "{value}":
        for tag in metric.tags:
            if tag.attribute and tag.key == "unit":
                return label_name(tag.attribute)
    return ""


def unit_variable(metric: MetricSpec) -> str:
    """Return the name of the hidden variable that lists the values of `unit_label`."""
    return f"unit_of_{label_name(metric.name)}"


def _build_panels(metric: MetricSpec, queries: Queries) -> Iterator[Json]:
    if label := unit_label(metric):
        variable = unit_variable(metric)
        repeated = build_panel(metric, queries, f'{label}=~"${variable}"', f'{label}!=""')
        repeated["title"] += f" (${variable})"
        yield {
            **repeated,
            "repeat": variable,
            "repeatDirection": "h",
            "maxPerRow": _PANELS_PER_LINE,
        }
        unitless = build_panel(metric, queries, f'{label}=""')
        unitless["title"] += " (no unit)"
        yield unitless
        return
    yield build_panel(metric, queries)
    counts_failures = otel_instrument(metric) == "histogram" and metric.error_type
    if queries.is_operation(metric) or counts_failures:
        rate = queries.rate(metric, queries.labels(metric), WINDOW)
        title = _fit_title(humanize(short_name(metric)), " rate")
        lines = {_build_legend(metric) or metric.name: rate}
        yield build_chart(title, f"The number of values in `{metric.name}`", "ops", lines)


def build_panel(metric: MetricSpec, queries: Queries, *matchers: str, total: bool = False) -> Json:
    """Return a metric's chart.

    Args:
        metric: The metric to show.
        queries: The queries of its catalog.
        matchers: Select some of a gauge's series.
        total: Whether to combine all series, instead of drawing a line for each.
    """
    by = () if total else queries.labels(metric)
    legend = "" if total else _build_legend(metric)
    instrument = otel_instrument(metric)
    is_count = instrument == "counter" and _may_be_rare(metric, queries.document)
    is_rate = instrument == "counter" and not is_count
    is_headcount = total and _counts_survivors(metric)
    if is_count:
        lines = {legend or metric.name: queries.count(metric, by, "$__interval", WINDOW)}
    elif is_rate:
        lines = {legend or metric.name: queries.rate(metric, by, WINDOW)}
    elif instrument == "updowncounter":
        lines = {legend or metric.name: sum_by(by, queries.series(metric))}
    elif is_headcount:
        # The minimum would ignore a service that is down, because that has no series.
        counts = f"min by ({', '.join(SERVICE_LABELS)}) ({queries.series(metric)})"
        lines = {"all services": f"sum({counts}) or vector(0)"}
    elif instrument == "gauge" and total:
        lines = {aggregation(metric): f"{aggregation(metric)}({queries.series(metric)})"}
    elif instrument == "gauge":
        lines = {f"{legend} {_PROCESS_LEGEND}".lstrip(): queries.series(metric, *matchers)}
    elif metric.instrument == "summary":
        lines = {legend or "mean": queries.quantile(metric, 0.5, by, WINDOW)}
    else:
        lines = {
            f"p{share * 100:g} {legend}".rstrip(): queries.quantile(metric, share, by, WINDOW)
            for share in QUANTILES
        }

    title, description = _describe(metric, ", per second" if is_rate else "")
    panel = build_chart(title, description, unit_id(metric, per_second=is_rate), lines)
    defaults = panel["fieldConfig"]["defaults"]
    if is_count or aggregation(metric) == "sum":
        defaults["custom"]["axisSoftMax"] = 1  # a line of zeros would get an axis up to 100
    if is_headcount or not is_level(metric):
        defaults["custom"]["axisSoftMin"] = 0
    if is_count:  # without a threshold line, because an alert has a different window
        defaults["custom"] |= {"drawStyle": "bars", "fillOpacity": 80, "showPoints": "never"}
        defaults["custom"]["stacking"] = {"mode": "normal"}
        panel["options"]["legend"]["calcs"] = ["sum"]
        panel["maxDataPoints"] = 60
    elif metric.alert is not None and metric.alert.threshold and not is_headcount:
        defaults["custom"]["thresholdsStyle"] = {"mode": "line"}
        defaults["thresholds"] = _build_thresholds(metric, is_rate)
    return panel


def aggregation(metric: MetricSpec) -> str:
    """Return the operator that combines a gauge's series without hiding a problem."""
    alert = metric.alert
    if otel_instrument(metric) == "updowncounter":
        return "sum"
    if alert is None:
        return "max"
    if not alert.above:
        return "min"
    counts_problems = alert.threshold == 0 and metric.unit.startswith("{")
    return "sum" if counts_problems else "max"


def _counts_survivors(metric: MetricSpec) -> bool:
    """Return whether a gauge counts something of which a service needs one, such as a gateway."""
    alert = metric.alert
    if alert is None or metric.instrument != "last_value" or metric.tags:
        return False
    return metric.unit.startswith("{") and alert.threshold == 1 and fires_when_absent(metric, alert)


def _may_be_rare(metric: MetricSpec, document: Document) -> bool:
    """Return whether a counter counts something other than the routine traffic of spans."""
    if metric.has_unit and not metric.unit.startswith("{"):
        return False
    events = map(document.find_event, metric.events)
    is_traffic = any(event.span and not event.name.endswith(".exception") for event in events)
    return bool(metric.alerts or metric.keep or metric.drop) or not is_traffic


def _build_legend(metric: MetricSpec) -> str:
    """Return a legend such as `peer=b observer=a`. Tags that are often empty have no key."""
    names = subject_names(metric)
    legend = " ".join(
        ("" if label in {ERROR_LABEL, unit_label(metric)} else f"{name}=") + "{{" + label + "}}"
        for label, name in names.items()
    )
    return f"{short_name(metric)} {legend}" if list(names) == [ERROR_LABEL] else legend


def _describe(metric: MetricSpec, suffix: str) -> tuple[str, str]:
    """Return a panel's title, and its description in Markdown."""
    title = metric.brief
    notes = [f"`{metric.name}`"]
    if len(title + suffix) > _MAX_TITLE_LENGTH:
        title = humanize(metric.name.removeprefix(f"{metric.catalog}."))
        notes.append(escaped(metric.brief))
    if metric.deprecated is not None:
        notes.append("Deprecated.")
    if metric.note is not None:
        notes.append(escaped(metric.note))
    return escape_variables(_fit_title(title, suffix)), escape_variables("\n\n".join(notes))


def _fit_title(title: str, suffix: str) -> str:
    return textwrap.shorten(title, _MAX_TITLE_LENGTH - len(suffix), placeholder="…") + suffix


def _build_thresholds(metric: MetricSpec, is_rate: bool) -> Json:
    steps: list[Json] = []
    for alert in metric.alerts:
        if alert.when is None:
            # A counter's threshold is an increase per window.
            value = alert.threshold / seconds(alert.over) if is_rate else alert.threshold
            steps.append({"color": "red" if alert.above else "green", "value": value})
    steps.sort(key=lambda step: step["value"])
    has_lower_threshold = any(alert.kind == "low" for alert in metric.alerts)
    base = {"color": "red" if has_lower_threshold else "green", "value": None}
    return {"mode": "absolute", "steps": [base, *steps]}
