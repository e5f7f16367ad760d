# SPDX-License-Identifier: Apache-2.0
"""Constructors for the five kinds of metric, for definitions in code.

The kinds, names and options follow Erlang's `telemetry_metrics` 1.1
(beam-telemetry/telemetry_metrics). The units, limits and buckets follow OpenTelemetry.

There is one difference: a counter counts every event, and takes no measurement. In
`telemetry_metrics`, the last segment of its name must be a measurement of the event, or the counter
stays at 0.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Literal

from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._units import is_count
from heliograph.metrics._definition_checks import DefinitionBuilder, Events
from heliograph.metrics._definitions import Definition, EventFilter, Measure, Tagging


def counter(
    name: str,
    *,
    event: Events | None = None,
    measurement: None = None,
    unit: str = "{event}",
    tags: Iterable[str] | Mapping[str, str] | Tagging = (),
    tag_values: Tagging | None = None,
    keep: EventFilter | None = None,
    drop: EventFilter | None = None,
    cardinality_limit: int = CARDINALITY_LIMIT,
    description: str = "",
) -> Definition:
    """Define a counter: the number of events.

    Args:
        name: The metric's dotted name.
        event: One or more event names or handles. A span's handle stands for its `stop` and
            `exception` events. Defaults to the metric's name without its last segment.
        measurement: Not allowed. Use `sum` to add up a measurement, or `keep` to select events.
        unit: A UCUM annotation such as `{request}`, or `1`.
        tags: The metadata keys that split the metric into series, a mapping from those keys to
            exported attribute names, or a function that takes the metadata and returns the tags.
            `error.type` is derived from `Error(reason)` in `result`, or from the exception in
            `reason`. Values may be strings, numbers or booleans; None is omitted.
        tag_values: A function that transforms the metadata before the keys are looked up.
        keep: Selects the events to record. Either `{key: value or [values]}`, all of which must
            match the metadata, or a function of `(metadata)` or `(metadata, measurements)`. A
            second parameter keeps its default, unless that is None or a mapping.
        drop: Selects the events to ignore, in the same forms. Mutually exclusive with `keep`.
        cardinality_limit: Maximum number of series. Further ones are merged into one overflow
            series, whose only attribute is `otel.metric.overflow=true`.
        description: A one-line description.

    Raises:
        DefinitionError: An argument is invalid.
    """
    builder = DefinitionBuilder(name, "counter", event)
    if not is_count(builder.text(unit, "unit")):
        builder.fail(
            f"unit {unit!r} on a counter",
            'a counter counts events, so use 1 or an annotation such as "{request}"',
        )
    return builder.definition(
        measurement=builder.measurement(measurement),
        unit=unit,
        description=builder.text(description, "description"),
        cardinality_limit=builder.limit(cardinality_limit),
        **builder.tags(tags, tag_values),
        **builder.conditions(keep, drop),
    )


def sum(  # noqa: A001 - the established name; callers write metrics.sum
    name: str,
    *,
    event: Events | None = None,
    measurement: str | Measure | None = None,
    unit: str | None = None,
    measurement_unit: str | None = None,
    tags: Iterable[str] | Mapping[str, str] | Tagging = (),
    tag_values: Tagging | None = None,
    keep: EventFilter | None = None,
    drop: EventFilter | None = None,
    cardinality_limit: int = CARDINALITY_LIMIT,
    monotonic: bool = True,
    description: str = "",
) -> Definition:
    """Define the sum of a measurement.

    Args:
        name: The metric's dotted name.
        event: As for `counter`.
        measurement: The measurement's key, or a function of `(measurements)` or
            `(measurements, metadata)`. Defaults to the last segment of the metric's name.
        unit: UCUM code of the exported values. Defaults to `measurement_unit`.
        measurement_unit: UCUM code of the measurement, which is converted to `unit`. Defaults to
            `unit`, or to `1` if both are None. If `event` is a span's handle and `unit` is a unit
            of time, the default for `duration` is `ns`.
        tags: As for `counter`.
        tag_values: As for `counter`.
        keep: As for `counter`.
        drop: As for `counter`.
        cardinality_limit: As for `counter`.
        monotonic: Whether the sum can only increase. Negative measurements are then skipped.
        description: A one-line description.

    Raises:
        DefinitionError: An argument is invalid.
    """
    builder = DefinitionBuilder(name, "sum", event)
    return builder.definition(
        measurement=builder.measurement(measurement),
        monotonic=builder.flag(monotonic, "monotonic"),
        description=builder.text(description, "description"),
        cardinality_limit=builder.limit(cardinality_limit),
        **builder.units(unit, measurement_unit, measurement),
        **builder.tags(tags, tag_values),
        **builder.conditions(keep, drop),
    )


def gauge(
    name: str,
    *,
    event: Events | None = None,
    measurement: str | Measure | None = None,
    unit: str | None = None,
    measurement_unit: str | None = None,
    tags: Iterable[str] | Mapping[str, str] | Tagging = (),
    tag_values: Tagging | None = None,
    keep: EventFilter | None = None,
    drop: EventFilter | None = None,
    cardinality_limit: int = CARDINALITY_LIMIT,
    ended_by: Events | None = None,
    readings: bool = False,
    description: str = "",
) -> Definition:
    """Define a gauge that reports the latest value of a measurement.

    It takes the arguments of `sum`, except `monotonic`, and two more. It has no unit by default.

    `ended_by` names events that remove series, so that a stale value is not reported forever. Such
    an event removes the series whose tags match its metadata. An event that carries none of the
    tags removes nothing. The next value recreates a removed series.

    With `readings`, `otel.configure` exports every value as a data point. Its timestamp is the
    event's `system_time` measurement if there is one, or else the time of the event. Your own
    `MeterProvider` still exports only the latest value.

    Raises:
        DefinitionError: An argument is invalid.
    """
    definition = last_value(
        name,
        event=event,
        measurement=measurement,
        unit=unit,
        measurement_unit=measurement_unit,
        tags=tags,
        tag_values=tag_values,
        keep=keep,
        drop=drop,
        cardinality_limit=cardinality_limit,
        ended_by=ended_by,
        readings=readings,
        description=description,
    )
    return definition if unit or measurement_unit else replace(definition, unit="")


def last_value(
    name: str,
    *,
    event: Events | None = None,
    measurement: str | Measure | None = None,
    unit: str | None = None,
    measurement_unit: str | None = None,
    tags: Iterable[str] | Mapping[str, str] | Tagging = (),
    tag_values: Tagging | None = None,
    keep: EventFilter | None = None,
    drop: EventFilter | None = None,
    cardinality_limit: int = CARDINALITY_LIMIT,
    ended_by: Events | None = None,
    readings: bool = False,
    description: str = "",
) -> Definition:
    """Define a `gauge` whose default unit is `1`, so that its Prometheus name ends in `_ratio`."""
    builder = DefinitionBuilder(name, "last_value", event)
    return builder.definition(
        ended_by=builder.ended_by(ended_by, tags, tag_values),
        readings=builder.flag(readings, "readings"),
        measurement=builder.measurement(measurement),
        description=builder.text(description, "description"),
        monotonic=False,
        cardinality_limit=builder.limit(cardinality_limit),
        **builder.units(unit, measurement_unit, measurement),
        **builder.tags(tags, tag_values),
        **builder.conditions(keep, drop),
    )


def histogram(
    name: str,
    *,
    event: Events | None = None,
    measurement: str | Measure | None = None,
    unit: str | None = None,
    measurement_unit: str | None = None,
    buckets: Sequence[float] | Literal["exponential"] | None = None,
    tags: Iterable[str] | Mapping[str, str] | Tagging = (),
    tag_values: Tagging | None = None,
    keep: EventFilter | None = None,
    drop: EventFilter | None = None,
    cardinality_limit: int = CARDINALITY_LIMIT,
    description: str = "",
) -> Definition:
    """Define a histogram: the count, sum, minimum, maximum and buckets of a measurement.

    `buckets` lists inclusive upper bounds in `unit`, in increasing order. `"exponential"` selects
    base-2 exponential buckets, which adapt to the data. The default depends on the unit: 5 ms to
    10 s for durations, and 64 B to 64 MiB for sizes in bytes. Without a unit, a span's duration
    and its buckets are in nanoseconds.

    The other arguments are those of `sum`. Negative measurements are skipped, unless a bound is
    negative.

    Raises:
        DefinitionError: An argument is invalid.
    """
    builder = DefinitionBuilder(name, "histogram", event)
    return builder.definition(
        measurement=builder.measurement(measurement),
        description=builder.text(description, "description"),
        cardinality_limit=builder.limit(cardinality_limit),
        **builder.buckets(buckets, measurement_unit if unit is None else unit, measurement),
        **builder.units(unit, measurement_unit, measurement),
        **builder.tags(tags, tag_values),
        **builder.conditions(keep, drop),
    )


def summary(
    name: str,
    *,
    event: Events | None = None,
    measurement: str | Measure | None = None,
    unit: str | None = None,
    measurement_unit: str | None = None,
    tags: Iterable[str] | Mapping[str, str] | Tagging = (),
    tag_values: Tagging | None = None,
    keep: EventFilter | None = None,
    drop: EventFilter | None = None,
    cardinality_limit: int = CARDINALITY_LIMIT,
    description: str = "",
) -> Definition:
    """Define a summary: the count, sum, minimum and maximum of a measurement.

    It is exported as a histogram without bounds. The arguments are those of `sum`. Negative
    measurements are skipped.

    Raises:
        DefinitionError: An argument is invalid.
    """
    builder = DefinitionBuilder(name, "summary", event)
    return builder.definition(
        measurement=builder.measurement(measurement),
        description=builder.text(description, "description"),
        cardinality_limit=builder.limit(cardinality_limit),
        buckets=(),
        **builder.units(unit, measurement_unit, measurement),
        **builder.tags(tags, tag_values),
        **builder.conditions(keep, drop),
    )
