# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import enum
import pickle

import pytest

from heliograph.erlang._terms import (
    BitString,
    Export,
    Fun,
    ImproperList,
    Pid,
    Port,
    Reference,
    same,
)
from heliograph.erlang._text import format_term, parse_term
from heliograph.partisan.errors import LocalError, TermSyntaxError
from heliograph.partisan.wire import Atom, Term, TermMap

NODE = Atom("n@h")

LITERALS: list[tuple[str, Term]] = [
    ("1", 1),
    ("-1", -1),
    ("+1", 1),
    ("1_000", 1000),
    ("16#FF", 255),
    ("-36#z_z", -1295),
    ("1.5", 1.5),
    ("-1.0e-3", -0.001),
    ("1.0E3", 1000.0),
    ("$a", 97),
    (r"$\n", 10),
    ("$ ", 32),
    ("ok", Atom("ok")),
    ("oK_1@h", Atom("oK_1@h")),
    ("été", Atom("été")),
    ("'hello world'", Atom("hello world")),
    (r"'it\'s'", Atom("it's")),
    ("'fun'", Atom("fun")),
    ("''", Atom("")),
    ("true", True),
    ("'false'", False),
    ('""', []),
    ('"hi"', [104, 105]),
    ('"a" "b"\n"c"', [97, 98, 99]),
    (r'"\b\d\e\f\n\r\s\t\v\\\"\x41\x{3bb}\101\^A\q"',
     [8, 127, 27, 12, 10, 13, 32, 9, 11, 92, 34, 65, 955, 65, 1, 113]),
    ("{}", ()),
    ("{ a , 1 }", (Atom("a"), 1)),
    ("[]", []),
    ("[1, [2]]", [1, [2]]),
    ("[1|2]", ImproperList((1,), 2)),
    ("[1|[2]]", [1, 2]),
    ("[1|[2|3]]", ImproperList((1, 2), 3)),
    ("#{}", {}),
    ("#{a => 1, b=>#{}}", {Atom("a"): 1, Atom("b"): {}}),
    ("#{1 => a, 1.0 => b}", TermMap([(1, Atom("a")), (1.0, Atom("b"))])),
    ("<<>>", b""),
    ("<< >>", b""),
    ('<<"hi">>', b"hi"),
    ('<<"λ"/utf8, "é">>', "λ".encode() + b"\xe9"),
    ("<<1, 2:16, -1, 256, $a>>", b"\x01\x00\x02\xff\x00a"),
    ("<<955/utf8, $é/utf8>>", "λé".encode()),
    ("<<1:1>>", BitString(b"\x80", 1)),
    ("<<5:3, 255, 1:5>>", b"\xbf\xe1"),
    ("<<1:0>>", b""),
    ("fun lists:map/2", Export(Atom("lists"), Atom("map"), 2)),
    ("fun 'Elixir.Foo':'go!'/0", Export(Atom("Elixir.Foo"), Atom("go!"), 0)),
    (" % a comment\n ok % another\n . ", Atom("ok")),
]  # fmt: skip


@pytest.mark.parametrize(("text", "term"), LITERALS, ids=map(str, range(len(LITERALS))))
def test_literal_parses_as_in_erlang(text: str, term: Term) -> None:
    assert same(parse_term(text), term)


SYNTAX_ERRORS: list[tuple[str, int, str]] = [
    ("", 0, "expected a term"),
    ("Variable", 0, "expected a term"),
    ("ok ok", 3, "expected the end of the term"),
    ("ok..", 3, "expected the end of the term"),
    ("{1", 2, "expected `,`"),
    ("[1 2]", 3, "expected `,`"),
    ("[1|2,3]", 4, "expected `]`"),
    ("[|1]", 1, "expected a term"),
    ("#{1}", 3, "expected `=>`"),
    ("#{1 => 2, 1 => 3}", 17, "same key twice"),
    ("#{1 => 2 1 => 3}", 9, "expected `,`"),
    ("#x", 0, "expected `#{`"),
    ("- ok", 2, "expected a number"),
    ("-", 1, "expected a number"),
    ("1#0", 3, "the base of a number is 2 to 36, not 1"),
    ("2#3", 3, "invalid number"),
    ("1.0e999", 7, "no infinite floats"),
    ("9" * 5000, 5000, "invalid number"),
    ("$", 1, "expected a character"),
    ("$\\", 2, "expected an escape sequence"),
    ('"abc', 0, 'the closing " is missing'),
    ("'abc", 0, "the closing ' is missing"),
    (r'"\x{110000}"', 11, "invalid code point 0x110000"),
    ("when", 4, "when is a reserved word; the atom is written 'when'"),
    ("'" + "x" * 256 + "'", 258, "at most 255 characters, not 256"),
    ("<<1.5>>", 5, "floats in binaries"),
    ("<<a>>", 2, "expected a number"),
    ("<<1 2>>", 4, "expected `,`"),
    ("<<1:65537>>", 9, "at most 65536 bits"),
    ("<<1:1.5>>", 7, "at most 65536 bits"),
    (r'<<"\x{d800}"/utf8>>', 17, "cannot encode as UTF-8"),
    ("<<16#110000/utf8>>", 16, "invalid code point 0x110000"),
    ("<<-1/utf8>>", 9, "invalid code point -0x1"),
    ("fun lists/2", 9, "expected `:`"),
    ("fun lists:map/256", 17, "the arity of a function is 0 to 255"),
    ("fun lists:map/1.5", 17, "the arity of a function is 0 to 255"),
    ("<0.1.0>", 7, "a Pid has no literal form"),
    ("#Ref<0.1.2.3>", 13, "a Ref has no literal form"),
    ("[1|...]", 6, "`...` is not a term"),
    ("[" * 129, 128, "deeper than 128"),
]


