# SPDX-License-Identifier: Apache-2.0
"""Metric data points, following OpenTelemetry's data model.

https://opentelemetry.io/docs/specs/otel/metrics/data-model/. Times are nanoseconds since the epoch;
values are in the metric's unit.
"""

from __future__ import annotations

import logging
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Literal

from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord, Record
from heliograph.catalog._standard_names import Instrument
from heliograph.metrics._definitions import Definition, Scope

type TagValue = str | int | float | bool
type Temporality = Literal["cumulative", "delta"]

WORKER: Final = "worker"
"""The attribute that holds the worker's slot number, for last values reported per worker."""
WORKER_SLOT: Final = "worker.slot"
"""Used instead of `WORKER` if the metric has a tag called `worker`."""
OVERFLOW: Final = "otel.metric.overflow"
"""The only attribute of the series that absorbs everything beyond the cardinality limit."""

TIMESTAMP_RESOLUTION_NS: Final = 1_000_000
"""Time series databases store milliseconds, and reject a second value for a timestamp."""

# An older start time must come from a clock that had not been set yet.
_MAX_PROCESS_AGE_NS: Final = 20 * 365 * 86400 * 10**9


def valid_start_time(start: int, time: int) -> int:
    """Return a start time that backends accept, which is `time` if the clock has jumped.

    Backends reject a point that starts after its timestamp. In OpenTelemetry's data model, a start
    time equal to the timestamp means that the start is unknown.
    """
    return start if time - _MAX_PROCESS_AGE_NS < start <= time else time


@contextmanager
def omit_on_error(metric_name: str) -> Generator[None]:
    """Suppress and log an error in collecting one metric, so that the others are still reported."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - values come from applications and older releases
        _warn_of_omitted_metric(metric_name, type(error).__name__)


@lru_cache(maxsize=1024)  # logs once instead of at every collection
def _warn_of_omitted_metric(metric_name: str, error_type: str) -> None:
    logging.getLogger("heliograph.metrics").warning(
        "The metric %s is omitted, because collecting it raised %s. Other metrics are unaffected.",
        metric_name,
        error_type,
        exc_info=True,  # noqa: LOG014 - called while the error is being handled
    )


# Points are not frozen, because a scrape creates thousands and frozen dataclasses are much slower.


@set_module("heliograph.metrics")
@dataclass(slots=True, repr=False, eq=False)
class Exemplar(Record):
    """A sample observation of a data point, with the span in which it was recorded."""

    value: int | float
    time: int
    trace_id: int
    span_id: int
    attributes: Mapping[str, TagValue]
    """The tags that the point itself lacks because its series overflowed."""


@set_module("heliograph.metrics")
@dataclass(slots=True, repr=False, eq=False)
class NumberPoint(Record):
    """A count, a sum or a last value."""

    attributes: Mapping[str, TagValue]
    start_time: int | None
    """None for a last value."""
    time: int
    value: int | float
    exemplars: tuple[Exemplar, ...] = ()


@set_module("heliograph.metrics")
@dataclass(slots=True, repr=False, eq=False)
class HistogramPoint(Record):
    """A distribution in buckets with explicit bounds."""

    attributes: Mapping[str, TagValue]
    start_time: int
    time: int
    count: int
    sum: int | float
    min: float
    max: float
    bounds: tuple[float, ...]
    """Inclusive upper bounds. The last bucket is unbounded."""
    counts: tuple[int, ...]
    """The bucket counts: one more than there are bounds."""
    exemplars: tuple[Exemplar, ...] = ()


@set_module("heliograph.metrics")
@dataclass(slots=True, repr=False, eq=False)
class ExponentialPoint(Record):
    """A distribution in base-2 exponential buckets.

    `counts[0]` belongs to bucket `offset`. Bucket `i` covers `(base ** i, base ** (i + 1)]`, where
    `base` is `2 ** (2 ** -scale)`.
    """

    attributes: Mapping[str, TagValue]
    start_time: int
    time: int
    count: int
    sum: int | float
    min: float
    max: float
    scale: int
    zero_count: int
    offset: int
    counts: tuple[int, ...]
    exemplars: tuple[Exemplar, ...] = ()


type Point = NumberPoint | HistogramPoint | ExponentialPoint


@set_module("heliograph.metrics")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class MetricPoints(FrozenRecord):
    """One metric with all its points at the time of a collection."""

    definition: Definition
    temporality: Temporality
    points: tuple[Point, ...]
    lasting: bool = False
    """Whether a later process, possibly running another version, continues these totals."""

    @property
    def name(self) -> str:
        """The metric's name."""
        return self.definition.name

    @property
    def unit(self) -> str:
        """UCUM code of the values."""
        return self.definition.unit

    @property
    def description(self) -> str:
        """A one-line description."""
        return self.definition.description

    @property
    def instrument(self) -> Instrument:
        """The kind of metric."""
        return self.definition.instrument

    @property
    def monotonic(self) -> bool:
        """Whether a counter or sum can only increase."""
        return self.definition.monotonic

    @property
    def scope(self) -> Scope:
        """The library that the metric belongs to."""
        return self.definition.scope


def is_total(metric: MetricPoints) -> bool:
    """Return whether a metric accumulates, unlike a gauge or an up-down counter."""
    return metric.instrument != "last_value" and (metric.instrument != "sum" or metric.monotonic)
