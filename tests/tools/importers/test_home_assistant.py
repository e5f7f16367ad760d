# SPDX-License-Identifier: Apache-2.0
"""Import of Home Assistant's `modbus` section. Expected values are those that it decoded."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph._tools.importers.configured_devices import ConfiguredDevice
from heliograph._tools.importers.home_assistant import read
from heliograph._tools.importers.sheets import TableError
from heliograph.modboss import Schema

HUB = """\
modbus:
  - name: Plant Süd
    type: tcp
    host: 127.0.0.1
    port: 1502
"""


def devices(text: str, name: str = "configuration.yaml") -> list[ConfiguredDevice]:
    devices = read(text, Path(name))
    assert devices is not None
    return devices


def import_entity(entity: str, kind: str = "sensors") -> ConfiguredDevice:
    lines = "\n".join(f"        {line}" for line in entity.strip().splitlines())
    (device,) = devices(f"{HUB}    {kind}:\n      - name: Value\n        address: 10\n{lines}\n")
    return device


def value(device: ConfiguredDevice, registers: list[int], name: str = "Value") -> Any:
    schema = Schema.from_mappings("x", device.mappings, **device.options)
    return schema.mappings[name].decode(registers)


@pytest.mark.parametrize(
    ("entity", "registers", "wanted"),
    [
        ("data_type: int16", [0xFFFF], -1),
        ("scale: 0.1\noffset: -40", [650], 25),
        ("data_type: uint32\nswap: word", [2, 1], 65538),
        ("data_type: uint32\nswap: byte", [0x0100, 0x0200], 65538),
        ("data_type: uint32\nswap: word_byte", [0x0200, 0x0100], 65538),
        ("data_type: float32", [0x4366, 0x8000], 230.5),
        ("data_type: float\ncount: 2", [0x4366, 0x8000], 230.5),
        ("data_type: string\ncount: 2", [0x4142, 0x4300], "ABC"),
        ("data_type: uint16\nnan_value: 0xFFFF", [0xFFFF], None),
        ("data_type: int16\nnan_value: 0x8000", [0x8000], None),
        ("data_type: custom\ncount: 4\nstructure: '>q'", [0, 0, 1, 2], 65538),
        ("data_type: custom\ncount: 2\nstructure: '<i'", [0x0200, 0x0100], 65538),
        ("data_type: custom\ncount: 2\nstructure: '>2xh'", [7, 0xFFFF], -1),
    ],
)
def test_sensor_decodes_as_in_home_assistant(entity, registers, wanted):
    device = import_entity(entity)
    assert not device.left_out
    count = len(Schema.from_mappings("x", device.mappings).mappings["Value"].addresses)
    assert value(device, registers[-count:]) == wanted


def test_virtual_sensors_have_consecutive_addresses():
    device = import_entity("data_type: int32\nvirtual_count: 2")
    assert [(mapping["name"], mapping["address"]) for mapping in device.mappings] == [
        ("Value", 10),
        ("Value 1", 12),
        ("Value 2", 14),
    ]


def test_structure_yields_one_value_per_number():
    device = import_entity("data_type: custom\ncount: 3\nstructure: '>Ibb'")
    assert value(device, [1, 2]) == 65538
    assert value(device, [0x05FF], "Value 1") == 5
    assert value(device, [0x05FF], "Value 2") == -1


def test_binary_sensor_uses_the_lowest_bit_of_a_register():
    device = import_entity("input_type: holding", "binary_sensors")
    assert [value(device, [raw]) for raw in (2, 3)] == [False, True]


@pytest.mark.parametrize(
    ("entity", "left"),
    [
        ("min_value: 0", "line 9: Value: min_value: lower values are not raised to it"),
        ("scale: !secret scale", "line 9: Value: scale is !secret scale, which is not a number"),
        ("data_type: int16\ncount: 2", "line 10: Value: count is 2, and int16 has 1"),
        ("data_type: raw", "line 9: Value: data_type is raw, which is not recognized"),
        (
            "data_type: custom\ncount: 1\nstructure: '>bh'",
            "line 11: Value: structure is '>bh', which has 3 bytes, and count is 1",
        ),
        (
            "virtual_count: 9999999999",
            "line 9: Value: virtual_count is 9999999999, and a request has at most 2000 bits",
        ),
        ("<<: !include a.yaml", "line 9: Value: part of it is in another file: !include a.yaml"),
        (
            "data_type: custom\ncount: 2\nstructure: '>2xh'\nswap: word",
            "line 12: Value: swap moves the parts of a structure",
        ),
        ("scale: .nan", "line 9: Value: scale is nan, which is not a number"),
        ("lambda: x", "line 9: lambda: this key is not imported"),
    ],
)
def test_unsupported_features_are_reported_with_their_line(entity, left):
    assert import_entity(entity).left_out == [left]


def test_imported_mappings_are_read_only():
    written = "write_type: coil"
    device = import_entity(written, "switches")
    assert not device.mappings
    assert device.left_out == ["line 7: Value: it is write-only, and imports are read-only"]
    device = import_entity(
        "write_type: holding\nverify:\n  state_on: 0xAA\n  state_off: 0x55", "switches"
    )
    assert value(device, [0xAA]) == "on"
    assert "mode" not in device.mappings[0]


def test_thermostat_yields_its_temperatures_and_modes():
    device = import_entity(
        "target_temp_register: 4\nscale: 0.1\nhvac_mode_register:\n  address: 1\n"
        "  values: {state_heat: [1, 3], state_fan_only: 2}",
        "climates",
    )
    assert value(device, [215], "Value current") == 21.5
    assert value(device, [215], "Value target") == 21.5
    assert value(device, [3], "Value hvac_mode") == "heat"
    assert value(device, [2], "Value hvac_mode") == "fan_only"


def test_units_become_separate_devices():
    text = f"""{HUB}    delay: 2
    message_wait_milliseconds: 100
    sensors:
      - {{name: A, address: 1, slave: 3}}
      - {{name: B, address: 1, device_address: 4, scan_interval: 60}}
