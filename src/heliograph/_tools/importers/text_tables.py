# SPDX-License-Identifier: Apache-2.0
"""Parses whitespace-aligned plain-text tables, such as text extracted from a PDF."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from heliograph._tools.importers.cells import is_numeric, scale_of
from heliograph._tools.importers.columns import CONTENT_DETECTORS, most_match
from heliograph._tools.importers.headings import (
    SCALE_ROLES,
    Overrides,
    Role,
    count_header_rows,
    roles_of,
)

_TEXT: Final = re.compile(r"\S+(?: \S+)*")
_MIN_BLANK_FRACTION: Final = 0.9
"""The fraction of rows in which a position must be blank to separate two columns. It is below 1
because a long cell may overflow into the next column."""
_MAX_HEADER_LINES: Final = 6
"""Maximum number of header lines. Headings of narrow columns often wrap several times."""
_NUMERIC_ROLES: Final = frozenset(
    {"address", "end_address", "count", "offset", "scale", *SCALE_ROLES}
)


class _Cell(NamedTuple):
    begin: int
    end: int
    text: str = ""

    def shared(self, other: _Cell) -> int:
        """Return the overlap in characters. A negative result is the distance between the cells."""
        return min(self.end, other.end) - max(self.begin, other.begin)


def split_columns(line: str) -> list[str]:
    """Split a line at runs of two or more spaces."""
    return [cell.text for cell in _split_cells(line)]


class Aligned(NamedTuple):
    """Lines of text split into rows, with one cell per table column."""

    rows: list[list[str]]
    between: set[int]
    """Indexes of lines that may belong to the row above or the row below."""
    headerless_rows: set[int]
    """Indexes of rows that have no header or don't match the preceding header."""
    shifted_rows: set[int]
    """Indexes of rows on a page that has fewer columns than the preceding header."""


def find_aligned_columns(lines: Sequence[str], overrides: Overrides) -> Aligned:
    """Find the columns of tables in plain text."""
    line_cells = [_split_cells(line) for line in lines]
    rows = [[" ".join(cell.text for cell in row)] for row in line_cells]
    between: set[int] = set()
    foreign: set[int] = set()
    shifted: set[int] = set()
    columns: list[_Cell] = []
    roles: list[Role] = []
    after = 0  # the line after the last data row so far
    for begin, end in _iter_sections(lines, line_cells, overrides):
        values = [index for index in range(begin, end) if _is_data_row(line_cells[index])]
        if not values:
            continue
        page_columns = _find_columns([line_cells[index] for index in values])
        first = next(index for index in range(begin, end) if _is_row(line_cells[index]))
        above = line_cells[max(after, first - _MAX_HEADER_LINES) : first]
        header_lines, titles = _find_headings(above, page_columns, overrides)
        if header_lines:
            page_columns = _with_empty_columns(page_columns, max(above[-header_lines:], key=len))
            header_lines, titles = _find_headings(above, page_columns, overrides)
        after = values[-1] + 1
        if header_lines:
            columns = page_columns
            roles = _role_per_column(titles, overrides)
            rows[first - header_lines : first] = [titles, *[[""]] * (header_lines - 1)]
        positions = _match_columns(page_columns, columns)
        if positions is None:
            positions = _match_by_content(
                page_columns, [line_cells[index] for index in values], roles
            )
        if positions is not None:
            between |= _fill_rows(rows, line_cells, range(first, end), positions)
            shifted |= {*values} if len(page_columns) < len(columns) else set()
        else:
            foreign |= {index for index in range(first, end) if _is_row(line_cells[index])}
    return Aligned(rows, between, foreign, shifted)


def _split_cells(line: str) -> list[_Cell]:
    return [
        _Cell(match.start(), match.end(), match[0]) for match in _TEXT.finditer(line.expandtabs())
    ]


def _is_data_row(row: list[_Cell]) -> bool:
    return len(row) > 1 and any(is_numeric(cell.text) for cell in row)


def _is_row(row: list[_Cell]) -> bool:
    """Return whether a line may be a table row.

    Its address may be separated from its name by only one space, or be alone on the line.
    """
    starts_with_number = bool(row) and re.match(
        r"[0-9]" if len(row) > 2 else r"[0-9]{3,}\.?$", row[0].text
    )
    return bool(starts_with_number) or _is_data_row(row)


