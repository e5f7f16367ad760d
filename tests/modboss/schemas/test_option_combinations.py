# SPDX-License-Identifier: Apache-2.0
"""Options that each work separately must also work together."""

from __future__ import annotations

import datetime as dt
import enum
import math
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import BadValueError, EncodeError, Ignore, Mapping, Schema, SchemaError
from heliograph.modboss._schemas.impossible_values import ImpossibleValueFilter
from heliograph.modboss._schemas.value_parsing import parse_for_mapping


def create_schema(mappings: dict[str, dict[str, Any]], **options: Any) -> type[Schema]:
    rows = [{"name": name, "type": "holding_register", **row} for name, row in mappings.items()]
    return Schema.from_mappings("Plant", rows, **options)


def create_mapping(**options: Any) -> Mapping:
    return create_schema({"value": {"address": 0, **options}}).mappings["value"]


def load_csv(directory: Path, text: str) -> type[Schema]:
    path = directory / "plant.csv"
    path.write_text(text, encoding="utf-8")
    return Schema.from_file(path)


# -- Derived values --------------------------------------------------------------------------------


class Direction(enum.Enum):
    FORWARD = 0
    REVERSE = 1


@pytest.mark.parametrize(
    "sign",
    [
        {"enum": {0: "forward", 1: "reverse"}},
        {"enum": {0: "forward", 1: "reverse"}, "bit": 0},
        {"codec": Direction},
        {"bits": {"reverse": 0}},
        {"flags": {0: "reverse"}},
        {"codec": "boolean"},
    ],
)
def test_negative_if_follows_the_number_behind_a_name(sign: dict[str, Any]) -> None:
    power = {"address": 0, "codec": "uint16", "negative_if": "sign"}
    mapping = create_schema({"power": power, "sign": {"address": 1, **sign}}).mappings["power"]

    assert mapping.decode([500, 0]) == 500
    assert mapping.decode([500, 1]) == -500
    assert mapping.put(700, [500, 0]) == [700, 0]


def test_negated_zero_has_no_sign() -> None:
    power = {"address": 0, "codec": "uint16", "scale": 0.1, "negative_if": "sign"}
    schema = create_schema({"power": power, "sign": {"address": 1}})

    assert str(schema.mappings["power"].decode([0, 1])) == "0.0"


@pytest.mark.parametrize(
    ("option", "factor", "expected"),
    [("multiply_by", 0x2800, 200), ("scale_factor", 0xFEFF, 0.05), ("scale_factor", 0x0080, None)],
)
def test_factor_register_has_the_byte_order_of_the_schema(
    option: str, factor: int, expected: float | None
) -> None:
    current = {"address": 0, "codec": "uint16", option: 1}
    schema = create_schema({"current": current}, byte_order="little")

    assert schema.mappings["current"].decode([0x0500, factor]) == expected


@pytest.mark.parametrize(
    "options", [{"multiply_by": "ratio"}, {"negative_if": "ratio"}, {"codec": "uint32", "scale": 2}]
)
def test_option_without_effect_on_a_sum_is_rejected(options: dict[str, Any]) -> None:
    inputs = {"l1": {"address": 0}, "ratio": {"address": 1}}

    with pytest.raises(SchemaError, match="no effect on a sum"):
        create_schema({**inputs, "sum": {"add": "l1", **options}})


def test_derived_value_cannot_be_encoded() -> None:
    schema = create_schema({"l1": {"address": 0}, "sum": {"add": "l1"}})

    with pytest.raises(EncodeError, match="cannot be split"):
        schema.mappings["sum"].encode(5)


def test_sum_of_nothing_is_rejected() -> None:
    with pytest.raises(SchemaError, match="address"):
        create_schema({"sum": {"add": []}})


# -- Counters --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("counter", "readings", "dropped_indexes"),
    [
        (True, [5000.0, math.nan, 10.0, 5001.0], [2]),
        (True, [5000.0, math.inf, 5001.0], []),
        (100, [math.nan, 5000.0, 5001.0], []),
        (100, [5000.0, math.nan, 5001.0], [1]),
        (True, [[5000, 1], [None, 2], [10, 3], [5001, 3]], [2]),
        (100, [[5000.0, math.nan], [5001.0, math.nan]], []),
    ],
)
def test_counter_keeps_its_history_while_it_has_no_number(
    counter: float, readings: list[Any], dropped_indexes: list[int]
) -> None:
    value_filter = ImpossibleValueFilter("Plant", {"energy": Ignore(counter=counter)})

    errors = [value_filter.refuse("energy", "holding_register", 0, value) for value in readings]

    assert [index for index, error in enumerate(errors) if error] == dropped_indexes


# -- Values typed as text --------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{}, {"bit": (0, 15)}])
def test_numeric_enum_name_takes_precedence_over_an_unlisted_number(
    options: dict[str, Any],
) -> None:
    baud_rate = create_mapping(enum={0: "9600", 1: "19200"}, unlisted="number", **options)

    assert baud_rate.encode(parse_for_mapping(baud_rate, "19200")) == [1]
    assert baud_rate.encode(parse_for_mapping(baud_rate, "7")) == [7]


def test_name_is_parsed_into_a_member_of_an_enum_class() -> None:
    states = enum.Enum("States", {"OFF": 0, "AUTO": 1})

    assert parse_for_mapping(create_mapping(codec=states), "OFF") is states["OFF"]


