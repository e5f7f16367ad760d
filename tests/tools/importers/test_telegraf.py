# SPDX-License-Identifier: Apache-2.0
"""Import of Telegraf's `[[inputs.modbus]]`, following its documentation."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph._tools.importers.sheets import TableError
from heliograph._tools.importers.telegraf import read
from tests.tools.importers.support import decode_registers

FILE = Path("telegraf.conf")

REGISTERS = """
[agent]
  interval = "1m30s"

[[outputs.influxdb]]
  password = "secret"  # and { no table }

[[inputs.modbus]]
  name = "meter"
  slave_id = 3
  controller = "tcp://127.0.0.1:1502"
  holding_registers = [
    { name = "fixed", byte_order = "AB", data_type = "FIXED", scale=0.1, address = [0]},
    { name = "ufixed", byte_order = "ABCD", data_type = "UFIXED", scale=0.1, address = [0, 1]},
    { name = "old", byte_order = "AB", data_type = "FLOAT32", scale=0.1, address = [0]},
    { name = "float", byte_order = "CDAB", data_type = "FLOAT32-IEEE", scale=2.0, address = [3,4]},
    { name = "text", byte_order = "BA", data_type = "STRING", address = [5, 6]},
    { name = "bit", byte_order = "AB", data_type = "BIT", bit = 1, address = [0]},
  ]
  coils = [ { name = "pump", address = [1] } ]
"""


def test_types_have_the_meaning_of_the_documentation() -> None:
    (device,) = read(REGISTERS, FILE) or []
    assert (device.name, device.address, device.unit) == ("meter", "tcp://127.0.0.1:1502", 3)
    held = {0: 0xFFFE, 1: 1, 3: 0x8000, 4: 0x4366, 5: 0x4F48, 6: 0x2149}
    assert decode_registers(device, held) == {
        "fixed": -0.2,
        "ufixed": 429483622.5,
        "old": 6553.4,
        "float": 461.0,  # 230.5 * 2
        "text": "HOI!",
        "bit": True,
        "pump": True,
    }
    assert set(device.intervals.values()) == {90.0}
    assert not device.left_out


@pytest.mark.parametrize(
    ("order", "wide", "small"),
    [
        ("ABCD", 0x01020304, 0x0102),
        ("CDAB", 0x03040102, 0x0102),
        ("BADC", 0x02010403, 0x0201),
        ("DCBA", 0x04030201, 0x0201),
    ],
)
def test_byte_and_word_orders_are_imported(order: str, wide: int, small: int) -> None:
    text = f"""
[[inputs.modbus]]
  controller = "tcp://127.0.0.1:1502"
  configuration_type = "request"
  [[inputs.modbus.request]]
    byte_order = "{order}"
    fields = [
      {{ address=0, name="wide", type="UINT32" }},
      {{ address=0, name="small", type="UINT16" }},
      {{ address=0, name="low", type="UINT8L" }},
      {{ address=0, name="high", type="INT8H" }},
      {{ address=0, name="hole", type="UINT16", omit=true }},
    ]
"""
    (device,) = read(text, FILE) or []
    assert decode_registers(device, {0: 0x0102, 1: 0x0304}) == {
        "wide": wide,
        "small": small,
        "low": small & 0xFF,
        "high": small >> 8,
    }


def test_duplicate_field_names_are_qualified() -> None:
    text = """
[[inputs.modbus]]
  name = "plant"
  interval = "1s"
  controller = "file:///dev/ttyUSB0"
  baud_rate = 9600
  parity = "E"
  configuration_type = "metric"
  [[inputs.modbus.metric]]
    slave_id = 1
    measurement = "heating"
    fields = [ { register="input", address=0, name="temperature", type="INT16", scale=0.1 } ]
    [inputs.modbus.metric.tags]
      room = "kitchen"
  [[inputs.modbus.metric]]
    slave_id = 1
    measurement = "heating"
    fields = [ { register="input", address=1, name="temperature", type="INT16" } ]
    tags = { room = "hall" }
  [[inputs.modbus.metric]]
    slave_id = 2
    fields = [ { address=0, name="power", type="UINT16" } ]

