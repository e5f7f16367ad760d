# The application's own events. Those of Modbus and the cluster are in the built-in catalogs.
catalog: plant
version: 1.0.0
brief: A plant that measures, archives and reports the levels of its tanks
fields:
  tank: {type: string, brief: Name of the tank, examples: [tank-1]}
  level: {type: float, unit: m, brief: Level of the liquid, examples: [2.5]}
spans:
  plant.report: {brief: The office compiles a report}
events:
  plant.tank.measured: {brief: The level of a tank has changed, measurements: [level], metadata: [tank], log: false}
  plant.tank.lost: {brief: The level of a tank can't be read, metadata: [tank], severity: warn}
  plant.reading.archived: {brief: The archive has stored a reading, metadata: [tank], severity: debug}
metrics:
  plant.tank.level:
    brief: Level of a tank
    instrument: gauge
    event: plant.tank.measured
    measurement: level
    tags: [tank]
    ended_by: plant.tank.lost
  plant.readings:
    brief: Readings archived
    instrument: counter
    event: plant.reading.archived
    unit: "{reading}"
  plant.report.duration:
    brief: Time to compile a report
    instrument: histogram
    event: plant.report
    measurement: duration
    unit: s
    tags: [error.type]
