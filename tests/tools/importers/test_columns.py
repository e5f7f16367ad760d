# SPDX-License-Identifier: Apache-2.0
"""The roles of a register table's columns: how they are guessed, reported and overridden."""

from __future__ import annotations

import json

import pytest

from heliograph._cli import main
from heliograph._tools.importers.columns import infer_scale_role
from heliograph._tools.importers.headings import HEADING_PATTERNS, match_heading
from heliograph._tools.importers.proposed_device_file import propose
from heliograph._tools.importers.sheets import TableError
from tests.modboss.support import write_file

OFFSET_TABLE = "Register,Offset,Name,Type\n40001,0,Flow,INT16\n40011,10,Outside,INT16\n"


@pytest.fixture
def imported(tmp_path):
    def import_rows(*rows, **roles):
        return propose(write_file(tmp_path, "table.csv", "\n".join(rows)), roles=roles)

    return import_rows


@pytest.fixture
def run_import(tmp_path, capsys):
    def run(text, *arguments, name="table.csv"):
        status = main(["modbus", "import", str(write_file(tmp_path, name, text)), *arguments])
        return status, capsys.readouterr()

    return run


def values_of(proposal, option):
    return [mapping.get(option) for mapping in proposal.mappings]


def test_every_heading_pattern_is_reached_by_its_example():
    shadowed = [
        pattern for pattern in HEADING_PATTERNS if match_heading(pattern.example) != pattern
    ]

    assert shadowed == []


def test_names_are_read_from_a_key_column(imported):
    proposal = imported("Address,Range,Key,Type", "1,0-100,flow,INT16", "2,-,outside,INT16")

    assert values_of(proposal, "name") == ["flow", "outside"]


def test_name_column_takes_precedence_over_a_key_column(imported):
    proposal = imported("Key,Address,Name,Type", "k1,1,Flow,INT16", "k2,2,Outside,INT16")

    assert values_of(proposal, "name") == ["flow", "outside"]


@pytest.mark.parametrize("heading", ["Model", "Unit ID", "Initial value", "Default"])
def test_irrelevant_heading_has_no_role(heading):
    assert match_heading(heading) is None


@pytest.mark.parametrize(
    "rows",
    [
        ["Endereço,Nome,Tipo", "0,Flow,U16"],
        ["Address,Quantity,Type", "0,Flow,U16"],
        ["Model,Address,Name", "M340,0,Flow"],
        ["Attribute,Address,Name", "Hydraulics,0,Flow"],
    ],
)
def test_names_come_from_the_name_column(imported, rows):
    assert values_of(imported(*rows), "name") == ["flow"]


@pytest.mark.parametrize(("cell", "order"), [("little", "little"), ("big", None)])
def test_endianness_column_sets_the_word_order(imported, cell, order):
    proposal = imported("Address,Name,Type,Endianness", f"0,Heat,U32,{cell}")

    assert proposal.options.get("word_order") == order
    assert not proposal.open_options


@pytest.mark.parametrize("address", ["5B00", "E000"])
def test_row_with_a_hexadecimal_address_is_not_a_header(imported, address):
    proposal = imported(
        "Address (hex),Name,Type,Access", f"{address},Flow,U16,Read", "E10A,Level,U16,Read"
    )

    assert values_of(proposal, "address") == [int(address, 16), 0xE10A]


@pytest.mark.parametrize(
    ("heading", "cells", "role"),
    [
        ("Gain", ["1", "10", "x100"], "divisor"),
        ("Scale", ["1", "10", "0.1", "0.01"], "multiplier"),
        ("Scale", ["1", "-1"], "multiplier"),
        ("Resolution", ["10", "100"], "divisor"),
        ("Divisor", ["0.1", "0.01"], "multiplier"),
        ("Multiplier", ["1", "2"], "multiplier"),
        ("Divisor", ["10"], "divisor"),
        ("Scale factor", ["-1", "-2", "0"], "exponent"),
        ("Scale factor", ["-1", "0"], "exponent"),
        ("Decimals", ["1", "2"], "decimals"),
        ("Precision", ["0.1", "1"], "multiplier"),
        ("Scale", ["-1"], None),
        ("Scale", ["0", "1"], None),
        ("Precision", ["1", "2"], None),
        ("Accuracy", ["0.5", "0.2"], None),
        ("Decimal", ["40001"], None),
        ("Exponent", ["0.1"], None),
    ],
)
def test_scale_role_depends_on_the_heading_and_the_numbers(heading, cells, role):
    factors = [(cell, "V") for cell in cells]

    assert infer_scale_role(heading, match_heading(heading).role, factors) == role


