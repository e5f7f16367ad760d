# SPDX-License-Identifier: Apache-2.0
"""Aggregators that forward each value to another exporter."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from heliograph._core import spans
from heliograph.metrics._aggregators import MAX_OTLP_INT, Aggregator, LastValue, Number
from heliograph.metrics._definitions import Definition
from heliograph.metrics._points import OVERFLOW, TagValue
lazy from heliograph.metrics._aggregators import Name, NumberAccessors, Row

type Record = Callable[[float, Mapping[str, TagValue]], object]
"""Records a histogram value with the attributes of its series."""
type Sink = Callable[[int, Number], object]
"""The sink of one series. Takes a timestamp in nanoseconds since the epoch, and a value."""
type SinkFactory = Callable[[Definition, Mapping[str, TagValue]], Sink]
"""Creates the sink for a new series."""
type BatchSink = Callable[[Sequence[tuple[Any, int, Number]]], object]
"""Takes a batch of `(sink, timestamp, value)` tuples, all or nothing. A sink factory may offer
it as its attribute `together`."""
type EndSinks = Callable[[Sequence[Any]], object]
"""Takes the sinks of removed series. A sink factory may offer it as its attribute `end`."""


class ExternalHistogram(Aggregator):
    """A histogram that another library aggregates. It receives each value with its attributes."""

    external = forwards_values = True

    def __init__(
        self, definition: Definition, place: int, record: Record, on_overflow: Callable[[], None]
    ) -> None:
        super().__init__(definition, place)
        self._on_overflow = on_overflow
        self.record: Record = record
        self.nonnegative = True

    def blank(self) -> list[Any]:
        return []

    def statements(self, _accessors: NumberAccessors, _value: str, _name: Name) -> list[str]:
        return []

    def forward(self, row: Row, value: Number, _measurements: Mapping[str, Any]) -> None:
        self.record(self.export(value), row.tags)
        if OVERFLOW in row.tags:  # no reader collects this table, so none would notice
            self._on_overflow()


class ForwardedLastValue(LastValue):
    """A last value that also forwards every value with its timestamp.

    The row stores the series' sink next to the value.
    """

    forwards_values = True

    def __init__(self, definition: Definition, place: int, create_sink: SinkFactory) -> None:
        super().__init__(definition, place)
        self.create_sink: SinkFactory = create_sink
        self.together: BatchSink | None = getattr(create_sink, "together", None)
        self._end_sinks: EndSinks | None = getattr(create_sink, "end", None)
        self.plain: bool = self.times == self.by == 1

    def blank(self) -> list[Any]:
        return [*super().blank(), None]

    def forward(self, row: Row, value: Number, measurements: Mapping[str, Any]) -> None:
        sink, time, value = self.reading(row, value, measurements)
        sink(time, value)

    def forward_many(self, observations: Sequence[tuple[Row, Number, Mapping[str, Any]]]) -> int:
        if self.together is None or not observations:
            return super().forward_many(observations)
        at = self.at + 1
        plain = self.plain
        try:
            # This runs for every value that a gateway reads, so the usual case avoids a call.
            readings = [
                (sink, time, value)
                if plain
                and value.__class__ is float
                and (sink := row.numbers[at]) is not None
                and (time := measurements.get("system_time")).__class__ is int
                and 0 < time <= MAX_OTLP_INT
                else self.reading(row, value, measurements)
                for row, value, measurements in observations
            ]
            self.together(readings)
        except Exception:  # noqa: BLE001 - counted as skipped by the caller
            return len(observations)
        return 0

    def prepare_end(self, rows: Iterable[Row]) -> Callable[[], object] | None:
        if self._end_sinks is None:
            return None
        sinks = [sink for row in rows if (sink := row.numbers[self.at + 1]) is not None]
        return partial(self._end_sinks, sinks) if sinks else None

    def reading(
        self, row: Row, value: Number, measurements: Mapping[str, Any]
    ) -> tuple[Sink, int, Number]:
        """Return the series' sink, the timestamp, and the value in the metric's unit."""
        sink: Sink | None = row.numbers[self.at + 1]
        if sink is None:
            sink = row.numbers[self.at + 1] = self.create_sink(self.definition, row.tags)
        time = measurements.get("system_time")
        # Fall back to the current time if the event has no timestamp that OTLP can represent.
        if time.__class__ is not int or not 0 < time <= MAX_OTLP_INT:
            time = spans.wall_clock()
        # Most values need no conversion.
        return sink, time, value if self.plain and value.__class__ is float else self.export(value)
