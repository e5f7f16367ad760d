# SPDX-License-Identifier: Apache-2.0
"""Parses data types (`U16`, `Float32 CDAB`, `String32`), function codes and access modes."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from heliograph.modboss.object_types import ObjectType

# -- Numbers and strings --------------------------------------------------------------------------


class Encoding(NamedTuple):
    """The encoding that a type cell specifies. Unspecified attributes are None."""

    codec: str | None
    word_order: str | None = None
    byte_order: str | None = None
    characters: int | None = None
    """The length in a string type's name, or the bit width of a BCD type."""
    has_known_width: bool = True
    """Whether the bit width is known."""


_ORDERS: Final = {
    "abcd": ("big", "big"),
    "cdab": ("little", "big"),
    "badc": ("big", "little"),
    "dcba": ("little", "little"),
}
# Type suffixes for big-endian, swapped words, swapped bytes and little-endian.
_SUFFIXES: Final = {"be": "abcd", "sw": "cdab", "r": "cdab", "sb": "badc", "le": "dcba"}
_SUFFIX: Final = re.compile(
    r"((?:int ?\d+|float|double|real|string(?:16)?) ?|word_|(?:int|fp|\b[usif])(?:32|64)_?)"
    r"(be|le|sw|sb|r)\b"
)
# Type names that contain the name of an unrelated type, and their unambiguous synonyms.
_SYNONYMS: Final = {
    r"double[ _-]?word": "dword",
    r"double[ _-]?int(eger)?": "dint",
    r"long[ _-]?long": "lint",
    r"single[ _-]?(?=bit|word|byte|reg)": "",
    r"bit[ _-]?string": "bitfield",
}
_WIDTH: Final = re.compile(r"\b([1248])[ -]?(byte|word)s?\b")
_HALF_FLOAT: Final = re.compile(r"half|float[ _-]?16|^fp?16|16[ -]?bit float")
_TEXT: Final = re.compile(r"str|ascii|char|text|utf")
_DOUBLE: Final = re.compile(r"double|lreal|float ?64|real ?64|f64|64.*(float|ieee)|float.*64")
_FLOAT: Final = re.compile(r"float|real|ieee|single|^fp?32")
_UNSIGNED: Final = re.compile(
    r"^u|\buint|unsigned|^[dlq]?word|^byte|^bit|bit ?(field|map)|enum|hex|acc ?\d|u$|ohne vorz"
)
# Also accepts the common typo `in16`.
_SIGNED: Final = re.compile(r"^[si][ _]?[0-9dw]|signed|int|^in ?[0-9]|short|long|sunssf|mit vorz")
# Bit widths of PLC and C type names.
_SIZES: Final = {
    "dword": 32, "lword": 64, "qword": 64, "dint": 32, "lint": 64, "long": 32, "word": 16,
    "short": 16, "byte": 8, "sunssf": 16,
}  # fmt: skip
_TYPE: Final = re.compile(
    r"(?:(?:un)?signed|[usif])?[ _-]*"
    r"(?:u?int(?:eger)?|unit|in|u?short|u?long|[dlq]?word|float|real|double|str(?:ing)?|char|ascii"
    r"|bool(?:ean)?|bit ?(?:field|map)|enum|acc|bcd|byte|sunssf)?[ _-]*"
    r"(?:8|16|24|32|48|64)?(?: ?-? ?bits?)?[ _-]*(?:[\[(]?\d+[\])]?)?x?"
    r"[ _-]*(?:be|le|sw|sb|abcd|cdab|badc|dcba)?",
    re.IGNORECASE,
)


def is_type(text: str) -> bool:
    """Return whether `text` is unmistakably a data type."""
    return len(text) > 1 and text[:1].isalpha() and _TYPE.fullmatch(text) is not None


def encoding_of(text: str, count: int | None) -> Encoding:
    """Parse a data type such as `U16`, `Float32 CDAB` or `Signed`.

    `count` is the number of registers, if the table specifies it.
    """
    normalized = _SUFFIX.sub(lambda match: f"{match[1]} {_SUFFIXES[match[2]]}", text.lower())
    order: tuple[str | None, str | None] = (order_of(normalized), None)
    for letters, byte_orders in _ORDERS.items():
        if letters in normalized:
            normalized = normalized.replace(letters, "")
            order = byte_orders
    normalized = normalized.strip(" ()-_")
    for pattern, synonym in _SYNONYMS.items():
        normalized = re.sub(pattern, synonym, normalized)
    if _HALF_FLOAT.search(normalized) and "word" not in normalized and count in {None, 1}:
        return Encoding("float16", *order)
    if _TEXT.search(normalized):
        length = re.search(r"[0-9]+", normalized.replace("utf8", "").replace("utf-8", ""))
        return Encoding("text", None, order[1], int(length[0]) if length else None)
    normalized = _WIDTH.sub(_width_in_bits, normalized)
    is_long_float = count == 4 and _FLOAT.search(normalized) and "32" not in normalized
    if _DOUBLE.search(normalized) or is_long_float:
        return Encoding("float64", *order)
    if _FLOAT.search(normalized):
        return Encoding("float32", *order)
    if normalized.startswith("bool"):
        return Encoding("boolean")
    size = re.search(r"(?<![0-9])(8|16|24|32|48|64)(?![0-9])", normalized)
    if re.search("(?<![0-9])8(?![0-9]).*(?:ms|hi|/ *[uis])", normalized):
        return Encoding(None)  # a high byte, as in `u8 (MSB)`, or a pair of bytes
    if "bcd" in normalized:
        return Encoding("bcd", *order, int(size[0]) if size else None)
    bits = (
        int(size[0])
        if size
        else next((_SIZES[name] for name in _SIZES if name in normalized), None)
    )
    sized = bits is not None
    if bits is None or (count is not None and bits < 16 * count <= 64 and size is None):
        bits = 16 * (count if count and count <= 4 else 1)  # anything longer is an array
    sign = "u" if _UNSIGNED.search(normalized) else "" if _SIGNED.search(normalized) else None
    if sign is None or bits not in {8, 16, 24, 32, 48, 64}:
        return Encoding(None, *order)
    return Encoding(f"{sign}int{bits}", *order, has_known_width=sized or count is not None)


