# SPDX-License-Identifier: Apache-2.0
"""The YAML tree: positions, YAML 1.2 scalars, limits and error messages."""

from __future__ import annotations

import math
import os
import sys
import time
from pathlib import Path
from typing import Any

import pytest
import yaml

from heliograph._util.files import yaml_tree
from heliograph._util.files.problems import FileProblems
from heliograph._util.files.reading_and_writing import MAX_BYTES, MAX_DEPTH
from heliograph._util.files.yaml_tree import MAX_NODES, parse, plain, read


@pytest.fixture(params=["libyaml", "python"])
def parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run the test with both of PyYAML's parsers, because libyaml is optional."""
    if request.param == "python":
        monkeypatch.delattr(yaml, "CSafeLoader")
    return str(request.param)


def parse_valid(text: str | bytes) -> Any:
    problems = FileProblems()
    tree = parse(text.encode() if isinstance(text, str) else text, "a.yaml", problems)
    assert not problems
    assert tree is not None
    return plain(tree)


def problems_of(text: str | bytes) -> list[str]:
    problems = FileProblems()
    parse(text.encode() if isinstance(text, str) else text, "a.yaml", problems)
    return [str(problem) for problem in problems]


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("yes", "yes"),
        ("no", "no"),
        ("on", "on"),
        ("off", "off"),
        ("y", "y"),
        ("1:30", "1:30"),
        ("1_000", "1_000"),
        ("2026-01-01", "2026-01-01"),
        ("=", "="),
        ("true", True),
        ("False", False),
        ("TRUE", True),
        ("null", None),
        ("~", None),
        ("", None),
        ("12", 12),
        ("-3", -3),
        ("+3", 3),
        ("010", 10),
        ("0o10", 8),
        ("0x1f", 31),
        ("1" * 40, int("1" * 40)),
        ("1" * 41, float("1" * 41)),
        ("1.5", 1.5),
        (".5", 0.5),
        ("1.", 1.0),
        ("1e3", 1000.0),
        ("-.inf", -math.inf),
        ("+.INF", math.inf),
        (".inf", math.inf),
        ("1.0.0", "1.0.0"),
        ("'12'", "12"),
        ('"true"', "true"),
        ("!!str 12", "12"),
        ("! 12", "12"),
        ("!!int 12", 12),
        ("!!float 1.5", 1.5),
        ("!!bool true", True),
        ("!!null ~", None),
        ("!!seq [1]", [1]),
        ("!!map {a: 1}", {"a": 1}),
    ],
)
def test_scalars_follow_the_yaml_1_2_core_schema(
    written: str, expected: object, parser: str
) -> None:
    actual = parse_valid(f"a: {written}\n")["a"]

    assert (type(actual), actual) == (type(expected), expected)


@pytest.mark.parametrize("written", [".nan", ".NaN", ".NAN"])
def test_nan_is_a_number(written: str) -> None:
    assert math.isnan(parse_valid(f"a: {written}")["a"])


def test_nodes_have_their_line_and_column(parser: str) -> None:
    tree = parse(
        b"\xef\xbb\xbfa: 1\nb:\n  - x\n  - {c: \xc3\xa4, d: 2}\n", "a.yaml", FileProblems()
    )

    assert tree is not None
    assert (tree.line, tree.column) == (1, 1)
    b = tree.members["b"]
    assert (b.line, b.column) == (2, 1)
    assert isinstance(b.node, yaml_tree.Items)
    x, inner = b.node.nodes
    assert (x.line, x.column) == (3, 5)
    assert isinstance(inner, yaml_tree.Table)
    assert (inner.members["d"].line, inner.members["d"].column) == (4, 12)


def test_alias_resolves_to_its_anchor_but_is_reported_at_its_own_position() -> None:
    tree = parse(b"a: &one {x: 1}\nb: *one\n*one : 3\n", "a.yaml", problems := FileProblems())

    assert tree is not None
    assert tree.members["b"].node is tree.members["a"].node
    assert [str(problem) for problem in problems] == [
        "a.yaml:3:1: a mapping as a key; write a name before the colon"
    ]
    assert parse_valid("a: &n k\n*n : 1\n") == {"a": "k", "k": 1}


def test_duplicate_key_is_reported_and_keeps_the_first_value() -> None:
    problems = FileProblems()
    tree = parse(b"a: {b: 1, b: 2}\n", "a.yaml", problems)

    assert tree is not None
    assert plain(tree) == {"a": {"b": 1}}
    assert [str(problem) for problem in problems] == [
        "a.yaml:1:11: duplicate key 'b' (first on line 1) in a; remove or rename one of them"
    ]


def nested_lists(levels: int) -> str:
    return "a: " + "[" * levels + "]" * levels


