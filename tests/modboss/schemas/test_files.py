# SPDX-License-Identifier: Apache-2.0
"""YAML and CSV device files, and their errors by line."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from heliograph._util.files.reading_and_writing import MAX_BYTES
from heliograph.modboss import Schema, SchemaError
from heliograph.modboss._schemas import files
from heliograph.modboss._schemas.csv_files import COLUMNS, MAX_LINES
from tests.modboss.support import write_file

YAML = """\
schema: Heat pump
word_order: little
max_batch_reads: {holding_registers: 64, coils: 8}
holding_registers:
  setpoint: {address: 2, codec: int16, scale: 0.1, mode: rw, unit: Cel, gap_safe: false}
  serial: {address: 0x0A-0x0D, codec: ascii, description: "On the plate: four"}
  mode: {address: 32, enum: {0: off, 1: true, 0x02: auto}, mode: rw}
  status: {address: 33, bits: {running: 0, stage: 1-3, fault: 4..7}}
  alarms: {address: 34, codec: uint32, flags: {0: hot, 31: wet}}
  power: {address: 40, codec: float32, missing: .nan}
  curve: {address: 50, codec: "int16[3]"}
  counter: 60
input_registers:
discrete_inputs: {}
coils:
  pump: 1
  relays: 8..15
"""

CSV = """\
# A heat pump
name,type,address,codec,scale,mode,unit,gap_safe,description,enum,bits,flags,missing,count
setpoint,holding_register,2,int16,0.1,rw,Cel,no,,,,,,

serial , holding_register, 0x0A-0x0D ,ascii,,,,yes,"On the plate: ""four"" digits"
mode,holding_register,32,,,rw,,,,0=off;1=true;0x02=auto
status,holding_register,33,,,,,,,,running=0;stage=1-3;fault=4..7
alarms,holding_register,34,uint32,,,,,,,,0=hot;31=wet;
power,holding_register,40,float32,,,,,,,,,nan
counter,holding_register,60,uint16,,,,,,,,,0xFFFF
name,holding_register,70,utf8,,,,,,,,,,4
pump,coil,01h,,,,,,,,,,,,,
"""


def faults(folder: Path, name: str, text: str | bytes) -> list[str]:
    """Return a file's errors without its directory."""
    path = write_file(folder, name, text)
    with pytest.raises(SchemaError) as caught:
        Schema.from_file(path)
    return [str(fault).replace(f"{path}", name) for fault in caught.value.faults]


# -- YAML -----------------------------------------------------------------------------------------


def test_yaml_file_defines_a_schema(tmp_path: Path) -> None:
    schema = Schema.from_file(write_file(tmp_path, "pump.yaml", YAML))

    assert schema.schema_name == "Heat pump"
    assert list(map(repr, schema.mappings.values())) == [
        "<Mapping setpoint: holding_register 2, int16, rw>",
        "<Mapping serial: holding_register 10 to 13, ascii, r>",
        "<Mapping mode: holding_register 32, enum, rw>",
        "<Mapping status: holding_register 33, bitfield, r>",
        "<Mapping alarms: holding_register 34 to 35, flags, r>",
        "<Mapping power: holding_register 40 to 41, float32, r>",
        "<Mapping curve: holding_register 50 to 52, int16[3], r>",
        "<Mapping counter: holding_register 60, raw, r>",
        "<Mapping pump: coil 1, raw, r>",
        "<Mapping relays: coil 8 to 15, raw, r>",
    ]
    assert (schema.read_limits["holding_register"], schema.read_limits["coil"]) == (64, 8)
    assert schema.write_limits == Schema.write_limits
    setpoint = schema.mappings["setpoint"]
    assert (setpoint.decode([215]), setpoint.unit, setpoint.gap_safe) == (21.5, "Cel", False)
    assert [schema.mappings["mode"].decode([each]) for each in range(3)] == ["off", "true", "auto"]
    assert schema.mappings["status"].decode([0b1011]) == {"running": 1, "stage": 5, "fault": 0}
    assert schema.mappings["alarms"].decode([1, 0x8000]) == {"hot", "wet"}
    assert schema.mappings["power"].decode([0, 0x7FC0]) is None
    assert schema.mappings["serial"].description == "On the plate: four"


def test_schema_name_defaults_to_the_file_name(tmp_path: Path) -> None:
    path = write_file(tmp_path, "pump.yml", "coils: {pump: 1}")

    assert Schema.from_file(path).schema_name == "pump"
    assert Schema.from_file(str(path), name="Pump 2").schema_name == "Pump 2"


