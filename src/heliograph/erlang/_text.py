# SPDX-License-Identifier: Apache-2.0
"""Parse and format terms in Erlang's literal syntax.

`parse_term` accepts the literals in the Erlang reference manual: numbers with bases and `_`, `$c`,
atoms, strings, binaries with sizes and `/utf8`, tuples, lists, maps, `fun m:f/1`, and comments.
`format_term` produces the same single line as `io:format("~0tp")`, except that maps keep their
insertion order, floats use an exponent where Python does, and binaries are shown as text if they
are valid UTF-8.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from math import isfinite
from typing import Final, NoReturn

from heliograph.erlang._limits import DEFAULT_LIMITS
from heliograph.erlang._terms import (
    Atom,
    BitString,
    Export,
    Fun,
    ImproperList,
    Pid,
    Port,
    Record,
    Reference,
    Term,
    term_map,
)
from heliograph.erlang.errors import TermSyntaxError

__all__ = ["Parser", "format_term", "parse_term"]

_RESERVED: Final = frozenset(
    [
        "after",
        "and",
        "andalso",
        "band",
        "begin",
        "bnot",
        "bor",
        "bsl",
        "bsr",
        "bxor",
        "case",
        "catch",
        "cond",
        "div",
        "else",
        "end",
        "fun",
        "if",
        "let",
        "maybe",
        "not",
        "of",
        "or",
        "orelse",
        "receive",
        "rem",
        "try",
        "when",
        "xor",
    ]
)
_PLAIN_ATOM: Final = re.compile(r"[a-zß-öø-ÿ][A-Za-z0-9_@À-ÖØ-öø-ÿ]*")
_SPACE: Final = re.compile(r"(?:\s|%[^\n]*)*")
_NUMBER: Final = re.compile(
    r"(?P<float>\d+(?:_\d+)*\.\d+(?:_\d+)*(?:[eE][+-]?\d+)?)"
    r"|(?P<base>\d+)#(?P<digits>[0-9A-Za-z]+(?:_[0-9A-Za-z]+)*)"
    r"|(?P<integer>\d+(?:_\d+)*)"
)
_OPAQUE: Final = re.compile(r"<(?P<pid>\d+\.\d+\.\d+)>|#(?P<kind>Ref|Port|Fun)<(?P<rest>[^<>]*)>")
_ESCAPED: Final = re.compile(
    r"x\{([0-9A-Fa-f]+)\}|x([0-9A-Fa-f]{2})|([0-7]{1,3})|\^([@-_a-z])|(.)", re.DOTALL
)
_ESCAPE_SEQUENCES: Final = {
    "\b": "\\b",
    "\t": "\\t",
    "\n": "\\n",
    "\v": "\\v",
    "\f": "\\f",
    "\r": "\\r",
    "\x1b": "\\e",
    "\\": "\\\\",
}
_UNESCAPED: Final = {shown[1]: plain for plain, shown in _ESCAPE_SEQUENCES.items()} | {
    "d": "\x7f",
    "s": " ",
}
# Converting a larger integer to decimal raises ValueError, because it takes quadratic time.
_MAX_DECIMAL_BITS: Final = 4300 * 3
_MAX_SEGMENT_BITS: Final = 1 << 16


def parse_term(text: str) -> Term:
    """Parse a term literal, which may end with a period.

    Raises:
        TermSyntaxError: The text is not a valid literal, or denotes a runtime value such as the
            pid `<0.1.0>`.
    """
    return Parser(text).whole()


class Parser:
    """Parses one term. Subclasses can accept non-literal forms by overriding `opaque` and `cut`.

    Those methods may return objects that aren't terms. If such an object can be a map key, the
    subclass must also override `mapping`.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self._pos = 0
        self._depth_left = DEFAULT_LIMITS.depth

    def whole(self) -> Term:
        """Parse the entire text as one term."""
        term = self._parse_term()
        self._skip_whitespace()
        if self._text[self._pos : self._pos + 1] == ".":
            self._pos += 1
            self._skip_whitespace()
        if self._pos != len(self._text):
            self._fail("expected the end of the term")
        return term

    def opaque(self, kind: str, rest: str) -> Term:
        """Return the value for `<rest>` or `#kind<rest>`. By default, this is a syntax error."""
        self._fail(f"a {kind} has no literal form, because it only exists at runtime: {rest}")

    def cut(self) -> Term:
        """Return the value for the ellipsis `...`. By default, this is a syntax error."""
        self._fail("`...` is not a term")

    def mapping(self, pairs: list[tuple[Term, Term]]) -> Term:
        """Build a map from key-value pairs.

        Raises:
            ValueError: Two pairs have the same key.
        """
        return term_map(pairs)

    def _fail(self, reason: str) -> NoReturn:
        raise TermSyntaxError(reason, self._pos)

    def _skip_whitespace(self) -> None:
        match = _SPACE.match(self._text, self._pos)
        assert match is not None  # the pattern also matches the empty string
        self._pos = match.end()

    def _accept(self, token: str) -> bool:
        self._skip_whitespace()
        if self._text.startswith(token, self._pos):
            self._pos += len(token)
            return True
        return False

    def _expect(self, token: str) -> None:
        if not self._accept(token):
            self._fail(f"expected `{token}`")

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        match = pattern.match(self._text, self._pos)
        if match is not None:
            self._pos = match.end()
        return match

    def _parse_term(self) -> Term:
        self._skip_whitespace()
        first = self._text[self._pos : self._pos + 1]
        if first in {"+", "-"}:
            self._pos += 1
            number = self._parse_number()
            return -number if first == "-" else number
        if first.isdecimal() or first == "$":
            return self._parse_number()
        if first == '"':
            return [*map(ord, self._parse_strings())]
        if self._accept("<<"):
            return self._parse_binary()
        if opaque := self._match(_OPAQUE):
            return self.opaque(opaque["kind"] or "Pid", opaque["pid"] or opaque["rest"])
        if self._accept("..."):
            return self.cut()
        if first in {"{", "[", "#"}:
            return self._parse_compound()
        name = self._parse_name()
        if name == "fun" and self._text[self._pos - 1] != "'":
            return self._parse_fun()
        return name == "true" if name in {"true", "false"} else name

    def _parse_compound(self) -> Term:
        if not self._depth_left:
            self._fail(f"terms are nested deeper than {DEFAULT_LIMITS.depth} levels")
        self._depth_left -= 1
        try:
            if self._accept("{"):
                return tuple(self._parse_elements("}"))
            if self._accept("["):
                return self._parse_list()
            self._expect("#{")
            return self._parse_map()
        finally:
            self._depth_left += 1

    def _parse_elements(self, end: str) -> list[Term]:
        elements: list[Term] = []
        if self._accept(end):
            return elements
        while True:
            elements.append(self._parse_term())
            if self._accept(end):
                return elements
            self._expect(",")

    def _parse_list(self) -> Term:
        elements: list[Term] = []
        if self._accept("]"):
            return elements
        while True:
            elements.append(self._parse_term())
            if self._accept("]"):
                return elements
            if self._accept("|"):
                break
            self._expect(",")
        tail = self._parse_term()
        self._expect("]")
        if isinstance(tail, list):
            return elements + tail
        if isinstance(tail, ImproperList):
            return ImproperList((*elements, *tail.elements), tail.tail)
        return ImproperList(tuple(elements), tail)

    def _parse_map(self) -> Term:
        pairs: list[tuple[Term, Term]] = []
        while not self._accept("}"):
            if pairs:
                self._expect(",")
            key = self._parse_term()
            self._expect("=>")
            pairs.append((key, self._parse_term()))
        try:
            return self.mapping(pairs)
        except ValueError as error:
            self._fail(str(error))

    def _parse_binary(self) -> Term:
        data = bytearray()
        # The value and number of the bits that don't fill a byte yet.
        pending_bits = 0
        pending_count = 0
        if self._accept(">>"):
            return b""
        while True:
            for value, size in self._parse_segment():
                if size == 8 and not pending_count:
                    data.append(value & 255)
                    continue
                pending_bits = pending_bits << size | value & ((1 << size) - 1)
                pending_count += size
                whole_bytes, pending_count = divmod(pending_count, 8)
                data += (pending_bits >> pending_count).to_bytes(whole_bytes)
                pending_bits &= (1 << pending_count) - 1
            if self._accept(">>"):
                break
            self._expect(",")
        if not pending_count:
            return bytes(data)
        return BitString(bytes(data) + bytes([pending_bits << 8 - pending_count]), pending_count)

    def _parse_segment(self) -> Iterable[tuple[int, int]]:
        """Parse one segment of a binary into pairs of a value and its size in bits."""
        self._skip_whitespace()
        if self._text.startswith('"', self._pos):
            text = self._parse_strings()
            if self._accept("/utf8"):
                return self._encode_utf8(text)
            return [(ord(character), 8) for character in text]
        negative = self._accept("-")
        self._skip_whitespace()
        value = self._parse_number()
        if isinstance(value, float):
            self._fail("floats in binaries are not supported")
        if negative:
            value = -value
        if self._accept("/utf8"):
            return self._encode_utf8(self._to_character(value))
        size: int | float = 8
        if self._accept(":"):
            self._skip_whitespace()
            size = self._parse_number()
        if isinstance(size, float) or size > _MAX_SEGMENT_BITS:
            self._fail(f"a segment of a binary has at most {_MAX_SEGMENT_BITS} bits")
        return [(value, size)]

    def _encode_utf8(self, text: str) -> list[tuple[int, int]]:
        try:
            return [(byte, 8) for byte in text.encode()]
        except UnicodeEncodeError as error:
            self._fail(f"cannot encode as UTF-8: {error}")

    def _to_character(self, point: int) -> str:
        if not 0 <= point <= 0x10FFFF:
            self._fail(f"invalid code point {point:#x}")
        return chr(point)

    def _parse_fun(self) -> Term:
        module = self._parse_name()
        self._expect(":")
        function = self._parse_name()
        self._expect("/")
        arity = self._parse_number()
        if type(arity) is not int or arity > 255:
            self._fail("the arity of a function is 0 to 255")
        return Export(module, function, arity)

    def _parse_name(self) -> Atom:
        self._skip_whitespace()
        if self._text.startswith("'", self._pos):
            name = self._parse_quoted("'")
        else:
            match = self._match(_PLAIN_ATOM)
            if match is None:
                self._fail("expected a term")
            name = match[0]
            if name in _RESERVED and name != "fun":
                self._fail(f"{name} is a reserved word; the atom is written '{name}'")
        if len(name) > 255:
            self._fail(f"an atom has at most 255 characters, not {len(name)}")
        return Atom(name)

    def _parse_number(self) -> int | float:
        if self._accept("$"):
            if self._text.startswith("\\", self._pos):
                self._pos += 1
                return ord(self._parse_escape())
            if self._pos == len(self._text):
                self._fail("expected a character")
            self._pos += 1
            return ord(self._text[self._pos - 1])
        match = self._match(_NUMBER)
        if match is None:
            self._fail("expected a number")
        try:
            if match["float"]:
                number = float(match["float"])
                if not isfinite(number):
                    self._fail("Erlang has no infinite floats")
                return number
            if match["base"]:
                base = int(match["base"])
                if not 2 <= base <= 36:
                    self._fail(f"the base of a number is 2 to 36, not {base}")
                return int(match["digits"], base)
            return int(match["integer"])
        except ValueError as error:
            self._fail(f"invalid number: {error}")

    def _parse_strings(self) -> str:
        """Parse adjacent string literals and concatenate them."""
        text = self._parse_quoted('"')
        self._skip_whitespace()
        while self._text.startswith('"', self._pos):
            text += self._parse_quoted('"')
            self._skip_whitespace()
        return text

    def _parse_quoted(self, quote: str) -> str:
        start = self._pos
        self._pos += 1
        parts: list[str] = []
        while True:
            end = self._pos
            while self._text[end : end + 1] not in {quote, "\\", ""}:
                end += 1
            parts.append(self._text[self._pos : end])
            self._pos = end + 1
            if end >= len(self._text):
                self._pos = start
                self._fail(f"the closing {quote} is missing")
            if self._text[end] == quote:
                return "".join(parts)
            parts.append(self._parse_escape())

    def _parse_escape(self) -> str:
        match = self._match(_ESCAPED)
        if match is None:
            self._fail("expected an escape sequence")
        braced, pair, octal, control, literal = match.groups()
        if braced or pair:
            point = int(braced or pair, 16)
        elif octal:
            point = int(octal, 8)
        elif control:
            point = ord(control) & 31
        else:
            return _UNESCAPED.get(literal, literal)
        return self._to_character(point)


