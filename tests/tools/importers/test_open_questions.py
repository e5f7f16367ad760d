# SPDX-License-Identifier: Apache-2.0
"""What an import couldn't determine doesn't load until the user has decided it."""

from __future__ import annotations

import json
import re

import pytest

from heliograph._cli import main
from heliograph.modboss import Schema, SchemaError
from heliograph.modboss.virtual import VirtualDevice, VirtualServer

TANK = ["Address,Name,Type,Unit,Scale", "0,Level,U16,m,2", "1,Pressure,U16,bar,1"]


class Draft:
    """A user who imports a table, and then edits and loads the result."""

    def __init__(self, directory, capsys):
        self._table = directory / "table.csv"
        self._file = directory / "draft.yaml"
        self._capsys = capsys

    def create(self, rows, *arguments, status=0):
        self._table.write_text("\n".join(rows), "utf-8")
        command = ["modbus", "import", str(self._table), "-o", str(self._file), *arguments]
        assert main(command) == status
        return self._capsys.readouterr()

    def edit(self, pattern, replacement):
        text, count = re.subn(pattern, replacement, self._file.read_text("utf-8"))
        assert count
        self._file.write_text(text, "utf-8")

    def load(self):
        return Schema.from_file(self._file).mappings


@pytest.fixture
def draft(tmp_path, capsys):
    return Draft(tmp_path, capsys)


@pytest.mark.parametrize(("answer", "value"), [("big", 0x10002), ("little", 0x20001)])
def test_open_word_order_loads_once_one_value_is_kept(draft, answer, value):
    report = draft.create(["Address,Name,Type", "0,Total,U32"])
    assert "word_order" in report.err.splitlines()[-1]
    with pytest.raises(SchemaError, match="keep only one"):
        draft.load()

    draft.edit("big or little", answer)

    assert draft.load()["total"].decode([1, 2]) == value


@pytest.mark.parametrize(
    ("listed", "answer", "address"),
    [(5, "0", 5), (5, "1", 4), (40005, "40001", 4), (40005, "1", 40004), (40500, "40001", 499)],
)
def test_open_numbering_loads_once_one_value_is_kept(draft, listed, answer, address):
    draft.create(["Register,Name,Type,Access", f"{listed},Setpoint,U16,RW"])
    with pytest.raises(SchemaError, match="first_address"):
        draft.load()

    draft.edit(rf"(?<=first_address: )(\d+ or )*{answer}( or \d+)*\n", f"{answer}\n")

    assert draft.load()["setpoint"].starting_address == address


@pytest.mark.usefixtures("quiet_pymodbus")
def test_device_decides_the_open_options(draft):
    device = VirtualDevice(raw={"holding_register": {9: [2305, 0]}})
    with VirtualServer(device) as server:
        draft.create(["Address,Name,Type,Unit", "10,Supply,U32,0.1V"], server.url)

    supply = draft.load()["supply"]
    assert (supply.starting_address, supply.decode([2305, 0])) == (9, 230.5)


@pytest.mark.parametrize(
    "rows",
    [
        TANK,
        ["Address,Name,Type,Unit,Scale", "0,Level,U16,m,10"],
        ["Address,Name,Type,Unit,Multiplier", "0,Level,U16,V,100"],
        ["Address,Name,Type,Bit offset,Offset", "0,Level,U16,0,8"],
        ["Address,Register,Name,Type", "0,7,Level,U16", "1,9,Flow,U16"],
    ],
)
def test_confirming_a_column_equals_deleting_the_line(draft, rows):
    report = draft.create(rows)
    with pytest.raises(SchemaError, match="delete this line"):
        draft.load()
    draft.edit("(?m)^unconfirmed:.*", "")
    accepted = draft.load()["level"]

    (confirmation,) = re.findall("to confirm that, pass --column (.*?);", report.err)
    draft.create(rows, "--column", confirmation)

    confirmed = draft.load()["level"]
    assert confirmed.starting_address == accepted.starting_address
    assert confirmed.decode([2305]) == accepted.decode([2305])


