# SPDX-License-Identifier: Apache-2.0
about:
  device: "Victron GX: a grid meter"
  kind: meter
  sources:
    - https://github.com/victronenergy/dbus_modbustcp
    - https://github.com/sfstar/hass-victron
    - https://github.com/evcc-io/evcc
  tried_on: null
  doubts:
    - "Each meter has its own unit ID, which the GX shows under Settings, Services, Modbus TCP"
connection: {refusal_code: 10}
holding_registers:
  active_power_l1: {address: 2600, codec: int16, unit: W}
  active_power_l2: {address: 2601, codec: int16, unit: W}
  active_power_l3: {address: 2602, codec: int16, unit: W}
  active_power: {add: [active_power_l1, active_power_l2, active_power_l3], unit: W}
  voltage_l1: {address: 2616, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l2: {address: 2618, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l3: {address: 2620, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  current_l1: {address: 2617, codec: int16, scale: 0.1, unit: A}
  current_l2: {address: 2619, codec: int16, scale: 0.1, unit: A}
  current_l3: {address: 2621, codec: int16, scale: 0.1, unit: A}
  energy_import: {address: 2634, codec: uint32, scale: 10, unit: W.h, missing: [0xFFFFFFFF, 0]}
  energy_export: {address: 2636, codec: uint32, scale: 10, unit: W.h, missing: [0xFFFFFFFF, 0]}
  frequency: {address: 2644, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  power_factor_l1: {address: 2645, codec: int16, scale: 0.001, unit: 1}
  power_factor_l2: {address: 2646, codec: int16, scale: 0.001, unit: 1}
  power_factor_l3: {address: 2647, codec: int16, scale: 0.001, unit: 1}
  power_factor: {address: 2648, codec: int16, scale: 0.001, unit: 1}
