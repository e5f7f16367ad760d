# SPDX-License-Identifier: Apache-2.0
"""The first screen of a dashboard.

On the left are the overall status, the current problems and the state of each subject. On the right
are the rate, error ratio and latency of the catalog's operations, and the gauges that have alerts.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import cycle
from typing import Final

from heliograph._tools.generators.alert_conditions import PROCESS_LABELS, SERVICE_LABELS
from heliograph._tools.generators.dashboard import checks, details, tables
from heliograph._tools.generators.dashboard.panels import (
    DATASOURCE,
    GRID_COLUMNS,
    MIN_INTERVAL,
    WINDOW,
    Json,
    build_chart,
    build_override,
    build_target,
)
from heliograph._tools.generators.dashboard.queries import Queries, is_level, short_name
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._model import MetricSpec
from heliograph.catalog._units import conversion

HEIGHT: Final = 21
"""The overview's height in grid units, which fills a window of 900 pixels."""

_STAT_HEIGHT: Final = 3
_CHART_WIDTH: Final = 7
_CHART_COUNT: Final = 3
_MAX_EXTRA_GAUGES: Final = 2

# A backlog has no alert, because no depth is wrong for every application, so it needs a chart. It
# takes the place of the active view, which is empty in a full mesh.
_INBOX_DEPTH: Final = "partisan.inbox.depth"
_ACTIVE_VIEW: Final = "partisan.membership.neighbor.count"

# These IDs are beyond those of the metrics' panels.
_PROBLEMS_ID: Final = 20_001
_SUBJECTS_ID: Final = 20_002
_JOBS_ID: Final = 20_003
_STATUS_ID: Final = 20_011
_PROCESS_COUNT_ID: Final = 20_012
_SUBJECT_COUNT_ID: Final = 20_013
_HEALTHY_COUNT_ID: Final = 20_014
_PROBLEM_COUNT_ID: Final = 20_015
_FIRST_CHART_ID: Final = 20_021

# An operation has the same color in every chart, and never one that suggests a state.
_LINE_COLORS: Final = ("blue", "purple", "darkcyan", "hotpink", "sienna", "slategray")


def build_panels(queries: Queries) -> Iterator[Json]:
    """Yield the overview's panels."""
    if not queries.metrics:
        return
    scores = checks.problem_scores(queries)
    lists = [{"id": _PROBLEMS_ID, **tables.build_problems(scores)}]
    stats = [_build_status(scores), _build_process_count(queries), _build_problem_count(scores)]
    if queries.jobs:
        lists.append({"id": _JOBS_ID, **tables.build_jobs(queries)})
    if queries.subject_metrics:
        scores = checks.subject_scores(queries)
        lists.append({"id": _SUBJECTS_ID, **tables.build_subjects(queries, scores)})
        stats += _build_subject_counts(queries, scores)
    charts = _build_charts(queries)

    left = GRID_COLUMNS - _CHART_WIDTH
    for panel, x, width in _divide(stats, 0, left):
        yield {**panel, "gridPos": {"x": x, "y": 0, "w": width, "h": _STAT_HEIGHT}}
    for panel, y, height in _divide(lists, _STAT_HEIGHT, HEIGHT):
        yield {**panel, "gridPos": {"x": 0, "y": y, "w": left, "h": height}}
    for panel_id, (panel, y, height) in enumerate(_divide(charts, 0, HEIGHT), _FIRST_CHART_ID):
        position = {"x": left, "y": y, "w": _CHART_WIDTH, "h": height}
        yield {"id": panel_id, **panel, "gridPos": position}


def _divide(panels: list[Json], start: int, end: int) -> Iterator[tuple[Json, int, int]]:
    """Yield each panel with the offset and size of its share of a range."""
    for index, panel in enumerate(panels):
        size = math.ceil((end - start) / (len(panels) - index))
        yield panel, start, size
        start += size


def _build_stat(panel_id: int, title: str, calculation: str, fields: str = "") -> Json:
    defaults = {"color": {"mode": "fixed", "fixedColor": "gray"}, "noValue": "No data"}
    return {
        "id": panel_id,
        "type": "stat",
        "title": title,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {
            "colorMode": "none",
            "graphMode": "none",
            "text": {"valueSize": 32},
            "reduceOptions": {"calcs": [calculation], "fields": fields},
        },
    }


def _summarize_table(
    panel_id: int, title: str, calculation: str, table_id: int, scores: Sequence[str]
) -> Json:
    """Return a panel that reduces a table's states to one value, without repeating its queries."""
    source = {"type": "datasource", "uid": "-- Dashboard --"}
    return {
        **_build_stat(panel_id, title, calculation, "/^State$/"),
        "datasource": source,
        "targets": [{"refId": "A", "panelId": table_id, "datasource": source}],
        "transformations": tables.add_up(scores),
    }


def _build_status(scores: Sequence[str]) -> Json:
    panel = _summarize_table(_STATUS_ID, "Status", "max", _PROBLEMS_ID, scores)
    panel["fieldConfig"]["defaults"]["mappings"] = tables.build_state_mappings(len(scores))
    panel["options"]["colorMode"] = "background_solid"
    return panel