def _iter_sections(
    lines: Sequence[str], line_cells: list[list[_Cell]], overrides: Overrides
) -> Iterator[tuple[int, int]]:
    """Yield the line range of each page or table, because each has its own column positions."""
    begin = above = 0  # the first line after the last value
    for index, row in enumerate(line_cells):
        if "\f" in lines[index] or (index and not row and not line_cells[index - 1]):
            yield begin, index
            begin = above = index
        elif _is_data_row(row):
            between = line_cells[max(above, index - _MAX_HEADER_LINES) : index]
            roles = roles_of([cell.text for cells in between for cell in cells], overrides)
            if above > begin and "address" in roles and len(roles) > 2:
                yield begin, above
                begin = above
            above = index + 1
    yield begin, len(line_cells)


def _find_columns(rows: list[list[_Cell]]) -> list[_Cell]:
    """Find the column boundaries: positions that are blank in almost every row."""
    filled = [0] * max(row[-1].end for row in rows)
    for row in rows:
        for cell in row:
            for position in range(cell.begin, cell.end):
                filled[position] += 1
    columns: list[_Cell] = []
    position = 0
    for is_blank, run in groupby(
        filled, lambda count: count <= (1 - _MIN_BLANK_FRACTION) * len(rows)
    ):
        length = len([*run])
        if not is_blank:
            # A single space separates words, not columns.
            begin = columns.pop().begin if columns and columns[-1].end == position - 1 else position
            columns.append(_Cell(begin, position + length))
        position += length
    return columns


def _with_empty_columns(columns: list[_Cell], headings: list[_Cell]) -> list[_Cell]:
    """Add a column for each heading that has no cells below it, so that it joins no neighbor."""
    empty = []
    for heading in headings:
        nearest = max(columns, key=heading.shared)
        # A heading may also miss its own column, if only one of them is right-aligned.
        if heading.shared(nearest) <= 0 and any(other.shared(nearest) > 0 for other in headings):
            empty.append(_Cell(heading.begin, heading.end))
    return sorted([*columns, *empty])


def _find_headings(
    rows: list[list[_Cell]], columns: list[_Cell], overrides: Overrides
) -> tuple[int, list[str]]:
    """Return the number of header lines above a table (0 if none) and the headings."""
    # Headings of narrow columns may be separated by a single space.
    words = [[word for cell in row for word in _split_words(cell)] for row in rows]
    best: tuple[int, list[str]] = (0, [])
    for size in range(1, len(rows) + 1):
        for cells, min_extra_roles in ((rows, len(rows[-size]) < 2), (words, 1)):
            assigned = [
                _assign_to_columns(texts, columns)
                for row, texts in zip(rows[-size:], cells[-size:], strict=True)
                # A line with one cell only continues the header if it is a keyword like `Address`.
                if len(row) != 1
                or (len(row[0].text.split()) < 3 and roles_of([row[0].text], overrides))
            ]
            titles = [" ".join(filter(None, parts)) for parts in zip(*assigned, strict=True)]
            extra_roles = len(roles_of(titles, overrides)) - len(roles_of(best[1], overrides))
            # A line with a single cell only joins the header if it identifies another column.
            if count_header_rows(titles, [], overrides) and extra_roles >= min_extra_roles:
                best = size, titles
    return best


def _split_words(cell: _Cell) -> list[_Cell]:
    return [
        _Cell(cell.begin + match.start(), cell.begin + match.end(), match[0])
        for match in re.finditer(r"\S+", cell.text)
    ]


def _match_columns(page_columns: list[_Cell], columns: list[_Cell]) -> list[_Cell] | None:
    """Align a page's columns with the header's columns, or return None if they don't match."""
    overlapping = [[cell for cell in page_columns if cell.shared(column) > 0] for column in columns]
    if [cell for cells in overlapping for cell in cells] == page_columns and max(
        map(len, overlapping)
    ) == 1:
        return [
            cells[0] if cells else column
            for cells, column in zip(overlapping, columns, strict=True)
        ]
    return page_columns if len(page_columns) == len(columns) else None


