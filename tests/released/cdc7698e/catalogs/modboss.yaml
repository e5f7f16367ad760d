# yaml-language-server: $schema=./catalog.schema.json
# Four operations, twelve events: the events of ModBoss 0.2.0 (Elixir), measurement by measurement; and beyond it what links and polls say.
catalog: modboss
version: 0.2.0
brief: Reads and writes of Modbus devices by mapping name.
schema_url: https://heliograph.example/schemas/modboss/0.2.0
stability: development

# What belongs to ModBoss (schemas, batches, attempts) is named modboss.*; what any Modbus client could say is named modbus.*.
# OpenTelemetry has no conventions for Modbus, so the second namespace is ours until it has.
fields:
  # --- operations ---
  schema: {type: string, brief: Schema that names the device's objects, attribute: modboss.schema, examples: [Thermostat]}
  # Every caller has its own list, so no metric is split by it.
  names:
    {type: "string[]", brief: "Mapping names: of an operation in the caller's order, of a callback those of its batch by address",
     attribute: modboss.names, cardinality: high, examples: [[outdoor_temp, setpoint]]}
  # Callers put whatever their codecs need in here, credentials and customers included: handlers get it, exporters do not.
  context:
    {type: map, brief: The caller's own `context` option; empty when not given, attribute: none, cardinality: high, sensitivity: sensitive}
  # The values read are the application's data; what telemetry needs of a result is whether it failed, and with what: error.type.
  result:
    {type: result, brief: "`Ok(value)` or `Error(reason)`: of an operation what its caller gets, of a callback the raw values", attribute: none,
     cardinality: high, note: "A write's Ok holds None, where the original has a bare ok"}

  # --- one request on the wire ---
  object_type:
    {type: string, brief: Modbus object type, attribute: modbus.object.type, values: [holding_register, input_register, coil, discrete_input]}
  # Addresses tell one request from another on a span; on a metric they would be a series each. (Not modbus.address, since an attribute must
  # not be the namespace of another.)
  starting_address: {type: int, brief: First address of the request, attribute: modbus.address.start, cardinality: high, examples: [40, 1000]}
  address_count:
    {type: int, unit: "{address}", brief: "Addresses in the request, from 1", attribute: modbus.address.count, cardinality: high, examples: [12]}
  attempt: {type: int, brief: "Which attempt at this batch it is, from 1 to `max_attempts`", attribute: modboss.attempt.number, examples: [1]}
  max_attempts: {type: int, brief: Attempts that this batch may take, attribute: modboss.attempt.limit, examples: [3]}

  # --- how much was attempted; a batch is a contiguous range of addresses of one object type ---
  batches:
    {type: int, unit: "{batch}", brief: "Batches attempted, the failed one included, retries not", attribute: modboss.batch.count, examples: [2]}
  total_attempts:
    {type: int, unit: "{attempt}", brief: "Callback invocations, retries included; beyond `batches` they are retries",
     attribute: modboss.attempt.count, examples: [3], note: "Documented as positive, yet 0 for an empty request"}
  objects_requested:
    {type: int, unit: "{object}", brief: "Registers, coils or inputs covered by the attempted batches, gaps left out",
     attribute: modboss.object.count, examples: [24]}
  addresses_read:
    {type: int, unit: "{address}", brief: "Addresses of the attempted batches, gaps included, retries not", attribute: modboss.address.count,
     examples: [30]}
  gap_addresses_read: {type: int, unit: "{address}", brief: Gap addresses read and discarded, attribute: modboss.gap.address.count, examples: [6]}
  largest_gap: {type: int, unit: "{address}", brief: Largest single gap bridged, attribute: modboss.gap.largest, examples: [4]}

  # --- which device, and over what: on what a Device does, never on calls with bare functions ---
  server_address:
    {type: string, brief: "Host of the device or its gateway; of a serial line its port", attribute: server.address,
     examples: [192.168.1.20, /dev/ttyUSB0]}
  server_port: {type: int, brief: Port of the device or its gateway; absent on a serial line, attribute: server.port, examples: [502]}
  network_transport:
    {type: string, brief: What carries the frames, attribute: network.transport, values: [tcp, udp, serial]}
  network_protocol: {type: string, brief: "The protocol, always modbus", attribute: network.protocol.name, values: [modbus]}
  # A gateway has up to 247 units, and a metric would have a series for each.
  unit_id:
    {type: int, brief: "Device id of the unit behind the address, from 0 to 255", attribute: modbus.unit.id, cardinality: high, examples: [1]}
  function_code: {type: int, brief: Modbus function code of the request, attribute: modbus.function.code, examples: [3, 16]}
  function_name:
    {type: string, brief: Its name, attribute: modbus.function.name,
     values: [read_coils, read_discrete_inputs, read_holding_registers, read_input_registers, write_coil, write_register, write_coils,
              write_registers, mask_write_register]}
  exception_code: {type: int, brief: "Exception code that the device answered with, from 1 to 255", attribute: modbus.exception.code, examples: [2]}

  # --- values without meaning ---
  mapping: {type: string, brief: Name of the mapping, attribute: modboss.mapping, examples: [operating_state]}
  decode_failure:
    {key: failure, type: exception, brief: "The codec's exception, which names the mapping, its address and the registers"}
  missing_reason: {key: failure, type: exception, brief: "Why there is no value: the device refused it, or the registers have no meaning"}

  # --- links ---
  link: {type: string, brief: The link as a URL, attribute: modboss.link.name, cardinality: high, examples: ["tcp://192.168.1.20:502"]}
  connect_time: {type: int, unit: ns, brief: Time the connection took to be made, attribute: modboss.link.connect_time, examples: [1500000]}
  connected_time: {type: int, unit: ns, brief: Time the connection was there, attribute: modboss.link.connected_time, examples: [3600000000000]}
  tries: {type: int, unit: "{attempt}", brief: "Attempts in a row at this connection, from 1", attribute: modboss.link.attempt, examples: [2]}
  end:
    type: string
    brief: >-
      Why a connection ended: closed here; ended by the other side; reset; recycled here after a time without answers, or after octets that
      were no frame
    attribute: modboss.link.end
    values: [closed, ended, reset, silence, corrupt]
  failure: {type: exception, brief: Why no connection could be made}
  queue_wait: {type: int, unit: ns, brief: Time a request waited for those before it, attribute: modboss.link.queue_wait, examples: [250000]}
  pacing_wait: {type: int, unit: ns, brief: Time a request waited for the link's spacing, attribute: modboss.link.pacing_wait, examples: [20000000]}

  # --- polling ---
  device: {type: string, brief: Name of the polled device, attribute: modboss.poll.device, cardinality: high, examples: [boiler-3]}
  group: {type: string, brief: Name of the poll group, attribute: modboss.poll.group, examples: [fast]}
  lag: {type: int, unit: ns, brief: Time the cycle began after it was due, attribute: modboss.poll.lag, examples: [1200000]}
  cycle_time: {type: int, unit: ns, brief: Time the cycle took, attribute: modboss.poll.cycle_time, examples: [2300000]}
  outcome: {type: result, brief: "`Ok(None)`, or `Error(reason)` with the word of the failure"}
  changes: {type: int, unit: "{value}", brief: Values that changed by more than their dead band, attribute: modboss.poll.changes, examples: [3]}
  misses: {type: int, unit: "{cycle}", brief: Due times that passed while a cycle was under way, attribute: modboss.poll.misses, examples: [1]}

# All four are calls to another party, hence clients: an operation stands for the device as the application sees it, a callback for one
# request to it. A callback's span is the operation's child.
spans:
  modboss.read:
    brief: One call of read; it may need several Modbus requests
    kind: client
    metadata: [schema, names, context, "server_address?", "server_port?", "network_transport?", "network_protocol?", "unit_id?"]
    stop:
      measurements: [batches, total_attempts, objects_requested, addresses_read, gap_addresses_read, largest_gap]
      metadata: [result]
    note: Executed for valid calls only; an empty request executes it too, all counts 0 (total_attempts is documented as positive)
  modboss.write:
    brief: One call of write; it may need several Modbus requests
    kind: client
    metadata: [schema, names, context, "server_address?", "server_port?", "network_transport?", "network_protocol?", "unit_id?"]
    stop:
      measurements: [batches, total_attempts, objects_requested]
      metadata: [result]
    note: It starts after encoding, so that a value that cannot be encoded leaves no event; all counts are 0 for an empty request
  modboss.read_callback:
    brief: One invocation of the read function, that is one request for one batch
    kind: client
    metadata:
      [schema, names, context, object_type, starting_address, address_count, attempt, max_attempts, "server_address?", "server_port?",
       "network_transport?", "network_protocol?", "unit_id?", "function_code?", "function_name?"]
    stop:
      measurements: [gap_addresses_read, largest_gap]
      metadata: [result, "exception_code?"]
    note: A wrong number of values still gives stop, with the raw result; the operation then ends with exception
  modboss.write_callback:
    brief: One invocation of the write function, that is one request for one batch
    kind: client
    metadata:
      [schema, names, context, object_type, starting_address, address_count, attempt, max_attempts, "server_address?", "server_port?",
       "network_transport?", "network_protocol?", "unit_id?", "function_code?", "function_name?"]
    stop:
      metadata: [result, "exception_code?"]
    note: "object_type is documented with four values; only holding_register and coil can be written"

events:
  # --- values ---
  # A device that holds such a value holds it at each reading: a metric counts them, and polls say when it begins and ends.
  modboss.value.undecoded:
    brief: A read left out a value, since its registers or bits have no meaning in their encoding
    metadata:
      [schema, mapping, object_type, starting_address, decode_failure, "server_address?", "server_port?", "network_transport?",
       "network_protocol?", "unit_id?"]
    severity: warn
    log: false
    note: "Executed for reads with `on_decode_error=\"omit\"`, as polls make them; others raise"

  # --- links: what happens below the operations, where requests of many devices share a connection ---
  modboss.link.connected:
    brief: A link has a connection
    measurements: [connect_time, tries]
    metadata: [link, server_address, "server_port?", network_transport]
  modboss.link.disconnected:
    brief: A link's connection has ended
    measurements: [connected_time]
    metadata: [link, server_address, "server_port?", network_transport, end]
  modboss.link.reconnecting:
    brief: A link that had a connection, or failed to get one, tries again
    measurements: [tries]
    metadata: [link, server_address, "server_port?", network_transport]
    log: false
  modboss.link.unreachable:
    brief: A link could get no connection
    measurements: [connect_time, tries]
    metadata: [link, server_address, "server_port?", network_transport, failure]
    severity: warn
  # Only requests that had to wait say so: what the others took is in their callbacks' spans, and the four spans stay what they are.
  modboss.link.waited:
    brief: A request had to wait for those before it, or for the link's spacing, and is sent now
    measurements: [queue_wait, pacing_wait]
    metadata: [link, server_address, "server_port?", network_transport, unit_id]
    log: false

  # --- polling ---
  modboss.poll.cycle:
    brief: A poll group has been read once
    measurements: [lag, cycle_time, changes]
    metadata: [device, group, outcome]
    log: false
  modboss.poll.missed:
    brief: A poll group was due again before its last cycle had ended, so that it was left out
    measurements: [misses]
    metadata: [device, group]
    severity: warn
  modboss.poll.value_missing:
    brief: A value of a poll group is missing, while others arrive
    metadata: [device, group, mapping, missing_reason]
    severity: warn
    note: "Executed when it begins, not at each reading"
  modboss.poll.value_returned:
    brief: A value of a poll group that was missing is there again
    metadata: [device, group, mapping]

metrics:
  # --- what callers see ---
  # Device links answer within milliseconds on a wire and within a second through a gateway: finer than OpenTelemetry's bounds below 5 ms.
  modboss.read.duration:
    brief: Time one read by name took, all requests and retries included
    instrument: histogram
    event: [modboss.read.stop, modboss.read.exception]
    measurement: duration
    unit: s
    tags: [schema, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 2.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: Reads by name have become slow}
  modboss.write.duration:
    brief: Time one write by name took, all requests and retries included
    instrument: histogram
    event: [modboss.write.stop, modboss.write.exception]
    measurement: duration
    unit: s
    tags: [schema, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 2.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: Writes by name have become slow}
  modboss.operation.exceptions:
    brief: "Reads and writes that raised: a wrong count, a mapping larger than its limit, a fault in a codec or a callback"
    instrument: counter
    event: [modboss.read.exception, modboss.write.exception]
    unit: "{exception}"
    tags: [schema, error.type]
    # Device errors are results and get retried; an exception is a mistake somewhere, and stays until it is fixed.
    alert: {above: 0, over: 5m, for: 5m, severity: warning, summary: "Reads or writes raise; look at the schema, its codecs and the device"}

  modboss.values.undecoded:
    brief: "Values left out of readings, since their registers or bits have no meaning in their encoding"
    instrument: counter
    event: modboss.value.undecoded
    unit: "{value}"
    tags: [schema, mapping]

  # --- how well requests are planned ---
  modboss.read.batches: {brief: Batches attempted by reads, instrument: sum, event: modboss.read.stop, measurement: batches, tags: [schema]}
  modboss.read.attempts:
    {brief: "Requests made by reads, retries included", instrument: sum, event: modboss.read.stop, measurement: total_attempts, tags: [schema]}
  modboss.read.objects: {brief: Objects read by name, instrument: sum, event: modboss.read.stop, measurement: objects_requested, tags: [schema]}
  modboss.read.largest_gap:
    {brief: Largest gap that the latest read bridged, instrument: last_value, event: modboss.read.stop, measurement: largest_gap, tags: [schema]}
  modboss.write.batches: {brief: Batches attempted by writes, instrument: sum, event: modboss.write.stop, measurement: batches, tags: [schema]}
  modboss.write.attempts:
    {brief: "Requests made by writes, retries included", instrument: sum, event: modboss.write.stop, measurement: total_attempts, tags: [schema]}
  modboss.write.objects:
    {brief: Objects written by name, instrument: sum, event: modboss.write.stop, measurement: objects_requested, tags: [schema]}

  # --- what happens on the wire ---
  modbus.client.operation.duration:
    brief: Time one Modbus request took
    instrument: histogram
    event: [modboss.read_callback.stop, modboss.read_callback.exception, modboss.write_callback.stop, modboss.write_callback.exception]
    measurement: duration
    unit: s
    tags: [schema, object_type, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: Devices answer slowly}
  modbus.client.requests:
    brief: Modbus requests begun
    instrument: counter
    event: [modboss.read_callback.start, modboss.write_callback.start]
    unit: "{request}"
    tags: [schema, object_type]
  modbus.client.retries:
    brief: Modbus requests that were not the first attempt at their batch
    instrument: counter
    event: [modboss.read_callback.start, modboss.write_callback.start]
    unit: "{retry}"
    tags: [schema, object_type]
    drop: {attempt: 1}
    alert: {above: 30, over: 5m, for: 10m, severity: warning, summary: "Devices often fail at the first attempt; look at the link"}
  modbus.client.addresses:
    {brief: "Addresses read, gaps included", instrument: sum, event: modboss.read.stop, measurement: addresses_read, tags: [schema]}
  # Divided by the addresses read it says how much of the traffic bridging costs.
  modbus.client.gap.addresses:
    {brief: Gap addresses read and discarded, instrument: sum, event: modboss.read.stop, measurement: gap_addresses_read, tags: [schema]}

  # --- what links and polls say ---
  modbus.client.queue.duration:
    brief: "Time requests waited for those before them on the same link, of those that had to wait"
    instrument: histogram
    event: modboss.link.waited
    measurement: queue_wait
    unit: s
    tags: [server_address, server_port]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: A link is asked for more than it can carry}
  modbus.client.pacing.duration:
    brief: "Time requests waited for their link's spacing, of those that had to wait"
    instrument: histogram
    event: modboss.link.waited
    measurement: pacing_wait
    unit: s
    tags: [server_address, server_port]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
  modbus.client.connections.made:
    {brief: Connections made, instrument: counter, event: modboss.link.connected, unit: "{connection}", tags: [server_address, server_port]}
  modbus.client.connections.ended:
    brief: Connections ended, by why
    instrument: counter
    event: modboss.link.disconnected
    unit: "{connection}"
    tags: [server_address, server_port, end]
    drop: {end: closed}
    alert: {above: 15, over: 5m, for: 10m, severity: warning, summary: A link keeps losing its connection}
  modbus.client.connections.retried:
    brief: Attempts to get a connection again
    instrument: counter
    event: modboss.link.reconnecting
    unit: "{attempt}"
    tags: [server_address, server_port]
  modbus.client.connections.failed:
    brief: Connections that could not be made
    instrument: counter
    event: modboss.link.unreachable
    unit: "{connection}"
    tags: [server_address, server_port]
    alert: {above: 0, over: 5m, for: 5m, severity: warning, summary: A device cannot be reached}
  modboss.poll.lag:
    brief: Time poll groups begin after they are due
    instrument: histogram
    event: modboss.poll.cycle
    measurement: lag
    unit: s
    tags: [group]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 0.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: "Polling is late; the process or a link is overloaded"}
  modboss.poll.cycles:
    {brief: Poll cycles that have ended, instrument: counter, event: modboss.poll.cycle, unit: "{cycle}", tags: [group, error.type]}
  modboss.poll.misses:
    brief: Poll cycles left out because the one before was under way
    instrument: sum
    event: modboss.poll.missed
    measurement: misses
    tags: [group]
    alert: {above: 0, over: 5m, for: 10m, severity: warning, summary: "Poll groups miss cycles; their interval is too short for the device"}
  modboss.poll.changes:
    {brief: Values that changed, instrument: sum, event: modboss.poll.cycle, measurement: changes, tags: [group]}
