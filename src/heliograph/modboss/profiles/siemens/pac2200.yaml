# SPDX-License-Identifier: Apache-2.0
about:
  device: Siemens SENTRON PAC2200
  kind: meter
  sources:
    - https://github.com/volkszaehler/mbmd
    - https://github.com/OpenEMS/openems
    - https://github.com/openWB/core
    - https://github.com/aggsoft.com
  tried_on: null
  doubts:
    - "Frequency is omitted because the sources disagree on its register"
connection: {unit: 1}
missing: .nan
input_registers:
  active_power: {address: 65, codec: float32, unit: W}
  voltage_l1: {address: 1, codec: float32, unit: V}
  voltage_l2: {address: 3, codec: float32, unit: V}
  voltage_l3: {address: 5, codec: float32, unit: V}
  current_l1: {address: 13, codec: float32, unit: A}
  current_l2: {address: 15, codec: float32, unit: A}
  current_l3: {address: 17, codec: float32, unit: A}
  active_power_l1: {address: 25, codec: float32, unit: W}
  active_power_l2: {address: 27, codec: float32, unit: W}
  active_power_l3: {address: 29, codec: float32, unit: W}
  power_factor_l1: {address: 37, codec: float32, unit: 1}
  power_factor_l2: {address: 39, codec: float32, unit: 1}
  power_factor_l3: {address: 41, codec: float32, unit: 1}
  power_factor: {address: 69, codec: float32, unit: 1}
  energy_import: {address: 801, codec: float64, unit: W.h, missing: [.nan, 0]}
  energy_export: {address: 809, codec: float64, unit: W.h, missing: [.nan, 0]}