@pytest.mark.parametrize(
    ("heading", "cells"),
    [
        ("Offset", ["0", "1", "2"]),
        ("Offset", ["0", "8", "0"]),
        ("Decimal", ["1", "2", "3"]),
        ("Scale", ["2", "0", "1"]),
        ("Accuracy", ["0.5", "0.5", "0.2"]),
        ("Counter", ["yes", "no", "2"]),
        ("Kerroin", ["0.1", "1", "0.01"]),
    ],
)
def test_doubtful_column_is_unused_and_reported(imported, heading, cells):
    rows = [f"{address},Level {address},U16,{cell}" for address, cell in enumerate(cells, 1)]
    proposal = imported(f"Address,Name,Type,{heading}", *rows)

    schema = proposal.schema()
    assert [mapping.decode([215]) for mapping in schema.mappings.values()] == [215] * 3
    assert proposal.unused == [heading]
    (warning,) = proposal.warnings
    assert f"--column {heading}=" in warning
    assert warning in proposal.dumps()


def test_scale_column_that_holds_types_supplies_them(imported):
    assert values_of(imported("Addr,Name,Res", "0,Flow,Int", "1,Sum,ULong"), "codec") == [
        "int16",
        "uint32",
    ]


@pytest.mark.parametrize(
    ("headings", "cells"), [("Multiplier,Decimals", "0.01,2"), ("Decimals,Multiplier", "3,0.01")]
)
def test_decimal_places_do_not_replace_a_multiplier(imported, headings, cells):
    proposal = imported(f"Address,Name,Type,{headings}", f"0,Flow,U16,{cells}")

    assert values_of(proposal, "scale") == [0.01]
    assert not proposal.review_notes


def test_conflicting_scales_are_reported(imported):
    proposal = imported("Address,Name,Type,Unit,Multiplier", "0,Supply,U16,0.1V,0.01")

    assert "disagree" in proposal.review_notes["supply"]


def test_multiplier_that_the_units_contradict_gets_one_warning(imported):
    header = "Address,Name,Type,Unit,Multiplier"
    rows = [header, "0,Supply,U16,V,100", "1,Heat,U16,W,100", header, "2,Harvest,U16,kWh,100"]
    proposal = imported(*rows)

    assert values_of(proposal, "scale") == [0.01] * 3
    assert not proposal.review_notes
    (warning,) = proposal.warnings
    assert "--column Multiplier=multiplier" in warning
    assert warning in proposal.dumps()

    overridden = imported(*rows, multiplier="multiplier")
    assert values_of(overridden, "scale") == [100] * 3
    assert list(overridden.review_notes) == ["supply"]
    assert not overridden.warnings


@pytest.mark.parametrize(("unit", "is_warned"), [("V", False), ("kWh", True)])
def test_divisor_is_reported_unless_the_units_confirm_it(imported, unit, is_warned):
    proposal = imported("Address,Name,Type,Unit,Scale", f"0,Level,U16,{unit},10")

    assert values_of(proposal, "scale") == [0.1]
    assert any("--column Scale=multiplier" in text for text in proposal.warnings) == is_warned


@pytest.mark.parametrize(("other_factor", "is_warned"), [("1", True), ("0.1", False)])
def test_multiplier_without_a_fraction_may_be_a_divisor(imported, other_factor, is_warned):
    proposal = imported("Address,Name,Multiplier", "0,Fresh air,10", f"1,Level,{other_factor}")

    assert values_of(proposal, "scale")[0] == 10
    assert any("--column Multiplier=divisor" in text for text in proposal.warnings) == is_warned


def test_address_columns_that_disagree_get_one_warning(imported):
    rows = ["Register ID,Address,Name", "3,2002,Chamber", "9,2008,Damper"]
    proposal = imported(*rows)

    assert values_of(proposal, "address") == [2002, 2008]
    assert proposal.unused == ["Register ID"]
    (warning,) = proposal.warnings
    assert "--column 'Register ID=address'" in warning

    overridden = imported(*rows, **{"Register ID": "address"})
    assert values_of(overridden, "address") == [3, 9]
    assert not overridden.warnings


