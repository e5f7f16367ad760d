# SPDX-License-Identifier: Apache-2.0
"""Cells of a register table that yield a wrong value if they are taken literally."""

from __future__ import annotations

import pytest

from heliograph._tools.importers.cells import states_of, ucum
from heliograph._tools.importers.proposed_device_file import propose
from heliograph.modboss import Schema


@pytest.fixture
def imported(tmp_path):
    def import_rows(*rows):
        (tmp_path / "table.csv").write_text("\n".join(rows), encoding="utf-8")
        return propose(tmp_path / "table.csv")

    return import_rows


@pytest.mark.parametrize(
    ("cells", "addresses"),
    [
        (["100", "1,002"], [100, 1002]),
        (["1.002", "1.004"], [1002, 1004]),
        (["1 002", "1'004"], [1002, 1004]),
        (["40,001-40,002", "40,041"], [40001, 40041]),
        (["400,001", "400,401"], [400001, 400401]),
    ],
)
def test_thousands_separators_are_removed_and_reported(imported, cells, addresses):
    proposal = imported("Address;Name;Type", f"{cells[0]};Heat;U32", f"{cells[1]};Cold;U32")
    assert [mapping["address"] for mapping in proposal.mappings] == addresses
    assert any("have a thousands separator" in guess for guess in proposal.guesses)


def test_comma_between_adjacent_registers_is_a_list(imported):
    proposal = imported("Address;Name;Unit", "99,100;Heat;kWh", "400,401;Cold;kWh", "12,02;Wet;kWh")
    assert [(mapping["address"], mapping["codec"]) for mapping in proposal.mappings] == [
        (99, "uint32"),
        (400, "uint32"),
    ]
    assert proposal.left_out == ["table, row 4: 'Wet' has the address '12,02'"]


@pytest.mark.parametrize(
    ("heading", "cell", "codec"),
    [
        ("Min", "-20", "int16"),
        ("Min. value", "\N{MINUS SIGN}0.5", "int16"),
        ("Range", "-20...100", "int16"),
        ("Range", "±100", "int16"),
        ("Remarks", "Outside (-20 °C to 100 °C)", "int16"),
        ("Min", "0", "uint16"),
        ("Min", "-", "uint16"),
        ("Range", "0-100", "uint16"),
        ("Remarks", "-1 = off", "uint16"),
    ],
)
def test_negative_minimum_implies_a_signed_type(imported, heading, cell, codec):
    proposal = imported(f"Address,Name,{heading},Unit", f"6,Outdoor air,{cell},0.1°C")
    assert proposal.mappings[0]["codec"] == codec
    assert not proposal.unused


def test_negative_minimum_overrides_an_unsigned_type_unless_there_is_an_offset(imported):
    proposal = imported("Address,Name,Type,Min,Offset", "6,Air,U16,-20,", "7,Water,U16,-40,-40")
    assert [mapping["codec"] for mapping in proposal.mappings] == ["int16", "uint16"]
    assert [*proposal.review_notes] == ["air"]


@pytest.mark.parametrize(("scale", "raw"), [("0.0001", 9800), ("0.001", 980), ("0.1", 980)])
def test_power_factor_in_percent_can_reach_one(imported, scale, raw):
    proposal = imported("Address,Name,Type,Unit,Scale", f"11,Power factor,U16,%,{scale}")
    assert proposal.schema().mappings["power_factor"].decode([raw]) == 0.98
    assert ("power_factor" in proposal.review_notes) == (scale != "0.1")


def test_last_state_loses_the_bracket_of_its_list():
    assert states_of("Mode (1: Heat (eco), 2: Cool)") == {1: "Heat (eco)", 2: "Cool"}


def test_megavolts_are_not_millivolts():
    assert [ucum(unit) for unit in ("MV", "mV", "mv")] == ["MV", "mV", "mV"]


@pytest.mark.parametrize("cells", ["Float32 CDAB,", "Float32,CDAB"])
def test_remark_does_not_override_an_explicit_word_order(imported, cells):
    proposal = imported(
        "Address,Name,Type,Word order,Remarks", f"0,Level,{cells},each register is big endian"
    )
    assert proposal.schema().mappings["level"].decode([0, 0x4120]) == 10
    assert "word order" in proposal.review_notes["level"]


def test_state_named_invalid_is_not_a_sentinel(imported):
    proposal = imported(
        "Address,Name,Type,Access,Remarks",
        "0,Night mode,U16,R/W,0x00: Invalid; 0x01: Valid",
        "1,Level,U16,R,0xFFFF: invalid",
    )
    mappings = proposal.schema().mappings
    assert mappings["night_mode"].decode([0]) == "Invalid"
    assert mappings["night_mode"].encode("Invalid") == [0]
    assert mappings["level"].decode([0xFFFF]) is None


@pytest.mark.parametrize(
    ("name", "access", "codecs"),
    [
        ("Speed {}", "R/W", ["uint16", "uint16"]),
        ("Speed ({})", "R/W", ["uint16", "uint16"]),
        ("Speed {} word", "R/W", ["uint32"]),
        ("Speed {}", "R", ["uint32"]),
    ],
)
def test_writable_low_and_high_rows_are_only_merged_as_words(imported, name, access, codecs):
    proposal = imported(
        "Address,Name,Type,Access,Unit",
        f"0,{name.format('low')},U16,{access},rpm",
        f"1,{name.format('high')},U16,{access},rpm",
    )
    assert [mapping["codec"] for mapping in proposal.mappings] == codecs
    assert bool(proposal.review_notes) == (len(codecs) == 2)


