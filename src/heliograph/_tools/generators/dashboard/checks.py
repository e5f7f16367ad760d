# SPDX-License-Identifier: Apache-2.0
"""The queries that decide what a dashboard shows as a problem.

They contain the alerts' conditions unchanged, so they agree with the rule file but don't need it.
Where the rules do run, an alert that they keep firing for a silent service stays a problem too.
A table has many queries, and none grows with the catalog, because VictoriaMetrics limits a query
to 16 KiB.

A table adds up the results of its queries for each row, which gives the row's *score*:

*   A query that finds a problem returns its `State`. States are powers of a million, so the
    magnitude of the sum is the worst state.
*   A query that finds none returns 1. A row is only OK if its score is the number of queries, so
    a query that fails can't leave it green.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Final, NamedTuple

from heliograph._tools.generators import visible
from heliograph._tools.generators.alert_conditions import (
    PROCESS_LABELS,
    SERVICE_LABELS,
    expression,
    fires_when_absent,
    kept_while_silent,
)
from heliograph._tools.generators.alerts import subject_names
from heliograph._tools.generators.dashboard.names import match_exact_names
from heliograph._tools.generators.dashboard.queries import (
    ERROR_LABEL,
    HISTORY,
    RECENT,
    Queries,
    is_level,
    join_labels,
    name_service,
    short_name,
)
from heliograph._tools.generators.schedules import HOLD, Job, restore_service_labels
from heliograph.catalog._mapping.prometheus_names import alert_name
from heliograph.catalog._model import OUTCOME_TYPES, Alert, EventSpec, MetricSpec
from heliograph.catalog._units import seconds

_DEFAULT_ERROR_RATIO: Final = 0.05
_DEFAULT_HOLD: Final = "8m"  # as for a `failing` alert
_EVALUATION_INTERVAL_S: Final = 60
_MAX_EVALUATIONS: Final = 60  # within an alert's `for` period
# This leaves room for the values of the filters below VictoriaMetrics's limit.
_MAX_QUERY_BYTES: Final = 15_000
_MAX_BATCH_BYTES: Final = 10_000  # each check in a batch repeats the filters
_SERVICE: Final = ", ".join(SERVICE_LABELS)


class State(Enum):
    """The states other than OK, from best to worst, each with its minimum score."""

    INFO = 1e6
    NO_DATA = 1e12
    UNKNOWN = 1e18
    PENDING = 1e24
    WARNING = 1e30
    CRITICAL = 1e36


_SEVERITIES: Final = {"info": State.INFO, "critical": State.CRITICAL}
# These multiply a score, which orders the problems within a state.
_ROLE_WEIGHTS: Final = {"cause": 8, "effect": 2}
_NO_ROLE_WEIGHT: Final = 4
_NAMES_A_SUBJECT_WEIGHT: Final = 1.5


class _Check(NamedTuple):
    metric: MetricSpec
    alert: Alert
    condition: str = ""
    """Replaces the alert's own condition."""

    @property
    def role(self) -> str:
        return dict(self.alert.labels).get("alert_role", "")

    @property
    def state(self) -> State:
        return _SEVERITIES.get(self.alert.severity, State.WARNING)

    @property
    def weight(self) -> int:
        role = "cause" if self.alert.when == "down" else self.role
        return _ROLE_WEIGHTS.get(role, _NO_ROLE_WEIGHT)