@pytest.mark.parametrize(
    ("text", "position", "reason"), SYNTAX_ERRORS, ids=map(str, range(len(SYNTAX_ERRORS)))
)
def test_syntax_error_reports_its_position(text: str, position: int, reason: str) -> None:
    with pytest.raises(TermSyntaxError) as caught:
        parse_term(text)

    assert reason in caught.value.reason
    assert caught.value.position == position
    assert isinstance(caught.value, LocalError | ValueError)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)


FORMATTED: list[tuple[Term, str]] = [
    (Atom("ok"), "ok"),
    (Atom("hello world"), "'hello world'"),
    (Atom("it's\n\x00"), "'it\\'s\\n\\x{0}'"),
    (Atom("when"), "'when'"),
    (Atom("λόγος"), "'λόγος'"),
    (Atom("Elixir.Foo"), "'Elixir.Foo'"),
    (True, "true"),
    (1e22, "1.0e22"),
    (5e-324, "5.0e-324"),
    (100.0, "100.0"),
    (-1e-05, "-1.0e-5"),
    (2**20000, "16#1" + "0" * 5000),
    (-(2**20000), "-16#1" + "0" * 5000),
    ([104, 105, 34, 10], '"hi\\"\\n"'),
    ([255], '"ÿ"'),
    ([955], "[955]"),
    ([127], "[127]"),
    ([True], "[true]"),
    (b"", "<<>>"),
    (b'hi"\\', '<<"hi\\"\\\\">>'),
    ("λ".encode(), '<<"λ"/utf8>>'),
    (b"\x00a", "<<0,97>>"),
    (b"\xff", "<<255>>"),
    (BitString(b"\x01\x80", 1), "<<1,1:1>>"),
    (BitString(b"\xa0", 3), "<<5:3>>"),
    ({Atom("a"): {}, 1: [()]}, "#{a => #{},1 => [{}]}"),
    (TermMap([([], 1)]), "#{[] => 1}"),
    (ImproperList((1, 2), 3), "[1,2|3]"),
    (Pid(NODE, 151, 2, 3), "<0.151.2>"),
    (Reference(NODE, 1, (3, 2, 1)), "#Ref<0.1.2.3>"),
    (Port(NODE, 5, 1), "#Port<0.5>"),
    (Export(Atom("lists"), Atom("map"), 2), "fun lists:map/2"),
    (Fun(Atom("m"), 1, 2, b""), "#Fun<m.1.2>"),
    (None, "undefined"),
    ((1.5, [None, "hi"]), '{1.5,[undefined,<<"hi">>]}'),
    ({1}, "{1}"),
    (float("inf"), "inf"),
]


@pytest.mark.parametrize(("term", "text"), FORMATTED, ids=map(str, range(len(FORMATTED))))
def test_term_formats_as_in_erlang(term: Term, text: str) -> None:
    assert format_term(term) == text
    assert format_term(term, limit=3) == (text[:3] + "..." if len(text) > 3 else text)


def test_formatting_stops_at_the_limit() -> None:
    assert format_term([[1000] * 1_000_000] * 1_000, limit=10) == "[[1000,100..."


def test_buffers_and_float_subclasses_are_formatted_like_their_encoding() -> None:
    class Celsius(float):
        def __repr__(self) -> str:
            return "Celsius()"

    assert format_term((bytearray(b"a"), memoryview(b"b"), Celsius(1.5))) == '{<<"a">>,<<"b">>,1.5}'


def test_integer_enum_is_formatted_as_its_value() -> None:
    class Level(int, enum.Enum):
        HIGH = 300

    assert format_term(Level.HIGH) == "300"
