# SPDX-License-Identifier: Apache-2.0
"""Parsers for the addresses, numbers and lists in device files and command-line arguments.

A string that cannot be parsed is usually returned unchanged, so that validation reports it later.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.modboss.errors import shown

FIRST_ADDRESSES: Final[dict[int, tuple[int, int, int, int]]] = {
    0: (0, 0, 0, 0),
    1: (1, 1, 1, 1),
    40001: (40001, 30001, 1, 10001),
    400001: (400001, 300001, 1, 100001),
}
"""How manuals number the first object of each type, in the order of `OBJECT_TYPES`."""


def number(text: str) -> Any:
    """Parse an integer: decimal, hexadecimal (`0x0A`, `0Ah`), or a spreadsheet's `10.0`."""
    with suppress(ValueError):
        return int(text, 0)
    if _HEXADECIMAL.fullmatch(text):
        return int(text[:-1], 16)
    # `1.000` is not accepted, because it means 1000 in locales with a decimal comma.
    return int(text[:-2]) if _INTEGRAL_FLOAT.fullmatch(text) else text


_HEXADECIMAL: Final = lazy_pattern("[0-9][0-9a-fA-F]{0,15}[hH]")
_INTEGRAL_FLOAT: Final = lazy_pattern(r"(?:0|[1-9][0-9]{0,39})\.0")


def _parse_number(text: str) -> Any:
    parsed = number(text)
    if isinstance(parsed, str):
        with suppress(ValueError):
            return float(text)
    return parsed


def references(raw: Any) -> Any:
    """Parse one or more references to other mappings, by name or address."""
    if isinstance(raw, list):
        return [references(reference) for reference in raw]
    if isinstance(raw, str) and ";" in raw:
        return [number(reference.strip()) for reference in raw.split(";") if reference.strip()]
    return number(raw) if isinstance(raw, str) else raw


def _parse_missing(text: str) -> Any:
    """Parse the sentinels that mean "no value". A pair of quotes denotes the empty string."""
    entries = [entry.strip() for entry in text.split(";")]
    sentinels = [
        "" if entry in {"''", '""'} else _parse_number(entry) for entry in entries if entry
    ]
    return sentinels[0] if len(sentinels) == 1 else sentinels


# -- Addresses ------------------------------------------------------------------------------------

_SPAN: Final = lazy_pattern(r"(\w+) *(?:-|\.\.) *(\w+)")


def address(raw: Any) -> Any:
    """Parse a number, a range (`first-last` or `first..last`), or a list of numbers."""
    if isinstance(raw, list):
        return [address(element) for element in raw]
    if not isinstance(raw, str):
        return raw
    if ";" in raw:
        return [number(element.strip()) for element in raw.split(";")]
    if span := _SPAN.fullmatch(raw):
        first, last = map(number, span.groups())
        if isinstance(first, int) and isinstance(last, int):
            return range(first, last + 1)
    return number(raw)


def bits(raw: Any) -> Any:
    """Parse a bit number, or a range `first-last` into a (first, last) pair."""
    parsed = address(raw)
    return (parsed.start, parsed.stop - 1) if isinstance(parsed, range) else parsed


# Month prefixes in several languages. Spreadsheets convert a range such as 10-11 to a date.
_MONTHS: Final = (
    "jan|ene|gen|feb|fév|fev|mar|mär|mrz|mrt|apr|avr|abr|mai|may|mag|mei|maj|jun|juin|giu|jul|juil|"
    "lug|aug|aoû|ago|sep|set|oct|okt|ott|out|nov|dec|dez|déc|dic"
)
_DATE: Final = lazy_pattern(
    rf"(?i)[0-9]{{1,4}}[-./ ]+(?:{_MONTHS})\w*\.?(?:[-./ ]+[0-9]{{2,4}})?"
    rf"|(?:{_MONTHS})\w*\.?[-./ ]+[0-9]{{1,4}}"
    r"|[0-9]{1,4}([-./])[0-9]{1,2}\1[0-9]{0,4}(?: [0-9:]+)?"
)


def address_fix(raw: object) -> str:
    """Return a hint for correcting an invalid address, or "" if the mistake is not recognized."""
    text = raw.strip() if isinstance(raw, str) else ""
    if _DATE.fullmatch(text):
        return "a spreadsheet converted it to a date; write a range as 10..11"
    if re.fullmatch(r"[1-9][0-9]{0,2}(?:[.,' \xa0\u202f][0-9]{3})+", text):
        return f"write {re.sub('[^0-9]', '', text)}, without a thousands separator"
    if re.fullmatch(r"[0-9][.,]?[0-9]*[eE][+][0-9]+", text):
        return "a spreadsheet converted it to scientific notation; write all digits"
    if re.fullmatch(r"0[0-9]+", text):
        stripped = text.lstrip("0") or "0"
        return f"it has a leading zero; write {stripped}, or 0x{text} if it is hexadecimal"
    if hexadecimal := re.fullmatch(r"([0-9a-fA-F]{1,6})[hH]?", text):
        return f"write 0x{hexadecimal[1]} if it is hexadecimal"
    return ""


# -- Lists in one cell ----------------------------------------------------------------------------