class _Explanations:
    """Builds the clauses that hide an effect while a cause fires, unless their subjects differ."""

    def __init__(self, checks: Sequence[_Check], queries: Queries) -> None:
        self._queries = queries
        self._causes = [
            (tuple(queries.subject_labels(check.metric)), _firing(check, queries))
            for check in checks
            if check.role == "cause"
        ]
        self._cause_subjects = dict.fromkeys(labels for labels, _ in self._causes)
        if sum(len(firing) for _, firing in self._causes) > _MAX_QUERY_BYTES:
            self._causes.clear()

    def from_conditions(self, effect: _Check) -> str:
        """Return clauses that evaluate the causes, or none if no query could hold them all."""
        return "".join(
            f"\nunless on ({self._shared_labels(effect, labels)}) {firing}"
            for labels, firing in self._causes
        )

    def from_rules(self, effect: _Check) -> str:
        """Return clauses that read the rules' results, which include a silent service's causes."""
        subject = self._queries.subject
        firing = f'catalog="{effect.metric.catalog}", alert_role="cause", alertstate="firing"'
        clauses = []
        for labels in self._cause_subjects:
            absent = "".join(f', {label}=""' for label in subject if label not in labels)
            shared = self._shared_labels(effect, labels)
            clauses.append(f"\nunless on ({shared}) ALERTS{{{firing}{absent}}}")
        return "".join(clauses)

    def _shared_labels(self, effect: _Check, cause_labels: Sequence[str]) -> str:
        labels = self._queries.subject_labels(effect.metric)
        return ", ".join([*SERVICE_LABELS, *(label for label in labels if label in cause_labels)])


def problem_scores(queries: Queries) -> list[str]:
    """Return the queries for a table with the columns `Problem`, `Where` and `Service`."""
    checks = _find_checks(queries)
    explanations = _Explanations(checks, queries)
    problems = list(_find_blind_spots(queries, checks))
    problems += [_describe_check(check, explanations, queries) for check in checks]

    reporting = queries.reporting(queries.metrics, ())
    if queries.jobs:  # no process has to run between two jobs
        reporting = f"({reporting} or group({queries.job_states('deadline')}))"
        problems += map(_describe_missing_rules, queries.jobs)
    no_data = _describe(
        f"{State.NO_DATA.value:g} * absent({reporting})", "No process reports these metrics", {}
    )
    rest = "All other checks"
    return [
        _describe(reporting, rest, {}),
        *(f"{query}\nor {_describe('vector(1)', rest, {})}" for query in (no_data, *problems)),
    ]


def _describe_missing_rules(job: Job) -> str:
    """Return a query that has a result unless the rules record the job's deadline."""
    missing = f"{State.UNKNOWN.value:g} * absent({{{_match_deadlines(job)}}})"
    name = " ".join([job.span.name, *job.labels.values()])
    return _describe(missing, f"Schedules need the catalog's rule file, which lacks {name}", {})


def _match_deadlines(job: Job) -> str:
    labels = {"__name__": job.name_of("deadline"), **job.labels}
    return ", ".join(
        _escape(f"{label}={json.dumps(value, ensure_ascii=False)}")
        for label, value in labels.items()
    )


def _describe_check(check: _Check, explanations: _Explanations, queries: Queries) -> str:
    names = subject_names(check.metric)
    if check.alert.when == "stalled":
        names |= dict.fromkeys(PROCESS_LABELS, "process")

    def describe(score: str) -> str:
        summary = check.alert.summary or check.metric.brief
        return _describe(_filter(score, check, queries), summary, names)

    score = _score(check, queries)
    if check.role != "effect":
        return describe(score)
    score += explanations.from_rules(check)
    self_contained = describe(score + explanations.from_conditions(check))
    return self_contained if len(self_contained.encode()) <= _MAX_QUERY_BYTES else describe(score)


