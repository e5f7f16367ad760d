# SPDX-License-Identifier: Apache-2.0
"""Parses data types, such as `U16`, `Float32 CDAB` and `String(32)`.

A cell is split into tokens, each of which is a type name, a sign, a width or an order. The cell is
only understood if no token is left over and no two of them conflict.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple


class Encoding(NamedTuple):
    """The encoding that a type cell specifies. Unspecified attributes are None."""

    codec: str | None
    word_order: str | None = None
    byte_order: str | None = None
    characters: int | None = None
    """The length in a string type's name, or the bit width of a BCD type."""
    has_known_width: bool = True
    is_understood: bool = False


def _by_spelling(meanings: dict[tuple[str, str], str]) -> dict[str, tuple[str, str]]:
    return {word: meaning for meaning, words in meanings.items() for word in words.split(", ")}


# The kind and the bit width that a name implies. `in` and `unit` are common typos.
_NAMES: Final = _by_spelling(
    {
        ("int", ""): "int, integer, in, sint",
        ("int", "16"): "short, sunssf",
        ("int", "32"): "long, dint, double int, double integer",
        ("int", "64"): "lint, long long, longlong",
        ("uint", ""): "unit, bit, bits, bitfield, bit field, bitmap, bitmask, bitstring, "
        "bit string, single bit, enum, hex, acc",
        ("uint", "8"): "byte, single byte",
        ("uint", "16"): "word, single word",
        ("uint", "32"): "dword, double word, doubleword",
        ("uint", "64"): "lword, qword",
        ("float", ""): "float, floating point, real, ieee, ieee 754, f, fp",
        ("float", "16"): "half",
        ("float", "32"): "single",
        ("float", "64"): "double, lreal",
        ("text", ""): "string, str, text, ascii, char, chars, characters, utf 8",
        ("boolean", ""): "bool, boolean, 1 bit",
        ("bcd", ""): "bcd",
    }
)
# The word order and the byte order.
_ORDERS: Final = _by_spelling(
    {
        ("big", "big"): "abcd, ab cd, be",
        ("little", "big"): "cdab, cd ab, sw, r, big endian word swap, little endian byte swap",
        ("big", "little"): "badc, ba dc, sb",
        ("little", "little"): "dcba, dc ba, le",
        ("big", ""): "big, big endian, bigendian, msb first, msw, msw first, high word first, "
        "higher word first, hw lw, no word swap",
        ("little", ""): "little, little endian, littleendian, mixed endian, lsw first, "
        "low word first, lower word first, low order word first, lw hw, word swap, word swapped",
        ("", "little"): "byte swap, byte swapped",
    }
)
_SIGNS: Final = {
    "u": "uint", "unsigned": "uint", "ohne vorzeichen": "uint",
    "s": "int", "i": "int", "signed": "int", "mit vorzeichen": "int",
}  # fmt: skip
_FILLERS: Final = frozenset({"t", "type", "value", "data", "number", "precision"})
_SYNONYMS: Final = {"double register": "2 registers", "single register": "1 register"}
_BITS_PER_UNIT: Final = {"bit": 1, "byte": 8, "word": 16, "register": 16}
_WIDTHS: Final = {"int": {8, 16, 24, 32, 48, 64}, "float": {16, 32, 64}, "bcd": {16, 32, 48, 64}}

# A subscript, fraction or range is one word, so that none of its numbers passes for a width.
_WORD: Final = re.compile(r"\[\d+\]|\d+(?:(?:[.,]+| ?[-~] ?)\d+)?|[^\W\d_]+|[*×÷/]")
_AFFIXED_NAME: Final = re.compile(rf"\b([us]?)({'|'.join(_NAMES)})(be|le|sw|sb)?\b")
_SIZE: Final = re.compile(rf"\[?([0-9]{{1,4}})\]?(?: ({'|'.join(_BITS_PER_UNIT)})s?)?")
_PHRASES: Final = sorted([*_NAMES, *_ORDERS, *_SIGNS, *_SYNONYMS], key=len, reverse=True)
_TOKEN: Final = re.compile(rf"(?:{'|'.join(_PHRASES)}|{_SIZE.pattern}|\S+)(?!\S)")


