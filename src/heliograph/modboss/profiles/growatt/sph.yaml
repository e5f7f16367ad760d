# SPDX-License-Identifier: Apache-2.0
about:
  device: Growatt SPH
  kind: inverter
  sources:
    - https://github.com/0xAHA/Growatt_ModbusTCP
    - https://github.com/wills106/homeassistant-solax-modbus
    - https://github.com/evcc-io/evcc
    - https://github.com/openWB/core
  tried_on: null
  doubts:
    - "TL-XH inverters need growatt/tl-xh, and the newest models have a different register map"
    - "Sources disagree on whether these are signed: current_l1, temperature, grid_power_import, grid_power_export"
connection: {unit: 1}
max_batch_reads: 100
input_registers:
  pv_power: {address: 1, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  frequency: {address: 37, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  voltage_l1: {address: 38, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  current_l1: {address: 39, codec: int16, scale: 0.1, unit: A}
  active_power: {address: 35, codec: int32, scale: 0.1, unit: W}
  energy_produced: {address: 55, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  pv_energy: {address: 91, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  temperature: {address: 93, codec: int16, scale: 0.1, unit: Cel}
  grid_power_import: {address: 1021, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  grid_power_export: {address: 1029, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  grid_active_power: {add: grid_power_import, subtract: grid_power_export, unit: W}
  load_power: {address: 1037, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  grid_energy_import: {address: 1046, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  grid_energy_export: {address: 1050, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_charge: {address: 1014, codec: uint16, scale: 0.01, unit: 1, missing: 0xFFFF}
  battery_power_discharge: {address: 1009, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  battery_power_charge: {address: 1011, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  battery_power: {add: battery_power_discharge, subtract: battery_power_charge, unit: W}
  battery_energy_discharged: {address: 1054, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_energy_charged: {address: 1058, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
