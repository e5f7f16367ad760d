# SPDX-License-Identifier: Apache-2.0
"""Aggregation of all workers' slots.

The mapping from cells to series changes rarely, and is recomputed only then. Each scrape copies all
cells, and then sums those of each series.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from math import isnan
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from heliograph._core import spans
from heliograph.metrics._aggregators import (
    Aggregator,
    Distribution,
    create_aggregator,
    restore_integers,
)
from heliograph.metrics._definitions import Definition
from heliograph.metrics._exponential_buckets import CELL_COUNT, read_cells
from heliograph.metrics._points import (
    WORKER,
    WORKER_SLOT,
    Exemplar,
    MetricPoints,
    Point,
    TagValue,
    omit_on_error,
    valid_start_time,
)
from heliograph.metrics._shared.baseline import Baseline, series_key, subtract
from heliograph.metrics._shared.exemplar_cells import read_exemplar
from heliograph.metrics._shared.merged_versions import merge_key, merge_versions
from heliograph.metrics._shared.metric_identity import definition_of
from heliograph.metrics._shared.slot_files import RowLine, SlotSeries, TableLine, corruption_error
from heliograph.metrics._tag_values import as_text
lazy from heliograph.metrics._shared.directory import SharedDirectory

_MAX_EXEMPLAR_AGE_NS: Final = 600 * 10**9
"""Older exemplars are omitted, because their traces are unlikely to be of interest."""
_UNUSED_METRIC_RETENTION_NS: Final = 7 * 86400 * 10**9
"""How long a metric that is declared on first use is still reported after its last worker exited.
This avoids gaps in a metric that is recorded once a week."""


class _SlotReader:
    """A reader's view of one slot."""

    def __init__(self, directory: Path, number: int) -> None:
        self.number: int = number
        self.series: SlotSeries = SlotSeries(directory / f"{number}.series")
        self.alive: bool = False
        self.cells: array[float] = array("d")
        self.tables: list[list[_SharedMetric]] = []
        """The metrics of each table that has been indexed so far."""
        self.indexed_rows: int = 0
        """The number of rows indexed so far."""
        self._file = directory / f"{number}.cells"

    def read(self) -> None:
        contents = self._file.read_bytes()
        self.cells = array("d")
        self.cells.frombytes(contents[: len(contents) // 8 * 8])
        if len(self.cells) < self.series.cell_count:  # truncated by a power loss
            raise corruption_error(self._file)

    def has_exemplars(self, since: int) -> bool:
        """Return whether any row has an exemplar recorded at or after `since`."""
        tables = self.series.tables
        cells = self.cells
        return any(
            cells[row.at + tables[row.table].exemplar_offset] >= since for row in self.series.rows
        )

    def buckets(self, at: int) -> Any:
        while True:
            buckets = read_cells(self.cells[at : at + CELL_COUNT])
            if buckets is not None:
                return buckets
            self.read()  # the worker rescaled twice during the copy


class _Location(NamedTuple):
    """Where one slot stores one metric's series."""

    slot: _SlotReader
    table: TableLine
    first_cell: int

    @property
    def is_live(self) -> bool:
        """Whether a running worker has this metric. Its slot may also hold older releases' rows."""
        return self.slot.alive and self.slot.cells[self.table.declared] > 0


_LOCATION_ORDER: Final = attrgetter("slot.number", "first_cell")
type _GaugeValue = tuple[int, float, float]
"""The slot number, value and timestamp of one worker's gauge. A NaN value is the tombstone of a
series that `ended_by` removed. Named tuples would slow down every scrape."""


class _MergedSeries:
    __slots__ = ("attributes", "exemplar_cells", "locations", "read", "start")

    read: Callable[[array[float]], Sequence[Any]]
    """Extracts the series' cells in each slot from the concatenated cells of all slots."""

    def __init__(self, attributes: Mapping[str, TagValue], start: int) -> None:
        self.attributes = attributes
        self.start = start
        self.locations: list[_Location] = []
        self.exemplar_cells: list[tuple[_SlotReader, int, int, int]] = []
        """Per slot: the exemplar's first cell, the metric's index, and the number of metrics."""


def _create_item_reader(indexes: Sequence[int | slice]) -> Callable[[array[float]], Sequence[Any]]:
    """Return a function that reads these items of an array, faster than a loop would."""
    if len(indexes) > 1:
        return itemgetter(*indexes)
    return lambda cells: (cells[indexes[0]],)  # `itemgetter` would return a bare item


_EXPIRED: Final = (False, 0.0)


class _SharedMetric:
    def __init__(self, definition: Definition) -> None:
        self.definition: Definition = definition
        self.aggregator: Aggregator = create_aggregator(definition)
        self.is_total: bool = definition.monotonic or isinstance(self.aggregator, Distribution)
        self.series: dict[str, _MergedSeries] = {}
        self.declared: list[tuple[_SlotReader, TableLine]] = []

    def latest(self, now: int, *, alive: bool) -> tuple[bool, float]:
        """Return a sort key for the latest declaration, or `_EXPIRED` if the metric has expired."""
        candidates = [_EXPIRED]
        for slot, table in self.declared:
            since = slot.cells[table.declared]
            declares = since > 0 and (slot.alive or not alive)
            # A metric declared on first use would otherwise vanish until a new worker uses it.
            if declares or (
                table.on_use and (since > 0 or now + since < _UNUSED_METRIC_RETENTION_NS)
            ):
                candidates.append((declares, abs(since)))
        return max(candidates)


class Totals:
    """The aggregated metrics of all workers that share a directory."""

    def __init__(self, directory: SharedDirectory) -> None:
        self._directory = directory
        self._slots: list[_SlotReader] = []
        self._metrics: dict[str, _SharedMetric] = {}
        self._kinds: dict[object, list[_SharedMetric]] = {}
        self._sizes: list[int] = []
        self._now = 0
        self.read_time: int = 0
        """The wall clock after the cells were copied. No valid timestamp in them is later."""
        self._has_new_lines = False
        self.withheld: set[tuple[str, str]] = set()
        """The scope and name of the metrics whose stored series the last collection omitted."""
        self.event_metrics: set[tuple[str, str]] = set()
        """The scope and name of the metrics that are aggregated from events."""

    def collect(
        self, now: int, baseline: Baseline | None = None, *, with_exited: bool = False
    ) -> tuple[MetricPoints, ...]:
        """Return the points of all metrics. Raise `OSError` if the files can't be read.

        With a baseline, counters and histograms only contain what was recorded since then.
        `with_exited` includes the gauges and up-down counters of workers that have exited.
        """
        # Read the lines before the cells, so that every cell they refer to has been written.
        self._refresh_index()
        for slot in self._slots:
            slot.alive = with_exited or self._directory.is_taken(slot.number)
            slot.read()
        self.read_time = spans.wall_clock()
        changed = self._has_new_lines
        self._has_new_lines = False
        sizes = [len(slot.cells) for slot in self._slots]
        if changed or sizes != self._sizes:
            self._sizes = sizes
            self._locate_series()
        self._cells = array("d")
        for slot in self._slots:
            self._cells += slot.cells
        if changed or now < self._now:
            for metric in self._metrics.values():
                for series in metric.series.values():
                    # A series that was created during this collection keeps its start time, because
                    # all workers must report the same one. Otherwise, a backend sees two series.
                    if not now < series.start <= self.read_time:
                        series.start = valid_start_time(series.start, now)
        self._now = now
        self._has_exemplars = any(
            slot.has_exemplars(now - _MAX_EXEMPLAR_AGE_NS) for slot in self._slots
        )
        return self._collect_metrics(baseline)

    def snapshot(self) -> list[MetricPoints]:
        """Return each version of each counter and histogram, as the last collection read them.

        That includes withheld metrics, because a rollback may declare them again.
        """
        versions = []
        for version in self._metrics.values():
            if version.is_total:
                with omit_on_error(version.definition.name):
                    versions.append(self._build_totals(version, None))
        return versions

    def list_series(self, definition: Definition) -> list[Mapping[str, TagValue]]:
        """Return the attributes of a metric's series. Raise `OSError` if a file can't be read."""
        self._refresh_index()
        versions = self._kinds.get(merge_key(definition), ())
        return [series.attributes for version in versions for series in version.series.values()]

    def _collect_metrics(self, baseline: Baseline | None) -> tuple[MetricPoints, ...]:
        alive = any(slot.alive for slot in self._slots)
        recency = {
            version: version.latest(self._now, alive=alive) for version in self._metrics.values()
        }
        collected: dict[tuple[str, str], tuple[_SharedMetric, MetricPoints]] = {}
        withheld = set()
        for versions in self._kinds.values():
            ordered = sorted(versions, key=recency.__getitem__, reverse=True)
            latest = ordered[0]
            identity = latest.definition.scope.name, latest.definition.name
            # Versions with another unit or instrument can't be merged, so the latest one wins.
            previous, _ = collected.get(identity, (None, None))
            merged = None
            if recency[latest] > (_EXPIRED if previous is None else recency[previous]):
                with omit_on_error(latest.definition.name):
                    merged = self._merge_versions(ordered, baseline)
            if merged is None and any(version.series for version in versions):
                withheld.add(identity)
            elif merged is not None and merged.points:
                collected[identity] = latest, merged
        self.withheld = withheld - collected.keys()
        return tuple(merged for _, merged in collected.values())

    def _merge_versions(
        self, versions: list[_SharedMetric], baseline: Baseline | None
    ) -> MetricPoints:
        """Return the merged points of a metric's versions, of which the latest comes first."""
        latest = versions[0]
        if not latest.is_total:
            points = tuple(self._build_gauge_points(versions))
            return MetricPoints(latest.definition, "cumulative", points, lasting=True)
        # Merging can move values to other buckets, so the baseline is subtracted before that.
        merged = merge_versions([self._build_totals(version, baseline) for version in versions])
        if baseline is not None:
            baseline.trim(merged.points)
        return merged

    # -- Indexing ---------------------------------------------------------------------------------

    def _refresh_index(self) -> None:
        if self._discover():
            self._index_new_lines()
            self._has_new_lines = True

    def _discover(self) -> bool:
        path = self._directory.path
        known_numbers = {slot.number for slot in self._slots}
        # Slot numbers may have gaps, because a worker locks its slot before it creates the files.
        # Unlike `glob`, `iterdir` reports a permission error.
        files = [file for file in path.iterdir() if file.suffix == ".series"]
        new_numbers = {int(file.stem) for file in files if file.stem.isdecimal()} - known_numbers
        self._slots += [_SlotReader(path, number) for number in sorted(new_numbers)]
        changed = [slot.series.read() for slot in self._slots]  # a list, to avoid short-circuiting
        return any(changed)

    def _index_new_lines(self) -> None:
        for slot in self._slots:
            for table in slot.series.tables[len(slot.tables) :]:
                slot.tables.append([])
                for identity, about in zip(table.identities, table.about, strict=True):
                    metric = self._metrics.get(repr(identity))
                    if metric is None:
                        metric = _SharedMetric(definition_of(identity, about))
                        self._metrics[repr(identity)] = metric
                        self._kinds.setdefault(merge_key(metric.definition), []).append(metric)
                    if not table.on_use:
                        definition = metric.definition
                        self.event_metrics.add((definition.scope.name, definition.name))
                    metric.declared.append((slot, table))
                    slot.tables[-1].append(metric)
            for row in slot.series.rows[slot.indexed_rows :]:
                self._index_row(slot, row)
            slot.indexed_rows = len(slot.series.rows)

    def _index_row(self, slot: _SlotReader, row: RowLine) -> None:
        attributes = {  # an earlier release may have stored a URL with its password
            name: as_text(value) if isinstance(value, str) else value
            for name, value in row.attributes.items()
        }
        key = series_key(attributes)
        table = slot.series.tables[row.table]
        exemplar_cells = row.at + table.exemplar_offset
        metric_count = len(table.aggregators)
        for number, (metric, aggregator) in enumerate(
            zip(slot.tables[row.table], table.aggregators, strict=True)
        ):
            merged = metric.series.get(key)
            if merged is None:
                merged = metric.series[key] = _MergedSeries(attributes, row.start)
            merged.start = min(merged.start, row.start)
            merged.locations.append(_Location(slot, table, row.at + aggregator.cell))
            merged.exemplar_cells.append((slot, exemplar_cells, number, metric_count))

    def _locate_series(self) -> None:
        """Locate each series within the concatenated cells of all slots."""
        offsets = dict(zip(self._slots, accumulate(self._sizes, initial=0), strict=False))
        for metric in self._metrics.values():
            split = isinstance(metric.aggregator, Distribution)
            width = len(metric.aggregator.blank())
            for series in metric.series.values():
                # If workers added floats in different orders, a total could appear to decrease.
                series.locations.sort(key=_LOCATION_ORDER)
                indexes = [offsets[slot] + at for slot, _, at in series.locations]
                series.read = _create_item_reader(
                    [slice(at, at + width) for at in indexes] if split else indexes
                )

    # -- Points -----------------------------------------------------------------------------------

    def _build_totals(self, metric: _SharedMetric, baseline: Baseline | None) -> MetricPoints:
        aggregator = metric.aggregator
        cells = self._cells
        now = self._now
        exponential = metric.definition.exponential
        distributed = isinstance(aggregator, Distribution)
        baseline_series = {} if baseline is None else baseline.find_series(metric.definition)
        points: list[Point] = []
        for key, series in metric.series.items():
            if exponential:
                numbers = aggregator.whole(aggregator.added(self._iter_exponential_counts(series)))
            elif distributed:
                numbers = aggregator.whole(aggregator.added(zip(*series.read(cells), strict=True)))
            else:  # the common case, inlined for speed
                total = sum(series.read(cells))
                numbers = [int(total) if total.is_integer() else total]
            # An export includes empty series, which wouldn't look new at their first value.
            if baseline is not None or aggregator.has_observations(numbers):
                point = aggregator.point(series.attributes, min(series.start, now), now, numbers)
                if key in baseline_series:
                    subtract(point, baseline_series[key])
                if self._has_exemplars:
                    point.exemplars = self._find_newest_exemplars(metric, series)
                points.append(point)
        return MetricPoints(metric.definition, "cumulative", tuple(points), lasting=True)

    def _iter_exponential_counts(self, series: _MergedSeries) -> Iterable[Sequence[Any]]:
        rows = [
            (*slot.cells[at : at + 3], slot.buckets(at + 3)) for slot, _, at in series.locations
        ]
        return zip(*rows, strict=True)

    def _find_newest_exemplars(
        self, metric: _SharedMetric, series: _MergedSeries
    ) -> tuple[Exemplar, ...]:
        """Return the newest exemplar of all workers, unless it is too old."""
        times = [slot.cells[at] for slot, at, _, _ in series.exemplar_cells]
        newest = max(times)
        if self._now - newest > _MAX_EXEMPLAR_AGE_NS:
            return ()
        slot, at, number, metric_count = series.exemplar_cells[times.index(newest)]
        read = read_exemplar(slot.cells, at, metric_count)
        if read is None:
            return ()
        time, trace_id, span_id, values = read
        (value,) = restore_integers([values[number]])
        return (Exemplar(metric.aggregator.export(value), time, trace_id, span_id, {}),)

    def _build_gauge_points(self, versions: Sequence[_SharedMetric]) -> list[Point]:
        """Combine the workers' values of all versions of a gauge, as the latest one specifies."""
        latest = versions[0]
        mode = "sum" if latest.definition.instrument == "sum" else latest.definition.workers
        values_by_key: dict[Any, tuple[_MergedSeries, list[_GaugeValue]]] = {}
        for version in versions:
            # Values are stored in the unit of their version's measurement.
            factor = float(version.definition.factor / latest.definition.factor)
            for key, series in version.series.items():
                _, values = values_by_key.setdefault(key, (series, []))
                values += _read_gauge_values(series, mode, factor)
        now = self._now
        create_point = latest.aggregator.point
        return [
            create_point(attributes, min(series.start, now), now, restore_integers([value]))
            for series, values in values_by_key.values()
            for attributes, value in self._combine(series.attributes, values, mode)
        ]

    def _combine(
        self, attributes: Mapping[str, TagValue], values: Sequence[_GaugeValue], mode: str
    ) -> list[tuple[Mapping[str, TagValue], float]]:
        """Return the attributes and the value of each point that one series of a gauge yields."""
        if not values:
            return []
        if mode == "each":
            name = WORKER_SLOT if WORKER in attributes else WORKER
            return [({**attributes, name: number}, value) for number, value, _ in values]
        if mode in _COMBINE:
            return [(attributes, _COMBINE[mode](value for _, value, _ in values))]
        # A timestamp in the future was written before the clock was set back.
        times = [(time <= self.read_time, time) for _, _, time in values]
        _, newest, _ = values[times.index(max(times))]
        return [] if isnan(newest) else [(attributes, newest)]


def _read_gauge_values(series: _MergedSeries, mode: str, factor: float) -> list[_GaugeValue]:
    """Return the values that count in a mode. Only `last` includes workers that have exited."""
    has_time = mode in {"last", "live_last"}
    values = []
    for location in series.locations:
        if mode == "last" or location.is_live:
            slot, _, first_cell = location
            value = slot.cells[first_cell]
            time = slot.cells[first_cell + 1] if has_time else 0.0
            if time or not isnan(value):
                values.append((slot.number, value * factor, time))
    return values


_COMBINE: Final[Mapping[str, Callable[[Iterable[float]], float]]] = {
    "sum": sum,
    "max": max,
    "min": min,
}
