# SPDX-License-Identifier: Apache-2.0
about:
  device: "GoodWe ET, EH, BT and BH"
  kind: inverter
  sources:
    - https://github.com/marcelblijleven/goodwe
    - https://github.com/ioBroker/modbus-templates
    - https://github.com/evcc-io/evcc
  tried_on: "a GW10K-ET with battery and meter, and one in the sun"
  doubts:
    - Inverters with four PV strings report the power of the other strings in registers 35113 and 35117
    - grid_energy_import is a float; one source gives it no unit
    - "Newer models also count energy in registers 36104 and 36120"
    - "Sources disagree on whether these are signed: frequency, temperature, grid_frequency, battery_temperature"
connection: {unit: 247}
missing: .nan
holding_registers:
  active_power: {address: 35137, codec: int32, unit: W}
  voltage_l1: {address: 35121, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l2: {address: 35126, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l3: {address: 35131, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  current_l1: {address: 35122, codec: uint16, scale: 0.1, unit: A, missing: 0xFFFF}
  current_l2: {address: 35127, codec: uint16, scale: 0.1, unit: A, missing: 0xFFFF}
  current_l3: {address: 35132, codec: uint16, scale: 0.1, unit: A, missing: 0xFFFF}
  frequency: {address: 35123, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  temperature: {address: 35176, codec: int16, scale: 0.1, unit: Cel, missing: [-1, 32767]}
  state: {address: 35187, codec: uint16, missing: 0xFFFF}
  pv_power_1: {address: 35105, codec: uint32, unit: W, missing: 0xFFFFFFFF}
  pv_power_2: {address: 35109, codec: uint32, unit: W, missing: 0xFFFFFFFF}
  pv_power: {add: [pv_power_1, pv_power_2], unit: W}
  pv_energy: {address: 35191, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  grid_active_power: {address: 36025, codec: int32, scale: -1, unit: W}
  grid_active_power_l1: {address: 36019, codec: int32, scale: -1, unit: W}
  grid_active_power_l2: {address: 36021, codec: int32, scale: -1, unit: W}
  grid_active_power_l3: {address: 36023, codec: int32, scale: -1, unit: W}
  grid_frequency: {address: 36014, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  grid_power_factor: {address: 36013, codec: int16, scale: 0.001, unit: 1}
  grid_energy_import: {address: 36017, codec: float32, unit: W.h, missing: [.nan, 0]}
  battery_charge: {address: 37007, codec: uint16, scale: 0.01, unit: 1, missing: 0xFFFF}
  battery_power: {address: 35182, codec: int32, unit: W}
  battery_voltage: {address: 35180, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  battery_current: {address: 35181, codec: int16, scale: 0.1, unit: A}
  battery_temperature: {address: 37003, codec: int16, scale: 0.1, unit: Cel, missing: [-1, 32767]}
  battery_energy_charged: {address: 35206, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_energy_discharged: {address: 35209, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
