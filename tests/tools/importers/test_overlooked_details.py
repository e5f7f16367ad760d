# SPDX-License-Identifier: Apache-2.0
"""Details of a register table that change a value must be either applied or reported."""

from __future__ import annotations

import pytest

from heliograph._tools.importers.proposed_device_file import propose


@pytest.fixture
def imported(tmp_path):
    def import_rows(*rows):
        (tmp_path / "table.csv").write_text("\n".join(rows), encoding="utf-8")
        return propose(tmp_path / "table.csv")

    return import_rows


@pytest.mark.parametrize("address", ["0x3102-03", "3001–02", "3011/12"])
def test_abbreviated_range_is_reported_unless_the_type_has_a_size(imported, address):
    proposal = imported("Address,Name,Unit", f"{address},Heat,W")
    assert address in proposal.review_notes["heat"]
    assert not imported("Address,Name,Type", f"{address},Heat,U32").review_notes


@pytest.mark.parametrize(
    "note",
    [
        "x0.1",
        "÷10",
        "0.1V",
        "10mV",
        "value * 0.01",
        "scale 0.1",
        "Gain 10",
        "resolution: 0.1",
        "tenths of a volt",
        "in mV",
        "in 0.1 mV",
        "0.5 to 1.5",
        "50~350 (5.0~35.0 V)",
    ],
)
def test_unapplied_scale_in_a_note_is_reported(imported, note):
    proposal = imported("Address,Name,Type,Unit,Notes", f"0,Cell,U16,V,{note}")
    assert note in proposal.review_notes["cell"]


@pytest.mark.parametrize(
    "note", ["0x10 = off", "default 230V", "in V", "5 to 15", "scale 1", "(100%)", "a/10/b"]
)
def test_note_without_a_scale_is_not_reported(imported, note):
    assert not imported("Address,Name,Type,Unit,Notes", f"0,Cell,U16,V,{note}").review_notes


@pytest.mark.parametrize(
    "row",
    [
        "0,Heat (x0.1),U16,W",
        "0,Heat /10,U16,W",
        "0,Heat [10W],U16,W",
        "0,Heat (kW),U16,W",
        "0,Heat,int16 (x10),W",
        "0,Heat,uint16 / 100,W",
        "0,Heat,S16 0.1,W",
        "0,Heat,Int16 Q8.8,W",
        "0,Heat,INT64 Mod10,W",
        "0,Heat,uint32 swapped,W",
        "0,Heat,Float inverse,W",
        "0,Heat,U16,S16 ×0.1°C",
    ],
)
def test_unapplied_detail_in_a_name_type_or_unit_is_reported(imported, row):
    assert imported("Address,Name,Type,Unit", row).review_notes


def test_scale_in_a_title_is_reported_for_its_table_only(imported):
    header = "Register,Description,Range"
    proposal = imported(
        "Temperatures (×0.1°C)", header, "600,Tank,0-100", "Status", header, "550,Mode,0-3"
    )
    assert list(proposal.review_notes) == ["tank"]
    assert "×0.1" in proposal.review_notes["tank"]


def test_resolution_keeps_its_unit_if_the_unit_column_differs(imported):
    proposal = imported("Address,Name,Type,Unit,Resolution", "0,Cell,U16,V,10mV")
    assert (proposal.mappings[0]["unit"], proposal.mappings[0]["scale"]) == ("mV", 10)
    assert "disagree" in proposal.review_notes["cell"]


@pytest.mark.parametrize(("tenth", "tenfold"), [("1/10", "10"), ("/10", "x10"), ("÷10", "×10")])
def test_factor_among_quotients_is_reported(imported, tenth, tenfold):
    proposal = imported(
        "Address,Name,Type,Unit,Scale", f"0,Cell,U16,V,{tenth}", f"1,Heat,U16,W,{tenfold}"
    )
    assert list(proposal.review_notes) == ["heat"]


def test_unit_with_a_divisor_is_not_reported(imported):
    proposal = imported("Address,Name,Unit", "0,Cell,V / 100")
    assert proposal.mappings[0]["scale"] == 0.01
    assert not proposal.review_notes


def test_fraction_after_a_unit_is_a_multiplier(imported):
    assert imported("Address,Name,Unit", "0,Heat,kWh x 0.01").mappings[0]["scale"] == 0.01