def _build_problem_count(scores: Sequence[str]) -> Json:
    """Count the rows that aren't OK, so that a failed query doesn't leave a zero."""
    panel = _summarize_table(_PROBLEM_COUNT_ID, "Problem count", "count", _PROBLEMS_ID, scores)
    panel["transformations"].append(_filter_ok_rows("exclude", scores))
    return panel


def _filter_ok_rows(action: str, scores: Sequence[str]) -> Json:
    is_ok = {"fieldName": "State", "config": {"id": "equal", "options": {"value": len(scores)}}}
    return tables.build_transformation("filterByValue", type=action, match="all", filters=[is_ok])


def _build_process_count(queries: Queries) -> Json:
    processes = queries.reporting(queries.metrics, (*SERVICE_LABELS, *PROCESS_LABELS))
    target = build_target("A", f"count({processes}) or vector(0)", "processes")
    return {
        **_build_stat(_PROCESS_COUNT_ID, "Processes reporting", "last"),
        "description": "A process is counted for three minutes after its last export.",
        "datasource": dict(DATASOURCE),
        "targets": [target | {"instant": True, "range": False}],
    }


def _build_subject_counts(queries: Queries, scores: Sequence[str]) -> list[Json]:
    """Count the rows of the status table, where a subject appears once for each service."""
    title = f"{tables.subject_noun(queries)}-service pairs"
    total = _summarize_table(_SUBJECT_COUNT_ID, title, "count", _SUBJECTS_ID, scores)
    healthy = _summarize_table(_HEALTHY_COUNT_ID, "Of these, OK", "count", _SUBJECTS_ID, scores)
    healthy["transformations"].append(_filter_ok_rows("include", scores))
    return [total, healthy]


def _build_charts(queries: Queries) -> list[Json]:
    """Return the charts of the operations, or of other metrics instead, and of alerting gauges."""
    charts = list(_build_operation_charts(queries))
    others = [
        metric
        for metric in sorted(queries.declared, key=lambda metric: not metric.alerts)
        if not queries.is_operation(metric) and not details.unit_label(metric)
    ]
    vacancies = _CHART_COUNT - len(charts)
    gauges = [metric for metric in others[vacancies:] if is_level(metric) and metric.alerts]
    gauges.sort(key=checks.highest_score, reverse=True)
    if inbox_depth := queries.document.metrics.get(_INBOX_DEPTH):
        gauges = [inbox_depth if gauge.name == _ACTIVE_VIEW else gauge for gauge in gauges]
    metrics = [*others[:vacancies], *gauges[:_MAX_EXTRA_GAUGES]]
    totals = [_build_total(metric, queries) for metric in metrics]
    if gauges:  # the charts are lower, and the first legend has the colors of all operations
        for chart in (*charts[1:], *(total for total in totals if len(total["targets"]) == 1)):
            chart["options"]["legend"]["showLegend"] = False
    return [*charts, *totals]


def _build_operation_charts(queries: Queries) -> Iterator[Json]:
    rates = {}
    error_ratios = {}
    latencies = {}
    for metric in queries.operations:
        name = short_name(metric)
        rates[name] = queries.rate(metric, (), WINDOW)
        if ratio := queries.error_ratio(metric, (), WINDOW):
            error_ratios[name] = ratio
        p95 = queries.quantile(metric, 0.95, (), WINDOW)
        latencies[name] = f"({p95}) * {float(conversion(metric.unit, 's') or 1):g}"
    colors = [
        build_override(name, {"color": {"mode": "fixed", "fixedColor": color}})
        for name, color in zip(rates, cycle(_LINE_COLORS))
    ]
    description = "A line for each operation. A filter only affects those that have its tag."
    for title, unit, lines in (
        ("Rate", "ops", rates),
        ("Error ratio", "percentunit", error_ratios),
        ("Latency, p95", "s", latencies),
    ):
        if lines:
            chart = build_chart(title, description, unit, lines)
            style: Json = {"lineWidth": 2, "pointSize": 3, "axisSoftMin": 0, "axisWidth": 80}
            if lines is error_ratios:
                style["axisSoftMax"] = 0.05  # a line of zeros would get an axis up to 10,000%
            chart["fieldConfig"]["defaults"]["custom"] = style
            chart["fieldConfig"]["overrides"] = colors
            yield chart


def _build_total(metric: MetricSpec, queries: Queries) -> Json:
    """Return a chart that combines a metric's series, so that it stays legible in a large fleet."""
    chart = details.build_panel(metric, queries, total=True)
    for target in chart["targets"]:
        target["interval"] = MIN_INTERVAL  # shorter steps would cost more, and repeat each export
    if len(chart["targets"]) == 1:
        chart["fieldConfig"]["defaults"]["color"] = {"mode": "fixed", "fixedColor": "blue"}
    # These have no series until their first event, which is a zero while a process reports.
    if otel_instrument(metric) == "counter":
        chart["targets"][0]["expr"] += f" or 0 * {queries.reporting(queries.metrics, ())}"
    elif details.aggregation(metric) == "sum" or metric.name == _INBOX_DEPTH:
        chart["fieldConfig"]["defaults"]["custom"]["axisSoftMax"] = 1  # instead of 100 for zeros
        # With a longer lookback than the gauge's, the start of a silence would be a zero too.
        chart["targets"][0]["expr"] += f" or 0 * group({queries.any_series(queries.metrics, ())})"
    return chart
