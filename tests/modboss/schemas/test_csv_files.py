# SPDX-License-Identifier: Apache-2.0
"""CSV device files as spreadsheets save them: each yields the intended schema or a clear error."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph.modboss import Schema, SchemaError

CLEAN = """\
name,type,address,codec,scale,unit,enum,description,alarm_above
flow_temp,input_register,0,int16,0.1,Cel,,"mean of
three sensors",75.5
state,holding_register,10,uint16,,,0=off;1=on,,
hours,holding_register,11..12,uint32,,h,,,1500
"""


def german(text: str) -> str:
    """Convert a file to what Excel saves in a locale with a decimal comma."""
    text = text.replace("0=off;1=on", '"0=off;1=on"')
    return text.replace(",", ";").replace("0.1", "0,1").replace("75.5", "75,5")


CHANGES: dict[str, Callable[[str], str | bytes]] = {
    "as it is": lambda text: text,
    "german": german,
    "german with a mark": lambda text: german(text).encode("utf-8-sig"),
    "windows": lambda text: text.replace("\n", "\r\n"),
    "excel": lambda text: text.replace("\n", "\r\n").replace("of\r\n", "of\n"),
    "old mac": lambda text: text.replace("\n", "\r"),
    "unicode text": lambda text: text.replace(",", "\t").encode("utf-16"),
    "told how cells are divided": lambda text: "sep=;\n" + german(text),
    "told by a comma": lambda text: "sep=,\r\n" + text,
    "empty rows": lambda text: text.replace("state", ",,,,,,,,\n\n ,\nstate") + ",,,,,,,,\n" * 50,
    "quoted empty rows": lambda text: text + '"","",""\n" ",""\n',
    "empty columns": lambda text: text.replace("alarm_above\n", "alarm_above,,\n").replace(
        "75.5\n", "75.5,,\n"
    ),
    "a title above": lambda text: f"Boiler in the cellar,,,,\n\n{text}",
    "proper headings": lambda text: text.replace("name,type", "Name,Type").replace(
        "alarm_above", "Alarm Above"
    ),
    "bars": lambda text: text.replace(",", "|"),
    "a list divided by commas": lambda text: text.replace("0=off;1=on", '"0=off, 1=on"'),
    "a list divided by bars": lambda text: text.replace("0=off;1=on", "0=off|1=on"),
    "a list of lines": lambda text: text.replace("0=off;1=on", '"0=off\n1=on"'),
    "quoted decimals": lambda text: text.replace("0.1", '"0,1"').replace("75.5", '"75,5"'),
    "numbers of a data frame": lambda text: text.replace(",10,", ",10.0,"),
}


def schema_of(folder: Path, text: str | bytes) -> type[Schema]:
    path = folder / "boiler.csv"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return Schema.from_file(path)


def faults_of(folder: Path, text: str | bytes) -> list[str]:
    with pytest.raises(SchemaError) as caught:
        schema_of(folder, text)
    return [str(each).replace(f"{folder}/boiler.csv:", "") for each in caught.value.faults]


@pytest.mark.parametrize("change", CHANGES)
def test_spreadsheet_dialects_yield_the_same_schema(change: str, tmp_path: Path) -> None:
    mappings = schema_of(tmp_path, CHANGES[change](CLEAN)).mappings

    flow, state, hours = mappings.values()
    assert list(mappings) == ["flow_temp", "state", "hours"]
    assert (flow.starting_address, flow.decode([215]), flow.unit) == (0, 21.5, "Cel")
    assert (flow.description, flow.alarm_above) == ("mean of\nthree sensors", 75.5)
    assert (state.starting_address, state.decode([0]), state.decode([1])) == (10, "off", "on")
    assert (hours.addresses, hours.decode([1, 0]), hours.alarm_above) == (
        range(11, 13),
        65536,
        1500,
    )


HEAD = "name,type,address,codec,scale,enum,bits\n"


@pytest.mark.parametrize(
    ("row", "fault"),
    [
        (
            "a,coil,10-Nov",
            "address is '10-Nov'; a spreadsheet converted it to a date; write a range",
        ),
        ("a,coil,Okt 17", "address is 'Okt 17'; a spreadsheet converted it to a date"),
        ("a,coil,10. Nov", "a spreadsheet converted it to a date; write a range as 10..11"),
        ("a,coil,10.11.2026", "a spreadsheet converted it to a date"),
        ("a,coil,2026-11-10 00:00:00", "a spreadsheet converted it to a date"),
        ("a,coil,0100", "it has a leading zero; write 100, or 0x0100 if it is hexadecimal"),
        ("a,coil,C8h", "address is 'C8h'; write 0xC8 if it is hexadecimal"),
        ("a,coil,1.000", "address is '1.000'; write 1000, without a thousands separator"),
        ("a,coil,4.00E+04", "a spreadsheet converted it to scientific notation; write all digits"),
        ("a,coil,1.5", "address is '1.5'; it must be an integer or a range of them"),
        ("a,,1", "2: type is empty; a merged cell is saved in its first row only"),
        (",,1", "2: name and type are empty; a merged cell"),
        ("a,holding_register,1,,,0=off,1=on", "2: the list in enum continues in the next cell"),
        ("a,holding_register,1,,,0=off;0x0=on,", "2: enum: 0 appears twice, as 'off' and"),
        ('a,holding_register,1,int16,"1,500"', "scale: '1,500' may be 1500 or 1.5; use one of"),
    ],
)
def test_ambiguous_or_mangled_csv_is_rejected_with_its_cause(
    row: str, fault: str, tmp_path: Path
) -> None:
    (error,) = faults_of(tmp_path, HEAD + row)

    assert fault in error


def test_period_is_ambiguous_in_a_file_with_decimal_commas(tmp_path: Path) -> None:
    text = "name;type;address;codec;scale;alarm_above\na;holding_register;1;int16;{};1.500"

    assert "alarm_above: '1.500' may be 1500 or 1.5" in faults_of(tmp_path, text.format("0,1"))[0]
    assert schema_of(tmp_path, text.format("0.1")).mappings["a"].alarm_above == 1.5


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        (HEAD.encode() + b"a,coil,1\nb\xfcro,coil,2", "3: byte 0xfc is not valid UTF-8"),
        (
            b"PK\x03\x04....",
            "it is a workbook; save its table as 'CSV UTF-8', or use `heliograph modbus import`",
        ),
        ("sep=x\n" + HEAD, "1: sep= names 'x'; use a comma or a semicolon"),
        ("sep=;\n", "the file is empty"),
        ("a,b\n" * 20, "1: there is no column 'a'"),
        ("name,type,address,,codec\na,coil,1,checked", "2: 'checked' is in an unnamed"),
    ],
)
def test_unusable_csv_is_rejected_with_its_cause(
    text: str | bytes, fault: str, tmp_path: Path
) -> None:
    assert fault in faults_of(tmp_path, text)[0]


def test_unclosed_quote_does_not_swallow_other_rows(tmp_path: Path) -> None:
    text = HEAD + 'a,coil,1,"boolean\nb,coil,2,"boolean"\nc,coil,x\n"d,coil,3'

    assert [each.partition(";")[0] for each in faults_of(tmp_path, text)] == [
        "2: unexpected end of data",
        "4: mapping 'c': address is 'x'",
        "5: unexpected end of data",
    ]


def test_quoted_cell_may_span_lines(tmp_path: Path) -> None:
    text = (
        'name,type,address,description\na,coil,1,"first\nthe ""second"" one\nand a last"\nb,coil,2'
    )
    a, b = schema_of(tmp_path, text).mappings.values()

    assert (a.description, b.name) == ('first\nthe "second" one\nand a last', "b")


def test_name_may_contain_a_line_break(tmp_path: Path) -> None:
    text = HEAD + '"flow\nof the boiler",coil,1\nb,coil,2'

    assert [*schema_of(tmp_path, text).mappings] == ["flow\nof the boiler", "b"]


@pytest.mark.thorough
def test_unclosed_quotes_are_parsed_quickly(tmp_path: Path) -> None:
    began = time.process_time()

    assert len(faults_of(tmp_path, HEAD + '"a""\n' * 10_000)) == 10_000
    assert len(faults_of(tmp_path, HEAD + '"a\n' + "b\n" * 10_000)) > 1000
    assert time.process_time() - began < 20


def test_bit_fields_may_be_separated_by_pipes_and_commas(tmp_path: Path) -> None:
    text = HEAD + 'a,holding_register,1,,,,run=0|stage=1-3\nb,holding_register,2,,,,"x=0, y=1"'
    a, b = schema_of(tmp_path, text).mappings.values()

    assert (a.decode([0b101]), b.decode([2])) == ({"run": 1, "stage": 2}, {"x": 0, "y": 1})
    cut = "name;type;address;bits;unit\na;holding_register;1;run=0;stage=1-3"
    assert "the list in bits continues" in faults_of(tmp_path, cut)[0]


def test_enum_names_may_contain_commas_and_pipes(tmp_path: Path) -> None:
    text = HEAD + 'a,holding_register,1,,,"0=off, for good;1=on | ready"'
    a = schema_of(tmp_path, text).mappings["a"]

    assert [a.decode([each]) for each in range(2)] == ["off, for good", "on | ready"]


@pytest.mark.thorough
def test_huge_header_is_rejected_quickly(tmp_path: Path) -> None:
    began = time.process_time()
    found = faults_of(tmp_path, ",".join(f"c{each}" for each in range(100_000)))

    assert len(found) == 21
    assert "there may be more errors" in found[-1]
    assert time.process_time() - began < 10


def load_scaled(directory: Path, title: str, scale: str) -> type[Schema]:
    path = directory / "meter.csv"
    path.write_text(f"{title}\nname;type;address;codec;scale\nv;input_register;1;uint16;{scale}\n")
    return Schema.from_file(path)


@pytest.mark.parametrize(
    ("title", "scale", "advice"),
    [
        ("Word order: little", "1", "write word_order;VALUE"),
        ("WordOrder;little", "1", "write word_order;VALUE"),
        ("byte_order = little # see the manual, page 12", "1", "write byte_order;VALUE"),
        ("Connection box", "1.852", "meter.csv:3: .*write 1,852 or 1852"),
    ],
)
def test_ambiguous_title_or_number_is_rejected(
    title: str, scale: str, advice: str, tmp_path: Path
) -> None:
    with pytest.raises(SchemaError, match=advice):
        load_scaled(tmp_path, title, scale)


@pytest.mark.parametrize(
    ("title", "scale", "expected"),
    [
        ("# Word order: little", "1,852", 1.852),
        ('"# Word order; see the manual"', "1852", 1852),
        ("Connection box", "0.001", 0.001),
    ],
)
def test_unambiguous_title_and_number_load(
    title: str, scale: str, expected: float, tmp_path: Path
) -> None:
    assert load_scaled(tmp_path, title, scale).mappings["v"].decode([1]) == expected
