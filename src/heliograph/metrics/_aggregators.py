# SPDX-License-Identifier: Apache-2.0
"""Aggregators for counters, sums, last values and histograms.

A row stores one series as a list of numbers, in which each metric of the table owns a slice. With
multiprocess metrics, the row is also mirrored to cells in shared memory. Cells are 64-bit floats,
which represent integers exactly up to 2 ** 53.

Each aggregator defines its update logic once, as the source code that `statements` returns.
`event_functions` inlines them into the functions that it generates for an event, and
`update_statements` compiles them into a separate function for the slow path. The statements also
update the cells, if there are any.

Values are stored in the measurement's unit, usually as integers, and converted to the metric's unit
when they are collected. This is both faster and exact.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from fractions import Fraction
from functools import cached_property
from math import inf, isfinite, nan
from operator import itemgetter
from sys import float_info
from typing import Any, Final

from heliograph._core import spans
from heliograph._util.randomness import rng
from heliograph._util.scalars import number_of, unwrapped
from heliograph.metrics._definitions import Definition, Measure
from heliograph.metrics._exponential_buckets import (
    BLANK_CELLS,
    CELL_COUNT,
    ExponentialBuckets,
    count_value,
    read_cells,
)
from heliograph.metrics._points import (
    Exemplar,
    ExponentialPoint,
    HistogramPoint,
    NumberPoint,
    Point,
    TagValue,
)

type Number = int | float

type Observation = tuple[Number, int, tuple[int, int], Any]
"""A value, its timestamp, the trace and span IDs, and the key of its series."""
type Name = Callable[[str, object], str]
"""Registers an object for generated code, and returns a variable name with the given prefix."""
type Hoist = Callable[[str], str]
"""Returns an equivalent expression, which may have been evaluated before the row's lookup."""
type Cells = memoryview[float]

# Reasons for skipping an observation.
MISSING: Final = "missing"
NOT_A_NUMBER: Final = "not_a_number"
NOT_FINITE: Final = "not_finite"
NEGATIVE: Final = "negative"
FAILED: Final = "failed"
"""A function in the definition raised an exception."""
INVALID_TAG: Final = "unfit_tag"
"""The observation was recorded, but without a tag whose value was invalid."""

MAX_OTLP_INT: Final = 2**63 - 1
"""The largest integer in OTLP. Larger values are exported as floats."""
_MAX_FLOAT_MAGNITUDE: Final = 2**1023
_MAX_SINGLE_DIGIT_INT: Final = 2**30 - 1
"""The largest integer that CPython stores in a single digit."""
NO_VALUE: Final = False
"""The initial state of a sum or last value. It acts as 0, but is distinguishable by identity."""
_RESERVOIR_SIZE: Final = 20  # the specification's maximum for exponential histograms


class SkipObservation(Exception):
    """A measurement is invalid. The exception's argument is the reason."""


