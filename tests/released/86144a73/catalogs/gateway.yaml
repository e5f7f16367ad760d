# yaml-language-server: $schema=./catalog.schema.json
# What `heliograph gateway` says of itself; what it does with devices and peers is in the catalogs modboss and partisan.
catalog: gateway
version: 0.1.1
brief: "A gateway of a fleet: which devices it polls, what they measure, and the alarms that all gateways share."
schema_url: https://heliograph.example/schemas/gateway/0.1.1
stability: development

fields:
  gateway: {type: string, brief: Name of the gateway that tells, attribute: gateway.name, examples: [g1@127.0.0.1]}
  peer: {type: string, brief: Name of another gateway, attribute: gateway.peer.name, examples: [g2@127.0.0.1]}
  # A fleet has as many devices as its file names: a series for each is what is wanted.
  device: {type: string, brief: Name of the device, attribute: gateway.device.name, examples: [boiler-3]}
  mapping: {type: string, brief: Name of what was measured, attribute: gateway.device.mapping, examples: [flow_temp]}
  value_unit: {key: unit, type: string, brief: Unit of the value as its device file has it, attribute: gateway.device.unit, examples: [Cel]}
  # Each mapping has a unit of its own, which stands beside the value.
  value: {type: float, unit: "{value}", brief: "The value; true is 1, false 0", attribute: gateway.device.value, examples: [61.5]}
  state: {key: status, type: string, brief: "Name of a state, or of a bit", attribute: gateway.device.state, examples: [MPPT, OVER_TEMP]}
  state_kind:
    {key: kind, type: string, brief: What kind of state it is, attribute: gateway.device.state_kind, values: [state, bit, alarm],
     note: "state: one of several that exclude each other; bit: one that can be set beside others; alarm: a bit that stands for an alarm"}
  state_now:
    {type: int, unit: "{state}", brief: "1 while the device is in the state or has set the bit, else 0", attribute: gateway.device.state_now,
     examples: [1]}
  present:
    {type: string, brief: "The state or text; of bits, the names of those that are set", attribute: gateway.device.present, cardinality: high,
     examples: [MPPT, "CABINET_OPEN, OVER_TEMP"]}
  before:
    {type: string, brief: "What it was at the reading before; absent if that is unknown, as after a restart", attribute: gateway.device.before,
     cardinality: high, examples: [STARTING, none]}
  alarm_bits:
    {key: bits, type: "string[]", brief: The alarm bits that have been set, attribute: gateway.device.alarm_bits, cardinality: high,
     examples: [[OVER_TEMP]]}
  group: {type: string, brief: Name of the poll group, attribute: gateway.device.group, examples: [fast]}
  limit: {type: float, unit: "{value}", brief: The limit that the value is beyond, attribute: gateway.alarm.limit, examples: [75.0]}
  side: {type: string, brief: On which side of the limit the value is, attribute: gateway.alarm.side, values: [above, below]}
  told_by: {type: string, brief: Name of the gateway that polls the device, attribute: gateway.alarm.told_by, examples: [g2@127.0.0.1]}
  move:
    {type: string, brief: Why a device changed hands, attribute: gateway.device.move, values: [start, share, reload, stop],
     note: "share: other gateways came or went"}
  listens:
    {type: "string[]", brief: Where it listens for its peers, attribute: gateway.listen_addrs, cardinality: high,
     examples: [["127.0.0.1:7200"]]}
  devices:
    {type: "string[]", brief: "The devices of which the two files differ in address, unit id or schema, or that one file lacks",
     attribute: gateway.peer.differences, cardinality: high, examples: [[boiler-3]]}
  peers_differing:
    {type: int, unit: "{gateway}", brief: Gateways whose files differ from this one's, attribute: gateway.peers.differing, examples: [0]}
  faults: {type: "string[]", brief: "What is wrong with the file, one line each", attribute: gateway.faults, cardinality: high,
           examples: [["gateway.yaml:3:5: unknown key 'adress'"]]}
  failure: {type: exception, brief: Why the device gave no values}
  devices_configured: {type: int, unit: "{device}", brief: Devices in the file, attribute: gateway.devices.configured, examples: [100]}
  devices_polled: {type: int, unit: "{device}", brief: Devices that this gateway polls, attribute: gateway.devices.polled, examples: [34]}
  gateways_living:
    {type: int, unit: "{gateway}", brief: "Gateways that share the devices, this one included", attribute: gateway.living, examples: [3]}
  part:
    {type: string, brief: Which part of the gateway, attribute: gateway.part.name, values: [health, line, mqtt, page, peer, serve, state, store],
     note: "health: its own endpoint; line: a connection that is too slow for the readings of its devices; page: its page for browsers;
     peer: a seed that it cannot join; serve: an address at which it cannot listen for Modbus clients;
     state: a file that it keeps over restarts; store: the folder for what the collector has not taken yet"}
  about:
    {type: string, brief: "The part's address, path or name", attribute: gateway.part.about, cardinality: high, examples: ["127.0.0.1:8080"]}
  part_failure: {key: failure, type: exception, brief: What the part fails with}
  since_failing:
    {type: int, unit: ns, brief: Time for which it did not work, attribute: gateway.part.failed_for, examples: [5000000000]}
  uptime: {type: int, unit: ns, brief: Time since it started, attribute: gateway.uptime, examples: [60000000000]}
  since_silent:
    {type: int, unit: ns, brief: Time for which the device gave no values, attribute: gateway.device.silent_for, examples: [5000000000]}

  client: {type: string, brief: Address of a Modbus client that uses the gateway, attribute: gateway.client.address, examples: [127.0.0.1]}
  listens_at: {type: string, brief: Where the gateway listens for it, attribute: gateway.client.listen_addr, examples: ["127.0.0.1:5020"]}
  client_reason:
    {key: reason, type: string, brief: Why the client was disconnected, attribute: gateway.client.reason, cardinality: high,
     examples: [what it sends is no Modbus/TCP]}
  answer_source:
    {key: source, type: string, brief: Where the answer comes from, attribute: gateway.client.source, values: [memory, joined, request, refused],
     note: "memory: an answer that the device gave before; joined: the request of another client; request: one to the device; refused: an exception"}
  answer_time: {type: int, unit: ns, brief: Time until the client got its answer, attribute: gateway.client.waited, examples: [180000]}

  writer:
    {type: string, brief: "Who asked for the value: the address of a Modbus client, or a user of this machine", attribute: gateway.write.writer,
     examples: [127.0.0.1, "operator, by heliograph gateway write"]}
  old: {type: string, brief: What the device held before, attribute: gateway.write.old, cardinality: high, examples: ["5000"]}
  new: {type: string, brief: What it holds now, attribute: gateway.write.new, cardinality: high, examples: ["3000"]}
  wanted: {key: new, type: string, brief: What it was to hold, attribute: gateway.write.wanted, cardinality: high, examples: ["99999"]}
  write_reason:
    {key: reason, type: string, brief: "Why it was written, or refused", attribute: gateway.write.reason, cardinality: high,
     examples: [the grid operator asks for it]}

  missing_reason:
    {key: reason, type: string, brief: Why there is no value, attribute: gateway.value.reason, cardinality: high,
     examples: [the device says that it has none]}
  doubt:
    {type: string, brief: "Why the value cannot be right, and which change of the device file would make it so", attribute: gateway.value.doubt,
     cardinality: high, examples: ["frequency is 500 Hz: a grid has 50 or 60 Hz; with a scale 10 times smaller it would be 50 Hz"]}
  since_missing:
    {type: int, unit: ns, brief: Time for which the value was missing, attribute: gateway.value.missing_for, examples: [5000000000]}
  raised_now: {type: int, unit: "{alarm}", brief: "1 while the alarm is raised, else 0", attribute: gateway.alarm.raised_now, examples: [1]}
  failing_now:
    {type: int, unit: "{group}", brief: "1 while the group gives no values, else 0", attribute: gateway.device.failing_now, examples: [0]}
  parts_failing:
    {type: int, unit: "{part}", brief: Parts of this kind that do not work now, attribute: gateway.part.failing_now, examples: [0]}
  readings: {type: int, unit: "{reading}", brief: Readings of devices, attribute: gateway.readings.count, examples: [2000]}
  drop_reason:
    {type: string, brief: Why they were dropped, attribute: gateway.readings.reason, examples: ["the limits of `keep` are reached"]}
  refused_now:
    {type: int, unit: "{file}", brief: "1 while the gateway goes on with an old file, since the new one is wrong, else 0",
     attribute: gateway.reload.refused_now, examples: [0]}

events:
  gateway.started:
    {brief: A gateway has started, measurements: [devices_configured], metadata: [gateway, "listens?"]}
  gateway.stopped:
    {brief: A gateway stops; its devices have been given up, measurements: [uptime], metadata: [gateway]}
  gateway.reloaded:
    {brief: A gateway has read its file again, measurements: [devices_configured], metadata: [gateway]}
  gateway.reload.refused:
    brief: A gateway was told to read its file again, and goes on with what it had, since the file is wrong
    metadata: [gateway, faults]
    severity: error
  gateway.share:
    brief: The devices have been shared out anew
    measurements: [devices_polled, gateways_living]
    metadata: [gateway]
  gateway.peer.differs:
    brief: The file of another gateway differs from this one's in some devices
    metadata: [gateway, peer, "devices?"]
    severity: warn
    note: Until both files agree, neither gateway stands in for the other one's device

  gateway.part.failing:
    brief: A part of the gateway does not work; the rest does, and it is tried again
    metadata: [gateway, part, about, part_failure]
    severity: warn
  gateway.part.recovered:
    brief: A part of the gateway works again
    measurements: [since_failing]
    metadata: [gateway, part, about]

  gateway.readings.dropped:
    brief: Readings that the MQTT broker had not confirmed were dropped, the oldest first
    measurements: [readings]
    metadata: [drop_reason]
    severity: warn

  # --- devices ---
  gateway.device.taken: {brief: A gateway polls a device from now on, metadata: [gateway, device, move]}
  gateway.device.given_up: {brief: A gateway polls a device no more, metadata: [gateway, device, move]}
  gateway.device.failing:
    brief: A device gives no values any more
    metadata: [gateway, device, group, failure]
    severity: warn
  gateway.device.recovered:
    brief: A device gives values again
    measurements: [since_silent]
    metadata: [gateway, device, group]
  # Each value as a log event would be a second copy of the metric.
  gateway.device.value:
    brief: "A value was read that is another than before, or the same for a while; system_time is when it was read"
    measurements: [value, system_time]
    metadata: [device, mapping, "value_unit?"]
    severity: debug
    log: false

  gateway.device.changed:
    brief: "A state, a text or the bits of a device are others than before, or were read for the first time"
    metadata: [device, mapping, present, "before?"]
  gateway.device.warned:
    brief: A device has set alarm bits
    metadata: [device, mapping, alarm_bits, present, "before?"]
    severity: warn
  gateway.device.status:
    brief: "Whether a device is in a state, or has set a bit; system_time is when it was read"
    measurements: [state_now, system_time]
    metadata: [device, mapping, state, state_kind]
    severity: debug
    log: false

  gateway.value.missing:
    brief: "A device still answers, but no longer has one of its values"
    metadata: [device, mapping, missing_reason]
    severity: warn
  gateway.value.returned:
    brief: A value that was missing is there again
    measurements: [since_missing]
    metadata: [device, mapping]
  gateway.value.doubted:
    brief: "A value cannot be right, perhaps since the device file is wrong; reported once, and the value stays as it is"
    metadata: [device, mapping, doubt]
    severity: warn
  # Ends series of gateway.device.value. The events that say why are log events.
  gateway.value.ended:
    brief: The last value is no longer the present one; without a mapping, that holds for all values of the device
    metadata: [device, "mapping?"]
    severity: debug
    log: false

  # --- Modbus clients that use devices through the gateway ---
  # No log events: some clients connect anew for each request.
  gateway.client.connected:
    {brief: A Modbus client has connected to the gateway, metadata: [client, listens_at], severity: debug, log: false}
  gateway.client.disconnected: {brief: A Modbus client has left, metadata: [client, listens_at], severity: debug, log: false}
  gateway.client.refused:
    brief: "The gateway has disconnected a Modbus client; reported once for each client and reason"
    metadata: [client, listens_at, client_reason]
    severity: warn
  gateway.client.served:
    brief: A Modbus client got an answer
    measurements: [answer_time]
    metadata: [device, client, answer_source]
    severity: debug
    log: false

  # --- values that are written to devices ---
  gateway.write.done:
    brief: A value of a device was changed
    metadata: [device, mapping, writer, old, new, "write_reason?"]
  gateway.write.refused:
    brief: "A value was not written; reported once an hour for each writer and kind of reason"
    metadata: [device, mapping, writer, wanted, write_reason]
    severity: warn
  gateway.write.reverted:
    brief: "A lease has ended without renewal, and the device has its safe value"
    metadata: [device, mapping, writer, old, new]
    severity: warn
  gateway.write.overruled:
    brief: "Another program changes a value that was written; the gateway leaves it alone from now on"
    metadata: [device, mapping, writer, old, new]
    severity: warn

  # --- alarms: every gateway executes them, also those that do not poll the device ---
  gateway.alarm.raised:
    brief: A value has gone beyond a limit of its device file
    measurements: [value, limit]
    metadata: [gateway, device, mapping, side, told_by, "value_unit?"]
    severity: error
  gateway.alarm.cleared:
    brief: A value is within its limits again
    measurements: [value, limit]
    metadata: [gateway, device, mapping, side, told_by, "value_unit?"]

  # --- what holds now: metrics are made of these, and alerts that last as long as their cause ---
  gateway.state.alarm:
    brief: Whether an alarm is raised; executed by the gateway that polls the device, when it knows and when it changes
    measurements: [raised_now]
    metadata: [device, mapping, side]
    severity: debug
    log: false
  gateway.state.device:
    brief: Whether a group of a device gives no values; executed by the gateway that polls the device
    measurements: [failing_now]
    metadata: [device, group]
    severity: debug
    log: false
  gateway.state.part:
    brief: How many parts of one kind do not work
    measurements: [parts_failing]
    metadata: [part]
    severity: debug
    log: false
  gateway.state.file:
    brief: Whether the gateway goes on with an old file
    measurements: [refused_now]
    severity: debug
    log: false
  gateway.state.peers:
    brief: How many gateways have another file than this one
    measurements: [peers_differing]
    severity: debug
    log: false
  gateway.device.alarm:
    brief: An alarm has been raised by the gateway that polls the device, which alone executes this
    metadata: [device, mapping, side]
    severity: debug
    log: false

metrics:
  gateway.device.value:
    brief: "What devices measure, in the unit that the point names"
    instrument: last_value
    event: gateway.device.value
    measurement: value
    tags: [device, mapping, value_unit]
    # A value counts for the time at which it was read, also if the collector was away for days.
    readings: true
    cardinality_limit: 20000
    # Another gateway has its values from then on, or there is none any more.
    ended_by: [gateway.device.given_up, gateway.value.ended]
  gateway.device.status:
    brief: "1 for the state that a device is in and for each bit that it has set, 0 for the others"
    instrument: last_value
    event: gateway.device.status
    measurement: state_now
    tags: [device, mapping, state, state_kind]
    readings: true
    cardinality_limit: 20000
    ended_by: [gateway.device.given_up, gateway.value.ended]
  gateway.device.count:
    {brief: Devices that this gateway polls, instrument: last_value, event: gateway.share, measurement: devices_polled}
  gateway.living.count:
    brief: Gateways that share the devices
    instrument: last_value
    event: gateway.share
    measurement: gateways_living
    # A gateway counts itself, so this is seen where none reports any more.
    alert: {below: 1, for: 5m, severity: critical, summary: No gateway reports any more; nothing reads its devices}
  gateway.device.takeovers:
    {brief: Devices taken, instrument: counter, event: gateway.device.taken, unit: "{device}", tags: [move]}
  gateway.device.failures:
    brief: Times that a device ceased to give values
    instrument: counter
    event: gateway.device.failing
    unit: "{failure}"
    tags: [device, error.type]
  gateway.device.failing:
    brief: "1 while a group of a device gives no values, else 0"
    instrument: last_value
    event: gateway.state.device
    measurement: failing_now
    tags: [device, group]
    cardinality_limit: 20000
    ended_by: gateway.device.given_up
    alert: {above: 0, for: 0s, severity: warning, summary: A device of the fleet gives no values}
  gateway.value.losses:
    brief: "Times that values of a device ceased to be known, one or all at once"
    instrument: counter
    event: gateway.value.ended
    unit: "{loss}"
    tags: [device]
  gateway.client.requests:
    brief: Requests of Modbus clients
    instrument: counter
    event: gateway.client.served
    unit: "{request}"
    tags: [device, client, answer_source]
  gateway.client.duration:
    {brief: Time until Modbus clients got their answers, instrument: histogram, event: gateway.client.served, measurement: answer_time, unit: s,
     tags: [device]}
  gateway.writes:
    {brief: Changes of values, instrument: counter, event: gateway.write.done, unit: "{write}", tags: [device, mapping]}
  gateway.write.refusals:
    {brief: "Writes that were refused, as far as they were reported", instrument: counter, event: gateway.write.refused, unit: "{refusal}",
     tags: [device]}
  gateway.reload.refusals:
    brief: Times that a gateway could not read its file again
    instrument: counter
    event: gateway.reload.refused
    unit: "{refusal}"
  gateway.reload.refused:
    brief: "1 while the gateway goes on with an old file, since the new one is wrong, else 0"
    instrument: last_value
    event: gateway.state.file
    measurement: refused_now
    alert: {above: 0, for: 0s, severity: warning, summary: A gateway goes on with an old file since the new one is wrong}
  gateway.client.connections:
    {brief: Connections that Modbus clients have made, instrument: counter, event: gateway.client.connected, unit: "{connection}", tags: [client]}
  gateway.client.disconnections:
    {brief: Connections that Modbus clients have ended, instrument: counter, event: gateway.client.disconnected, unit: "{connection}", tags: [client]}
  gateway.readings.dropped:
    brief: Readings that the MQTT broker never got
    instrument: sum
    event: gateway.readings.dropped
    measurement: readings
    unit: "{reading}"
  gateway.part.failures:
    brief: Times that a part of the gateway ceased to work
    instrument: counter
    event: gateway.part.failing
    unit: "{failure}"
    tags: [part, error.type]
  gateway.part.failing:
    brief: Parts of the gateway that do not work now
    instrument: last_value
    event: gateway.state.part
    measurement: parts_failing
    tags: [part]
    alert: {above: 0, for: 0s, severity: warning, summary: A part of a gateway does not work; its health says which}
  gateway.peer.differences:
    brief: Times that gateways found that they share out different devices
    instrument: counter
    event: gateway.peer.differs
    unit: "{difference}"
  gateway.peer.differing:
    brief: Gateways whose files differ from this one's now
    instrument: last_value
    event: gateway.state.peers
    measurement: peers_differing
    alert: {above: 0, for: 0s, severity: warning, summary: Gateways of one fleet have different files; a device that differs has no stand-in}
  gateway.alarms:
    brief: "Alarms raised, each counted by the gateway that polls the device"
    instrument: counter
    event: gateway.device.alarm
    unit: "{alarm}"
    tags: [device, mapping, side]
  gateway.alarm.active:
    brief: "1 while an alarm is raised, else 0; told by the gateway that polls the device"
    instrument: last_value
    event: gateway.state.alarm
    measurement: raised_now
    tags: [device, mapping, side]
    cardinality_limit: 20000
    ended_by: gateway.device.given_up
    alert: {above: 0, for: 0s, severity: critical, summary: A value is beyond a limit}
