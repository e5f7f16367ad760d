# SPDX-License-Identifier: Apache-2.0
"""Assigns a role to each column of a register table, from its heading and its cells.

A heading only suggests a role. A column that would change numbers keeps its role only if its cells
fit it. If the evidence conflicts or is missing, the column records the reason and the roles that
the user may want instead. The user's overrides aren't checked.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Final

from heliograph._tools.importers.cells import (
    FINE_RESOLUTION_UNITS,
    NUMERAL,
    PLACEHOLDERS,
    addresses_of,
    is_numeric,
    is_unit,
    parse_fraction,
    scale_of,
    unit_of,
)
from heliograph._tools.importers.function_codes import (
    is_access,
    is_object_type,
    parse_object_type,
)
from heliograph._tools.importers.headings import (
    IRRELEVANT_HEADING,
    SCALE_ROLES,
    Overrides,
    Role,
    heading_key,
    roles_of,
)
from heliograph._tools.importers.register_types import is_type

_YES_OR_NO: Final = frozenset({"yes", "no", "y", "n", "x", "true", "false", "ja", "nein"})
_PROSE_ROLES: Final = frozenset({"description", "notes"})
_MAX_EXPONENT: Final = 9
"""Maximum magnitude of a power of ten, and maximum number of decimal places."""
_DIRECTIONS: Final[tuple[Role, Role]] = ("multiplier", "divisor")
_MIN_ROWS_TO_COMPARE: Final = 3
"""With fewer rows, a column may increase along with the addresses by coincidence."""
_TOLERANCE_HEADING: Final = re.compile("accuracy|pr[eé]cisi|präzis|genauigk|精度", re.IGNORECASE)
_BYTE_SWAP_HEADING: Final = re.compile(r"byte[ _-]?swap|swap[ _-]?byte", re.IGNORECASE)

# Roles that a column's cells reveal regardless of its heading. Many vendors put RO under
# `Data type`, or u32 under `Size`.
CONTENT_DETECTORS: Final[dict[Role, Callable[[str], bool]]] = {
    "access": is_access,
    "function": is_object_type,
    "type": is_type,
    "unit": is_unit,
}


def _is_address(text: str) -> bool:
    return is_numeric(text) or re.fullmatch("[0-9A-Fa-f]{2,5}", text) is not None


# Checks that most cells must pass to confirm a role. `Attribute`, for example, may also hold names.
_CONTENT_CHECKS: Final[dict[Role, Callable[[str], bool]]] = {
    "address": _is_address,
    "end_address": _is_address,
    "count": lambda text: re.match(r"\W*(bit ?)?[0-9]", text, re.IGNORECASE) is not None,
    "function": lambda text: parse_object_type(text) is not None,
    "access": lambda text: is_access(text) or text.lower() in _YES_OR_NO,
}


@dataclass(slots=True)
class Column:
    """A table column and the role assigned to it."""

    index: int
    heading: str
    cells: list[str]
    """One cell per row. Placeholders such as `n/a` are replaced by an empty string."""
    role: Role = "unused"
    is_overridden: bool = False
    is_fallback: bool = False
    """Whether it is a name column only because its cells don't fit its heading."""
    reason: str = ""
    """Why the column's role is in doubt."""
    alternatives: tuple[Role, ...] = ()
    """The other roles that a column in doubt may have."""

    @property
    def contents(self) -> list[str]:
        """The non-empty cells."""
        return [cell for cell in self.cells if cell]

    def assign_in_doubt(self, role: Role, reason: str, *alternatives: Role) -> None:
        """Assign a role, and record why the user should check it."""
        self.role = role
        self.reason = reason
        self.alternatives = alternatives

    def reject(self, reason: str, *alternatives: Role) -> None:
        """Leave the column unused, and record why the user may want to use it."""
        self.assign_in_doubt("unused", reason, *alternatives)