_NUMBERED: Final = lazy_pattern(r"\s*(?:0[xX][0-9a-fA-F]+|-?[0-9]+)\s*=")
_NAMED: Final = lazy_pattern(r"[^=;,|]+=\s*[0-9]+\s*(?:(?:-|\.\.)\s*[0-9]+\s*)?$")
# A name may contain a comma or a pipe, so these only separate entries if a new entry follows.
_ENTRY_SEPARATOR: Final = lazy_pattern(r"[;\n]|[,|](?=\s*(?:0[xX][0-9a-fA-F]+|-?[0-9]+)\s*=)")
_NAMED_ENTRY_SEPARATOR: Final = lazy_pattern(r"[;\n]|[,|](?=[^=;,|]+=)")


def names_by_number(pairs: Iterable[tuple[str, Any]]) -> dict[Any, Any]:
    """Return a dictionary of names by number. Raise ValueError if a number is repeated."""
    names: dict[Any, Any] = {}
    for text, name in pairs:
        key = number(text)
        if key in names:
            raise ValueError(f"{shown(key)} appears twice, as {names[key]!r} and {name!r}")
        names[key] = name
    return names


def _parse_names(text: str) -> Any:
    """Parse names by number, such as `0=off;1=on`."""
    return names_by_number(_iter_pairs(_ENTRY_SEPARATOR, text))


def _parse_bit_fields(text: str) -> Any:
    """Parse bit fields by name, such as `running=0;stage=1-3`."""
    return {name: bits(raw) for name, raw in _iter_pairs(_NAMED_ENTRY_SEPARATOR, text)}


def _iter_pairs(between: re.Pattern[str], text: str) -> Iterator[tuple[str, str]]:
    for pair in between.split(text):
        if pair.strip():
            left, _, right = pair.partition("=")
            yield left.strip(), right.strip()


def is_list_continuation(column: str, text: str) -> bool:
    """Return whether `text` looks like the rest of a list that the CSV delimiter split."""
    if column in {"enum", "flags"}:
        return _NUMBERED.match(text) is not None
    return column == "bits" and _NAMED.match(text) is not None


# -- Cells ----------------------------------------------------------------------------------------

DECIMALS: Final = frozenset(
    {"scale", "offset", "missing", "minimum", "maximum", "alarm_below", "alarm_above"}
    | {"ignore_below", "ignore_above", "counter"}
)
_COMMA: Final = lazy_pattern(r"([-+]?[0-9]*),([0-9]+)")
_THOUSANDS: Final = lazy_pattern(r"[-+]?[1-9][0-9]{0,2}[.,][0-9]{3}")


def has_comma(text: str) -> bool:
    """Return whether a number contains a decimal comma or a comma as thousands separator."""
    return _COMMA.fullmatch(text) is not None


def may_have_thousands_separator(text: str) -> bool:
    """Return whether a number is ambiguous without its locale, as `30.000` is."""
    return _THOUSANDS.fullmatch(text) is not None


def decimal(text: str, thousands_separators: str) -> str:
    """Replace a decimal comma with a period.

    Raises ValueError if the number is ambiguous, as `1,000` is when the comma is among the possible
    `thousands_separators`.
    """
    if may_have_thousands_separator(text) and any(sign in text for sign in thousands_separators):
        digits = re.sub("[.,]", "", text)
        raise ValueError(f"{text!r} may be {digits} or {int(digits) / 1000:g}; use one of these")
    return text.replace(",", ".") if has_comma(text) else text


def _parse_if_integer(text: str) -> Any:
    """Convert an integer so that scaled values stay integers. Return other strings unchanged."""
    parsed = number(text)
    return parsed if type(parsed) is int else text


def setting(text: str) -> Any:
    """Parse a schema option: a number, a string, or pairs such as `unit=1;port=502`."""
    if "=" not in text:
        return _parse_number(text)
    return {key: _parse_number(value) for key, value in _iter_pairs(_NAMED_ENTRY_SEPARATOR, text)}


def _parse_boolean(text: str) -> Any:
    return {"true": True, "yes": True, "false": False, "no": False}.get(text.lower(), text)


def cell(column: str, text: str) -> Any:
    """Parse the value of a CSV column or of the equivalent command-line option."""
    return _CELL_PARSERS[column](text) if column in _CELL_PARSERS else text


_CELL_PARSERS: Final[dict[str, Callable[[str], Any]]] = {
    "address": address,
    "count": number,
    "gap_safe": _parse_boolean,
    "missing": _parse_missing,
    "scale": _parse_if_integer,
    "offset": _parse_if_integer,
    "alarm_below": _parse_number,
    "alarm_above": _parse_number,
    "ignore_below": _parse_number,
    "ignore_above": _parse_number,
    "counter": lambda text: _parse_number(text) if text[:1].isdigit() else _parse_boolean(text),
    "shared": _parse_boolean,
    "bit": bits,
    "scale_factor": references,
    "multiply_by": references,
    "negative_if": references,
    "add": references,
    "subtract": references,
    "enum": _parse_names,
    "flags": _parse_names,
    "bits": _parse_bit_fields,
}
