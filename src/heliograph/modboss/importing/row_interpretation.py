# SPDX-License-Identifier: Apache-2.0
"""Parses a sheet's rows into table entries, recording assumptions, ambiguities and skipped rows."""

from __future__ import annotations

import itertools
import math
import re
from fractions import Fraction
from typing import TYPE_CHECKING, Final

from heliograph import EMPTY
from heliograph.modboss.importing.cells import (
    FINE_RESOLUTION_UNITS,
    NO_UNIT,
    PRINTF_FORMAT,
    Scaling,
    addresses_of,
    example_in,
    flags_of,
    has_negative_minimum,
    is_numeric,
    is_unit,
    lists_several_addresses,
    mentions_bits,
    missing_sentinel_of,
    names_other_compound_unit,
    protocol_addresses_in,
    scale_hint_in,
    scale_in_prose,
    scale_of,
    states_of,
    to_number,
    unit_of,
    without_thousands_separators,
)
from heliograph.modboss.importing.headings import (
    Overrides,
    Role,
    count_header_rows,
    merge_header_rows,
)
from heliograph.modboss.importing.register_table import QUOTIENT, RegisterTable, table_of
from heliograph.modboss.importing.register_types import (
    encoding_of,
    is_object_type,
    object_type_in_title,
    order_of,
    parse_object_type,
)
from heliograph.modboss.importing.sheets import MAX_ROWS, Sheet
from heliograph.modboss.importing.table_entries import (
    Header,
    ParsedTable,
    TableEntry,
    fill_sizes,
    find_factors,
)
from heliograph.modboss.importing.text_tables import Aligned

if TYPE_CHECKING:
    from heliograph.modboss.object_types import ObjectType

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
_BIT: Final = re.compile(r"bit ?([0-9]{1,2})", re.IGNORECASE)
# In a type column, `Bit16` is a width, whereas `Bit 3` is a position.
_BIT_POSITION: Final = re.compile(r"bit ?(?!(?:8|16|32|64)$)[0-9]{1,2}", re.IGNORECASE)
_IDENTIFYING_ROLES: Final[tuple[Role, ...]] = ("name", "address", "type")
# How the cells of each role scale a value. Later roles take precedence, except for `decimals`.
_SCALINGS: Final[dict[Role, Scaling]] = {
    "multiplier": "multiplier",
    "divisor": "divisor",
    "exponent": "exponent",
    "formula": "multiplier",
    "decimals": "decimals",
}
# In plain text, only a single space may separate the address from the name.
_ADDRESS_AND_NAME: Final = re.compile(r"([0-9]{3,}\.?|0x[0-9a-f]{2,}) ([^\W\d].*)", re.IGNORECASE)
# Contents of a scale or format column that don't affect the value.
_NEUTRAL_FORMATS: Final = NO_UNIT | {"raw", "duration", "utf8", "utf-8", "text"}
# Write function codes. A value that supports only these is write-only.
_WRITE_FUNCTION_CODES: Final = frozenset(
    {"5", "6", "15", "16", "05", "06", "0x05", "0x06", "0x0f", "0x10"}
)
# Parts of a type cell that change the value but are not applied, such as a scale or a swap.
_TYPE_MODIFIER: Final = re.compile(
    r"[*x×/÷] ?10+\b|\b0[.,]0*[125]|\bq[0-9]|fixed|mod ?10|magnitude|[0-9] ?[x×] ?[^\W\d]",
    re.IGNORECASE,
)
_ORDER_MODIFIER: Final = re.compile(r"swap|inver[st]|revers|lsw|lsb", re.IGNORECASE)
# A cell that holds nothing but one of these specifies the order, whichever column it is in.
_ORDER_LETTERS: Final = frozenset({"ABCD", "CDAB", "BADC", "DCBA"})
# Phrases in prose that hint at an offset.
_OFFSET_HINT: Final = re.compile(r"represent|= ?\[|\boffset:? ?-?[0-9]", re.IGNORECASE)


def parse_rows(sheet: Sheet, overrides: Overrides = EMPTY) -> ParsedTable:
    """Parse the rows under each header in a sheet."""
    return _RowParser(sheet, overrides).read()


def _is_array(entry: TableEntry, type_cell: str) -> bool:
    """Return whether an entry's type or count covers several of its codec's numbers."""
    width = re.fullmatch("(?:u?int|float)(16|32|64)", entry.codec or "")
    if width is None:
        return False
    # A count of twice the width is more likely to be in bytes.
    has_more_registers = (entry.count or 1) > 2 * int(width[1]) // 16
    return has_more_registers or re.search(r"(16|32|64) ?\[(?!1\])[0-9]+\]", type_cell) is not None


def _check_bit_type(entry: TableEntry) -> None:
    """Report a number under a title about bits, which may be a section such as `Heating coil`."""
    if entry.object_type not in {"coil", "discrete_input"}:
        return
    is_measurement = bool(entry.options.keys() & {"unit", "scale"})
    if is_measurement or re.search("16|32|64", entry.codec or ""):
        entry.add_review_note(f"the register type, since a title suggests {entry.object_type}")
    if is_measurement:
        entry.object_type = None