def classify_columns(
    headings: list[str], rows: list[list[str]], overrides: Overrides
) -> list[Column]:
    """Return a table's columns with their roles."""
    suggested = {
        index: role for role, indexes in roles_of(headings, overrides).items() for index in indexes
    }
    columns = []
    for index, heading in enumerate(headings):
        cells = [row[index] if index < len(row) else "" for row in rows]
        cells = ["" if cell.lower() in PLACEHOLDERS else cell for cell in cells]
        role = suggested.get(index, "unused")
        columns.append(Column(index, heading, cells, role, heading_key(heading) in overrides))

    guessed = [column for column in columns if not column.is_overridden]
    detected = {column.index: _detect_role(column) for column in guessed}
    # Types are parsed leniently, so a note such as `Real value plus 1000` would mean float32. Notes
    # that mix types with other text are therefore only used if no other column has the types.
    type_columns = [
        column for column in columns if detected.get(column.index, column.role) == "type"
    ]
    mixed_notes = [column for column in type_columns if _has_prose(column)]
    if len(mixed_notes) < len(type_columns):
        for column in mixed_notes:
            detected[column.index] = None
    has_type_column = "type" in detected.values() or "type" in overrides.values()
    for column in guessed:
        if not column.contents:
            column.role = "unused"
        elif (detected_role := detected[column.index]) is not None:
            column.role = detected_role
        elif column.role == "type" and has_type_column:
            # Alongside the real type column, this one may have formats such as FIX2.
            column.role = "scale" if any(map(scale_of, column.contents)) else "notes"
        elif column.role in _CONTENT_CHECKS:
            _check_content(column)
    for column in guessed:
        if column.role == "offset":
            _check_offset(column)
        elif column.role == "word_order" and _BYTE_SWAP_HEADING.search(column.heading):
            column.reject(
                "it may swap the bytes of each register instead of the words", "word_order"
            )
        elif column.role == "scale" or column.role in SCALE_ROLES:
            _check_scale(column, columns)
        elif (column.role == "unused" or column.is_fallback) and _looks_like_factors(column):
            column.reject("its heading is unknown, although it may hold scales", *_DIRECTIONS)
    return columns


def most_match(cells: Sequence[str], matches: Callable[[str], bool]) -> bool:
    """Return whether more than half of the cells match."""
    return 2 * sum(map(matches, cells)) > len(cells)


def _detect_role(column: Column) -> Role | None:
    """Infer a column's role from the format of most of its cells, if possible."""
    if column.role in {"address", "name", "word_order"}:
        return None
    cells = column.contents
    if column.role == "scale" or column.role in SCALE_ROLES:
        return "type" if most_match(cells, is_type) else None
    for role, matches in CONTENT_DETECTORS.items():
        # W means both watts and write access, and a note may look like a unit.
        if role == "access" and (column.role == "unit" or not re.search("[Rr]", "".join(cells))):
            continue
        if role == "unit" and column.role not in {"unused", "unit"}:
            continue
        if most_match(cells, matches):
            return role
    return None


def _has_prose(column: Column) -> bool:
    """Return whether a column holds notes or descriptions that aren't all data types."""
    return column.role in _PROSE_ROLES and not all(map(is_type, column.contents))


def _check_content(column: Column) -> None:
    if most_match(column.contents, _CONTENT_CHECKS[column.role]):
        return
    if column.role in {"count", "end_address"} and "quantity" not in column.heading.lower():
        column.reject(f"its cells don't fit the role {column.role}", column.role)
    else:
        column.role = "name"
        column.is_fallback = True


def _check_offset(column: Column) -> None:
    """Reject offsets that could all be positions, such as of a register, a byte or a bit."""
    numbers = [number for cell in column.contents if (number := scale_of(cell)) is not None]
    if numbers and all(number > 0 and number.denominator == 1 for number in numbers):
        column.reject(
            "it may hold address offsets instead of numbers to add to the values",
            "offset",
            "address",
        )


def _looks_like_factors(column: Column) -> bool:
    """Return whether a column that has no role mostly holds powers of ten."""
    factors = [scale_of(cell) for cell in column.contents]
    powers = [factor for factor in factors if factor and _is_power_of_ten(factor)]
    is_irrelevant = IRRELEVANT_HEADING.search(column.heading.replace("_", " "))
    return 2 * len(powers) > len(factors) and set(powers) != {1} and not is_irrelevant


def _check_scale(column: Column, columns: list[Column]) -> None:
    """Determine how a scale column applies, and record any doubt about that."""
    if any(other.role == "address" and _repeats_addresses(column, other) for other in columns):
        column.reject("its numbers follow the addresses", "address")
        return
    units = next((other.cells for other in columns if other.role == "unit"), None)
    factors = list(zip(column.cells, units or [""] * len(column.cells), strict=True))
    suggested = column.role
    role = infer_scale_role(column.heading, suggested, factors)
    if role is None:
        reason = "its numbers could be factors, exponents, decimal places or something else"
        column.reject(reason, *SCALE_ROLES)
    elif role != suggested and role in _DIRECTIONS and suggested in _DIRECTIONS:
        reason = f"as a {suggested}, it would give implausible steps, such as 10 V or more"
        column.assign_in_doubt(role, reason, suggested)
    elif role in _DIRECTIONS and suggested != "divisor" and _has_no_direction(factors):
        reason = "that is the more likely meaning, although no unit confirms it"
        column.assign_in_doubt(role, reason, "divisor" if role == "multiplier" else "multiplier")
    else:
        column.role = role


