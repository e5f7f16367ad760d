# SPDX-License-Identifier: Apache-2.0
about:
  device: Schneider Electric iEM3000 series
  kind: meter
  sources:
    - https://github.com/volkszaehler/mbmd
    - https://github.com/SmartEVSE/SmartEVSE-3
    - https://github.com/htvekov/iem3155_esphome
    - https://github.com/OpenEMS/openems
  tried_on: null
  doubts:
    - "Energy is omitted because the sources disagree on its registers and units"
    - "The default serial settings are 19200 baud and even parity"
connection: {unit: 1}
missing: .nan
holding_registers:
  active_power: {address: 3059, codec: float32, scale: 1000, unit: W}
  voltage_l1: {address: 3027, codec: float32, unit: V}
  voltage_l2: {address: 3029, codec: float32, unit: V}
  voltage_l3: {address: 3031, codec: float32, unit: V}
  current_l1: {address: 2999, codec: float32, unit: A}
  current_l2: {address: 3001, codec: float32, unit: A}
  current_l3: {address: 3003, codec: float32, unit: A}
  active_power_l1: {address: 3053, codec: float32, scale: 1000, unit: W}
  active_power_l2: {address: 3055, codec: float32, scale: 1000, unit: W}
  active_power_l3: {address: 3057, codec: float32, scale: 1000, unit: W}
  frequency: {address: 3109, codec: float32, unit: Hz}