"""
    first, second = devices(text)
    assert [first.name, second.name] == ["plant-sud-3", "plant-sud-4"]
    assert [first.unit, second.unit] == [3, 4]
    assert first.address == "tcp://127.0.0.1:1502"
    assert first.options["connection"] == {"connect_delay": 2, "spacing": 0.1}
    assert (first.intervals, second.intervals) == ({"A": 15}, {"B": 60})


@pytest.mark.parametrize(
    ("hub", "address"),
    [
        ("type: rtuovertcp\nhost: 127.0.0.1\nport: 4196", "rtu+tcp://127.0.0.1:4196"),
        ("type: udp\nhost: 127.0.0.1\nport: 502", "udp://127.0.0.1:502"),
        (
            "type: serial\nport: /dev/ttyUSB0\nbaudrate: 9600\nparity: E",
            "rtu:///dev/ttyUSB0?baudrate=9600&parity=E",
        ),
        ("type: tcp\nhost: !secret host\nport: 502", None),
        ("type: serial\nport: !secret line", None),
    ],
)
def test_addresses_are_kept(hub, address):
    (device,) = devices(f"{hub}\nsensors:\n  - {{name: A, address: 1}}\n")
    assert device.address == address
    assert len(device.remarks) == (address is None)


@pytest.mark.parametrize(
    "text",
    [
        "- name: A\n  address: 1\n  input_type: input\n",
        "homeassistant: {packages: {x: {modbus: {type: tcp, sensors: [{name: A, address: 1}]}}}}",
    ],
)
def test_modbus_section_is_found_in_common_layouts(text):
    (device,) = devices(text)
    assert [mapping["name"] for mapping in device.mappings] == ["A"]


def test_unavailable_included_section_is_an_error():
    with pytest.raises(TableError, match=r"x\.yaml, line 2: modbus is !include m\.yaml: no such"):
        read("sun:\nmodbus: !include m.yaml\n", Path("x.yaml"))


def test_unrelated_files_are_not_recognized():
    assert read("modbus:\n  uart_id: a\nsensor:\n  - platform: dht\n", Path("x.yaml")) is None
    assert read("Address,Name\n1,modbus:\n", Path("x.csv")) is None


def test_included_entities_and_templates_are_reported():
    text = f"""{HUB}    sensors:
      - !include power.yaml
      - {{name: A, address: 1, slave: 3}}
  - !include boiler.yaml
template:
  - sensor: [{{name: B, state: "{{{{ states('sensor.a') | float / 10 }}}}"}}]
sensor:
  - platform: template
"""
    (device,) = devices(text)
    assert [mapping["name"] for mapping in device.mappings] == ["A"]
    assert [omission.split(": ")[:2] for omission in device.left_out] == [
        ["line 7", "sensors has !include power.yaml"],
        ["line 9", "!include boiler.yaml"],
        ["line 10", "templates"],
        ["line 13", "templates"],
    ]


def test_sentinel_outside_the_range_of_its_type_is_reported():
    (left,) = import_entity("data_type: float16\nnan_value: 0xFFFFFFFF").left_out
    assert "4294967295, which is not a number of float16" in left


@pytest.mark.parametrize(
    ("said", "unit"), [("mWh", "mW.h"), ("MWh", "MW.h"), ("mS", "mS"), ("S", "S"), ("H", "H")]
)
def test_units_are_case_sensitive(said, unit):
    assert import_entity(f"unit_of_measurement: {said}").mappings[0]["unit"] == unit


def test_unused_keys_are_reported_once_with_their_first_line():
    text = f"""{HUB}    retries: 3
    keepalive: 5
    sensors:
      - {{name: A, address: 1, reverse_order: true, unique_id: a}}
      - {{name: B, address: 2, reverse_order: true, precision: 1}}
    switches:
      - {{name: C, address: 3, verify: {{delay: 1, mask: 4}}}}
