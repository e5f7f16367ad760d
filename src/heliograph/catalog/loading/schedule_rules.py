# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of a span's `schedule`, and the two gauges that it implies."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from heliograph._util.files.problems import FileProblems, did_you_mean
from heliograph._util.files.scalar_shapes import ValidatedMapping, ValidatedValue
from heliograph.catalog.loading.alert_rules import RESERVED_LABELS
from heliograph.catalog.loading.entry_rules import check_field_value, one_or_many
from heliograph.catalog.model import WALL_TIME, Condition, MetricSpec, Schedule, SpanSpec
from heliograph.catalog.prometheus_names import label_name
from heliograph.catalog.units import seconds

_MIN_PERIOD_S: Final = 60
# The upper bound covers a change to or from daylight saving time.
_DEFAULT_GRACE_RANGE_S: Final = (300, 7200)


def parse_schedules(
    problems: FileProblems, value: ValidatedValue | None, span: SpanSpec
) -> tuple[Schedule, ...]:
    """Return a span's schedules, each of which must describe another job."""
    schedules: list[Schedule] = []
    for item in one_or_many(value):
        problem_count = len(problems)
        schedule = _parse_schedule(problems, item.value, span)
        if len(problems) > problem_count or item.value.invalid_keys:
            continue
        if schedules and _list_tags(schedule) != _list_tags(schedules[0]):
            problems.add("the schedules keep different fields", item.where, "use the same ones")
        elif any(schedule.keep == other.keep for other in schedules):
            problems.add("two schedules for one job", item.where, "tell them apart with 'keep'")
        else:
            schedules.append(schedule)
    return tuple(schedules)


def _list_tags(schedule: Schedule) -> list[str]:
    return [condition.field.name for condition in schedule.keep]


def _parse_schedule(problems: FileProblems, entry: ValidatedMapping, span: SpanSpec) -> Schedule:
    for key in ("every", "grace"):
        if seconds(entry.get(key, "1h")) < _MIN_PERIOD_S:
            fix = "use at least 1m, because metrics are exported once a minute"
            problems.add(f"{key!r} is too short", entry.where_of(key), fix)
    every = entry.get("every", "1d")
    shortest, longest = _DEFAULT_GRACE_RANGE_S
    keep = tuple(_parse_keep(problems, entry.entry("keep"), span))
    reserved = RESERVED_LABELS | {label_name(each.field.attribute or "") for each in keep}
    for name, validated in entry.entry("labels").members.items():
        if name in reserved:
            problems.add(f"label {name!r} is reserved", validated.where, "use another name")
    return Schedule(
        every=every,
        grace=entry.get("grace", f"{min(max(seconds(every) / 10, shortest), longest) // 60:g}m"),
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
    shared = [use.field for use in span.start.metadata if use in span.exception.metadata]
    usable = {
        field.name: field
        for field in shared
        if field.type == "string" and not (field.sensitive or field.high_cardinality)
        if field.attribute and label_name(field.attribute) not in RESERVED_LABELS
    }
    for name, validated in sorted(keep.members.items()):
        if name in usable:
            check_field_value(usable[name], validated.value, validated.where, problems)
            yield Condition(usable[name], (validated.value,))
        else:
            hint = "use a public, low-cardinality string in the span's 'metadata'"
            fix = did_you_mean(name, usable, hint)
            problems.add(f"{name!r} can't name a job", validated.where, fix)


def derive_metrics(span: SpanSpec) -> tuple[MetricSpec, MetricSpec]:
    """Return the gauges for the times at which a scheduled span last started and ended."""
    keep = tuple(
        Condition(column[0].field, tuple(dict.fromkeys(each.values[0] for each in column)))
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
