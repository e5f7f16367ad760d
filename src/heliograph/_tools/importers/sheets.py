# SPDX-License-Identifier: Apache-2.0
"""Reads Excel workbooks, CSV files and plain text as rows of cells, expanding merged cells."""

from __future__ import annotations

import csv
import html
import itertools
import logging
import re
import unicodedata
import zipfile
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

from heliograph import EMPTY
from heliograph._tools.importers.headings import Overrides, count_header_rows, missing_name_heading
from heliograph._tools.importers.text_tables import Aligned, find_aligned_columns, split_columns
from heliograph._util.files.reading_and_writing import decoded, read_bytes
from heliograph._util.import_errors import Extra

_log: Final = logging.getLogger("heliograph.modboss")
MAX_ROWS: Final = 10_000
"""Maximum number of rows read per sheet. The longest known manuals have 3,000."""
MAX_COLUMNS: Final = 200
"""Maximum number of columns read per sheet. Sheets converted from PDFs have up to 70."""
MAX_UNPACKED: Final = 64 * 1024 * 1024
"""Maximum uncompressed workbook size in bytes. Loading takes several times as much memory."""

_DELIMITERS: Final = ",;\t|"
_MARKDOWN_RULE: Final = re.compile(r"\|[ :|-]*-[ :|-]*")


class TableError(ValueError):
    """A file cannot be imported. The message explains why."""


class Sheet(NamedTuple):
    """One sheet of a workbook, or a CSV file."""

    name: str
    rows: list[list[str]]
    text: Aligned | None = None
    """For plain text, the rows whose layout is ambiguous."""
    begins: frozenset[int] = frozenset()
    """Indexes of the lines above a Markdown rule such as `|---|`, where a new table starts."""


def read_sheets(path: str | Path, overrides: Overrides = EMPTY) -> list[Sheet]:
    """Read all sheets that are not hidden."""
    path = Path(path)
    try:
        raw = read_bytes(path)
    except OSError as error:
        raise TableError(f"{path} cannot be read: {error.strerror or error}") from None
    except ValueError as error:
        raise TableError(f"{path}: {error}; keep only the sheets with registers") from None
    if raw.startswith(b"PK\x03\x04"):
        return _read_workbook(path)
    if raw.startswith((b"\xd0\xcf\x11\xe0", b"%PDF")):
        raise TableError(f"{path} is an old workbook or a PDF; save its table as .xlsx or .csv")
    try:
        text = decoded(raw)
    except UnicodeDecodeError:
        raise TableError(f"{path} is not UTF-8; save it as 'CSV UTF-8' or as .xlsx") from None
    lines = text.splitlines(keepends=True)[:MAX_ROWS]
    non_blank = [index for index, line in enumerate(lines) if line.strip()]
    begins = frozenset(
        above
        for above, index in itertools.pairwise(non_blank)
        if _MARKDOWN_RULE.fullmatch(lines[index].strip())
    )
    try:
        # Blank out rules such as `|---|:--|` and `+----+---+`.
        table = _split_table(
            path.stem, [line if line.strip("|+:=- \t\r\n") else "" for line in lines], overrides
        )
        return [table._replace(begins=begins)] if table.text is None else [table]
    except csv.Error as error:
        raise TableError(f"{path} is not CSV: {error}") from None


def _split_table(name: str, lines: list[str], overrides: Overrides) -> Sheet:
    """Split lines with the delimiter that yields the most cells in rows of a consistent length."""

    def cells(rows: Iterable[list[str]]) -> int:
        counts = Counter(map(len, rows))
        return max(((count - 1) * frequency for count, frequency in counts.items()), default=0)

    def is_table(rows: list[list[str]]) -> bool:
        pairs = itertools.pairwise([*rows, []])
        return any(
            len(row) > 1 and count_header_rows(row, next_row, overrides) for row, next_row in pairs
        )

    readings = [[*csv.reader(lines, delimiter=delimiter)] for delimiter in _DELIMITERS]
    # Prefer a split with a header, because sample code in a manual may be full of commas.
    rows = max(readings, key=lambda rows: (is_table(rows), cells(rows)))
    has_header = is_table(rows) or missing_name_heading(rows, overrides) is not None
    is_text = cells(map(split_columns, lines)) > cells(rows) or not has_header
    text = find_aligned_columns(lines, overrides) if is_text else None
    rows = rows if text is None else text.rows
    return Sheet(name, [[_cell_text(cell) for cell in row[:MAX_COLUMNS]] for row in rows], text)


