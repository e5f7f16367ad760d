# SPDX-License-Identifier: Apache-2.0
about:
  device: Huawei SUN2000
  kind: inverter
  sources:
    - https://github.com/wlcrs/huawei-solar-lib
    - https://github.com/evcc-io/evcc
    - https://github.com/bolliy/ioBroker.sun2000
    - https://github.com/openWB/core
  tried_on: "a meter attached to an inverter"
  doubts:
    - The unit ID may be 0, and the inverter accepts only one connection
    - "On single-phase L1 models, voltage_l1 is half the actual voltage: use huawei/sun2000-l1"
    - "Sources disagree on whether these are signed: grid_energy_import, grid_energy_export, battery_charge"
connection: {unit: 1, timeout: 5, spacing: 0.05, connect_delay: 2}
holding_registers:
  active_power: {address: 32080, codec: int32, unit: W, missing: 0x7FFFFFFF}
  pv_power: {address: 32064, codec: int32, unit: W, missing: 0x7FFFFFFF}
  energy_produced: {address: 32106, codec: uint32, scale: 10, unit: W.h, missing: [0xFFFFFFFF, 0]}
  voltage_l1: {address: 32069, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l2: {address: 32070, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  voltage_l3: {address: 32071, codec: uint16, scale: 0.1, unit: V, missing: 0xFFFF}
  current_l1: {address: 32072, codec: int32, scale: 0.001, unit: A, missing: 0x7FFFFFFF}
  power_factor: {address: 32084, codec: int16, scale: 0.001, unit: 1, missing: 0x7FFF}
  frequency: {address: 32085, codec: uint16, scale: 0.01, unit: Hz, missing: 0xFFFF}
  temperature: {address: 32087, codec: int16, scale: 0.1, unit: Cel, missing: 0x7FFF}
  state: {address: 32089, codec: uint16, missing: 0xFFFF}
  grid_active_power: {address: 37113, codec: int32, scale: -1, unit: W, missing: 0x7FFFFFFF}
  grid_active_power_l1: {address: 37132, codec: int32, scale: -1, unit: W, missing: 0x7FFFFFFF}
  grid_active_power_l2: {address: 37134, codec: int32, scale: -1, unit: W, missing: 0x7FFFFFFF}
  grid_active_power_l3: {address: 37136, codec: int32, scale: -1, unit: W, missing: 0x7FFFFFFF}
  grid_voltage_l1: {address: 37101, codec: int32, scale: 0.1, unit: V, missing: 0x7FFFFFFF}
  grid_voltage_l2: {address: 37103, codec: int32, scale: 0.1, unit: V, missing: 0x7FFFFFFF}
  grid_voltage_l3: {address: 37105, codec: int32, scale: 0.1, unit: V, missing: 0x7FFFFFFF}
  grid_current_l1: {address: 37107, codec: int32, scale: 0.01, unit: A, missing: 0x7FFFFFFF}
  grid_current_l2: {address: 37109, codec: int32, scale: 0.01, unit: A, missing: 0x7FFFFFFF}
  grid_current_l3: {address: 37111, codec: int32, scale: 0.01, unit: A, missing: 0x7FFFFFFF}
  grid_frequency: {address: 37118, codec: int16, scale: 0.01, unit: Hz, missing: 0x7FFF}
  grid_energy_import: {address: 37121, codec: int32, scale: 10, unit: W.h, missing: [0x7FFFFFFF, 0]}
  grid_energy_export: {address: 37119, codec: int32, scale: 10, unit: W.h, missing: [0x7FFFFFFF, 0]}
  battery_charge: {address: 37760, codec: uint16, scale: 0.001, unit: 1, missing: 0xFFFF}
  battery_power: {address: 37765, codec: int32, scale: -1, unit: W, missing: 0x7FFFFFFF}
  battery_energy_charged: {address: 37780, codec: uint32, scale: 10, unit: W.h, missing: [0xFFFFFFFF, 0]}
  battery_energy_discharged: {address: 37782, codec: uint32, scale: 10, unit: W.h, missing: [0xFFFFFFFF, 0]}
  alarms_1:
    address: 32008
    alarm_above: 0
    flags:
      0: high string input voltage
      1: DC arc fault
      2: string reverse connection
      3: string current backfeed
      4: abnormal string power
      5: AFCI self-check failed
      6: phase wire short-circuited to PE
      7: grid loss
      8: grid undervoltage
      9: grid overvoltage
      10: grid voltage imbalance
      11: grid overfrequency
      12: grid underfrequency
      13: unstable grid frequency
      14: output overcurrent
      15: DC component of output too high
  alarms_2:
    address: 32009
    alarm_above: 0
    flags:
      0: abnormal residual current
      1: abnormal grounding
      2: low insulation resistance
      3: overtemperature
      4: device fault
      5: upgrade failed or version mismatch
      6: license expired
      7: faulty monitoring unit
      8: faulty power collector
      9: battery abnormal
      10: active islanding
      11: passive islanding
      12: transient AC overvoltage
      13: peripheral port short circuit
      14: off-grid output overloaded
      15: abnormal PV module configuration
  alarms_3:
    address: 32010
    alarm_above: 0
    flags:
      0: optimizer fault
      1: built-in PID abnormal
      2: high string voltage to ground
      3: external fan abnormal
      4: battery reverse connection
      5: on-grid/off-grid controller abnormal
      6: PV string lost
      7: internal fan abnormal
      8: DC protection unit abnormal
      9: EL unit abnormal
      10: active adjustment instruction abnormal
      11: reactive adjustment instruction abnormal
      12: CT wiring abnormal
      13: DC arc fault, to be cleared by hand
      14: DC switch abnormal
      15: battery may discharge little