@pytest.mark.security
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "a.yaml:1:1: the file is empty; write 'key: value' lines"),
        ("# only this\n", "a.yaml:1:1: the file is empty; write 'key: value' lines"),
        ("---\n", "a.yaml:1:1: the file is empty; write 'key: value' lines"),
        (
            "- a\n",
            "a.yaml:1:1: the file contains a list, not a mapping; write 'key: value' lines",
        ),
        (
            "\nabc\n",
            "a.yaml:2:1: the file contains a single value, not a mapping; write 'key: value' lines",
        ),
        ("a: 1\n---\nb: 2\n", "a.yaml:2:1: a second document; use one document per file"),
        (
            "a: 1\nb:\n  - x: 1\n    c: {d: 1, d: 2}\n",
            (
                "a.yaml:4:15: duplicate key 'd' (first on line 4) in b[0].c; "
                "remove or rename one of them"
            ),
        ),
        (
            "a: &x {b: 1}\nc: {<<: *x}\n",
            (
                "a.yaml:2:5: merge key '<<' in c; list the keys explicitly; merging hides where a "
                "key came from"
            ),
        ),
        ("[a, b]: 1\n", "a.yaml:1:1: a list as a key; write a name before the colon"),
        (
            "? {a: {b: 1, b: 2}}\n: 1\n",
            (
                "a.yaml:1:14: duplicate key 'b' (first on line 1) in ?.a; remove or rename one "
                "of them\na.yaml:1:3: a mapping as a key; write a name before the colon"
            ),
        ),
        ("?\n: 1\n", "a.yaml:1:2: an empty key; write a name before the colon"),
        (
            "a: *b\n",
            (
                "a.yaml:1:4: alias *b is undefined or recursive; "
                "define the anchor &b before using it"
            ),
        ),
        (
            "a: &b [*b]\n",
            (
                "a.yaml:1:8: alias *b is undefined or recursive; "
                "define the anchor &b before using it"
            ),
        ),
        ("a: !secret b\n", "a.yaml:1:4: tag '!secret'; remove it; tags are not used here"),
        (
            "a: !!python/name:os.system x\n",
            (
                "a.yaml:1:4: tag 'tag:yaml.org,2002:python/name:os.system'; remove it; tags are "
                "not used here"
            ),
        ),
        (
            "a: !!set {b}\n",
            ("a.yaml:1:4: tag 'tag:yaml.org,2002:set'; remove it; tags are not used here"),
        ),
        ("a: !!int b\n", "a.yaml:1:4: 'b' does not match its tag; remove the tag"),
        (nested_lists(64), "a.yaml:1:67: nested deeper than 64 levels; flatten it"),
        (
            "a: &x " + "[" * 40 + "]" * 40 + "\nb: " + "[" * 30 + "*x" + "]" * 30,
            "a.yaml:2:34: nested deeper than 64 levels; flatten it",
        ),
        (
            "a: \x07\n",
            ("a.yaml:1:4: control character U+0007; remove it, or escape it in double quotes"),
        ),
        (b"a: 1\nb: \xff\n", "a.yaml:2:4: byte 0xff is not UTF-8; save it as UTF-8"),
        (b"\xef\xbb\xbfab: \xff\n", "a.yaml:1:5: byte 0xff is not UTF-8; save it as UTF-8"),
        (b"\xff\xfea\0:\0 ", "a.yaml:1:3: byte 0x20 is not UTF-16-LE; save it as UTF-8"),
        ("a:\n\tb: 1\n", "a.yaml:2:1: invalid YAML: tab used as whitespace; indent with spaces"),
    ],
)
def test_unsupported_yaml_gives_a_one_line_error(
    text: str | bytes, expected: str, parser: str
) -> None:
    assert "\n".join(problems_of(text)) == expected


@pytest.mark.parametrize(
    ("text", "location"),
    [
        ("%YAML 3.0\n---\na: 1\n", "a.yaml:1"),
        ("a: {b: 1,, c: 2}\n", "a.yaml:1"),
    ],
)
def test_unrecognized_syntax_error_has_a_line_and_general_advice(
    text: str, location: str, parser: str
) -> None:
    [problem] = problems_of(text)

    # The two parsers sometimes differ by one column.
    assert problem.startswith(f"{location}:")
    assert ": invalid YAML: " in problem
    assert problem.endswith("; check quotes, colons and indentation here")


