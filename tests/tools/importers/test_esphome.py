# SPDX-License-Identifier: Apache-2.0
"""Import of ESPHome's `modbus_controller`. Expected values come from its C++ code."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph._tools.importers.configured_devices import ConfiguredDevice
from heliograph._tools.importers.esphome import read
from heliograph.modboss import Schema
from tests.tools.importers.support import decode_registers

TOP = """\
substitutions: {device: Pump, unit: "0x0A"}
uart: {id: line, baud_rate: 9600, parity: EVEN, tx_pin: 1}
modbus: {id: bus, uart_id: line}
modbus_controller:
  - {id: pump, address: "${unit}", modbus_id: bus, update_interval: 30s, command_throttle: 200ms}
"""


def import_item(item: str, component: str = "sensor") -> ConfiguredDevice:
    lines = "\n".join(f"    {line}" for line in item.splitlines())
    text = f"{TOP}{component}:\n  - platform: modbus_controller\n    name: $device\n{lines}\n"
    devices = read(text, Path("pump.yaml"))
    assert devices is not None
    assert len(devices) == 1
    return devices[0]


def value(device: ConfiguredDevice, registers: list[int]) -> Any:
    assert not device.left_out
    schema = Schema.from_mappings("x", device.mappings, **device.options)
    return schema.mappings["Pump"].decode(registers)


REGISTER = "register_type: holding\naddress: 4\n"


@pytest.mark.parametrize(
    ("item", "registers", "wanted"),
    [
        ("", [0xFFFF], 65535),
        ("value_type: S_WORD", [0xFFFF], -1),
        ("value_type: U_DWORD", [1, 2], 65538),
        ("value_type: U_DWORD_R", [2, 1], 65538),
        ("value_type: S_DWORD_R", [0xFFFE, 0xFFFF], -2),
        ("value_type: U_QWORD_R", [4, 3, 2, 1], 0x0001000200030004),
        ("value_type: FP32", [0x4366, 0x8000], 230.5),
        ("value_type: FP32_R", [0x8000, 0x4366], 230.5),
        ("bitmask: 0xFF00", [0x1234], 0x12),
        ("filters:\n  - offset: -1000\n  - multiply: 0.1", [1215], 21.5),
        ("filters:\n  - lambda: return x * 0.1;\n  - offset: 2", [215], 23.5),
        ("lambda: 'return x / 10.0f;'", [215], 21.5),
        ("filters:\n  multiply: 10", [215], 2150),
        ("value_type: S_WORD_S", [0xFEFF], -2),
    ],
)
def test_sensor_decodes_as_in_esphome(item, registers, wanted):
    assert value(import_item(REGISTER + item), registers) == wanted


def test_offset_counts_bytes_for_registers_and_bits_for_coils():
    assert import_item(f"{REGISTER}offset: 4").mappings[0]["address"] == 6
    coil = "register_type: coil\naddress: 4\noffset: 3"
    assert import_item(coil, "binary_sensor").mappings[0]["address"] == 7


@pytest.mark.parametrize(
    ("component", "item", "registers", "wanted"),
    [
        ("binary_sensor", "bitmask: 0x04", [4], True),
        ("switch", "bitmask: 1", [2], False),
        ("text_sensor", "response_size: 4", [0x4142, 0x4344], "ABCD"),
        ("text_sensor", "response_size: 2\nraw_encode: HEXBYTES", [0x4142], b"AB"),
        ("number", "multiply: 10", [215], 21.5),
        ("select", "optionsmap: {Off: 0, Heat: 2}", [2], "Heat"),
    ],
)
def test_non_sensor_components_are_imported_read_only(component, item, registers, wanted):
    device = import_item(REGISTER + item, component)
    assert value(device, registers) == wanted
    assert "mode" not in device.mappings[0]


@pytest.mark.parametrize(
    ("component", "item", "left"),
    [
        ("sensor", "lambda: |-\n  return x > 5 ? x : 0;", "its value is computed by a lambda"),
        ("sensor", "value_type: RAW", "value_type is RAW, which only a lambda can decode"),
        ("sensor", "custom_command: [1, 3]", "it sends a custom request"),
        ("sensor", "offset: 1", "it starts in the middle of a register"),
        ("sensor", "<<: !include more.yaml", "part of it is in another file: !include more.yaml"),
        ("sensor", "custom_pdu: [3, 0, 1, 0, 1]", "it sends a custom request"),
        ("sensor", "lambda: return x * 1.2.3;", "its value is computed by a lambda"),
        ("sensor", "filters: !include f", "the filter !include f transforms the value"),
        ("binary_sensor", "filters: [invert: ]", "the filter invert transforms the value"),
        ("text_sensor", "filters: [to_upper]", "the filter to_upper transforms the value"),
        ("switch", "inverted: true", "it is on while its bit is 0"),
        ("output", "", None),
    ],
)
def test_unsupported_features_are_reported_with_their_line(component, item, left):
    device = import_item(REGISTER + item, component)
    line, why = (11, left) if left else (7, "it is write-only, and imports are read-only")
    assert device.left_out == [f"line {line}: Pump: {why}"]
    assert not device.mappings


def test_transforming_filter_omits_the_value():
    device = import_item(f"{REGISTER}filters:\n  - calibrate_linear: [1 -> 2]")
    text = "line 12: Pump: the filter calibrate_linear transforms the value"
    assert device.left_out == [text]


def test_controller_supplies_the_unit_id_and_timing():
    device = import_item(f"{REGISTER}skip_updates: 10")
    assert (device.name, device.unit, device.address) == ("pump", 10, None)
    assert device.intervals == {"Pump": 330}
    assert device.options["connection"] == {"spacing": 0.2}
    (remark,) = device.remarks
    assert "rtu:///dev/ttyUSB0?baudrate=9600&parity=E" in remark


def test_included_files_are_reported():
    text = f"{TOP}packages:\n  base: !include base.yaml\nsensor: !include sensors.yaml\n"
    (device,) = read(text, Path("pump.yaml")) or []
    assert sorted(device.left_out) == [
        "line 7: packages has !include base.yaml: no such file",
        "line 8: sensor has !include sensors.yaml: no such file",
    ]


def test_bare_sensor_list_is_imported():
    text = "- {platform: modbus_controller, name: A, address: 1, register_type: read}\n"
    (device,) = read(text, Path("sensors.yaml")) or []
    assert [mapping["type"] for mapping in device.mappings] == ["input_register"]


def test_computed_values_are_reported():
    text = f"{TOP}sensor:\n- {{platform: template, name: Sum}}\nbutton:\n- platform: template\n"
    (device,) = read(text, Path("pump.yaml")) or []
    (omission,) = device.left_out
    assert omission.startswith("line 7: Sum: ")


def test_switch_without_a_mask_reports_the_whole_register():
    device = import_item(REGISTER, "switch")
    assert decode_registers(device, {4: 2}) == {"Pump": 2}
    assert device.left_out[0].endswith("they are reported as a number, where 0 is off")


BUSES = """\
uart:
  - {id: wires, baud_rate: 9600, parity: EVEN, stop_bits: 2}
  - {id: radar, baud_rate: 256000, rx_timeout: 3}