def subject_scores(queries: Queries) -> list[str]:
    """Return the queries for a table with a row for each subject of each service."""
    subject = queries.subject
    row = queries.row_labels
    metrics = queries.subject_metrics
    known = queries.reporting(metrics, row, HISTORY)
    if current := queries.unexpired_subjects():
        # Only remember the subjects of a silent service, because the others have expired.
        services = queries.reporting(queries.metrics, SERVICE_LABELS)
        known = f"({current} or {known} unless on ({', '.join(SERVICE_LABELS)}) {services})"

    active = []
    if levels := list(filter(is_level, metrics)):
        active.append(queries.reporting(levels, row))
    # A counter may be exported forever, so only an increase proves that its subject exists.
    if counters := [metric for metric in metrics if not is_level(metric)]:
        active.append(queries.counting(counters, row))
    activity = " or ".join([*active, f"{State.NO_DATA.value:g} * {known}"])
    # Declared values start at zero, and a subject that is waiting for its first event is OK.
    if any(all(tag.values for tag in metric.tags) and not metric.removed_by for metric in counters):
        with_zeros = f"{queries.at_zero(counters, row)} or {activity}"
        activity = with_zeros if len(with_zeros.encode()) <= _MAX_QUERY_BYTES else activity

    problems = list(_find_native_histograms(queries, metrics, row))
    for check in _find_checks(queries):
        labels = queries.subject_labels(check.metric)
        by = ", ".join([*SERVICE_LABELS, *labels])
        score = f"max by ({by}) ({_filter(_score(check, queries), check, queries)})"
        if labels == subject:
            problems.append(score)
        elif subject[-1] in labels or (labels and check.role == "cause"):
            # A shared cause, such as a link, affects all of its subjects.
            problems.append(f"{known} * on ({by}) group_left () {score}")
    # `known` costs more than most checks, so several of them share it.
    return [known, activity, *(f"{query}\nor {known}" for query in _combine(problems, row))]


def _combine(scores: Sequence[str], by: Sequence[str]) -> Iterator[str]:
    """Yield queries that each add up as many scores as fit."""
    batches: list[list[str]] = []
    for index, score in enumerate(scores):
        # `or` drops a series whose labels it already has.
        term = f'label_replace({score}, "Check", "{index}", "Check", "")'
        if not batches or len("".join([*batches[-1], term]).encode()) > _MAX_BATCH_BYTES:
            batches.append([])
        batches[-1].append(term)
    for batch in batches:
        union = "\nor ".join(batch)
        yield f"sum by ({', '.join(by)}) ({union})"


def job_score(job: Job, queries: Queries) -> str:
    """Return a query for a job's score in each service, which is 1 unless it is overdue."""
    deadlines = queries.select(_match_deadlines(job), ())
    by = ", ".join([*SERVICE_LABELS, *job.labels])
    known = f"group by ({by}) ({restore_service_labels(deadlines)})"
    return f"{known} * on ({by}) {_score(_check_job(job), queries)}\nor {known}"


def highest_score(metric: MetricSpec) -> float:
    """Return how much a gauge deserves a chart, in the order of the table of problems."""
    # The longest uptime of any process says nothing about the services that are down.
    checks = [_Check(metric, alert) for alert in metric.alerts if alert.when != "down"]
    scores = [check.weight * check.state.value for check in checks if check.role != "context"]
    return max(scores, default=0)


def _find_checks(queries: Queries) -> list[_Check]:
    """Return the alerts that can notify, and stand-ins for those that the catalog lacks."""
    declared = [_Check(metric, alert) for metric in queries.metrics for alert in metric.alerts]
    has_roles = any(check.role for check in declared)  # the author has chosen what matters
    stand_ins = () if has_roles else _cover_failures(queries, declared)
    checks = [*declared, *stand_ins, *map(_check_job, queries.jobs)]
    return [check for check in checks if check.role != "context"]


def _check_job(job: Job) -> _Check:
    schedule = job.schedule
    alert = Alert(
        0, hold=HOLD, severity=schedule.severity, summary=job.summary, labels=schedule.labels
    )
    return _Check(job.last_start, alert, _escape(job.condition()))


