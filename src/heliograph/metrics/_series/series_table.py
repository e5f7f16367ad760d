# SPDX-License-Identifier: Apache-2.0
"""The series table, with one row per combination of tag values, and its cardinality limit.

Definitions with the same events, tags, conditions and limit share a table. Each row holds the
values of all those metrics, so an event needs only one lookup.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import cached_property
from itertools import compress
from math import isnan, nan
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from heliograph._core import spans
from heliograph._core.context import bound
from heliograph._core.policy import record as policy_record
from heliograph._secret_patterns.urls import redacted_urls
from heliograph._util.gauge_owners import GaugeOwner, current_owner, gauge_tables
from heliograph.catalog._mapping.outcome import find_failure
from heliograph.catalog._redaction.url_fields import redact_url_fields
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.metrics._aggregators import (
    FAILED,
    INVALID_TAG,
    MISSING,
    Row,
    SkipObservation,
    assign_offsets,
    create_aggregator,
)
from heliograph.metrics._definitions import Definition, Tag
from heliograph.metrics._points import (
    OVERFLOW,
    Exemplar,
    Point,
    TagValue,
    omit_on_error,
    valid_start_time,
)
from heliograph.metrics._series.forwarded_values import ExternalHistogram, ForwardedLastValue
from heliograph.metrics._series.in_flight import InFlightSpans, count_in_flight
from heliograph.metrics._series.known_rows import KnownRows
from heliograph.metrics._series.past_totals import AccumulatedDeltas, are_totals_shown
from heliograph.metrics._series.redaction import NO_REDACTION, MetricRedaction, find_url_fields
from heliograph.metrics._series.table_state import TableState
from heliograph.metrics._series.update_statements import sampler, updater
from heliograph.metrics._tag_values import (
    InvalidTagError,
    as_text,
    convert_tag,
    key_of,
    matches_any,
    normalize_key,
    tags_of,
)
lazy from heliograph.metrics._aggregators import Aggregator, Number
lazy from heliograph.metrics._series.forwarded_values import Record, SinkFactory
lazy from heliograph.metrics._series.update_statements import Sample, Update
lazy from heliograph.metrics._shared.mirror import Mirror
lazy from heliograph.metrics._shared.workers import Workers

type NumberRead = tuple[Mapping[str, TagValue], int | float, Exemplar | None]
"""The attributes of a series, its current value, and an exemplar since the last read."""

_log: Final = logging.getLogger("heliograph.metrics")
_NO_ATTRIBUTES: Final[Mapping[str, TagValue]] = MappingProxyType({})
_ERROR_TAG: Final = Tag(ERROR_TYPE, ERROR_TYPE, "string")
_SNAPSHOT_CHUNK_ROWS: Final = 64  # rows to copy before releasing the lock for emitting threads


class CurrentValue(NamedTuple):
    """One series of a gauge or an up-down counter, on its way to another table."""

    key: tuple[Any, ...] | None  # None for the overflow series
    attributes: Mapping[str, TagValue]
    value: Number
    time: float  # when a shared gauge was set, or else 0
    owner: GaugeOwner | None


def signature_of(definition: Definition) -> object:
    """Return a value that is equal for definitions that can share a table."""
    return (
        frozenset(definition.events),
        definition.tags,
        id(definition.tagging),  # a callable object may be unhashable
        id(definition.tag_values),
        frozenset(definition.errors.items()),
        frozenset(definition.statuses.items()),
        repr(definition.keep),  # True and 1 are equal, but select different events
        definition.inverted,
        id(definition.predicate),
        definition.bound,
        definition.cardinality_limit,
        frozenset(definition.ended_by),  # a row is only freed once all its metrics have ended
        callable(definition.measurement),
    )


class Table:
    """The rows of all definitions with one signature, up to the cardinality limit."""

    def __init__(
        self,
        definitions: Sequence[Definition],
        lock: Any,
        skip: Callable[[str, str], None],
        exemplar: Callable[..., tuple[int, int] | None] | None,
        records: Mapping[Definition, Record],
        readings: SinkFactory | None = None,
        workers: Workers | None = None,
    ) -> None:
        """Create an empty table.

        Args:
            definitions: Metrics that have the same signature.
            lock: A reentrant lock, shared by all tables that one event updates.
            skip: Called with a metric's name and a reason when an observation is skipped.
            exemplar: Returns the IDs of the current sampled span.
            records: The recording functions of histograms that another library aggregates.
            readings: Creates the sink for a series that exports every value.
            workers: Enables multiprocess metrics.
        """
        self.lock = lock
        self.skip = skip
        self.aggregators: list[Aggregator] = []
        for position, metric in enumerate(definitions):
            if metric in records:
                self.aggregators.append(
                    ExternalHistogram(metric, position, records[metric], self.warn_of_overflow)
                )
            elif metric.readings and readings is not None:
                self.aggregators.append(ForwardedLastValue(metric, position, readings))
            else:
                self.aggregators.append(create_aggregator(metric, position))
        self.state: TableState = TableState(assign_offsets(self.aggregators))
        self.exemplar: Callable[..., tuple[int, int] | None] | None
        self.exemplar = (
            None if all(aggregator.forwards_values for aggregator in self.aggregators) else exemplar
        )
        self.mirror: Mirror | None = None
        if workers is not None and not all(aggregator.external for aggregator in self.aggregators):
            self.mirror = workers.mirror(self.aggregators)
        definition = self.aggregators[0].definition
        if isinstance(definition.measurement, InFlightSpans):
            # Several aggregates may use the definition, and each must track the spans separately.
            definition = count_in_flight(definition)
            self.aggregators[0].measurement = definition.measurement
        self.definition: Definition = definition  # represents the shared signature
        self.limit: int = definition.cardinality_limit
        self.tags: tuple[Tag, ...] = (
            (*definition.tags, _ERROR_TAG) if definition.errors else definition.tags
        )
        self.rows: dict[tuple[Any, ...], Row] = {}
        self.known: KnownRows = KnownRows(self.rows)
        self._keys: dict[int, dict[Any, set[tuple[Any, ...]]]] = {}
        """An index for removing series: tag position -> tag value -> row keys."""
        self._measured: set[int] = set()
        """The places of the metrics that have had a value, which may have been discarded since."""
        self.on_unshared_row: Callable[[], None] | None = None
        """Called for each new row, unless the table is shared with other workers."""
        self.ignored_bound_field: str | None = None
        """A tag that an event lacked while a field of that name was bound."""
        self._owners: dict[tuple[Any, ...], dict[int, GaugeOwner | None]] = {}
        """Who has set the gauges of some rows, by place. These rows aren't `known`, so every update
        is noticed."""
        instruments = {metric.instrument for metric in definitions}
        self._has_gauges = bool(definition.events) and "last_value" in instruments
        if self._has_gauges:
            gauge_tables.add(self)

    def continue_with(
        self, definitions: Mapping[Aggregator, Definition], skip: Callable[[str, str], None]
    ) -> Table:
        """Return a table that records new definitions of some of these metrics in the same rows.

        The definitions must have the same signature. The other metrics keep their places in each
        row, where only this table updates and reports them.
        """
        table = copy(self)
        for compiled in ("updates", "sample"):
            vars(table).pop(compiled, None)
        table.skip = skip
        table.aggregators = [old.redefine(new) for old, new in definitions.items()]
        if isinstance(self.definition.measurement, InFlightSpans):  # it knows the open spans
            table.aggregators[0].measurement = self.definition.measurement
        else:
            table.definition = table.aggregators[0].definition
        if self._has_gauges:
            gauge_tables.add(table)
        return table

    # -- Rows; the caller holds the lock ----------------------------------------------------------

    def find(self, key: tuple[Any, ...]) -> Row:
        """Return the row for a key that missed in `known`, creating it if necessary.

        In this key, a missing tag may also be an empty string.
        """
        if self.mirror is not None:
            self._adopt_rows()
        key = normalize_key(key)  # an empty, redacted or truncated string shares the result's row
        row = self.rows.get(key)
        if row is None:
            if len(self.rows) >= self.limit:
                return self.get_overflow_row()
            row = self._insert(key, self._create_row(self.attributes(key)))
        self.known.add(key, row)
        if self._has_gauges:
            self._note_owner(key, self.aggregators, current_owner())
        return row

    def _note_owner(
        self, key: tuple[Any, ...], aggregators: Iterable[Aggregator], owner: GaugeOwner | None
    ) -> None:
        if key not in self.rows or (owner is None and key not in self._owners):
            return
        with self.known.withdraw([key]):
            owners = self._owners.setdefault(key, {})
            owners.update({aggregator.place: owner for aggregator in aggregators})
            if not any(owners.values()):
                del self._owners[key]

    def _get_owner(self, key: tuple[Any, ...], aggregator: Aggregator) -> GaugeOwner | None:
        return self._owners.get(key, {}).get(aggregator.place)

    def _adopt_rows(self) -> None:
        """Adopt the rows of the previous worker in this slot."""
        if self.mirror is None:
            return
        before = len(self.rows)
        overflow = self.mirror.adopt(self._create_blank_row, self._build_row_key, self.rows)
        if len(self.rows) > before:
            self._keys.clear()
        self.state.overflow = self.state.overflow or overflow

    def _build_row_key(self, attributes: Mapping[str, TagValue]) -> tuple[Any, ...] | None:
        """Return the row key for these attributes, or None if they don't match the table's tags."""
        if not self.definition.removed_tags.isdisjoint(attributes):
            return None
        if self.definition.tagging is not None:
            tags = [Tag(name, name) for name in sorted(attributes)]
            values = [attributes[tag.key] for tag in tags]
            return tuple(zip([tag.key for tag in tags], key_of(tags, values), strict=True))
        key = key_of(self.tags, [attributes.get(tag.attribute) for tag in self.tags])
        try:
            return key if self.attributes(key) == attributes else None
        except InvalidTagError:  # an earlier release declared the tag with another type
            return None

    def attributes(self, key: tuple[Any, ...]) -> Mapping[str, TagValue]:
        """Convert a key to attributes. The table's tags must not be computed by a function."""
        parts = [part[1] if part.__class__ is tuple else part for part in key]
        return tags_of(
            self.tags,
            [
                None if part is None or part == "" else convert_tag(part, tag.type)
                for tag, part in zip(self.tags, parts, strict=True)
            ],
        )

    def place(self, key: tuple[Any, ...], attributes: Mapping[str, TagValue]) -> Row:
        if key not in self.rows:
            self._adopt_rows()
        row = self.rows.get(key)
        if row is not None:
            return row
        if len(self.rows) >= self.limit:
            return self.get_overflow_row()
        return self._insert(key, self._create_row(attributes))

    def _insert(self, key: tuple[Any, ...], row: Row) -> Row:
        row = self.rows.setdefault(key, row)  # a signal handler may have just created it too
        for position, keys in self._keys.items():
            keys.setdefault(key[position], set()).add(key)
        return row

    def get_overflow_row(self) -> Row:
        state = self.state
        state.has_overflowed = True
        if state.overflow is None:
            row = self._create_row({OVERFLOW: True})
            state.overflow = state.overflow or row  # type: ignore[redundant-expr]  # as in `_insert`
        return state.overflow

    def _create_row(self, attributes: Mapping[str, TagValue]) -> Row:
        row = self._create_blank_row(attributes)
        if self.mirror is not None:
            self.mirror.begin(row)
        elif self.on_unshared_row is not None:
            self.on_unshared_row()
        return row

    def _create_blank_row(self, attributes: Mapping[str, TagValue]) -> Row:
        numbers = self.state.blank_numbers()
        if self.mirror is not None:  # storing a float in a cell is faster than storing an int
            numbers = [float(number) if number.__class__ is int else number for number in numbers]
        return Row(attributes, spans.now()[1], numbers)

    @cached_property
    def updates(self) -> Sequence[Update]:
        """The compiled update function of each metric."""
        return [
            updater(aggregator, shared=self.mirror is not None) for aggregator in self.aggregators
        ]

    def update(
        self,
        row: Row,
        values: Sequence[Number | None],
        span: tuple[int, int] | None,
        tags: Mapping[str, TagValue],
    ) -> None:
        """Record an observation on the slow path. `values` has None for metrics that skip it.

        `span` holds the IDs of the sampled span. `tags` is stored with the exemplar, because the
        overflow row does not have the observation's tags.
        """
        for update, value in zip(self.updates, values, strict=True):
            if value is not None:
                update(row.numbers, value, row.cells)
        if span is not None:
            self.sample(row, values, span, tags)

    @cached_property
    def sample(self) -> Sample:
        """Offers an observation as an exemplar. It takes the same arguments as `update`."""
        return sampler(self.aggregators, None if self.mirror is None else self.show_exemplar)

    def show_exemplar(
        self, row: Row, span: tuple[int, int], values: Sequence[Number | None]
    ) -> None:
        """Publish an exemplar to the other workers. The caller needn't hold the lock."""
        with self.lock:
            # Since its update, the row may have been dropped along with this worker's slot.
            if self.mirror is not None and self.rows:
                self.mirror.show(row, span, values)

    def add(
        self, aggregator: Aggregator, attributes: Mapping[str, Any], numbers: Sequence[float]
    ) -> None:
        """Merge externally aggregated numbers into the series with these attributes."""
        with self.lock:
            key, tags, _ = self.resolve_tags("", attributes)
            row = self.place(key, tags)
            added = aggregator.added(zip(row.numbers[aggregator.own], numbers, strict=True))
            row.numbers[aggregator.own] = added
            if row.cells is not None:
                aggregator.write(row.cells, added)

    def begin_value(
        self, aggregator: Aggregator, attributes: Mapping[str, Any], number: float
    ) -> None:
        """Initialize a shared last value with timestamp 0, so that any recorded value wins.

        If the metric outlives workers, a value set by a previous worker is preserved.
        """
        with self.lock:
            key, tags, _ = self.resolve_tags("", attributes)
            cells = self.place(key, tags).cells
            if not aggregator.lasting or isnan(cells[aggregator.cell]):
                aggregator.write(cells, [number, 0.0])

    def hand_over(self, aggregator: Aggregator, *, is_moved: bool) -> list[CurrentValue]:
        """Return the series of a gauge or an up-down counter. With `is_moved`, also clear them."""
        values = []
        with self.lock, self.known.withdraw():
            for key, row in [*self.rows.items(), (None, self.state.overflow)]:
                if row is None or not aggregator.has_observations(row.numbers[aggregator.own]):
                    continue
                value = row.numbers[aggregator.at]
                owner = None if key is None else self._get_owner(key, aggregator)
                values.append(CurrentValue(key, row.tags, value, _time_of(row, aggregator), owner))
                if is_moved:
                    self._reset(row, aggregator)
        return values

    def take_over(self, aggregator: Aggregator, values: Iterable[CurrentValue]) -> None:
        """Add the result of `hand_over` to an up-down counter, or to a gauge that isn't newer."""
        update = updater(aggregator, shared=self.mirror is not None)
        with self.lock, self.known.withdraw():
            for key, attributes, value, time, owner in values:
                row = self.get_overflow_row() if key is None else self.place(key, attributes)
                is_set = aggregator.has_observations(row.numbers[aggregator.own])
                if aggregator.definition.instrument == "sum":
                    update(row.numbers, value, row.cells)
                elif not is_set and _time_of(row, aggregator) <= time:
                    row.numbers[aggregator.at] = value
                    if row.cells is not None:
                        aggregator.write(row.cells, [value, time])
                    if key is not None:
                        self._note_owner(key, [aggregator], owner)

    # -- Removing series --------------------------------------------------------------------------

    def end(self, aggregator: Aggregator, metadata: Mapping[str, Any]) -> None:
        """Remove the series of a last value whose tags match the metadata. Never raises.

        The overflow series ends too, because its value may be that of a matching series.
        """
        tags, values = self._read_selection(aggregator, metadata)
        if not tags:
            return
        with self.lock:
            if self.mirror is not None and aggregator.lasting:
                stored = self.mirror.list_series(aggregator.definition)
                required = tags_of(tags, values).items()
                self._add_rows([series for series in stored if required <= series.items()])
                if any(OVERFLOW in series for series in stored):
                    self._adopt_rows()
                    self.state.overflow = self.state.overflow or self._create_row({OVERFLOW: True})
            keys = self._select_keys(tags, values)
            tombstone = [nan, spans.wall_clock()]
            forward_end = self._end_gauges(
                aggregator, keys, tombstone, overflow=self.state.overflow
            )
        self._forward_end(aggregator, forward_end)

    def watch(self, event: str) -> None:
        """Make the next update of each row pass through `find`, if this event updates the table."""
        if event in self.definition.events:
            with self.lock, self.known.withdraw():
                pass

    def end_owned(self, owner: GaugeOwner) -> None:
        """Remove the series of last values that this owner was the last to set."""
        for aggregator in self.aggregators:
            if aggregator.definition.instrument != "last_value":
                continue
            with self.lock:
                owned = self._owners.copy().items()
                keys = {key for key, owners in owned if owners.get(aggregator.place) is owner}
                # The value's timestamp stays, so that another worker's later value still counts.
                forward_end = self._end_gauges(aggregator, keys, tombstone=[nan])
            self._forward_end(aggregator, forward_end)

    def _end_gauges(
        self,
        aggregator: Aggregator,
        keys: set[tuple[Any, ...]],
        tombstone: Sequence[float],
        overflow: Row | None = None,
    ) -> Callable[[], object] | None:
        """Remove series of a last value, and return the argument for `_forward_end`."""
        rows = [self.rows[key] for key in keys]
        if overflow is not None:
            rows.append(overflow)
        self._note_measured(aggregator, rows)
        forward_end = aggregator.prepare_end(rows)
        with self.known.withdraw(keys):
            if self.mirror is not None and aggregator.lasting:
                # A worker can only write to its own slot, so it stores a tombstone there: NaN with
                # a timestamp, which supersedes the earlier values of all workers.
                for row in rows:
                    row.numbers[aggregator.own] = aggregator.blank()
                    aggregator.write(row.cells, tombstone)
            else:
                for key in keys:
                    self._end_series(key, aggregator)
                if overflow is not None:
                    self._reset(overflow, aggregator)
        return forward_end

    def expire(self, aggregator: Aggregator, metadata: Mapping[str, Any]) -> tuple[Point, ...]:
        """Remove the series of a total whose tags match the metadata. Return their final points."""
        tags, values = self._read_selection(aggregator, metadata)
        if not tags or self.mirror is not None:  # other workers hold part of a shared total
            return ()
        is_in_flight = isinstance(aggregator.measurement, InFlightSpans)
        final_rows = []
        with self.lock:
            if self.state.past is not None:
                self.state.past.remove(tags, values)
            keys = self._select_keys(tags, values)
            with self.known.withdraw(keys):
                for key in keys:
                    row = self.rows[key]
                    if is_in_flight and any(row.numbers):
                        continue  # the end of an open span would make a new series negative
                    final_rows.append(row.copy())
                    self._end_series(key, aggregator)
            since = self.state.since if aggregator.definition.monotonic else None
            return self._build_points(aggregator, final_rows, since, spans.now()[1])

    def _read_selection(
        self, aggregator: Aggregator, metadata: Mapping[str, Any]
    ) -> tuple[list[Tag], list[TagValue | None]]:
        """Return the tags that an event carries and their values, or none if one is invalid."""
        try:
            if urls := find_url_fields(self.definition, policy_record.policy):
                metadata = redact_url_fields(metadata, urls)
            tags = [tag for tag in self.definition.tags if metadata.get(tag.key) is not None]
            values, invalid = _convert_tags(tags, metadata)
        except Exception:  # noqa: BLE001 - the metadata or one of its values may raise anything
            self.skip(aggregator.definition.name, FAILED)
            return [], []
        if invalid:
            self.skip(aggregator.definition.name, INVALID_TAG)
            return [], []
        return tags, values

    def _forward_end(self, aggregator: Aggregator, forward: Callable[[], object] | None) -> None:
        if forward is not None:
            try:
                forward()
            except Exception:  # noqa: BLE001 - a sink may raise anything
                self.skip(aggregator.definition.name, FAILED)

    def _add_rows(self, series: Sequence[Mapping[str, TagValue]]) -> None:
        """Add rows for series of other workers. They exist already, so the limit doesn't apply."""
        for attributes in series:
            self._adopt_rows()
            key = self._build_row_key(attributes)
            if key is not None and key not in self.rows:
                self._insert(key, self._create_row(attributes))

    def _select_keys(
        self, tags: Sequence[Tag], values: Sequence[TagValue | None]
    ) -> set[tuple[Any, ...]]:
        """Return the keys of the rows in which these tags have these values."""
        matches = [
            self._get_key_index(self.definition.tags.index(tag)).get(part, set())
            for tag, part in zip(tags, key_of(tags, values), strict=True)
        ]
        return set.intersection(*matches)

    def _get_key_index(self, position: int) -> dict[Any, set[tuple[Any, ...]]]:
        """Return the index of row keys for one tag. A gateway removes thousands of series."""
        if (index := self._keys.get(position)) is None:
            index = self._keys[position] = {}
            for key in self.rows.copy():  # a finalizer may add a row meanwhile
                index.setdefault(key[position], set()).add(key)
        return index

    def end_one(self, aggregator: Aggregator, attributes: Mapping[str, Any]) -> None:
        """Remove the series of a directly recorded last value that has these attributes."""
        with self.lock:
            key, _, _ = self.resolve_tags("", attributes)
            if key in self.rows:
                self._end_series(key, aggregator)
            else:
                self._end_overflow(aggregator)

    def end_all(self, aggregator: Aggregator) -> None:
        """Remove all series of a last value."""
        with self.lock, self.known.withdraw():
            forward_end = aggregator.prepare_end(self._all_rows())
            for key in [*self.rows]:
                self._end_series(key, aggregator)
            self._end_overflow(aggregator)
        self._forward_end(aggregator, forward_end)

    def _end_overflow(self, aggregator: Aggregator) -> None:
        if self.state.overflow is not None:
            self._reset(self.state.overflow, aggregator)

    def _end_series(self, key: tuple[Any, ...], aggregator: Aggregator) -> None:
        row = self.rows[key]
        self._reset(row, aggregator)
        if self.mirror is None and not any(
            other.has_observations(row.numbers[other.own]) for other in self.aggregators
        ):
            del self.rows[key]
            self._owners.pop(key, None)
            for position, keys in self._keys.items():
                keys[key[position]].discard(key)
                if not keys[key[position]]:
                    del keys[key[position]]

    def _reset(self, row: Row, aggregator: Aggregator) -> None:
        # Other metrics in the row keep their values.
        row.numbers[aggregator.own] = aggregator.blank()
        if self.mirror is not None:
            aggregator.clear(row.cells)

    # -- The slow path ----------------------------------------------------------------------------

    def observe(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        redaction: MetricRedaction = NO_REDACTION,
    ) -> None:
        """Record an event with arbitrary contents, one definition at a time. Never raises."""
        try:
            if not self.wanted(measurements, metadata):
                return
        except Exception:  # noqa: BLE001 - a user's predicate, or metadata that is not a mapping
            self._skip_all(FAILED)
            return
        values: list[Number | None] = []
        for aggregator in self.aggregators:
            value = None
            try:
                if redaction.measurements and redaction.hides_value_of(aggregator.definition):
                    self.skip(aggregator.definition.name, MISSING)
                else:
                    value = aggregator.read(measurements, metadata)
            except SkipObservation as skip:
                self.skip(aggregator.definition.name, skip.args[0])
            except Exception:  # noqa: BLE001 - a custom number or mapping may raise anything
                self.skip(aggregator.definition.name, FAILED)
            values.append(value)
        if self._owners and None in values and current_owner() is not None:
            with suppress(Exception):  # from a user's mapping or function; the skip is counted
                key, _, _ = self.resolve_tags(event, metadata, redaction)
                self._end_unknown_gauges(key, measurements, values)
        usable = [
            (aggregator, value)
            for aggregator, value in zip(self.aggregators, values, strict=True)
            if value is not None
        ]
        if not usable:
            return
        try:
            key, attributes, invalid = self.resolve_tags(event, metadata, redaction)
            span = None if self.exemplar is None else self.exemplar()
        except Exception:  # noqa: BLE001 - a user's function for tags, or for exemplars
            for aggregator, _ in usable:
                self.skip(aggregator.definition.name, FAILED)
            return
        with self.lock:
            row = self.place(key, attributes)
            self.update(row, values, span, attributes)
            if self._has_gauges:
                self._note_owner(key, [aggregator for aggregator, _ in usable], current_owner())
        for aggregator, value in usable:
            if invalid:
                self.skip(aggregator.definition.name, INVALID_TAG)
            try:
                aggregator.forward(row, value, measurements)
            except Exception:  # noqa: BLE001 - another library's instrument
                self.skip(aggregator.definition.name, FAILED)

    def _end_unknown_gauges(
        self, key: tuple[Any, ...], measurements: Mapping[str, Any], values: Sequence[Number | None]
    ) -> None:
        """End a row's owned gauges whose measurement is present, but is None or invalid."""
        for aggregator, value in zip(self.aggregators, values, strict=True):
            is_gauge = aggregator.definition.instrument == "last_value"
            if is_gauge and value is None and aggregator.measurement in measurements:
                with self.lock:
                    keys = set() if self._get_owner(key, aggregator) is None else {key}
                    forward_end = self._end_gauges(aggregator, keys, tombstone=[nan])
                self._forward_end(aggregator, forward_end)

    def _filtered_attributes(self, row: Row) -> Callable[[Any], Mapping[str, TagValue]]:
        """Return a function that maps an exemplar's key to the attributes that `row` lacks."""
        if OVERFLOW not in row.tags:
            return lambda _: _NO_ATTRIBUTES
        return lambda key: self.attributes(key) if key.__class__ is tuple else key

    def _skip_all(self, reason: str) -> None:
        for aggregator in self.aggregators:
            self.skip(aggregator.definition.name, reason)

    def wanted(self, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> bool:
        definition = self.definition
        if definition.predicate is not None:
            return bool(definition.predicate(metadata, measurements)) is not definition.inverted
        if not definition.keep:
            return True
        for condition in definition.keep:
            if not matches_any(metadata.get(condition.key), condition.values):
                return definition.inverted
        return not definition.inverted

    def resolve_tags(
        self, event: str, metadata: Mapping[str, Any], redaction: MetricRedaction = NO_REDACTION
    ) -> tuple[tuple[Any, ...], Mapping[str, TagValue], bool]:
        """Return the row key, its attributes, and whether any tag value was invalid."""
        definition = self.definition
        if definition.tagging is not None:
            tag_source = definition.tagging(metadata)
            tag_source = {**tag_source, **redacted_urls(tag_source)}
            # A function may return different tags each time. Sorting makes their order irrelevant.
            tags = tuple([Tag(name, as_text(name)) for name in sorted(tag_source)])
            values, invalid = _convert_tags(tags, tag_source)
            attributes = tags_of(tags, values)
            key = zip([tag.attribute for tag in tags], key_of(tags, values), strict=True)
            return tuple([part for part in key if part[0] in attributes]), attributes, invalid
        values_of = definition.tag_values
        tag_source = metadata if values_of is None else values_of(metadata)
        for tag in definition.tags:
            if tag_source.get(tag.key) is None:
                self.note_missing_tag(tag.key)
        if redaction.urls:
            tag_source = redact_url_fields(tag_source, redaction.urls)
        if redaction.tags:
            public_keys = [tag.key for tag in definition.tags if tag.key not in redaction.tags]
            tag_source = {key: tag_source.get(key) for key in public_keys}
        values, invalid = _convert_tags(definition.tags, tag_source)
        if definition.errors:
            failed = self.error(event, metadata, redaction)
            values.append(None if failed is None else as_text(failed))
        return key_of(self.tags, values), tags_of(self.tags, values), invalid

    def note_missing_tag(self, key: str) -> str:
        """Note whether a tag that an event lacks is bound, and return its part of the row's key."""
        if self.ignored_bound_field is None and key in bound():
            self.ignored_bound_field = key
        return ""

    def error(
        self, event: str, metadata: Mapping[str, Any], redaction: MetricRedaction = NO_REDACTION
    ) -> str | None:
        """Return an event's `error.type`, or None for a success."""
        sources = self.definition.errors.get(event, ())
        if redaction is not NO_REDACTION:
            sources = tuple((key, hidden or key in redaction.errors) for key, hidden in sources)
        failure = find_failure(metadata, sources, self.definition.statuses.get(event, ()))
        return None if failure is None else failure.error_type

    # -- Collection -------------------------------------------------------------------------------

    def warn_of_overflow(self) -> None:
        """Log once that series were merged into the overflow series, if any were.

        Readers call this, because a thread that records a value holds the lock, and a log handler
        may be waiting for that lock in order to record a metric.
        """
        if self.state.has_warned_of_overflow:
            return
        with self.lock:
            rows = self._all_rows() if self.state.has_overflowed else []
            if not rows and self.state.past is not None:
                rows = self.state.past.overflowed_rows()
            if not rows:
                return
            self.state.has_warned_of_overflow = True
        _log.warning(
            "Too many series in %s: further ones are merged into one with %s=true and lose their "
            "labels. %s",
            ", ".join(aggregator.definition.name for aggregator in self.aggregators),
            OVERFLOW,
            _describe_largest_label(rows),
        )

    def has_measured(self, aggregator: Aggregator) -> bool:
        """Return whether a metric has ever had a value. This adds no work to recording one."""
        with self.lock:
            self._note_measured(aggregator, self._all_rows())
            return aggregator.place in self._measured

    def _note_measured(self, aggregator: Aggregator, rows: Iterable[Row]) -> None:
        # A shared sum is stored as zero as soon as another metric of its row has a value.
        is_total = aggregator.definition.instrument == "sum" and aggregator.lasting
        is_shared_sum = self.mirror is not None and is_total
        has_value = any if is_shared_sum else aggregator.has_observations
        if any(aggregator.external or has_value(row.numbers[aggregator.own]) for row in rows):
            self._measured.add(aggregator.place)

    def numbers(self, aggregator: Aggregator) -> list[NumberRead]:
        """Return the attributes, value and exemplar of each series of a counter, sum or gauge."""
        self.warn_of_overflow()
        reads: list[NumberRead] = []
        for row in self._all_rows():
            with self.lock:
                numbers = row.numbers[aggregator.own]
                if aggregator.has_observations(numbers):
                    exemplar = next(
                        iter(aggregator.exemplars(row, self._filtered_attributes(row))), None
                    )
                    if exemplar is not None:
                        row.mark_reported(aggregator.place)
                    reads.append((row.tags, aggregator.number(numbers), exemplar))
        return reads

    def collect(
        self, deltas: Sequence[bool], time: int, *, looking: bool = False
    ) -> list[tuple[Point, ...]]:
        """Return the points of each definition, and reset those that report deltas.

        With `looking`, exemplars are retained for the next collection, and individually forwarded
        values get points too.
        """
        if not looking and all(aggregator.forwards_values for aggregator in self.aggregators):
            return [() for _ in self.aggregators]  # avoids copying a gateway's thousands of rows
        # The export gives a zero to each total that starts after its previous collection. The rows
        # that it collects must therefore start by `time`, and a peek must not backdate newer ones.
        with self.lock:
            rows = self._all_rows()
            latest = max(time, spans.now()[1]) if looking else time
            for row in rows:
                row.start = valid_start_time(row.start, latest)
                if row.late_starts:
                    row.late_starts = {
                        place: valid_start_time(start, latest)
                        for place, start in row.late_starts.items()
                    }
        since = None
        if any(deltas):
            with self.lock, self.known.withdraw():
                since = self.state.since
                self.state.since = time
                collected = [*compress(self.aggregators, deltas)]
                rows = self._take_rows(collected)
                if are_totals_shown():
                    self.state.past = self.state.past or AccumulatedDeltas(
                        self.aggregators, self.limit, self.state.blank_numbers
                    )
                    self.state.past.add(rows, collected)
        elif (past := self.state.past) is not None:
            with self.lock:  # otherwise, a concurrent delta collection would be counted twice
                rows = past.totals(self._snapshot_rows(self._all_rows(), latest, looking=looking))
        else:
            rows = self._snapshot_rows(rows, latest, looking=looking)
        collected_points = []
        for aggregator, delta in zip(self.aggregators, deltas, strict=True):
            points: tuple[Point, ...] = ()
            if not (aggregator.external or (aggregator.forwards_values and not looking)):
                with omit_on_error(aggregator.definition.name):
                    points = self._build_points(aggregator, rows, since if delta else None, time)
            collected_points.append(points)
        return collected_points

    def _build_points(
        self, aggregator: Aggregator, rows: Sequence[Row], since: int | None, time: int
    ) -> tuple[Point, ...]:
        """Return one metric's points, which start at `since` or else when their series did."""
        points = []
        for row in rows:
            numbers = row.numbers[aggregator.own]
            if self.mirror is not None:
                numbers = aggregator.whole(numbers)
            if aggregator.has_observations(numbers):
                start = row.start
                if since:
                    start = valid_start_time(since, time)
                elif row.late_starts:
                    start = row.late_starts.get(aggregator.place, start)
                point = aggregator.point(row.tags, start, time, numbers)
                if row.observed or row.exemplars:
                    point.exemplars = aggregator.exemplars(row, self._filtered_attributes(row))
                points.append(point)
        return tuple(points)

    def share_again(self, *, is_slot_lost: bool, restarts_unshared: bool) -> None:
        """Retry sharing the rows that failed earlier, and also the others if their slot was lost.

        Totals that have been reported from elsewhere restart, or they would be counted again.
        """
        if self.mirror is None:
            return
        with self.lock:
            unshared = set(self.mirror.unshared_rows)
            lost = [row for row in self._all_rows() if row not in unshared] if is_slot_lost else []
            if not lost and not unshared:
                return
            with self.known.withdraw():
                for row in [*lost, *unshared] if restarts_unshared else lost:
                    self._restart_totals(row)
                self.mirror.place(lost)

    def _restart_totals(self, row: Row) -> None:
        for aggregator in self.aggregators:
            is_total = aggregator.lasting and aggregator.definition.instrument != "last_value"
            if is_total and not aggregator.external:
                row.numbers[aggregator.own] = aggregator.blank()
                aggregator.clear(row.cells)

    def clear(self) -> None:
        """Drop all rows, as in the child of a fork."""
        with self.lock, self.known.withdraw():
            self.rows.clear()
            self._owners.clear()
            self._keys.clear()
            self.state.overflow = self.state.since = self.state.past = None
            if isinstance(self.definition.measurement, InFlightSpans):
                self.definition.measurement.clear()

    def _all_rows(self) -> list[Row]:
        with self.lock:
            rows = [*self.rows.values()]
            return rows if self.state.overflow is None else [*rows, self.state.overflow]

    def _snapshot_rows(self, rows: Sequence[Row], time: int, *, looking: bool) -> list[Row]:
        """Return snapshots of rows, releasing the lock between chunks.

        A total that is still empty starts after `time`, so that the export gives it a zero.
        """
        totals = [
            aggregator
            for aggregator in self.aggregators
            if aggregator.definition.instrument != "last_value"
        ]
        snapshots: list[Row] = []
        for start in range(0, len(rows), _SNAPSHOT_CHUNK_ROWS):
            with self.lock:
                for row in rows[start : start + _SNAPSHOT_CHUNK_ROWS]:
                    snapshot = row.copy()
                    snapshots.append(snapshot)
                    for total in totals:
                        if not total.has_observations(snapshot.numbers[total.own]):
                            starts = row.late_starts or {}
                            late_start = max(time + 1, starts.get(total.place, 0))
                            row.late_starts = {**starts, total.place: late_start}
                    if not looking:
                        row.reset_exemplars()
        return snapshots

    def _take_rows(self, delta_aggregators: Sequence[Aggregator]) -> list[Row]:
        """Return the values of all rows, and only retain the cumulative ones.

        A signal handler or a finalizer may add a row meanwhile, which the next collection gets.
        """
        if len(delta_aggregators) < len(self.aggregators):
            rows = [_take_deltas(row, delta_aggregators) for row in self._all_rows()]
        else:
            taken = self.rows.copy()
            rows = [*taken.values()]
            for key in taken:
                self.rows.pop(key, None)
                self._owners.pop(key, None)
            self._keys.clear()
            if (overflow := self.state.overflow) is not None:
                rows.append(overflow)
                self.state.overflow = None
        for aggregator in delta_aggregators:
            self._note_measured(aggregator, rows)
        return rows


def _time_of(row: Row, aggregator: Aggregator) -> float:
    """Return when a shared gauge's series was set or ended, and 0 for any other series."""
    if row.cells is None or aggregator.definition.instrument != "last_value":
        return 0.0
    time: float = row.cells[aggregator.cell + 1]
    return time


def _take_deltas(row: Row, delta_aggregators: Sequence[Aggregator]) -> Row:
    """Return a snapshot of a row, and reset its deltas."""
    snapshot = row.copy()
    row.reset_exemplars()
    for aggregator in delta_aggregators:
        positions = aggregator.own
        blank = aggregator.blank()
        # This line has no call, so no signal handler can record a value in the middle of it.
        snapshot.numbers[positions], row.numbers[positions] = row.numbers[positions], blank
    return snapshot


def _describe_largest_label(rows: Sequence[Row]) -> str:
    """Name the label with the most values, without showing any, because they may be sensitive."""
    labels = {label for row in rows if OVERFLOW not in row.tags for label in row.tags.items()}
    value_counts = Counter(sorted(name for name, _ in labels))
    if not value_counts:
        return "Record fewer label values."
    ((name, count),) = value_counts.most_common(1)
    return (
        f"The label with the most values is {name} ({count}). Record fewer values for it, or raise "
        "cardinality_limit if you define the metric."
    )


def _convert_tags(
    tags: Sequence[Tag], metadata: Mapping[str, Any]
) -> tuple[list[TagValue | None], bool]:
    values: list[TagValue | None] = []
    invalid = False
    for tag in tags:
        value = metadata.get(tag.key)
        try:
            converted = None if value is None else convert_tag(value, tag.type)
            values.append(None if converted == "" else converted)
        except InvalidTagError:
            values.append(None)
            invalid = True
    return values, invalid