class Row:
    """One series of all the metrics in a table.

    The row's counters, sums and last values share one exemplar. Every observation is equally likely
    to be chosen, which is all that the specification's simple reservoir requires.
    """

    __slots__ = (
        "cells",
        "exemplars",
        "late_starts",
        "next_exemplar_time",
        "numbers",
        "observed",
        "offered",
        "start",
        "tags",
    )  # fmt: skip

    def __init__(self, tags: Mapping[str, TagValue], start: int, numbers: list[Any]) -> None:
        self.tags: Mapping[str, TagValue] = tags
        self.start: int = start
        self.late_starts: Mapping[int, int] | None = None
        """By metric index, the start of totals that a collection found empty. Copies share it."""
        self.numbers: list[Any] = numbers
        self.observed: tuple[Sequence[Number | None], int, tuple[int, int], Any] | None = None
        self.exemplars: dict[tuple[int, int], Observation] | None = None
        """Histogram exemplars, keyed by the metric's index and the reservoir slot."""
        self.offered: int = 0  # observations offered as exemplars
        self.cells: Any = None  # the shared memory that other processes read, if any
        self.next_exemplar_time: int = 0
        """The earliest time at which to publish another exemplar to the cells."""

    def copy(self) -> Row:
        """Return a snapshot of the row."""
        # The slice reads all numbers at once. The buckets of an exponential histogram are mutable.
        numbers = [n.copy() if n.__class__ is ExponentialBuckets else n for n in self.numbers[:]]
        copied = Row(self.tags, self.start, numbers)
        copied.late_starts = self.late_starts
        copied.observed = self.observed
        copied.exemplars = exemplars.copy() if (exemplars := self.exemplars) else None
        return copied

    def mark_reported(self, position: int) -> None:
        """Mark one metric's exemplar as reported, keeping those of the row's other metrics."""
        assert self.observed is not None, "the caller has just read the exemplar"
        values = self.observed[0]
        remaining = [None if n == position else value for n, value in enumerate(values)]
        self.observed = (remaining, *self.observed[1:])
        self.offered = 0  # the next observation replaces it

    def reset_exemplars(self) -> None:
        """Reset the exemplars for the next collection interval."""
        self.observed = None
        self.exemplars = None
        self.offered = 0


class NumberAccessors:
    """Generates the expressions that access one metric's numbers and their shared cells."""

    def __init__(self, aggregator: Aggregator, hoist: Hoist, *, shared: bool) -> None:
        self.hoist: Hoist = hoist
        self._aggregator = aggregator
        self._shared = shared

    def __getitem__(self, index: int | str) -> str:
        return f"numbers[{_offset_index(self._aggregator.at, index)}]"

    def set(self, index: int | str, value: str) -> str:
        """Return a statement that assigns `value` to a number, and to its cell if shared."""
        cell = f"cells[{_offset_index(self._aggregator.cell, index)}] = " if self._shared else ""
        return f"{cell}{self[index]} = {value}"

    def add(self, index: int | str, value: str) -> str:
        return self.set(index, f"{self[index]} + {value}")


def _offset_index(offset: int, index: int | str) -> int | str:
    if isinstance(index, int):
        return offset + index
    return f"{offset} + {index}" if offset else index


def restore_integers(values: Iterable[Any]) -> list[Any]:
    """Convert floats that have no fractional part to integers."""
    return [
        int(value) if value.__class__ is float and value.is_integer() else value for value in values
    ]


