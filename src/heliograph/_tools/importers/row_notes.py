# SPDX-License-Identifier: Apache-2.0
"""Applies the units, scales, enums and flags in an entry's notes, and flags what isn't decoded."""

from __future__ import annotations

import re
from typing import Final

from heliograph._tools.importers.cells import (
    FINE_RESOLUTION_UNITS,
    example_in,
    excerpt,
    flags_of,
    mentions_bits,
    missing_sentinel_of,
    names_other_compound_unit,
    scale_hint_in,
    scale_in_prose,
    states_of,
    to_number,
    unit_in_prose,
)
from heliograph._tools.importers.register_types import word_order_in_prose
from heliograph._tools.importers.table_entries import ParsedTable, TableEntry

_OFFSET_HINT: Final = re.compile(r"represent|= ?\[|\boffset:? ?-?[0-9]", re.IGNORECASE)
# Words which suggest that a register doesn't hold a plain integer. The last two alternatives are
# bit ranges such as `D15-8`, and layouts such as `HHMM` and `[AATT]`.
_ENCODING_HINT: Final = re.compile(
    r"\b(?:bcd|ascii|packed|bit ?(?:mask|field|map|wise)|ieee|float ?32|floating.point|hh:?mm)\b"
    r"|\bbinary\b(?! (?:input|output|sensor))"
    r"|\b[bd][0-9]{1,2} ?[-~:] ?[bd]?[0-9]{1,2}\b"
    r"|(?-i:\b([A-Z])\1([A-Z])\2\b)",
    re.IGNORECASE,
)
# In a wider number, these words describe the order instead.
_PART_HINT: Final = re.compile(
    r"\b(?:hi|high|higher|upper|lo|low|lower|first|second)[ -]?(?:byte|word|(?:8|16)[ -]?bit)"
    r"|\bms[bw]\b|\bbyte ?[0-9]\b|\b32[ -]?bit",
    re.IGNORECASE,
)
# In a title, a list of states follows a bracket, a colon or a line break, or starts at `0=`.
_STATES_IN_TITLE: Final = re.compile(r"(?:[(\[:;] ?[0-9]|^[0-9]+ ?[:=]|\b0 ?=).*")


def apply_notes(table: ParsedTable, *, scales_are_merged: bool) -> None:
    """Interpret the notes of every entry.

    `scales_are_merged` means that a scale next to one row may apply to its neighbors too.
    """
    for entry in table.entries:
        codec = entry.codec or ""
        is_wide = re.search("24|32|48|64", codec)
        if is_wide and (order := word_order_in_prose(entry.notes)) is not None:
            entry.options.setdefault("word_order", order)
            if entry.options["word_order"] != order:
                entry.add_review_note("the word order, which the text may contradict")
        if codec.startswith("float"):
            _apply_scale(entry, table)
            if scale_in_prose(entry.text):
                entry.add_review_note("the scale, which floats seldom have")
        elif codec.startswith(("int", "uint")):
            missing = missing_sentinel_of(entry.notes)
            if missing is not None and missing.bit_length() <= int(codec.strip("uint[]")):
                entry.options["missing"] = missing
            _apply_scale(entry, table)
            if scales_are_merged and "scale" not in entry.options and not entry.is_in_doubt:
                entry.add_review_note("the scale, since a remark may belong to several rows")
            _apply_states(entry)
            _review_encoding(entry)
        if entry.adjacent_lines:
            lines = ", ".join(map(repr, entry.adjacent_lines))
            entry.add_review_note(f"whether {lines} belongs to it")


def _apply_states(entry: TableEntry) -> None:
    """Turn a number without a unit into flags or an enum, if its notes list them."""
    if entry.options.keys() & {"unit", "scale"}:
        return
    if flags := flags_of(entry.notes):
        entry.options["flags"] = flags
        return
    if states := _find_states(entry):
        entry.options |= {"enum": states, "unlisted": "number"}
        if entry.options.get("missing") in states:  # a label such as `Invalid command`
            del entry.options["missing"]
    if states_of(entry.text).keys() - states.keys():
        entry.add_review_note("whether its name lists states", affects_value=False)