def _tokenize(text: str) -> list[str]:
    """Split text into tokens: `uint32sw (2 words)` becomes u, int, 32, sw and `2 words`."""
    words = " ".join(_WORD.findall(text.lower()))
    words = _AFFIXED_NAME.sub(lambda match: " ".join(filter(None, match.groups())), words)
    return [_SYNONYMS.get(match[0], match[0]) for match in _TOKEN.finditer(words)]


def encoding_of(text: str, count: int | None) -> Encoding:
    """Parse a data type. `count` is the number of registers, if the table specifies it."""
    tokens = _tokenize(text)
    signs = [_SIGNS[token] for token in tokens if token in _SIGNS]
    if signs:
        tokens = ["byte" if word == "char" else word for word in tokens]  # as in C
    names = [_NAMES[token] for token in tokens if token in _NAMES]
    sizes = [size for token in tokens if token not in _NAMES and (size := _SIZE.fullmatch(token))]
    orders = [_ORDERS[token] for token in tokens if token in _ORDERS]
    word_orders = [order for order, _ in orders if order]
    byte_orders = [order for _, order in orders if order]
    word_order = next(iter(word_orders), None)
    byte_order = next(iter(byte_orders), None)

    kinds = [kind for kind, _ in names] or signs
    # A float has no sign prefix, so `U16 float` is an integer and its type after scaling.
    if sizes and tokens[0] in _SIGNS and kinds[0] == "float" and _SIZE.fullmatch(tokens[1]):
        kinds = [signs[0], *kinds]
    families = [kind.removeprefix("u") for kind in kinds]
    used = len(signs) + len(names) + len(sizes) + len(orders)
    has_leftovers = used < sum(token not in _FILLERS for token in tokens)
    has_conflicts = any(
        len(set(group)) > 1 for group in (families, signs, word_orders, byte_orders)
    )
    is_understood = bool(kinds) and not has_leftovers and not has_conflicts

    family = families[0] if kinds else "int"
    if family == "text":
        length = int(sizes[0][1]) if sizes else None
        return Encoding("text", None, byte_order, length, is_understood=is_understood)
    if family == "boolean":
        return Encoding("boolean", is_understood=is_understood and not sizes)

    # A subscript is the length of an array, not a width.
    stated = [
        int(size[1]) * _BITS_PER_UNIT[size[2] or "bit"] for size in sizes if "[" not in size[0]
    ]
    stated = [bits for bits in stated if bits in _WIDTHS[family]]
    widths = [*stated, *(int(bits) for _, bits in names if bits)]
    is_understood &= len(stated) == len(sizes) and len(set(widths)) < 2
    bits = max(stated or widths, default=None)
    if family == "bcd":
        return Encoding("bcd", word_order, byte_order, bits, is_understood=is_understood)
    if family == "float":
        codec = f"float{bits or (64 if count == 4 else 32)}"
        return Encoding(codec, word_order, byte_order, is_understood=is_understood)
    may_be_high_byte = bits == 8 and not is_understood and "lsb" not in tokens
    if not (kinds or widths) or may_be_high_byte:
        return Encoding(None, word_order, byte_order)
    if not stated and count is not None and count <= 4:  # anything longer is an array
        bits = max(bits or 0, 16 * count)
    codec = f"{next(iter(signs or kinds), 'uint')}{bits or 16}"
    return Encoding(codec, word_order, byte_order, None, bool(bits or count), is_understood)


def is_type(text: str) -> bool:
    """Return whether `text` is unmistakably a data type."""
    return len(text) > 1 and text[0].isalnum() and encoding_of(text, None).is_understood


def word_order_in_prose(text: str) -> str | None:
    """Return the word order that a sentence specifies, if any."""
    # A single word such as `big` proves nothing, and `MSB first` is usually about bytes.
    phrases = [word for word in _tokenize(text) if " " in word and word != "msb first"]
    orders = {_ORDERS[phrase][0] for phrase in phrases if phrase in _ORDERS}
    # In `big endian, low word first`, the first phrase is about the bytes.
    return next((order for order in ("little", "big") if order in orders), None)
