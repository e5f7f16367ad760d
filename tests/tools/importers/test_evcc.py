# SPDX-License-Identifier: Apache-2.0
"""Import of custom meters and chargers from `evcc.yaml`, following evcc's Modbus reference."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from heliograph._tools.importers.configured_devices import ConfiguredDevice
from heliograph._tools.importers.evcc import read
from tests.tools.importers.support import decode_registers

FILE = Path("evcc.yaml")
DEVICE = "source: modbus, uri: '127.0.0.1:1502', id: 1"

METERS = """
interval: 30s
mqtt: {password: secret}
meters:
  - name: grid
    type: custom
    power:
      source: calc
      add:
        - source: modbus
          uri: 127.0.0.1:1502
          id: 1
          register: {address: 10, type: holding, decode: uint16}
        - source: modbus
          uri: 127.0.0.1:1502
          id: 1
          register: {address: 12, type: holding, decode: uint16}
          scale: -1
    energy: &energy
      source: modbus
      uri: 127.0.0.1:1502
      id: 1
      register: {address: 20, type: input, decode: uint32s}
      scale: 0.001
    currents:
      - {DEVICE, register: {address: 30, type: input, decode: int16nan}}
      - {DEVICE, register: {address: 31, type: input, decode: int16nan}}
  - name: battery
    type: custom
    soc: {DEVICE, register: {address: 40, type: holding, encoding: float32s}}
    batterymode:
      source: switch
      switch:
        - case: 1
          set: {DEVICE, register: {address: 50, type: writeholding, decode: uint16}}
  - name: pv
    type: template
    template: sma-sunny-boy
    modbus: tcpip
    host: 127.0.0.1
    port: 1503
    id: 3
chargers:
  - name: box
    type: custom
    enabled:
      source: modbus
      device: /dev/ttyUSB0
      baudrate: 9600
      comset: 8E1
      id: 2
      register: {address: 5, type: holding, decode: bool16, bitmask: 0x0004}
""".replace("DEVICE", DEVICE)


def test_registers_are_grouped_by_device() -> None:
    inverter, pv, box = read(METERS, FILE) or []
    assert (inverter.address, inverter.unit) == ("tcp://127.0.0.1:1502", 1)
    held = {10: 500, 12: 1700, 20: 0x86A0, 21: 1, 30: 7, 31: 0x8000, 40: 0, 41: 0x4248}
    assert decode_registers(inverter, held) == {
        "grid power 1": 500,
        "grid power 2": -1700,
        "grid power": -1200,
        "grid energy": 100.0,
        "grid currents 1": 7,
        "grid currents 2": None,
        "battery soc": 50.0,
    }
    assert set(inverter.intervals.values()) == {30.0}
    assert {mapping["name"]: mapping.get("unit") for mapping in inverter.mappings}[
        "grid energy"
    ] == "kW.h"
    assert inverter.left_out == [
        "line 31: battery batterymode: it writes, and imports are read-only"
    ]
    assert (pv.address, pv.unit, pv.mappings) == ("tcp://127.0.0.1:1503", 3, [])
    assert "sma-sunny-boy" in pv.left_out[0]
    assert (box.address, box.unit) == ("rtu:///dev/ttyUSB0?baudrate=9600&parity=E", 2)
    assert decode_registers(box, {5: 0b0110}) == {"enabled": True}


def test_calculated_values_are_reported() -> None:
    text = """
meters:
- name: pv
  type: custom
  power:
    source: calc
    mul:
    - {DEVICE, register: {address: 1, type: input, decode: uint16}}
    - {source: const, value: 3}
  energy: {DEVICE, register: {address: 2, type: input, decode: uint24}}
  soc: {DEVICE, register: {address: 2, type: input, decode: int16, bitmask: 3}}
  dimmed: {DEVICE, register: {address: 2, type: input, decode: bool16, bitmask: 3}}
""".replace("DEVICE", DEVICE)
    (device,) = read(text, FILE) or []
    assert decode_registers(device, {1: 5}) == {"power 1": 5}
    assert "unit" not in device.mappings[0]
    assert sorted(omission.split(":")[0] for omission in device.left_out) == [
        "line 10",
        "line 11",
        "line 12",
        "line 6",
    ]


def test_standalone_user_defined_device_is_imported() -> None:
    text = f"""