[[inputs.modbus]]
  name = "plant"
  interval = "1h"
  slave_id = 1
  controller = "file:///dev/ttyUSB0"
  discrete_inputs = [ { name = "door", address = [0] } ]
"""
    first, second = read(text, FILE) or []
    assert first.address == "rtu:///dev/ttyUSB0?baudrate=9600&parity=E"
    assert decode_registers(first, {0: 1, 1: 21}) == {
        "kitchen temperature": 0.1,
        "hall temperature": 21,
        "door": True,
    }
    assert first.intervals == {"kitchen temperature": 1, "hall temperature": 1, "door": 3600}
    assert first.name != second.name
    assert (first.unit, second.unit) == (1, 2)


def test_skipped_items_have_line_numbers() -> None:
    text = """[[inputs.modbus]]
  controller = "${METER}"
  slave_id = 1
  input_registers = [
    { name = "odd", byte_order = "CDBA", data_type = "INT32", scale=1.0, address = [0, 1]},
    { name = "unknown", byte_order = "AB", data_type = "INT12", scale=1.0, address = [0]},
    { name = "cut", byte_order = "AB", data_type = "INT16", scale=0.1, address = [2]},
    { name = "old", byte_order = "ABCD", data_type = "FLOAT32", scale=0.1, address = [4, 5]},
  ]
  [inputs.modbus.workarounds]
    pause_between_requests = "50ms"
    max_word_registers_per_request = 16
    one_request_per_field = true
    string_register_location = "lower"
"""
    (device,) = read(text, FILE) or []
    assert [omission.split(":")[:2] for omission in device.left_out] == [
        ["line 13", " one_request_per_field"],
        ["line 14", " string_register_location"],
        ["line 5", " odd"],
        ["line 6", " unknown"],
        ["line 8", " old"],
    ]
    assert "UFIXED or FLOAT32-IEEE" in device.left_out[-1]
    assert [mapping["name"] for mapping in device.mappings] == ["cut"]
    assert [remark.split(":")[0] for remark in device.remarks] == ["line 2", "line 1", "line 7"]
    assert device.address is None
    assert device.options == {
        "max_batch_reads": {"holding_registers": 16, "input_registers": 16},
        "connection": {"spacing": 0.05},
    }


def test_unrelated_files_are_ignored_and_invalid_ones_rejected() -> None:
    assert read('[[inputs.cpu]]\n  name = "inputs.modbus"\n', FILE) is None
    with pytest.raises(TableError, match=r"telegraf\.conf: invalid TOML: .*line 2"):
        read("[[inputs.modbus]]\nslave_id = one\n", FILE)
    with pytest.raises(TableError, match=r"telegraf\.conf:1: configuration_type is 'registers'"):
        read('[[inputs.modbus]]\nconfiguration_type = "registers"\n', FILE)


PLUGIN = """[[inputs.modbus]]
  controller = "tcp://127.0.0.1:1502"
  coils = [ { name = "pump", address = [1] } ]
