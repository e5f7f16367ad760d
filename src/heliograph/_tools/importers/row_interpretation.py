# SPDX-License-Identifier: Apache-2.0
"""Parses a sheet's rows into table entries, recording assumptions, ambiguities and skipped rows."""

from __future__ import annotations

import itertools
import math
import re
from dataclasses import replace
from fractions import Fraction
from typing import Final

from heliograph import EMPTY
from heliograph._tools.importers.cells import (
    NO_UNIT,
    PLACEHOLDERS,
    PRINTF_FORMAT,
    Scaling,
    addresses_of,
    flags_of,
    has_negative_minimum,
    is_numeric,
    is_unit,
    lists_several_addresses,
    mentions_bits,
    protocol_addresses_in,
    scale_hint_in,
    scale_in_prose,
    scale_of,
    states_of,
    to_number,
    unit_of,
    without_thousands_separators,
)
from heliograph._tools.importers.common_names import is_qualifier
from heliograph._tools.importers.function_codes import (
    is_object_type,
    mode_of_functions,
    object_types_in_title,
    parse_object_type,
)
from heliograph._tools.importers.headings import (
    Overrides,
    Role,
    count_header_rows,
    merge_header_rows,
)
from heliograph._tools.importers.register_table import QUOTIENT, RegisterTable, table_of
from heliograph._tools.importers.register_types import encoding_of, word_order_in_prose
from heliograph._tools.importers.row_notes import apply_notes
from heliograph._tools.importers.sheets import MAX_ROWS, Sheet
from heliograph._tools.importers.table_entries import (
    Header,
    ParsedTable,
    TableEntry,
    fill_sizes,
    find_factors,
)
from heliograph._tools.importers.text_tables import Aligned
from heliograph.modboss._object_types import BITS, ObjectType

_WRITABLE: Final = re.compile(
    r"r ?/? ?w"
    r"|(?<!no[tn][ -])(?<!no )(?<!un)(?:w ?/? ?r|^w)(?!r?ite.?protect)"
    r"|(?<!nicht )(?<!nicht be)schreib(?!gesch)",
    re.IGNORECASE,
)
_WRITE_ONLY: Final = re.compile(r"w/?[o0]|write[ -]only", re.IGNORECASE)
_YES: Final = re.compile(r"y|yes|x|true|ja|oui|r/?w|w", re.IGNORECASE)
_RESERVED: Final = re.compile(
    r"reserved\b|reserve\b(?! (?!for\b)[^\W\d])|spare|unused|reserviert", re.IGNORECASE
)
# A number that is either 1 with three decimal places or 1000.
_AMBIGUOUS_THOUSAND: Final = re.compile(r"(?<![0-9.,])[1-9][0-9]{0,2}[.,]000(?![0-9])")
# An access mode followed by a type, as in `RW/UINT16`.
_ACCESS_AND_TYPE: Final = re.compile(r"(r|w|r ?/? ?w) ?/ ?(\w{3}.*)", re.IGNORECASE)
# Letters in brackets that look like the units hours, amperes and degrees Celsius.
_HALF_OR_PHASE: Final = re.compile(r"(?:[\[(]H|(?i:phase) ?[\[(][AC])[\])]\s*$")
# Words in brackets that are units of time, unless they follow a quantity as in `Voltage (min)`.
_PERIODS: Final = frozenset({"min", "hour", "day"})
_BIT: Final = re.compile(r"bit ?([0-9]{1,2})", re.IGNORECASE)
_IDENTIFYING_ROLES: Final[tuple[Role, ...]] = ("name", "address", "type")
# How the cells of each role scale a value. Later roles take precedence, except for `decimals`.
_SCALINGS: Final[dict[Role, Scaling]] = {
    "multiplier": "multiplier",
    "divisor": "divisor",
    "exponent": "exponent",
    "formula": "multiplier",
    "decimals": "decimals",
}
# The name of a register that holds a power of ten, such as `A_SF`.
_EXPONENT: Final = re.compile(r"s[ _]?f(?![a-z])|scale|exponent", re.IGNORECASE)
# In plain text, only a single space may separate the address from the name.
_ADDRESS_AND_NAME: Final = re.compile(r"([0-9]{3,}\.?|0x[0-9a-f]{2,}) ([^\W\d].*)", re.IGNORECASE)
# Contents of a scale or format column that don't affect the value.
_NEUTRAL_FORMATS: Final = NO_UNIT | {"raw", "duration", "utf8", "utf-8", "text"}
# A cell that holds nothing but one of these specifies the order, whichever column it is in.
_ORDER_LETTERS: Final = frozenset({"ABCD", "CDAB", "BADC", "DCBA"})


