# SPDX-License-Identifier: Apache-2.0
"""Table-wide conventions, inferred from a register table's headings and entire columns."""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass, field
from typing import Final

from heliograph._tools.importers.cells import (
    addresses_of,
    mentions_bits,
    unit_of,
    without_thousands_separators,
)
from heliograph._tools.importers.columns import Column, classify_columns, most_match
from heliograph._tools.importers.headings import ROW_NUMBER, Columns, Overrides, Role
from heliograph._tools.importers.register_types import encoding_of
from heliograph._tools.importers.table_entries import ColumnUse, ParsedTable

# Numbers that vendors assign to the first object of a type.
_FIRST_ADDRESSES: Final = frozenset({1, 10_001, 30_001, 40_001, 100_001, 300_001, 400_001})
_MIN_MODICON_NUMBER: Final = 10_001
_MINIMUM_HEADING: Final = re.compile(
    r"\bm[ií]n(?:im\w+|wert|val\w*|_\w+)?\b|lower limit|range|bereich|范围|最小", re.IGNORECASE
)
QUOTIENT: Final = re.compile("1? ?[/÷] ?[0-9]")
_PROTOCOL_HEADING: Final = re.compile(r"physical|protocol|wire|pdu|0-based|zero", re.IGNORECASE)


@dataclass(slots=True)
class RegisterTable:
    """The columns and conventions with which to parse one table's rows."""

    columns: Columns = field(default_factory=dict)
    hexadecimal: bool = False
    """Whether the addresses are hexadecimal."""
    has_protocol_addresses: bool = False
    """Whether the addresses are known to be those that requests use."""
    has_thousands_separators: bool = False
    """Whether some addresses are written like `1,002`."""
    uses: tuple[ColumnUse, ...] = ()
    """How each column is used, for the report."""
    registers: float = 1.0
    """Registers per unit of the count column, which may be in registers, bytes or bits."""
    units_have_steps: bool = False
    """Whether some units include a resolution, as in `0.1 V`."""
    has_mixed_divisors: bool = False
    """Whether a column of guessed divisors also has quotients, so that `10` may be a multiplier."""
    yes_is_writable: bool = False
    """Whether `yes` in the access column means writable."""
    types_are_numbered: bool = False
    """Whether a numeric type is a vendor-specific code instead of a function code."""
    has_short_type: bool = False
    """Whether some types are called `short`."""

    def cells(self, row: list[str], role: Role) -> list[str]:
        """Return a row's distinct, non-empty cells in the columns with this role."""
        indexes = [index for index in self.columns.get(role, []) if index < len(row)]
        return [*dict.fromkeys(row[index] for index in indexes if row[index])]

    def cell(self, row: list[str], role: Role) -> str:
        """Return a row's first non-empty cell with this role, or an empty string."""
        return next(iter(self.cells(row, role)), "")


def table_of(
    headings: list[str], rows: list[list[str]], parsed: ParsedTable, overrides: Overrides
) -> RegisterTable:
    """Infer a table's conventions from its columns, recording assumptions in `parsed`."""
    rows = [row for row in rows if len({*row} - {""}) > 1]  # others are text between tables
    columns = classify_columns(headings, rows, overrides)
    table = RegisterTable(_group_by_role(columns))

    def column(role: Role) -> tuple[str, list[str]]:
        if indexes := table.columns.get(role):
            return headings[indexes[0]], columns[indexes[0]].contents
        return "", []

    table.units_have_steps = any(unit_of(table.cell(row, "unit"))[1] for row in rows)
    divisors = [other for other in columns if other.role == "divisor" and not other.is_overridden]
    table.has_mixed_divisors = any(
        QUOTIENT.match(cell) for other in divisors for cell in other.contents
    )
    if divisors:
        parsed.guess("a factor such as 10 means that the register holds ten times the value")
    table.yes_is_writable = "writ" in column("access")[0].lower()
    heading, types = column("type")
    table.types_are_numbered = "data" in heading.lower()
    table.has_short_type = any("short" in cell.lower() for cell in types)
    if table.columns.get("address"):
        _infer_address_format(table, columns, parsed)
    table.registers = _registers_per_count(table, rows, parsed, *column("count"))
    table.uses = _describe_uses(columns, table.columns)
    for use in table.uses:
        if use.roles == ("unused",) and not ROW_NUMBER.fullmatch(use.heading):
            parsed.unused[use.heading] = None
    return table


