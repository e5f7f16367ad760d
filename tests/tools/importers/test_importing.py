# SPDX-License-Identifier: Apache-2.0
"""Import of vendors' register tables, including trial reads over a socket."""

from __future__ import annotations

import csv
import json
import struct
import zipfile
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from openpyxl import Workbook, load_workbook

from heliograph._cli import main
from heliograph._tools.importers import sheets
from heliograph._tools.importers.proposed_device_file import propose
from heliograph._tools.importers.sheets import TableError, read_sheets
from heliograph.modboss import Device, Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.modboss.support import write_file
from tests.tools.importers.sample_tables import SAMPLE_TABLES, write_workbook

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


def f32(value: float, *, low_first: bool = False) -> list[int]:
    words = list(struct.unpack(">2H", struct.pack(">f", value)))
    return words[::-1] if low_first else words


# What a device of each table holds, by the addresses of requests, and what that means.
DEVICES: dict[str, tuple[dict[str, dict[int, list[int]]], dict[str, Any]]] = {
    "meter": (
        {
            "input_register": {
                0: [*f32(230.5), *f32(231)],
                6: f32(5.25),
                12: f32(1200),
                70: [*f32(50), *f32(1234.5)],
            }
        },
        {
            "voltage_l1": 230.5,
            "voltage_l2": 231.0,
            "current_l1": 5.25,
            "active_power_l1": 1200.0,
            "frequency": 50.0,
            "energy_import": 1234500.0,
        },
    ),
    "inverter": (
        {
            "holding_register": {
                30000: [0x5355, 0x4E00, *13 * [0]],
                32008: [0b10],
                32064: [0, 1500, 4001],
                32085: [4998],
                32087: [301],
                32089: [0x200],
                40120: [0, 5000],
            }
        },
        {
            "model": "SUN",
            "input_power": 1.5,
            "line_voltage_a_b": 400.1,
            "grid_frequency": 49.98,
            "internal_temperature": 30.1,
            "device_status": "on-grid",
            "alarm_1": {"DC arc fault"},
            "active_power_adjustment": 5.0,
        },
    ),
    # The manual is one-based, which only a trial read reveals.
    "hybrid": (
        {
            "input_register": {
                5002: [123],
                5007: [251],
                5016: [4000, 0, 2301],
                5035: [500],
            }
        },
        {
            "daily_output_energy": 12.3,
            "inside_temperature": 25.1,
            "voltage_l1": 230.1,
            "total_dc_power": 4000,
            "grid_frequency": 50.0,
        },
    ),
    "halves": (
        {"input_register": {0: [1, 1, 0x86A0, 3512], 37: [5001]}},
        {"inverter_status": "normal", "ppv": 10000.0, "vpv1": 351.2, "fac": 50.01},
    ),
    # The low word comes first, which the table doesn't mention.
    "analyser": (
        {"input_register": {0: [2301, 0], 12: [5250, 0], 51: [500]}},
        {"v_l1_n": 230.1, "a_l1": 5.25, "hz": 50.0},
    ),
    "station": (
        {"holding_register": {0x5B00: [0, 2301], 0x5B0C: [0, 525], 0x5B14: [0xFFFF, 0xFFFF - 99],
                              0x5B2C: [5000]}},
        {"spannung_l1_n": 230.1, "strom_l1": 5.25, "wirkleistung_summe": -1.0, "frequenz": 50.0},
    ),
    "plant": (
        {"holding_register": {30201: [0, 307], 30775: [0, 2500], 30783: [0, 23010],
                              30803: [0, 5000]}},
        {"status": "OK", "active_power": 2500, "grid_voltage_phase_l1": 230.1,
         "grid_frequency": 50.0},
    ),
    "gateway": (
        {
            "holding_register": {
                800: [0x3061, 0x3162, 0x3263, 0, 0, 0, 1],
                840: [520],
                845: [15, 3, 2],
            }
        },
        {
            "serial": "0a1b2c",
            "relay_1_state": "Closed",
            "battery_voltage": 52.0,
            "consumed_amphours": -1.5,
            "time_to_go": 300,
            "life_state": "Self-consumption",
        },
    ),
    "controller": (
        {
            "holding_register": {100: f32(55.5, low_first=True)},
            "input_register": {10: [0xFFFF - 14, 150]},
            "coil": {0: [1]},
            "discrete_input": {0: [0]},
        },
        {
            "supply_temperature": 55.5,
            "outdoor_temperature": -1.5,
            "pressure": 1.5,
            "pump_on": True,
            "door_open": False,
        },
    ),
}  # fmt: skip


