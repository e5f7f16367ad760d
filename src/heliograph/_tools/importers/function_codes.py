# SPDX-License-Identifier: Apache-2.0
"""Parses how a register is accessed: its object type, function codes and access mode."""

from __future__ import annotations

import re
from typing import Final

from heliograph.modboss._object_types import ObjectType

_OBJECT_TYPE_NAMES: Final[dict[ObjectType, str]] = {
    "input_register": r"input ?(reg|and hold|/ ?hold)|read ?input(?! ?(stat|disc))|^input$",
    "discrete_input": r"discrete(?! ?(out|coil))|input ?(status|bit|contact)",
    "coil": r"(?<!/)\bcoils?\b(?!/)|discrete ?out",
    "holding_register": r"holding|^hold\b",
}
# A whole cell with an abbreviation, a Modicon prefix such as `3x`, or a number such as 30001.
_ABBREVIATIONS: Final[dict[ObjectType, str]] = {
    "input_register": r"ir?|3(x+|[0-9]{4,5})\b.*",
    "discrete_input": r"di|1(x+|[0-9]{4,5})\b.*",
    "coil": r"0x+\b.*",
    "holding_register": r"hr?|4(x+|[0-9]{4,5})\b.*",
}
_READ_CODES: Final[dict[str, ObjectType]] = {
    "1": "coil",
    "2": "discrete_input",
    "3": "holding_register",
    "4": "input_register",
}
# Tables write function codes in either base, but no code has two meanings: 10 is hexadecimal.
_WRITE_CODES: Final[dict[str, ObjectType]] = {
    "5": "coil",
    "15": "coil",
    "f": "coil",
    "6": "holding_register",
    "16": "holding_register",
    "10": "holding_register",
}
_CODE: Final = re.compile(r"\b(?:fc?|0x)?(?=[0-9])0?([0-9]{1,2}|f)h?\b")
_START_OF_CODES: Final = re.compile(r"^[0-9]|\bfc? ?[0-9]|code:? ?[0-9]|0x[0-9]")
_CODE_IN_TITLE: Final = re.compile(
    r"(?:\bfc\W?|function codes?\W{0,3}|function\W{0,3}(?=0))(?:0x)?0?([1-4])\b|\b([0134]x)\b",
    re.IGNORECASE,
)
_ACCESS: Final = re.compile(
    r"r[o0dw]?|w[or]?|rd? ?/ ?wr?|w ?/ ?r|read(?:[ -]?only)?|(?:read ?/ ?)?write(?:[ -]?only)?"
    r"|lesen|schreiben|l ?/ ?s",
    re.IGNORECASE,
)


def is_object_type(text: str) -> bool:
    """Return whether `text` spells out exactly one object type, as `MODBUS_INPUT_REGISTER` does."""
    return len(_named_object_types(text)) == 1


def parse_object_type(text: str) -> ObjectType | None:
    """Return the object type in a cell, or None if it names none or several."""
    if named := _named_object_types(text):
        return named[0] if len(named) == 1 else None
    for object_type, pattern in _ABBREVIATIONS.items():
        if re.fullmatch(pattern, _normalize(text)):
            return object_type
    first_code = next(iter(_function_codes(text)), "")
    return _READ_CODES.get(first_code) or _WRITE_CODES.get(first_code)


def object_types_in_title(title: str) -> list[ObjectType]:
    """Return the object types that a table's title specifies by name or function code."""
    named = _named_object_types(title)
    match = _CODE_IN_TITLE.search(title)
    if named or match is None:
        return named
    object_type = parse_object_type(match[1] or match[2])
    return [object_type] if object_type else []


def mode_of_functions(cells: list[str]) -> str | None:
    """Return `w` or `rw` if a row's function codes include one that writes."""
    codes = {code for cell in cells for code in _function_codes(cell)}
    if not codes & _WRITE_CODES.keys():
        return None
    return "w" if codes <= _WRITE_CODES.keys() else "rw"


def is_access(text: str) -> bool:
    """Return whether `text` is an access mode, such as `RO` or `R/W`."""
    return _ACCESS.fullmatch(text) is not None


def _function_codes(text: str) -> list[str]:
    """Return the codes in a cell such as `03 (read), 10H (write)`, without leading zeros."""
    text = _normalize(text)
    return _CODE.findall(text) if _START_OF_CODES.search(text) else []


def _named_object_types(text: str) -> list[ObjectType]:
    return [
        kind for kind, words in _OBJECT_TYPE_NAMES.items() if re.search(words, _normalize(text))
    ]


def _normalize(text: str) -> str:
    return text.lower().replace("_", " ").strip()