def test_file_may_use_custom_codecs(tmp_path: Path) -> None:
    class Toggle:
        def decode(self, value: int) -> int:
            return 1 - value

    path = write_file(tmp_path, "pump.yaml", "coils: {pump: {address: 1, codec: toggle}}")

    schema = Schema.from_file(path, codecs={"toggle": Toggle()})

    assert schema.mappings["pump"].decode([0]) == 1


def test_file_may_extend_a_schema(tmp_path: Path) -> None:
    base = Schema.from_mappings("Base", [{"name": "a", "type": "coil", "address": 1}])

    assert list(base.from_file(write_file(tmp_path, "b.yaml", "coils: {b: 2}")).mappings) == [
        "a",
        "b",
    ]


def test_yaml_errors_are_all_reported_by_line(tmp_path: Path) -> None:
    text = """\
schema: 5
wrod_order: little
byte_order: up
max_batch_reads:
  holding_register: 3
  coils: 0
max_batch_writes: x
holding_registers:
  a: {address: 1, codec: nope}
  a: 2
  b: {address: 70000, type: x}
  c: {address: 1}
  d: [1, x]
  e:
  f: {address: x-3, enum: off, bits: 5, flags: {x: a}}
  g: {address: 5, enum: {0: {}}}
  all: 9
coils: 4
"""

    assert faults(tmp_path, "bad.yaml", text) == [
        'bad.yaml:1: expected the schema\'s name, got the number 5 in schema; quote it: "5"',
        "bad.yaml:2: unknown key 'wrod_order'; did you mean 'word_order'?",
        "bad.yaml:3: byte_order is 'up'; it must be 'big' or 'little'",
        (
            "bad.yaml:5: max_batch_reads has no 'holding_register'; it takes holding_registers, "
            "input_registers, coils, discrete_inputs"
        ),
        "bad.yaml:6: max_batch_reads of coils is 0; it must be a positive integer",
        "bad.yaml:7: max_batch_writes is 'x'; expected a mapping such as {'holding_registers': 64}",
        (
            "bad.yaml:9: mapping 'a': it is readable, but there is no built-in codec 'nope', and "
            "the schema has no decode_nope"
        ),
        (
            "bad.yaml:10: duplicate key 'a' (first on line 9) in holding_registers; remove or "
            "rename one of them"
        ),
        (
            "bad.yaml:11: mapping 'b': there is no option 'type'; there are codec, mode, gap_safe, "
            "unit, description, meaning, quantity, kind, display_name, "
            "alarm_below, alarm_above, ignore_below, ignore_above, "
            "counter, count, shared, scale_factor, multiply_by, negative_if, add, subtract, bit, "
            "bits, byte_order, encoding, enum, flags, maximum, minimum, missing, offset, pad, "
            "parts, scale, unlisted, word_order, zone"
        ),
        "bad.yaml:11: mapping 'b': address 70000 is outside 0 to 65535",
        "bad.yaml:13: mapping 'd': address is [1, 'x']; expected addresses from 0 to 65535",
        "bad.yaml:14: mapping 'e': address is None; it must be an integer or a range of them",
        "bad.yaml:15: mapping 'f': address is 'x-3'; it must be an integer or a range of them",
        "bad.yaml:15: mapping 'f': enum takes no bits",
        "bad.yaml:15: mapping 'f': enum takes no flags",
        "bad.yaml:15: mapping 'f': enum has names by number, such as {0: 'off'}, not 'off'",
        "bad.yaml:16: mapping 'g': enum has 0: {}; expected an integer and a name",
        "bad.yaml:17: mapping 'all': the name 'all' is reserved; choose another",
        (
            "bad.yaml:18: expected a mapping, got the number 4 in coils; write name: ... below "
            "it, indented, or remove it"
        ),
        "addresses mapped more than once: holding_register 1 (a, c)",
    ]


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("", "bad.yaml:1: the file is empty; write 'key: value' lines"),
        ("- 1", "bad.yaml:1: the file contains a list, not a mapping; write 'key: value' lines"),
        ("coils: {a: 1\nb: [", "bad.yaml:1: invalid YAML: "),
        (b"coils: {a: 1}\n\xff", "bad.yaml:2: byte 0xff is not UTF-8; save it as UTF-8"),
    ],
)
def test_malformed_yaml_is_rejected(tmp_path: Path, text: str | bytes, fault: str) -> None:
    (error,) = faults(tmp_path, "bad.yaml", text)

    assert error.startswith(fault)