"""


@pytest.mark.parametrize(
    ("rest", "seconds", "said"),
    [("", 10, True), ("[agent]", 10, False), ("interval = 5", 5, False)],
)
def test_interval_follows_telegraf(rest: str, seconds: int, said: bool) -> None:
    (device,) = read(PLUGIN + rest, FILE) or []
    assert device.intervals == {"pump": seconds}
    assert any("`[agent]` in telegraf.conf" in remark for remark in device.remarks) == said


def test_variables_need_no_quotes() -> None:
    (device,) = read(f"{PLUGIN}slave_id = ${{ID}}\n[agent]\nmetric_batch_size = $SIZE", FILE) or []
    assert (device.unit, len(device.mappings)) == (None, 1)
    assert "invalid unit ID '${ID}'" in device.remarks[0]


def test_tags_and_processors_are_reported_and_the_timeout_imported() -> None:
    text = (
        f'{PLUGIN}timeout = "9s"\ntags = {{hall = "A"}}\n[[processors.scale]]\n# [[processors.x]]'
    )
    (device,) = read(text, FILE) or []
    assert [omission.split(": ")[:2] for omission in device.left_out] == [
        ["line 1", "tags"],
        ["line 6", "processors.scale"],
    ]
    assert device.options == {"connection": {"timeout": 9}}


@pytest.mark.parametrize(("tags", "named"), [('site = "north"', 1), ('# dc = "east"', 0)])
def test_global_tags_are_reported_unless_empty(tags: str, named: int) -> None:
    (device,) = read(f"[global_tags]\n{tags}\n{PLUGIN}", FILE) or []
    assert [omission.split(": ")[:2] for omission in device.left_out] == [
        ["line 1", "global_tags"]
    ] * named


def test_dropped_measurement_name_is_reported() -> None:
    values = [("pump", "barn"), ("fan", "cellar"), ("fan", "attic")]
    coils = [f'{{name = "{n}", measurement = "{m}", address = [1]}}' for n, m in values]
    text = f"{PLUGIN.partition('coils')[0]}coils = [{', '.join(coils)}]"
    (device,) = read(text, FILE) or []
    assert [*device.intervals] == ["pump", "cellar fan", "attic fan"]
    (line,) = device.left_out
    assert line.startswith("line 3: measurement: to keep barn, use it as the device name")


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_unused_keys_are_reported_with_their_line(newline: str) -> None:
    text = """[[inputs.modbus]]
  slave_id = 1
  controller = "file:///dev/ttyNONE"
  timeout = "${TIMEOUT}"
  busy_retries = 3
  # fieldexclude = ["a"]
  fieldexclude = ["b"]
  coils = [{ name = "a", address = [0], invert = true }]
  [inputs.modbus.rs485]
    rx_during_tx = true
  [inputs.modbus.workarounds]
    pause_before_close = "1s"
"""
    (device,) = read(text.replace("\n", newline), FILE) or []
    assert [omission.rpartition(": ")[0] for omission in device.left_out] == [
        "line 4: timeout is ${TIMEOUT}",
        "line 7: fieldexclude",
        "line 9: rs485",
        "line 12: pause_before_close",
        "line 8: invert",
    ]


def test_plugins_of_one_device_keep_the_longest_timeout_and_report_another_framing() -> None:
    plugin = """[[inputs.modbus]]
  controller = "tcp://127.0.0.1:1502"
  timeout = "{}s"
  transmission_mode = "{}"
  coils = [{{ name = "a", address = [0] }}]
"""
    (device,) = read(plugin.format(1, "TCP") + plugin.format(9, "RTUoverTCP"), FILE) or []
    assert device.options["connection"] == {"timeout": 9}
    assert device.left_out == [
        "line 7: the address rtu+tcp://127.0.0.1:1502: the device uses tcp://127.0.0.1:1502"
    ]


def test_request_without_its_plugin_is_rejected():
    with pytest.raises(TableError, match=r"no \[\[inputs.modbus\]\]"):
        read("[[inputs.modbus.request]]\nslave_id = 1\n", Path("telegraf.conf"))


def test_field_with_nonconsecutive_addresses_is_omitted():
    field = '{name = "a", byte_order = "ABCD", data_type = "UINT32", address = [5, 4]}'
    (device,) = read(f"[[inputs.modbus]]\nholding_registers = [{field}]\n", Path("telegraf.conf"))
    assert not device.mappings
    assert "not consecutive" in device.left_out[0]


@pytest.mark.parametrize("controller", ["udp://me:plum@plc", "tcp://me:plum@$PLC"])
def test_invalid_controller_is_reported_without_its_password(controller: str) -> None:
    (device,) = read(REGISTERS.replace("tcp://127.0.0.1:1502", controller), FILE) or []

    assert "***@" in repr(device)
    assert "plum" not in repr(device)
