# SPDX-License-Identifier: Apache-2.0
about:
  device: Eastron SDM120 and SDM230
  kind: meter
  aliases: [eastron/sdm230]
  sources:
    - https://github.com/volkszaehler/mbmd
    - https://github.com/nmakel/sdm_modbus
    - https://github.com/OpenEMS/openems
    - https://github.com/SmartEVSE/SmartEVSE-3
  tried_on: null
  doubts:
    - "Some meters reject requests for more than 50 registers, although the manual allows 80"
connection: {unit: 1}
max_batch_reads: 50
missing: .nan
input_registers:
  active_power: {address: 12, codec: float32, unit: W}
  voltage: {address: 0, codec: float32, unit: V}
  current: {address: 6, codec: float32, unit: A}
  power_factor: {address: 30, codec: float32, unit: 1}
  frequency: {address: 70, codec: float32, unit: Hz}
  energy_import: {address: 72, codec: float32, scale: 1000, unit: W.h, missing: [.nan, 0]}
  energy_export: {address: 74, codec: float32, scale: 1000, unit: W.h, missing: [.nan, 0]}
