# SPDX-License-Identifier: Apache-2.0
about:
  device: "Victron GX: the system"
  kind: system
  sources:
    - https://github.com/victronenergy/dbus_modbustcp
    - https://github.com/sfstar/hass-victron
    - https://github.com/evcc-io/evcc
  tried_on: null
  doubts:
    - "Grid, loads and PV have a value for each phase; unused phases report 0"
connection: {unit: 100, refusal_code: 10}
holding_registers:
  grid_active_power_l1: {address: 820, codec: int16, unit: W}
  grid_active_power_l2: {address: 821, codec: int16, unit: W}
  grid_active_power_l3: {address: 822, codec: int16, unit: W}
  grid_active_power: {add: [grid_active_power_l1, grid_active_power_l2, grid_active_power_l3], unit: W}
  load_power_l1: {address: 817, codec: uint16, unit: W, missing: 0xFFFF}
  load_power_l2: {address: 818, codec: uint16, unit: W, missing: 0xFFFF}
  load_power_l3: {address: 819, codec: uint16, unit: W, missing: 0xFFFF}
  load_power: {add: [load_power_l1, load_power_l2, load_power_l3], unit: W}
  pv_power_l1: {address: 811, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power_l2: {address: 812, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power_l3: {address: 813, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power: {address: 850, codec: uint16, unit: W, missing: 0xFFFF}
  battery_voltage: {address: 840, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  battery_current: {address: 841, codec: int16, scale: -0.1, unit: A}
  battery_power: {address: 842, codec: int16, scale: -1, unit: W}
  battery_charge: {address: 843, codec: uint16, scale: 0.01, unit: 1, missing: 0xFFFF}
  battery_state: {address: 844, codec: uint16, missing: 0xFFFF}
