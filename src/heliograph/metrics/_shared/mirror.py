# SPDX-License-Identifier: Apache-2.0
"""Mirroring of a table's rows to the shared cells that all workers read.

A row keeps its own numbers, and every update is written to both. Reading the values back from the
cells would be slower than keeping that copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from heliograph._core import spans
from heliograph.metrics._definitions import Definition
from heliograph.metrics._points import OVERFLOW, TagValue
from heliograph.metrics._shared.exemplar_cells import EXEMPLAR_INTERVAL_NS, width_of, write_exemplar
from heliograph.metrics._shared.metric_identity import descriptive_fields, identity_of
lazy from heliograph.metrics._aggregators import Aggregator, Number, Row
lazy from heliograph.metrics._shared.slot_files import Slot


class Mirror:
    """The shared cells of one table's rows.

    `slot` returns this worker's slot, or None if it has none. `failed` is called with the error if
    a row can't be stored in the slot. `list_series` returns the attributes of a metric's series in
    all slots.
    """

    def __init__(
        self,
        aggregators: Sequence[Aggregator],
        slot: Callable[[], Slot | None],
        failed: Callable[[OSError], None],
        list_series: Callable[[Definition], Sequence[Mapping[str, TagValue]]],
    ) -> None:
        shared = [aggregator for aggregator in aggregators if not aggregator.external]
        self._aggregators = shared
        self._exemplar_offset = sum(len(aggregator.blank_cells()) for aggregator in shared)
        self._width = self._exemplar_offset + width_of(len(shared))
        self.declared: tuple[list[Any], list[Any], bool] = (
            [identity_of(aggregator.definition) for aggregator in shared],
            [descriptive_fields(aggregator.definition) for aggregator in shared],
            # Metrics of events are declared when a worker starts, and directly recorded metrics on
            # first use.
            not any(aggregator.definition.events for aggregator in shared),
        )
        self._slot = slot
        self._failed = failed
        self.list_series: Callable[[Definition], Sequence[Mapping[str, TagValue]]] = list_series
        self.restart()

    def restart(self) -> None:
        """Drop the reference to the slot, as a forked child must."""
        self.table: int | None = None
        """The table's index in the slot, or None if it has not been declared there."""
        self._adopted = False
        self.unshared_rows: list[Row] = []
        """Rows that could not be stored in the slot."""

    def declare(self) -> Slot | None:
        """Declare the table in this worker's slot if necessary, and return the slot."""
        slot = self._slot()
        if slot is not None and self.table is None:
            try:
                self.table = slot.declare_one(*self.declared)
            except OSError as failure:
                self._failed(failure)
                return None
        return slot

    def adopt(
        self,
        blank: Callable[[Mapping[str, TagValue]], Row],
        key: Callable[[Mapping[str, TagValue]], tuple[Any, ...] | None],
        rows: dict[tuple[Any, ...], Row],
    ) -> Row | None:
        """Add the rows of the slot's previous worker to `rows`, once. Return its overflow row.

        `key` returns the key for a row's attributes, or None if the table's tags have changed.
        """
        if self._adopted:
            return None
        self._adopted = True
        slot = self.declare()
        if slot is None:
            return None
        overflow = None
        for line in slot.series.rows:
            if line.table != self.table:
                continue
            is_overflow = line.attributes == {OVERFLOW: True}
            row_key = None if is_overflow else key(line.attributes)
            if not is_overflow and (row_key is None or row_key in rows):
                continue
            row = blank(line.attributes)
            row.start = line.start
            row.cells = slot.cells(line.at, self._width)
            for aggregator in self._aggregators:
                if aggregator.lasting:
                    row.numbers[aggregator.own] = aggregator.read_numbers(row.cells)
            if row_key is None:
                overflow = row
            else:
                rows[row_key] = row
        return overflow

    def begin(self, row: Row) -> None:
        """Allocate a new row's cells in the slot, or in private memory if that fails."""
        if not self._move_to_slot(row):
            row.cells = memoryview(bytearray(8 * self._width)).cast("d")
            for aggregator in self._aggregators:
                aggregator.clear(row.cells)
            self.unshared_rows.append(row)

    def place(self, rows: Iterable[Row] = ()) -> None:
        """Retry moving the unshared rows to the slot, and move `rows` there too."""
        pending = dict.fromkeys([*self.unshared_rows, *rows])  # a row moved twice would count twice
        self.unshared_rows = [row for row in pending if not self._move_to_slot(row)]

    def _move_to_slot(self, row: Row) -> bool:
        """Move a row's cells to the slot; return whether that succeeded."""
        slot = self.declare()
        if slot is None or self.table is None:
            return False
        row.start = spans.now()[1]  # the export must see that the series is new to the directory
        try:
            cells = slot.add(self.table, row.start, row.tags)
        except OSError as failure:
            self._failed(failure)
            return False
        if row.cells is not None:
            cells[:] = row.cells
        row.cells = cells
        return True

    def show(self, row: Row, span: tuple[int, int], values: Sequence[Number | None]) -> None:
        """Publish an observation as the row's exemplar, unless it already has a recent one."""
        now = spans.wall_clock()
        if now >= row.next_exemplar_time:
            row.next_exemplar_time = now + EXEMPLAR_INTERVAL_NS
            shared = [values[aggregator.place] or 0 for aggregator in self._aggregators]
            write_exemplar(row.cells, self._exemplar_offset, now, span, shared)
