# SPDX-License-Identifier: Apache-2.0
"""The two files of a slot: memory-mapped cells with values, and JSON lines that describe them.

Each line is a list:

    ["table", AT, IDENTITIES, ABOUT]   metrics that share their tags; cell AT holds the time at
                                       which the slot's current worker declared them, or 0
    ["table", AT, IDENTITIES, ABOUT, true]
                                       the same for a metric that is declared on first use; until
                                       the current worker uses it, cell AT holds the negated time
                                       at which that worker took over
    ["about", TABLE, ABOUT]            a new description or version for that table's metrics
    [TABLE, AT, START, ATTRIBUTES]     a row of that table, whose cells start at AT

Cells are written before the line that refers to them, and a line is valid only once its newline
has been written.
"""

from __future__ import annotations

import json
import mmap
import os
from _thread import RLock
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf, nan
from pathlib import Path
from typing import Any, Final

from heliograph._core import spans
from heliograph.metrics._aggregators import assign_offsets, create_aggregator
from heliograph.metrics._points import TagValue
from heliograph.metrics._shared.exemplar_cells import width_of
from heliograph.metrics._shared.metric_identity import definition_of
lazy from heliograph.metrics._aggregators import Aggregator, Cells

HEADER: Final = (0.0, inf, -inf, nan)
"""The first cells of each slot. No series uses them, because workers of 0.12.0 overwrite them."""
_FIRST_CHUNK_CELLS: Final = 8192
"""The size of a file's first chunk, which is 64 KiB. Each further chunk is twice as large."""


class TableLine:
    """A parsed "table" line: metrics that share their tags."""

    def __init__(
        self, at: int, identities: Sequence[Any], about: Sequence[Any], on_use: bool = False
    ) -> None:
        self.declared: int = at  # the cell that holds the time of the declaration
        self.on_use: bool = on_use  # whether workers declare the metrics on first use
        self.identities: Sequence[Any] = identities
        self.about: Sequence[Any] = about
        definitions = [definition_of(*metric) for metric in zip(identities, about, strict=True)]
        self.aggregators: Sequence[Aggregator] = [
            create_aggregator(definition) for definition in definitions
        ]
        # The exemplar's cells follow those of the metrics.
        self.exemplar_offset: int = sum(
            len(aggregator.blank_cells()) for aggregator in assign_offsets(self.aggregators)
        )
        self.width: int = self.exemplar_offset + width_of(len(self.aggregators))


@dataclass(frozen=True, slots=True)
class RowLine:
    """One row of a table."""

    table: int
    at: int
    start: int
    attributes: Mapping[str, TagValue]


class SlotSeries:
    """The parsed contents of a slot's `.series` file, read incrementally."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.tables: list[TableLine] = []
        self.rows: list[RowLine] = []
        self.size: int = 0
        """The number of bytes parsed so far."""
        self.cell_count: int = 0
        """The number of cells up to the last one that a line refers to."""

    def read(self) -> bool:
        """Parse newly appended lines; return whether there were any.

        Raises:
            OSError: The file is unreadable or corrupt.
        """
        if self._file.stat().st_size <= self.size:
            return False
        with self._file.open("rb") as file:
            file.seek(self.size)
            added = file.read()
        # The last line is incomplete if the worker is still writing it, or died while doing so.
        end = added.rfind(b"\n") + 1
        try:
            for line in added[:end].splitlines():
                self.add(json.loads(line))
        except (ValueError, LookupError, TypeError) as failure:  # power loss leaves empty blocks
            raise corruption_error(self._file) from failure
        self.size += end
        return end > 0

    def add(self, line: Sequence[Any]) -> None:
        if line[0] == "table":
            table = TableLine(*line[1:])
            self.tables.append(table)
            self.cell_count = max(self.cell_count, table.declared + 1)
        elif line[0] == "about":
            self.tables[line[1]].about = line[2]
        else:
            row = RowLine(*line)
            self.rows.append(row)
            self.cell_count = max(self.cell_count, row.at + self.tables[row.table].width)


def corruption_error(file: Path) -> OSError:
    """Return the error for a slot's file whose contents are invalid."""
    return OSError(f"{file} is corrupt; stop the service, delete {file.parent} and start it again")