@pytest.mark.parametrize(
    ("cell", "codec", "word_order"),
    [
        ("Unsigned 2 bytes", "uint16", None),
        ("Unsigned 4 bytes", "uint32", None),
        ("8-byte integer", "int64", None),
        ("2 words signed", "int32", None),
        ("UINT32 (2 words)", "uint32", None),
        ("String 16 bytes", "text", None),
        ("32-bit uint", "uint32", None),
        ("U32LE", "uint32", "little"),
        ("S32_LE", "int32", "little"),
    ],
)
def test_type_cell_determines_width_sign_and_order(imported, cell, codec, word_order):
    proposal = imported("Address,Name,Type", f"0,Heat,{cell}")
    assert proposal.mappings[0]["codec"] == codec
    assert proposal.options.get("word_order") == word_order


def test_float_with_a_size_of_four_is_not_silently_a_double(imported):
    proposal = imported("Address,Name,Type,Size", "0,Heat,Float32,4", "10,Cold,Float,4")
    assert [mapping["codec"] for mapping in proposal.mappings] == ["float32", "float64"]
    assert "bytes" in proposal.review_notes["cold"]


def test_second_type_column_supplies_the_sign_or_is_reported(imported):
    proposal = imported("Address,Name,Type,Sign", "0,Heat,WORD,signed", "1,Cold,U16,signed")
    assert proposal.mappings[0]["codec"] == "int16"
    assert list(proposal.review_notes) == ["cold"]


def test_byte_order_of_the_checksum_is_not_the_word_order(imported):
    proposal = imported("The CRC is little endian", "Address,Name,Type", "0,Heat,U32")
    assert "word_order" in proposal.open_options


def test_word_order_in_a_note_applies_to_floats(imported):
    proposal = imported("Big endian", "Address,Name,Type,Notes", "0,Heat,Float,low word first")
    assert proposal.options["word_order"] == "little"


def test_byte_swap_column_does_not_swap_words(imported):
    proposal = imported("Address,Name,Type,Byte swap", "0,Heat,U32,yes")
    assert "word_order" not in proposal.options
    assert "'Byte swap' is not used" in proposal.warnings[0]


def test_decimal_address_in_brackets_is_not_hexadecimal(imported):
    proposal = imported("Address hex (dec),Name,Type", "0x10 (16),Heat,U16")
    assert proposal.mappings[0]["address"] == 16


def test_writable_row_under_a_title_of_input_registers_is_reported(imported):
    header = "Address,Name,Access"
    proposal = imported("Input registers", header, "0,Heat,R", "Settings", header, "9,Limit,RW")
    assert list(proposal.review_notes) == ["limit"]


def test_order_of_scale_and_offset_is_reported_as_a_guess(imported):
    proposal = imported("Address,Name,Type,Scale,Offset", "0,Tank,U16,0.1,-1000")
    assert any("after scaling" in guess for guess in proposal.guesses)


def test_unit_in_a_note_keeps_the_scale(imported):
    proposal = imported("Address,Name,Type,Multiplier,Remarks", "0,Level,U16,0.1,m")
    assert (proposal.mappings[0]["unit"], proposal.mappings[0]["scale"]) == ("m", 0.1)


def test_scale_in_a_note_with_another_unit_is_reported(imported):
    assert imported("Address,Name,Type,Unit,Notes", "0,Air,U16,%RH,in 0.1 %").review_notes


def test_half_or_phase_in_brackets_is_not_a_unit(imported):
    proposal = imported("Address,Name,Unit", "0,Pulses (H),", "1,Pulses (L),", "2,Phase (C),")
    assert [mapping.get("unit") for mapping in proposal.mappings] == [None, None]


def test_repeated_header_shares_the_base_of_its_addresses(imported):
    header = "Address,Name,Type"
    proposal = imported(header, "0010,Heat,U16", header, "001A,Cold,U16", header, "0020,Wet,U16")
    assert [mapping["address"] for mapping in proposal.mappings] == [0x10, 0x1A, 0x20]


def test_title_about_a_coil_does_not_turn_measurements_into_bits(imported):
    proposal = imported("Address,Name,Type,Unit", "Evaporator coil", "0,Air,S16,°C", "1,Fan,U16,")
    assert proposal.mappings[0]["codec"] == "int16"
    assert list(proposal.review_notes) == ["air", "fan"]


