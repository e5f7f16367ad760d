# SPDX-License-Identifier: Apache-2.0
"""Parses a sheet's rows into table entries, recording assumptions, ambiguities and skipped rows."""

from __future__ import annotations

import itertools
import re
from typing import TYPE_CHECKING, Final

from heliograph.modboss.importing.cells import (
    FINE_RESOLUTION_UNITS,
    NO_UNIT,
    PRINTF_FORMAT,
    addresses_of,
    example_in,
    flags_of,
    has_negative_minimum,
    is_numeric,
    is_unit,
    mentions_bits,
    missing_sentinel_of,
    protocol_addresses_in,
    scale_in_prose,
    scale_of,
    states_of,
    unit_of,
    without_thousands_separators,
)
from heliograph.modboss.importing.headings import count_header_rows, merge_header_rows
from heliograph.modboss.importing.register_table import RegisterTable, table_of
from heliograph.modboss.importing.register_types import (
    encoding_of,
    is_object_type,
    object_type_in_title,
    order_of,
    parse_object_type,
)
from heliograph.modboss.importing.sheets import MAX_ROWS
from heliograph.modboss.importing.table_entries import (
    ParsedTable,
    TableEntry,
    fill_sizes,
    find_factors,
)
from heliograph.modboss.importing.text_tables import Aligned

if TYPE_CHECKING:
    from fractions import Fraction

    from heliograph.modboss.importing.headings import Role
    from heliograph.modboss.importing.sheets import Sheet
    from heliograph.modboss.object_types import ObjectType

_WRITABLE: Final = re.compile(r"r ?/? ?w|w ?/? ?r|write|schreib|^w", re.IGNORECASE)
_WRITE_ONLY: Final = re.compile(r"w[o0]|write[ -]only", re.IGNORECASE)
_YES: Final = re.compile(r"y|yes|x|true|ja|oui|r/?w|w", re.IGNORECASE)
_RESERVED: Final = re.compile(r"reserved?\b|spare|unused|reserviert", re.IGNORECASE)
# An access mode followed by a type, as in `RW/UINT16`.
_ACCESS_AND_TYPE: Final = re.compile(r"(r|w|r ?/? ?w) ?/ ?(\w{3}.*)", re.IGNORECASE)
_BIT: Final = re.compile(r"bit ?([0-9]{1,2})", re.IGNORECASE)
_IDENTIFYING_ROLES: Final[tuple[Role, ...]] = ("name", "address", "type")
# In plain text, only a single space may separate the address from the name.
_ADDRESS_AND_NAME: Final = re.compile(r"([0-9]{3,}\.?|0x[0-9a-f]{2,}) ([^\W\d].*)", re.IGNORECASE)
# Contents of a scale or format column that don't affect the value.
_NEUTRAL_FORMATS: Final = NO_UNIT | {"raw", "duration", "utf8", "utf-8", "text"}
# Write function codes. A value that supports only these is write-only.
_WRITE_FUNCTION_CODES: Final = frozenset(
    {"5", "6", "15", "16", "05", "06", "0x05", "0x06", "0x0f", "0x10"}
)
# Phrases in prose that hint at a scale factor or an offset.
_SCALE_HINT: Final = re.compile(
    r"d[ei]vided? by|multipl\w+ by|\b10+ times|10\^|[*x×/] ?10+\b|\bfa[ck]tor:? ?-?[0-9]",
    re.IGNORECASE,
)
_OFFSET_HINT: Final = re.compile(r"represent|= ?\[|\boffset:? ?-?[0-9]", re.IGNORECASE)


def parse_rows(sheet: Sheet) -> ParsedTable:
    """Parse the rows under each header in a sheet."""
    return _RowParser(sheet).read()