class Aggregator:
    """The aggregator of one definition. This base class implements a counter.

    `place` is the metric's index in its table. `at` is the offset of its first number in a row, and
    `cell` that of its first cell; `assign_offsets` assigns both.
    """

    at: int = 0
    cell: int = 0
    own: slice = slice(0)
    """The slice of a row's numbers that this metric owns."""
    lasting: bool = True
    """Whether a worker's values still count after it has exited."""
    forwards_values: bool = False
    """Whether each value is forwarded individually, and exported by the recipient."""
    external: bool = False
    """Whether another library aggregates the values and the exemplars."""
    needs_lock: bool = False
    """Whether `statements` contain a call, at which CPython may switch threads."""

    def __init__(self, definition: Definition, place: int = 0) -> None:
        self.definition: Definition = definition
        self.place: int = place
        self.measurement: str | Measure | None = definition.measurement
        factor = definition.factor
        self.times: int = factor.numerator
        self.by: int = factor.denominator
        self.nonnegative: bool = definition.instrument == "sum" and definition.monotonic
        # A float below this limit stays finite after conversion to the metric's unit.
        self.limit: float = inf if factor <= 1 else float_info.max / float(factor)

    def redefine(self, definition: Definition) -> Aggregator:
        """Return a copy with the same offsets, for a definition that has the same numbers."""
        aggregator = copy(self)
        aggregator.definition = definition
        aggregator.measurement = definition.measurement
        return aggregator

    # -- Measurements -----------------------------------------------------------------------------

    def read(self, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> Number:
        """Return an event's measurement, or raise `SkipObservation` if it is missing or invalid."""
        measurement = self.measurement
        if measurement is None:
            return 1
        if callable(measurement):
            try:
                value = measurement(measurements, metadata)
            except Exception as failure:  # a user's function may raise anything
                raise SkipObservation(FAILED) from failure
        else:
            try:
                value = measurements[measurement]
            except KeyError as failure:
                raise SkipObservation(MISSING) from failure
        return self.checked(value)

    def checked(self, value: Any) -> Number:
        """Validate a value and return it as a plain int or float, or raise `SkipObservation`."""
        if value is None:
            raise SkipObservation(MISSING)
        kind = value.__class__
        number = value if kind is int or kind is float else number_of(unwrapped(value))
        if number is None:
            raise SkipObservation(NOT_A_NUMBER)
        if isinstance(number, int) and abs(number) > MAX_OTLP_INT:
            number = float(number) if abs(number) < _MAX_FLOAT_MAGNITUDE else inf
        if isinstance(number, float) and (not isfinite(number) or abs(number) >= self.limit):
            raise SkipObservation(NOT_FINITE)
        if self.nonnegative and number < 0:
            raise SkipObservation(NEGATIVE)
        return 1 if self.definition.instrument == "counter" else number

    def generate_validity_check(self, value: str) -> str:
        """Return an expression that is true if `checked` would return the value unchanged."""
        minimum = 0 if self.nonnegative else -MAX_OTLP_INT
        # CPython compares single-digit integers much faster than larger ones.
        within = (
            f"(0 <= {value} <= {_MAX_SINGLE_DIGIT_INT} or {minimum} <= {value} <= {MAX_OTLP_INT})"
        )
        int_check = f"{value}.__class__ is int and {within}"
        if self.definition.whole:
            return int_check
        limit = repr(self.limit).replace("inf", "1e999")  # a literal is faster than a name
        low = f"{value} >= 0.0" if self.nonnegative else f"{value} > -{limit}"
        return f"{value}.__class__ is float and {low} and {value} < {limit} or {int_check}"

    def export(self, value: Number) -> Number:
        """Convert a stored value to the metric's unit."""
        if self.by != 1:
            return value * self.times / self.by
        value *= self.times
        if self.definition.double or abs(value) > MAX_OTLP_INT:
            return float(value)
        return value

    # -- Aggregation ------------------------------------------------------------------------------

    def blank(self) -> list[Any]:
        """Return the initial numbers of a series."""
        return [0]

    def blank_cells(self) -> Sequence[float]:
        """Return the initial cell contents of a series."""
        return self.blank()

    def clear(self, cells: Cells) -> None:
        """Reset this metric's cells."""
        self.write(cells, self.blank_cells())

    def write(self, cells: Cells, numbers: Sequence[float]) -> None:
        """Overwrite this metric's cells."""
        cells[self.cell : self.cell + len(numbers)] = memoryview(array("d", numbers))

    def read_numbers(self, cells: Sequence[float]) -> list[Any]:
        """Read this metric's numbers from a row's cells."""
        return list(cells[self.cell : self.cell + self.own.stop - self.own.start])

    def statements(self, accessors: NumberAccessors, value: str, name: Name) -> list[str]:  # noqa: ARG002 - below
        """Return the simple statements that record an observation in a row.

        They are joined into one line, which must not contain a call unless `needs_lock` is set; see
        `known_rows`. `value` is the expression for the observed value, and `name` registers other
        objects that the statements use.
        """
        return [accessors.add(0, "1")]

    def cell_statements(self, hoist: Hoist, value: str, name: Name) -> list[str]:  # noqa: ARG002 - below
        """Return additional statements that only update the shared cells."""
        return []

    def has_observations(self, numbers: Sequence[Any]) -> bool:
        """Return whether there was any observation."""
        return any(numbers)

    def added(self, columns: Iterable[Iterable[Any]]) -> list[Any]:
        """Merge several series. Each column holds one of the numbers across all the series."""
        return [sum(column) for column in columns]

    def whole(self, numbers: Sequence[Any]) -> list[Any]:
        """Restore integers in numbers that were stored as floats."""
        return restore_integers(numbers)

    def forward(self, row: Row, value: Number, measurements: Mapping[str, Any]) -> None:
        """Forward an observation to its recipient. The lock is not held."""

    def prepare_end(self, rows: Iterable[Row]) -> Callable[[], object] | None:  # noqa: ARG002
        """Return a function that forwards the end of these series, if a recipient needs that.

        The function may block, so it must be called after the lock is released.
        """
        return None

    def forward_many(self, observations: Sequence[tuple[Row, Number, Mapping[str, Any]]]) -> int:
        """Call `forward` for each observation, and return how many could not be forwarded."""
        failures = 0
        for observation in observations:
            try:
                self.forward(*observation)
            except Exception:  # noqa: BLE001 - counted as skipped by the caller
                failures += 1
        return failures

    def point(self, tags: Mapping[str, TagValue], start: int, time: int, numbers: Any) -> Point:
        """Build a data point, without exemplars."""
        return NumberPoint(tags, start, time, self.number(numbers))

    def number(self, numbers: Sequence[Any]) -> Number:
        """Return the value of a counter, a sum or a last value."""
        count: int = numbers[0]
        return count

    # -- Exemplars --------------------------------------------------------------------------------

    def observed(self, row: Row) -> Iterable[Observation]:
        observed = row.observed
        if observed is None or self.place >= len(observed[0]):  # a continuation has dropped it
            return ()
        value = observed[0][self.place]
        return () if value is None else [(value, *observed[1:])]

    def exemplars(
        self, row: Row, remaining: Callable[[Any], Mapping[str, TagValue]]
    ) -> tuple[Exemplar, ...]:
        """Return a series' exemplars. `remaining` maps a key to the attributes the row lacks."""
        return tuple(
            Exemplar(self.export(value), time, *span, remaining(key))
            for value, time, span, key in self.observed(row)
        )


class _Sum(Aggregator):
    def __init__(self, definition: Definition, place: int = 0) -> None:
        super().__init__(definition, place)
        # A non-monotonic sum describes current state, which ends with the worker.
        self.lasting: bool = definition.monotonic

    def blank(self) -> list[Any]:
        return [NO_VALUE]

    def blank_cells(self) -> Sequence[float]:
        return [0.0 if self.lasting else nan]

    def statements(self, accessors: NumberAccessors, value: str, name: Name) -> list[str]:  # noqa: ARG002 - below
        return [accessors.add(0, value)]

    def has_observations(self, numbers: Sequence[Any]) -> bool:
        return numbers[0] is not NO_VALUE

    def number(self, numbers: Sequence[Any]) -> Number:
        return self.export(numbers[0])


class LastValue(_Sum):
    """Stores the last value of each series. The shared cells also hold its timestamp."""

    def __init__(self, definition: Definition, place: int = 0) -> None:
        super().__init__(definition, place)
        self.lasting: bool = definition.workers == "last"

    def blank_cells(self) -> Sequence[float]:
        return [nan, 0.0]

    def read_numbers(self, cells: Sequence[float]) -> list[Any]:  # noqa: ARG002
        return self.blank()  # the next event supplies a new value

    def statements(self, accessors: NumberAccessors, value: str, name: Name) -> list[str]:  # noqa: ARG002
        return [accessors.set(0, value)]

    def cell_statements(self, hoist: Hoist, value: str, name: Name) -> list[str]:  # noqa: ARG002
        return [f"cells[{self.cell + 1}] = " + hoist(f"{name('clock', spans.wall_clock)}()")]

    def added(self, columns: Iterable[Iterable[Any]]) -> list[Any]:
        return [latest for *_, latest in columns]

    def point(self, tags: Mapping[str, TagValue], _start: int, time: int, numbers: Any) -> Point:
        return NumberPoint(tags, None, time, self.number(numbers))


class Distribution(Aggregator):
    """Base class of histograms: the sum, the minimum, the maximum and an exemplar reservoir."""

    total: int = 0
    """The index of the sum. The minimum and the maximum follow it."""

    def __init__(self, definition: Definition, place: int = 0) -> None:
        super().__init__(definition, place)
        self.nonnegative = True

    def statements(self, accessors: NumberAccessors, value: str, name: Name) -> list[str]:  # noqa: ARG002 - below
        minimum = accessors[self.total + 1]
        maximum = accessors[self.total + 2]
        return [
            accessors.add(self.total, value),
            accessors.set(self.total + 1, f"{value} if {value} < (low := {minimum}) else low"),
            accessors.set(self.total + 2, f"{value} if {value} > (high := {maximum}) else high"),
        ]

    def _summarize_numbers(self, numbers: Sequence[Any]) -> tuple[Number, Number, Number]:
        """Return the sum, minimum and maximum in the metric's unit."""
        total, minimum, maximum = numbers[self.total : self.total + 3]
        return self.export(total), self.export(minimum), self.export(maximum)

    def observed(self, row: Row) -> Iterable[Observation]:
        reservoir = sorted((row.exemplars or {}).copy().items(), key=itemgetter(0))
        return [observation for (place, _), observation in reservoir if place == self.place]

    def exemplar_slot(self, value: str, name: Name, hoist: Hoist) -> str:  # noqa: ARG002 - below
        """Return the expression for the reservoir slot that an observation replaces, or None."""
        return f"{name('choose', _choose_uniformly)}(row.offered)"


def _choose_uniformly(offered: int) -> int | None:
    """Choose a slot in the specification's simple fixed-size reservoir."""
    slot = offered - 1 if offered <= _RESERVOIR_SIZE else int(rng.random() * offered)
    return slot if slot < _RESERVOIR_SIZE else None


class _Histogram(Distribution):
    """A histogram with explicit bounds. A summary is the special case with a single bucket.

    The bucket counts come first. The total count is derived from them, so that the two are
    consistent even if a worker is killed during an update.
    """

    def __init__(self, definition: Definition, place: int = 0) -> None:
        super().__init__(definition, place)
        self.bounds = definition.buckets
        self.total = len(self.bounds) + 1
        self.nonnegative = definition.monotonic and (not self.bounds or self.bounds[0] >= 0)

    @cached_property
    def integer_bounds(self) -> list[Number]:
        """For each bound, the largest integer measurement that converts to a value within it.

        Integers can then be bucketed without converting them.
        """
        return [self._integer_bound(bound) for bound in self.bounds]

    def _integer_bound(self, bound: float) -> Number:
        if self.definition.factor == 1:
            return bound
        int_bound = Fraction(bound) // self.definition.factor
        if abs(int_bound) > MAX_OTLP_INT:
            return int_bound
        # Because conversion rounds, slightly larger integers may still map to the bound.
        while self.export(int_bound + 1) <= bound:
            int_bound += 1
        return int_bound

    def _find_float_bucket(self, value: float) -> int:
        return bisect_left(self.bounds, self.export(value))

    def blank(self) -> list[Any]:
        return [*[0] * self.total, 0, inf, -inf]

    def _bucket_expression(self, value: str, name: Name) -> str:
        # Only floats have to be converted to the metric's unit.
        index = f"{name('bisect', bisect_left)}({name('bounds', self.integer_bounds)}, {value})"
        if self.times != self.by:
            find_bucket = name("bucket", self._find_float_bucket)
            index += f" if {value}.__class__ is int else {find_bucket}({value})"
        return index

    def statements(self, accessors: NumberAccessors, value: str, name: Name) -> list[str]:
        return [
            "bucket = " + accessors.hoist(self._bucket_expression(value, name)),
            accessors.add("bucket", "1"),
            *super().statements(accessors, value, name),
        ]

    def has_observations(self, numbers: Sequence[Any]) -> bool:
        # prometheus_client's histograms are reported even before their first observation.
        return not self.definition.monotonic or any(numbers[: self.total])

    def whole(self, numbers: Sequence[Any]) -> list[Any]:
        return [*map(int, numbers[: self.total]), *restore_integers(numbers[self.total :])]

    def added(self, columns: Iterable[Iterable[Any]]) -> list[Any]:
        *sums, minimum, maximum = columns
        return [*map(sum, sums), min(minimum), max(maximum)]

    def point(self, tags: Mapping[str, TagValue], start: int, time: int, numbers: Any) -> Point:
        counts = tuple(numbers[: self.total])
        summary = self._summarize_numbers(numbers)
        return HistogramPoint(tags, start, time, sum(counts), *summary, self.bounds, counts)

    def exemplar_slot(self, value: str, name: Name, hoist: Hoist) -> str:
        # The specification's aligned reservoir keeps the latest observation of each bucket.
        return hoist(self._bucket_expression(value, name))


class _Exponential(Distribution):
    """An exponential histogram. The last item of its numbers is an `ExponentialBuckets` object."""

    needs_lock = True

    def blank(self) -> list[Any]:
        return [0, inf, -inf, ExponentialBuckets()]

    def blank_cells(self) -> Sequence[float]:
        return [0.0, inf, -inf, *BLANK_CELLS]

    def read_numbers(self, cells: Sequence[float]) -> list[Any]:
        buckets = read_cells(cells[self.cell + 3 :])
        # `buckets` is None only after a torn read, which can't happen in the cells' own worker.
        return [*cells[self.cell : self.cell + 3], buckets or ExponentialBuckets()]

    def statements(self, accessors: NumberAccessors, value: str, name: Name) -> list[str]:
        added = f"{accessors[3]}.add({name('export', self.export)}({value}))"
        return [*super().statements(accessors, value, name), added]

    def cell_statements(self, hoist: Hoist, value: str, name: Name) -> list[str]:  # noqa: ARG002
        return [f"{name('store', self._store)}(numbers, {value}, cells)"]

    def _store(self, numbers: Sequence[Any], value: Number, cells: Cells) -> None:
        banks = cells[self.cell + 3 : self.cell + 3 + CELL_COUNT]
        count_value(banks, numbers[self.at + 3], self.export(value))

    def has_observations(self, numbers: Sequence[Any]) -> bool:
        return bool(numbers[3].zeros or numbers[3].counts)

    def added(self, columns: Iterable[Iterable[Any]]) -> list[Any]:
        totals, minimum, maximum, buckets = columns
        merged = ExponentialBuckets()
        for series_buckets in buckets:
            merged.merge(series_buckets)
        return [sum(totals), min(minimum), max(maximum), merged]

    def point(self, tags: Mapping[str, TagValue], start: int, time: int, numbers: Any) -> Point:
        buckets: ExponentialBuckets = numbers[3]
        offset, counts = buckets.dense()
        zeros = buckets.zeros
        summary = zeros + sum(counts), *self._summarize_numbers(numbers)
        return ExponentialPoint(tags, start, time, *summary, buckets.scale, zeros, offset, counts)


def create_aggregator(definition: Definition, place: int = 0) -> Aggregator:
    """Create the aggregator for a definition."""
    kinds = {"counter": Aggregator, "sum": _Sum, "last_value": LastValue}
    kind = _Exponential if definition.exponential else _Histogram
    return kinds.get(definition.instrument, kind)(definition, place)


def assign_offsets(aggregators: Sequence[Aggregator]) -> list[Aggregator]:
    """Assign row and cell offsets to a table's aggregators, and return them in that order.

    Histograms come first, because indexing a bucket is faster without an offset.
    """
    at = cell = 0
    ordered = sorted(aggregators, key=lambda aggregator: not isinstance(aggregator, Distribution))
    for aggregator in ordered:
        aggregator.at = at
        aggregator.cell = cell
        at += len(aggregator.blank())
        aggregator.own = slice(aggregator.at, at)
        cell += len(aggregator.blank_cells())
    return ordered