@pytest.mark.parametrize(
    ("heading", "first_row"), [("Size (16-bit words)", "0,Run,U16,1"), ("Size", "0,Run,,Bit 0")]
)
def test_mention_of_bits_does_not_shrink_sizes(imported, heading, first_row):
    proposal = imported(f"Address,Name,Type,{heading}", first_row, "10,Heat,Unsigned,2")
    assert proposal.mappings[1]["codec"] == "uint32"


def test_string_lengths_are_not_bit_widths(imported):
    proposal = imported("Address,Name,Type,Length", "0,Model,String,8", "20,Serial,String,16")
    assert [mapping["count"] for mapping in proposal.mappings] == [8, 16]


def test_word_order_column_accepts_byte_letters(imported):
    proposal = imported("Address,Name,Type,Word order", "0,Heat,U32,CDAB")
    assert proposal.options["word_order"] == "little"


def test_little_in_prose_is_not_a_word_order(imported):
    proposal = imported("Address,Name,Type,Notes", "0,Heat,U32,may lag a little")
    assert "word_order" in proposal.open_options


def test_scientific_notation_keeps_its_fraction(imported):
    assert imported("Address,Name,Multiplier", "0,Heat,2.50E+00").mappings[0]["scale"] == 2.5


def test_write_protected_row_is_read_only(imported):
    proposal = imported("Address,Name,Access", "0,A,write protected", "1,B,RW", "2,C,R")
    assert [mapping.get("mode") for mapping in proposal.mappings] == [None, "rw", None]


def test_unconverted_modicon_numbers_next_to_address_0_are_reported(imported):
    proposal = imported("Address,Name,Type", "0,Relay,bool", "30001,Level,U16", "40001,Limit,U16")
    assert any("first_address" in guess for guess in proposal.guesses)


def test_modicon_table_next_to_one_with_protocol_addresses_is_converted(imported):
    proposal = imported(
        "Register,Name", "30001,Level", "30005,Flow", "Register,Address,Name", "40003,2,Limit"
    )
    assert [(row["type"], row["address"]) for row in proposal.mappings] == [
        ("input_register", 0),
        ("input_register", 4),
        ("holding_register", 2),
    ]
    assert any("30001" in guess for guess in proposal.guesses)


def test_six_digit_modicon_numbers_may_be_multiples_of_10000(imported):
    proposal = imported("Address,Name,Type", "409999,Level,U16", "410000,Limit,U16")
    assert proposal.schema().mappings["limit"].starting_address == 9999


def test_scale_factor_of_another_object_type_is_reported(imported):
    rows = ["10,W,int16,W_SF,04", "11,W_SF,int16,,03"]
    proposal = imported("Address,Name,Type,Scale,Function", *rows)
    assert "W_SF" in proposal.review_notes["w"]
    assert len(proposal.schema().mappings) == 2


@pytest.mark.parametrize(("name", "is_alarm"), [("Default outputs", False), ("Fault bits", True)])
def test_default_in_a_name_does_not_make_flags_alarms(imported, name, is_alarm):
    proposal = imported("Address,Name,Type,Description", f"0,{name},U16,Bit0: Pump; Bit1: Fan")
    assert ("alarm_above" in proposal.mappings[0]) == is_alarm


@pytest.mark.parametrize("note", ["max 100", "Min 0 Max 1000", "MAX10", "Index 10", "Lux 100"])
def test_word_that_ends_in_x_is_not_a_scale(imported, note):
    proposal = imported("Address,Name,Type,Notes", f"0,Level,U16,{note}")
    assert not proposal.mappings[0].keys() & {"scale", "unit"}
    assert not proposal.review_notes


@pytest.mark.parametrize("note", ["V x 10", "V x10", "Vx10", "Volt*10", "V × 10"])
def test_unit_times_ten_in_a_note_is_a_scale(imported, note):
    [mapping] = imported("Address,Name,Type,Notes", f"0,Cell,U16,{note}").mappings
    assert (mapping["unit"], mapping["scale"]) == ("V", 0.1)


def test_resolution_in_another_unit_is_reported_instead_of_applied(imported):
    proposal = imported("Address,Name,Type,Unit,Notes", "0,Heat,U32,kWh,Unit: 0.1Wh")
    assert "scale" not in proposal.mappings[0]
    assert "0.1Wh" in proposal.review_notes["heat"]