def _repeats_addresses(column: Column, address_column: Column) -> bool:
    """Return whether a column lists the addresses again, as `Decimal` does next to `Hex`."""
    for hexadecimal in (False, True):
        pairs = {
            (addresses[0], int(cell))
            for cell, address in zip(column.cells, address_column.cells, strict=True)
            if cell.isdecimal() and (addresses := addresses_of(address, hexadecimal=hexadecimal))
        }
        differences = {address - number for address, number in pairs}
        if len(pairs) >= _MIN_ROWS_TO_COMPARE and len(differences) == 1:
            return True
    return False


def infer_scale_role(
    heading: str, suggested: Role, factors: Sequence[tuple[str, str]]
) -> Role | None:
    """Return which of `SCALE_ROLES` a column has, or None if that is in doubt.

    Args:
        heading: The column's heading.
        suggested: The role that the heading suggests.
        factors: Each row's cell in this column, and its unit.
    """
    numbers = {number for number, _ in _parse_factors(factors)}
    could_be_exponents = all(
        number.denominator == 1 and abs(number) <= _MAX_EXPONENT for number in numbers
    )
    if suggested == "decimals" or "digits" in heading.lower():
        return "decimals" if could_be_exponents and min(numbers, default=0) >= 0 else None
    if suggested == "exponent" or re.search(r"expo|10\^|power of", heading, re.IGNORECASE):
        return "exponent" if could_be_exponents else None
    if could_be_exponents and not numbers <= {0, 1}:
        # Next to factors of 1, -1 inverts the sign. But 0 cannot be a factor.
        if min(numbers) < -1 or numbers >= {-1, 0}:
            return "exponent"
        if numbers == {-1} or (suggested == "scale" and numbers != {-1, 1}):
            return None
    if suggested != "scale":
        return _direction_by_units(factors) or suggested
    if numbers == {0, 1}:
        return None
    if _TOLERANCE_HEADING.search(heading) and not all(map(_is_power_of_ten, numbers - {0})):
        return None  # an accuracy of 0.5 is a tolerance
    # In nearly all manuals, a gain of 10 means that the register holds ten times the value. A
    # factor of 0.1 in the same column then means that it holds a tenth.
    are_large = [abs(number) > 1 for number in numbers if number not in {0, 1, -1}]
    usual: Role = "divisor" if 2 * sum(are_large) > len(are_large) else "multiplier"
    return _direction_by_units(factors) or usual


def _direction_by_units(factors: Sequence[tuple[str, str]]) -> Role | None:
    """Return the role that gives most volts, degrees and the like a plausible resolution."""
    numbers = [
        abs(number)
        for number, unit in _parse_factors(factors)
        if unit_of(unit)[0] in FINE_RESOLUTION_UNITS
    ]
    divisors = sum(number >= 10 for number in numbers)
    multipliers = sum(0 < number < 1 for number in numbers)
    if divisors == multipliers:
        return None
    return "divisor" if divisors > multipliers else "multiplier"


def _has_no_direction(factors: Sequence[tuple[str, str]]) -> bool:
    """Return whether a column has factors such as 10, and nothing that shows which way they go."""
    numbers = [abs(number) for number, _ in _parse_factors(factors) if number]
    has_only_large_numbers = bool(numbers) and min(numbers) >= 1 and max(numbers) >= 10
    return has_only_large_numbers and _direction_by_units(factors) is None


def _parse_factors(factors: Sequence[tuple[str, str]]) -> list[tuple[Fraction, str]]:
    """Return the bare numbers of a scale column, each with its row's unit."""
    return [
        (parse_fraction(text), unit)
        for cell, unit in factors
        if re.fullmatch(f"-?{NUMERAL}", text := cell.lower().strip(" x*×"))
    ]


def _is_power_of_ten(number: Fraction) -> bool:
    return re.fullmatch("10*|1/10+", str(number)) is not None
