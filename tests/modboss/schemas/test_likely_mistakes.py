# SPDX-License-Identifier: Apache-2.0
"""Valid definitions that are probably mistakes are accepted with a warning."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import Schema
from heliograph.modboss.codecs import array
from tests.modboss.support import write_file

LOW_BYTE = {"codec": "uint8", "mode": "rw"}
HIGH_BYTE = {"codec": "uint8", "byte_order": "little", "shared": True}
AMBIGUOUS_NAMES = {"bit": (0, 1), "enum": {0: "off", 1: "off"}}


def build_schema(mappings: list[dict[str, Any]], **options: Any) -> type[Schema]:
    rows = [
        {"name": f"m{index}", "type": "holding_register", "address": 5, **mapping}
        for index, mapping in enumerate(mappings)
    ]
    return Schema.from_mappings("Device", rows, **options)


@pytest.mark.parametrize(
    ("mappings", "term"),
    [
        ([LOW_BYTE, HIGH_BYTE], "clears 'm1'"),
        ([{"codec": "int24", "mode": "w"}, {"bit": 15}], "clears 'm1'"),
        ([{"bits": {"stage": (0, 3)}, "mode": "rw"}, {"bit": 4}], "clears 'm1'"),
        ([{"enum": {0: "off"}, **LOW_BYTE}, HIGH_BYTE], "clears 'm1'"),
        ([{"codec": "uint16", "multiply_by": 10}], "use scale"),
        ([{"codec": "uint16", "scale_factor": 5}], "use scale"),
        ([{"codec": "uint16", "unit": "0.1V"}], "set scale to 0.1"),
        ([{**AMBIGUOUS_NAMES, "mode": "rw"}], "distinct names"),
        ([{"codec": "int16[3]", "scale_factor": 8}], "elements separately"),
    ],
    ids=repr,
)
def test_likely_mistake_is_logged_once(mappings: Any, term: str, caplog: Any) -> None:
    schema = build_schema(mappings)
    schema.from_mappings("Variant", [])

    [message] = caplog.messages
    assert term in message


@pytest.mark.parametrize(
    "mappings",
    [
        [LOW_BYTE, {"address": 6}],
        [LOW_BYTE, {"bit": 0}],
        [LOW_BYTE, {"shared": True}],
        [{"bit": (0, 7), "mode": "rw"}, HIGH_BYTE],
        [{"codec": "uint16", "scale_factor": 10, "multiply_by": "m1"}, {"address": 11}],
        [{"codec": "uint16", "unit": "0.1V", "scale": 1}],
        [AMBIGUOUS_NAMES],
    ],
    ids=repr,
)
def test_correct_definition_is_not_logged(mappings: Any, caplog: Any) -> None:
    build_schema(mappings)

    assert not caplog.messages


def test_warning_has_the_line_and_the_address_as_written(tmp_path: Path, caplog: Any) -> None:
    text = "first_address: 1\ninput_registers:\n  power: {address: 1, multiply_by: 10}\n"

    Schema.from_file(write_file(tmp_path, "meter.yaml", text))

    assert "meter.yaml:3" in caplog.text
    assert "multiply_by is 10" in caplog.text


@pytest.mark.parametrize(
    ("element", "options", "schema_order", "warns"),
    [
        ("uint32", {}, "little", True),
        ("uint32", {}, "big", False),
        ("uint32", {"word_order": "big"}, "little", False),
        ("uint16", {}, "little", False),
        ("date", {}, "little", False),
    ],
)
def test_array_object_warns_if_it_ignores_the_word_order_of_the_schema(
    element: str, options: dict[str, Any], schema_order: str, warns: bool, caplog: Any
) -> None:
    build_schema([{"codec": array(element, 2, **options)}], word_order=schema_order)

    assert ("pass word_order" in caplog.text) == warns
