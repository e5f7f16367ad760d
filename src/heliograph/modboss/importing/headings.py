# SPDX-License-Identifier: Apache-2.0
"""Header detection: classifies a register table's columns by their headings and contents."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from heliograph.modboss.importing.cells import (
    FINE_RESOLUTION_UNITS,
    NUMERAL,
    is_numeric,
    is_unit,
    parse_fraction,
    unit_of,
)
from heliograph.modboss.importing.register_types import (
    is_access,
    is_object_type,
    is_type,
    parse_object_type,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from heliograph.modboss.importing.cells import Scaling

Role: TypeAlias = Literal[
    "address",
    "last",
    "name",
    "type",
    "count",
    "unit",
    "scale",
    "offset",
    "order",
    "formula",
    "access",
    "function",
    "description",
    "notes",
]
"""The property of a register that a column holds. `last` is the end address."""

Columns: TypeAlias = "dict[Role, list[int]]"
"""Zero-based column indexes by role. The first non-empty cell of a role is used."""

# Keywords in English, German, French, Spanish, Italian, Portuguese, Dutch and Chinese. A heading
# gets the first role that matches.
_KEYWORDS: Final[dict[Role, str]] = {
    "last": r"^end|last (reg|addr)|addr end",
    "function": r"function ?(code)?s?$|^function|^fc\b|^f\.? ?code|register ?type|object ?type|"
    r"funktion|^table$|功能码",
    "formula": r"formula|transform|conversion|equation|calculat|berechnung|umrechn",
    "order": r"endian|(byte|word) ?order|swap",
    "offset": r"^offset$|offset value|zero ?point|nullpunkt|偏移",
    "count": r"size|length|^len$|count|quantity|words?\b|no\.? of reg|number of reg|anzahl|länge|"
    r"größe|groesse|taille|tamaño|^cnt|^qty|num(ber)? ?reg|longueur|cantidad|^n\d?\W?$|"
    r"lunghezza|tamanho|lengte|长度|数量",
    "address": r"addr|\badr\b|adress|direcci|^start( offset|[ -]?reg.*)?$|indirizzo|endereço|"
    r"地址|^reg(ister)?s?\b(?! ?(name|desc|mean|cont|list|map|defin|class|type))|^modbus( ?reg)?$",
    "scale": r"scal|factor|gain|resol|^res\b|multipl|faktor|skalier|weight|auflösung|coeff|"
    r"accuracy|magnif|precisi|précisi|präzis|genauigk|échelle|escala|division|divis|decimal|exponent|schaal|"
    r"系数|倍率|精度",
    "unit": r"units?\b|einheit|unité|unidad|eng\.? ?unit|unità|unidade|eenheid|^uom$|单位",
    "type": r"type|\bformat|typ\b|encoding|^data$|^tipo|类型|格式",
    "access": r"access|r ?/ ?w|^rw|^rd|read|zugriff|attribut|mode|permission|acc[eè]s|writ|"
    r"property|读写",
    "name": r"name|title|titel|parameter|signal|variable|designation|bezeichnung|quantity|measure|"
    r"messwert|désignation|nombre|nome|^item|^label|^point|register (name|mean|cont|defin)|meaning|"
    r"content|defin|^metric|^campo|^field|^feld|名称|含义",
    "description": r"descri|beschr|explan|omschrijving|说明",
    "notes": r"erläut|detail|note|remark|comment|bemerk|range|scope|wert|value|"
    r"info|anmerk|observ|example|status|备注|范围|定义",
}
_ROLES: Final = {role: re.compile(words, re.IGNORECASE) for role, words in _KEYWORDS.items()}
# Headings of columns that are irrelevant to reading a register.
_IRRELEVANT: Final = re.compile(
    r"hi(gh)? ?byte|lo(w)? ?byte|^is |path$|\b(min|max|default|initial|original)\b", re.IGNORECASE
)
_ROW_NUMBER: Final = re.compile(r"n[or]\.?|#|index", re.IGNORECASE)
_WIRE: Final = re.compile(r"physical|protocol|wire|pdu|0-based|zero", re.IGNORECASE)
_MAX_HEADING_LENGTH: Final = 60
"""Anything longer is assumed to be prose instead of a heading."""

# Roles that a column's cells reveal regardless of its heading. Many vendors put RO under
# `Data type`, or u32 under `Size`.
_CONTENT_DETECTORS: Final[dict[Role, Callable[[str], bool]]] = {
    "access": is_access,
    "function": is_object_type,
    "type": is_type,
    "unit": is_unit,
}
_YES_OR_NO: Final = frozenset({"yes", "no", "y", "n", "x", "true", "false", "ja", "nein"})
# Checks that most cells must pass to confirm a role. `Attribute`, for example, may also hold names.
_CONTENT_CHECKS: Final[dict[Role, Callable[[str], bool]]] = {
    "address": lambda text: is_numeric(text) or re.fullmatch("[0-9A-Fa-f]{2,5}", text) is not None,
    "function": lambda text: parse_object_type(text) is not None,
    "access": lambda text: is_access(text) or text.lower() in _YES_OR_NO,
}
_VALUE_ROLES: Final = frozenset({"access", "scale", "type", "unit"})
_PLACEHOLDERS: Final = frozenset({"", "-", "/", "n/a", "na", "none"})


def count_header_rows(row: list[str], next_row: list[str]) -> int:
    """Return the number of header rows that start at `row`, or 0 if it is not a header.

    The header may continue in the next row, `next_row`.
    """
    if any(is_numeric(cell) for cell in row):
        return 0
    found, next_found = roles_of(row), roles_of(next_row)
    if "address" in next_found and len(next_found) > len(found):
        return 0  # the next row is a better header, so this one is a title
    if "address" not in found or ("name" not in found and len(found) < 3):
        return 0
    if any("crc" in each.lower() for each in row) and not found.keys() & _VALUE_ROLES:
        return 0  # this table describes a request frame
    continues = next_found and any(next_row) and not any(is_numeric(each) for each in next_row)
    return 2 if continues and len(roles_of(merge_header_rows(row, next_row))) >= len(found) else 1


def merge_header_rows(row: Sequence[str], next_row: Sequence[str]) -> list[str]:
    """Merge a two-row header into one row."""
    return [
        top if top == bottom else f"{top} {bottom}".strip()
        for top, bottom in zip(row, next_row, strict=False)
    ]


def columns_of(headings: list[str], cells: list[list[str]]) -> tuple[Columns, list[int]]:
    """Return the columns by role, and the indexes of the unrecognized columns."""
    contents = [
        [each for each in column_cells if each.lower() not in _PLACEHOLDERS]
        for column_cells in cells
    ]
    named = {at: role for role, places in roles_of(headings).items() for at in places}
    content_roles = {
        at: _role_from_content(column_cells, named.get(at))
        for at, column_cells in enumerate(contents)
    }
    found: Columns = {}
    for at, column_cells in enumerate(contents):
        role = content_roles[at] or named.get(at)
        if role == "type" and content_roles[at] != "type" and "type" in content_roles.values():
            role = "scale"  # a format such as FIX2, alongside the real type column
        if role in _CONTENT_CHECKS and not _majority_match(column_cells, _CONTENT_CHECKS[role]):
            role = "name"
        if role is not None and column_cells:
            found.setdefault(role, []).append(at)
    # Some manuals have several address columns. Prefer the protocol address, which is unambiguous,
    # and avoid a column with many duplicates, which may hold only one byte of the address.
    max_distinct = max((len({*contents[at]}) for at in found.get("address", [])), default=0)
    found.get("address", []).sort(
        key=lambda at: (
            2 * len({*contents[at]}) < max_distinct,
            "modbus" not in headings[at].lower(),
            _WIRE.search(headings[at]) is None,
        )
    )
    # A column such as `Variable, unit` holds names such as `V L1-N`.
    variables = [at for at in found.get("unit", []) if "variab" in headings[at].lower()]
    # Without a name column, fall back to the description or the notes.
    others = [variables, found.get("description", []), found.get("notes", [])[:1]]
    found.setdefault("name", next((each for each in others if each), []))
    assigned = {at for places in found.values() for at in places}
    unused = [
        at
        for at, column_cells in enumerate(contents)
        if column_cells and headings[at] and at not in assigned
    ]
    return found, [at for at in unused if not _ROW_NUMBER.fullmatch(headings[at])]


def _role_from_content(cells: list[str], role: Role | None) -> Role | None:
    """Infer a column's role from the format of most of its cells, if possible."""
    if role in {"address", "name", "scale"}:
        return None
    for content_role, matches in _CONTENT_DETECTORS.items():
        # W means both watts and write access, and a note may look like a unit.
        is_compatible = {"access": role != "unit", "unit": role in {None, "unit"}}.get(
            content_role, True
        )
        if (
            is_compatible
            and _majority_match(cells, matches)
            and (content_role != "access" or re.search("[Rr]", "".join(cells)))
        ):
            return content_role
    return None


