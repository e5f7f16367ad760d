# SPDX-License-Identifier: Apache-2.0
"""Schema validation: the defaults of keys, and the bounds of numbers."""

from __future__ import annotations

import pytest

from heliograph._util import former_names
from heliograph._util.files.problems import FileProblems
from heliograph._util.files.scalar_shapes import Choice, Flag, Integer, Number, Text
from heliograph._util.files.shapes import Key, ListOf, Record, check_values

PUMP = Record(
    "pump",
    "A pump",
    (
        Key("speed", Number(), "Its speed", default=0.5),
        Key(
            "turns",
            Integer(0, 9),
            "Its turns",
            default_description="as many as it takes",
            default=3,
        ),
        Key("way", Choice("way", ("in", "out")), "Its way", default="in"),
        Key("on", Flag(), "Whether it runs", default=True),
        Key("dry", Flag(), "Whether it may run dry", default=False),
        Key("name", Text(), "Its name", default_description="none"),
        Key("place", Text(), "Where it stands"),
    ),
)


def test_omitted_and_invalid_keys_get_their_defaults() -> None:
    problems = FileProblems()
    pump = check_values({"way": "out", "turns": "many"}, PUMP, problems)

    assert pump.plain() == {"way": "out", "speed": 0.5, "turns": 3, "on": True, "dry": False}
    assert len([*problems]) == 1


def test_reference_page_and_json_schema_show_the_defaults() -> None:
    rows = [line.split(" | ") for line in PUMP.tables() if line.startswith("| `")]
    defaults = {row[0].strip("| `"): row[2].strip() for row in rows}

    assert defaults == {
        "speed": "0.5",
        "turns": "as many as it takes",
        "way": "in",
        "on": "true",
        "dry": "false",
        "name": "none",
        "place": "",
    }
    assert PUMP.schema()["properties"]["speed"]["description"] == "Its speed. Default: 0.5."
    assert PUMP.schema()["properties"]["place"]["description"] == "Where it stands."


@pytest.mark.parametrize(
    ("shape", "expected"),
    [
        (Number(above=0), "a number greater than 0"),
        (Number(below=0), "a number less than 0"),
        (Number(above=0, below=60), "a number greater than 0 and less than 60"),
    ],
)
def test_number_out_of_range_is_reported_with_its_bounds(shape: Number, expected: str) -> None:
    problems = FileProblems()
    check_values({"speed": 0}, Record("pump", "A pump", (Key("speed", shape, "Speed"),)), problems)

    assert [problem.fix for problem in problems] == [f"use {expected}"]


def test_list_is_rejected_where_a_string_is_expected() -> None:
    problems = FileProblems()
    check_values({"name": ["north"]}, PUMP, problems)

    assert [problem.message for problem in problems] == ["expected a string, got a list"]


@pytest.mark.parametrize(
    ("values", "term"),
    [
        ({"limits": [1, 2, 3]}, "3 items"),
        ({"limits": [1, 2], "bounds": [1, 3]}, "former name"),
        ("text", "a mapping"),
    ],
)
def test_invalid_table_has_one_problem(values: object, term: str, monkeypatch) -> None:
    limits = Key("limits", ListOf(Number(), length=2), "Its limits")
    monkeypatch.setitem(former_names.KEYS, "alarm", {"bounds": "limits"})
    problems = FileProblems()

    check_values(values, Record("alarm", "An alarm", (limits,)), problems)

    (problem,) = problems
    assert term in problem.message