@pytest.mark.thorough
@pytest.mark.parametrize("name", SAMPLE_TABLES)
def test_imported_table_reads_the_device_correctly(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    held, values = DEVICES[name]
    device, file = VirtualDevice(raw=held), tmp_path / "device.yaml"  # type: ignore[arg-type]
    with VirtualServer(device) as server:
        status = main(
            ["modbus", "import", str(write_workbook(tmp_path, name)), server.url, "-o", str(file)]
        )
        assert status == 0, capsys.readouterr().err
        if name == "controller":  # next to `1/100`, its `x10` may be a multiplier
            file.write_text(file.read_text("utf-8").replace("# outdoor", "outdoor"), "utf-8")
        with Device(Schema.from_file(file), server.transport) as connected:
            assert connected.read() == values

    # Trial reads never write.
    assert {request.function for request in device.requests} <= {1, 2, 3, 4}


@pytest.mark.medium
def test_csv_export_matches_its_workbook(tmp_path: Path) -> None:
    path = write_workbook(tmp_path, "inverter")
    rows = list(load_workbook(path)["Registers"].values)
    with (tmp_path / "inverter.csv").open("w", encoding="utf-8-sig", newline="") as file:
        csv.writer(file, delimiter=";").writerows(rows)

    assert propose(tmp_path / "inverter.csv").dumps() == propose(path, ["Registers"]).dumps()


@pytest.mark.medium
def test_assumptions_and_skipped_rows_are_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    status = main(["modbus", "import", str(write_workbook(tmp_path, "hybrid")), "--json"])

    said = json.loads(capsys.readouterr().out)
    assert status == 0
    assert (said["schema"], said["mappings"]) == ("hybrid", 5)
    assert said["doubts"] == {"first_address": [0, 1]}
    assert said["left_out"] == ["Sheet1, row 8: 'Reserved' is reserved"]
    answered = said["file"].replace("0 or 1", "1")
    assert Schema.from_file(write_file(tmp_path, "x.yaml", answered)).schema_name == "hybrid"


@pytest.mark.medium
def test_inconclusive_device_leaves_the_options_open(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    silent = VirtualDevice(raw={"input_register": {5000: 50 * [0]}})
    with VirtualServer(silent) as server:
        status = main(["modbus", "import", str(write_workbook(tmp_path, "hybrid")), server.url])

    captured = capsys.readouterr()
    assert status == 0
    assert "first_address: 0 or 1" in captured.out
    assert "compare a reading" in captured.err


def test_conflicting_rows_are_omitted(tmp_path: Path) -> None:
    text = (
        "Address,Name,Type,Unit\n0,Voltage,U16,V\n0,Current,U16,A\n70000,Power,U16,W\n9,Mode,U8,\n"
    )

    proposal = propose(write_file(tmp_path, "x.csv", text))

    assert [mapping["name"] for mapping in proposal.mappings] == ["voltage", "mode"]
    assert proposal.left_out == [
        "current: it overlaps voltage",
        "active_power: address 70000 is outside 0 to 65535",
    ]


@pytest.mark.parametrize(
    ("name", "content", "text"),
    [
        ("x.csv", "a,b\n1,2\n", "header row"),
        ("x.csv", "", "has no table with addresses"),
        ("x.pdf", "%PDF-1.7", "is an old workbook or a PDF; save its table as .xlsx or .csv"),
        ("x.xlsx", b"PK\x03\x04 and more", "is not a readable workbook"),
        ("y/x.csv", None, "cannot be read: No such file or directory"),
    ],
)
def test_file_without_a_table_is_rejected(
    name: str, content: Any, text: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / name if content is None else write_file(tmp_path, name, content)

    assert main(["modbus", "import", str(path)]) != 0
    assert text in " ".join(capsys.readouterr().err.split())


@pytest.mark.medium
def test_workbook_with_a_truncated_sheet_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "truncated.xlsx"
    with (
        zipfile.ZipFile(write_workbook(tmp_path, "meter")) as whole,
        zipfile.ZipFile(path, "w") as truncated,
    ):
        for name in whole.namelist():
            truncated.writestr(name, whole.read(name)[: -500 if "sheet1" in name else None])

    with pytest.raises(TableError, match="not a readable workbook"):
        propose(path)


@pytest.mark.medium
def test_unknown_sheet_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(TableError, match="has no sheet 'Main'; there are 'Cover', 'Registers'"):
        propose(write_workbook(tmp_path, "inverter"), ["Main"])


@pytest.mark.medium
def test_oversized_workbook_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "x.xlsx"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/workbook.xml", bytes(sheets.MAX_UNPACKED + 1))

    with pytest.raises(TableError, match="has more than 64 MiB when it is unpacked"):
        read_sheets(path)


@pytest.mark.thorough
def test_distant_cell_does_not_exceed_the_sheet_limits(tmp_path: Path) -> None:
    book = Workbook()
    book.active["A1"], book.active["XFD1048576"] = "Address", "x"  # type: ignore[index]
    book.save(tmp_path / "x.xlsx")

    (sheet,) = read_sheets(tmp_path / "x.xlsx")

    assert (len(sheet.rows), len(sheet.rows[0])) <= (sheets.MAX_ROWS, sheets.MAX_COLUMNS)


def test_alarm_word_flags_become_alarms(tmp_path: Path) -> None:
    path = tmp_path / "pump.csv"
    path.write_text(
        "Address;Name;Type;Remarks\n0;Alarm word;U16;Bit 0: hot, Bit 4: dry\n"
        "1;Valves;U16;Bit 0: inlet, Bit 1: outlet\n",
        "utf-8",
    )
    proposal = propose(path)

    assert [mapping.get("alarm_above") for mapping in proposal.mappings] == [0, None]
    assert any("alarm_word" in guess for guess in proposal.guesses)


def test_vendor_type_code_is_not_a_function_code(tmp_path: Path) -> None:
    path = tmp_path / "pump.csv"
    path.write_text(
        "Register;Name;Value;Data type;Unit;Remark\n507;Outside;;2;°C;\n"
        "2501;Mode;;8;;0: off, 1: on\n",
        "utf-8",
    )
    outside, mode = propose(path).mappings

    assert (outside["type"], outside["codec"]) == ("holding_register", "uint16")
    assert mode["enum"] == {0: "off", 1: "on"}


@pytest.mark.parametrize(
    ("table", "held", "value"),
    [
        # Offsets and scales, in whatever columns and words.
        ("Address;Name;Type;Unit;Scale;Offset\n7;Outside;U16;°C;0.1;-50", [612], 11.2),
        ("Address;Name;Type;Unit\n7;Supply;U16;V (x0.1V)", [2301], 230.1),
        ("Address;Name;Type;Remarks\n7;Room;S16;Temperature in 0.1 °C", [215], 21.5),
        ("Address;Name;Type;Remarks\n7;Room;S16;Example: 215 = 21.5 °C", [215], 21.5),
        ("Address;Name;Type;Scale factor\n7;Flow;U16;-2\n8;Level;U16;0", [150], 1.5),
        ("Address;Name;Type;Decimals\n7;Flow;U16;2\n8;Level;U16;0", [150], 1.5),
        # Word and byte orders.
        ("Address;Name;Type\n7;Total;uint32sw", [4464, 1], 70000),
        ("Address;Name;Type\n7;Total;uint32be", [1, 4464], 70000),
        ("Address;Name;Type\n7;Level;floatsw", [0, 0x40A0], 5.0),
        ("Address;Name;Type;Word order\n7;Total;U32;little endian", [4464, 1], 70000),
        # Sizes in registers, bytes and bits, and string lengths.
        ("Address;Title;Size\n7;Total;u32", [1, 4464], 70000),
        ("Address;Name;Size\n7;Total;32\n9;Level;16", [1, 4464], 70000),
        ("Address;Name;Type;Length\n7;Total;unsigned;4\n9;Sum;unsigned;4\n11;Level;unsigned;2",
         [1, 4464], 70000),
        ("Address;Name;Type;len\n7;Model;string;2\n9;Level;U16;1", [0x4142, 0x4300], "ABC"),
        ("Address;Name;Type\n7;Model;String(4)\n9;Level;U16", [0x4142, 0x4300], "ABC"),
        # High and low words, as opposed to voltage thresholds.
        ("Address;Name;Unit\n7;Power H;W\n8;Power L;W", [1, 4464], 70000),
        ("Address;Name;Unit\n7;Grid low;0.1V\n8;Grid high;0.1V", [2001], 200.1),
        # Table-wide defaults, and details next to the type.
        ("Levels, all signed\nAddress;Name;Unit\n7;Level;mm", [0xFFFF], -1),
        ("Values, floating point\nAddress;Name\n7;Level\n9;Flow", [0x40A0, 0], 5.0),
        ("Floating point\nAddress;Name\nValues - Integer\nAddress;Name\n7;Level", [5], 5),
        ("Address;Name;Remarks\n7;Level;with signed number", [0xFFFF], -1),
        ("Address;Name;RW/Type;Length\n7;Total;RW/UINT32;4 bytes", [1, 4464], 70000),
        ("Address;Name;Type\n7;Total;U_DWORD (LW,HW)", [4464, 1], 70000),
        ("Address;Name;Type\n7;Version;BCD16\n8;Level;U16", [0x0106], 106),
        ("Address;Name;Type\n7-12;Cells;unsigned int", [1, 2, 3, 4, 5, 6], [1, 2, 3, 4, 5, 6]),
        ("Address;Name;Type\n7;Code;ASCII\n9;Reserved;\n90;Level;U16", [0x4142, 0x4300], "ABC"),
        ("Address;Name;Type;Precision\n7;Flow;U16;0.01", [150], 1.5),
        ("Address;Name;Type;Display format\n7;Flow;U16;%.2fA", [150], 1.5),
        ("Address;Name;Type;Scale;Display format\n7;Flow;U16;0.1;%.1fA\n8;Sum;U16;;%d", [150], 15),
        ("Address;Name;Type;Remarks\n7;Pump;U16;0: off, 1: on, if needed", [1], "on, if needed"),
        # Addresses below other headings, or in several ways.
        ("Registers;Name;Units\n7;Flow;0.1 km/h", [15], 1.5),
        ("No.;Name;Unit\n7.;Flow;0.1V", [15], 1.5),
        ("Register;Name;Type\n40008 (7) <br/> 40009 (8);Total;U32", [1, 4464], 70000),
        ("Address;Name;Type;Register count\n7;Total;unsigned;2", [1, 4464], 70000),
        ("Address;Name\n07,08;Total\n1F;Level", [1, 4464], 70000),
        ("Modbus address;Register address;Name\n40008;0x07;Level\n40009;0x08;Flow", [5], 5),
        ("Address;Name;Remarks\n7;FLOW_HI;of a float\n8;FLOW_LO;of a float", [0x40A0, 0], 5.0),
        # Tables in text files.
        ("| Address | Name | Type |\n|--|--|--|\n| `0x0007` | **Level** | U16 |", [5], 5),
        ("| Address | Name | Type |\n|--:|---|---|\n| 7 | Level | U16 |", [5], 5),
        ("Address   Name          Type   Scale\n7         Grid voltage  U16    0.1", [2301], 230.1),
    ],
)  # fmt: skip
def test_table_details_are_preserved(
    table: str, held: list[int], value: object, tmp_path: Path
) -> None:
    proposal = propose(write_file(tmp_path, "device.txt", table))

    open_ones = {"first_address": 0, "word_order": "big"}
    answers = {option: open_ones[option] for option in proposal.open_options}
    first = next(iter(proposal.schema(**answers).mappings.values()))
    assert first.addresses[0] == 7
    assert first.decode(held) == value


def test_scale_factor_registers_are_linked(tmp_path: Path) -> None:
    table = (
        "Address,Name,Type,Unit\n7,AC_Volt_AB,U16,V\n8,AC_Volt_BC,U16,V\n9,AC_Volt_SF,S16,\n"
        "10,Current,U16,A\n"
    )
    proposal = propose(write_file(tmp_path, "inverter.csv", table))

    assert [mapping.get("scale_factor") for mapping in proposal.mappings] == [
        *["ac_volt_sf"] * 2, None, None
    ]  # fmt: skip
    assert proposal.review_notes == {"current": "the scale, which another register may hold"}


def test_unrecognized_content_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    table = (
        "Address,Name,Type,Unit,Offset,Colour\n7,Flow,U16,0.1V,see below,red\n8,Level,odd,V,,blue\n"
        "9,Heat,U16,V,,red\n"
    )
    status = main(["modbus", "import", str(write_file(tmp_path, "tank.csv", table))])

    captured = capsys.readouterr()
    assert status == 0
    assert "flow: {address: 7, codec: uint16, unit: V, scale: 0.1}" in captured.out
    assert "# Uncertain: the offset 'see below'\n" in captured.out
    assert "Uncertain: level: the type 'odd'\n" in captured.err
    assert "Not used: the columns 'Colour'\n" in captured.err


@pytest.mark.parametrize(
    ("row", "doubt"),
    [
        ("7;Pump;U16;1=Start;;", "the unit '1=Start'"),
        ("7;Pump;U16;see the other table;;", "the unit 'see the other table'"),
        ("7;Pump;U16;;2 or 4;", "the size '2 or 4'"),
        ("7;Pump;U16;255;;", "the unit '255'"),
        ("7;Pump;i8 (MSB);;;", "the type 'i8 (MSB)'"),
        ("7;Pump;u8/u8;;;", "the type 'u8/u8'"),
        ("7;Pump;;;7;", "the type, which is missing; what its 7 registers hold"),
        ("7;Pump;U16;;;Byte 0: Bit 0: hot, Bit 1: dry; Byte 1: Bit 0: old", "what its bits mean"),
        ("7;Pump;U16;;;Bit 4 is kept for the maker", "what its bits mean"),
        ("7;Pump;U16;;;devide by 10", "the scale, which the table lists as 'devide by 10'"),
    ],
)  # fmt: skip
def test_uninterpretable_cell_is_reported(row: str, doubt: str, tmp_path: Path) -> None:
    cells = "".join(f'"{cell}";' if ";" in cell else f"{cell};" for cell in row.split(";", 5))
    table = f"Address;Name;Type;Unit;Length;Remarks\n{cells}\n20;Level;U16;V;1;\n"

    proposal = propose(write_file(tmp_path, "pump.csv", table))

    assert proposal.review_notes == {"pump": doubt}
    assert not proposal.mappings[0].keys() & {"unit", "scale", "flags", "enum"}


def test_request_frame_table_is_ignored(tmp_path: Path) -> None:
    table = "Field;Addr;Command;Length;CRC\nvalue;0x01;0x03;2;0x1234\n\nAddress;Name\n1;Level\n"

    proposal = propose(write_file(tmp_path, "tank.csv", table))

    assert [(mapping["name"], mapping["address"]) for mapping in proposal.mappings] == [
        ("level", 1)
    ]


def test_unrelated_table_is_ignored(tmp_path: Path) -> None:
    table = """
| Function | Use |
|----------|-----|
| 0x04 | Read input registers |

All holding registers:

| Address | Name | Type |
|---------|------|------|
| 0x0001 | Level | U16 |

| Code | Kind of device |
|------|----------------|
| 0x11 | Pump |
"""
    proposal = propose(write_file(tmp_path, "tank.md", table))

    assert [(mapping["name"], mapping["type"]) for mapping in proposal.mappings] == [
        ("level", "holding_register")
    ]


def test_next_markdown_table_does_not_change_the_column_roles(tmp_path: Path) -> None:
    registers = "| Address | Name |\n|---|---|\n| 0 | Speed |\n"
    legend = "| Setting | Default |\n|---|---|\n| Parity | even |\n| Stop bits | one |\n"
    more_registers = registers.replace("0 | Speed", "1 | Level")

    proposal = propose(write_file(tmp_path, "mixer.md", f"{registers}\n{legend}\n{more_registers}"))

    assert [mapping["name"] for mapping in proposal.mappings] == ["speed", "level"]


def test_function_codes_determine_the_mode(tmp_path: Path) -> None:
    table = (
        "Address;Name;Type;Read function;Write function\n"
        "1;Level;U16;3;\n2;Restart;U16;;16\n3;Limit;U16;3;6\n4;Delay;U16;03H/10H;\n"
    )
    proposal = propose(write_file(tmp_path, "tank.csv", table))

    assert [mapping.get("mode") for mapping in proposal.mappings] == [None, "w", "rw", "rw"]


def test_relays_are_writable(tmp_path: Path) -> None:
    """One cell may list several function codes."""
    table = "Function code,Address,Name,Access\n01/05/15,0,Relay 1,RW\n02,0,Input 1,R\n"
    schema = Schema.from_mappings(
        "board", propose(write_file(tmp_path, "board.csv", table)).mappings
    )
    assert [(mapping.object_type, mapping.mode) for mapping in schema.mappings.values()] == [
        ("coil", "rw"),
        ("discrete_input", "r"),
    ]


def test_names_and_units_may_share_a_cell(tmp_path: Path) -> None:
    table = "Address;Parameter;Type;Description\n1;21 01;U16;Outlet (°C)\n2;21 02;U16;Inlet (°C)\n"

    proposal = propose(write_file(tmp_path, "boiler.csv", table))

    assert [(mapping["name"], mapping["unit"]) for mapping in proposal.mappings] == [
        ("outlet", "Cel"),
        ("inlet", "Cel"),
    ]


def test_sheet_with_types_takes_precedence(tmp_path: Path) -> None:
    book = Workbook()
    book.active.append(["Address", "Name"])  # type: ignore[union-attr]
    book.active.append([7, "Level"])  # type: ignore[union-attr]
    book.create_sheet("All")
    for row in (["Address", "Name", "Type"], [7, "Level", "int16"]):
        book["All"].append(row)
    book.save(tmp_path / "tank.xlsx")

    assert [mapping["codec"] for mapping in propose(tmp_path / "tank.xlsx").mappings] == ["int16"]


def test_rows_of_a_table_whose_addresses_are_missing_are_reported(tmp_path: Path) -> None:
    table = "Address,Name,Type\n7,Flow,U16\n\nAddress,Name,Type\n,Level,U16\n,Mode,U16\n"

    proposal = propose(write_file(tmp_path, "tank.csv", table))

    assert [mapping["name"] for mapping in proposal.mappings] == ["flow"]
    assert proposal.left_out == [
        "tank, row 5: 'Level' has no address",
        "tank, row 6: 'Mode' has no address",
    ]


def test_second_name_column_may_hold_the_scale_of_a_float(tmp_path: Path) -> None:
    rows = "Address;Parameter code;Meaning;Type\n10;Ua;Voltage of phase A, unit V (x0.1V);float32\n"
    (tmp_path / "meter.csv").write_text(rows)
    proposal = propose(tmp_path / "meter.csv")

    (mapping,) = proposal.mappings
    assert (mapping["unit"], mapping["scale"]) == ("V", 0.1)
    assert "scale" in proposal.review_notes["ua"]


def test_array_with_a_missing_value_in_its_notes_is_imported(tmp_path: Path) -> None:
    table = "Address,Name,Type,Count,Notes\n7,Cells,U16,3,0xFFFF = invalid\n"

    (mapping,) = propose(write_file(tmp_path, "cells.csv", table)).mappings

    assert (mapping["codec"], mapping["count"], mapping["missing"]) == ("uint16[]", 3, 0xFFFF)


def test_workbook_is_read_with_a_warning_if_openpyxl_hides_its_source(
    tmp_path, monkeypatch, caplog
):
    path = write_workbook(tmp_path, "meter")
    book = load_workbook(path, read_only=True)
    public = [
        SimpleNamespace(title=sheet.title, sheet_state="visible", iter_rows=sheet.iter_rows)
        for sheet in book.worksheets
    ]
    renamed = SimpleNamespace(worksheets=public, close=book.close)
    monkeypatch.setattr("openpyxl.load_workbook", lambda *_, **__: renamed)

    title, *others = sheets._read_workbook(path)[0].rows[0]

    assert title
    assert not any(others)
    (warning,) = caplog.messages
    assert "merged cells are not expanded" in warning
