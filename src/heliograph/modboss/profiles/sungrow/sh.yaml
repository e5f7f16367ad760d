# SPDX-License-Identifier: Apache-2.0
about:
  device: Sungrow SH hybrid inverters
  kind: inverter
  sources:
    - https://github.com/mkaiser/Sungrow-SHx-Inverter-Modbus-Home-Assistant
    - https://github.com/bohdan-s/SunGather
    - https://github.com/openWB/core
    - https://github.com/evcc-io/evcc
  tried_on: "the battery of an SH10RT"
  doubts:
    - "Older firmware has no register 5213: use sungrow/sh-old-firmware"
    - "Sources disagree on whether these are signed: battery_charge"
connection: {unit: 1}
input_registers:
  active_power: {address: 13033, codec: int32, word_order: little, unit: W, missing: 0x7FFFFFFF}
  pv_power: {address: 5016, codec: uint32, word_order: little, unit: W, missing: 0xFFFFFFFF}
  pv_energy: {address: 13002, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  voltage_l1: {address: 5018, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l2: {address: 5019, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l3: {address: 5020, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  current_l1: {address: 13030, codec: int16, scale: 0.1, unit: A, missing: 0x7FFF}
  current_l2: {address: 13031, codec: int16, scale: 0.1, unit: A, missing: 0x7FFF}
  current_l3: {address: 13032, codec: int16, scale: 0.1, unit: A, missing: 0x7FFF}
  power_factor: {address: 5034, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  frequency: {address: 5035, codec: uint16, scale: 0.1, unit: Hz, missing: 0xFFFF}
  temperature: {address: 5007, codec: int16, scale: 0.1, unit: Cel, missing: 0x7FFF}
  state: {address: 12999, codec: uint16, missing: 0xFFFF}
  grid_active_power: {address: 13009, codec: int32, word_order: little, scale: -1, unit: W, missing: 0x7FFFFFFF}
  grid_active_power_l1: {address: 5602, codec: int32, word_order: little, unit: W, missing: 0x7FFFFFFF}
  grid_active_power_l2: {address: 5604, codec: int32, word_order: little, unit: W, missing: 0x7FFFFFFF}
  grid_active_power_l3: {address: 5606, codec: int32, word_order: little, unit: W, missing: 0x7FFFFFFF}
  grid_energy_import: {address: 13036, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  grid_energy_export: {address: 13045, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  load_power: {address: 13007, codec: int32, word_order: little, unit: W, missing: 0x7FFFFFFF}
  battery_charge: {address: 13022, codec: uint16, scale: 0.001, unit: 1, missing: 0xFFFF}
  battery_power: {address: 5213, codec: int32, word_order: little, unit: W, missing: 0x7FFFFFFF}
  battery_temperature: {address: 13024, codec: int16, scale: 0.1, unit: Cel, missing: 0x7FFF}
  battery_energy_discharged: {address: 13026, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_energy_charged: {address: 13040, codec: uint32, word_order: little, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