power: {{{DEVICE}, register: {{address: 1, type: holding, decode: int16}}, scale: 10}}
enabled: {{{DEVICE}, register: {{address: 3, type: coil, decode: bool8}}}}
"""
    (device,) = read(text, Path("meter.yaml")) or []
    assert device.name == "meter"
    assert decode_registers(device, {1: 0xFFFF, 3: 1}) == {"power": -10, "enabled": True}


def test_unrelated_files_are_not_recognized() -> None:
    assert read("modbus:\n  - name: hub\n    type: tcp\n", FILE) is None
    assert read("meters:\n  - {name: grid, type: custom, power: {source: mqtt}}\n", FILE) is None


def calculated(power: str) -> ConfiguredDevice:
    """Import a meter with this power, in which `@5` reads the register 5."""
    register = rf"{{{DEVICE}, delay: 50ms, register: {{address: \1, type: input, decode: int16}}}}"
    (device,) = read("power: " + re.sub(r"@(\d)", register, power), FILE) or []
    return device


@pytest.mark.parametrize(
    "power",
    [
        "{source: calc, abs: @1}",
        "{source: calc, add: [{source: calc, abs: @1}, @2]}",
        "{source: calc, add: [{source: calc, mul: [@1, @2]}, {source: const, value: 2}]}",
        "{source: go, in: [{name: a, type: int, config: @1}], script: -a}",
    ],
)
def test_calculated_value_does_not_lend_its_name_to_a_register(power: str) -> None:
    device = calculated(power)
    assert device.mappings
    assert "power" not in decode_registers(device, {})
    assert any(
        omission.startswith("line 1: evcc power: evcc computes it") for omission in device.left_out
    )


def test_nested_sum_is_imported_with_the_default_interval() -> None:
    device = calculated("{source: calc, add: [{source: calc, add: [@1, @2]}, @3]}")
    assert decode_registers(device, {1: 1, 2: 20, 3: 300})["power"] == 321
    assert device.intervals["power"] == 30
    assert device.options == {"connection": {"spacing": 0.05}}


def test_sources_outside_meters_and_chargers_are_reported() -> None:
    text = """\
meters:
- {name: grid, type: custom, power: {DEVICE, register: {address: 1, type: input, decode: int16}}}
hems:
  type: relay
  limit: {DEVICE, register: {address: 2, type: coil, decode: bool8}}
vehicles:
- {name: car, type: custom, soc: {source: modbus, uri: '127.0.0.1:1503', id: 1}}
tariffs: {grid: {type: fixed, price: 0.3}}
""".replace("DEVICE", DEVICE)
    grid, car = read(text, FILE) or []
    assert (grid.name, decode_registers(grid, {1: 5})) == ("grid", {"power": 5})
    assert grid.left_out == ["line 5: hems limit: only meters and chargers are imported"]
    assert (car.name, car.mappings) == ("vehicles", [])
    assert car.left_out == ["line 7: vehicles 1 soc: only meters and chargers are imported"]


def test_settings_of_every_source_are_imported_or_reported() -> None:
    source = f"{DEVICE}, udp: true, register: {{address: 1, type: input, decode: int16}}"
    text = f"""meters:
  - name: roof
    power: {{{source}, timeout: 2s}}
    energy: {{{source}, timeout: 8s, connectDelay: 1s, block: {{register: 1, count: 9}}}}
"""
    (device,) = read(text, FILE) or []
    assert device.address == "udp://127.0.0.1:1502?framing=rtu"
    assert device.options["connection"] == {"timeout": 8, "connect_delay": 1}
    assert device.left_out == ["line 4: block: this key is not imported"]


def test_attributes_determine_quantity_and_kind() -> None:
    mappings = [mapping for device in read(METERS, FILE) or [] for mapping in device.mappings]
    classes = {
        mapping["name"]: (mapping.get("quantity"), mapping.get("kind")) for mapping in mappings
    }
    assert classes["grid energy"] == ("energy", None)
    assert classes["battery soc"] == ("battery", "measurement")


def test_sum_with_an_invalid_term_is_skipped() -> None:
    text = """
power:
  source: calc
  add:
  - {DEVICE, register: {address: 1, type: input, decode: uint16}}
  - {DEVICE, register: {address: 70000, type: input, decode: uint16}}
""".replace("DEVICE", DEVICE)

    (device,) = read(text, FILE) or []

    assert decode_registers(device, {1: 5}) == {"power 1": 5}
    assert "terms" in device.left_out[-1]


def test_bool16_without_a_bitmask_asks_for_one() -> None:
    text = f"enabled: {{{DEVICE}, register: {{address: 1, type: input, decode: bool16}}}}"

    (device,) = read(text, FILE) or []

    assert "bitmask" in device.left_out[0]
