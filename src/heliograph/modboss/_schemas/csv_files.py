# SPDX-License-Identifier: Apache-2.0
"""CSV device files, whether typed by hand or exported from a spreadsheet.

Spreadsheets use semicolons as delimiters in locales with a decimal comma, put line breaks inside
quoted cells, add empty rows and columns, and convert anything that resembles a date. A file is
either parsed as intended or rejected with an explanation. A malformed row does not prevent the
other rows from being validated.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from heliograph._util.files.problems import did_you_mean
from heliograph._util.files.reading_and_writing import decoded, read_bytes
from heliograph.modboss._object_types import OBJECT_TYPES
from heliograph.modboss._schemas.likely_mistakes import AMBIGUOUS
from heliograph.modboss._schemas.mapping_options import JOINING, Definition, is_comment_key
from heliograph.modboss._schemas.notation import (
    DECIMALS,
    cell,
    decimal,
    has_comma,
    is_list_continuation,
    may_have_thousands_separator,
    setting,
)
from heliograph.modboss._schemas.settings import OPTIONS, Settings
from heliograph.modboss.errors import Fault, SchemaError, shown

COLUMNS: Final = (
    "name",
    "type",
    "address",
    "count",
    "codec",
    "mode",
    "gap_safe",
    "unit",
    "scale",
    "offset",
    "missing",
    "minimum",
    "maximum",
    "word_order",
    "byte_order",
    "pad",
    "enum",
    "flags",
    "bits",
    "description",
    "meaning",
    "quantity",
    "kind",
    "display_name",
    "alarm_below",
    "alarm_above",
    "ignore_below",
    "ignore_above",
    "counter",
    "encoding",
    "parts",
    "zone",
    "unlisted",
    "shared",
    "bit",
    *JOINING,
)
"""The allowed columns, in any order. `name`, `type` and `address` are required."""

MAX_LINES: Final = 100_000
"""Maximum number of lines in a CSV file, about 100 times the largest known register map."""

_REQUIRED_COLUMNS: Final = ("name", "type", "address")
_LIST_COLUMNS: Final = frozenset({"enum", "flags", "bits"})
_DELIMITERS: Final = ",;\t|"
# A header such as `address (hex)`, whose cells are hexadecimal even without a prefix.
_HEXADECIMAL: Final = re.compile(r"(?i)(?:address[ _-]*\(?hex\w*\)?|hex[ _-]*address)")
_DIGITS: Final = re.compile(r"\b(?:0[xX])?([0-9a-fA-F]+)[hH]?\b")
_EMPTY: Final = re.compile(r'"\s*"')
_ROW: Final = re.compile(rf'[{_DELIMITERS}]\s*"?(?:{"|".join(OBJECT_TYPES)})"?\s*[{_DELIMITERS}]')
# Lines searched for the header row, which may be preceded by a title and schema options.
_MAX_TITLE_LINES: Final = 20
# Lines that one quoted cell may span.
_MAX_CELL_LINES: Final = 100
# Header errors reported before giving up.
_MAX_HEADER_ERRORS: Final = 20


class DeviceTable(NamedTuple):
    """The contents of a CSV file, before its mappings are validated."""

    name: str
    """The schema name, or an empty string if the file has none."""
    definitions: list[Definition]
    options: dict[str, Any]
    """The options of the schema."""
    faults: list[Fault]


class _Row(NamedTuple):
    """A row's first line number and its cells by column name."""

    line: int
    cells: dict[str, str]


def read_table(file: str) -> DeviceTable:
    """Read a CSV file."""
    return _CsvParser(file).read()