def _review_hints(entry: TableEntry) -> None:
    """Note the scales and offsets that an entry's text hints at, but that were not applied."""
    unit = entry.options.get("unit")
    hint = scale_hint_in(entry.notes, unit) or scale_hint_in(entry.title, unit)
    if hint and "scale" not in entry.options:
        entry.add_review_note(f"the scale, which the table lists as {hint!r}")
    if (match := _OFFSET_HINT.search(entry.notes)) and "offset" not in entry.options:
        excerpt = entry.notes[max(0, match.start() - 30) : match.end() + 30].strip(" ;")
        entry.add_review_note(f"the offset, which the table lists as {excerpt!r}")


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
        self._example = ""
        """The first scale that was found in prose."""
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
                self._table.columns = {}  # a new table starts that doesn't list registers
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
        for entry in self._parsed.entries:
            self._parse_notes(entry)
            if entry.adjacent_lines:
                entry.add_review_note(
                    f"whether {', '.join(map(repr, entry.adjacent_lines))} belongs to it"
                )
        find_factors(self._parsed)
        return self._parsed

    def _find_tables(self) -> dict[int, tuple[int, RegisterTable]]:
        """Return the number of header rows and the conventions of each table, by row index."""
        rows = self._sheet.rows
        header_sizes = [
            count_header_rows(row, next_row, self._overrides)
            for row, next_row in itertools.pairwise([*rows, []])
        ]
        tables = {}
        start = 0
        pages: dict[tuple[str | int, ...], list[RegisterTable]] = {}
        for index, size in enumerate(header_sizes):
            if not size or index < start:
                continue
            start = index + size
            end = next((later for later in range(start, len(rows)) if header_sizes[later]), None)
            titles = merge_header_rows(rows[index], rows[index + 1]) if size == 2 else rows[index]
            table = table_of(titles, rows[start:end], self._parsed, self._overrides)
            tables[index] = size, table
            pages.setdefault((*titles, *table.columns.get("address", [])), []).append(table)
        # Under a repeated header, the hexadecimal addresses of one page may have no letters.
        for same_header in pages.values():
            is_hexadecimal = any(table.hexadecimal for table in same_header)
            for table in same_header:
                table.hexadecimal = is_hexadecimal
        return tables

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
            self._type = object_type_in_title(line) or self._type
        self._signed |= re.search(r"\ball\b.{0,30}\bsigned\b", text, re.IGNORECASE) is not None
        is_about_checksum = re.search("crc|checksum", text, re.IGNORECASE)
        if not is_about_checksum and (word_order := order_of(text)) is not None:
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
            self._parsed.uses_protocol_addresses = True
        addresses = addresses_of(address, hexadecimal=self._table.hexadecimal)
        bit = _BIT.fullmatch(self._table.cell(row, "count"))
        function = self._table.cell(row, "function")
        object_type = parse_object_type(function)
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
            self._parsed.uses_protocol_addresses |= addresses[0] == 0 and self._sheet.text is None
            if name:
                self._parsed.reserved_rows += 1
            self._skip_row(number, name or text, "is reserved" if name else "has no name")
            return
        entry = TableEntry(number, name, row_type, addresses[0], None, None, notes=notes)
        if entry.object_type is None and re.search("[0-9]", function):
            entry.add_review_note(f"the function {function!r}")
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
        codes = {code.lower() for code in self._table.cells(row, "function") if code[0].isdecimal()}
        if not access and codes & _WRITE_FUNCTION_CODES:
            entry.options["mode"] = "w" if codes <= _WRITE_FUNCTION_CODES else "rw"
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
            if "type" in self._table.columns:
                entry.add_review_note(
                    f"the type {text!r}" if text else "the type, which is missing"
                )
            return
        encoding = encoding_of(text, entry.count)
        entry.codec = encoding.codec
        entry.has_width = encoding.has_known_width
        entry.length = encoding.characters
        for option in ("word_order", "byte_order"):
            if (order := getattr(encoding, option)) is not None:
                entry.options[option] = order
        if (
            encoding.codec is None
            and text.lower() not in _NEUTRAL_FORMATS
            and not is_object_type(text)
        ):
            entry.add_review_note(f"the type {text!r}")
        elif " " in text and is_unit(text.split(maxsplit=1)[0]) and self._sheet.text is not None:
            entry.add_review_note(f"the type and the unit, which share the cell {text!r}")
        else:
            self._review_type(entry, text, row)
        if entry.codec == "bcd":
            entry.count = entry.count or max(1, (entry.length or 16) // 16)
        if entry.codec == "boolean" and entry.object_type not in {"coil", "discrete_input"}:
            entry.codec = "uint16"
        if "ascii" in {cell.lower() for cell in self._table.cells(row, "unit")}:
            entry.codec = "text"
        elif (entry.codec or "").endswith("int16") and (entry.count or 1) > 1:
            entry.add_review_note(f"the {entry.count} registers, of which the type has one")
            entry.codec = f"{entry.codec}[]"
        elif _is_array(entry, text):
            entry.add_review_note("its other elements, since only the first one is imported")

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

    def _review_type(self, entry: TableEntry, text: str, row: list[str]) -> None:
        """Note what a row's type cells specify that its numeric codec doesn't reflect."""
        if entry.codec is None or not entry.codec.startswith(("int", "uint", "float")):
            return
        has_unknown_order = "word_order" not in entry.options and _ORDER_MODIFIER.search(text)
        if has_unknown_order or _TYPE_MODIFIER.search(text):
            entry.add_review_note(f"the type {text!r}")
        if entry.codec == "float64" and encoding_of(text, None).codec == "float32":
            entry.add_review_note("the size, which may be 4 bytes instead of 4 registers")
        for cell in filter(_BIT_POSITION.fullmatch, self._table.cells(row, "type")):
            entry.add_review_note(f"whether it is only {cell!r} of its register")
        opposite_sign = "signed" if entry.codec.startswith("uint") else "unsigned"
        if opposite_sign in map(str.lower, self._table.cells(row, "type")):
            entry.add_review_note("the sign, on which two columns disagree")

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
                if unit_and_step[0] and is_suspect and not is_unit(text):
                    entry.add_review_note(f"the unit {text!r}")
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
        for text in (entry.title, *entry.notes.split(" ; ")):
            in_brackets = re.search(r"[\[(]([^\])]{1,10})[\])]\s*$", text)
            if (
                unit is None
                and in_brackets
                and is_unit(in_brackets[1])
                and not _HALF_OR_PHASE.search(text)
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

    # -- Notes ------------------------------------------------------------------------------------

    def _parse_notes(self, entry: TableEntry) -> None:
        """Extract enums, flags, scales and missing-value sentinels from an entry's notes."""
        codec = entry.codec or ""
        options = entry.options
        is_wide = re.search("24|32|48|64", codec)
        if is_wide and (order := order_of(entry.notes)) is not None:
            options["word_order"] = order
        if codec.startswith("float") and scale_in_prose(f"{entry.title} ; {entry.notes}"):
            self._parse_prose_scale(entry)
            entry.add_review_note("the scale, which floats seldom have")
        elif codec.startswith("float"):
            _review_hints(entry)
        if not codec.startswith(("int", "uint")):
            return
        if (
            missing := missing_sentinel_of(entry.notes)
        ) is not None and missing.bit_length() <= int(codec.strip("uint[]")):
            options["missing"] = missing
        self._parse_prose_scale(entry)
        if options.keys() & {"unit", "scale"}:
            return
        if flags := flags_of(entry.notes):
            options["flags"] = flags
        elif mentions_bits(entry.notes):
            entry.add_review_note("what its bits mean")
        elif states := states_of(f"{entry.notes} ; {entry.title}"):
            options |= {"enum": states, "unlisted": "number"}

    def _parse_prose_scale(self, entry: TableEntry) -> None:
        """Extract a scale from prose, and check the vendor's examples against the columns."""
        options = entry.options
        text = f"{entry.title} ; {entry.notes}"
        if (prose_scale := scale_in_prose(text)) is not None:
            words, scale, unit = prose_scale
            column_unit = options.setdefault("unit", unit)
            if unit is None and column_unit is not None:
                unit_matches = not names_other_compound_unit(words, column_unit)
            else:
                unit_matches = column_unit in {unit, None}
            if unit_matches:
                if options.setdefault("scale", to_number(scale)) != to_number(scale):
                    entry.add_review_note(f"the scale, which contradicts the text: {words!r}")
                self._example = self._example or words
                self._parsed.guess(f"scales mentioned in the text, such as {self._example!r}")
            elif "scale" not in options:
                entry.add_review_note(f"the scale, which the table lists as {words!r}")
        elif not ("unit" in options or states_of(text)) and (
            bare_units := [note for note in entry.notes.split(" ; ") if is_unit(note)]
        ):
            options["unit"], step = unit_of(bare_units[0])  # the note consists only of the unit
            if step is not None:
                options.setdefault("scale", to_number(step))
        if (example := example_in(text)) is not None:
            words, scale, unit = example
            unit_matches = unit is None or options.setdefault("unit", unit) == unit
            effective_scale = (
                options.setdefault("scale", to_number(scale)) if unit_matches else None
            )
            if scale != 1 or effective_scale != 1:
                relation = "comes from" if effective_scale == to_number(scale) else "contradicts"
                entry.add_review_note(f"the scale, which {relation} the text: {words!r}")
        else:
            _review_hints(entry)
        if self._scales_are_merged and "scale" not in options and not entry.review_notes:
            entry.add_review_note("the scale, since a remark may belong to several rows")
        if options.get("unit") in FINE_RESOLUTION_UNITS and options.get("scale", 1) >= 10:
            entry.add_review_note(
                f"the scale, as steps of {options['scale']} {options['unit']} are unusual"
            )
        for option, default in (("unit", None), ("scale", 1)):
            if options.get(option) == default:
                options.pop(option, None)

    def _skip_row(self, number: int, name: str, reason: str) -> None:
        self._parsed.left_out.append(f"{self._sheet.name}, row {number}: {name[:60]!r} {reason}")
