# SPDX-License-Identifier: Apache-2.0
"""The data model of received spans, metrics and log records.

Names follow OTLP. IDs are lowercase hexadecimal strings, and timestamps are nanoseconds since the
Unix epoch. An absent field is None wherever that differs from an empty value.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, TypeAlias

from heliograph._util.public_classes import set_module

type Signal = Literal["traces", "metrics", "logs"]
Value: TypeAlias = "str | bool | int | float | bytes | list[Value] | dict[str, Value] | None"
"""The value of an attribute or the body of a log record."""
type MetricKind = Literal["gauge", "sum", "histogram", "exponential_histogram", "summary"]
type Temporality = Literal["unspecified", "delta", "cumulative"]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Scope:
    """The instrumentation scope: the library that produced a span, metric or log record.

    Attributes:
        name: The name of the library or catalog, or empty if unknown.
        version: The version of the library or catalog.
        schema_url: The schema URL of the scope's telemetry.
        attributes: The scope's attributes.
    """

    name: str
    version: str
    schema_url: str
    attributes: Mapping[str, Value]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Source:
    """The resource and instrumentation scope that produced an item.

    Attributes:
        resource: The resource attributes, which describe the process.
        resource_schema_url: The schema URL of the resource attributes.
        scope: The instrumentation scope.
    """

    resource: Mapping[str, Value]
    resource_schema_url: str
    scope: Scope

    @property
    def service(self) -> str:
        """The `service.name` resource attribute, or an empty string."""
        name = self.resource.get("service.name", "")
        return name if isinstance(name, str) else str(name)


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class SpanEvent:
    """A timestamped event within a span."""

    time: int
    name: str
    attributes: Mapping[str, Value]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class SpanLink:
    """A link to a related span."""

    trace_id: str
    span_id: str
    attributes: Mapping[str, Value]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Span:
    """A received span.

    Attributes:
        source: The resource and scope.
        trace_id: The trace ID.
        span_id: The span ID.
        parent_id: The parent's span ID, or None for a root span.
        name: The name of the operation.
        kind: `unspecified`, `internal`, `server`, `client`, `producer` or `consumer`.
        start: The start timestamp.
        end: The end timestamp.
        status: `unset`, `ok` or `error`.
        status_message: The description of an error status.
        attributes: The span's attributes.
        events: The span's events.
        links: Links to related spans.
        trace_state: The W3C `tracestate` value.
        flags: The span flags, of which bit 0 means sampled.
        dropped_attributes: The number of attributes that the sender's span limits dropped.
        dropped_events: The number of events that they dropped.
    """

    source: Source
    trace_id: str
    span_id: str
    parent_id: str | None
    name: str
    kind: str
    start: int
    end: int
    status: str
    status_message: str
    attributes: Mapping[str, Value]
    events: tuple[SpanEvent, ...]
    links: tuple[SpanLink, ...]
    trace_state: str
    flags: int
    dropped_attributes: int = 0
    dropped_events: int = 0

    @property
    def duration(self) -> int:
        """The duration in nanoseconds, which is negative if the clock went backward."""
        return self.end - self.start


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class NumberPoint:
    """A data point of a gauge or a sum. The `value` of a staleness marker is None."""

    attributes: Mapping[str, Value]
    start: int
    time: int
    value: int | float | None


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class HistogramPoint:
    """A data point of a histogram with explicit buckets.

    Attributes:
        attributes: The attributes that identify the series.
        start: The start of the aggregation interval, or 0 if unknown.
        time: The end of the aggregation interval.
        count: The number of observations.
        sum: The sum of the observations.
        min: The smallest observation.
        max: The largest observation.
        bounds: The inclusive upper bounds of the buckets. The last bucket is unbounded.
        bucket_counts: The count per bucket. It is either empty or one longer than `bounds`.
    """

    attributes: Mapping[str, Value]
    start: int
    time: int
    count: int
    sum: float | None
    min: float | None
    max: float | None
    bounds: tuple[float, ...]
    bucket_counts: tuple[int, ...]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class ExponentialPoint:
    """A data point of an exponential histogram, whose base is `2 ** 2 ** -scale`.

    Attributes:
        attributes: The attributes that identify the series.
        start: The start of the aggregation interval, or 0 if unknown.
        time: The end of the aggregation interval.
        count: The number of observations.
        sum: The sum of the observations.
        min: The smallest observation.
        max: The largest observation.
        scale: The resolution of the buckets.
        zero_count: The number of observations in the zero bucket.
        positive_offset: The index of the first positive bucket.
        positive: The counts of the positive buckets.
        negative_offset: The index of the first negative bucket.
        negative: The counts of the negative buckets.
    """

    attributes: Mapping[str, Value]
    start: int
    time: int
    count: int
    sum: float | None
    min: float | None
    max: float | None
    scale: int
    zero_count: int
    positive_offset: int
    positive: tuple[int, ...]
    negative_offset: int
    negative: tuple[int, ...]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class SummaryPoint:
    """A data point of a summary, with quantiles calculated by the sender."""

    attributes: Mapping[str, Value]
    start: int
    time: int
    count: int
    sum: float
    quantiles: tuple[tuple[float, float], ...]


type Point = NumberPoint | HistogramPoint | ExponentialPoint | SummaryPoint


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Metric:
    """The data points of one instrument.

    Attributes:
        source: The resource and scope.
        name: The instrument's name.
        unit: The UCUM unit, or an empty string.
        description: The instrument's description.
        kind: The type of the data points.
        temporality: Whether points cover the time since the previous export (`delta`) or since the
            start (`cumulative`). None for gauges and summaries.
        monotonic: Whether a sum only increases. None for other kinds.
        points: One data point per series.
    """

    source: Source
    name: str
    unit: str
    description: str
    kind: MetricKind
    temporality: Temporality | None
    monotonic: bool | None
    points: tuple[Point, ...]


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Log:
    """A log record, which is a log event if it has an event name.

    Attributes:
        source: The resource and scope.
        event_name: The event name, or empty for an ordinary record.
        time: The timestamp, or 0 if unknown.
        observed: The time at which the record was collected.
        severity: The severity number from 1 (trace) to 24 (fatal), or 0 if unknown.
        severity_text: The sender's name for the severity.
        body: The message.
        attributes: The record's attributes.
        trace_id: The ID of the enclosing trace, or None.
        span_id: The ID of the enclosing span, or None.
    """

    source: Source
    event_name: str
    time: int
    observed: int
    severity: int
    severity_text: str
    body: Value
    attributes: Mapping[str, Value]
    trace_id: str | None
    span_id: str | None


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Batch:
    """The data of one export request, which carries a single signal."""

    spans: tuple[Span, ...] = ()
    metrics: tuple[Metric, ...] = ()
    logs: tuple[Log, ...] = ()