@pytest.mark.parametrize(
    ("heading", "register", "is_exponent"),
    [
        ("Multiplier", "CT", False),
        ("Divisor", "CT", False),
        ("Scale", "Transformer ratio", False),
        ("Multiplier", "A_SF", True),
        ("Exponent", "CT", True),
    ],
)
def test_scale_register_is_flagged_unless_it_is_an_exponent(
    imported, heading, register, is_exponent
):
    proposal = imported(
        f"Address,Name,Type,Unit,{heading}", f"0,Current,U16,A,{register}", f"1,{register},S16,,"
    )
    assert ("scale_factor" in proposal.mappings[0]) == is_exponent
    assert ("current" in proposal.review_notes) != is_exponent


@pytest.mark.parametrize("other_table", [(), ("Protocol address,Name,Type", "7,Mode,U16")])
def test_five_and_six_digit_numbers_can_be_mixed(imported, other_table):
    rows = ["30001,Level,U16", "40011,Damping,U16", "460001,Batch,U16"]
    mappings = imported("Register,Name,Type", *rows, *other_table).schema().mappings
    assert [
        (mappings[name].object_type, mappings[name].starting_address)
        for name in ("level", "damping", "batch")
    ] == [("input_register", 0), ("holding_register", 10), ("holding_register", 60000)]


def test_high_coil_in_a_six_digit_table_keeps_its_number(imported):
    proposal = imported("Address,Name,Function", "16385,Pump,01", "400001,Level,03")
    pump = proposal.schema().mappings["pump"]
    assert (pump.object_type, pump.starting_address) == ("coil", 16384)


@pytest.mark.parametrize(
    ("rows", "candidates"),
    [
        (["30201,Level,04", "40201,Mode,03"], (0, 1, 40001)),
        (["1,Pump,01", "10001,Door,02"], (0, 1, 40001)),
        (["30201,Level,03", "40201,Mode,03"], (0, 1)),
        (["40000,Level,03", "40201,Mode,03"], (0, 1)),
    ],
)
def test_modicon_numbering_is_a_candidate_if_the_prefixes_fit(imported, rows, candidates):
    proposal = imported("Address,Name,Function", *rows)
    assert proposal.open_options["first_address"] == candidates
    assert "first_address" not in proposal.options


def test_possible_input_register_number_without_a_function_is_reported(imported):
    proposal = imported("Address,Name,Type", "30201,Level,U16")
    assert any("first_address: 40001" in guess for guess in proposal.guesses)


def test_description_and_remarks_become_a_comment_above_their_row(imported):
    proposal = imported(
        "Address,Name,Type,Description,Remarks",
        "0,Heat,U16,Since reset,See page 4",
        "1,Mode,U16,Mode,",
    )
    comment, heat, mode = proposal.dumps().splitlines()[-3:]
    assert comment == "  # Table: Since reset; See page 4"
    assert heat.startswith("  heat:")
    assert mode.startswith("  mode:")


def test_long_description_is_truncated(imported):
    proposal = imported("Address,Name,Type,Remarks", f"0,Heat,U16,{'note ' * 400}")
    assert proposal.descriptions["heat"] == f"{'note ' * 100}..."


@pytest.mark.parametrize(
    "separator", [*"\n\r\0\x1b\x7f\x85\x96\u2028\u2029\ufeff\uffff", "&#10;", "<br>", "${UNSET}"]
)
@pytest.mark.parametrize("cells", ['Heat,U16,"{}"', '"{}",U16,'])
def test_text_of_a_cell_cannot_corrupt_the_draft(imported, tmp_path, cells, separator):
    text = f"Heat{separator}  extra: {{address: 9}}"
    proposal = imported("Address,Name,Type,Remarks", f"0,{cells.format(text)}", "1,Mode,U16,")
    draft = tmp_path / "draft.yaml"
    draft.write_text(proposal.dumps(), encoding="utf-8")
    mappings = Schema.from_file(draft).mappings
    assert [mapping.starting_address for mapping in mappings.values()] == [0, 1]
    assert "extra" in proposal.dumps()


@pytest.mark.parametrize("line_end", ["\n\n", "\r\r\n", "\n \n\n"])
def test_markdown_table_may_have_a_blank_line_after_each_line(imported, line_end):
    registers = ["| Address | Name | Type |", "|---|---|---|", "| 0 | Heat | U16 |"]
    errors = ["| Error | Cause | Remedy |", "|---|---|---|", "| 7 | Too hot | Wait |"]
    proposal = imported(line_end.join(registers + errors))
    assert [mapping["name"] for mapping in proposal.mappings] == ["heat"]


def test_descriptions_are_omitted_if_the_draft_would_be_too_large(imported, monkeypatch):
    proposal = imported("Address,Name,Type,Remarks", "0,Heat,U16,Since reset")
    limit = len(proposal.dumps()) - 1
    monkeypatch.setattr("heliograph._tools.importers.proposed_device_file.MAX_BYTES", limit)
    assert "Since reset" not in proposal.dumps()