def test_note_that_contradicts_the_scale_column_is_reported(imported):
    proposal = imported(
        "Address,Name,Type,Unit,Multiplier,Notes",
        "0,Flow,S16,°C,0.01,in 0.1 °C",
        "1,Back,S16,°C,0.1,in 0.1 °C",
    )
    assert proposal.mappings[0]["scale"] == 0.01
    assert list(proposal.review_notes) == ["flow"]


@pytest.mark.parametrize("note", ["in kW", "divide by 10", "offset -40"])
def test_unapplied_scale_or_offset_of_a_float_is_reported(imported, note):
    proposal = imported("Address,Name,Type,Unit,Notes", f"0,Heat,Float32,W,{note}")
    assert note in proposal.review_notes["heat"]


def test_order_in_a_note_overrides_the_title(imported):
    proposal = imported(
        "All values are big endian", "Address,Name,Type,Notes", "0,Heat,U32,CDAB", "2,Flow,U32,"
    )
    mappings = proposal.schema().mappings
    assert (mappings["heat"].decode([1, 0]), mappings["flow"].decode([0, 1])) == (1, 1)


def test_bit_position_in_a_type_column_is_reported(imported):
    proposal = imported("Address,Name,Type", "0,Pump,Bit 3", "1,Status,Bit16", "2,Level,U16")
    assert list(proposal.review_notes) == ["pump"]


def test_same_row_under_another_register_type_is_not_a_continuation(imported):
    proposal = imported(
        "Address,Name,Type", "Input registers", "0,Level,U16", "Holding registers", "0,Level,U16"
    )
    assert [row["type"] for row in proposal.mappings] == ["input_register", "holding_register"]


def test_measurement_at_a_modicon_coil_address_is_reported(imported):
    proposal = imported("Address,Name,Type,Unit", "1,Cell,U16,V", "2,Pump,,", "30001,Grid,U16,V")
    assert "register type" in proposal.review_notes["cell"]
    assert "register type" not in proposal.review_notes["pump"]


@pytest.mark.parametrize(("access", "mode"), [("Not writable", None), ("W/O", "w"), ("R/W", "rw")])
def test_access_cell_sets_the_mode(imported, access, mode):
    proposal = imported(
        "Address,Name,Type,Access", f"0,Level,U16,{access}", "1,A,U16,R", "2,B,U16,R"
    )
    assert proposal.mappings[0].get("mode") == mode


def test_resolution_with_a_compound_unit_is_applied(imported):
    [mapping] = imported("Address,Name,Type,Unit,Notes", "0,Wind,U16,m/s,Unit: 0.1m/s").mappings
    assert (mapping["unit"], mapping["scale"]) == ("m/s", 0.1)


@pytest.mark.parametrize(
    ("note", "unit", "scale"),
    [
        ("Unit: 0.25 V", "V", 0.25),
        ("Unit: 0.125", None, 0.125),
        ("Unit: 0.0625 °C", "Cel", 0.0625),
        ("Unit: 0.1V (r/w)", "V", 0.1),
        ("in 0.1 m/s", "m/s", 0.1),
        ("in 0.1 l/min", "l/min", 0.1),
        ("in 0.1 V/bit", "V", 0.1),
        ("in 0.1 Hz/s", None, 0.1),
        ("km/h*10", "km/h", 0.1),
        ("100 = 10.0 m/s", "m/s", 0.1),
    ],
)
def test_scale_and_unit_in_a_note_are_not_truncated(imported, note, unit, scale):
    [mapping] = imported("Address,Name,Type,Notes", f"0,Level,U16,{note}").mappings
    assert (mapping.get("unit"), mapping.get("scale")) == (unit, scale)


def test_unusual_resolution_in_a_note_is_reported(imported):
    proposal = imported("Address,Name,Type,Unit,Notes", "0,Cell,U16,V,in 0.25 V")
    assert "in 0.25 V" in proposal.review_notes["cell"]


@pytest.mark.parametrize("name", ["Aux10 state", "Box10 current", "Rx100 errors"])
def test_numbered_name_that_ends_in_x_is_not_scaled(imported, name):
    [mapping] = imported("Address,Name,Type", f"0,{name},U16").mappings
    assert "scale" not in mapping


