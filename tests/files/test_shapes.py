# SPDX-License-Identifier: Apache-2.0
"""Keys with a default: the checked file has it, and the reference names it."""

from __future__ import annotations

import pytest

from heliograph._util.files.scalar_shapes import Choice, Flag, Integer, Number, Text
from heliograph._util.files.shapes import Key, Record, check_values
from heliograph.catalog.errors import Faults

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


def test_a_file_has_the_defaults_of_keys_that_are_left_out_or_faulty() -> None:
    faults = Faults()
    found = check_values({"way": "out", "turns": "many"}, PUMP, faults)

    assert found.plain() == {"way": "out", "speed": 0.5, "turns": 3, "on": True, "dry": False}
    assert len([*faults]) == 1


def test_the_reference_and_the_schema_say_what_applies_if_a_key_is_left_out() -> None:
    rows = [line.split(" | ") for line in PUMP.tables() if line.startswith("| `")]
    said = {row[0].strip("| `"): row[2].strip() for row in rows}

    assert said == {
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
    problems = Faults()
    check_values({"speed": 0}, Record("pump", "A pump", (Key("speed", shape, "Speed"),)), problems)

    assert [problem.fix for problem in problems] == [f"use {expected}"]