def _group_by_role(columns: list[Column]) -> Columns:
    """Return the column indexes by role, with each role's preferred column first."""
    by_role: dict[Role, list[Column]] = {}
    for column in sorted(columns, key=lambda column: not column.is_overridden):
        if column.role != "unused":
            by_role.setdefault(column.role, []).append(column)
    if "address" in by_role:
        by_role["address"] = _rank_address_columns(by_role["address"])
    by_role["name"] = _select_name_columns(by_role)
    minimums = [
        column
        for column in columns
        if _MINIMUM_HEADING.search(column.heading) and not column.is_overridden
    ]
    by_role.setdefault("minimum", minimums[:1])
    return {role: [column.index for column in members] for role, members in by_role.items()}


def _rank_address_columns(columns: list[Column]) -> list[Column]:
    """Order several address columns by preference.

    The protocol address is unambiguous, whereas a column with many duplicates may hold only one
    byte of the address, and an ID may be a mere label.
    """
    if overridden := [column for column in columns if column.is_overridden]:
        return overridden
    max_distinct = max(len(set(column.contents)) for column in columns)
    return sorted(
        columns,
        key=lambda column: (
            2 * len(set(column.contents)) < max_distinct,
            re.search(r"\bid\b", column.heading, re.IGNORECASE) is not None,
            "modbus" not in column.heading.lower(),
            _PROTOCOL_HEADING.search(column.heading) is None,
        ),
    )


def _select_name_columns(by_role: dict[Role, list[Column]]) -> list[Column]:
    """Return the columns that supply the names, falling back to descriptions or notes."""
    names = sorted(by_role.get("name", []), key=lambda column: column.is_fallback)
    descriptions = by_role.get("description", [])
    if not names:
        # A column such as `Variable, unit` holds names such as `V L1-N`.
        units = by_role.get("unit", [])
        variables = [column for column in units if "variab" in column.heading.lower()]
        names = variables or descriptions or by_role.get("notes", [])[:1]
    if not descriptions or names[0].is_overridden:
        return names
    # Use the descriptions if the name column mostly holds groups or codes such as `21 01`.
    cells = names[0].contents
    holds_groups = 2 * len(set(cells)) < len(set(descriptions[0].contents))
    holds_codes = most_match(cells, lambda cell: not re.search(r"[^\W\d_]{2}", cell))
    return descriptions if holds_groups or holds_codes else names


def _describe_uses(columns: list[Column], indexes_by_role: Columns) -> tuple[ColumnUse, ...]:
    """Describe how each column is used, except for the empty ones that the user didn't name."""
    uses = []
    for column in columns:
        roles = [role for role, indexes in indexes_by_role.items() if column.index in indexes]
        if column.is_overridden or (column.contents and (column.heading or roles)):
            heading = column.heading.replace(" ; ", " ")
            uses.append(
                ColumnUse(heading, tuple(roles or ["unused"]), column.reason, column.alternatives)
            )
    return tuple(uses)


def _infer_address_format(table: RegisterTable, columns: list[Column], parsed: ParsedTable) -> None:
    """Select the address column, and infer its base and whether it holds protocol addresses."""
    column = _select_address_column(table, columns)
    if re.search(r"physical|protocol|wire|pdu", column.heading, re.IGNORECASE):
        table.has_protocol_addresses = True

    table.hexadecimal = _is_hexadecimal(column)
    grouped = [cell for cell in column.contents if without_thousands_separators(cell) != cell]
    if grouped and not table.hexadecimal:
        table.has_thousands_separators = True
        parsed.guess(f"addresses such as {grouped[0]!r} have a thousands separator")
    if table.hexadecimal and "hex" not in column.heading.lower():
        parsed.guess("addresses are hexadecimal, since some have letters")