def _cover_failures(queries: Queries, declared: Sequence[_Check]) -> Iterator[_Check]:
    """Yield a check for each operation that could otherwise keep failing while it shows as OK."""
    covered_events: set[str] = set()
    for metric, alert, _ in declared:
        counts_failures = metric.instrument == "counter" and metric.error_type
        is_about_failures = alert.when == "failing" or (counts_failures and alert.kind == "high")
        if is_about_failures and not metric.keep:
            covered_events.update(metric.events)

    others = [metric for metric in queries.metrics if _counts_all_outcomes(metric, queries)]
    for metric in [*queries.operations, *others]:
        uncovered = map(queries.document.find_event, set(metric.events) - covered_events)
        has_alert = any(alert.when == "failing" for alert in metric.alerts)
        by = [*SERVICE_LABELS, *queries.subject_labels(metric)]
        ratio = queries.error_ratio(metric, by, RECENT)
        if has_alert or ratio is None or not any(map(_can_fail, uncovered)):
            continue
        summary = f"Over {_DEFAULT_ERROR_RATIO:.0%} errors in {short_name(metric)} (no alert)"
        alert = Alert(_DEFAULT_ERROR_RATIO, when="failing", hold=_DEFAULT_HOLD, summary=summary)
        # An alert can't take the failures from one metric and the total from another.
        yield _Check(metric, alert, "" if metric.error_type else f"{ratio} > {alert.threshold}")
        covered_events.update(() if metric.keep else metric.events)


def _counts_all_outcomes(metric: MetricSpec, queries: Queries) -> bool:
    """Return whether a metric counts both the successes and the failures of a span."""
    counts_events = metric.instrument in {"counter", "histogram", "summary"}
    has_successes = any(event.endswith(".stop") for event in metric.events)
    is_complete = has_successes and not (metric.keep or metric.drop)
    return counts_events and metric.error_type and is_complete and queries.is_from_span(metric)


def _can_fail(event: EventSpec) -> bool:
    return any(use.field.type in OUTCOME_TYPES for use in event.metadata)


def _find_blind_spots(queries: Queries, checks: Sequence[_Check]) -> Iterator[str]:
    """Yield queries for the services that the checks can't assess."""
    known = queries.reporting(queries.metrics, SERVICE_LABELS, HISTORY)
    current = queries.reporting(queries.metrics, SERVICE_LABELS)
    if queries.jobs:  # a job's process may exit, unlike a worker that runs jobs
        runs_jobs = f"group by ({_SERVICE}) ({queries.job_states('deadline')})"
        # The evaluator may have added a cluster to the alert.
        labels = ", ".join(label for label in SERVICE_LABELS if label != "cluster")
        is_down = f'on ({labels}) ALERTS{{alertname="HeliographServiceDown"}}'
        known = f"({known} unless {runs_jobs} or {runs_jobs} and {is_down})"
    silent = f"{State.NO_DATA.value:g} * {known} unless {current}"
    for check in checks:
        if check.alert.when == "down" or fires_when_absent(check.metric, check.alert):
            silent += f"\nunless {_firing(check, queries)}"  # this alert says the same
            break  # with all of them, the query could become too long
    yield _describe(silent, "A service has stopped reporting these metrics", {})
    for query in _find_native_histograms(queries, queries.metrics, SERVICE_LABELS):
        yield _describe(query, "Native histograms hide rates and errors; use explicit buckets", {})


def _find_native_histograms(
    queries: Queries, metrics: Sequence[MetricSpec], by: Sequence[str]
) -> Iterator[str]:
    """Yield queries for the histograms whose `_count` is needed but missing.

    Counting them would take `histogram_count`, which makes a query fail in VictoriaMetrics.
    """
    counted = [
        metric
        for metric in metrics
        if metric.instrument == "histogram"
        and (queries.is_operation(metric) or any(alert.quantile is None for alert in metric.alerts))
    ]
    for names in match_exact_names(counted):
        native = queries.select(names, by)
        yield f"{State.UNKNOWN.value:g} * group by ({', '.join(by)}) ({native})"


def _condition(check: _Check, queries: Queries) -> str:
    condition = check.condition or _escape(expression(check.metric, check.alert, queries.document))
    return f"({condition})"