def _role_per_column(headings: list[str], overrides: Overrides) -> list[Role]:
    roles: list[Role] = ["unused"] * len(headings)
    for role, indexes in roles_of(headings, overrides).items():
        for index in indexes:
            roles[index] = role
    return roles


def _match_by_content(
    page_columns: list[_Cell], rows: list[list[_Cell]], roles: list[Role]
) -> list[_Cell] | None:
    """Align a continuation page whose columns have moved and on which some of them are empty.

    Returns the position of each of the header's columns, or None unless the page's cells fit the
    header's `roles` in exactly one way.
    """
    contents = [
        [cell for cell in cells if cell]
        for cells in zip(*(_assign_to_columns(row, page_columns) for row in rows), strict=True)
    ]
    numbered_roles = list(enumerate(roles))
    indexes = _first_fit(contents, numbered_roles)
    # The fit is unique if searching from the right yields the same columns.
    if not indexes or indexes != _first_fit(contents[::-1], numbered_roles[::-1])[::-1]:
        return None
    matched_roles = {roles[index] for index in indexes}
    if "address" not in matched_roles or not matched_roles & CONTENT_DETECTORS.keys():
        return None  # any list of numbers and words would fit

    # An empty column gets the gap between its neighbors, because a few rows may still fill it.
    matched = dict(zip(indexes, page_columns, strict=True))
    line_end = max(row[-1].end for row in rows)
    positions: list[_Cell] = []
    for index in range(len(roles)):
        begin = positions[-1].end if positions else 0
        end = next((matched[later].begin for later in indexes if later > index), line_end + 1)
        positions.append(matched.get(index, _Cell(begin, max(begin, end))))
    return positions


def _first_fit(contents: list[list[str]], roles: list[tuple[int, Role]]) -> list[int]:
    """Match each column to the next role that its cells fit. Return [] if one has no match."""
    remaining = iter(roles)
    indexes = []
    for cells in contents:
        index = next((index for index, role in remaining if _fits_role(cells, role)), None)
        if index is None:
            return []
        indexes.append(index)
    return indexes


def _fits_role(cells: list[str], role: Role) -> bool:
    if role in _NUMERIC_ROLES:
        return most_match(cells, lambda cell: is_numeric(cell) or scale_of(cell) is not None)
    if role in CONTENT_DETECTORS:
        return most_match(cells, CONTENT_DETECTORS[role])
    return not any(
        most_match(cells, matches) for matches in (is_numeric, *CONTENT_DETECTORS.values())
    )


def _fill_rows(
    rows: list[list[str]], line_cells: list[list[_Cell]], line_range: range, columns: list[_Cell]
) -> set[int]:
    """Assign lines to columns, and return the lines that could belong to either adjacent row.

    Lines without numbers continue the previous row if all of them only fill columns that their
    previous row also fills. Otherwise, a row may start on the line above its address.
    """
    previous_row: list[str] = []
    fits: dict[int, bool] = {}
    last = line_range[0]
    for index in line_range:
        row = _assign_to_columns(line_cells[index], columns)
        if _is_row(line_cells[index]) or is_numeric(row[0]):
            previous_row = row
            last = index
        elif not line_cells[index] or (
            len(line_cells[index]) == 1 and line_cells[index][0].begin < columns[0].end
        ):
            previous_row = []  # a blank line or a title ends the row
            continue
        else:
            fits[index] = bool(previous_row) and all(
                above for above, below in zip(previous_row, row, strict=True) if below
            )
        rows[index] = row
    is_clear = all(fits[index] for index in fits if index < last)
    return {index for index in fits if not (is_clear and fits[index])}


def _assign_to_columns(row: list[_Cell], columns: list[_Cell]) -> list[str]:
    """Assign each of a row's cells to the column that it overlaps most or is nearest to."""
    assigned: list[list[str]] = [[] for _ in columns]
    for cell in row:
        shared = [cell.shared(column) for column in columns]
        assigned[shared.index(max(shared))].append(cell.text)
    return [" ".join(texts) for texts in assigned]