def test_changing_a_column_makes_the_draft_load(draft):
    draft.create(TANK, "--column", "Scale=decimals")

    assert draft.load()["level"].decode([2305]) == 23.05


def test_warning_says_if_the_option_would_change_another_column(draft):
    report = draft.create([*TANK, "Address,Name,Unit,Scale", "2,Supply,V,0.1"])

    assert "rename" in report.err


def test_table_that_was_mostly_not_understood_does_not_load(draft):
    draft.create(["Address,Name,Type", "0,Level,U16", "70000,Flow,U16", "70001,Speed,U16"])

    with pytest.raises(SchemaError, match="delete this line"):
        draft.load()


def test_row_in_doubt_is_commented_out_and_named_last(draft):
    rows = ["Address,Name,Type,Unit,Remarks", "0,Level,U16,m,÷10", "1,Pressure,U16,bar,"]
    report = draft.create(rows, "--json")

    document = json.loads(report.out)
    assert (document["mappings"], document["commented_out"]) == (1, ["level"])
    assert report.err.splitlines()[-1].endswith("level")
    assert [*draft.load()] == ["pressure"]

    draft.edit("# level:", "level:")
    assert [*draft.load()] == ["level", "pressure"]


@pytest.mark.parametrize(
    "row",
    [
        "1,Alarms,U16,,,bits 0 to 11 are listed in the appendix",
        "1,Samples,U32,8,,",
        "1,Turbidity,U16,,NTU,",
    ],
)
def test_row_with_a_certain_value_is_kept_despite_its_note(draft, row):
    rows = ["Low word first", "Address,Name,Type,Count,Unit,Remarks", "0,Level,U16,1,0.1m,", row]
    document = json.loads(draft.create(rows, "--json").out)

    (name,) = document["unsure"]
    assert name in draft.load()


def test_row_is_commented_out_with_its_scale_factor(draft):
    header = "Address,Name,Type,Unit,Scale factor,Remarks"
    draft.create([header, "0,Level,U16,m,L_SF,", "1,L_SF,S16,,,packed", "2,Mode,U16,,,"])

    assert [*draft.load()] == ["mode"]


def test_both_possible_halves_of_a_setting_are_commented_out(draft):
    rows = ["0,Speed low,U16,RW,rpm", "1,Speed high,U16,RW,rpm", "2,Mode,U16,RW,"]
    draft.create(["Address,Name,Type,Access,Unit", *rows])

    assert [*draft.load()] == ["mode"]


@pytest.mark.parametrize(
    "rows",
    [
        ["Address,Name,Type,Count,Scale factor", "0,Levels,U16,3,L_SF", "3,L_SF,S16,1,"],
        ["Address,Name,Type,Size,Access", "0,Mode,U8,1,RW", "0,Fan,,Bit 9,R"],
        ["Address,Name,Type,Size,Access", "0,Fan,,Bit 9,R", "0,Mode,S8,1,RW"],
        ["Address,Name,Type,Access,Remarks", "0,Mode,U16,RW,0: off; 1: on; 2: on"],
        ["Address,Name,Type,Count", "0,Energy import,String,4"],
        ["Address,Name,Type,Count,Remarks", "0,Levels,U16,3,0xFFFF: invalid"],
    ],
)
def test_draft_has_no_ambiguous_definition(draft, rows):
    report = draft.create(rows, "--json")
    for name in json.loads(report.out)["commented_out"]:
        draft.edit(f"# {name}:", f"{name}:")

    assert draft.load()


def test_write_only_byte_next_to_a_bit_is_omitted_instead_of_read(draft):
    report = draft.create(["Address,Name,Type,Size,Access", "0,Reset,U8,1,WO", "0,Fan,,Bit 9,R"])

    assert "reset: it is write-only" in report.err
    assert [*draft.load()] == ["fan"]


def test_table_without_a_name_column_gets_the_missing_option(draft):
    rows = ["Register,Value", "0,Flow", "1,Level"]
    assert "--column Value=name" in draft.create(rows, status=1).err

    draft.create(rows, "--column", "Value=name")
    assert [*draft.load()] == ["flow", "level"]