modbus: [{id: bus, uart_id: wires, %s}]
modbus_controller: [{id: pump, address: 0, modbus_id: bus}]
"""


def test_serial_settings_come_from_the_controllers_uart():
    (device,) = read(BUSES % "", Path("pump.yaml")) or []
    assert device.remarks[0].endswith("?baudrate=9600&parity=E&stopbits=2")
    assert (device.unit, device.left_out) == (0, [])


@pytest.mark.parametrize(
    ("keys", "connection", "reported"),
    [
        ("", {"spacing": 0.6}, []),
        ("turnaround_time: 200ms, send_wait_time: 5s", {"spacing": 0.2, "timeout": 5}, []),
        ("turnaround_time: 0ms, send_wait_time: 250ms", None, ["line 4: send_wait_time"]),
        ("turnaround_time: $wait", None, ["line 4: turnaround_time is $wait"]),
        ("disable_crc: true", {"spacing": 0.6}, ["line 4: disable_crc"]),
    ],
)
def test_bus_settings_are_imported_or_reported(keys, connection, reported):
    (device,) = read(BUSES % keys, Path("pump.yaml")) or []
    assert device.options.get("connection") == connection
    assert [omission.rpartition(": ")[0] for omission in device.left_out] == reported


def test_unused_keys_of_a_value_are_reported():
    device = import_item(f"{REGISTER}force_new_range: true\naccuracy_decimals: 1")
    assert device.left_out == ["line 11: force_new_range: this key is not imported"]


@pytest.mark.parametrize(
    ("component", "keys", "classes"),
    [
        ("sensor", "device_class: battery\nstate_class: MEASUREMENT", ("battery", "measurement")),
        ("sensor", "state_class: measurement\nentity_category: diagnostic", (None, "diagnostic")),
        ("sensor", "state_class: total\nentity_category: diagnostic", (None, "total")),
        ("number", "device_class: voltage", ("voltage", "setting")),
    ],
)
def test_classes_become_quantity_and_kind(component, keys, classes):
    (mapping,) = import_item(REGISTER + keys, component).mappings
    assert (mapping.get("quantity"), mapping["kind"]) == classes


def test_name_is_kept_for_display_but_an_id_is_not():
    item = "platform: modbus_controller, register_type: holding"
    text = f"{TOP}sensor: [{{{item}, address: 1, name: PM2.5}}, {{{item}, address: 2, id: a_b}}]"

    (device,) = read(text, Path("pump.yaml"))

    assert [mapping.get("display_name") for mapping in device.mappings] == ["PM2.5", None]


SENSOR = "sensor: [{platform: modbus_controller, name: $name, address: 2}]\n"


def test_substitution_may_refer_to_another():
    top = "substitutions: {name: '${room} level', room: '${floor} bath', floor: Upper}\n"
    (device,) = read(top + SENSOR, Path("pump.yaml"))
    assert device.mappings[0]["name"] == "Upper bath level"


def test_main_file_overrides_the_keys_of_a_packaged_controller():
    package = "packages: {base: {modbus_controller: {id: pump, address: 7}}}\n"
    (device,) = read(f"{package}modbus_controller: {{address: 9}}\n{SENSOR}", Path("pump.yaml"))
    assert (device.name, device.unit) == ("pump", 9)


def test_hidden_keys_and_extensions_are_not_components():
    hidden = ".base: {platform: modbus_controller}\n"
    controllers = "modbus_controller: [{id: pump}, {id: !extend pump, address: 9}]\n"
    (device,) = read(hidden + controllers + SENSOR, Path("pump.yaml"))
    (omission,) = device.left_out
    assert "!extend" in omission


@pytest.mark.parametrize("platform", ["total_daily_energy", "integration", "sdm_meter"])
def test_sensor_of_another_platform_is_reported(platform: str) -> None:
    devices = read(f"{TOP}sensor:\n  - platform: {platform}\n", Path("pump.yaml"))
    assert devices is not None
    (omission,) = devices[0].left_out
    assert platform in omission
