# SPDX-License-Identifier: Apache-2.0
"""Parses whitespace-aligned plain-text tables, such as text extracted from a PDF."""

from __future__ import annotations

import re
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from heliograph.modboss.importing.cells import is_numeric
from heliograph.modboss.importing.headings import count_header_rows, roles_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_TEXT: Final = re.compile(r"\S+(?: \S+)*")
_MIN_BLANK_FRACTION: Final = 0.9
"""The fraction of rows in which a position must be blank to separate two columns. It is below 1
because a long cell may overflow into the next column."""
_MAX_HEADER_LINES: Final = 6
"""Maximum number of header lines. Headings of narrow columns often wrap several times."""


class _Cell(NamedTuple):
    begin: int
    end: int
    text: str = ""

    def shared(self, other: _Cell) -> int:
        """Return the overlap in characters. A negative result is the distance between the cells."""
        return min(self.end, other.end) - max(self.begin, other.begin)


def split_columns(line: str) -> list[str]:
    """Split a line at runs of two or more spaces."""
    return [each.text for each in _split_cells(line)]


class Aligned(NamedTuple):
    """Lines of text split into rows, with one cell per table column."""

    rows: list[list[str]]
    between: set[int]
    """Indexes of lines that may belong to the row above or the row below."""
    headerless_rows: set[int]
    """Indexes of rows that have no header or don't match the preceding header."""
    shifted_rows: set[int]
    """Indexes of rows on a page that has fewer columns than the preceding header."""


def find_aligned_columns(lines: Sequence[str]) -> Aligned:
    """Find the columns of tables in plain text."""
    line_cells = [_split_cells(line) for line in lines]
    rows = [[" ".join(each.text for each in row)] for row in line_cells]
    between: set[int] = set()
    foreign: set[int] = set()
    shifted: set[int] = set()
    columns: list[_Cell] = []
    after = 0  # the line after the last data row so far
    for begin, end in _iter_sections(lines, line_cells):
        values = [at for at in range(begin, end) if _is_data_row(line_cells[at])]
        if not values:
            continue
        found = _find_columns([line_cells[at] for at in values])
        first = next(at for at in range(begin, end) if _is_row(line_cells[at]))
        header_lines, titles = _find_headings(
            line_cells[max(after, first - _MAX_HEADER_LINES) : first], found
        )
        after = values[-1] + 1
        if header_lines:
            columns = found
            rows[first - header_lines : first] = [titles, *[[""]] * (header_lines - 1)]
        places = _match_columns(found, columns)
        if places is not None:
            between |= _fill_rows(rows, line_cells, range(first, end), places)
            shifted |= {*values} if len(found) < len(columns) else set()
        else:
            foreign |= {at for at in range(first, end) if _is_row(line_cells[at])}
    return Aligned(rows, between, foreign, shifted)


def _split_cells(line: str) -> list[_Cell]:
    return [_Cell(each.start(), each.end(), each[0]) for each in _TEXT.finditer(line.expandtabs())]


def _is_data_row(row: list[_Cell]) -> bool:
    return len(row) > 1 and any(is_numeric(each.text) for each in row)


def _is_row(row: list[_Cell]) -> bool:
    """Return whether a line may be a table row.

    Its address may be separated from its name by only one space, or be alone on the line.
    """
    starts_with_number = bool(row) and re.match(
        r"[0-9]" if len(row) > 2 else r"[0-9]{3,}\.?$", row[0].text
    )
    return bool(starts_with_number) or _is_data_row(row)


def _iter_sections(
    lines: Sequence[str], line_cells: list[list[_Cell]]
) -> Iterator[tuple[int, int]]:
    """Yield the line range of each page or table, because each has its own column positions."""
    begin = above = 0  # the first line after the last value
    for at, row in enumerate(line_cells):
        if "\f" in lines[at] or (at and not row and not line_cells[at - 1]):
            yield begin, at
            begin = above = at
        elif _is_data_row(row):
            between = line_cells[max(above, at - _MAX_HEADER_LINES) : at]
            roles = roles_of([each.text for cells in between for each in cells])
            if above > begin and "address" in roles and len(roles) > 2:
                yield begin, above
                begin = above
            above = at + 1
    yield begin, len(line_cells)