@pytest.mark.parametrize(
    "rows",
    [
        ["Address (hex),Address (dec),Name", "0A,10,Heat", "10,16,Cold"],
        ["Register,Address,Name", "11,10,Heat", "17,16,Cold"],
        ["Old address,New address,Name", "10,,Heat", ",16,Cold"],
    ],
)
def test_address_columns_that_agree_get_no_warning(imported, rows):
    proposal = imported(*rows)

    assert values_of(proposal, "address") == [10, 16]
    assert not proposal.warnings


def test_modicon_numbers_next_to_addresses_supply_the_object_types(imported):
    proposal = imported("Register,Address,Name", "30011,10,Heat", "40017,16,Cold")

    assert values_of(proposal, "address") == [10, 16]
    assert values_of(proposal, "type") == ["input_register", "holding_register"]


def test_headings_may_all_start_with_register(imported):
    proposal = imported(
        "Register Address,Register Name,Register Scale,Register Unit", "0,Cell,0.1,V"
    )

    assert (values_of(proposal, "scale"), values_of(proposal, "unit")) == ([0.1], ["V"])


def test_second_type_column_without_factors_is_not_a_scale(imported):
    proposal = imported("Address,Name,Format,Value type,Unit", "0,Mode,u16,range (0-5),—")

    assert not proposal.review_notes
    assert values_of(proposal, "unit") == [None]


def test_report_starts_with_the_columns_and_sample_rows(run_import):
    _, captured = run_import(
        "Address,Name,Type,Unit,Access,Color,Notes\n"
        "30001,Mode,U16,,R,red,1: off; 2: on\n"
        "30002,Supply,U16,0.1V,R,red,\n"
        "30003,Return,U16,0.1V,R,red,\n"
        "40001,Limit,S32 CDAB,0.01 kW,RW,blue,\n"
        "10001,Door,Bool,,R,red,\n"
    )

    columns, unused, *samples = captured.err.splitlines()[:6]
    assert columns.startswith("Columns: ")
    assert unused == "Not used: the columns 'Color'"
    assert [sample.removeprefix("Sample: ") for sample in samples] == [
        "mode is the input register at address 0 (listed as 30001), uint16: raw 1 means 'off'",
        (
            "supply is the input register at address 1 (listed as 30002), uint16: "
            "raw 2305 means 230.5 V"
        ),
        (
            "limit is the writable holding register at address 0 (listed as 40001), int32: "
            "raw 2305 means 23.05 kW"
        ),
        "door is the discrete input at address 0 (listed as 10001), boolean",
    ]


@pytest.mark.parametrize(
    "kind",
    ["U8", "S8", "U24", "U48", "S64", "Float16", "Float DCBA", "Double", "int16le", "BCD", "ASCII"],
)
@pytest.mark.parametrize("scale", ["", "0.1", "SF"])
def test_sample_describes_any_type(run_import, kind, scale):
    status, captured = run_import(f"Address,Name,Type,Multiplier\n0,Heat,{kind},{scale}\n9,SF,S16,")

    assert status == 0
    assert "Sample: " in captured.err


@pytest.mark.parametrize("access", ["R", "RW"])
def test_report_and_file_are_called_a_draft_and_warn_about_writes(run_import, access):
    _, captured = run_import(f"Address,Name,Access\n0,Level,R\n1,Limit,{access}\n")

    for text in (captured.out, captured.err):
        assert "draft" in text
        assert ("each writable address" in text) == (access == "RW")


@pytest.mark.parametrize(
    ("role", "value"),
    [
        ("multiplier", 200),
        ("divisor", 50),
        ("exponent", 10_000),
        ("decimals", 1),
        ("offset", 102),
        ("unused", 100),
    ],
)
def test_override_determines_how_a_column_applies(imported, role, value):
    proposal = imported("Address,Name,Type,Gain", "0,Flow,U16,2", gain=role)

    assert proposal.schema().mappings["flow"].decode([100]) == value
    assert not proposal.warnings


def test_exponent_out_of_range_is_reported(imported):
    proposal = imported("Address,Name,Type,Gain", "0,Flow,U16,40001", gain="exponent")

    assert "40001" in proposal.review_notes["flow"]


def test_override_takes_precedence_over_a_guessed_column(imported):
    proposal = imported(OFFSET_TABLE, offset="address")

    assert values_of(proposal, "address") == [0, 10]
    assert proposal.unused == ["Register"]


