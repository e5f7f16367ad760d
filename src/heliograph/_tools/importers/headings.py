# SPDX-License-Identifier: Apache-2.0
"""Finds a register table's header, and the role that each heading suggests for its column."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final, Literal, NamedTuple, TypeAlias

from heliograph import EMPTY
from heliograph._tools.importers.cells import is_numeric

Role: TypeAlias = Literal[
    "address",
    "end_address",
    "name",
    "type",
    "count",
    "unit",
    "scale",
    "multiplier",
    "divisor",
    "exponent",
    "decimals",
    "offset",
    "word_order",
    "formula",
    "access",
    "function",
    "minimum",
    "description",
    "notes",
    "unused",
]
"""The property of a register that a column holds.

`scale` is provisional: the column's cells determine which of `SCALE_ROLES` it has.
"""

SCALE_ROLES: Final[tuple[Role, ...]] = ("multiplier", "divisor", "exponent", "decimals")

type Columns = dict[Role, list[int]]
"""Zero-based column indexes by role. The first non-empty cell of a role is used."""

type Overrides = Mapping[str, Role]
"""The roles that the user assigned, keyed by `heading_key`."""

# Regular expressions for headings in English, German, French, Spanish, Italian, Portuguese, Dutch
# and Chinese, each with an example. The first match wins, and a test checks that every example
# reaches its pattern. A plain keyword serves as the example too.
_PATTERNS_BY_ROLE: Final[dict[Role, list[str | tuple[str, str]]]] = {
    "end_address": [
        (r"^end(e|ing)?\b", "End address"), (r"^end(ad|reg)", "Endadresse"),
        (r"last (reg|addr)", "Last register"), (r"addr(ess)? end", "Address end"),
    ],
    "function": [
        (r"function ?(code)?s?$", "Read function"), (r"^function", "Function (hex)"),
        (r"^fc\b", "FC"), (r"^f\.? ?code", "F. code"), (r"register ?type", "Register type"),
        (r"object ?type", "Object type"), "funktion", (r"^table$", "Table"), "功能码",
    ],
    "formula": [
        "formula", "transform", "conversion", "equation", "calculat", "berechnung", "umrechn",
    ],
    "word_order": [("endian", "Endianness"), (r"(byte|word) ?order", "Word order"), "swap"],
    "offset": [
        (r"^offset$", "Offset"), "offset value", (r"zero ?point", "Zero point"), "nullpunkt",
        "偏移",
    ],
    "count": [
        "size", "length", (r"^len$", "Len"), "count", "quantity", (r"words?\b", "Words"),
        (r"no\.? of reg", "No. of registers"), "number of reg", "anzahl", "länge", "größe",
        "groesse", "taille", "tamaño", (r"^cnt", "CNT"), (r"^qty", "Qty"),
        (r"num(ber)? ?reg", "Num regs"), "longueur", "cantidad", (r"^n\d?\W?$", "N"), "lunghezza",
        "tamanho", "lengte", "长度", "数量",
    ],
    "address": [
        ("addr", "Initial address"), (r"\badr\b", "Adr."), "adress", ("direcci", "Dirección"),
        (r"^start( offset|[ -]?reg.*)?$", "Startregister"), "indirizzo", "endereço", "地址",
        (
            (
                r"^reg(ister)?s?\b(?! ?(name|desc|mean|cont|list|map|defin|class|type|data|format"
                r"|scal|factor|gain|mult|div|resol|unit|access))"
            ),
            "Register",
        ),
        (r"^modbus( ?reg)?$", "Modbus"),
    ],
    "decimals": ["decimal", "nachkomma", "kommast"],
    "exponent": ["exponent", "power of ten"],
    "divisor": [("divis", "Divisor"), "divider", "teiler"],
    "multiplier": [("resol", "Resolution"), ("multipl", "Multiplier"), "auflösung"],
    "scale": [
        ("scal", "Scaling"), "factor", "gain", (r"^res\b", "Res."), "faktor", "skalier", "weight",
        "coeff", "accuracy", "magnif", "precisi", "précisi", "präzis", "genauigk", "échelle",
        "schaal", "系数", "倍率", "精度",
    ],
    "unit": [
        (r"units?\b", "Eng. unit"), "einheit", "unité", "unidad", "unità", "eenheid",
        (r"^uom$", "UoM"), "单位",
    ],
    "type": [
        "type", (r"\bformat", "Format"), (r"typ\b", "Datentyp"), "encoding", (r"^data$", "Data"),
        (r"^tipo", "Tipo"), "类型", "格式",
    ],
    "access": [
        "access", (r"r ?/ ?w", "R/W"), (r"^rw", "RW"), (r"^rd", "RD"), "read", "zugriff",
        "attribut", (r"mode\b", "Mode"), "permission", (r"acc[eè]s", "Accès"), ("writ", "Writable"),
        "property", "读写",
    ],
    "name": [
        "name", "title", "titel", "parameter", "signal", "variable", "designation", "bezeichnung",
        "measure", "messwert", "désignation", "nombre", "nome", (r"^item", "Item"),
        (r"^label", "Label"), (r"^point", "Point"),
        "meaning", "content", ("defin", "Definition"), (r"^metric", "Metric"), (r"^campo", "Campo"),
        (r"^field", "Field"), (r"^feld", "Feld"), "名称", "含义",
    ],
    "description": ["descri", "beschr", "explan", "omschrijving", "说明"],
    "notes": [
        "erläut", "detail", "note", "remark", "comment", "bemerk", "range", "scope", "wert",
        "value", "info", "anmerk", "observ", "example", "status", "备注", "范围", "定义",
    ],
}  # fmt: skip


class HeadingPattern(NamedTuple):
    """A pattern for the headings that suggest a role."""

    role: Role
    regex: re.Pattern[str]
    example: str


def _compile_pattern(role: Role, entry: str | tuple[str, str]) -> HeadingPattern:
    pattern, example = (entry, entry) if isinstance(entry, str) else entry
    return HeadingPattern(role, re.compile(pattern, re.IGNORECASE), example)


HEADING_PATTERNS: Final = tuple(
    _compile_pattern(role, entry)
    for role, entries in _PATTERNS_BY_ROLE.items()
    for entry in entries
)
# Headings of columns that are irrelevant to reading a register.
IRRELEVANT_HEADING: Final = re.compile(
    r"hi(gh)? ?byte|lo(w)? ?byte|^is |path$|\bunit[ -]?id\b|\b(min|max|default|original)\b|"
    r"\binitial\b(?! addr)|\bstep size",
    re.IGNORECASE,
)
ROW_NUMBER: Final = re.compile(r"n[or]\.?|#|index", re.IGNORECASE)
# A bare hexadecimal address. `Dec` and `Add` are headings, so three letters aren't enough.
_HEX_ADDRESS: Final = re.compile(r"(?=.*[0-9]|.{4}$)[0-9a-f]{2,5}", re.IGNORECASE)
_MAX_HEADING_LENGTH: Final = 60
"""Anything longer is assumed to be prose instead of a heading."""
_VALUE_ROLES: Final = frozenset({"access", "scale", "type", "unit", *SCALE_ROLES})


def heading_key(heading: str) -> str:
    """Normalize a heading, so that the user needn't reproduce its case and line breaks."""
    return " ".join(heading.replace(" ; ", " ").casefold().split())