@pytest.mark.parametrize("access", ["Non-writable", "No write", "nicht beschreibbar"])
def test_negated_access_is_not_writable(imported, access):
    proposal = imported(
        "Address,Name,Type,Access", f"0,Level,U16,{access}", "1,A,U16,R", "2,B,U16,R"
    )
    assert "mode" not in proposal.mappings[0]


@pytest.mark.parametrize(
    "note",
    [
        "BCD coded",
        "High byte is the opening",
        "MSB: hardware revision",
        "binary flags",
        "D15-8 = minutes",
        "start time [GGMM]",
        "hh:mm",
        "Bit 0-3: zone",
        "Valid bits: 0=optics; 1=pressure",
        "part of a 32-bit counter",
    ],
)
@pytest.mark.parametrize("unit", ["", "%"])
def test_encoding_in_a_note_is_reported_but_not_decoded(imported, note, unit):
    proposal = imported("Address,Name,Unit,Notes", f"0,Valve,{unit},{note}", "1,Level,%,")
    assert proposal.mappings[0]["codec"] == "uint16"
    assert list(proposal.review_notes) == ["valve"]


@pytest.mark.parametrize(
    "row",
    [
        "0,Float voltage,U16,",
        "0,Binary input 1,U16,",
        "0,Clock,BCD,BCD coded",
        "0,Heat,U32,high word first",
    ],
)
def test_word_that_describes_no_other_encoding_is_not_reported(imported, row):
    assert not imported("Address,Name,Type,Notes", row).review_notes


@pytest.mark.parametrize("kind", ["U16", "Float"])
@pytest.mark.parametrize(
    ("note", "unit"),
    [
        ("First phase in %", "%"),
        ("Sum in kW of all phases", "kW"),
        ("Measured in volts.", "V"),
        ("Supply (in A)", "A"),
        ("Unit: m/s", "m/s"),
        ("Pulses in a second", None),
        ("0: time in s; 1: off", None),
    ],
)
def test_unit_in_a_description_is_applied(imported, kind, note, unit):
    [mapping] = imported("Address,Name,Type,Description", f"0,Level,{kind},{note}").mappings
    assert mapping.get("unit") == unit


@pytest.mark.parametrize(
    ("note", "is_enum"),
    [("Range 0-200; 0: dark; 200: bright", False), ("0-2; 0: off; 2: on", True)],
)
def test_labeled_ends_of_a_wide_range_are_not_states(imported, note, is_enum):
    [mapping] = imported("Address,Name,Type,Notes", f"0,Dimmer,U16,{note}").mappings
    assert ("enum" in mapping) == is_enum


@pytest.mark.parametrize(
    ("title", "object_type"),
    [
        ("Read Input Status (FC02)", "discrete_input"),
        ("Discrete Outputs", "coil"),
        ("Discrete output coils", "coil"),
        ("Read Input Registers", "input_register"),
        ("Unlike input registers these holding registers are writable", "holding_register"),
    ],
)
def test_section_title_sets_the_object_type(imported, title, object_type):
    header = "Address,Name"
    proposal = imported("Holding registers", header, "0,Speed", title, header, "1,Door")
    assert proposal.mappings[1]["type"] == object_type
    assert not proposal.warnings


def test_title_with_several_object_types_is_reported(imported):
    header = "Address,Name"
    proposal = imported(
        "Input registers", header, "0,Speed", "Coils and discrete inputs", header, "1,Door"
    )
    (warning,) = proposal.warnings
    assert "'Coils and discrete inputs'" in warning


def test_every_function_column_may_specify_the_object_type(imported):
    proposal = imported(
        "Address,Name,Function code,Register type",
        "0,Heat,04 (read),Input Register",
        "1,Cold,read,Input Register",
        "2,Wet,03,Input Register",
    )
    assert [row["type"] for row in proposal.mappings[:2]] == ["input_register"] * 2
    assert list(proposal.review_notes) == ["wet"]


@pytest.mark.parametrize("line", ["MSB first", "msb: hardware revision", "big values"])
def test_unrelated_line_leaves_the_word_order_open(imported, line):
    assert "word_order" in imported(line, "Address,Name,Type", "0,Heat,U32").open_options


