# SPDX-License-Identifier: Apache-2.0
"""The overview's tables of problems and of subjects. `checks` explains how a row gets its state."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from heliograph._tools.generators.dashboard.checks import State, job_score
from heliograph._tools.generators.dashboard.details import aggregation, unit_label
from heliograph._tools.generators.dashboard.panels import (
    DATASOURCE,
    Json,
    build_override,
    build_target,
    humanize,
    unit_id,
)
from heliograph._tools.generators.dashboard.queries import (
    HISTORY,
    RECENT,
    SERVICE_FILTERS,
    Queries,
    is_level,
    join_labels,
    name_service,
    short_name,
)
from heliograph._tools.generators.schedules import Job
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._mapping.prometheus_names import label_name

_MAX_COLUMNS: Final = 7  # apart from the state and the service
_SERVICE_COLUMN: Final = frozendict({"custom.wrapText": True, "custom.width": 150})
_STATE_COLORS: Final = {
    State.CRITICAL: "dark-red",
    State.WARNING: "dark-orange",
    State.PENDING: "yellow",
    State.UNKNOWN: "gray",
    State.NO_DATA: "gray",
    State.INFO: "blue",
}


class _Column(NamedTuple):
    title: str
    query: str
    unit: str


def build_transformation(name: str, **options: object) -> Json:
    """Return a step that Grafana applies to the results of a panel's queries."""
    return {"id": name, "options": options}


def add_up(scores: Sequence[str]) -> list[Json]:
    """Return the transformations that join a table's results, and add its scores as `State`."""
    total = {"reducer": "sum", "include": [f"Value #Q{index}" for index in range(len(scores))]}
    return [
        build_transformation("merge"),
        build_transformation("calculateField", alias="State", mode="reduceRow", reduce=total),
    ]


def build_state_mappings(ok_score: int) -> list[Json]:
    """Return the text and the color for each sum of the scores. The first match applies."""
    styles = [(state.value, humanize(state.name), color) for state, color in _STATE_COLORS.items()]
    styles += [(ok_score, "OK", "green"), (0, "Unknown", "gray")]
    return [
        {"type": "range", "options": {"from": minimum, "result": {"text": text, "color": color}}}
        for minimum, text, color in styles
    ]


def build_problems(scores: Sequence[str]) -> Json:
    """Return the table of current problems."""
    columns: dict[str, Json] = {
        "Problem": {"custom.wrapText": True},
        "Where": {"custom.wrapText": True},
        "Service": dict(_SERVICE_COLUMN),
    }
    description = (
        "The catalog's alerts at the end of the time range, without the effects of a known cause. "
        "A pending one hasn't lasted long enough to fire. "
        "The state is unknown if a query fails or there is no data."
    )
    return {"title": "Problems", "description": description, **_build_table(scores, [], columns)}


def build_subjects(queries: Queries, scores: Sequence[str]) -> Json:
    """Return the table with a row for each subject of each service."""
    subject = queries.subject
    parameters = [
        "${__url_time_range}",
        *(f"${{{name}:queryparam}}" for name in ("datasource", *SERVICE_FILTERS)),
        *(f"var-{label}=${{__data.fields.{label}:percentencode}}" for label in subject),
    ]
    link = {"title": "Filter by this row", "url": "/d/${__dashboard.uid}?" + "&".join(parameters)}
    columns: dict[str, Json] = {
        label: {"displayName": humanize(queries.tag_name(label)), "links": [link]}
        for label in subject
    }
    columns[subject[0]]["custom.width"] = 220
    columns["Service"] = dict(_SERVICE_COLUMN)
    values = list(islice(_find_columns(queries), max(0, _MAX_COLUMNS - len(subject))))
    for index, column in enumerate(values, len(scores)):
        columns[f"Value #Q{index}"] = {
            "displayName": column.title,
            "unit": column.unit,
            "noValue": "-",
        }
    value_queries = [column.query for column in values]
    if current := queries.unexpired_subjects():  # any column's result would add a row
        row = ", ".join(queries.row_labels)
        value_queries = [f"({query}) and on ({row}) {current}" for query in value_queries]
    table = _build_table(
        [_label_rows(score, subject) for score in scores],
        [_label_rows(query, subject) for query in value_queries],
        columns,
    )
    return {
        "title": f"{subject_noun(queries)} status, last {RECENT}",
        "description": "Worst first. Click a name to filter every metric that has these tags.",
        **table,
    }


