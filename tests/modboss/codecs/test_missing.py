# SPDX-License-Identifier: Apache-2.0
"""Sentinels for missing values, and enum numbers that have no name."""

from __future__ import annotations

import enum
import math
from typing import Any

import pytest

from heliograph.modboss import DecodeError, EncodeError, Schema, SchemaError


class Stage(enum.IntEnum):
    OFF = 0
    ON = 1


class Alarms(enum.IntFlag):
    HOT = 1
    WET = 2


def mapping(**options: Any) -> Any:
    given = {"name": "a", "type": "holding_register", "address": 0, "mode": "rw", **options}
    return Schema.from_mappings("x", [given]).mappings["a"]


ONES = [0xFFFF]
MISSING: list[tuple[dict[str, Any], list[int]]] = [
    ({"codec": "uint16", "missing": [0xFFFF, 0x7FFF]}, ONES),
    ({"codec": "uint16", "missing": [0x7FFF, 0xFFFF]}, [0x7FFF]),
    ({"codec": "int16", "missing": [-1, 32767], "scale": "0.1"}, ONES),
    ({"codec": "float32", "missing": [-1, math.nan]}, [0xBF80, 0]),
    ({"codec": "float32", "missing": [math.nan, -1]}, [0x7FC0, 0]),
    ({"enum": {0: "off"}, "missing": 0xFFFF}, ONES),
    ({"enum": {0: "off"}, "missing": 0xFFFFFD, "count": 2}, [0xFF, 0xFFFD]),
    ({"enum": {0: "off"}, "missing": 1, "count": 2, "word_order": "little"}, [1, 0]),
    ({"codec": "uint32", "enum": {0: "off"}, "missing": 0xFFFFFFFF}, 2 * ONES),
    ({"codec": Stage, "missing": 0xFFFF}, ONES),
    ({"codec": Alarms, "missing": 0xFFFF}, ONES),
    ({"flags": {0: "hot"}, "missing": 0xFFFF}, ONES),
    ({"bits": {"running": 0, "stage": (1, 15)}, "missing": 0xFFFF}, ONES),
    ({"codec": "ascii", "count": 2, "missing": ""}, [0, 0]),
    ({"codec": "ascii", "count": 2, "missing": ["---", 0xFFFFFFFF]}, [0x2D2D, 0x2D00]),
    ({"codec": "ascii", "count": 2, "missing": 0xFFFFFFFF}, 2 * ONES),
    ({"codec": "utf8", "count": 2, "missing": 0xFFFFFFFF}, 2 * ONES),
    ({"codec": "text", "count": 2, "missing": "n/a"}, [0x6E2F, 0x6100]),
    ({"codec": "date", "missing": 0}, [0, 0, 0]),
    ({"codec": "datetime", "missing": 0}, 6 * [0]),
    ({"codec": "timestamp", "count": 2, "missing": 0xFFFFFFFF}, 2 * ONES),
    ({"codec": "ipv4", "missing": 0}, [0, 0]),
    ({"codec": "mac", "missing": 0xFFFFFFFFFFFF}, 3 * ONES),
    ({"codec": "eui48"}, 4 * ONES),
]


@pytest.mark.parametrize(("options", "registers"), MISSING, ids=repr)
def test_missing_sentinel_round_trips_as_none(
    options: dict[str, Any], registers: list[int]
) -> None:
    subject = mapping(**options)

    assert subject.decode(registers) is None
    assert subject.encode(None) == registers


@pytest.mark.parametrize(("options", "registers"), MISSING, ids=repr)
def test_none_is_rejected_without_a_sentinel(options: dict[str, Any], registers: list[int]) -> None:
    if options.get("codec") == "eui48":
        return
    del (options := dict(options))["missing"]

    with pytest.raises((EncodeError, TypeError)):
        mapping(**options).encode(None)


def test_sentinel_does_not_affect_other_values() -> None:
    assert mapping(codec="ascii", count=2, missing="").decode([0x4142, 0]) == "AB"
    assert mapping(codec="ascii", count=2, missing="").encode("AB") == [0x4142, 0]
    assert mapping(enum={0: "off"}, missing=0xFFFF).decode([0]) == "off"
    assert mapping(codec=Alarms, missing=0xFFFF).decode([3]) == Alarms.HOT | Alarms.WET
    assert mapping(codec="float32", missing=[-1, math.nan], scale=2).decode([0x3F80, 0]) == 2


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (
            {"codec": "uint16", "missing": [0xFFFF, 0x10000]},
            "missing is 65536, which is not a number",
        ),
        ({"enum": {0: "off"}, "missing": 0x10000}, "missing is 65536, which is not a number"),
        (
            {"codec": "uint32", "flags": {0: "a"}, "missing": "x"},
            "missing is 'x', which is not a",
        ),
        ({"codec": "ascii", "count": 1, "missing": 0x10000}, "missing is 65536, which 1 registers"),
        (
            {"codec": "date", "missing": -1},
            "missing is -1; expected a non-negative integer or a string",
        ),
        ({"codec": "boolean", "missing": 0xFFFF}, "boolean takes no missing"),
    ],
    ids=repr,
)
def test_invalid_missing_option_is_rejected(options: dict[str, Any], text: str) -> None:
    with pytest.raises(SchemaError, match=text):
        mapping(**options)


def test_unlisted_enum_value_decodes_to_its_number() -> None:
    for each in (
        mapping(enum={0: "off"}, unlisted="number"),
        mapping(codec=Stage, unlisted="number"),
    ):
        assert each.decode([7]) == 7
        assert each.encode(7) == [7]
    with pytest.raises(DecodeError, match="7 is not a member of enum"):
        mapping(enum={0: "off"}).decode([7])
    with pytest.raises(SchemaError, match="unlisted is 'yes'; use 'number', or omit it"):
        mapping(enum={0: "off"}, unlisted="yes")
    with pytest.raises(SchemaError, match="uint16 takes no unlisted"):
        mapping(codec="uint16", unlisted="number")