@pytest.mark.parametrize("zone", ["+11:00", "-09:00"])
def test_now_is_converted_to_the_zone_of_the_clock(zone: str) -> None:
    clock = create_mapping(codec="datetime", zone=zone)

    written = clock.decode(clock.encode(parse_for_mapping(clock, "now")))

    assert abs(written - dt.datetime.now(dt.UTC)) < dt.timedelta(minutes=10)


# -- Sentinels and limits --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "sentinel", "registers"),
    [
        ({"codec": "ipv4"}, "0.0.0.0", [0, 0]),
        ({"codec": "ipv6"}, "0:0:0:0:0:0:0:0", [0] * 8),
        ({"codec": "mac"}, "FF-FF-FF-FF-FF-FF", [0xFFFF] * 3),
        ({"codec": "date"}, "2000-01-01", [2000, 1, 1]),
        ({"codec": "datetime"}, "2000-01-01T00:00:00", [2000, 1, 1, 0, 0, 0]),
        ({"codec": "datetime", "zone": "+01:00"}, "2000-01-01 00:00", [2000, 1, 1, 0, 0, 0]),
        ({"codec": "timestamp", "count": 2}, "1970-01-01T00:00:00Z", [0, 0]),
    ],
)
def test_string_sentinel_applies_to_dates_and_addresses(
    options: dict[str, Any], sentinel: str, registers: list[int]
) -> None:
    mapping = create_mapping(missing=sentinel, **options)

    assert mapping.decode(registers) is None
    assert mapping.decode([*registers[:-1], 2]) is not None
    assert mapping.encode(None) == registers


@pytest.mark.parametrize(
    ("options", "sentinel"),
    [({"codec": "date"}, "never"), ({"codec": "timestamp", "count": 2}, "1970-01-01")],
)
def test_string_sentinel_that_cannot_match_is_rejected(
    options: dict[str, Any], sentinel: str
) -> None:
    with pytest.raises(SchemaError, match="never matches"):
        create_mapping(missing=sentinel, **options)


def test_ascii_with_a_sentinel_rejects_other_types() -> None:
    with pytest.raises(BadValueError, match="string"):
        create_mapping(codec="ascii", missing="").encode(5)


@pytest.mark.parametrize("options", [{"missing": 0xFFFF}, {"codec": "int16", "missing": -1}])
def test_named_flag_keeps_the_sentinel_of_its_mapping(options: dict[str, Any]) -> None:
    status = create_mapping(flags={0: "alarm"}, **options)

    alarm = create_mapping(**status.codec.part("alarm"))

    assert alarm.decode([0xFFFF]) is None
    assert alarm.decode([1]) is True


@pytest.mark.parametrize("scale", [10, -10])
@pytest.mark.parametrize(("value", "expected"), [(255, 250), (25, 30), (136, 140)])
def test_rounding_stays_within_minimum_and_maximum(scale: int, value: int, expected: int) -> None:
    mapping = create_mapping(codec="int16", scale=scale, minimum=25, maximum=255)

    assert mapping.decode(mapping.encode(value)) == expected


def test_shared_false_is_the_default() -> None:
    assert create_mapping(shared=False, mode="rw").writable
    with pytest.raises(SchemaError, match="more than once"):
        create_schema({"a": {"address": 0}, "b": {"address": 0, "shared": False}})


# -- CSV files -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "title", ["connection;unit=3;spacing=0.05", "connection;unit=3\nconnection;spacing=0.05"]
)
def test_csv_connection_may_span_cells_and_lines(title: str, tmp_path: Path) -> None:
    schema = load_csv(tmp_path, f"{title}\nname;type;address\npump;coil;0")

    connection = schema.schema_settings.connection
    assert (connection.unit, connection.spacing) == (3, 0.05)


def test_csv_option_can_be_commented_out(tmp_path: Path) -> None:
    schema = load_csv(tmp_path, "# word_order,little\nname,type,address\npump,coil,0")

    assert schema.schema_settings.codec_options == {}


def test_csv_title_may_be_the_name_of_an_option(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    load_csv(tmp_path, "About\nname,type,address\npump,coil,0")

    assert not caplog.records


@pytest.mark.parametrize("label", ["Word order", "word_order"])
def test_csv_option_with_extra_cells_is_rejected(label: str, tmp_path: Path) -> None:
    table = "name,type,address\npump,coil,0"

    with pytest.raises(SchemaError, match="takes one value"):
        load_csv(tmp_path, f"{label},little,see page 3\n{table}")


def test_csv_decimal_factor_address_among_hexadecimal_ones_is_rejected(tmp_path: Path) -> None:
    table = "name,type,address (hex),codec,scale_factor\npower,input_register,10,int16,"

    with pytest.raises(SchemaError, match="with 0x"):
        load_csv(tmp_path, table + "11")
    for unambiguous in ("0x11", "9"):
        assert "power" in load_csv(tmp_path, table + unambiguous).mappings


def test_csv_enum_may_have_a_negative_number_after_a_comma(tmp_path: Path) -> None:
    text = 'name,type,address,codec,enum\nstate,input_register,0,int16,"0=off, -1=error"'

    assert load_csv(tmp_path, text).mappings["state"].decode([0]) == "off"