def build_jobs(queries: Queries) -> Json:
    """Return the table with a row for each scheduled job of each service."""
    tags = dict.fromkeys(label for job in queries.jobs for label in job.labels)

    def label_rows(query: str) -> str:
        with_job = join_labels(query, "Job", " ", ["Job", *tags])
        return f"max by (Job, Service) ({name_service(with_job)})"

    def score(job: Job) -> str:
        name = label_name(job.span.name)
        return label_rows(f'label_replace({job_score(job, queries)}, "Job", "{name}", "Job", "")')

    columns: dict[str, Json] = {"Job": {}, "Service": dict(_SERVICE_COLUMN)}
    times_ms = []
    for index, state in enumerate(("last_success", "last_failure", "deadline"), len(queries.jobs)):
        style = {"displayName": humanize(state), "unit": "dateTimeFromNow", "noValue": "-"}
        columns[f"Value #Q{index}"] = style
        times = (
            f'label_replace({queries.job_states(state)}, "Job", "$1", "__name__", "job:(.*):.*")'
        )
        times_ms.append(f"1000 * {label_rows(times)}")
    # Each row gets its score from only one of the queries.
    table = _build_table(list(map(score, queries.jobs)), times_ms, columns, ok_score=1)
    return {"title": "Scheduled jobs", **table}


def subject_noun(queries: Queries) -> str:
    """Return what a subject is called, such as `Unit`."""
    return humanize(queries.tag_name(queries.subject[-1]).removesuffix("_id").removesuffix("_name"))


def _build_table(
    scores: Sequence[str], values: Sequence[str], columns: dict[str, Json], ok_score: int = 0
) -> Json:
    state = {
        "mappings": build_state_mappings(ok_score or len(scores)),
        "custom.cellOptions": {"type": "color-background", "mode": "basic"},
        "custom.width": 90,
        "custom.align": "center",
    }
    # Each step sorts by one field. These keep rows with equal scores in place between refreshes.
    tie_breakers = [
        build_transformation("sortBy", sort=[{"field": name}])
        for name in reversed(columns)
        if not name.startswith("Value #")
    ]
    columns = {"State": state, **columns}
    instant = {"format": "table", "instant": True, "range": False}
    positions = {name: index for index, name in enumerate(columns)}
    return {
        "type": "table",
        "datasource": dict(DATASOURCE),
        "targets": [
            build_target(f"Q{index}", query) | instant
            for index, query in enumerate([*scores, *values])
        ],
        "transformations": [
            *add_up(scores),
            *tie_breakers,
            build_transformation("sortBy", sort=[{"field": "State", "desc": True}]),
            build_transformation("filterFieldsByName", include={"names": list(columns)}),
            build_transformation("organize", indexByName=positions),
        ],
        "fieldConfig": {
            "defaults": {
                "color": {"mode": "fixed", "fixedColor": "gray"},  # instead of Grafana's green
                "custom": {"align": "left", "minWidth": 80, "wrapHeaderText": True},
            },
            "overrides": [build_override(name, settings) for name, settings in columns.items()],
        },
        "options": {"cellHeight": "sm"},
    }


def _label_rows(query: str, subject: Sequence[str]) -> str:
    """Drop the series without the last tag, and fill in the others so that Grafana joins rows."""
    query = f"({query}) unless on ({subject[-1]}) vector(0)"
    for label in subject[:-1]:
        query = f'label_replace({query}, "{label}", "-", "{label}", "")'
    return f"max by ({', '.join([*subject, 'Service'])}) ({name_service(query)})"


def _find_columns(queries: Queries) -> Iterator[_Column]:
    """Yield the columns of the subject's operations, and then of its metrics that have an alert."""
    by = queries.row_labels
    metrics = [metric for metric in queries.subject_metrics if not unit_label(metric)]
    operations = [metric for metric in metrics if queries.is_operation(metric)]
    alerting = [metric for metric in metrics if metric.alerts and not queries.is_operation(metric)]
    for metric in [*operations, *alerting] or metrics:
        title = humanize(" ".join(short_name(metric).split(".")[-2:]))
        if is_level(metric):
            series = queries.series(metric)
            if metric.readings:
                series = f"last_over_time({series}[{HISTORY}])"
            worst = f"{aggregation(metric)} by ({', '.join(by)}) ({series})"
            yield _Column(title, worst, unit_id(metric))
        elif otel_instrument(metric) == "counter":
            zero = f"0 * {queries.reporting(queries.subject_metrics, by)}"
            count = queries.count(metric, by, RECENT, RECENT)
            yield _Column(title, f"{count} or {zero}", unit_id(metric))
        else:
            if queries.is_operation(metric) or metric.name.endswith(".duration"):
                yield _Column(f"{title} rate", queries.rate(metric, by, RECENT), "ops")
                if ratio := queries.error_ratio(metric, by, RECENT):
                    yield _Column(f"{title} errors", ratio, "percentunit")
            statistic = "mean" if metric.instrument == "summary" else "p95"
            value = queries.quantile(metric, 0.95, by, RECENT)
            yield _Column(f"{title} {statistic}", value, unit_id(metric))