def _find_columns(rows: list[list[_Cell]]) -> list[_Cell]:
    """Find the column boundaries: positions that are blank in almost every row."""
    filled = [0] * max(row[-1].end for row in rows)
    for row in rows:
        for cell in row:
            for at in range(cell.begin, cell.end):
                filled[at] += 1
    found: list[_Cell] = []
    at = 0
    for is_blank, places in groupby(
        filled, lambda count: count <= (1 - _MIN_BLANK_FRACTION) * len(rows)
    ):
        length = len([*places])
        if not is_blank:
            # A single space separates words, not columns.
            begin = found.pop().begin if found and found[-1].end == at - 1 else at
            found.append(_Cell(begin, at + length))
        at += length
    return found


def _find_headings(rows: list[list[_Cell]], columns: list[_Cell]) -> tuple[int, list[str]]:
    """Return the number of header lines above a table (0 if none) and the headings."""
    # Headings of narrow columns may be separated by a single space.
    words = [[word for cell in row for word in _split_words(cell)] for row in rows]
    best: tuple[int, list[str]] = (0, [])
    for size in range(1, len(rows) + 1):
        for cells, least in ((rows, len(rows[-size]) < 2), (words, 1)):
            assigned = [
                _assign_to_columns(texts, columns)
                for row, texts in zip(rows[-size:], cells[-size:], strict=True)
                # A line with one cell only continues the header if it is a keyword like `Address`.
                if len(row) != 1 or (len(row[0].text.split()) < 3 and roles_of([row[0].text]))
            ]
            titles = [" ".join(filter(None, each)) for each in zip(*assigned, strict=True)]
            extra_roles = len(roles_of(titles)) - len(roles_of(best[1]))
            # A line with a single cell only joins the header if it identifies another column.
            if count_header_rows(titles, []) and extra_roles >= least:
                best = size, titles
    return best


def _split_words(cell: _Cell) -> list[_Cell]:
    return [
        _Cell(cell.begin + each.start(), cell.begin + each.end(), each[0])
        for each in re.finditer(r"\S+", cell.text)
    ]


def _match_columns(found: list[_Cell], columns: list[_Cell]) -> list[_Cell] | None:
    """Align a page's columns with the header's columns, or return None if they don't match."""
    overlapping = [[each for each in found if each.shared(column) > 0] for column in columns]
    if [each for cells in overlapping for each in cells] == found and max(
        map(len, overlapping)
    ) == 1:
        return [cells[0] if cells else one for cells, one in zip(overlapping, columns, strict=True)]
    return found if len(found) == len(columns) else None


def _fill_rows(
    rows: list[list[str]], line_cells: list[list[_Cell]], places: range, columns: list[_Cell]
) -> set[int]:
    """Assign lines to columns, and return the lines that could belong to either adjacent row.

    Lines without numbers continue the previous row if all of them only fill columns that their
    previous row also fills. Otherwise, a row may start on the line above its address.
    """
    previous_row: list[str] = []
    fits: dict[int, bool] = {}
    last = places[0]
    for at in places:
        row = _assign_to_columns(line_cells[at], columns)
        if _is_row(line_cells[at]) or is_numeric(row[0]):
            previous_row, last = row, at
        elif not line_cells[at] or (
            len(line_cells[at]) == 1 and line_cells[at][0].begin < columns[0].end
        ):
            previous_row = []  # a blank line or a title ends the row
            continue
        else:
            fits[at] = bool(previous_row) and all(
                one for one, two in zip(previous_row, row, strict=True) if two
            )
        rows[at] = row
    is_clear = all(fits[at] for at in fits if at < last)
    return {at for at in fits if not (is_clear and fits[at])}


def _assign_to_columns(row: list[_Cell], columns: list[_Cell]) -> list[str]:
    """Assign each of a row's cells to the column that it overlaps most or is nearest to."""
    assigned: list[list[str]] = [[] for _ in columns]
    for cell in row:
        shared = [cell.shared(column) for column in columns]
        assigned[shared.index(max(shared))].append(cell.text)
    return [" ".join(each) for each in assigned]