class _LimitReached(Exception):
    """Stops the writer when the output exceeds the length limit."""


def format_term(term: Term, *, limit: int | None = None) -> str:
    """Format a term in Erlang syntax, on a single line.

    Args:
        term: The term. Values that aren't terms are formatted with `repr`.
        limit: If given, longer output is truncated to this many characters, followed by `...`.
    """
    writer = _Writer(limit)
    try:
        writer.write(term)
    except _LimitReached:
        return "".join(writer.parts)[:limit] + "..."
    return "".join(writer.parts)


class _Writer:
    def __init__(self, limit: int | None) -> None:
        self.parts: list[str] = []
        self._chars_left = limit

    def _add(self, text: str) -> None:
        self.parts.append(text)
        if self._chars_left is not None:
            self._chars_left -= len(text)
            if self._chars_left < 0:
                raise _LimitReached

    def write(self, term: Term) -> None:
        if isinstance(term, bool):
            self._add("true" if term else "false")
        elif term is None:
            self._add("undefined")
        elif isinstance(term, Atom):
            self._add(_format_atom(term))
        elif isinstance(term, str):
            self._write_binary(term.encode("utf-8", "surrogatepass"))
        elif isinstance(term, int):
            self._add(_format_integer(int(term)))
        elif isinstance(term, float):
            self._add(_format_float(float(term)))
        elif isinstance(term, bytes | bytearray | memoryview):
            self._write_binary(bytes(term))
        elif isinstance(term, tuple):
            self._write_sequence("{", term, "}")
        elif isinstance(term, list):
            if term and all(map(_is_character, term)):
                self._add('"')
                for point in term:
                    self._add(_format_character(chr(point), '"'))
                self._add('"')
            else:
                self._write_sequence("[", term, "]")
        elif isinstance(term, Mapping):
            self._write_map(term)
        elif isinstance(term, ImproperList):
            self._write_sequence("[", term.elements, "|")
            self.write(term.tail)
            self._add("]")
        elif isinstance(term, Record):
            self._write_record(term)
        else:
            self._add(_format_other(term))

    def _write_sequence(self, opening: str, elements: Iterable[Term], end: str) -> None:
        self._add(opening)
        separator = ""
        for element in elements:
            self._add(separator)
            self.write(element)
            separator = ","
        self._add(end)

    def _write_map(self, term: Mapping[Term, Term]) -> None:
        separator = "#{"
        for key, value in term.items():
            self._add(separator)
            self.write(key)
            self._add(" => ")
            self.write(value)
            separator = ","
        self._add("}" if term else "#{}")

    def _write_record(self, record: Record) -> None:
        self._add(f"#{_format_atom(record.module)}:{_format_atom(record.name)}{{")
        separator = ""
        for name, value in record.fields:
            self._add(f"{separator}{_format_atom(name)} = ")
            self.write(value)
            separator = ","
        self._add("}")

    def _write_binary(self, data: bytes) -> None:
        if not data:
            self._add("<<>>")
            return
        try:
            text = data.decode()
        except UnicodeDecodeError:
            self._write_sequence("<<", data, ">>")
            return
        if all(character.isprintable() or character in _ESCAPE_SEQUENCES for character in text):
            end = '">>' if text.isascii() else '"/utf8>>'
            self._add('<<"')
            for character in text:
                self._add(_format_character(character, '"'))
            self._add(end)
        else:
            self._write_sequence("<<", data, ">>")