@pytest.mark.medium
@pytest.mark.parametrize("character", ["1", "a"])
def test_very_long_note_is_imported(imported, character):
    """Patterns that backtrack would take minutes, and `int` rejects that many digits."""
    proposal = imported("Address,Name,Type,Notes", f"0,Heat,U16,{character * 100_000} = 1 V")
    assert [mapping["name"] for mapping in proposal.mappings] == ["heat"]


def test_word_order_column_applies_without_a_type_column(imported):
    proposal = imported(
        "Address,Name,Count,Word order", "0,Heat,2,CDAB", "2,Flow,2,ABCD", "4,Level,1,CDAB"
    )
    mappings = proposal.schema().mappings
    assert (mappings["heat"].decode([1, 0]), mappings["flow"].decode([0, 1])) == (1, 1)
    assert mappings["level"].decode([1]) == 1


@pytest.mark.parametrize("note", ["ramps in 0.5 %/s", "in 0.1 kW/phase", "Power/kW*10"])
def test_scale_of_another_compound_unit_is_reported_instead_of_applied(imported, note):
    proposal = imported("Address,Name,Type,Unit,Notes", f"0,Limit,U16,W,{note}")
    assert "scale" not in proposal.mappings[0]
    assert "scale" in proposal.review_notes["limit"]


@pytest.mark.parametrize(
    ("unit", "note"), [("A", "in 0.1 A/phase"), ("Hz/s", "Unit: 0.1Hz/s"), ("V", "Voltage/V*10")]
)
def test_scale_of_a_compound_unit_that_includes_the_column_unit_is_applied(imported, unit, note):
    [mapping] = imported("Address,Name,Type,Unit,Notes", f"0,Limit,U16,{unit},{note}").mappings
    assert (mapping["unit"], mapping["scale"]) == (unit, 0.1)


OFF_ON = {0: "Off", 1: "On"}


@pytest.mark.parametrize("name_column", ["Name", "Description"])
@pytest.mark.parametrize(
    ("name", "remarks", "states"),
    [
        ("Zone 2: Night mode", "0: Off 1: On", OFF_ON),
        ("Zone 1: Night mode", "0: Off 1: On", OFF_ON),
        ("Channel 0 - Night mode", "0: Off 1: On", OFF_ON),
        ("Stage 3 = booster", "0 = Off; 1 = On", OFF_ON),
        ("Fan (2: left)", "0: Off 1: On", OFF_ON),
        ("On", "0: Off 1: On", OFF_ON),
        ("3-Way valve", "0: Off 1: On", OFF_ON),
        ("Zone 1: Night mode", "0: Off 1: Time in s", {0: "Off", 1: "Time in s"}),
        ("Zone 2: Night mode", "0: Off", None),
        ("Circuit 1 - Pump 2 - Starts", "", None),
        ("Status bit 3", "0: Off 1: On", None),
        # A name may still be followed by a list of states.
        ("Zone 2: Night mode (0: Off, 1: On)", "", OFF_ON),
        ("Night mode 0=Off 1=On", "", OFF_ON),
        ("Mode: 1=Heat, 2=Cool", "", {1: "Heat", 2: "Cool"}),
        ("Mode\n1: Heat\n2: Cool", "", {1: "Heat", 2: "Cool"}),
        # Such a list needn't start at 0.
        ("1=Heat; 2=Cool; 3=Fan", "", {1: "Heat", 2: "Cool", 3: "Fan"}),
        ("1: Start 2: Stop", "", {1: "Start", 2: "Stop"}),
    ],
)
def test_number_in_a_name_is_not_a_state(imported, name_column, name, remarks, states):
    [mapping] = imported(f"Address,{name_column},Range", f'10,"{name}",{remarks}').mappings
    assert mapping.get("enum") == states


@pytest.mark.parametrize(
    ("name", "remarks"),
    [
        ("Mode 1=Heat 2=Cool", ""),
        ("Mode 1: Heat 2: Time in s", ""),
        ("Stage 3 = booster", "0: Off"),
    ],
)
def test_name_that_may_list_states_stays_a_number_with_a_note(imported, name, remarks):
    proposal = imported("Address,Name,Range", f'10,"{name}",{remarks}')

    [mapping] = proposal.mappings
    assert not mapping.keys() & {"enum", "unit"}
    assert "states" in proposal.review_notes[mapping["name"]]
    assert not proposal.doubtful_names