def _find_states(entry: TableEntry) -> dict[int, str]:
    """Return an entry's states, without mistaking a name such as `Stage 3 = booster` for one."""
    if mentions_bits(entry.title):  # the states are then those of one bit
        return {}
    # The notes repeat the title if the table has no separate column for names.
    remarks = f" ; {entry.notes} ; ".replace(f" ; {entry.title} ; ", " ; ")
    title_list = _STATES_IN_TITLE.search(entry.title)
    return states_of(remarks) or states_of(title_list[0] if title_list else "")


def _may_list_states(entry: TableEntry) -> bool:
    """Return whether a unit in an entry's text may be part of a label, as in `1: Time in s`."""
    return bool(_find_states(entry) or states_of(entry.text))


def _review_encoding(entry: TableEntry) -> None:
    """Flag an integer whose notes describe an encoding, which the import doesn't decode."""
    if entry.options.keys() & {"flags", "enum", "bit"}:
        return
    if mentions_bits(entry.notes):
        entry.add_review_note("what its bits mean", affects_value=False)
        return
    hint = _ENCODING_HINT.search(entry.text)
    if hint is None and entry.registers == 1:
        hint = _PART_HINT.search(entry.text)
    if hint is not None:
        entry.add_review_note(f"the encoding, since the table mentions {hint[0]!r}")


def _apply_scale(entry: TableEntry, table: ParsedTable) -> None:
    """Extract a unit and a scale from prose, and check the vendor's examples against them."""
    options = entry.options
    if (prose_scale := scale_in_prose(entry.text)) is not None:
        words, scale, unit = prose_scale
        column_unit = options.setdefault("unit", unit)
        if unit is None and column_unit is not None:
            unit_matches = not names_other_compound_unit(words, column_unit)
        else:
            unit_matches = column_unit in {unit, None}
        if unit_matches:
            if options.setdefault("scale", to_number(scale)) != to_number(scale):
                entry.add_review_note(f"the scale, which contradicts the text: {words!r}")
            table.first_prose_scale = table.first_prose_scale or words
            table.guess(f"scales mentioned in the text, such as {table.first_prose_scale!r}")
        elif "scale" not in options:
            entry.add_review_note(f"the scale, which the table lists as {words!r}")
    elif not ("unit" in options or _may_list_states(entry) or flags_of(entry.notes)):
        options["unit"], step = unit_in_prose(entry.text)
        if step is not None:
            options.setdefault("scale", to_number(step))

    if (example := example_in(entry.text)) is not None:
        words, scale, unit = example
        options["unit"] = options.get("unit") or unit
        unit_matches = unit in {None, options["unit"]}
        effective_scale = options.setdefault("scale", to_number(scale)) if unit_matches else None
        if scale != 1 or effective_scale != 1:
            relation = "comes from" if effective_scale == to_number(scale) else "contradicts"
            entry.add_review_note(f"the scale, which {relation} the text: {words!r}")
    else:
        _review_hints(entry)
    if options.get("unit") in FINE_RESOLUTION_UNITS and options.get("scale", 1) >= 10:
        entry.add_review_note(
            f"the scale, as steps of {options['scale']} {options['unit']} are unusual"
        )
    for option, default in (("unit", None), ("scale", 1)):
        if options.get(option) == default:
            options.pop(option, None)


def _review_hints(entry: TableEntry) -> None:
    """Flag the scales and offsets that an entry's text hints at, but that were not applied."""
    unit = entry.options.get("unit")
    hint = scale_hint_in(entry.notes, unit) or scale_hint_in(entry.title, unit)
    if hint and "scale" not in entry.options:
        entry.add_review_note(f"the scale, which the table lists as {hint!r}")
    if (match := _OFFSET_HINT.search(entry.notes)) and "offset" not in entry.options:
        entry.add_review_note(f"the offset, which the table lists as {excerpt(match)!r}")
