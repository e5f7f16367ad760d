# SPDX-License-Identifier: Apache-2.0
"""Register table entries, and inference from adjacent rows: word pairs, sizes and scale factors."""

from __future__ import annotations

import bisect
import itertools
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.importing.cells import FINE_RESOLUTION_UNITS, name_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from heliograph.modboss.object_types import ObjectType

UNTYPED_ASSUMPTION: Final = "where the table has no type, numbers are unsigned"


@dataclass(slots=True)
class TableEntry:
    """One value of the table."""

    row: int
    """The one-based row number."""
    title: str
    """The value's name as printed in the table."""
    object_type: ObjectType | None
    address: int
    """The address as printed in the table."""
    count: int | None
    """The number of registers, if known."""
    codec: str | None
    options: dict[str, Any] = field(default_factory=dict)
    notes: str = ""
    review_notes: list[str] = field(default_factory=list)
    """Details that were not understood or were inferred from prose, for the user to review."""
    adjacent_lines: list[str] = field(default_factory=list)
    """Adjacent lines of plain text that may belong to this entry."""
    length: int | None = None
    """The length in a string type, such as 16 in `STRING16`, in characters or in registers."""
    has_width: bool = True
    """Whether the type specifies a bit width, which `INT` does not."""
    can_be_negative: bool = False
    """Whether the table lists a negative minimum for the register's contents."""
    default_codec: str | None = None
    """The default codec, if the text above the table specifies one."""
    factor: str | None = None
    """Non-numeric content of the scale cell, such as the name of a scale factor register."""

    @property
    def registers(self) -> int:
        """The number of registers: the count if known, or else the size of the codec."""
        size = re.search("[0-9]+", self.codec or "")
        return self.count or (max(1, int(size[0]) // 16) if size else 1)

    def add_review_note(self, text: str) -> None:
        """Add a note for the user to review, unless it is a duplicate."""
        if text not in self.review_notes:
            self.review_notes.append(text)


@dataclass(slots=True)
class ParsedTable:
    """The entries and notes extracted from one sheet."""

    entries: list[TableEntry] = field(default_factory=list)
    guesses: dict[str, None] = field(default_factory=dict)
    """The assumptions made, as an ordered set."""
    left_out: list[str] = field(default_factory=list)
    skipped_addresses: list[int] = field(default_factory=list)
    """The addresses of rows that produced no entry."""
    unused: dict[str, None] = field(default_factory=dict)
    """The headings of unrecognized columns."""
    word_order: str | None = None
    """The word order, if the surrounding text specifies it."""
    uses_protocol_addresses: bool = False
    """Whether the table is known to use protocol addresses."""

    def guess(self, text: str) -> None:
        """Record an assumption, unless it is a duplicate."""
        self.guesses[text] = None


_HALF: Final = r"(.+?)[ _(-]*(?:\b|(?<=_))({})(?: ?(?:order|word|byte|16 ?bits?))*\)?\]?"
_HIGH: Final = re.compile(_HALF.format("h|hi|high|msb|msw"), re.IGNORECASE)
_LOW: Final = re.compile(_HALF.format("l|lo|low|lsb|lsw"), re.IGNORECASE)


def _join_halves(found: ParsedTable) -> None:
    """Merge adjacent rows that hold the high and low words of one number."""
    joined: list[TableEntry] = []
    for entry in found.entries:
        last = joined[-1] if joined else None
        if last is None or entry.address != last.address + 1 or not _merge_if_halves(last, entry):
            joined.append(entry)
            continue
        found.guesses["rows for the high and the low half of a number are one value"] = None
    found.entries = joined


def _merge_if_halves(last: TableEntry, entry: TableEntry) -> bool:
    """If two entries are the halves of one number, merge them into `last` and return True."""
    for first, second, order in ((_HIGH, _LOW, "big"), (_LOW, _HIGH, "little")):
        first_half, second_half = first.fullmatch(last.title), second.fullmatch(entry.title)
        if (
            first_half
            and second_half
            and re.sub(r"[\W_]", "", first_half[1].lower())
            == re.sub(r"[\W_]", "", second_half[1].lower())
            # `Vac low` and `Vac high` are thresholds, because a voltage fits in 16 bits.
            and not (
                first_half[2].lower() in {"low", "high"}
                and last.options.get("unit") in FINE_RESOLUTION_UNITS
            )
        ):
            signed = (last.codec or "uint16").startswith("int")
            last.title, last.count, last.has_width = first_half[1].strip(" [("), 2, True
            last.codec = "int32" if signed else "uint32"
            if re.search(r"\bfloat", f"{last.title} {last.notes}", re.IGNORECASE):
                last.codec = "float32"
            last.options |= {**entry.options, "word_order": order}
            last.review_notes += [
                each for each in entry.review_notes if each not in last.review_notes
            ]
            return True
    return False


_SCALE: Final = re.compile(r"(.+?)[ _-]*(?:s[ _]?f|scale factor) ?\d?", re.IGNORECASE)


def find_factors(found: ParsedTable) -> None:
    """Link values to their scale factor registers, if the table specifies no other scales.

    For example, `I_AC_Current_SF` holds the scale factor of `I_AC_CurrentA`.
    """
    factor_prefixes = {
        each.title: match[1].lower()
        for each in found.entries
        if (match := _SCALE.fullmatch(each.title)) is not None
    }
    if not factor_prefixes or any(each.factor or "scale" in each.options for each in found.entries):
        return
    for entry in found.entries:
        codec, title = entry.codec or "", entry.title.lower()
        if (
            not codec.startswith(("int", "uint"))
            or "unit" not in entry.options
            or entry.title in factor_prefixes
        ):
            continue
        if stems := [each for each in factor_prefixes if title.startswith(factor_prefixes[each])]:
            entry.factor = max(stems, key=len)
            found.guesses["registers named SF hold the scale factors of other registers"] = None
        else:
            entry.add_review_note("the scale, which another register may hold")


def fill_sizes(found: ParsedTable, *, has_short_type: bool, signed: bool) -> None:
    """Infer missing types and register counts, after merging high and low word rows.

    `signed` means that the text above the table declares all values signed. `has_short_type` means
    that the table calls 16-bit integers `SHORT`, in which case `INT` has 32 bits.
    """
    _join_halves(found)
    entries = [each for each in found.entries if "bit" not in each.options]
    step = _address_step(entries)
    # A string type's length is in characters, unless most address gaps suggest registers.
    texts = [
        (each.length, gap)
        for each, gap in _with_gaps(found)
        if each.codec == "text" and each.length and gap is not None
    ]
    registers = sum(length == gap for length, gap in texts)
    characters = sum((length + 1) // 2 == gap for length, gap in texts)
    for entry, gap in _with_gaps(found):
        if entry.object_type in {"coil", "discrete_input"}:
            continue
        if entry.codec == "text":
            _set_string_size(entry, gap, 1 if registers > characters else 2)
        elif entry.codec is None:
            codec = _guess_codec(entry, step, gap)
            has_sign = signed or entry.can_be_negative or re.search(r"(?i)\bsigned\b", entry.notes)
            entry.codec = codec.removeprefix("u") if has_sign else codec
            if codec == entry.default_codec:
                found.guesses[f"where the table has no type, it means {codec}"] = None
            elif not has_sign:
                found.guesses[UNTYPED_ASSUMPTION] = None
        elif not entry.has_width and (has_short_type or step in {2, 4}):
            entry.codec = entry.codec.replace("16", "32" if has_short_type else str(16 * step))
            found.guesses[
                "an INT has 32 bits" if has_short_type else "an INT has all its registers"
            ] = None
        if entry.can_be_negative and entry.codec and entry.codec.startswith("uint"):
            entry.codec = entry.codec.removeprefix("u")
            entry.add_review_note(
                "the sign, since the type is unsigned but the minimum is negative"
            )


def _address_step(entries: list[TableEntry]) -> int:
    """Return the smallest address step if it divides all other steps, or else 1."""
    steps = {after.address - before.address for before, after in itertools.pairwise(entries)}
    step = min((each for each in steps if each > 0), default=1)
    return 1 if any(each % step for each in steps) else step


def _with_gaps(found: ParsedTable) -> Iterator[tuple[TableEntry, int | None]]:
    """Yield each entry with the number of registers until the next row, or None if unknown."""
    others = sorted(found.skipped_addresses)
    for entry, after in itertools.zip_longest(found.entries, found.entries[1:]):
        at = bisect.bisect(others, entry.address)
        next_addresses = [*others[at : at + 1], *([after.address] if after is not None else [])]
        yield (
            entry,
            min(
                (each - entry.address for each in next_addresses if each > entry.address),
                default=None,
            ),
        )


def _set_string_size(entry: TableEntry, gap: int | None, characters: int) -> None:
    """Set a string's register count. `characters` is the number of length units per register."""
    if entry.count is None and entry.length is not None:
        entry.count = -(-entry.length // characters)
    if entry.count is None:
        entry.count = gap or 1
        entry.add_review_note("the length of this string, which the table omits")
    elif gap is not None and entry.count > gap:
        entry.count = min(gap, (entry.count + 1) // 2)  # the count was in characters


def _guess_codec(entry: TableEntry, step: int, gap: int | None) -> str:
    """Guess a codec from the register count."""
    if entry.count is None:
        entry.count = min(2, gap or 2) if entry.default_codec else step if step in {2, 4} else 1
    sizes = {1: "uint16", 2: entry.default_codec or "uint32", 4: "uint64"}
    if entry.count not in sizes:
        entry.add_review_note(f"what its {entry.count} registers hold")
    return sizes.get(entry.count, "text" if entry.count > 4 else "bytes")


def unique_names(entries: Iterable[TableEntry]) -> list[str]:
    """Generate a unique name for each entry."""
    names: list[str] = []
    used_names: set[str] = {"all"}
    for entry in entries:
        name = base = name_of(entry.title) or f"register_{entry.address}"
        if name in used_names:
            name = f"{base}_{entry.address}"
        while name in used_names:
            name += "_"
        used_names.add(name)
        names.append(name)
    return names