def _read_workbook(path: Path) -> list[Sheet]:
    with Extra("modbus", "reading workbooks"):
        from openpyxl import load_workbook  # noqa: PLC0415 - an optional package
    try:
        with zipfile.ZipFile(path) as archive:
            size = sum(member.file_size for member in archive.infolist())
        if size > MAX_UNPACKED:
            raise TableError(f"{path} has more than {MAX_UNPACKED >> 20} MiB when it is unpacked")
        # In read-only mode, a sheet is only parsed when its rows are read.
        with closing(load_workbook(path, read_only=True, data_only=True)) as workbook:
            visible = [sheet for sheet in workbook.worksheets if sheet.sheet_state == "visible"]
            expand_merged = all(hasattr(sheet, "_get_source") for sheet in visible)
            if not expand_merged:
                _log.warning(
                    "%s: merged cells are not expanded, because this version of openpyxl is "
                    "unsupported; unmerge and fill them, or install openpyxl 3.1",
                    path,
                )
            return [_read_worksheet(sheet, expand_merged=expand_merged) for sheet in visible]
    except TableError:
        raise
    except Exception as error:  # noqa: BLE001 - openpyxl raises anything for a damaged workbook
        raise TableError(f"{path} is not a readable workbook: {error}") from None


def _read_worksheet(sheet: Any, *, expand_merged: bool) -> Sheet:
    cells = [*sheet.iter_rows(max_row=MAX_ROWS, max_col=MAX_COLUMNS, values_only=True)]
    width = max(
        (number for row in cells for number, value in enumerate(row, 1) if value is not None),
        default=0,
    )
    rows = [[_cell_text(value) for value in row[:width]] for row in cells]
    for left, top, right, bottom in _merged_ranges(sheet) if expand_merged else ():
        merged = rows[top - 1 : bottom]
        text = [cell for row in merged[:1] for cell in row[left - 1 : left]]
        for row in merged:
            row[left - 1 : right] = text * len(row[left - 1 : right])
    return Sheet(sheet.title, rows)


def _merged_ranges(sheet: Any) -> Iterator[tuple[Any, ...]]:
    """Yield the boundaries of merged cells.

    openpyxl only exposes them when it also loads all styles, which takes minutes for a workbook
    converted from a PDF.
    """
    from openpyxl.utils import range_boundaries  # noqa: PLC0415 - an optional package

    with sheet._get_source() as source:
        for match in re.finditer(rb'mergeCell [^>]*\bref="([A-Z0-9:]+)"', source.read()):
            yield range_boundaries(match[1].decode())


# Chinese input methods produce full-width brackets, colons and digits, but the parsers need ASCII.
_FULL_WIDTH: Final = {0xFEE0 + code: code for code in range(0x21, 0x7F)}
# Between two numbers, `**` is a power instead of Markdown's emphasis.
_MARKUP: Final = re.compile(r"<!--.*?-->|`|(?<![0-9])\*\*|\*\*(?!\(?-?[0-9])")
# Tools that treat a column as floating-point export 40001 as `40001.0` or `4.0001E+04`. However,
# `1.000` may have a thousands separator.
_INTEGRAL_FLOAT: Final = re.compile(
    r"(?![1-9][0-9]{0,2}\.000$)[0-9]+\.0+|[0-9](\.[0-9]+)?[Ee]\+[0-9]{1,2}"
)


def _cell_text(value: Any) -> str:
    if value is None:
        return ""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    text = unicodedata.normalize("NFC", str(value)).translate(_FULL_WIDTH)
    text = _MARKUP.sub("", re.sub("<br ?/?>", "\n", html.unescape(text)))
    text = " ".join(text.replace("\n", " ; ").split())
    is_integral = _INTEGRAL_FLOAT.fullmatch(text) and float(text).is_integer()
    return f"{float(text):.0f}" if is_integral else text