def parse_rows(sheet: Sheet, overrides: Overrides = EMPTY) -> ParsedTable:
    """Parse the rows under each header in a sheet."""
    return _RowParser(sheet, overrides).read()


def _is_array(entry: TableEntry) -> bool:
    """Return whether an entry's count covers several of its codec's numbers."""
    width = re.fullmatch("(?:u?int|float)(16|32|64)", entry.codec or "")
    # A count of twice the width is more likely to be in bytes.
    return width is not None and (entry.count or 1) > 2 * int(width[1]) // 16


def _check_bit_type(entry: TableEntry) -> None:
    """Report a number under a title about bits, which may be a section such as `Heating coil`."""
    if entry.object_type not in {"coil", "discrete_input"}:
        return
    is_measurement = bool(entry.options.keys() & {"unit", "scale"})
    if is_measurement or re.search("16|32|64", entry.codec or ""):
        entry.add_review_note(f"the register type, since a title suggests {entry.object_type}")
    if is_measurement:
        entry.object_type = None


class _RowParser:
    def __init__(self, sheet: Sheet, overrides: Overrides) -> None:
        self._overrides = overrides
        self._sheet = sheet
        self._text = sheet.text or Aligned([], set(), set(), set())
        self._pending: list[str] = []
        """Lines since the last row, which may belong to it or to the next row."""
        self._name_above = self._address_above = ""
        """The name and address on the last such line, because a row may start there."""
        # In plain text, a cell that spans several rows appears next to only one of them.
        self._scales_are_merged = False
        self._parsed = ParsedTable()
        self._table = RegisterTable()
        self._earlier_entries = 0
        """The number of entries from earlier tables."""
        self._type: ObjectType | None = (
            parse_object_type(sheet.name) if is_object_type(sheet.name) else None
        )
        self._codec: str | None = None
        self._signed = False
        self._ambiguous_title = ""
        """The last title about object types, if it names several."""
        self._title = ""
        """The last line of text, which may specify a scale for the rows below it."""

    def read(self) -> ParsedTable:
        rows = self._sheet.rows
        index = 0
        tables = self._find_tables()
        while index < len(rows):
            row = rows[index]
            if index in tables:
                header_rows, self._table = tables[index]
                self._earlier_entries = len(self._parsed.entries)
                if self._table.uses:
                    header = Header(self._sheet.name, index + 1, self._table.uses)
                    self._parsed.headers.append(header)
                index += header_rows
                continue
            if index in self._sheet.begins:
                # A new table starts that doesn't list registers.
                self._table = replace(self._table, columns={})
            index += 1
            texts = dict.fromkeys(filter(None, row))
            if index - 1 in self._text.between:
                self._collect_remarks(row)
                self._attach_stray_line(" ".join(texts))
                self._name_above = self._table.cell(row, "name")
                self._address_above = self._table.cell(row, "address")
                continue
            if index - 1 in self._text.headerless_rows:
                self._skip_row(index, " ".join(texts), "has no matching header")
                continue
            if len(row) > len(texts) == 1 and is_numeric(self._table.cell(row, "address")):
                self._skip_row(index, " ".join(texts), "has nothing but an address")
            elif len(texts) == 1 or not self._table.columns:
                if len(texts) == 1 or not any(map(is_numeric, texts)):
                    self._parse_title(" ".join(texts))
                elif len(texts) > 2:
                    self._skip_row(index, " ".join(texts), "has no matching header")
            elif texts:
                self._parse_row(index, row)
        if len(rows) == MAX_ROWS and (last := " ".join(filter(None, rows[-1]))):
            self._skip_row(MAX_ROWS, last, "is the last row that is read")
        fill_sizes(self._parsed, has_short_type=self._table.has_short_type, signed=self._signed)
        apply_notes(self._parsed, scales_are_merged=self._scales_are_merged)
        find_factors(self._parsed)
        return self._parsed

    def _find_tables(self) -> dict[int, tuple[int, RegisterTable]]:
        """Return the number of header rows and the conventions of each table, by row index."""
        rows = self._sheet.rows
        header_sizes = [
            count_header_rows(row, next_row, self._overrides)
            for row, next_row in itertools.pairwise([*rows, []])
        ]
        # Tables that repeat a header share their conventions, because one page may lack the
        # evidence for them, such as a hexadecimal address with a letter.
        headers: dict[int, tuple[str, ...]] = {}
        rows_by_header: dict[tuple[str, ...], list[list[str]]] = {}
        start = 0
        for index, size in enumerate(header_sizes):
            if not size or index < start:
                continue
            start = index + size
            end = start
            while end < len(rows) and not header_sizes[end] and end not in self._sheet.begins:
                end += 1
            titles = merge_header_rows(rows[index], rows[index + 1]) if size == 2 else rows[index]
            headers[index] = tuple(titles)
            rows_by_header.setdefault(headers[index], []).extend(rows[start:end])
        tables = {
            header: table_of(list(header), table_rows, self._parsed, self._overrides)
            for header, table_rows in rows_by_header.items()
        }
        return {index: (header_sizes[index], tables[header]) for index, header in headers.items()}

    def _attach_stray_line(self, text: str) -> None:
        """Attach a stray line of plain text to both the previous and the next entry."""
        for lines in [
            self._pending,
            *(entry.adjacent_lines for entry in self._parsed.entries[-1:]),
        ]:
            lines.append(text[:60])

    def _parse_title(self, text: str) -> None:
        """Extract defaults from a line of text above the table or between its rows."""
        self._title = text or self._title
        for line in text.split(" ; "):
            named = object_types_in_title(line)
            if len(named) == 1:
                self._type = named[0]
                self._ambiguous_title = ""
            elif named and self._type not in named:
                self._type = None
                self._ambiguous_title = line[:60]
        self._signed |= re.search(r"\ball\b.{0,30}\bsigned\b", text, re.IGNORECASE) is not None
        is_about_checksum = re.search("crc|checksum", text, re.IGNORECASE)
        if not is_about_checksum and (word_order := word_order_in_prose(text)) is not None:
            self._parsed.word_orders.add(word_order)
        if re.search(r"ieee.?754|floating.point|float ?32", text.lower()):
            self._codec = "float32"
        elif re.search(r"\b(?:integers?|(?:un)?signed\)?)$", text, re.IGNORECASE):
            self._codec = None  # a section of integers starts

    # -- One row ----------------------------------------------------------------------------------

    def _parse_row(self, number: int, row: list[str]) -> None:
        notes = self._collect_remarks(row)
        name, address, kind = self._reassemble(row)
        text = " ".join(dict.fromkeys(filter(None, row)))
        if self._table.has_thousands_separators:
            address = without_thousands_separators(address, always=True)
        if (requested := protocol_addresses_in(address)) is not None:
            address = requested
        addresses = addresses_of(address, hexadecimal=self._table.hexadecimal)
        bit = _BIT.fullmatch(self._table.cell(row, "count"))
        function = self._table.cell(row, "function")
        functions = self._table.cells(row, "function")
        object_types = [named for cell in functions if (named := parse_object_type(cell))]
        object_type = next(iter(object_types), None)
        default_type = parse_object_type(kind) if is_object_type(kind) else self._type
        row_type = object_type or default_type
        if bit is None and self._is_continuation(name, kind, address, addresses, row_type):
            self._parsed.entries[-1].notes += f" ; {name} ; {notes}"
            return
        if addresses is None:
            self._skip_row(
                number,
                name or text,
                f"has the address {address!r}" if address else "has no address",
            )
            return
        if not re.search(r"\w", name) or _RESERVED.match(name) or _RESERVED.match(kind):
            self._parsed.skipped_addresses.append(addresses[0])
            self._parsed.skips_address_zero |= addresses[0] == 0 and self._sheet.text is None
            if name:
                self._parsed.reserved_rows += 1
            self._skip_row(number, name or text, "is reserved" if name else "has no name")
            return
        entry = TableEntry(number, name, row_type, addresses[0], None, None, notes=notes)
        entry.has_protocol_address = self._table.has_protocol_addresses or requested is not None
        if entry.object_type is None and re.search("[0-9]", function):
            entry.add_review_note(f"the function {function!r}")
        if len(set(object_types)) > 1:
            entry.add_review_note("the register type, on which two columns disagree")
        if entry.object_type is None and self._ambiguous_title:
            self._parsed.ambiguous_titles[self._ambiguous_title] = None
        self._parsed.entries.append(entry)
        entry.adjacent_lines = self._pending
        self._pending = []
        entry.default_codec = self._codec
        if number - 1 in self._text.shifted_rows:
            entry.add_review_note("whether its cells are in the right columns")
        if bit is not None:
            entry.codec = "uint16"
            entry.options["bit"] = int(bit[1])
            return
        allowed = _ACCESS_AND_TYPE.fullmatch(kind)
        kind = allowed[2] if allowed else kind
        self._parse_size(entry, row, addresses[1])
        self._parse_type(entry, kind, row)
        self._parse_order(entry, row)
        if entry.count is None and not entry.codec and lists_several_addresses(address):
            entry.add_review_note(f"the size, since the address is {address!r}")
        self._parse_scale(entry, row)
        if object_type is None:
            _check_bit_type(entry)
        has_scale = "scale" in entry.options or self._table.columns.keys() & _SCALINGS.keys()
        if not has_scale and (hint := scale_hint_in(self._title, None)):
            entry.add_review_note(f"the scale, which the text above lists as {hint!r}")
        # With an offset or a negative scale, an unsigned register also yields negative values.
        if "offset" not in entry.options and entry.options.get("scale", 1) > 0:
            entry.can_be_negative = has_negative_minimum(self._table.cell(row, "minimum"), notes)
        access = self._table.cell(row, "access") or (allowed[1] if allowed else "")
        if _WRITABLE.search(access) or (self._table.yes_is_writable and _YES.fullmatch(access)):
            entry.options["mode"] = "w" if _WRITE_ONLY.fullmatch(access) else "rw"
        if not access and (mode := mode_of_functions(functions)):
            entry.options["mode"] = mode
        if "mode" in entry.options and not function and entry.object_type == "input_register":
            entry.add_review_note("the register type, since input registers are not writable")

    def _reassemble(self, row: list[str]) -> tuple[str, str, str]:
        """Return a row's name, address and type, undoing plain-text wrapping and merging."""
        name, address, kind = [self._table.cell(row, role) for role in _IDENTIFYING_ROLES]
        if re.fullmatch(r"[0-9]+ ?[-–~] ?[0-9]*", self._address_above):
            address = self._address_above + address  # a narrow cell wraps `3131-3132`
        if self._sheet.text is not None and (
            address_and_name := _ADDRESS_AND_NAME.fullmatch(address or name)
        ):
            address, name = address_and_name[1], f"{address_and_name[2]} {name if address else ''}"
        if not name and (kind or self._table.cell(row, "unit")):
            name = self._name_above
        self._name_above = self._address_above = ""
        return (name or self._table.cell(row, "description")).strip(" ;"), address, kind

    def _collect_remarks(self, row: list[str]) -> str:
        # A second name column, such as `Meaning` next to a code, may contain the unit and scale.
        descriptions = [self._table.cells(row, role) for role in ("description", "notes")]
        text = " ; ".join([*self._table.cells(row, "name")[1:], *itertools.chain(*descriptions)])
        self._scales_are_merged |= self._sheet.text is not None and scale_in_prose(text) is not None
        return text

    def _is_continuation(
        self,
        name: str,
        kind: str,
        address: str,
        addresses: tuple[int, int | None] | None,
        object_type: ObjectType | None,
    ) -> bool:
        """Return whether a row continues the previous entry with a state or another register."""
        last = (
            self._parsed.entries[-1] if len(self._parsed.entries) > self._earlier_entries else None
        )
        if last is None or "bit" in last.options:
            return False
        if addresses is None:
            return not (address or kind)
        if object_type and last.object_type and object_type != last.object_type:
            return False
        distance = addresses[0] - last.address
        is_same = name in {"", last.title}
        if 0 < distance < last.registers and last.codec != "text":
            return is_same or ("type" in self._table.columns and not kind)
        return distance == 0 and is_same

    def _parse_size(self, entry: TableEntry, row: list[str], end: int | None) -> None:
        table = self._table
        last_addresses = addresses_of(table.cell(row, "end_address"), hexadecimal=table.hexadecimal)
        end = end if last_addresses is None else last_addresses[0]
        count = table.cell(row, "count")
        if end is not None and end >= entry.address:
            entry.count = end - entry.address + 1
        elif (size := re.fullmatch("[^0-9]*([0-9]+)[^0-9]*", count)) is not None:
            entry.count = math.ceil(int(size[1]) * table.registers) or None
        elif re.search("[0-9]", count):
            entry.add_review_note(f"the size {count!r}")

    def _parse_type(self, entry: TableEntry, text: str, row: list[str]) -> None:
        if not text or (text.isdecimal() and self._table.types_are_numbered):
            if "type" in self._table.columns and entry.object_type not in BITS:
                entry.add_review_note(
                    f"the type {text!r}" if text else "the type, which is missing"
                )
            return
        # A second type column may have the sign or the width.
        cells = [text, *self._table.cells(row, "type")[1:]]
        text = " ".join(
            cell for cell in cells if cell.lower() not in PLACEHOLDERS and not is_object_type(cell)
        )
        encoding = encoding_of(text, entry.count)
        entry.codec = encoding.codec
        entry.has_width = encoding.has_known_width
        entry.length = encoding.characters
        for option in ("word_order", "byte_order"):
            if encoding.codec and (order := getattr(encoding, option)):
                entry.options[option] = order
        if " " in text and is_unit(text.split(maxsplit=1)[0]) and self._sheet.text is not None:
            entry.add_review_note(f"the type and the unit, which share the cell {text!r}")
        elif not encoding.is_understood and text.lower() not in _NEUTRAL_FORMATS:
            entry.add_review_note(f"the type {text!r}")
        if entry.codec == "float64" and encoding_of(text, None).codec == "float32":
            entry.add_review_note("the size, which may be 4 bytes instead of 4 registers")
        if entry.codec == "bcd":
            entry.count = entry.count or max(1, (entry.length or 16) // 16)
        if entry.codec == "boolean" and entry.object_type not in {"coil", "discrete_input"}:
            entry.codec = "uint16"
        if "ascii" in {cell.lower() for cell in self._table.cells(row, "unit")}:
            entry.codec = "text"
        elif (entry.codec or "").endswith("int16") and (entry.count or 1) > 1:
            entry.add_review_note(f"the {entry.count} registers, of which the type has one")
            entry.codec = f"{entry.codec}[]"
        elif _is_array(entry):
            note = "its other elements, since only the first one is imported"
            entry.add_review_note(note, affects_value=False)

    def _parse_order(self, entry: TableEntry, row: list[str]) -> None:
        """Apply the row's word and byte order, unless its type has already specified them."""
        order = self._table.cell(row, "word_order")
        if not order and entry.registers > 1 and entry.codec != "text":
            order = next((cell for cell in row if cell in _ORDER_LETTERS), "")
        if order and "word_order" not in entry.options:
            declared = encoding_of(order, None)
            if word_order := "little" if _YES.fullmatch(order) else declared.word_order:
                entry.options["word_order"] = word_order
                if declared.byte_order:
                    entry.options["byte_order"] = declared.byte_order
            elif entry.registers > 1 and order.lower() not in {"no", "false"}:
                entry.add_review_note(f"the order {order!r}")

    def _parse_unit_cells(
        self, entry: TableEntry, row: list[str]
    ) -> tuple[str | None, Fraction | None]:
        """Return the unit and resolution in the unit columns, and move other text to the notes."""
        unit: str | None = None
        step: Fraction | None = None
        for text in self._table.cells(row, "unit"):
            if text == entry.title:  # such as `V L1-N`
                unit = unit_of(text.split()[0])[0] if is_unit(text.split()[0]) else None
                continue
            unit_and_step = None if states_of(text) else unit_of(text)
            if not text[:1].isdigit() and (factor := scale_of(text)) is not None:
                unit_and_step = None, factor  # a format such as FIX2 in the unit column
            if unit_and_step is None or (
                unit_and_step == (None, None) and text.lower() not in _NEUTRAL_FORMATS
            ):
                entry.notes += f" ; {text}"
                if not (states_of(text) or flags_of(text)):
                    entry.add_review_note(f"the unit {text!r}")
            else:
                # An unknown unit may be `16 bits`, or a stray word from another plain-text column.
                is_suspect = (
                    self._table.units_have_steps
                    or self._sheet.text
                    or re.search("[0-9]{2}|0", text)
                )
                if unit_and_step[0] and is_suspect and not is_unit(re.sub(" ?/ ?10+$", "", text)):
                    may_hide_scale = bool(self._sheet.text or re.search("[0-9]", text))
                    entry.add_review_note(f"the unit {text!r}", affects_value=may_hide_scale)
                unit = unit or unit_and_step[0]
                step = step or unit_and_step[1]
        return unit, step

    def _parse_scale(self, entry: TableEntry, row: list[str]) -> None:
        """Parse the unit, scale and offset, whichever columns they are in."""
        unit, step = self._parse_unit_cells(entry, row)
        scale_cells = [
            (text, scaling)
            for role, scaling in _SCALINGS.items()
            for text in self._table.cells(row, role)
        ]
        for text in [*self._table.cells(row, "unit"), *(text for text, _ in scale_cells)]:
            if _AMBIGUOUS_THOUSAND.search(text):
                entry.add_review_note(f"the scale, since {text!r} may have a thousands separator")
        for text, scaling in scale_cells:
            factor = scale_of(text, scaling)
            if factor is not None:
                # Decimal places only affect display if there is a resolution or the type is float.
                is_display_format = scaling == "decimals" or PRINTF_FORMAT.fullmatch(text)
                if is_display_format and (step or "float" in (entry.codec or "")):
                    continue
                is_divisor = scaling == "divisor" and factor != 1 and not QUOTIENT.match(text)
                if is_divisor and self._table.has_mixed_divisors:
                    entry.add_review_note(f"the scale, since {text!r} may be a multiplier")
                if step not in {None, 1, factor} and factor != 1:
                    entry.add_review_note("the scale, on which two columns disagree")
                step = factor if factor != 1 or step is None else step
            elif is_unit(text):
                step_unit, resolution = unit_of(text)
                if unit not in {None, step_unit}:
                    entry.add_review_note("the unit, on which two columns disagree")
                if step is None and resolution is not None:
                    unit = step_unit  # `10 mV` is the resolution even if the unit column has `V`
                    step = resolution
                unit = unit or step_unit
            elif states_of(text) or mentions_bits(text):
                entry.notes += f" ; {text}"
            elif text.lower() not in _NEUTRAL_FORMATS:
                entry.factor = text
                entry.factor_is_exponent = scaling == "exponent" or bool(_EXPONENT.search(text))
        for text in (entry.title, *entry.notes.split(" ; ")):
            in_brackets = re.search(r"[\[(]([^\])]{1,10})[\])]\s*$", text)
            if (
                unit is None
                and in_brackets
                and is_unit(in_brackets[1])
                and not _HALF_OR_PHASE.search(text)
                and not (in_brackets[1].lower() in _PERIODS and is_qualifier(in_brackets[1], text))
            ):
                unit, unit_scale = unit_of(in_brackets[1])
                step = step or unit_scale
        if unit is not None:
            entry.options["unit"] = unit
        if step is not None and step != 1:
            entry.options["scale"] = to_number(step)
        if offset := self._table.cell(row, "offset"):
            added = scale_of(offset)
            if added is not None:
                entry.options["offset"] = to_number(added)
                if "scale" in entry.options:
                    self._parsed.guess("offsets are added after scaling, not to the raw value")
            elif offset.strip("0., -/"):
                entry.add_review_note(f"the offset {offset!r}")

    def _skip_row(self, number: int, name: str, reason: str) -> None:
        self._parsed.left_out.append(f"{self._sheet.name}, row {number}: {name[:60]!r} {reason}")