def _majority_match(cells: list[str], matches: Callable[[str], bool]) -> bool:
    return 2 * sum(map(matches, cells)) > len(cells)


def roles_of(row: list[str]) -> Columns:
    """Return the column indexes by role, based on the headings alone."""
    found: Columns = {}
    for at, text in enumerate(row):
        if (role := _parse_role(text)) is not None:
            found.setdefault(role, []).append(at)
    for at in found.get("address", [])[:]:
        if row[at].lower() == "registers" and len(found["address"]) > 1:  # a register count
            found["address"].remove(at)
            found.setdefault("count", []).append(at)
    if "address" not in found:
        ids = [at for at, text in enumerate(row) if re.fullmatch(r"(reg )?id\.?", text.lower())]
        if ids or "offset" in found:
            found["address"] = ids or found.pop("offset")
        elif found.keys() >= {"name", "unit"}:  # some vendors use the address as the row number
            numbers = [at for at, text in enumerate(row) if _ROW_NUMBER.fullmatch(text)]
            found |= {"address": numbers} if numbers else {}
    return found


def _parse_role(text: str) -> Role | None:
    # `Register_NO` and `RegisterNr.` are two words each.
    text = re.sub(r"(?<=[a-z])(?=[A-Z][a-z])|_| ; ", " ", text).strip(" ()[]")
    if (
        not text
        or len(text) > _MAX_HEADING_LENGTH
        or _IRRELEVANT.search(text)
        or _ROW_NUMBER.fullmatch(text)
    ):
        return None
    rejoined = re.sub(r"(?<=[a-z]{3}) (?=[a-z]{1,2}\b)", "", text)  # rejoin a wrapped `Registe r`
    roles = (role for words in (text, rejoined) for role in _ROLES if _ROLES[role].search(words))
    role = next(roles, None)
    # In plain text, two headings may have merged, as in `Register address Register length`.
    return None if role == "count" and "addr" in text.lower() else role