def count_header_rows(row: list[str], next_row: list[str], overrides: Overrides = EMPTY) -> int:
    """Return the number of header rows that start at `row`, or 0 if it is not a header.

    The header may continue in the next row, `next_row`.
    """
    if any(is_numeric(cell) or _is_hex_number(cell) for cell in row):
        return 0
    roles = roles_of(row, overrides)
    if "address" not in roles or ("name" not in roles and len(roles) < 3):
        return 0
    if any("crc" in cell.lower() for cell in row) and not roles.keys() & _VALUE_ROLES:
        return 0  # this table describes a request frame
    addresses_below = [next_row[index] for index in roles["address"] if index < len(next_row)]
    if any(map(_HEX_ADDRESS.fullmatch, addresses_below)) or any(map(is_numeric, next_row)):
        return 1
    next_roles = roles_of(next_row, overrides)
    if "address" in next_roles and len(next_roles) > len(roles):
        return 0  # the next row is a better header, so this one is a title
    merged_roles = roles_of(merge_header_rows(row, next_row), overrides)
    return 2 if next_roles and len(merged_roles) >= len(roles) else 1


def missing_name_heading(rows: list[list[str]], overrides: Overrides) -> str | None:
    """Return the heading of a non-numeric column that could be the missing name column."""
    for row, next_row in pairwise(rows):
        if any(map(is_numeric, row)) or not any(map(is_numeric, next_row)):
            continue
        if count_header_rows(row, next_row, overrides):
            return None
        for heading, cell in zip(row, next_row, strict=False):
            with_names: Overrides = {**overrides, heading_key(heading): "name"}
            if heading and not is_numeric(cell) and count_header_rows(row, next_row, with_names):
                return heading
    return None