def _firing(check: _Check, queries: Queries) -> str:
    """Return a query for the series whose condition has held for the alert's `for` period."""
    if not seconds(check.alert.hold):
        return _condition(check, queries)
    # The latest step can be almost one step old, so the condition must also hold now.
    return f"({_condition(check, queries)} and {_has_lasted(check, queries)})"


def _has_lasted(check: _Check, queries: Queries) -> str:
    hold_s = seconds(check.alert.hold)
    step_s = max(_EVALUATION_INTERVAL_S, math.ceil(hold_s / _MAX_EVALUATIONS))
    steps = math.ceil(hold_s / step_s)
    history = f"{_condition(check, queries)}[{(steps + 1) * step_s}s:{step_s}s]"
    return f"count_over_time({history}) > {steps}"


def _firing_or_kept(check: _Check, queries: Queries) -> str:
    """Return the same as `_firing`, plus the alerts that the rules keep across a silence."""
    metric, alert, _ = check
    has_rule = alert in metric.alerts
    kept = kept_while_silent(metric, alert, queries.document) if has_rule else None
    if kept is None:
        return _firing(check, queries)
    firing = _condition(check, queries)
    if seconds(alert.hold):
        # A silence leaves a gap in the condition's history, but the alert isn't pending again.
        fired = f'ALERTS{{alertname="{alert_name(metric, alert)}", alertstate="firing"}}'
        labels = ", ".join([*SERVICE_LABELS, *PROCESS_LABELS, *queries.labels(metric)])
        firing += f" and on ({labels}) ({_has_lasted(check, queries)} or {fired})"
    return f"({firing}\nor {_escape(kept)})"


def _score(check: _Check, queries: Queries) -> str:
    """Return a query for the score of each series whose condition holds."""
    weight: float = check.weight
    if queries.subject_labels(check.metric):
        weight *= _NAMES_A_SUBJECT_WEIGHT
    firing = weight * check.state.value
    pending = weight * State.PENDING.value
    score = f"{firing:g} * group without () {_firing_or_kept(check, queries)}"
    if seconds(check.alert.hold) and firing > pending:  # mere information isn't announced
        score += f"\nor {pending:g} * group without () {_condition(check, queries)}"
    return f"({score})"


def _filter(query: str, check: _Check, queries: Queries) -> str:
    """Apply the dashboard's filters to a query's result.

    PromQL can only match labels in a selector. This therefore joins them into a new label, clears
    it if it matches, and keeps the series that don't have it.
    """
    filters = queries.filters(())
    # A result without the subject's labels, such as a silent service, concerns every subject.
    filters |= {label: f"${label}|" for label in queries.subject_labels(check.metric)}
    pattern = ";".join(f"({pattern})" for pattern in filters.values())
    joined = join_labels(query, "Mismatch", ";", list(filters))
    cleared = f'label_replace({joined}, "Mismatch", "", "Mismatch", "(?s){pattern}")'
    return f"{cleared} and on (Mismatch) vector(1)"


def _describe(query: str, summary: str, names: dict[str, str]) -> str:
    """Replace a query's labels with the table's columns. `names` are the keys for `Where`."""
    for label, name in names.items():
        module = r"(?:.*\\.)?" if label == ERROR_LABEL else ""  # omitted to save space
        query = f'label_replace({query}, "{label}", "{name}=$1", "{label}", "{module}(.+)")'
    # Joining absent labels gives a space. Grafana only merges results that have the same labels.
    query = name_service(join_labels(query, "Where", " ", [*names, "Absent", "Absent"]))
    text = _escape(json.dumps(visible(summary).replace("$", "$$"), ensure_ascii=False))
    query = f'label_replace({query}, "Problem", {text}, "Problem", ".*")'
    return f"max by (Problem, Where, Service) ({query})"


def _escape(promql: str) -> str:
    """Escape the characters in strings that Grafana would interpolate or Prometheus rejects."""
    return promql.replace("$", r"\x24").replace("[[", r"\x5b\x5b").replace("\ufffd", r"\ufffd")
