# SPDX-License-Identifier: Apache-2.0
about:
  device: The battery of a SolarEdge StorEdge inverter
  kind: battery
  sources:
    - https://github.com/nmakel/solaredge_modbus
    - https://github.com/evcc-io/evcc
  tried_on: null
  doubts:
    - A second battery's addresses are offset by 0x100
    - Use SunSpec for the inverter and the meter
connection: {unit: 1}
missing: .nan
holding_registers:
  battery_power: {address: 57716, codec: float32, word_order: little, scale: -1, unit: W, missing: [.nan, -3.4028235e+38]}
  battery_charge: {address: 57732, codec: float32, word_order: little, scale: 0.01, unit: 1, missing: [.nan, -3.4028235e+38]}
  battery_energy_discharged: {address: 57718, codec: uint64, word_order: little, unit: W.h, missing: [0xFFFFFFFFFFFFFFFF, 0]}
  battery_energy_charged: {address: 57722, codec: uint64, word_order: little, unit: W.h, missing: [0xFFFFFFFFFFFFFFFF, 0]}