def _width_in_bits(width: re.Match[str]) -> str:
    """Convert a width such as `4 bytes` or `2 words` to `32`."""
    return str(int(width[1]) * (8 if width[2] == "byte" else 16))


def order_of(text: str) -> str | None:
    """Return the word order that `text` specifies, if any."""
    normalized = text.lower()
    if re.search(
        r"low(er)? (order )?word first|word[ -]?swap|mixed endian|lsw first|\blw, ?hw"
        r"|little.?(end|word)|(?<!\ba )little\W*($|;)",
        normalized,
    ):
        return "little"
    return (
        "big"
        if re.search(
            r"high(er)? word first|big.?endian|^big$|^ms[bw]|^exp_|msw first|\bhw, ?lw", normalized
        )
        else None
    )


# -- Object types and access modes ----------------------------------------------------------------

_OBJECT_TYPE_NAMES: Final[dict[ObjectType, str]] = {
    "input_register": r"input ?(reg|and hold|/ ?hold)|read ?input|^input$",
    "discrete_input": r"discrete|input ?(status|bit|contact)",
    "coil": r"(?<!/)\bcoils?\b(?!/)",
    "holding_register": r"holding|^hold\b",
}
# Patterns that identify an object type by function code or Modicon prefix.
_OBJECT_TYPE_CODES: Final[dict[ObjectType, str]] = {
    "input_register": r"\bfc? ?0?4\b|code:? ?0?4\b|^0?4h?$|0x04|\b3x|^ir?$",
    "discrete_input": r"\bfc? ?0?2\b|code:? ?0?2\b|^0?2h?$|0x02|^1x|^di$",
    "coil": r"\bfc? ?0?1\b|code:? ?0?1\b|^(0?[15]h?|15)(\W+(0?[5f]h?|15))*$|0x0[15f]|^0x$",
    "holding_register": r"\bfc? ?0?3\b|code:? ?0?3\b|^0?[36]h?\b|^16$|0x0[36]|0x10|\b4x|^hr?$",
}
_ACCESS: Final = re.compile(
    r"r[o0dw]?|w[or]?|rd? ?/ ?wr?|w ?/ ?r|read(?:[ -]?only)?|(?:read ?/ ?)?write(?:[ -]?only)?"
    r"|lesen|schreiben|l ?/ ?s",
    re.IGNORECASE,
)


def is_object_type(text: str) -> bool:
    """Return whether `text` spells out exactly one object type, as `MODBUS_INPUT_REGISTER` does."""
    return len(_named_object_types(text)) == 1


def parse_object_type(text: str) -> ObjectType | None:
    """Return the object type in a cell or title, or None if it names none or several."""
    if named := _named_object_types(text):
        return named[0] if len(named) == 1 else None
    return next(
        (kind for kind, words in _OBJECT_TYPE_CODES.items() if re.search(words, _normalize(text))),
        None,
    )


def object_type_in_title(title: str) -> ObjectType | None:
    """Return the object type that a table's title specifies by name or function code."""
    if _named_object_types(title):
        return parse_object_type(title)
    match = re.search(
        r"(?:\bfc\W?|function codes?\W{0,3}|function\W{0,3}(?=0))(?:0x)?0?([1-4])\b|\b([0134]x)\b",
        title,
        re.IGNORECASE,
    )
    return parse_object_type(match[2] or f"fc{match[1]}") if match else None


def _named_object_types(text: str) -> list[ObjectType]:
    return [
        kind for kind, words in _OBJECT_TYPE_NAMES.items() if re.search(words, _normalize(text))
    ]


def _normalize(text: str) -> str:
    return text.lower().replace("_", " ").strip()


def is_access(text: str) -> bool:
    """Return whether `text` is an access mode, such as `RO` or `R/W`."""
    return _ACCESS.fullmatch(text) is not None
