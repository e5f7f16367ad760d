# SPDX-License-Identifier: Apache-2.0
"""Register table entries, and inference from adjacent rows: word pairs, sizes and scale factors."""

from __future__ import annotations

import bisect
import itertools
import re
import shlex
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from heliograph._tools.importers.cells import FINE_RESOLUTION_UNITS
from heliograph._tools.importers.common_names import qualified_name_of
from heliograph.modboss._object_types import ObjectType
lazy from heliograph._tools.importers.headings import Role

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
    is_in_doubt: bool = False
    """Whether a review note questions the value that the entry decodes to."""
    adjacent_lines: list[str] = field(default_factory=list)
    """Adjacent lines of plain text that may belong to this entry."""
    length: int | None = None
    """The length in a string type, such as 16 in `STRING16`, in characters or in registers."""
    has_width: bool = True
    """Whether the type specifies a bit width, which `INT` does not."""
    has_protocol_address: bool = False
    """Whether the address is known to be the one that requests use."""
    can_be_negative: bool = False
    """Whether the table lists a negative minimum for the register's contents."""
    default_codec: str | None = None
    """The default codec, if the text above the table specifies one."""
    factor: str | None = None
    """Non-numeric content of the scale cell, such as the name of a scale factor register."""
    factor_is_exponent: bool = False
    """Whether the register that `factor` names holds a power of ten, unlike a ratio."""

    @property
    def text(self) -> str:
        """The title and the notes."""
        return f"{self.title} ; {self.notes}"

    @property
    def registers(self) -> int:
        """The number of registers: the count if known, or else the size of the codec."""
        size = re.search("[0-9]+", self.codec or "")
        return self.count or (max(1, int(size[0]) // 16) if size else 1)

    def add_review_note(self, text: str, *, affects_value: bool = True) -> None:
        """Add a note for the user to review, unless it is a duplicate.

        A note that doesn't affect the value only means that the import may be incomplete.
        """
        self.is_in_doubt |= affects_value
        if text not in self.review_notes:
            self.review_notes.append(text)


class ColumnUse(NamedTuple):
    """How the import used a column."""

    heading: str
    roles: tuple[Role, ...]
    """What the column supplied. This is `("unused",)` if it supplied nothing."""
    reason: str = ""
    """Why the column's role is in doubt."""
    alternatives: tuple[Role, ...] = ()
    """The other roles that a column in doubt may have."""

    @property
    def warning(self) -> str:
        """A message with the decision, the reason for doubt, and how to confirm or change it."""
        role = self.roles[0]
        first, *others = self.alternatives
        confirmation = shlex.quote(f"{self.heading}={role}")
        change = shlex.quote(f"{self.heading}={first}")
        if others:
            change += f" (or {', '.join(f'={other}' for other in others)})"
        decision = "not used" if role == "unused" else f"used as a {role}"
        return (
            f"the column {self.heading!r} is {decision}, because {self.reason}; "
            f"to confirm that, pass --column {confirmation}; to change it, pass --column {change}"
        )


class Header(NamedTuple):
    """The location and the columns of one table's header."""

    sheet: str
    row: int
    """The one-based row number."""
    columns: tuple[ColumnUse, ...]


@dataclass(slots=True)
class ParsedTable:
    """The entries and notes extracted from one sheet."""

    entries: list[TableEntry] = field(default_factory=list)
    guesses: dict[str, None] = field(default_factory=dict)
    """The assumptions made, as an ordered set."""
    ambiguous_titles: dict[str, None] = field(default_factory=dict)
    """The titles that name several object types, above rows that specify none."""
    first_prose_scale: str = ""
    """The first scale that was found in prose, as an example for the report."""
    left_out: list[str] = field(default_factory=list)
    reserved_rows: int = 0
    """The number of rows in `left_out` that the table marks as reserved."""
    headers: list[Header] = field(default_factory=list)
    skipped_addresses: list[int] = field(default_factory=list)
    """The addresses of rows that produced no entry."""
    unused: dict[str, None] = field(default_factory=dict)
    """The headings of unrecognized columns."""
    word_orders: set[str] = field(default_factory=set)
    """The word orders that the surrounding text specifies."""
    skips_address_zero: bool = False
    """Whether a row that produced no entry has the address 0, so numbering can't start at 1."""

    def guess(self, text: str) -> None:
        """Record an assumption, unless it is a duplicate."""
        self.guesses[text] = None


_HALF: Final = r"(.+?)[ _(-]*(?:\b|(?<=_))({})(?: ?(?:order|word|byte|16 ?bits?))*\)?\]?"
_HIGH: Final = re.compile(_HALF.format("h|hi|high|msb|msw"), re.IGNORECASE)
_LOW: Final = re.compile(_HALF.format("l|lo|low|lsb|lsw"), re.IGNORECASE)
_THRESHOLD: Final = re.compile(
    r"(?!.*(?:word|byte|order|bits?)\W*$).*(?:limit(?!ed)|threshold|alarm|warning|set ?point)",
    re.IGNORECASE,
)


def _join_halves(table: ParsedTable) -> None:
    """Merge adjacent rows that hold the high and low words of one number."""
    joined: list[TableEntry] = []
    for entry in table.entries:
        last = joined[-1] if joined else None
        if last is None or entry.address != last.address + 1 or not _merge_if_halves(last, entry):
            joined.append(entry)
            continue
        table.guesses["rows for the high and the low half of a number are one value"] = None
    table.entries = joined


def _merge_if_halves(last: TableEntry, entry: TableEntry) -> bool:
    """If two entries are the halves of one number, merge them into `last` and return True."""
    if not _can_be_halves(last, entry):
        return False
    for first, second, order in ((_HIGH, _LOW, "big"), (_LOW, _HIGH, "little")):
        first_half = first.fullmatch(last.title)
        second_half = second.fullmatch(entry.title)
        if not (first_half and second_half) or _letters(first_half[1]) != _letters(second_half[1]):
            continue
        # `Vac low` and `Vac high` are thresholds, because a voltage fits in 16 bits.
        if first_half[2].lower() in {"low", "high"}:
            if last.options.get("unit") in FINE_RESOLUTION_UNITS:
                continue
            # If two settings were merged, writing one of them would overwrite the other.
            is_writable = "mode" in last.options or "mode" in entry.options
            has_bare_suffix = last.title.rstrip(")]").endswith(first_half[2])
            is_setting = _THRESHOLD.match(last.title) or (is_writable and has_bare_suffix)
            if is_setting or ("unit" not in last.options and last.title.endswith(first_half[2])):
                last.add_review_note("whether it and the next row are the halves of one number")
            if is_setting:
                entry.add_review_note("whether it and the row above are the halves of one number")
                continue
        high, low = (last, entry) if order == "big" else (entry, last)
        is_signed = (high.codec or low.codec or "uint16").startswith("int")
        last.title = first_half[1].strip(" [(")
        last.notes += f" ; {entry.notes}"
        last.count = 2
        last.has_width = True
        last.can_be_negative |= entry.can_be_negative
        last.codec = "int32" if is_signed else "uint32"
        if re.search(r"\bfloat", f"{last.title} {last.notes}", re.IGNORECASE):
            last.codec = "float32"
        last.options |= {**entry.options, "word_order": order}
        for note in entry.review_notes:
            last.add_review_note(note, affects_value=entry.is_in_doubt)
        return True
    return False


def _can_be_halves(first: TableEntry, second: TableEntry) -> bool:
    """Return whether both entries are whole registers that agree on their unit and scale."""
    if first.object_type != second.object_type or first.object_type in {"coil", "discrete_input"}:
        return False
    if any(half.codec in {"int8", "uint8"} or "bit" in half.options for half in (first, second)):
        return False
    shared_options = {"unit", "scale"} & first.options.keys() & second.options.keys()
    return all(first.options[option] == second.options[option] for option in shared_options)


def _letters(title: str) -> str:
    return re.sub(r"[\W_]", "", title.lower())


_SCALE: Final = re.compile(r"(.+?)[ _-]*(?:s[ _]?f|scale factor) ?\d?", re.IGNORECASE)


def find_factors(table: ParsedTable) -> None:
    """Link values to their scale factor registers, if the table specifies no other scales.

    For example, `I_AC_Current_SF` holds the scale factor of `I_AC_CurrentA`.
    """
    factor_prefixes = {
        entry.title: match[1].lower()
        for entry in table.entries
        if (match := _SCALE.fullmatch(entry.title)) is not None
    }
    if not factor_prefixes or any(
        entry.factor or "scale" in entry.options for entry in table.entries
    ):
        return
    for entry in table.entries:
        codec = entry.codec or ""
        title = entry.title.lower()
        if (
            not codec.startswith(("int", "uint"))
            or "unit" not in entry.options
            or entry.title in factor_prefixes
        ):
            continue
        if stems := [
            factor for factor in factor_prefixes if title.startswith(factor_prefixes[factor])
        ]:
            entry.factor = max(stems, key=len)
            entry.factor_is_exponent = True
            table.guesses["registers named SF hold the scale factors of other registers"] = None
        else:
            entry.add_review_note("the scale, which another register may hold")


def fill_sizes(table: ParsedTable, *, has_short_type: bool, signed: bool) -> None:
    """Infer missing types and register counts, after merging high and low word rows.

    `signed` means that the text above the table declares all values signed. `has_short_type` means
    that the table calls 16-bit integers `SHORT`, in which case `INT` has 32 bits.
    """
    _join_halves(table)
    entries = [entry for entry in table.entries if "bit" not in entry.options]
    step = _address_step(entries)
    # A string type's length is in characters, unless most address gaps suggest registers.
    texts = [
        (entry.length, gap)
        for entry, gap in _with_gaps(table)
        if entry.codec == "text" and entry.length and gap is not None
    ]
    registers = sum(length == gap for length, gap in texts)
    characters = sum((length + 1) // 2 == gap for length, gap in texts)
    for entry, gap in _with_gaps(table):
        if entry.object_type in {"coil", "discrete_input"}:
            continue
        if entry.codec == "text":
            _set_string_size(entry, gap, 1 if registers > characters else 2)
        elif entry.codec is None:
            codec = _guess_codec(entry, step, gap)
            has_sign = signed or entry.can_be_negative or re.search(r"(?i)\bsigned\b", entry.notes)
            entry.codec = codec.removeprefix("u") if has_sign else codec
            if codec == entry.default_codec:
                table.guesses[f"where the table has no type, it means {codec}"] = None
            elif not has_sign:
                table.guesses[UNTYPED_ASSUMPTION] = None
        elif not entry.has_width and (has_short_type or step in {2, 4}):
            entry.codec = entry.codec.replace("16", "32" if has_short_type else str(16 * step))
            table.guesses[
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
    step = min((distance for distance in steps if distance > 0), default=1)
    return 1 if any(distance % step for distance in steps) else step


def _with_gaps(table: ParsedTable) -> Iterator[tuple[TableEntry, int | None]]:
    """Yield each entry with the number of registers until the next row, or None if unknown."""
    others = sorted(table.skipped_addresses)
    for entry, after in itertools.zip_longest(table.entries, table.entries[1:]):
        index = bisect.bisect(others, entry.address)
        next_addresses = [
            *others[index : index + 1],
            *([after.address] if after is not None else []),
        ]
        yield (
            entry,
            min(
                (address - entry.address for address in next_addresses if address > entry.address),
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
        name = base = qualified_name_of(entry.title) or f"register_{entry.address}"
        if name in used_names:
            name = f"{base}_{entry.address}"
        while name in used_names:
            name += "_"
        used_names.add(name)
        names.append(name)
    return names
