# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of a span's `schedule`, and the two gauges that it implies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from heliograph._util.files.problems import FileProblems, did_you_mean, shorten
from heliograph._util.files.scalar_shapes import ValidatedMapping, ValidatedValue
from heliograph.catalog._loading.alert_rules import RESERVED_LABELS
from heliograph.catalog._loading.entry_rules import (
    LoaderState,
    check_field_value,
    item_location,
    one_or_many,
)
from heliograph.catalog._mapping.prometheus_names import label_name
from heliograph.catalog._model import (
    WALL_TIME,
    Condition,
    FieldSpec,
    MetricSpec,
    Schedule,
    SpanSpec,
)
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.catalog._units import seconds

_MIN_PERIOD_S: Final = 60
_MIN_DEFAULT_GRACE_S: Final = 300
_MAX_DEFAULT_GRACE_S: Final = 7200  # covers a change to or from daylight saving time


def parse_schedules(
    state: LoaderState, value: ValidatedValue | None, span: SpanSpec
) -> tuple[Schedule, ...]:
    """Return a span's valid schedules, each of which must describe another job.

    If another catalog's field names the jobs, a new version of that catalog may have caused the
    problems. They then only disable the schedules, as they would a metric.
    """
    problems = state.problems
    initial_count = len(problems)
    schedules: list[Schedule] = []
    kept_names: set[str] = set()
    for item in one_or_many(value):
        problem_count = len(problems)
        schedule = _parse_schedule(problems, item.value, span)
        kept_names.update(item.value.entry("keep").members)
        if len(problems) > problem_count or item.value.invalid_keys:
            continue
        where = item_location(item)
        if schedules and _list_tags(schedule) != _list_tags(schedules[0]):
            problems.add("the schedules keep different fields", where, "use the same ones")
        elif any(schedule.keep == other.keep for other in schedules):
            problems.add("two schedules for one job", where, "tell them apart with 'keep'")
        else:
            schedules.append(schedule)
    foreign_names = kept_names - state.top.entry("fields").members.keys()
    if state.imports and foreign_names and len(problems) > initial_count:
        state.disabled_metrics[f"{span.name}.last_start"] = problems[initial_count:]
        state.disabled_metrics[f"{span.name}.last_end"] = []
        del problems[initial_count:]
        return ()
    return tuple(schedules)


def _list_tags(schedule: Schedule) -> list[str]:
    return [condition.field.name for condition in schedule.keep]


def _parse_schedule(problems: FileProblems, entry: ValidatedMapping, span: SpanSpec) -> Schedule:
    for key in ("every", "grace"):
        period = entry.get(key)
        if period is not None and seconds(period) < _MIN_PERIOD_S:
            fix = "use at least 1m, because metrics are exported once a minute"
            problems.add(f"{key!r} is too short", entry.where_of(key), fix)
    every = entry.get("every", "")
    default_grace_s = min(max(seconds(every) / 10, _MIN_DEFAULT_GRACE_S), _MAX_DEFAULT_GRACE_S)
    minutes = int(default_grace_s // 60)
    keep = tuple(_parse_keep(problems, entry.entry("keep"), span))
    tag_labels = {label_name(condition.field.attribute or "") for condition in keep}
    for name, validated in entry.entry("labels").members.items():
        if name in RESERVED_LABELS | tag_labels:
            problems.add(f"label {name!r} is reserved", validated.where, "use another name")
    return Schedule(
        every=every,
        grace=entry.get("grace", f"{minutes}m" if minutes % 60 else f"{minutes // 60}h"),
        keep=keep,
        retired=tuple(
            (label, tuple(item.value for item in one_or_many(values)))
            for label, values in entry.entry("retired").members.items()
        ),
        severity=entry.get("severity", "warning"),
        labels=tuple(entry.entry("labels").plain().items()),
    )


def _parse_keep(
    problems: FileProblems, keep: ValidatedMapping, span: SpanSpec
) -> Iterator[Condition]:
    fields = {use.field.name: use.field for use in span.start.metadata}
    for name, validated in sorted(keep.members.items()):
        if name not in fields:
            hint = "add the field to the span's 'metadata'"
            message = f"span {shorten(span.name)!r} has no metadata {shorten(name)!r} at its start"
            problems.add(message, validated.where, did_you_mean(name, fields, hint))
        elif reason := _why_unusable(fields[name], span):
            fix = "use a public string field with few values"
            problems.add(f"{name!r} can't name a job, because {reason}", validated.where, fix)
        elif validated.value is not None:
            check_field_value(fields[name], validated.value, validated.where, problems)
            yield Condition(fields[name], (validated.value,))


def _why_unusable(field: FieldSpec, span: SpanSpec) -> str | None:
    """Return why a field can't be a tag of the schedule's gauges, or None if it can."""
    if field.sensitive:
        return "it is sensitive"
    if field.type != "string":
        return f"it is of type {field.type}"
    if field.high_cardinality:
        return "it has high cardinality"
    if field.attribute is None:
        return "it has no attribute"
    if label_name(field.attribute) in RESERVED_LABELS | {label_name(ERROR_TYPE)}:
        return f"its attribute {field.attribute!r} is reserved"
    # The gauges read a key, which may hold another field's value when the span ends.
    for event in span.events:
        bound = event.context if field.context else ()
        for other in (*bound, *[use.field for use in event.metadata]):
            if other.key == field.key and other != field:
                return f"the field {other.name!r} has the same key"
    return None


def add_gauges(
    problems: FileProblems, spans: Iterable[SpanSpec | None], metrics: dict[str, MetricSpec]
) -> None:
    """Add the gauges of the scheduled spans to a catalog's metrics."""
    for span in spans:
        if span is None or not span.schedules:
            continue
        for gauge in _derive_gauges(span):
            if (other := metrics.setdefault(gauge.name, gauge)) is not gauge:
                message = f"the schedule of {shorten(span.name)!r} needs this name"
                problems.add(message, other.where, "rename the metric")


def _derive_gauges(span: SpanSpec) -> tuple[MetricSpec, MetricSpec]:
    """Return the gauges for the times at which a scheduled span last started and ended."""
    keep = tuple(
        Condition(column[0].field, tuple(dict.fromkeys(job.values[0] for job in column)))
        for column in zip(*(schedule.keep for schedule in span.schedules), strict=True)
    )
    start = MetricSpec(
        name=f"{span.name}.last_start",
        brief="Time at which the latest run started",
        catalog=span.catalog,
        instrument="last_value",
        events=(span.start.name,),
        measurement=WALL_TIME,
        unit="s",
        tags=tuple(condition.field for condition in keep),
        keep=keep,
        stability=span.stability,
        where=span.where,
    )
    return start, replace(
        start,
        name=f"{span.name}.last_end",
        brief="Time at which the latest run with this outcome ended",
        events=(span.stop.name, span.exception.name),
        error_type=True,
    )
