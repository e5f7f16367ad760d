# SPDX-License-Identifier: Apache-2.0
about:
  device: Growatt MIN and MOD TL-XH
  kind: inverter
  sources:
    - https://github.com/evcc-io/evcc
    - https://github.com/openWB/core
    - https://github.com/wills106/homeassistant-solax-modbus
    - https://github.com/WouterTuinstra/Homeassistant-Growatt-Local-Modbus
  tried_on: a TL-XH with a discharging battery
  doubts:
    - "SPH inverters need growatt/sph, and the newest models have a different register map"
    - "A serial gateway must serve only one client; otherwise, the words of different values get mixed up"
    - "Not tested on that device: active_power, frequency, voltage_l1, current_l1"
    - "Sources disagree on whether these are signed: active_power, current_l1"
connection: {unit: 1}
max_batch_reads: 100
input_registers:
  grid_power_import: {address: 3041, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  grid_power_export: {address: 3043, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  grid_active_power: {add: grid_power_import, subtract: grid_power_export, unit: W}
  pv_energy: {address: 3053, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_charge: {address: 3171, codec: uint16, scale: 0.01, unit: 1, missing: 0xFFFF}
  battery_power_discharge: {address: 3178, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  battery_power_charge: {address: 3180, codec: uint32, scale: 0.1, unit: W, missing: 0xFFFFFFFF}
  battery_power: {add: battery_power_discharge, subtract: battery_power_charge, unit: W}
  battery_energy_discharged: {address: 3127, codec: uint32, scale: 100, unit: W.h, missing: [0xFFFFFFFF, 0]}
  active_power: {address: 3023, codec: int32, scale: 0.1, unit: W}
  frequency: {address: 3025, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  voltage_l1: {address: 3026, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  current_l1: {address: 3027, codec: int16, scale: 0.1, unit: A}
