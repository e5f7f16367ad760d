# SPDX-License-Identifier: Apache-2.0
"""Ordinary register tables whose rows or columns are easily combined into a wrong mapping."""

from __future__ import annotations

import pytest

from heliograph._tools.importers.cells import states_of
from heliograph._tools.importers.function_codes import parse_object_type
from heliograph._tools.importers.proposed_device_file import propose
from heliograph._tools.importers.register_types import encoding_of
from heliograph._tools.importers.tool_detection import read_configuration


@pytest.fixture
def import_rows(tmp_path):
    def run(*rows):
        (tmp_path / "table.csv").write_text("\n".join(rows), encoding="utf-8")
        return propose(tmp_path / "table.csv")

    return run


def option_values(proposal, option):
    return [mapping.get(option) for mapping in proposal.mappings]


@pytest.mark.parametrize(
    "rows",
    [
        ["Register,Address (hex),Name", "40017,0010,Heat", "40033,0020,Cold"],
        ["Register (hex),Address,Name", "11,16,Heat", "21,32,Cold"],
        ["Address (hex),Name", "0010H,Heat", "0020H,Cold"],
        ["Name,Type,Register,Address", "Heat,U16,40017,16", "Cold,U16,40033,32", "Short,row"],
    ],
)
def test_address_is_parsed_in_the_base_of_its_column(import_rows, rows):
    assert option_values(import_rows(*rows), "address") == [16, 32]


def test_hexadecimal_address_may_have_one_digit(import_rows):
    proposal = import_rows("Address (hex),Name", "9,Heat", "A,Cold", "10,Wet")
    assert option_values(proposal, "address") == [9, 10, 16]


def test_round_thousand_is_not_a_float(import_rows):
    proposal = import_rows("Address;Name;Type", "999.0;Heat;U16", "1.000;Cold;U16")
    assert option_values(proposal, "address") == [999, 1000]


@pytest.mark.parametrize(
    ("heading", "cell"), [("Divisor", "1,000"), ("Divisor", "1.000"), ("Unit", "1,000 Wh")]
)
def test_scale_that_may_have_a_thousands_separator_is_reported(import_rows, heading, cell):
    proposal = import_rows(f"Address;Name;Type;{heading}", f"0;Heat;U16;{cell}")
    assert "thousands separator" in proposal.review_notes["heat"]


def test_power_operator_is_not_markdown_emphasis(import_rows):
    proposal = import_rows("Address,Name,Multiplier", "0,Heat,10**2", "1,Cold,**10**")
    assert option_values(proposal, "scale") == [100, 10]


def test_modicon_numbers_below_10000_are_coils(import_rows):
    proposal = import_rows("Address,Name", "00001,Pump", "00040,Horn", "40001,Heat")
    assert option_values(proposal, "type") == ["coil", "coil", "holding_register"]


@pytest.mark.parametrize(
    ("low", "high"),
    [("Input low,", "Input high,"), ("Hours L,", "Hours H,multiply by 1000 and add")],
)
def test_doubtful_halves_are_reported(import_rows, low, high):
    assert import_rows("Address,Name,Notes", f"0,{low}", f"1,{high}").review_notes


def test_high_word_determines_the_sign(import_rows):
    proposal = import_rows("Address,Name,Type", "0,Heat low word,U16", "1,Heat high word,S16")
    assert option_values(proposal, "codec") == ["int32"]


@pytest.mark.parametrize(
    "rows",
    [
        ["Address,Name,Register type", "0,Speed low,Coil", "1,Speed high,Coil"],
        ["Address,Name,Register type", "0,Heat low,Input", "1,Heat high,Holding"],
        ["Address,Name,Unit", "0,Alarm limit high,ppm", "1,Alarm limit low,ppm"],
        ["Address,Name,Type", "0,Time high byte,U8", "1,Time low byte,U8"],
        ["Address,Name,Unit", "0,Heat low word,kWh", "1,Heat high word,MWh"],
        ["Address,Name,Multiplier", "0,Heat low word,0.1", "1,Heat high word,1000"],
    ],
)
def test_incompatible_high_and_low_rows_stay_separate(import_rows, rows):
    assert option_values(import_rows(*rows), "address") == [0, 1]