class Slot:
    """The writer for this process's slot. Its methods raise `OSError` if the disk is full."""

    def __init__(self, directory: Path, number: int) -> None:
        self.number: int = number
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_APPEND
        self._cells = os.open(directory / f"{number}.cells", flags, 0o600)
        try:
            self._lines = os.open(directory / f"{number}.series", flags, 0o600)
        except OSError:
            os.close(self._cells)
            raise
        self.series: SlotSeries = SlotSeries(directory / f"{number}.series")
        self._chunks: dict[int, Cells] = {}
        self._next_free_cell = len(HEADER)
        # Guards appends to the files, because tables with different locks all write here.
        self._append_lock = RLock()
        try:
            self._open()
        except OSError:
            self.close()
            raise

    def _open(self) -> None:
        self.series.read()
        # The previous worker may have died in the middle of a line.
        os.ftruncate(self._lines, self.series.size)
        tables = self.series.tables
        self._next_free_cell = max(len(HEADER), self.series.cell_count)
        self._grow(0)
        while _chunk_start(len(self._chunks)) < self._next_free_cell:
            self._grow(len(self._chunks))
        self._chunks[0][: len(HEADER)] = memoryview(array("d", HEADER))
        for row in self.series.rows:
            for aggregator in tables[row.table].aggregators:
                if not aggregator.lasting:
                    aggregator.clear(self.cells(row.at, tables[row.table].width))

    def close(self) -> None:
        """Close the files. Existing memory maps stay valid while they are referenced."""
        os.close(self._cells)
        os.close(self._lines)

    def _grow(self, number: int) -> None:
        """Map another chunk of the file, unless another thread already has.

        The chunk's blocks are written first. With a sparse file on a full disk, writing to the map
        would kill the process with SIGBUS.
        """
        with self._append_lock:
            if number in self._chunks:
                return
            start, end = (_chunk_start(number + step) * 8 for step in (0, 1))
            try:
                while (size := os.fstat(self._cells).st_size) < end:
                    os.write(self._cells, bytes(end - size))
            except OSError:
                os.ftruncate(self._cells, start)
                raise
            mapped = mmap.mmap(self._cells, end - start, offset=start)
            self._chunks[number] = memoryview(mapped).cast("d")

    def cells(self, at: int, width: int) -> Cells:
        number = 0
        while _chunk_start(number + 1) <= at:
            number += 1
        start = at - _chunk_start(number)
        return self._chunks[number][start : start + width]

    def _reserve(self, width: int) -> int:
        """Reserve consecutive cells within one chunk, and return their offset."""
        while True:
            chunk_count = len(self._chunks)
            start = _chunk_start(chunk_count - 1)
            end = _chunk_start(chunk_count)
            # These lines make no call, so no signal handler or thread can reserve the same cells.
            at = self._next_free_cell
            if at < start:  # noqa: PLR1730 - `max` is a call
                at = start  # the file has grown, so skip the rest of the previous chunk
            if at + width <= end:
                self._next_free_cell = at + width
                return at
            self._grow(chunk_count)

    def _append(self, *line: Any) -> None:
        text = f"{json.dumps(line)}\n".encode()
        size = len(text)
        with self._append_lock:
            try:
                while text:
                    text = text[os.write(self._lines, text) :]
            except OSError:
                os.ftruncate(self._lines, self.series.size)
                raise
            self.series.size += size
            self.series.add(line)

    def declare(self, tables: Sequence[tuple[Sequence[Any], Sequence[Any], bool]]) -> list[int]:
        """Declare this worker's tables, and retire those that only a previous worker had.

        Each table is a tuple of its metrics' identities, their descriptive fields (both from
        `metric_identity`), and whether it is declared on first use. Returns the tables' indexes.
        """
        numbers = [self.declare_one(*table) for table in tables]
        # Retire tables last. An undeclared metric is not reported, so a scrape could see a gap.
        for number, table in enumerate(self.series.tables):
            cell = self.cells(table.declared, 1)
            if number not in numbers and cell[0] > 0:
                cell[0] = -spans.wall_clock() if table.on_use else 0.0
        return numbers

    def declare_one(
        self, identities: Sequence[Any], about: Sequence[Any], on_use: bool = False
    ) -> int:
        """Declare one table, and return its index."""
        with self._append_lock:
            for number, table in enumerate(self.series.tables):
                if table.identities == identities:
                    if table.about != about:
                        self._append("about", number, about)
                    break
            else:
                at = self._reserve(1)
                flags = [True] if on_use else []
                self._append("table", at, identities, about, *flags)
                number = len(self.series.tables) - 1
        self.cells(self.series.tables[number].declared, 1)[0] = spans.wall_clock()
        return number

    def add(self, table: int, start: int, attributes: Mapping[str, TagValue]) -> Cells:
        """Allocate and return the cells of a new row."""
        layout = self.series.tables[table]
        at = self._reserve(layout.width)
        cells = self.cells(at, layout.width)
        cells[layout.exemplar_offset] = 0.0  # no exemplar
        for aggregator in layout.aggregators:
            aggregator.clear(cells)
        self._append(table, at, start, attributes)
        return cells


def _chunk_start(chunk: int) -> int:
    """Return the offset of a chunk's first cell."""
    return _FIRST_CHUNK_CELLS * ((1 << chunk) - 1)
