# SPDX-License-Identifier: Apache-2.0
about:
  device: "Deye and Sunsynk three-phase hybrids, low-voltage battery"
  kind: inverter
  aliases: [sunsynk/hybrid-3p-lv]
  sources:
    - https://github.com/kellerza/sunsynk
    - https://github.com/StephanJoubert/home_assistant_solarman
    - https://github.com/evcc-io/evcc
  tried_on: null
  doubts:
    - "With a high-voltage battery, the actual battery_power and battery_voltage are 10 times as large"
    - "Newer models store the high word of each power separately, so values above 32 kW are wrong"
    - "Sources disagree on whether these are signed: load_power, pv_power_1, pv_power_2"
connection: {unit: 1}
holding_registers:
  grid_active_power: {address: 625, codec: int16, unit: W}
  grid_voltage_l1: {address: 598, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  grid_voltage_l2: {address: 599, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  grid_voltage_l3: {address: 600, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  grid_energy_import: {address: 522, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  grid_energy_export: {address: 524, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  load_power: {address: 653, codec: int16, unit: W}
  pv_power_1: {address: 672, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power_2: {address: 673, codec: uint16, unit: W, missing: 0xFFFF}
  pv_power: {add: [pv_power_1, pv_power_2], unit: W}
  pv_energy: {address: 534, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_charge: {address: 588, codec: uint16, scale: 0.01, unit: 1, missing: 0xFFFF}
  battery_power: {address: 590, codec: int16, unit: W}
  battery_voltage: {address: 587, codec: uint16, scale: 0.01, unit: V, missing: 0xFFFF}
  battery_current: {address: 591, codec: int16, scale: 0.01, unit: A}
  battery_energy_charged: {address: 516, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_energy_discharged: {address: 518, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
