# SPDX-License-Identifier: Apache-2.0
about:
  device: "SolaX X1 and X3 hybrid inverters, generation 4"
  kind: inverter
  sources:
    - https://github.com/evcc-io/evcc
    - https://github.com/openWB/core
    - https://github.com/wills106/homeassistant-solax-modbus
  tried_on: null
  doubts:
    - Older generations have a different register map
connection: {unit: 1}
max_batch_reads: 100
input_registers:
  pv_power_1: {address: 10, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power_2: {address: 11, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power: {add: [pv_power_1, pv_power_2], unit: W}
  pv_energy: {address: 148, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  energy_produced: {address: 82, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  grid_active_power: {address: 70, codec: int32, word_order: little, scale: -1, unit: W}
  grid_energy_import: {address: 74, codec: uint32, word_order: little, scale: 10, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_charge: {address: 28, codec: uint16, scale: 0.01, unit: 1, missing: 0xFFFF}
  battery_power: {address: 22, codec: int16, scale: -1, unit: W}
  battery_voltage: {address: 20, codec: int16, scale: 0.1, unit: V}
  battery_current: {address: 21, codec: int16, scale: -0.1, unit: A}