def scaling_of(heading: str, factors: Iterable[tuple[str, str]]) -> Scaling:
    """Infer how to apply a scale column from its heading and each row's (factor, unit)."""
    if re.search("decimal|digits|nachkomma|kommast", heading, re.IGNORECASE):
        return "digits"
    pairs = [(each.lower().strip(" x*×"), unit) for each, unit in factors]
    found = [
        (parse_fraction(each), unit) for each, unit in pairs if re.fullmatch(f"-?{NUMERAL}", each)
    ]
    numbers = {each for each, _ in found}
    # A factor of -1 by itself only inverts the sign, so it doesn't indicate exponents.
    are_exponents = all(each.denominator == 1 and -9 <= each <= 9 for each in numbers)
    if re.search(r"expo|10\^|power of", heading, re.IGNORECASE) or (
        are_exponents and any(each < -1 for each in numbers)
    ):
        return "power"
    if re.search("divis|divid|teiler", heading, re.IGNORECASE):
        return "by"
    if re.search("resol|multipl|auflösung", heading, re.IGNORECASE):
        return "times"
    # In nearly all manuals, a gain of 10 means that the register holds ten times the value. A
    # factor of 0.1 in the same column then means that it holds a tenth.
    decisive = [
        each for each, unit in found if unit_of(unit)[0] in FINE_RESOLUTION_UNITS and each != 1
    ]
    sides = [abs(each) > 1 for each in decisive or numbers if each not in {0, 1, -1}]
    return "by" if 2 * sum(sides) > len(sides) else "times"