def _is_hex_number(cell: str) -> bool:
    return cell[:1].isdecimal() and _HEX_ADDRESS.fullmatch(cell) is not None


def merge_header_rows(row: Sequence[str], next_row: Sequence[str]) -> list[str]:
    """Merge a two-row header into one row."""
    return [
        top if top == bottom else f"{top} {bottom}".strip()
        for top, bottom in zip(row, next_row, strict=False)
    ]


def roles_of(row: list[str], overrides: Overrides = EMPTY) -> Columns:
    """Return the column indexes by role, based only on the headings."""
    columns: Columns = {}
    guessed: dict[int, str] = {}
    for index, heading in enumerate(row):
        role = overrides.get(heading_key(heading))
        if role is None:
            guessed[index] = heading.lower()
            pattern = match_heading(heading)
            role = None if pattern is None else pattern.role
        if role is not None:
            columns.setdefault(role, []).append(index)

    for index, heading in guessed.items():
        if heading == "registers" and len(columns["address"]) > 1:  # a register count
            columns["address"].remove(index)
            columns.setdefault("count", []).append(index)
    keys = [index for index, heading in guessed.items() if heading == "key"]
    if keys:  # next to a name, a key may only be a number
        columns.setdefault("name", keys)
    if "address" in columns:
        return columns

    ids = [index for index, text in guessed.items() if re.fullmatch(r"(reg )?id\.?", text)]
    row_numbers = [index for index, text in guessed.items() if ROW_NUMBER.fullmatch(text)]
    if ids:
        columns["address"] = ids
    elif "offset" in columns and guessed.keys() >= set(columns["offset"]):
        columns["address"] = columns.pop("offset")
    elif row_numbers and columns.keys() >= {"name", "unit"}:
        columns["address"] = row_numbers  # some vendors use the address as the row number
    return columns


def match_heading(heading: str) -> HeadingPattern | None:
    """Return the first pattern that matches a heading, if any."""
    # `Register_NO` and `RegisterNr.` are two words each.
    text = re.sub(r"(?<=[a-z])(?=[A-Z][a-z])|_| ; ", " ", heading).strip(" ()[]")
    if (
        not text
        or len(text) > _MAX_HEADING_LENGTH
        or IRRELEVANT_HEADING.search(text)
        or ROW_NUMBER.fullmatch(text)
    ):
        return None
    rejoined = re.sub(r"(?<=[a-z]{3}) (?=[a-z]{1,2}\b)", "", text)  # rejoin a wrapped `Registe r`
    for words in dict.fromkeys([text, rejoined]):
        for pattern in HEADING_PATTERNS:
            if pattern.regex.search(words):
                # In plain text, two headings may merge, as in `Register address Register length`.
                is_merged = pattern.role == "count" and "addr" in text.lower()
                return None if is_merged else pattern
    return None
