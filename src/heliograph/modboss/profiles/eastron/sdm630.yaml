# SPDX-License-Identifier: Apache-2.0
about:
  device: Eastron SDM630
  kind: meter
  sources:
    - https://github.com/volkszaehler/mbmd
    - https://github.com/nmakel/sdm_modbus
    - https://github.com/OpenEMS/openems
    - https://github.com/SmartEVSE/SmartEVSE-3
    - https://github.com/ioBroker/modbus-templates
    - https://github.com/openWB/core
  tried_on: "a charging station's meter, decoded only"
  doubts:
    - "Some meters reject requests for more than 50 registers, although the manual allows 80"
connection: {unit: 1}
max_batch_reads: 50
missing: .nan
input_registers:
  active_power: {address: 52, codec: float32, unit: W}
  voltage_l1: {address: 0, codec: float32, unit: V}
  voltage_l2: {address: 2, codec: float32, unit: V}
  voltage_l3: {address: 4, codec: float32, unit: V}
  current_l1: {address: 6, codec: float32, unit: A}
  current_l2: {address: 8, codec: float32, unit: A}
  current_l3: {address: 10, codec: float32, unit: A}
  active_power_l1: {address: 12, codec: float32, unit: W}
  active_power_l2: {address: 14, codec: float32, unit: W}
  active_power_l3: {address: 16, codec: float32, unit: W}
  power_factor_l1: {address: 30, codec: float32, unit: 1}
  power_factor_l2: {address: 32, codec: float32, unit: 1}
  power_factor_l3: {address: 34, codec: float32, unit: 1}
  power_factor: {address: 62, codec: float32, unit: 1}
  frequency: {address: 70, codec: float32, unit: Hz}
  energy_import: {address: 72, codec: float32, scale: 1000, unit: W.h, missing: [.nan, 0]}
  energy_export: {address: 74, codec: float32, scale: 1000, unit: W.h, missing: [.nan, 0]}