@pytest.mark.parametrize(
    ("cell", "codec"),
    [
        ("Float16", "float16"),
        ("half float", "float16"),
        ("Double word", "uint32"),
        ("double integer", "int32"),
        ("unsigned long long", "uint64"),
        ("Single bit", "uint16"),
        ("Single word", "uint16"),
        ("Bitstring16", "uint16"),
        ("Single", "float32"),
    ],
)
def test_compound_type_name_is_not_matched_by_one_word(cell, codec):
    assert encoding_of(cell, None).codec == codec


@pytest.mark.parametrize("cells", ["UINT16[4],", "U32,8"])
def test_array_that_is_imported_as_one_number_is_reported(import_rows, cells):
    proposal = import_rows("Address,Name,Type,Count", f"0,Heat,{cells}", "8,Cold,U16,1")
    assert list(proposal.review_notes) == ["heat"]


@pytest.mark.parametrize(
    ("cell", "object_type"),
    [
        ("01H", "coil"),
        ("01H/05H/0FH", "coil"),
        ("02H", "discrete_input"),
        ("DI", "discrete_input"),
        ("03H/10H", "holding_register"),
        ("HR", "holding_register"),
        ("IR", "input_register"),
    ],
)
def test_object_type_may_be_abbreviated_or_hexadecimal(cell, object_type):
    assert parse_object_type(cell) == object_type


def test_unrecognized_function_code_is_reported(import_rows):
    proposal = import_rows("Address,Name,Function code", "0,Heat,3", "1,Cold,4", "2,Wet,20")
    assert proposal.review_notes == {"wet": "the function '20'"}


def test_same_name_and_address_in_another_object_type_is_another_value(import_rows):
    proposal = import_rows("Address,Name,Register type", "0,Pump,Coil", "0,Pump,Discrete input")
    assert option_values(proposal, "type") == ["coil", "discrete_input"]


def test_conflicting_word_orders_are_reported(import_rows):
    header = "Address,Name,Type"
    proposal = import_rows(
        "High word first", header, "0,Heat,U32", "Low word first", header, "10,Cold,U32"
    )
    assert "word_order" in proposal.open_options
    assert "both word orders" in proposal.warnings[0]


@pytest.mark.parametrize("factor", ["Exp", "Heat"])
def test_unusable_scale_factor_is_reported_and_the_file_loads(import_rows, factor):
    proposal = import_rows("Address,Name,Type,Scale", f"0,Heat,U32,{factor}", "1,Exp,S16,")
    assert list(proposal.schema().mappings) == ["heat"]
    assert "the scale" in proposal.review_notes["heat"]


def test_write_only_scale_factor_is_reported_and_the_file_loads(import_rows):
    proposal = import_rows("Address,Name,Type,Scale,Access", "0,Heat,U16,Exp,R", "1,Exp,S16,,WO")
    assert list(proposal.schema().mappings) == ["heat", "exp"]
    assert "the scale" in proposal.review_notes["heat"]


def test_many_overlapping_rows_cause_a_warning(import_rows):
    rows = [f"{address},Heat {address},{address % 3 + 4}" for address in range(12)]
    proposal = import_rows("Address,Name,Size of variable", *rows)
    assert any("start inside another value" in warning for warning in proposal.warnings)


def test_reserve_is_only_a_placeholder_without_further_words(import_rows):
    proposal = import_rows("Address,Name", "0,Reserve capacity", "1,Reserve", "2,Reserve 2")
    assert option_values(proposal, "name") == ["reserve_capacity"]


def test_negative_number_and_range_are_not_states():
    assert states_of("-1: error; 0: off; 2-5: level; 9: auto") == {0: "off", 9: "auto"}


def test_markdown_with_a_configuration_sample_is_a_table(tmp_path):
    path = tmp_path / "README.md"
    path.write_text("| Address | Name |\n|---|---|\n| 0 | Heat |\n\n```\ntype: modbus\n```\n")
    assert read_configuration(path) is None
    assert option_values(propose(path), "name") == ["heat"]