def test_yaml_needs_the_extra(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = write_file(tmp_path, "pump.yaml", YAML)
    monkeypatch.setitem(sys.modules, "yaml", None)

    with pytest.raises(ImportError, match=r"PyYAML: .*\bmodbus\b"):
        Schema.from_file(path)


def test_duplicate_enum_number_is_rejected(tmp_path: Path) -> None:
    text = "coils: {a: 1}\nholding_registers:\n  b: {address: 1, enum: {1: off, 0x1: on}}\n"

    assert faults(tmp_path, "x.yaml", text) == [
        "x.yaml:3: enum: 1 appears twice, as 'off' and 'on'"
    ]


def test_units_and_descriptions_keep_their_source_text(tmp_path: Path) -> None:
    text = "coils:\n  a: {address: 1, unit: 1, description: 007}\n  b: {address: 2, unit: }"
    a, b = Schema.from_file(write_file(tmp_path, "x.yaml", text)).mappings.values()

    assert (a.unit, a.description, b.unit) == ("1", "007", None)


@pytest.mark.medium
def test_mappings_keep_file_order_and_comment_keys_are_ignored(tmp_path: Path) -> None:
    text = "_by: Ann\nnotes: [x]\ncoils: {b: 2}\ninput_registers:\nholding_registers: {a: 1}\n"
    path = write_file(tmp_path, "x.yaml", text)

    assert list(Schema.from_file(path).mappings) == ["b", "a"]
    jsonschema.validate(yaml.safe_load(text), files._FILE.schema())


@pytest.mark.medium
def test_validation_stops_after_100_unknown_keys(tmp_path: Path) -> None:
    found = faults(tmp_path, "x.yaml", "".join([f"key{each}: 1\n" for each in range(1000)]))

    assert len(found) == 101
    assert found[-1].startswith("x.yaml:100: too many errors; fix these first")


# -- CSV ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text,
        lambda text: text.replace("\n", "\r\n"),
        lambda text: "\ufeff" + text,
        lambda text: text.replace(",", "\t"),
    ],
    ids=["LF", "CRLF", "BOM", "tabs"],
)
def test_csv_file_defines_a_schema(tmp_path: Path, change: Any) -> None:
    schema = Schema.from_file(write_file(tmp_path, "pump.CSV", change(CSV)))

    assert schema.schema_name == "pump"
    assert list(map(repr, schema.mappings.values())) == [
        "<Mapping setpoint: holding_register 2, int16, rw>",
        "<Mapping serial: holding_register 10 to 13, ascii, r>",
        "<Mapping mode: holding_register 32, enum, rw>",
        "<Mapping status: holding_register 33, bitfield, r>",
        "<Mapping alarms: holding_register 34 to 35, flags, r>",
        "<Mapping power: holding_register 40 to 41, float32, r>",
        "<Mapping counter: holding_register 60, uint16, r>",
        "<Mapping name: holding_register 70 to 73, utf8, r>",
        "<Mapping pump: coil 1, raw, r>",
    ]
    setpoint = schema.mappings["setpoint"]
    assert (setpoint.decode([215]), setpoint.unit, setpoint.gap_safe) == (21.5, "Cel", False)
    assert [schema.mappings["mode"].decode([each]) for each in range(3)] == ["off", "true", "auto"]
    assert schema.mappings["status"].decode([0b1011]) == {"running": 1, "stage": 5, "fault": 0}
    assert schema.mappings["alarms"].decode([0x8000, 1]) == {"hot", "wet"}
    assert schema.mappings["power"].decode([0x7FC0, 0]) is None
    assert schema.mappings["counter"].decode([0xFFFF]) is None
    assert schema.mappings["serial"].description == 'On the plate: "four" digits'


def test_csv_delimiter_may_be_a_semicolon(tmp_path: Path) -> None:
    text = 'name;type;address;enum\nmode;holding_register;1;"0=off;1=on"\n'

    schema = Schema.from_file(write_file(tmp_path, "pump.csv", text))

    assert schema.mappings["mode"].decode([1]) == "on"