def _is_hexadecimal(column: Column) -> bool:
    if re.search(r"hex.*\(de[cz]", column.heading, re.IGNORECASE):
        return False  # of a cell such as `0x10 (16)`, the number in brackets is used
    # Require a digit before the letter, because a decimal column may contain codes such as `E12`.
    return "hex" in column.heading.lower() or any(
        re.fullmatch("[0-9A-Fa-f]{2,5}", cell) and re.search("[0-9][A-Fa-f]", cell)
        for cell in column.contents
    )


def _select_address_column(table: RegisterTable, columns: list[Column]) -> Column:
    """Return the column to take the addresses from, and reject those that contradict it."""
    candidates = [columns[index] for index in table.columns["address"]]
    # Of two columns such as `0` and `40001`, the first has the protocol addresses.
    for column, numbered in itertools.permutations(candidates, 2):
        offsets = set(_address_offsets(column, numbered).values())
        if offsets and offsets <= _FIRST_ADDRESSES:
            table.columns["address"] = [column.index]
            table.has_protocol_addresses = True
            if min(offsets) >= _MIN_MODICON_NUMBER:  # its first digit is the object type
                table.columns.setdefault("function", []).append(numbered.index)
            return column

    column, *others = candidates
    for other in others:
        differences = {
            row: offset for row, offset in _address_offsets(column, other).items() if offset
        }
        if differences and not other.is_overridden:
            row = min(differences)
            other.reject(
                f"it has {other.cells[row]} where {column.heading!r} has {column.cells[row]}",
                "address",
            )
            table.columns["address"].remove(other.index)
    return column


def _address_offsets(column: Column, other: Column) -> dict[int, int]:
    """Return by how much the other column's address is higher, for each row that has both."""
    pairs = zip(_parse_addresses(column), _parse_addresses(other), strict=True)
    return {
        row: second[0] - first[0] for row, (first, second) in enumerate(pairs) if first and second
    }


def _parse_addresses(column: Column) -> list[tuple[int, int | None] | None]:
    hexadecimal = _is_hexadecimal(column)
    return [addresses_of(cell, hexadecimal=hexadecimal) for cell in column.cells]


def _registers_per_count(
    table: RegisterTable, rows: list[list[str]], parsed: ParsedTable, heading: str, cells: list[str]
) -> float:
    """Return how many registers a count of 1 stands for."""
    # The cells may have the unit, as in `2 bytes`. But `Bit 0` is a position.
    examples = [cell for cell in cells if not mentions_bits(cell)]
    label = " ".join([heading, *examples[:1]]).lower()
    if "byte" in label or "char" in label or _is_in_bytes(table, rows):
        return 1 / 2
    if "bit" in label:
        return 1.0 if re.search(r"16[ -]?bit\W*(word|reg)", label) else 1 / 16
    sizes = {
        size
        for row in rows
        if (size := table.cell(row, "count")).isdecimal()
        and encoding_of(table.cell(row, "type"), None).codec != "text"
    }
    if sizes and sizes <= {"8", "16", "32", "64"}:
        parsed.guess(f"the numbers under {heading!r} are bits")
        return 1 / 16
    return 1.0


def _is_in_bytes(table: RegisterTable, rows: list[list[str]]) -> bool:
    """Return whether the address gaps suggest that the counts are in bytes."""
    sizes = [
        (addresses[0], int(size))
        for row in rows
        if (size := table.cell(row, "count")).isdecimal()
        and (addresses := addresses_of(table.cell(row, "address"), hexadecimal=table.hexadecimal))
    ]
    gaps = [(size, after - address) for (address, size), (after, _) in itertools.pairwise(sizes)]
    return sum(size == 2 * gap for size, gap in gaps) > sum(size == gap for size, gap in gaps)
