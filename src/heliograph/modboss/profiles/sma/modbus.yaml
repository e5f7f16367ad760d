# SPDX-License-Identifier: Apache-2.0
about:
  device: SMA inverters with the SMA Modbus profile
  kind: inverter
  sources:
    - https://github.com/meltaxa/solariot
    - https://github.com/ioBroker/modbus-templates
    - https://github.com/evcc-io/evcc
    - https://github.com/openWB/core
    - https://github.com/OpenEMS/openems
  tried_on: "a Sunny Tripower with a battery"
  doubts:
    - The device also serves SunSpec at its unit ID + 123
    - "Sources disagree on whether these are signed: voltage_l1, voltage_l2, voltage_l3, grid_power_import, grid_power_export, grid_energy_import, battery_power_discharge, battery_power_charge"
connection: {unit: 3}
holding_registers:
  active_power: {address: 30775, codec: int32, unit: W, missing: 0x80000000}
  voltage_l1: {address: 30783, codec: uint32, scale: 0.01, unit: V, missing: 0xFFFFFFFF}
  voltage_l2: {address: 30785, codec: uint32, scale: 0.01, unit: V, missing: 0xFFFFFFFF}
  voltage_l3: {address: 30787, codec: uint32, scale: 0.01, unit: V, missing: 0xFFFFFFFF}
  current_l1: {address: 30977, codec: int32, scale: 0.001, unit: A, missing: 0x80000000}
  current_l2: {address: 30979, codec: int32, scale: 0.001, unit: A, missing: 0x80000000}
  current_l3: {address: 30981, codec: int32, scale: 0.001, unit: A, missing: 0x80000000}
  frequency: {address: 30803, codec: uint32, scale: 0.01, unit: Hz, missing: 0xFFFFFFFF}
  temperature: {address: 30953, codec: int32, scale: 0.1, unit: Cel, missing: 0x80000000}
  energy_produced: {address: 30513, codec: uint64, unit: W.h, missing: [0xFFFFFFFFFFFFFFFF, 0]}
  pv_power_1: {address: 30773, codec: int32, unit: W, missing: 0x80000000}
  pv_power_2: {address: 30961, codec: int32, unit: W, missing: 0x80000000}
  grid_power_import: {address: 30865, codec: int32, unit: W, missing: 0x80000000}
  grid_power_export: {address: 30867, codec: int32, unit: W, missing: 0x80000000}
  grid_active_power: {add: grid_power_import, subtract: grid_power_export, unit: W}
  grid_energy_import: {address: 30581, codec: uint32, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_charge: {address: 30845, codec: uint32, scale: 0.01, unit: 1, missing: 0xFFFFFFFF}
  battery_power_discharge: {address: 31395, codec: uint32, unit: W, missing: 0xFFFFFFFF}
  battery_power_charge: {address: 31393, codec: uint32, unit: W, missing: 0xFFFFFFFF}
  battery_power: {add: battery_power_discharge, subtract: battery_power_charge, unit: W}
  battery_temperature: {address: 30849, codec: int32, scale: 0.1, unit: Cel, missing: 0x80000000}
  battery_energy_discharged: {address: 31401, codec: uint64, unit: W.h, missing: [0xFFFFFFFFFFFFFFFF, 0]}