def test_unused_minimum_does_not_change_the_sign(imported):
    proposal = imported("Address,Name,Type,Min", "0,Flow,U16,-20", min="unused")

    assert values_of(proposal, "codec") == ["uint16"]


@pytest.mark.parametrize("separator", [",", "     "])
def test_overrides_identify_a_header_in_another_language(imported, separator):
    rows = [separator.join(["Rejestr", "Nazwa"]), separator.join(["0x00007", "Flow"])]

    assert values_of(imported(*rows, rejestr="address", nazwa="name"), "address") == [7]


def test_override_of_an_unknown_heading_lists_the_headings(imported):
    with pytest.raises(TableError, match=r"no column 'gain'.*'Offset'"):
        imported(OFFSET_TABLE, gain="divisor")


def test_command_prints_each_role_once_and_warnings_last(run_import):
    status, captured = run_import(OFFSET_TABLE + OFFSET_TABLE.replace("400", "401"))

    first, second, *_ = captured.err.splitlines()
    assert status == 0
    assert first == (
        "Columns: table, row 1: 'Register'=address, 'Offset'=unused, 'Name'=name, 'Type'=type"
    )
    assert not second.startswith("Columns")
    assert captured.err.index("Warning: the column 'Offset'") > captured.err.index("is a draft")


def test_json_lists_the_overridden_roles(run_import):
    _, captured = run_import(OFFSET_TABLE, "--column", "OFFSET=offset", "--json")

    report = json.loads(captured.out)
    (table,) = report["tables"]
    assert table["columns"][1] == {
        "heading": "Offset",
        "roles": ["offset"],
        "reason": "",
        "alternatives": [],
    }
    assert "offset: 10" in report["file"]
    assert report["warnings"] == []


@pytest.mark.parametrize("assignment", ["Offset", "=name", "Offset=color", "Offset=scale"])
def test_invalid_override_is_a_usage_error(run_import, assignment):
    status, captured = run_import(OFFSET_TABLE, "--column", assignment)

    assert status == 2
    assert "multiplier" in captured.err


def test_override_for_a_configuration_is_a_usage_error(run_import):
    configuration = (
        "modbus:\n- {name: hub, type: tcp, host: 127.0.0.1, port: 1502,\n"
        "   sensors: [{name: a, address: 1}]}"
    )
    status, captured = run_import(configuration, "--column", "a=name", name="configuration.yaml")

    assert status == 2
    assert "--column" in captured.err


@pytest.mark.parametrize(("name", "is_warned"), [("Level", True), ("Reserved", False)])
def test_warning_counts_invalid_rows_but_not_reserved_ones(imported, name, is_warned):
    proposal = imported("Address,Name,Type", "0,Flow,U16", f"70000,{name},U16", f"70002,{name},U16")

    assert any("2 of 3" in warning for warning in proposal.warnings) == is_warned


@pytest.mark.parametrize("heading", ["Note", "Description"])
@pytest.mark.parametrize(("type_heading", "roles"), [("Type", {}), ("Laji", {"Laji": "type"})])
def test_notes_with_prose_supply_no_types_next_to_a_type_column(
    imported, heading, type_heading, roles
):
    proposal = imported(
        f"Address,Name,{type_heading},{heading}",
        "0,Flow,SHORT,Signed int",
        "1,Return,,Real value plus 1000",
        "2,Outside,SHORT,Signed int",
        **roles,
    )

    assert values_of(proposal, "codec") == ["int16", "uint16", "int16"]


@pytest.mark.parametrize("heading", ["Note", "Description"])
def test_notes_with_prose_supply_the_types_without_a_type_column(imported, heading):
    proposal = imported(
        f"Address,Name,{heading}", "0,Flow,Float32", '2,Hours,"U32, resets yearly"', "4,Outside,S16"
    )

    assert values_of(proposal, "codec") == ["float32", "uint32", "int16"]


def test_notes_with_only_types_fill_the_gaps_of_a_type_column(imported):
    proposal = imported("Address,Name,Type,Note", "0,Flow,Float32,", "2,Hours,,U32")

    assert values_of(proposal, "codec") == ["float32", "uint32"]


def test_unknown_headings_error_names_the_required_roles(imported):
    with pytest.raises(TableError, match=r"HEADING=address.*HEADING=name"):
        imported("Rekisteri,Nimi", "1,Ulko")