NO_KEY = "a line without a key; write 'key: value', with a space after the colon"
ESCAPE = "invalid escape in double quotes; use single quotes, or double the backslash"
BRACKET = "bracket in an unquoted string"
NO_BREAK = "no-break space (U+00A0) used as whitespace; replace it with an ordinary space"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: [1, 2\nb: 3\n", "1:4: invalid YAML: unclosed bracket; close it"),
        ("a: 'b\nc: 1\n", "1:4: invalid YAML: unclosed quote; close it"),
        ("a: 'b\nc: 1\nd: 'e'\n", "1:4: invalid YAML: unclosed quote; close it"),
        ("a: 'b' c\n", "1:8: invalid YAML: text after the end of a value; quote the whole string"),
        ("a: *.stop\n", "1:4: invalid YAML: '*' cannot start a value; quote the whole string"),
        ('a: "C:\\Users"\n', f"1:7: invalid YAML: {ESCAPE}"),
        ('a: "\\q"\n', f"1:5: invalid YAML: {ESCAPE}"),
        ("a: b: c\n", "1:5: invalid YAML: colon in an unquoted string; quote the whole string"),
        (
            "a: 1\n b: 2\n",
            "2:2: invalid YAML: indented deeper than the line above; indent both lines equally",
        ),
        ("a: 1\n\x85b", f"3:1: invalid YAML: {NO_KEY}"),
        ("a:\n  b\n\n  c: 1\n", f"2:3: invalid YAML: {NO_KEY}"),
        ("a: {type: string[], b: 1}\n", f'1:11: invalid YAML: {BRACKET}; quote it: "string[]"'),
        ("a: {b: 1,\n  type: int[]}\n", f'2:9: invalid YAML: {BRACKET}; quote it: "int[]"'),
        ("a: [per {item}]\n", f'1:5: invalid YAML: {BRACKET}; quote it: "per {{item}}"'),
        ("a:\n\xa0\xa0b: 1\n  c: 2\n", f"2:1: {NO_BREAK}"),
        ("a:\n  b: 1\n \xa0c: 2\n", f"3:2: invalid YAML: {NO_BREAK}"),
        ("a:\n  \xa0b: 1\n", f"2:3: {NO_BREAK}"),
        ("a:\n  b:\xa01\n  c: 2\n", f"2:5: invalid YAML: {NO_BREAK}"),
        ("a: 1\nb:\xa02\nc: 3\n", f"2:3: invalid YAML: {NO_BREAK}"),
        ("a: 1 # Note:\xa0b\nb\n", f"2:1: invalid YAML: {NO_KEY}"),
    ],
)
def test_syntax_errors_are_explained(text: str, expected: str, parser: str) -> None:
    assert problems_of(text) == [f"a.yaml:{expected}"]


def test_maximum_depth_is_accepted() -> None:
    assert problems_of(nested_lists(MAX_DEPTH - 1)) == []


@pytest.mark.security
def test_alias_bomb_is_rejected_without_expanding_it() -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 30)]
    started = time.process_time()

    [problem] = problems_of("\n".join(lines))

    assert problem == (
        "a.yaml:6:10: more than 200,000 values, after expanding aliases; split the file, or "
        "remove aliases"
    )
    assert time.process_time() - started < 2


def test_million_nested_brackets_stop_at_the_depth_limit() -> None:
    [problem] = problems_of("a: " + "[" * 1_000_000)

    # A recent libyaml reaches its own limit while it looks ahead, before the first event.
    assert "deeper than 64 levels" in problem or "maximum nesting depth" in problem


@pytest.mark.slow
def test_too_many_values_are_rejected() -> None:
    [problem] = problems_of("a:\n" + "- 1\n" * MAX_NODES)

    assert problem.startswith("a.yaml:199999:3: more than 200,000 values")


def test_number_of_reported_problems_is_limited() -> None:
    problems = problems_of("a: 1\n" * 1000)

    assert len(problems) == FileProblems.LIMIT + 1
    assert problems[-1] == "a.yaml:101:1: too many errors; fix these first"


def test_oversized_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "huge.yaml"
    with path.open("wb") as file:
        file.truncate(50 * 1024 * 1024)
    problems = FileProblems()

    assert read(path, problems) is None
    assert [str(problem) for problem in problems] == [
        f"{path}:1:1: larger than the 4 MiB limit; split it into several files"
    ]


@pytest.mark.medium
def test_file_of_the_maximum_size_is_accepted(tmp_path: Path) -> None:
    path = tmp_path / "large.yaml"
    path.write_bytes(b"a: 1\n#".ljust(MAX_BYTES, b"x"))
    problems = FileProblems()

    assert read(path, problems) is not None
    assert not problems


@pytest.mark.skipif(os.name != "posix", reason="needs /dev/zero")
def test_endless_device_is_rejected() -> None:
    problems = FileProblems()

    assert read("/dev/zero", problems) is None
    assert "larger than" in str(problems[0])


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("missing.yaml", "No such file or directory"),
        ("folder", "Is a directory"),
        ("nul\0.yaml", "embedded null byte"),
    ],
)
def test_unreadable_file_is_reported_with_the_reason(
    path: str, reason: str, tmp_path: Path
) -> None:
    (tmp_path / "folder").mkdir()
    where = f"{tmp_path}{os.sep}{path}"
    problems = FileProblems()

    assert read(where, problems) is None
    assert [str(problem) for problem in problems] == [
        f"{where}:1:1: cannot be read: {reason}; specify a readable YAML file"
    ]


def test_missing_pyyaml_error_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "yaml", None)

    with pytest.raises(ImportError, match=r"PyYAML: .*\bcatalog\b") as caught:
        parse(b"a: 1", "a.yaml", FileProblems())

    assert caught.value.name == "yaml"
