# SPDX-License-Identifier: Apache-2.0
about:
  device: "ABB B21, B23 and B24"
  kind: meter
  aliases: [abb/b21, abb/b24]
  sources:
    - https://github.com/volkszaehler/mbmd
    - https://github.com/victronenergy/dbus-modbus-client
    - https://github.com/openWB/core
    - https://github.com/SmartEVSE/SmartEVSE-3
  tried_on: null
  doubts:
    - "The single-phase B21 reports totals but no L1 values"
    - A B23 behind the ET69C02 adapter has a different register map
    - "Sources disagree on whether these are signed: voltage_l1, current_l1"
connection: {unit: 1}
holding_registers:
  active_power: {address: 23316, codec: int32, scale: 0.01, unit: W, missing: 0x7FFFFFFF}
  voltage_l1: {address: 23296, codec: uint32, scale: 0.1, unit: V, missing: 0xFFFFFFFF}
  voltage_l2: {address: 23298, codec: uint32, scale: 0.1, unit: V, missing: 0xFFFFFFFF}
  voltage_l3: {address: 23300, codec: uint32, scale: 0.1, unit: V, missing: 0xFFFFFFFF}
  current_l1: {address: 23308, codec: uint32, scale: 0.01, unit: A, missing: 0xFFFFFFFF}
  current_l2: {address: 23310, codec: uint32, scale: 0.01, unit: A, missing: 0xFFFFFFFF}
  current_l3: {address: 23312, codec: uint32, scale: 0.01, unit: A, missing: 0xFFFFFFFF}
  active_power_l1: {address: 23318, codec: int32, scale: 0.01, unit: W, missing: 0x7FFFFFFF}
  active_power_l2: {address: 23320, codec: int32, scale: 0.01, unit: W, missing: 0x7FFFFFFF}
  active_power_l3: {address: 23322, codec: int32, scale: 0.01, unit: W, missing: 0x7FFFFFFF}
  power_factor_l1: {address: 23355, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  power_factor_l2: {address: 23356, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  power_factor_l3: {address: 23357, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  power_factor: {address: 23354, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  frequency: {address: 23340, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  energy_import: {address: 20480, codec: uint64, scale: 10, unit: W.h, missing: [0xFFFFFFFFFFFFFFFF, 0]}
  energy_export: {address: 20484, codec: uint64, scale: 10, unit: W.h, missing: [0xFFFFFFFFFFFFFFFF, 0]}