"""
    (device,) = devices(text)
    assert device.left_out == [
        "line 9 and 1 more: reverse_order: this key is not imported",
        "line 12: mask: this key is not imported",
        "line 7: keepalive: this key is not imported",
    ]


@pytest.mark.parametrize(
    ("hub", "connection", "reported"),
    [
        ("type: serial\nport: /dev/ttyNONE", {"spacing": 0.03}, []),
        ("type: serial\nport: /dev/ttyNONE\nmessage_wait_milliseconds: 0", None, []),
        ("type: tcp\nhost: 127.0.0.1\ntimeout: '7'", {"timeout": 7}, []),
        ("type: tcp\nhost: 127.0.0.1\ndelay: !secret d", None, ["line 3: delay is !secret d"]),
        ("type: tcp\nhost: 127.0.0.1\ntimeout: 9999", None, ["line 3: timeout is 9999"]),
        ("type: rtuovertcp\nhost: !secret host", None, ["line 1: type is rtuovertcp"]),
        ("type: serial\nport: !secret p\nparity: E", {"spacing": 0.03}, ["line 3: parity"]),
    ],
)
def test_connection_settings_are_imported_or_reported(hub, connection, reported):
    (device,) = devices(f"{hub}\nsensors:\n  - {{name: A, address: 1}}\n")
    assert device.options.get("connection") == connection
    assert [omission.rpartition(": ")[0] for omission in device.left_out] == reported


def test_single_entity_needs_no_list():
    (device,) = devices(f"{HUB}    binary_sensors: {{name: Door, address: 1}}\n")
    assert [mapping["name"] for mapping in device.mappings] == ["Door"]


def test_supplied_address_and_unit_remove_the_remarks_that_ask_for_them():
    (device,) = devices(
        "type: tcp\nhost: !secret host\nsensors: [{name: A, address: 1, slave: !secret unit}]"
    )
    assert len(device.remarks) == 2
    (remark,) = device.completed(unit=3).remarks
    assert "pass a URL" in remark
    assert not device.completed(unit=3, address="tcp://127.0.0.1:1502").remarks


@pytest.mark.parametrize(
    ("section", "entity", "classes"),
    [
        ("sensors", "device_class: gas\nstate_class: total", [("gas", "total")]),
        ("sensors", "state_class: total_increasing", [(None, "total_increasing")]),
        ("sensors", "device_class: enum", [(None, None)]),
        ("binary_sensors", "device_class: door\nvirtual_count: 1", [("door", None)] * 2),
        ("covers", "input_type: coil\ndevice_class: window", [("window", None)]),
        (
            "climates",
            "target_temp_register: 4",
            [("temperature", "measurement"), ("temperature", "setting")],
        ),
    ],
)
def test_classes_become_quantity_and_kind(section, entity, classes):
    device = import_entity(entity, section)
    assert [
        (mapping.get("quantity"), mapping.get("kind")) for mapping in device.mappings
    ] == classes
    assert not device.left_out


def test_class_without_an_equivalent_is_reported_and_the_value_kept():
    device = import_entity("device_class: timestamp")
    assert len(device.mappings) == 1
    assert device.left_out == [
        "line 9: Value: device_class is timestamp: device files have no such `quantity`"
    ]


@pytest.mark.parametrize(
    ("name", "display_name"),
    [
        ("Daily yield", None),
        ("we517_l1_voltage", "we517_l1_voltage"),
        ("Energy (excl. standby)", "Energy (excl. standby)"),
        ("pH value", "pH value"),
    ],
)
def test_name_that_discovery_would_change_becomes_the_display_name(name, display_name):
    (device,) = devices(f"{HUB}    sensors: [{{name: {name}, address: 1}}]\n")

    assert Schema.from_mappings("x", device.mappings).mappings[name].display_name == display_name


def test_switch_that_is_verified_by_a_bit_ignores_its_commands():
    device = import_entity(
        "command_on: 5\ncommand_off: 6\nverify: {input_type: discrete_input}", "switches"
    )
    assert not device.left_out
    assert device.mappings[0]["codec"] == "boolean"


def test_state_register_with_an_empty_list_of_addresses_is_skipped() -> None:
    entity = "target_temp_register: 11\nhvac_mode_register: {address: [], values: {state_off: 0}}"

    device = import_entity(entity, "climates")

    assert [mapping["address"] for mapping in device.mappings] == [10, 11]
    assert any("hvac_mode" in omission and "address" in omission for omission in device.left_out)