class _CsvParser:
    def __init__(self, file: str) -> None:
        self._file = file
        self._faults: list[Fault] = []
        self._delimiter = ","
        self._name = ""
        self._hexadecimal = False

    def read(self) -> DeviceTable:
        lines = self._read_text().split("\n")
        if len(lines) > MAX_LINES:
            self._reject(f"more than the {MAX_LINES:,} lines that are supported; split the file")
        header_index, declared_delimiter = self._find_header(lines)
        try:
            self._delimiter = declared_delimiter or _detect_delimiter(lines[header_index])
            header, end = self._parse_cells(lines, header_index)
        except csv.Error as error:
            self._reject(str(error), header_index + 1)
        columns = self._parse_columns(header, header_index + 1)
        options = self._parse_options(lines[:header_index])
        rows = [row for row in self._iter_rows(lines, end, columns) if self._is_complete(row)]
        return DeviceTable(self._name, self._build_definitions(rows), options, self._faults)

    def _find_header(self, lines: list[str]) -> tuple[int, str]:
        """Return the index of the header line, and the delimiter if the file declares one."""
        declared_delimiter = ""
        title_indexes: list[int] = []
        for index, text in enumerate(lines):
            if not _has_content(text):
                continue
            if not title_indexes and text.lower().startswith("sep="):
                # Excel's delimiter declaration, not a data row.
                declared_delimiter = text[4:5]
                if not declared_delimiter or declared_delimiter not in _DELIMITERS:
                    self._reject(
                        f"sep= names {declared_delimiter!r}; use a comma or a semicolon", index + 1
                    )
                continue
            names = {
                _normalize_column(heading.strip(' "'))
                for heading in text.split(declared_delimiter or _detect_delimiter(text))
            }
            if names.issuperset(_REQUIRED_COLUMNS):
                return index, declared_delimiter
            title_indexes.append(index)
            if len(title_indexes) == _MAX_TITLE_LINES:
                break
        if not title_indexes:
            self._reject(f"the file is empty; expected a header such as {_sample_header()}")
        return title_indexes[0], declared_delimiter

    def _parse_options(self, title: list[str]) -> dict[str, Any]:
        """Parse schema options, such as `word_order,little`, from the lines above the header."""
        options: dict[str, Any] = {}
        for line, text in enumerate(title, 1):
            if (pair := self._split_option(text, line)) is None:
                continue
            option, value = pair
            if option == "schema":
                self._name = value
                continue
            parsed = setting(value)
            if isinstance(parsed, dict) and isinstance(options.get(option), dict):
                parsed = options[option] | parsed
            _, faults = Settings().changed({option: parsed})
            for fault in faults:
                self._faults.append(replace(fault, where=f"{self._file}:{line}"))
            if not faults:
                options[option] = parsed
        return options

    def _split_option(self, text: str, line: int) -> tuple[str, str] | None:
        """Return the option and value on a line above the header, or None if it has none."""
        if not _has_content(text):
            return None
        try:
            label, *values = list(filter(None, self._split(text))) or [""]
        except csv.Error:
            return None  # treat it as a title
        if label.startswith("#"):  # a spreadsheet may have quoted the comment
            return None
        option = re.sub("[ -]+", "_", label.lower())
        # Titles don't contain underscores, so a label that has one was meant as an option.
        is_title = "_" not in label
        if option not in {"schema", *OPTIONS}:
            if not is_title and (fix := did_you_mean(option, OPTIONS)):
                self._record_error(f"there is no option {shown(label)}; {fix}", line)
            elif intended := _find_intended_option(label):
                fix = f"write {intended}{self._delimiter}VALUE, or start the line with #"
                self._record_ambiguity(f"this title looks like an option; {fix}", line)
            return None
        if len(values) > 1 and all("=" in value for value in values):
            return option, ";".join(values)  # the delimiter has split a list of pairs
        if len(values) == 1:
            return option, values[0]
        problem = f"{option} takes one value, but the line has {len(values)}"
        if not is_title:
            self._record_error(problem, line)
        elif values:
            self._record_ambiguity(f"{problem}; if it is a title, start it with #", line)
        return None

    # -- Text and cells ---------------------------------------------------------------------------

    def _read_text(self) -> str:
        try:
            raw = read_bytes(self._file)
        except OSError as failure:
            self._reject(f"cannot be read: {failure.strerror or failure}")
        except ValueError as failure:
            self._reject(f"{failure}; split it")
        if raw.startswith(b"PK\x03\x04"):
            self._reject(
                "it is a workbook; save its table as 'CSV UTF-8', or use `heliograph modbus import`"
            )
        try:
            text = decoded(raw)
        except UnicodeDecodeError as failure:
            # The code page cannot be detected, because many of them accept every byte.
            line = failure.object.count(b"\n", 0, failure.start) + 1
            byte = failure.object[failure.start]
            self._reject(
                f"byte 0x{byte:02x} is not valid UTF-8; save the file as 'CSV UTF-8'",
                line,
            )
        return text.replace("\r\n", "\n").replace("\r", "\n")

    def _parse_cells(self, lines: list[str], index: int) -> tuple[list[str], int]:
        """Return the cells of the row starting at `index`, and the next line's index."""
        text = lines[index]
        try:
            return self._split(text), index + 1
        except csv.Error as error:
            unfinished = error
        # A quoted cell may span several lines. If one of them looks like a row of its own, the
        # closing quote is missing, and continuing would swallow that row. Only text before a quote
        # is checked, because this row's own type may follow the closing quote.
        for end in range(index + 1, min(index + _MAX_CELL_LINES, len(lines))):
            if _ROW.search(lines[end].partition('"')[0]):
                break
            text = f"{text}\n{lines[end]}"
            if '"' not in lines[end]:
                continue
            try:
                return self._split(text), end + 1
            except csv.Error as error:
                if str(error) != str(unfinished):  # the quote is closed, but the cell is malformed
                    break
        raise unfinished

    def _split(self, text: str) -> list[str]:
        reader = csv.reader([text], delimiter=self._delimiter, strict=True, skipinitialspace=True)
        return [content.strip() for content in next(reader)]

    def _iter_rows(self, lines: list[str], index: int, columns: list[str]) -> Iterator[_Row]:
        while index < len(lines):
            begin = index
            index += 1
            if not _has_content(lines[begin]):
                continue
            try:
                cells, index = self._parse_cells(lines, begin)
            except csv.Error as error:
                text = f"{error}; put double quotes around a cell, and double any inside it"
                self._record_error(text, begin + 1)
                continue
            if (misalignment := self._alignment_error(cells, columns)) is not None:
                self._record_error(misalignment, begin + 1, columns=len(columns), cells=len(cells))
                continue
            named = zip(columns, cells, strict=False)
            yield _Row(
                begin + 1,
                {key: content for key, content in named if content and not is_comment_key(key)},
            )

    def _alignment_error(self, cells: list[str], columns: list[str]) -> str | None:
        """Return an error message if a row's cells don't line up with the columns."""
        for index, column in enumerate(columns[: len(cells) - 1]):
            if (
                column in _LIST_COLUMNS
                and cells[index]
                and is_list_continuation(column, cells[index + 1])
            ):
                return (
                    f"the list in {column} continues in the next cell because {self._delimiter!r} "
                    "is the delimiter; put double quotes around the list"
                )
        if any(cells[len(columns) :]):
            return f"{len(cells)} cells, but the header has {len(columns)} columns"
        for column, content in zip(columns, cells, strict=False):
            if content and not column:
                return f"{shown(content)} is in an unnamed column"
        return None

    # -- Columns and rows -------------------------------------------------------------------------

    def _parse_columns(self, header: list[str], line: int) -> list[str]:
        columns = [_normalize_column(heading) for heading in header]
        self._hexadecimal = any(map(_HEXADECIMAL.fullmatch, header))
        while columns and not columns[-1]:
            columns.pop()
        seen: set[str] = set()
        faults = []
        for column in columns:
            if not column:
                continue  # an unnamed column is allowed as long as its cells are empty
            if is_comment_key(column):
                continue
            if column in seen:
                faults.append((column, f"column {shown(column)} appears twice"))
            elif column not in COLUMNS:
                fix = did_you_mean(column, COLUMNS, f"there are {', '.join(COLUMNS)}")
                faults.append((column, f"there is no column {shown(column)}; {fix}"))
            seen.add(column)
            if len(faults) == _MAX_HEADER_ERRORS:
                faults.append((column, "there may be more errors; fix these first"))
                break
        else:
            for column in _REQUIRED_COLUMNS:
                if column not in seen:
                    text = (
                        f"column {column} is missing; expected a header such as {_sample_header()}"
                    )
                    faults.append((column, text))
        if faults:
            where = f"{self._file}:{line}"
            raise SchemaError(
                Path(self._file).stem,
                [Fault("unreadable", None, text, {"column": name}, where) for name, text in faults],
            )
        return columns

    def _is_complete(self, row: _Row) -> bool:
        """Return whether a row has all required cells, and record an error if not."""
        missing = [column for column in _REQUIRED_COLUMNS if column not in row.cells]
        if row.cells.keys() & {"add", "subtract"} and "address" in missing:
            missing.remove("address")  # a sum of other values has no address
        if missing:
            text = (
                f"{' and '.join(missing)} {'is' if len(missing) == 1 else 'are'} empty; a merged "
                "cell is saved in its first row only, so fill it in each row"
            )
            self._record_error(text, row.line)
        return not missing

    def _build_definitions(self, rows: list[_Row]) -> list[Definition]:
        numbers = [text for row in rows for column, text in row.cells.items() if column in DECIMALS]
        # Spreadsheets use semicolon delimiters in locales with a decimal comma. If any number has
        # a comma, a period may be a thousands separator.
        thousands_separators = "" if self._delimiter == ";" else ","
        if any(map(has_comma, numbers)):
            thousands_separators += "."
        elif self._delimiter == ";":
            self._check_periods(rows)
        definitions = []
        for line, cells in rows:
            where = f"{self._file}:{line}"
            options: dict[str, Any] = {}
            for column, text in cells.items():
                try:
                    normalized = decimal(text, thousands_separators) if column in DECIMALS else text
                    if column == "address" and self._hexadecimal:
                        normalized = _DIGITS.sub(r"0x\1", text)
                    options[column] = cell(column, normalized)
                except ValueError as error:
                    self._record_error(f"{column}: {error}", line)
            if self._hexadecimal:
                self._check_decimal_factors(cells, line)
            if len(options) == len(cells):
                name = options.pop("name", None)
                object_type = options.pop("type", None)
                address = options.pop("address", None)
                codec = options.pop("codec", None)
                definitions.append(Definition(name, object_type, address, codec, options, where))
        return definitions

    def _check_periods(self, rows: list[_Row]) -> None:
        """Reject the numbers with a period, if every period could be a thousands separator."""
        numbers = [
            (line, text)
            for line, cells in rows
            for column, text in cells.items()
            if column in DECIMALS and "." in text
        ]
        if all(may_have_thousands_separator(text) for _, text in numbers):
            for line, text in numbers:
                fix = f"write {text.replace('.', ',')} or {text.replace('.', '')}"
                self._record_ambiguity(f"{text} may have a thousands separator; {fix}", line)

    def _check_decimal_factors(self, cells: dict[str, str], line: int) -> None:
        """Reject the factor addresses that look hexadecimal next to an `address (hex)` column."""
        for column in ("scale_factor", "multiply_by"):
            for reference in map(str.strip, cells.get(column, "").split(";")):
                if reference.isdecimal() and len(reference) > 1:
                    text = f"{column} {reference} is decimal, unlike the address column"
                    self._record_ambiguity(f"{text}; write it in hexadecimal, with 0x", line)

    # -- Errors -----------------------------------------------------------------------------------

    def _record_error(self, text: str, line: int, **parameters: Any) -> None:
        where = f"{self._file}:{line}"
        self._faults.append(Fault("unreadable", None, text, parameters, where))

    def _record_ambiguity(self, text: str, line: int) -> None:
        self._faults.append(Fault(AMBIGUOUS, None, text, where=f"{self._file}:{line}"))

    def _reject(self, text: str, line: int | None = None) -> NoReturn:
        where = self._file if line is None else f"{self._file}:{line}"
        raise SchemaError(Path(self._file).stem, [Fault("unreadable", None, text, where=where)])


def _find_intended_option(label: str) -> str | None:
    """Return the option that a title resembles, as `Word order: little` and `WordOrder` do."""
    letters = re.sub("[^a-z]", "", label.lower())
    for option in OPTIONS:
        # An option of one word, such as `connection`, may well start a real title.
        if "_" in option and letters.startswith(option.replace("_", "")):
            return option
    return None


def _has_content(text: str) -> bool:
    """Return whether a line has content, as opposed to only empty cells or a comment."""
    text = _EMPTY.sub("", text).strip()
    return bool(text.strip(f" {_DELIMITERS}")) and not text.startswith("#")


def _normalize_column(text: str) -> str:
    """Normalize a header cell to a column name: `Alarm above` becomes `alarm_above`."""
    if _HEXADECIMAL.fullmatch(text):
        return "address"
    name = re.sub("[ -]+", "_", text.lower())
    return name if name in COLUMNS or is_comment_key(name) else text


def _detect_delimiter(text: str) -> str:
    return max(_DELIMITERS, key=text.count)


def _sample_header() -> str:
    return ",".join((*_REQUIRED_COLUMNS, "codec"))
