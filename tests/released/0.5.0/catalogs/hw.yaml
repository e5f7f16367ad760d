# yaml-language-server: $schema=./catalog.schema.json
# Device values, named after OpenTelemetry's hardware semantic conventions. The handler
# heliograph.modboss.profiles.hardware:report emits these events if a gateway configuration attaches it.
catalog: hw
version: 0.1.2
brief: Energy device values as OpenTelemetry hardware metrics.
schema_url: https://heliograph.example/schemas/hw/0.1.2
stability: development
subject: [parent]

fields:
  id: {type: string, brief: Device name and value name joined by a dot, attribute: hw.id, examples: [roof.grid_active_power]}
  type: {type: string, brief: Component type, attribute: hw.type, examples: [inverter, meter, battery]}
  name: {type: string, brief: Name of the measured value, attribute: hw.name, examples: [grid_active_power]}
  parent: {type: string, brief: Name of the device, attribute: hw.parent, examples: [roof]}
  power: {type: float, unit: W, brief: Power, attribute: hardware.power, examples: [1395.0]}
  voltage: {type: float, unit: V, brief: Voltage, attribute: hardware.voltage, examples: [235.7]}
  temperature: {type: float, unit: Cel, brief: Temperature, attribute: hardware.temperature, examples: [41.7]}
  charge: {type: float, unit: "1", brief: "Battery state of charge, from 0 to 1", attribute: hardware.charge, examples: [0.68]}
  energy: {type: float, unit: J, brief: Energy since the previous reading, attribute: hardware.energy, examples: [3600.0]}

events:
  hw.power: {brief: A power value was read, measurements: [power], metadata: [id, type, name, parent], severity: debug, log: false}
  hw.voltage: {brief: A voltage was read, measurements: [voltage], metadata: [id, type, name, parent], severity: debug, log: false}
  hw.temperature: {brief: A temperature was read, measurements: [temperature], metadata: [id, type, name, parent], severity: debug, log: false}
  hw.battery.charge: {brief: A battery's state of charge was read, measurements: [charge], metadata: [id, type, name, parent],
    severity: debug, log: false}
  hw.energy: {brief: An energy counter increased, measurements: [energy], metadata: [id, type, name, parent], severity: debug, log: false}
  hw.ended: {brief: A value is no longer current, metadata: [parent, "name?"], severity: debug, log: false}

metrics:
  hw.power:
    brief: Power of the component
    instrument: last_value
    event: hw.power
    measurement: power
    tags: [id, type, name, parent]
    ended_by: hw.ended
  hw.voltage:
    brief: Voltage measured by the component
    instrument: last_value
    event: hw.voltage
    measurement: voltage
    tags: [id, type, name, parent]
    ended_by: hw.ended
  hw.temperature:
    brief: Temperature of the component
    instrument: last_value
    event: hw.temperature
    measurement: temperature
    tags: [id, type, name, parent]
    ended_by: hw.ended
    alert:
      {above: 80, for: 10m, severity: warning, summary: A device is hot,
       note: "Check the device's fans, ventilation and load. If the value is implausible, check its scale in the device file."}
  hw.battery.charge:
    brief: Remaining fraction of the battery's charge
    instrument: last_value
    event: hw.battery.charge
    measurement: charge
    tags: [id, type, name, parent]
    ended_by: hw.ended
    alert:
      {below: 0.1, for: 10m, severity: warning, summary: A battery is nearly empty,
       note: "Check whether the battery is being charged, and whether its configured reserve allows such a low charge."}
  hw.energy:
    brief: Energy counted by the component
    instrument: sum
    event: hw.energy
    measurement: energy
    tags: [id, type, name, parent]
