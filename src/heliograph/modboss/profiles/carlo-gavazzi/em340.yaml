# SPDX-License-Identifier: Apache-2.0
about:
  device: "Carlo Gavazzi EM340, and EM24 Ethernet"
  kind: meter
  aliases: [carlo-gavazzi/em24-ethernet]
  sources:
    - https://github.com/volkszaehler/mbmd
    - https://github.com/OpenEMS/openems
    - https://github.com/victronenergy/dbus-modbus-client
    - https://github.com/SmartEVSE/SmartEVSE-3
  tried_on: null
  doubts:
    - An EM24 Ethernet only has these registers if its application is set to H (register 0xA000 holds 7)
    - "The EM24 with RS-485 has different addresses for power factor, frequency and energy"
    - "Sources disagree on whether these are signed: frequency"
connection: {unit: 1}
# A high word of 0x7FFF means that the value is outside the meter's range.
input_registers:
  active_power: {address: 40, codec: int32, word_order: little, scale: 0.1, unit: W, ignore_above: 200000000}
  voltage_l1: {address: 0, codec: int32, word_order: little, scale: 0.1, unit: V, ignore_above: 200000000}
  voltage_l2: {address: 2, codec: int32, word_order: little, scale: 0.1, unit: V, ignore_above: 200000000}
  voltage_l3: {address: 4, codec: int32, word_order: little, scale: 0.1, unit: V, ignore_above: 200000000}
  current_l1: {address: 12, codec: int32, word_order: little, scale: 0.001, unit: A, ignore_above: 2000000}
  current_l2: {address: 14, codec: int32, word_order: little, scale: 0.001, unit: A, ignore_above: 2000000}
  current_l3: {address: 16, codec: int32, word_order: little, scale: 0.001, unit: A, ignore_above: 2000000}
  active_power_l1: {address: 18, codec: int32, word_order: little, scale: 0.1, unit: W, ignore_above: 200000000}
  active_power_l2: {address: 20, codec: int32, word_order: little, scale: 0.1, unit: W, ignore_above: 200000000}
  active_power_l3: {address: 22, codec: int32, word_order: little, scale: 0.1, unit: W, ignore_above: 200000000}
  power_factor_l1: {address: 46, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  power_factor_l2: {address: 47, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  power_factor_l3: {address: 48, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  power_factor: {address: 49, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  frequency: {address: 51, codec: uint16, scale: 0.1, unit: Hz, missing: [0x7FFF, 0xFFFF]}
  energy_import: {address: 52, codec: int32, word_order: little, scale: 100, unit: W.h, missing: 0, ignore_above: 200000000000}
  energy_export: {address: 78, codec: int32, word_order: little, scale: 100, unit: W.h, missing: 0, ignore_above: 200000000000}