def _is_character(point: Term) -> bool:
    """Return whether a value is a printable Latin-1 character, which Erlang prints as a string."""
    return type(point) is int and (
        32 <= point <= 126 or 160 <= point <= 255 or 8 <= point <= 13 or point == 27
    )


def _format_character(character: str, quote: str) -> str:
    if character == quote:
        return "\\" + quote
    return _ESCAPE_SEQUENCES.get(character, character)


def _format_atom(text: str) -> str:
    if _PLAIN_ATOM.fullmatch(text) and text not in _RESERVED:
        return text
    escaped = "".join(
        [
            _format_character(character, "'")
            if character.isprintable() or character in _ESCAPE_SEQUENCES
            else f"\\x{{{ord(character):x}}}"
            for character in text
        ]
    )
    return f"'{escaped}'"


def _format_integer(number: int) -> str:
    if number.bit_length() < _MAX_DECIMAL_BITS:
        return str(number)
    return f"{'-' if number < 0 else ''}16#{abs(number):X}"


def _format_float(number: float) -> str:
    digits, separator, exponent = repr(number).partition("e")
    if "." not in digits and isfinite(number):
        digits += ".0"
    return f"{digits}e{int(exponent)}" if separator else digits


def _format_other(term: Term) -> str:
    match term:
        case BitString(data, bits):
            *whole, last = data
            return f"<<{''.join([f'{byte},' for byte in whole])}{last >> 8 - bits}:{bits}>>"
        case Pid():
            return f"<0.{term.id}.{term.serial}>"
        case Reference():
            return f"#Ref<0.{'.'.join(map(str, reversed(term.words)))}>"
        case Port():
            return f"#Port<0.{term.id}>"
        case Export():
            names = f"{_format_atom(term.module)}:{_format_atom(term.function)}"
            return f"fun {names}/{term.arity}"
        case Fun():
            return f"#Fun<{_format_atom(term.module)}.{term.index}.{term.unique}>"
        case _:
            return repr(term)
