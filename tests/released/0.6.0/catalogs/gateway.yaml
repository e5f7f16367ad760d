# yaml-language-server: $schema=./catalog.schema.json
# Events of `heliograph gateway` itself. Its Modbus and cluster traffic is covered by the modboss and partisan catalogs.
catalog: gateway
version: 0.1.5
brief: "A Modbus gateway: the devices that it polls, their values, and the alarms shared across the fleet."
schema_url: https://heliograph.example/schemas/gateway/0.1.5
stability: development

fields:
  gateway: {type: string, brief: Name of the gateway that emits the event, attribute: gateway.name, examples: [g1@127.0.0.1]}
  peer: {type: string, brief: Name of another gateway, attribute: gateway.peer.name, examples: [g2@127.0.0.1]}
  # The gateway file bounds the number of devices, and one series per device is intended.
  device: {type: string, brief: Name of the device, attribute: gateway.device.name, examples: [boiler-3]}
  mapping: {type: string, brief: Name of the measured value, attribute: gateway.device.mapping, examples: [flow_temp]}
  value_unit: {key: unit, type: string, brief: "Unit of the value, as specified in the device file", attribute: gateway.device.unit, examples: [Cel]}
  # The unit differs per mapping, so it is carried as a separate attribute.
  value: {type: float, unit: "{value}", brief: The value; true is 1 and false is 0, attribute: gateway.device.value, examples: [61.5]}
  state: {key: status, type: string, brief: Name of a state or bit, attribute: gateway.device.state, examples: [MPPT, OVER_TEMP]}
  state_kind:
    {key: kind, type: string, brief: Kind of state, attribute: gateway.device.state_kind, values: [state, bit, alarm],
     note: "state: one of several mutually exclusive states; bit: an independent flag; alarm: a bit that represents an alarm"}
  state_now:
    {type: int, unit: "{state}", brief: "1 while the state is active or the bit is set, otherwise 0", attribute: gateway.device.state_now,
     examples: [1]}
  present:
    {type: string, brief: "The current state or string, or the names of the set bits", attribute: gateway.device.present, cardinality: high,
     examples: [MPPT, "CABINET_OPEN, OVER_TEMP"]}
  before:
    {type: string, brief: "The previous value; absent if unknown, as after a restart", attribute: gateway.device.before,
     cardinality: high, examples: [STARTING, none]}
  alarm_bits:
    {key: bits, type: "string[]", brief: The newly set alarm bits, attribute: gateway.device.alarm_bits, cardinality: high,
     examples: [[OVER_TEMP]]}
  group: {type: string, brief: Name of the poll group, attribute: gateway.device.group, examples: [fast]}
  limit: {type: float, unit: "{value}", brief: The alarm limit, attribute: gateway.alarm.limit, examples: [75.0]}
  side: {type: string, brief: Whether the value is above or below the limit, attribute: gateway.alarm.side, values: [above, below]}
  told_by: {type: string, brief: Name of the gateway that polls the device, attribute: gateway.alarm.told_by, examples: [g2@127.0.0.1]}
  move:
    {type: string, brief: Why the device was taken or released, attribute: gateway.device.move, values: [start, share, reload, stop],
     note: "share: a rebalance, because another gateway joined or left"}
  listens:
    {type: "string[]", brief: Listen addresses for other gateways, attribute: gateway.listen_addrs, cardinality: high,
     examples: [["127.0.0.1:7200"]]}
  devices:
    {type: "string[]", brief: "Devices whose address, unit ID or schema differs between the two files, or that only one file has",
     attribute: gateway.peer.differences, cardinality: high, examples: [[boiler-3]]}
  peers_differing:
    {type: int, unit: "{gateway}", brief: Number of gateways whose file differs from this one's, attribute: gateway.peers.differing, examples: [0]}
  faults: {type: "string[]", brief: "Errors in the gateway file, one line each", attribute: gateway.faults, cardinality: high,
           examples: [["gateway.yaml:3:5: unknown key 'adress'"]]}
  failure: {type: exception, brief: The error that made the device fail}
  devices_configured: {type: int, unit: "{device}", brief: Number of configured devices, attribute: gateway.devices.configured, examples: [100]}
  devices_polled: {type: int, unit: "{device}", brief: Number of devices that this gateway polls, attribute: gateway.devices.polled, examples: [34]}
  gateways_living:
    {type: int, unit: "{gateway}", brief: "Number of live gateways, including this one", attribute: gateway.living, examples: [3]}
  part:
    {type: string, brief: The gateway component, attribute: gateway.part.name, values: [health, line, mqtt, page, peer, serve, state, store],
     note: "health: the health endpoint; line: a connection that is too slow for its devices' poll intervals; mqtt: the MQTT publisher;
     page: the web page; peer: a seed that cannot be joined; serve: a listen address for Modbus clients, or the command socket;
     state: a state file; store: the disk buffer's directory"}
  about:
    {type: string, brief: "The component's address, path or name", attribute: gateway.part.about, cardinality: high, examples: ["127.0.0.1:8080"]}
  part_failure: {key: failure, type: exception, brief: The component's error}
  since_failing:
    {type: int, unit: ns, brief: Duration of the failure, attribute: gateway.part.failed_for, examples: [5000000000]}
  uptime: {type: int, unit: ns, brief: Time since the gateway started, attribute: gateway.uptime, examples: [60000000000]}
  since_silent:
    {type: int, unit: ns, brief: Duration of the device's outage, attribute: gateway.device.silent_for, examples: [5000000000]}

  client: {type: string, brief: IP address of the Modbus client, attribute: gateway.client.address, examples: [127.0.0.1]}
  listens_at: {type: string, brief: Listen address to which the client connected, attribute: gateway.client.listen_addr, examples: ["127.0.0.1:5020"]}
  client_reason:
    {key: reason, type: string, brief: Why the client was rejected, attribute: gateway.client.reason, cardinality: high,
     examples: [it sent data that is not Modbus/TCP]}
  answer_source:
    {key: source, type: string, brief: Source of the response, attribute: gateway.client.source, values: [memory, joined, request, refused],
     note: "memory: the cache; joined: another client's concurrent request; request: a new request to the device; refused: an exception response"}
  answer_time: {type: int, unit: ns, brief: Response latency for the client, attribute: gateway.client.waited, examples: [180000]}

  writer:
    {type: string, brief: "Who requested the write, such as a Modbus client's address or a local user", attribute: gateway.write.writer,
     examples: [127.0.0.1, "operator, by heliograph gateway write"]}
  old: {type: string, brief: The previous value, attribute: gateway.write.old, cardinality: high, examples: ["5000"]}
  new: {type: string, brief: The new value, attribute: gateway.write.new, cardinality: high, examples: ["3000"]}
  wanted: {key: new, type: string, brief: The requested value, attribute: gateway.write.wanted, cardinality: high, examples: ["99999"]}
  write_reason:
    {key: reason, type: string, brief: Reason for the write or its rejection, attribute: gateway.write.reason, cardinality: high,
     examples: [requested by the grid operator]}
  drop_cause:
    {type: string, brief: "Whether the write waited too long, or a newer set point replaced it", attribute: gateway.write.drop_cause,
     values: [stale, superseded]}

  missing_reason:
    {key: reason, type: string, brief: Why the value is missing, attribute: gateway.value.reason, cardinality: high,
     examples: [the device reports that it has no value]}
  doubt:
    {type: string, brief: "Why the value is implausible, and which change to the device file would fix it", attribute: gateway.value.doubt,
     cardinality: high, examples: ["frequency is 500 Hz: a grid has 50 or 60 Hz; with a scale 10 times smaller it would be 50 Hz"]}
  since_missing:
    {type: int, unit: ns, brief: How long the value was missing, attribute: gateway.value.missing_for, examples: [5000000000]}
  raised_now: {type: int, unit: "{alarm}", brief: "1 while the alarm is raised, otherwise 0", attribute: gateway.alarm.raised_now, examples: [1]}
  failing_now:
    {type: int, unit: "{group}", brief: "1 while the poll group is failing, otherwise 0", attribute: gateway.device.failing_now, examples: [0]}
  missing_now:
    {type: int, unit: "{value}", brief: "1 while the value is missing, otherwise 0", attribute: gateway.value.missing_now, examples: [0]}
  parts_failing:
    {type: int, unit: "{part}", brief: Number of failing components of this kind, attribute: gateway.part.failing_now, examples: [0]}
  readings: {type: int, unit: "{reading}", brief: Number of device readings, attribute: gateway.readings.count, examples: [2000]}
  drop_reason:
    {type: string, brief: Why the readings were dropped, attribute: gateway.readings.reason, examples: ["the disk buffer's limits are reached"]}
  refused_now:
    {type: int, unit: "{file}", brief: "1 while the gateway runs with its previous configuration because a reload failed, otherwise 0",
     attribute: gateway.reload.refused_now, examples: [0]}

events:
  gateway.started:
    {brief: The gateway started, measurements: [devices_configured], metadata: [gateway, "listens?"]}
  gateway.stopped:
    {brief: The gateway released its devices and is shutting down, measurements: [uptime], metadata: [gateway]}
  gateway.reloaded:
    {brief: The gateway reloaded its file, measurements: [devices_configured], metadata: [gateway]}
  gateway.reload.refused:
    brief: "A reload failed because the file is invalid, so the gateway keeps its previous configuration"
    metadata: [gateway, faults]
    severity: error
    note: "`GatewayReloadRefusedHigh` fires until a reload succeeds"
  gateway.share:
    brief: The devices were rebalanced across the gateways
    measurements: [devices_polled, gateways_living]
    metadata: [gateway]
  gateway.peer.differs:
    brief: Another gateway configures some devices differently
    metadata: [gateway, peer, "devices?"]
    severity: warn
    note: "These devices do not fail over between the two gateways until the files match. If the difference persists, `GatewayPeerDifferingHigh`
      fires"

  gateway.part.failing:
    brief: A gateway component failed and is being retried; the others keep running
    metadata: [gateway, part, about, part_failure]
    severity: warn
    note: "If the failure persists, `GatewayPartFailingHigh` fires"
  gateway.part.recovered:
    brief: A gateway component recovered
    measurements: [since_failing]
    metadata: [gateway, part, about]

  gateway.readings.dropped:
    brief: The oldest buffered readings were dropped before the MQTT broker acknowledged them
    measurements: [readings]
    metadata: [drop_reason]
    severity: warn

  # --- devices ---
  gateway.device.taken: {brief: The gateway started polling a device, metadata: [gateway, device, move]}
  gateway.device.given_up: {brief: The gateway stopped polling a device, metadata: [gateway, device, move]}
  gateway.device.failing:
    brief: A device stopped providing the values of a poll group
    metadata: [gateway, device, group, failure]
    severity: warn
    note: "If the failure persists, `GatewayDeviceFailingHigh` fires"
  gateway.device.recovered:
    brief: A device is providing values again
    measurements: [since_silent]
    metadata: [gateway, device, group]
  # Not a log event, because that would duplicate the metric.
  gateway.device.value:
    brief: "A value changed, or an unchanged value is being repeated; system_time is when it was read"
    measurements: [value, system_time]
    metadata: [device, mapping, "value_unit?"]
    severity: debug
    log: false

  gateway.device.changed:
    brief: "A state, string or bit set changed, or was read for the first time"
    metadata: [device, mapping, present, "before?"]
  gateway.device.warned:
    brief: A device set alarm bits
    metadata: [device, mapping, alarm_bits, present, "before?"]
    severity: warn
    note: "No alert: devices also set alarm bits in normal operation, such as an inverter at dusk. Write a rule on `gateway.device.status` for the
      bits that matter"
  gateway.device.status:
    brief: Whether a device's state is active or its bit is set; system_time is when it was read
    measurements: [state_now, system_time]
    metadata: [device, mapping, state, state_kind]
    severity: debug
    log: false

  gateway.value.missing:
    brief: A value became unavailable although its device still responds
    metadata: [device, mapping, missing_reason]
    severity: warn
    note: "If it stays missing, `GatewayValueMissingHigh` fires"
  gateway.value.returned:
    brief: A missing value is available again
    measurements: [since_missing]
    metadata: [device, mapping]
  gateway.value.doubted:
    brief: "A value is implausible, possibly because the device file is wrong; it is reported once until it recovers, and exported unchanged"
    metadata: [device, mapping, doubt]
    severity: warn
    note: "No alert: this is a heuristic that helps with commissioning, and the value may be correct"
  # Ends series of gateway.device.value. Separate log events report the reason.
  gateway.value.ended:
    brief: "A series ended because its last value is stale; without a mapping, this applies to all of the device's values"
    metadata: [device, "mapping?"]
    severity: debug
    log: false

  # --- Modbus clients that use devices through the gateway ---
  # Not log events, because some clients reconnect for every request.
  gateway.client.connected:
    {brief: A Modbus client connected to the gateway, metadata: [client, listens_at], severity: debug, log: false}
  gateway.client.disconnected: {brief: A Modbus client disconnected, metadata: [client, listens_at], severity: debug, log: false}
  gateway.client.refused:
    brief: The gateway disconnected a Modbus client or denied it access to a device; reported once per client and reason
    metadata: [client, listens_at, client_reason]
    severity: warn
    note: "No alert: the gateway is working as configured, and any port scan would fire it"
  gateway.client.served:
    brief: The gateway responded to a Modbus client
    measurements: [answer_time]
    metadata: [device, client, answer_source]
    severity: debug
    log: false

  # --- values that are written to devices ---
  gateway.write.done:
    brief: A write changed a device's value
    metadata: [device, mapping, writer, old, new, "write_reason?"]
  gateway.write.adjusted:
    brief: "A device rounded, limited or reset a written value; `old` is the value that was written"
    metadata: [device, mapping, writer, old, new, write_reason]
  gateway.write.refused:
    brief: A write was rejected or failed; duplicates are suppressed for up to an hour
    metadata: [device, mapping, writer, wanted, write_reason]
    severity: warn
  gateway.write.dropped:
    brief: "A client's write was dropped before it was sent; `gateway.write.refused` logs the details, with a rate limit"
    metadata: [device, mapping, drop_cause]
    severity: debug
    log: false
  gateway.write.reverted:
    brief: "A lease expired, and the device has confirmed its safe value"
    metadata: [device, mapping, writer, old, new]
    severity: warn
    note: "No alert: a writer may let its lease expire on purpose, and the device is in its safe state"
  gateway.write.overruled:
    brief: "Another client overwrote a leased value, so the gateway gave up the lease"
    metadata: [device, mapping, writer, old, new]
    severity: warn
    note: "No alert: another client is allowed to take control"
  gateway.write.abandoned:
    brief: "The gateway gave up a lease, so the device may still hold the leased value, `old`, instead of the safe one, `new`"
    metadata: [write_reason, "device?", "mapping?", "writer?", "old?", "new?"]
    severity: warn
    note: "Check the device, and write the safe value if necessary. If the state file was unreadable, only the reason is known.
      No alert: this usually follows an operator's own change to the gateway file"

  # --- alarms: every gateway emits them, even those that do not poll the device ---
  gateway.alarm.raised:
    brief: A value crossed an alarm limit
    measurements: [value, limit]
    metadata: [gateway, device, mapping, side, told_by, "value_unit?"]
    severity: error
    note: "`GatewayAlarmActiveHigh` fires until the alarm is cleared"
  gateway.alarm.cleared:
    brief: A value returned to within its alarm limits, or a reload removed the limit or the value
    measurements: [value, limit]
    metadata: [gateway, device, mapping, side, told_by, "value_unit?"]

  # --- current state: the source of gauges, and of alerts that last as long as their cause ---
  gateway.state.alarm:
    brief: Whether an alarm is raised; the polling gateway emits this when it inherits a raised alarm, on the first evaluation and on every change
    measurements: [raised_now]
    metadata: [device, mapping, side]
    severity: debug
    log: false
  gateway.state.device:
    brief: Whether a poll group is failing; emitted by the polling gateway
    measurements: [failing_now]
    metadata: [device, group]
    severity: debug
    log: false
  gateway.state.value:
    brief: Whether a value is missing; emitted when it goes missing and when it returns
    measurements: [missing_now]
    metadata: [device, mapping]
    severity: debug
    log: false
  gateway.state.part:
    brief: Number of failing components of one kind
    measurements: [parts_failing]
    metadata: [part]
    severity: debug
    log: false
  gateway.state.file:
    brief: Whether the last reload failed
    measurements: [refused_now]
    severity: debug
    log: false
  gateway.state.peers:
    brief: Number of gateways whose file differs from this one's
    measurements: [peers_differing]
    severity: debug
    log: false
  gateway.device.alarm:
    brief: An alarm was raised; only the polling gateway emits this
    metadata: [device, mapping, side]
    severity: debug
    log: false

metrics:
  gateway.device.value:
    brief: "Values read from devices, in the unit given by each data point's attribute"
    instrument: last_value
    event: gateway.device.value
    measurement: value
    tags: [device, mapping, value_unit]
    # Each point keeps the time at which it was read, even after a collector outage of several days.
    readings: true
    cardinality_limit: 20000
    # The series ends when another gateway takes over the device, or the value becomes unavailable.
    ended_by: [gateway.device.given_up, gateway.value.ended]
  gateway.device.status:
    brief: "1 for a device's current state and for each set bit, 0 for the others"
    instrument: last_value
    event: gateway.device.status
    measurement: state_now
    tags: [device, mapping, state, state_kind]
    readings: true
    cardinality_limit: 20000
    ended_by: [gateway.device.given_up, gateway.value.ended]
  gateway.value.missing:
    brief: Missing values
    instrument: last_value
    event: gateway.state.value
    measurement: missing_now
    tags: [device, mapping]
    cardinality_limit: 20000
    ended_by: gateway.device.given_up
    alert:
      {above: 0, for: 5m, summary: One of a device's values is missing,
       note: "The device responds, but this value is unavailable, so its alarms aren't evaluated. The log event `gateway.value.missing` has the
         reason. If this model lacks the value, omit it from the group's `names`. If it is only absent at night, set `silent_hours`."}
  gateway.device.count:
    {brief: Number of devices that this gateway polls, instrument: last_value, event: gateway.share, measurement: devices_polled}
  gateway.living.count:
    brief: Number of live gateways
    instrument: last_value
    event: gateway.share
    measurement: gateways_living
    # Each gateway counts itself, so this alert only fires when none is reporting.
    alert:
      {below: 1, for: 5m, severity: critical, summary: No gateway of a site is reporting,
       note: "No current data arrives from any gateway with this service name. Check the site's power, its uplink and the gateway's process. If many
         sites are silent, check the collector first. A gateway that has only lost its uplink keeps polling, and delivers its disk buffer later.
         Also check its clock, because data with timestamps that are minutes off looks like silence. Give each site its own service name, because
         one live gateway hides the others."}
  gateway.device.takeovers:
    {brief: Number of times that the gateway started polling a device, instrument: counter, event: gateway.device.taken, unit: "{device}",
     tags: [move]}
  gateway.device.failures:
    brief: Number of times that one of a device's poll groups started failing
    instrument: counter
    event: gateway.device.failing
    unit: "{failure}"
    tags: [device, error.type]
  gateway.device.failing:
    brief: Failing poll groups
    instrument: last_value
    event: gateway.state.device
    measurement: failing_now
    tags: [device, group]
    cardinality_limit: 20000
    ended_by: gateway.device.given_up
    alert:
      {above: 0, for: 2m, severity: warning, labels: {alert_role: cause}, summary: A device is not providing values,
       note: "Polls of this group fail outside the device's silent hours. The log event `gateway.device.failing` has the error. Check the device's
         power, wiring and address."}
  gateway.value.losses:
    brief: Number of times that one or all of a device's values became unavailable
    instrument: counter
    event: gateway.value.ended
    unit: "{loss}"
    tags: [device]
  gateway.client.requests:
    brief: Number of requests from Modbus clients, except those for an unknown unit ID or denied by `allow`
    instrument: counter
    event: gateway.client.served
    unit: "{request}"
    tags: [device, client, answer_source]
  gateway.client.duration:
    {brief: Response latency for Modbus clients, instrument: histogram, event: gateway.client.served, measurement: answer_time, unit: s,
     tags: [device]}
  gateway.writes:
    {brief: Number of writes that changed a value, instrument: counter, event: gateway.write.done, unit: "{write}", tags: [device, mapping]}
  gateway.write.refusals:
    brief: "Number of reported write rejections, excluding suppressed duplicates"
    instrument: counter
    event: gateway.write.refused
    unit: "{refusal}"
    tags: [device]
    alert:
      {above: 2, over: 3h, summary: Writes to a device are repeatedly rejected,
       note: "Set points are not reaching this device. The log event `gateway.write.refused` has the writer, the value and the reason. The window is
         long because identical rejections count only once an hour."}
  gateway.write.drops:
    {brief: Number of clients' writes that were dropped before they were sent, instrument: counter, event: gateway.write.dropped,
     unit: "{write}", tags: [device, drop_cause]}
  gateway.reload.refusals:
    brief: Number of failed reloads
    instrument: counter
    event: gateway.reload.refused
    unit: "{refusal}"
  gateway.reload.refused:
    brief: Whether the last reload failed
    instrument: last_value
    event: gateway.state.file
    measurement: refused_now
    alert:
      {above: 0, for: 0s, severity: warning, summary: A gateway is running with its previous configuration because the new file is invalid,
       note: "The changes are not in effect, and a restart would fail. Fix the errors in the log event `gateway.reload.refused`, and reload again."}
  gateway.client.connections:
    {brief: Number of connections opened by Modbus clients, instrument: counter, event: gateway.client.connected, unit: "{connection}",
     tags: [client]}
  gateway.client.disconnections:
    {brief: Number of closed Modbus client connections, instrument: counter, event: gateway.client.disconnected, unit: "{connection}", tags: [client]}
  gateway.readings.dropped:
    brief: Number of readings dropped before they reached the MQTT broker
    instrument: sum
    event: gateway.readings.dropped
    measurement: readings
    unit: "{reading}"
    alert:
      {above: 0, over: 15m, summary: Readings for the MQTT broker are being dropped,
       note: "The buffer reached its limit before the broker acknowledged these readings. Check the connection to the broker, and then the buffer's
         limits."}
  gateway.part.failures:
    brief: Number of gateway component failures
    instrument: counter
    event: gateway.part.failing
    unit: "{failure}"
    tags: [part, error.type]
  gateway.part.failing:
    brief: Number of currently failing gateway components
    instrument: last_value
    event: gateway.state.part
    measurement: parts_failing
    tags: [part]
    alert:
      {above: 0, for: 2m, severity: warning, summary: A gateway component is failing; see /readyz for details,
       note: "The gateway keeps retrying this component while the others run. `/readyz` and the log event `gateway.part.failing` have its address
         and the error."}
  gateway.peer.differences:
    brief: Number of times that another gateway's file was found to differ
    instrument: counter
    event: gateway.peer.differs
    unit: "{difference}"
  gateway.peer.differing:
    brief: Number of gateways whose file currently differs from this one's
    instrument: last_value
    event: gateway.state.peers
    measurement: peers_differing
    alert:
      {above: 0, for: 5m, severity: warning, summary: "Gateways in one fleet have different files, so the affected devices have no failover",
       note: "The log event `gateway.peer.differs` names the other gateway and the devices. Deploy the same file to all gateways, and reload them."}
  gateway.alarms:
    brief: "Number of raised alarms, each counted by the polling gateway"
    instrument: counter
    event: gateway.device.alarm
    unit: "{alarm}"
    tags: [device, mapping, side]
    alert:
      {above: 0, over: 15m, labels: {alert_role: context}, summary: A value has recently been beyond a limit,
       note: "This includes an alarm that was raised and cleared between two exports, or during an outage, for which the example Alertmanager setup
         sends `GatewayAlarmMissed`. The log events `gateway.alarm.raised` and `gateway.alarm.cleared` have the times and the values."}
  gateway.alarm.active:
    brief: Raised alarms, as reported by the polling gateway
    instrument: last_value
    event: gateway.state.alarm
    measurement: raised_now
    tags: [device, mapping, side]
    cardinality_limit: 20000
    ended_by: gateway.device.given_up
    alert:
      {above: 0, for: 0s, severity: critical, summary: A value is beyond a limit,
       note: "The value has crossed a limit in the gateway file. Check the equipment. The log event `gateway.alarm.raised` has the value and the
         limit."}
