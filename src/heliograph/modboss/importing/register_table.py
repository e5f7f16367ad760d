# SPDX-License-Identifier: Apache-2.0
"""Table-wide conventions, inferred from a register table's headings and entire columns."""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from heliograph.modboss.importing.cells import addresses_of, unit_of, without_thousands_separators
from heliograph.modboss.importing.headings import columns_of, scaling_of

if TYPE_CHECKING:
    from heliograph.modboss.importing.cells import Scaling
    from heliograph.modboss.importing.headings import Columns, Role
    from heliograph.modboss.importing.table_entries import ParsedTable

# Numbers that vendors assign to the first object of a type.
_FIRST_ADDRESSES: Final = frozenset({1, 10_001, 30_001, 40_001, 100_001, 300_001, 400_001})
_MINIMUM_HEADING: Final = re.compile(
    r"\bm[ií]n(?:im\w+|wert|val\w*|_\w+)?\b|lower limit|range|bereich|范围|最小", re.IGNORECASE
)


@dataclass(slots=True)
class RegisterTable:
    """The columns and conventions with which to parse one table's rows."""

    columns: Columns = field(default_factory=dict)
    hexadecimal: bool = False
    """Whether the addresses are hexadecimal."""
    has_thousands_separators: bool = False
    """Whether some addresses are written like `1,002`."""
    minimum_column: int | None = None
    """The index of the column with each value's minimum or range."""
    scaling: Scaling = "times"
    registers: float = 1.0
    """Registers per unit of the count column, which may be in registers, bytes or bits."""
    units_have_steps: bool = False
    """Whether some units include a resolution, as in `0.1 V`."""
    yes_is_writable: bool = False
    """Whether `yes` in the access column means writable."""
    types_are_numbered: bool = False
    """Whether a numeric type is a vendor-specific code instead of a function code."""
    has_short_type: bool = False
    """Whether some types are called `short`."""

    def cells(self, row: list[str], role: Role) -> list[str]:
        """Return a row's distinct, non-empty cells in the columns with this role."""
        places = [at for at in self.columns.get(role, []) if at < len(row)]
        return [*dict.fromkeys(row[at] for at in places if row[at])]

    def cell(self, row: list[str], role: Role) -> str:
        """Return a row's first non-empty cell with this role, or an empty string."""
        return next(iter(self.cells(row, role)), "")

    def minimum(self, row: list[str]) -> str:
        """Return a row's minimum or range, or an empty string."""
        at = self.minimum_column
        return row[at] if at is not None and at < len(row) else ""


def table_of(headings: list[str], rows: list[list[str]], found: ParsedTable) -> RegisterTable:
    """Infer a table's conventions from its columns, recording assumptions in `found`."""
    rows = [row for row in rows if len({*row} - {""}) > 1]  # others are text between tables
    column_cells = [[row[at] for row in rows if at < len(row)] for at in range(len(headings))]
    columns, unused = columns_of(headings, column_cells)
    minimum = next((at for at, each in enumerate(headings) if _MINIMUM_HEADING.search(each)), None)
    found.unused |= dict.fromkeys(headings[at] for at in unused if at != minimum)
    table = RegisterTable(columns, minimum_column=minimum)

    def column(role: Role) -> tuple[str, list[str]]:
        places = columns.get(role, [])[:1]
        cells = [each for at in places for each in column_cells[at] if each]
        return " ".join(headings[at] for at in places), cells

    names, others = column("name")[1], column("description")[1]
    codes = [each for each in names if not re.search(r"[^\W\d_]{2}", each)]
    # Use the descriptions if the name column mostly holds groups or codes such as `21 01`.
    if 2 * len({*names}) < len({*others}) or (others and 2 * len(codes) > len(names)):
        columns["name"] = columns["description"]
    units = [(table.cell(row, "scale"), table.cell(row, "unit")) for row in rows]
    table.units_have_steps = any(unit_of(unit)[1] for _, unit in units)
    table.scaling = scaling_of(column("scale")[0], [each for each in units if each[0]])
    if table.scaling == "by":
        found.guess("a factor such as 10 means that the register holds ten times the value")
    table.yes_is_writable = "writ" in column("access")[0].lower()
    heading, types = column("type")
    table.types_are_numbered = "data" in heading.lower()
    table.has_short_type = any("short" in each.lower() for each in types)
    _infer_address_format(table, headings, rows, found, *column("address"))
    table.registers = _registers_per_count(table, rows, *column("count"))
    return table


def _infer_address_format(
    table: RegisterTable,
    headings: list[str],
    rows: list[list[str]],
    found: ParsedTable,
    heading: str,
    cells: list[str],
) -> None:
    """Infer whether the addresses are hexadecimal, and whether they are protocol addresses."""
    hex_like = [each for each in cells if re.fullmatch("[0-9A-Fa-f]{2,5}", each)]
    # Require a digit before the letter, because a decimal column may contain codes such as `E12`.
    table.hexadecimal = "hex" in heading.lower() or any(
        re.search("[0-9][A-Fa-f]", each) for each in hex_like
    )
    grouped = [each for each in cells if without_thousands_separators(each) != each]
    if grouped and not table.hexadecimal:
        table.has_thousands_separators = True
        found.guess(f"addresses such as {grouped[0]!r} have a thousands separator")
    _prefer_protocol_addresses(table, headings, rows, found)
    if table.hexadecimal and "hex" not in heading.lower():
        found.guess("addresses are hexadecimal, since some have letters")
    if re.search(r"physical|protocol|wire|pdu", heading, re.IGNORECASE):
        found.uses_protocol_addresses = True


def _prefer_protocol_addresses(
    table: RegisterTable, headings: list[str], rows: list[list[str]], found: ParsedTable
) -> None:
    """Given two address columns, such as `0` and `40001`, select the protocol addresses."""
    places = table.columns.get("address", [])
    for one, other in itertools.permutations(places, 2):
        numbers = [
            [addresses_of(row[at], hexadecimal="hex" in headings[at].lower()) for row in rows]
            for at in (one, other)
        ]
        offsets = {two[0] - zero[0] for zero, two in zip(*numbers, strict=True) if zero and two}
        if len(offsets) == 1 and offsets <= _FIRST_ADDRESSES:
            table.columns["address"] = [one]
            found.uses_protocol_addresses = True
            return


def _registers_per_count(
    table: RegisterTable, rows: list[list[str]], heading: str, cells: list[str]
) -> float:
    """Return how many registers a count of 1 stands for."""
    sizes = {each for each in cells if each.isdecimal()}
    label = " ".join([heading, *cells[:1]]).lower()  # the cells may have the unit, as in `2 bytes`
    if "byte" in label or "char" in label or _is_in_bytes(table, rows):
        return 1 / 2
    return 1 / 16 if "bit" in label or (sizes and sizes <= {"8", "16", "32", "64"}) else 1.0


def _is_in_bytes(table: RegisterTable, rows: list[list[str]]) -> bool:
    """Return whether the address gaps suggest that the counts are in bytes."""
    sizes = [
        (place[0], int(size))
        for row in rows
        if (size := table.cell(row, "count")).isdecimal()
        and (place := addresses_of(table.cell(row, "address"), hexadecimal=table.hexadecimal))
    ]
    gaps = [(size, after - at) for (at, size), (after, _) in itertools.pairwise(sizes)]
    return sum(size == 2 * gap for size, gap in gaps) > sum(size == gap for size, gap in gaps)