def test_csv_errors_are_all_reported_by_line(tmp_path: Path) -> None:
    text = """\
name,type,address,codec,scale,gap_safe,missing,count,enum
a,holding_register,1,int16,x
"b,coil,2
c,coil,3,int16
d,coils,3
# e,coil,5
e,coil,4,,,,,,,,7

a,coil,x
,coil,9
f,holding_register,10,int16,,maybe,none
g,holding_register,11,utf8,,,,few
h,holding_register,12,,,,,,off
i"j,coil,13
k,coil,9-x
"l"x,coil,14
"""

    assert faults(tmp_path, "bad.csv", text) == [
        "bad.csv:2: mapping 'a': scale is 'x'; it must be a finite number",
        (
            "bad.csv:3: unexpected end of data; put double quotes around a cell, and double any "
            "inside it"
        ),
        "bad.csv:4: mapping 'c': int16 requires registers; a coil has one bit",
        (
            "bad.csv:5: mapping 'd': 'coils' is not an object type; expected one of "
            "holding_register, input_register, coil, discrete_input"
        ),
        "bad.csv:7: 11 cells, but the header has 9 columns",
        "bad.csv:9: mapping 'a': address is 'x'; it must be an integer or a range of them",
        (
            "bad.csv:10: name is empty; a merged cell is saved in its first row only, so fill it "
            "in each row"
        ),
        "bad.csv:11: mapping 'f': gap_safe is 'maybe'; it must be True or False",
        "bad.csv:11: mapping 'f': missing is 'none', which is not a number of int16",
        "bad.csv:12: mapping 'g': count is 'few'; it must be a positive integer",
        "bad.csv:13: mapping 'h': enum has 'off': ''; expected an integer and a name",
        "bad.csv:15: mapping 'k': address is '9-x'; it must be an integer or a range of them",
        (
            "bad.csv:16: ',' expected after '\"'; put double quotes around a cell, and double "
            "any inside it"
        ),
        "names used more than once: a (bad.csv:2, bad.csv:9)",
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ["bad.csv: the file is empty; expected a header such as "]),
        ("# nothing\n\n , ,\n", ["bad.csv: the file is empty; expected a header such"]),
        (
            "name,typ,address,address\n",
            [
                "bad.csv:1: there is no column 'typ'; did you mean 'type'?",
                "bad.csv:1: column 'address' appears twice",
                (
                    "bad.csv:1: column type is missing; expected a header such as "
                    "name,type,address,codec"
                ),
            ],
        ),
        ('"name,type\n', ["bad.csv:1: unexpected end of data"]),
        (b"name,type,address\n\nx\xe4,coil,1\n", ["bad.csv:3: byte 0xe4 is not valid UTF-8"]),
        (
            "\n" * MAX_LINES,
            ["bad.csv: more than the 100,000 lines that are supported; split the file"],
        ),
        (b"x" * (MAX_BYTES + 1), ["bad.csv: larger than the 4 MiB limit; split it"]),
    ],
    ids=["empty", "comments", "columns", "quote", "latin-1", "long", "large"],
)
def test_unreadable_csv_is_rejected(tmp_path: Path, text: str | bytes, expected: list[str]) -> None:
    errors = faults(tmp_path, "bad.csv", text)

    assert len(errors) == len(expected)
    for fault, start in zip(errors, expected, strict=True):
        assert fault.startswith(start)


def test_csv_accepts_all_columns(tmp_path: Path) -> None:
    values = {"name": "x", "type": "holding_register", "address": "1", "codec": "uint16"}
    text = ",".join(COLUMNS) + "\n" + ",".join([values.get(column, "") for column in COLUMNS])

    assert list(Schema.from_file(write_file(tmp_path, "x.csv", text)).mappings) == ["x"]


@pytest.mark.medium
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(
    st.one_of(
        st.binary(max_size=200),
        st.text(st.sampled_from("ab,;\t\"'\n\r\\=-0x1#\0é"), max_size=80).map(str.encode),
    ),
    st.sampled_from(["csv", "yaml"]),
)
def test_arbitrary_file_yields_a_schema_or_one_error(
    tmp_path: Path, text: bytes, ending: str
) -> None:
    header = b"name,type,address,codec,enum,bits\n" if ending == "csv" else b"coils:\n  a: "
    path = write_file(tmp_path, f"x.{ending}", header + text)
    with suppress(SchemaError):
        Schema.from_file(path)


# -- Both formats ----------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["", ".json", ".csv.gz"])
def test_unsupported_extension_is_rejected(tmp_path: Path, ending: str) -> None:
    with pytest.raises(SchemaError, match=r"expected \.yaml, \.toml or \.csv"):
        Schema.from_file(write_file(tmp_path, f"pump{ending}", YAML))


@pytest.mark.parametrize("ending", ["yaml", "csv"])
def test_missing_file_is_rejected(tmp_path: Path, ending: str) -> None:
    with pytest.raises(SchemaError, match="cannot be read: No such file or directory"):
        Schema.from_file(tmp_path / f"pump.{ending}")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        (
            "boiler.yaml",
            "holding_registers:\n  flow_temp: {address: 1, alarm_below: 5, alarm_above: 75.5}\n",
        ),
        (
            "boiler.csv",
            "name,type,address,alarm_below,alarm_above\nflow_temp,holding_register,1,5,75.5\n",
        ),
    ],
)
def test_alarm_thresholds_are_stored_on_the_mapping(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)

    mapping = Schema.from_file(tmp_path / name).mappings["flow_temp"]

    assert (mapping.alarm_below, mapping.alarm_above) == (5, 75.5)
