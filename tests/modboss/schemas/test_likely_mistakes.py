# SPDX-License-Identifier: Apache-2.0
"""An ambiguous definition is an error, and the spelling that its message names loads."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import AsyncDevice, Schema, SchemaError, input_register
from heliograph.modboss._schemas.likely_mistakes import tolerate_ambiguities
from heliograph.modboss._schemas.schema import tolerated_ambiguities
from heliograph.modboss.codecs import array
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.modboss.support import write_file
from tests.support.virtual_time import virtual_time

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
    ("mappings", "advice", "corrected"),
    [
        ([LOW_BYTE, HIGH_BYTE], "bit=(0, 7)", [{"bit": (0, 7), "mode": "rw"}, HIGH_BYTE]),
        (
            [{**LOW_BYTE, "mode": "w"}, HIGH_BYTE],
            "uint16",
            [{"codec": "uint16", "mode": "w"}, HIGH_BYTE],
        ),
        (
            [{"codec": "int24", "mode": "w"}, {"bit": 15}],
            "whole register",
            [{"codec": "int32", "mode": "w"}, {"bit": 15}],
        ),
        (
            [{"enum": {0: "off"}, **LOW_BYTE}, HIGH_BYTE],
            "bit range",
            [{"enum": {0: "off"}, "bit": (0, 7), "mode": "rw"}, HIGH_BYTE],
        ),
        (
            [{"codec": "uint16", "multiply_by": 10}],
            "by name",
            [{"codec": "uint16", "multiply_by": "m1"}, {"address": 10}],
        ),
        ([{"codec": "uint16", "scale_factor": 5}], "use scale", [{"codec": "uint16", "scale": 5}]),
        ([{**AMBIGUOUS_NAMES, "mode": "rw"}], "mode 'r'", [AMBIGUOUS_NAMES]),
        (
            [{"codec": "date", "missing": "never"}],
            "such as 0",
            [{"codec": "date", "missing": 0}],
        ),
    ],
    ids=repr,
)
def test_ambiguous_definition_names_a_spelling_that_loads(
    mappings: Any, advice: str, corrected: Any
) -> None:
    with pytest.raises(SchemaError) as raised:
        build_schema(mappings)

    [fault] = raised.value.faults
    assert (fault.code, fault.mapping) == ("ambiguous_definition", "m0")
    assert advice in fault.text
    assert len(build_schema(corrected).mappings) == len(corrected)


@pytest.mark.parametrize(
    ("mapping", "advice"),
    [
        ({"codec": "uint16", "unit": "0.1 V"}, "set scale to 0.1"),
        ({"codec": "int16[3]", "scale_factor": 8}, "elements separately"),
    ],
)
def test_mistake_of_earlier_importers_is_only_logged(
    mapping: Any, advice: str, caplog: Any
) -> None:
    schema = build_schema([mapping])
    schema.from_mappings("Variant", [])

    [message] = caplog.messages
    assert advice in message


@pytest.mark.parametrize(
    ("options", "value", "register"),
    [
        ({"codec": "uint8"}, 7, 0x8207),
        ({"codec": "int8"}, -5, 0x82FB),
        ({"codec": "uint8", "enum": {3: "auto"}}, "auto", 0x8203),
        ({"bits": {"stage": (0, 3)}}, {"stage": 2}, 0x82F2),
    ],
)
@virtual_time
async def test_write_preserves_a_bit_mapping_in_its_unused_bits(
    options: dict[str, Any], value: Any, register: int
) -> None:
    """Earlier importers generated such files too."""
    schema = build_schema([{**options, "mode": "rw"}, {"bit": 9}, {"shared": True}])

    async with (
        VirtualServer(VirtualDevice(raw={"holding_register": {5: [0x82F0]}})) as server,
        AsyncDevice(schema, server.transport) as device,
    ):
        await device.write({"m0": value})
        assert await device.read() == {"m0": value, "m1": True, "m2": register}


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


def test_error_has_the_line_and_the_address_as_written(tmp_path: Path) -> None:
    text = "first_address: 1\ninput_registers:\n  power: {address: 1, multiply_by: 10}\n"

    with pytest.raises(SchemaError, match=r"meter\.yaml:3: .*multiply_by is 10"):
        Schema.from_file(write_file(tmp_path, "meter.yaml", text))


def test_array_object_that_ignores_the_word_order_of_the_schema_is_rejected() -> None:
    with pytest.raises(SchemaError, match="pass word_order"):
        build_schema([{"codec": array("uint32", 2)}], word_order="little")


@pytest.mark.parametrize(
    ("element", "options", "schema_order"),
    [
        ("uint32", {}, "big"),
        ("uint32", {"word_order": "big"}, "little"),
        ("uint16", {}, "little"),
        ("date", {}, "little"),
    ],
)
def test_array_object_whose_word_order_is_clear_loads(
    element: str, options: dict[str, Any], schema_order: str
) -> None:
    schema = build_schema([{"codec": array(element, 2, **options)}], word_order=schema_order)

    assert "m0" in schema.mappings


def test_tolerated_ambiguity_extends_to_schemas_that_inherit_or_reuse_a_field() -> None:
    with tolerate_ambiguities():

        class Tank(Schema):
            level = input_register(0, "uint16", multiply_by=10)

        class Variant(Tank):
            pass

        class Borrower(Schema):
            depth = Tank.level

        unrelated = build_schema([LOW_BYTE])

    for schema in (Tank, Variant, Borrower):
        assert [fault.mapping for fault in tolerated_ambiguities(schema)] == ["level"]
    assert tolerated_ambiguities(unrelated) == ()


def test_other_errors_are_not_tolerated() -> None:
    with tolerate_ambiguities(), pytest.raises(SchemaError, match="mode"):
        build_schema([{"mode": "x"}])
