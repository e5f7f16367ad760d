# SPDX-License-Identifier: Apache-2.0
"""Register tables in the styles of different vendors' manuals."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from openpyxl import Workbook

Row = list[Any]

SAMPLE_TABLES: dict[str, dict[str, list[Row]]] = {
    # Only floats, Modicon register numbers, and two-line headings.
    "meter": {
        "Input registers": [
            ["Energy meter, Modbus protocol V1.2"],
            [],
            ["Two consecutive registers hold a parameter as 4 byte floating point (IEEE 754)."],
            ["Address (Register)", "Input Register Parameter", None, "Start Address Hex", None],
            [None, "Description", "Units", "Hi Byte", "Lo Byte"],
            [30001, "Phase 1 line to neutral volts", "Volts", "00", "00"],
            [30003, "Phase 2 line to neutral volts", "Volts", "00", "02"],
            [30007, "Phase 1 current", "Amps", "00", "06"],
            [30013, "Phase 1 power", "Watts", "00", "0C"],
            [30071, "Frequency of supply voltages", "Hz", "00", "46"],
            [30073, "Total import kWh", "kWh", "00", "48"],
        ]
    },
    # Gains, quantities, strings, states in the remarks, and protocol addresses.
    "inverter": {
        "Cover": [["Solar Inverter Modbus Interface Definitions"], ["Issue 5"]],
        "Registers": [
            ["No.", "Signal Name", "Read/Write", "Type", "Unit", "Gain", "Address", "Quantity",
             "Scope/Remarks"],
            [1, "Model", "RO", "STR", "N/A", 1, 30000, 15, None],
            [2, "Input power", "RO", "I32", "kW", 1000, 32064, 2, None],
            [3, "Line voltage A-B", "RO", "U16", "V", 10, 32066, 1, None],
            [4, "Grid frequency", "RO", "U16", "Hz", 100, 32085, 1, None],
            [5, "Internal temperature", "RO", "I16", "°C", 10, 32087, 1, None],
            [6, "Device status", "RO", "ENUM16", "N/A", 1, 32089, 1,
             "0x0000: standby: initializing\n0x0200: on-grid\n0x0300: shutdown"],
            [7, "Alarm 1", "RO", "Bitfield16", "N/A", 1, 32008, 1,
             "Bit 0: High string voltage\nBit 1: DC arc fault"],
            [8, "Active power adjustment", "RW", "I32", "kW", 1000, 40120, 2, "[0, Pmax]"],
        ],
    },
    # Scale and unit in one cell, one-based address ranges, and the word order in a note.
    "hybrid": {
        "Sheet1": [
            ["Address type: 3x (input register), function code 0x04"],
            ["U32/S32: 32-bit integer, little-endian for double-word data."],
            ["No.", "Name", "Address", "Data type", "Data range", "Unit", "Note"],
            [1, "Daily output energy", "5003", "U16", None, "0.1kWh", None],
            [2, "Inside temperature", 5008, "S16", None, "0.1℃", None],
            [3, "Phase A voltage", "5019", "U16", None, "0.1V", None],
            [4, "Total DC power", "5017 - 5018", "U32", None, "W", None],
            [5, "Reserved", "5020-5030", None, None, None, None],
            [6, "Grid frequency", 5036, "U16", None, "0.1Hz", None],
        ]
    },
    # High and low words in separate rows, marked H and L, and no types.
    "halves": {
        "Input Reg": [
            ["Register NO.", "Variable Name", "Description", "Value", "Unit", "Note"],
            [0, "Inverter Status", "Run state", "0:waiting, 1:normal, 3:fault", None, None],
            [1, "Ppv H", "Input power (high)", None, "0.1W", None],
            [2, "Ppv L", "Input power (low)", None, "0.1W", None],
            [3, "Vpv1", "PV1 voltage", None, "0.1V", None],
            [37, "Fac", "Grid frequency", None, "0.01Hz", None],
        ]
    },
    # Two address columns, one of them hexadecimal, and the scale in a sentence.
    "analyser": {
        "Instantaneous": [
            ["Table 2.1", None, None, None, None, None],
            ["Modicom address", "Physical address", "Length (words)", "VARIABLE ENG. UNIT",
             "Data Format", "Notes"],
            [300001, "0000h", 2, "V L1-N", "INT32", "Value weight: Volt*10"],
            [300013, "000Ch", 2, "A L1", "INT32", "Value weight: Ampere*1000"],
            [300052, "0033h", 1, "Hz", "INT16", "Value weight: Hz*10"],
        ]
    },
    # Sections, bare hexadecimal numbers, decimal commas, sizes for types.
    "station": {
        "Zähler": [
            ["Spannungen"],
            ["Messwert", "Details", "Startregister (Hex)", "Größe", "Auflösung", "Einheit",
             "Datentyp"],
            ["Spannung L1-N", None, "5B00", 2, "0,1", "V", "Unsigned"],
            ["Strom L1", None, "5B0C", 2, "0,01", "A", "Unsigned"],
            ["Leistung"],
            ["Wirkleistung Summe", None, "5B14", 2, "0,01", "W", "Signed"],
            ["Frequenz", None, "5B2C", 1, "0,01", "Hz", "Unsigned"],
        ]
    },
    # States in the description, and format codes in place of scales.
    "plant": {
        "Modbus": [
            ["SMA Modbus register address", "Description/number code(s)", "CNT (WORD)", "TYPE",
             "FORMAT", "ACCESS"],
            [30201, "Status: 35 = Fault, 303 = Off, 307 = OK, 455 = Warning", 2, "U32", "ENUM",
             "RO"],
            [30775, "Power (W)", 2, "S32", "FIX0", "RO"],
            [30783, "Grid voltage phase L1 (V)", 2, "U32", "FIX2", "RO"],
            [30803, "Grid frequency (Hz)", 2, "U32", "FIX2", "RO"],
        ]
    },
    # A group column, divisors, states in the unit column, and string lengths in registers.
    "gateway": {
        "Field list": [
            ["NOTE: Use unit-id 100 for the system", None, None, None, "Register list"],
            ["service-name", "description", "Address", "Type", "Scalefactor", "Range",
             "object-path", "writable", "unit", "Remarks"],
            ["com.example.system", "Serial (System)", 800, "string[6]", 1, "12 characters",
             "/Serial", "no", None, None],
            ["com.example.system", "Relay 1 state", 806, "uint16", 1, "0 to 1",
             "/Relay/0/State", "yes", "0=Open;1=Closed", None],
            ["com.example.system", "RESERVED", 807, "reserved[3]", None, None, None, None, None,
             None],
            ["com.example.battery", "Battery voltage", 840, "uint16", 10, "0 to 6553.5",
             "/Dc/0/Voltage", "no", "V DC", None],
            ["com.example.battery", "Consumed Amphours", 845, "uint16", -10, "0 to -6553.6",
             "/ConsumedAmphours", "no", "Ah", "Always negative"],
            ["com.example.battery", "Time to go", 846, "uint16", 0.01, "0 to 6553600",
             "/TimeToGo", "no", "seconds", None],
            ["com.example.battery", "Life state", 847, "uint16", 1, None, "/State", "yes",
             "0=Off;1=Self-consumption;2=Self-consumption", None],
        ],
    },
    # The byte order in the type column, and function codes for several object types.
    "controller": {
        "Points": [
            ["Function code", "Address", "Parameter", "Data type", "Unit", "Scale", "R/W"],
            ["03", 100, "Supply temperature", "Float32 CDAB", "°C", None, "R/W"],
            ["04", 10, "Outdoor temperature", "INT16", "°C", "x10", "R"],
            ["04", 11, "Pressure", "UINT16", "bar", "1/100", "R"],
            ["01", 0, "Pump on", "BOOL", None, None, "R/W"],
            ["02", 0, "Door open", "BOOL", None, None, "R"],
        ]
    },
}  # fmt: skip


def write_workbook(directory: Path, name: str) -> Path:
    """Write one of the tables as a workbook, with merged cells where headings span several."""
    book = Workbook()
    book.remove(book.active)
    for title, rows in SAMPLE_TABLES[name].items():
        sheet = book.create_sheet(title)
        for row in rows:
            sheet.append(row)
        if name == "meter":
            sheet.merge_cells("A1:E1")
            sheet.merge_cells("D4:E4")
            sheet.merge_cells("A4:A5")
        if name == "station":
            sheet.merge_cells("A1:G1")
    path = directory / f"{name}.xlsx"
    book.save(path)
    return path