class _RowParser:
    def __init__(self, sheet: Sheet) -> None:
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

    def read(self) -> ParsedTable:
        rows, at = self._sheet.rows, 0
        headings = [count_header_rows(*each) for each in itertools.pairwise([*rows, []])]
        while at < len(rows):
            row = rows[at]
            if used := headings[at]:
                at += used
                end = next((each for each in range(at, len(rows)) if headings[each]), len(rows))
                self._earlier_entries = len(self._parsed.entries)
                titles = merge_header_rows(row, rows[at - 1]) if used == 2 else row
                self._table = table_of(titles, rows[at:end], self._parsed)
                continue
            if at in self._sheet.begins:
                self._table.columns = {}  # a new table starts that doesn't list registers
            at += 1
            texts = dict.fromkeys(filter(None, row))
            if at - 1 in self._text.between:
                self._collect_remarks(row)
                self._attach_stray_line(" ".join(texts))
                self._name_above = self._table.cell(row, "name")
                self._address_above = self._table.cell(row, "address")
                continue
            if at - 1 in self._text.headerless_rows:
                self._skip_row(at, " ".join(texts), "has no matching header")
                continue
            if len(row) > len(texts) == 1 and is_numeric(self._table.cell(row, "address")):
                self._skip_row(at, " ".join(texts), "has nothing but an address")
            elif len(texts) == 1 or not self._table.columns:
                if len(texts) == 1 or not any(map(is_numeric, texts)):
                    self._parse_title(" ".join(texts))
                elif len(texts) > 2:
                    self._skip_row(at, " ".join(texts), "has no matching header")
            elif texts:
                self._parse_row(at, row)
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

    def _attach_stray_line(self, text: str) -> None:
        """Attach a stray line of plain text to both the previous and the next entry."""
        for lines in [self._pending, *(each.adjacent_lines for each in self._parsed.entries[-1:])]:
            lines.append(text[:60])

    def _parse_title(self, text: str) -> None:
        """Extract defaults from a line of text above the table or between its rows."""
        for line in text.split(" ; "):
            self._type = object_type_in_title(line) or self._type
        self._signed |= re.search(r"\ball\b.{0,30}\bsigned\b", text, re.IGNORECASE) is not None
        self._parsed.word_order = order_of(text) or self._parsed.word_order
        if re.search(r"ieee.?754|floating.point|float ?32", text.lower()):
            self._codec = "float32"
        elif re.search(r"\bintegers?$", text, re.IGNORECASE):  # a section of integers starts
            self._codec = None

    # -- One row ----------------------------------------------------------------------------------

    def _parse_row(self, number: int, row: list[str]) -> None:
        notes = self._collect_remarks(row)
        name, address, kind = self._reassemble(row)
        text = " ".join(dict.fromkeys(filter(None, row)))
        if self._table.has_thousands_separators:
            address = without_thousands_separators(address, always=True)
        if (requested := protocol_addresses_in(address)) is not None:
            address, self._parsed.uses_protocol_addresses = requested, True
        place = addresses_of(address, hexadecimal=self._table.hexadecimal)
        bit = _BIT.fullmatch(self._table.cell(row, "count"))
        if bit is None and self._is_continuation(name, kind, address, place):
            self._parsed.entries[-1].notes += f" ; {name} ; {notes}"
            return
        if place is None:
            self._skip_row(
                number,
                name or text,
                f"has the address {address!r}" if address else "has no address",
            )
            return
        if not re.search(r"\w", name) or _RESERVED.match(name) or _RESERVED.match(kind):
            self._parsed.skipped_addresses.append(place[0])
            self._parsed.uses_protocol_addresses |= place[0] == 0 and self._sheet.text is None
            self._skip_row(number, name or text, "is reserved" if name else "has no name")
            return
        function = self._table.cell(row, "function")
        entry = TableEntry(
            number, name, parse_object_type(function), place[0], None, None, notes=notes
        )
        if entry.object_type is None:
            entry.object_type = parse_object_type(kind) if is_object_type(kind) else self._type
        self._parsed.entries.append(entry)
        entry.adjacent_lines, self._pending, entry.default_codec = self._pending, [], self._codec
        if number - 1 in self._text.shifted_rows:
            entry.add_review_note("whether its cells are in the right columns")
        if bit is not None:
            entry.codec, entry.options["bit"] = "uint16", int(bit[1])
            return
        allowed = _ACCESS_AND_TYPE.fullmatch(kind)
        kind = allowed[2] if allowed else kind
        self._parse_size(entry, row, place[1])
        self._parse_type(entry, kind, row)
        self._parse_scale(entry, row)
        # With an offset or a negative scale, an unsigned register also yields negative values.
        if "offset" not in entry.options and entry.options.get("scale", 1) > 0:
            entry.can_be_negative = has_negative_minimum(self._table.minimum(row), notes)
        access = self._table.cell(row, "access") or (allowed[1] if allowed else "")
        if _WRITABLE.search(access) or (self._table.yes_is_writable and _YES.fullmatch(access)):
            entry.options["mode"] = "w" if _WRITE_ONLY.fullmatch(access) else "rw"
        codes = {each.lower() for each in self._table.cells(row, "function") if each[0].isdecimal()}
        if not access and codes & _WRITE_FUNCTION_CODES:
            entry.options["mode"] = "w" if codes <= _WRITE_FUNCTION_CODES else "rw"

    def _reassemble(self, row: list[str]) -> tuple[str, str, str]:
        """Return a row's name, address and type, undoing plain-text wrapping and merging."""
        name, address, kind = [self._table.cell(row, each) for each in _IDENTIFYING_ROLES]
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
        descriptions = [self._table.cells(row, each) for each in ("description", "notes")]
        text = " ; ".join([*self._table.cells(row, "name")[1:], *itertools.chain(*descriptions)])
        self._scales_are_merged |= self._sheet.text is not None and scale_in_prose(text) is not None
        return text

    def _is_continuation(
        self, name: str, kind: str, address: str, place: tuple[int, int | None] | None
    ) -> bool:
        """Return whether a row continues the previous entry with a state or another register."""
        last = (
            self._parsed.entries[-1] if len(self._parsed.entries) > self._earlier_entries else None
        )
        if last is None or "bit" in last.options:
            return False
        if place is None:
            return not (address or kind)
        distance, is_same = place[0] - last.address, name in {"", last.title}
        if 0 < distance < last.registers and last.codec != "text":
            return is_same or ("type" in self._table.columns and not kind)
        return distance == 0 and is_same

    def _parse_size(self, entry: TableEntry, row: list[str], end: int | None) -> None:
        table = self._table
        last_addresses = addresses_of(table.cell(row, "last"), hexadecimal=table.hexadecimal)
        end, count = end if last_addresses is None else last_addresses[0], table.cell(row, "count")
        if end is not None and end >= entry.address:
            entry.count = end - entry.address + 1
        elif (size := re.fullmatch("[^0-9]*([0-9]+)[^0-9]*", count)) is not None:
            entry.count = -int(-int(size[1]) * table.registers // 1) or None
        elif re.search("[0-9]", count):
            entry.add_review_note(f"the size {count!r}")

    def _parse_type(self, entry: TableEntry, text: str, row: list[str]) -> None:
        if not text or (text.isdecimal() and self._table.types_are_numbered):
            if "type" in self._table.columns:
                entry.add_review_note(
                    f"the type {text!r}" if text else "the type, which is missing"
                )
            return
        found = encoding_of(text, entry.count)
        entry.codec, entry.has_width, entry.length = (
            found.codec,
            found.has_known_width,
            found.characters,
        )
        for option in ("word_order", "byte_order"):
            if (order := getattr(found, option)) is not None:
                entry.options[option] = order
        if (
            found.codec is None
            and text.lower() not in _NEUTRAL_FORMATS
            and not is_object_type(text)
        ):
            entry.add_review_note(f"the type {text!r}")
        if entry.codec == "bcd":
            entry.count = entry.count or max(1, (entry.length or 16) // 16)
        if entry.codec == "boolean" and entry.object_type not in {"coil", "discrete_input"}:
            entry.codec = "uint16"
        if "ascii" in {each.lower() for each in self._table.cells(row, "unit")}:
            entry.codec = "text"
        elif (entry.codec or "").endswith("int16") and (entry.count or 1) > 1:
            entry.add_review_note(f"the {entry.count} registers, of which the type has one")
            entry.codec = f"{entry.codec}[]"
        if (order := self._table.cell(row, "order")) and "word_order" not in entry.options:
            if (
                declared_order := "little" if _YES.fullmatch(order) else order_of(order)
            ) is not None:
                entry.options["word_order"] = declared_order
            elif entry.registers > 1 and order.lower() not in {"no", "false"}:
                entry.add_review_note(f"the order {order!r}")

    def _parse_scale(self, entry: TableEntry, row: list[str]) -> None:
        """Parse the unit, scale and offset, whichever columns they are in."""
        unit: str | None = None
        step: Fraction | None = None
        for text in self._table.cells(row, "unit"):
            if text == entry.title:  # such as `V L1-N`
                unit = unit_of(text.split()[0])[0] if is_unit(text.split()[0]) else None
                continue
            found = None if states_of(text) else unit_of(text)
            if not text[:1].isdigit() and (factor := scale_of(text)) is not None:
                found = None, factor  # a format such as FIX2 in the unit column
            if found is None or (found == (None, None) and text.lower() not in _NEUTRAL_FORMATS):
                entry.notes += f" ; {text}"
                if not (states_of(text) or flags_of(text)):
                    entry.add_review_note(f"the unit {text!r}")
            else:
                # An unknown unit may be `16 bits`, or a stray word from another plain-text column.
                is_sure = is_unit(text) or not (self._table.units_have_steps or self._sheet.text)
                if found[0] and not is_sure:
                    entry.add_review_note(f"the unit {text!r}")
                unit, step = unit or found[0], step or found[1]
        for text in self._table.cells(row, "scale") + self._table.cells(row, "formula"):
            factor = scale_of(text, self._table.scaling)
            if factor is not None:
                # Decimal places only affect display if there is a resolution or the type is float.
                is_shown = self._table.scaling == "digits" or PRINTF_FORMAT.fullmatch(text)
                if not (is_shown and (step or "float" in (entry.codec or ""))):
                    step = factor if factor != 1 or step is None else step
            elif is_unit(text):
                found = unit_of(text)
                unit, step = unit or found[0], step or found[1]
            elif states_of(text) or mentions_bits(text):
                entry.notes += f" ; {text}"
            elif text.lower() not in _NEUTRAL_FORMATS:
                entry.factor = text
        for text in (entry.title, *entry.notes.split(" ; ")):
            in_brackets = re.search(r"[\[(]([^\])]{1,10})[\])]\s*$", text)
            if unit is None and in_brackets is not None and is_unit(in_brackets[1]):
                unit, unit_scale = unit_of(in_brackets[1])
                step = step or unit_scale
        if unit is not None:
            entry.options["unit"] = unit
        if step is not None and step != 1:
            entry.options["scale"] = _to_number(step)
        if offset := self._table.cell(row, "offset"):
            added = scale_of(offset)
            if added is not None:
                entry.options["offset"] = _to_number(added)
            elif offset.strip("0., -/"):
                entry.add_review_note(f"the offset {offset!r}")

    # -- Notes ------------------------------------------------------------------------------------

    def _parse_notes(self, entry: TableEntry) -> None:
        """Extract enums, flags, scales and missing-value sentinels from an entry's notes."""
        codec, options = entry.codec or "", entry.options
        if codec.startswith("float") and scale_in_prose(f"{entry.title} ; {entry.notes}"):
            self._parse_prose_scale(entry)
            entry.add_review_note("the scale, which floats seldom have")
        if not codec.startswith(("int", "uint")):
            return
        if (
            missing := missing_sentinel_of(entry.notes)
        ) is not None and missing.bit_length() <= int(codec.strip("uint[]")):
            options["missing"] = missing
        if codec[-2:] != "16" and (order := order_of(entry.notes)) is not None:
            options["word_order"] = order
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
        options, text = entry.options, f"{entry.title} ; {entry.notes}"
        if (found := scale_in_prose(text)) is not None:
            words, scale, unit = found
            if options.setdefault("unit", unit) in {unit, None} or unit is None:
                options.setdefault("scale", _to_number(scale))
                self._example = self._example or words
                self._parsed.guess(f"scales mentioned in the text, such as {self._example!r}")
        elif not ("unit" in options or states_of(text)) and (
            bare_units := [each for each in entry.notes.split(" ; ") if is_unit(each)]
        ):
            options["unit"], step = unit_of(bare_units[0])  # the note consists only of the unit
            options["scale"] = 1 if step is None else _to_number(step)
        if (example := example_in(text)) is not None:
            words, scale, unit = example
            unit_matches = unit is None or options.setdefault("unit", unit) == unit
            effective_scale = (
                options.setdefault("scale", _to_number(scale)) if unit_matches else None
            )
            if scale != 1 or effective_scale != 1:
                relation = "comes from" if effective_scale == _to_number(scale) else "contradicts"
                entry.add_review_note(f"the scale, which {relation} the text: {words!r}")
        for option, pattern in (("scale", _SCALE_HINT), ("offset", _OFFSET_HINT)):
            hint = pattern.search(entry.notes)
            if hint is not None and option not in options and example is None:
                excerpt = entry.notes[max(0, hint.start() - 30) : hint.end() + 30].strip(" ;")
                entry.add_review_note(f"the {option}, which the table lists as {excerpt!r}")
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


def _to_number(scale: Fraction) -> int | float:
    return int(scale) if scale == int(scale) else float(scale)
