# yaml-language-server: $schema=./catalog.schema.json
# The four read and write spans match the twelve events of ModBoss 0.2.0 (Elixir), apart from their optional fields. The rest is heliograph's own.
catalog: modboss
version: 0.4.2
brief: Reads and writes of Modbus devices by mapping name.
schema_url: https://heliograph.example/schemas/modboss/0.4.2
stability: development
subject: [server_address, server_port, unit_id]

# ModBoss concepts (schemas, batches, attempts) are named modboss.*; concepts common to any Modbus client are named modbus.*.
# OpenTelemetry has no semantic conventions for Modbus yet, so heliograph defines the second namespace too.
fields:
  # --- operations ---
  schema: {type: string, brief: Name of the device's schema, attribute: modboss.schema, examples: [Thermostat]}
  # The list differs from caller to caller, so no metric uses it as a tag.
  names:
    {type: "string[]", brief: "Mapping names, in request order for an operation and in address order for a callback",
     attribute: modboss.names, cardinality: high, examples: [[outdoor_temp, setpoint]],
     note: 'Handlers receive a tuple, such as `("outdoor_temp", "setpoint")`, where ModBoss has a list'}
  # The context can hold anything that codecs need, including credentials and customer data, so it reaches handlers but is not exported.
  context:
    {type: map, brief: The caller's `context` option; empty by default, attribute: none, cardinality: high, sensitivity: sensitive}
  # The values read are application data. Telemetry only needs to know whether and how a call failed, which is exported as error.type.
  result:
    {type: result, brief: "`Ok(value)` or `Error(reason)`, with an operation's return value or a callback's raw values",
     cardinality: high, note: "A write's Ok holds None, where ModBoss has a bare ok"}

  # --- one request on the wire ---
  object_type:
    {type: string, brief: Modbus object type, attribute: modbus.object.type, values: [holding_register, input_register, coil, discrete_input]}
  # Addresses distinguish requests on spans, but would create a series each on a metric. (The name is not modbus.address, because an attribute
  # must not be the namespace of another.)
  starting_address: {type: int, brief: Starting address of the request, attribute: modbus.address.start, cardinality: high, examples: [40, 1000]}
  address_count:
    {type: int, unit: "{address}", brief: Number of addresses in the request, attribute: modbus.address.count, cardinality: high, examples: [12]}
  attempt: {type: int, brief: "Attempt number for this batch, from 1 to `max_attempts`", attribute: modboss.attempt.number, examples: [1]}
  max_attempts: {type: int, brief: Maximum number of attempts for this batch, attribute: modboss.attempt.limit, examples: [3]}

  # --- how much was attempted; a batch is a contiguous range of addresses of one object type ---
  batches:
    {type: int, unit: "{batch}", brief: "Batches attempted, including a failed one but not retries", attribute: modboss.batch.count, examples: [2]}
  total_attempts:
    {type: int, unit: "{attempt}", brief: "Callback invocations, including retries",
     attribute: modboss.attempt.count, examples: [3],
     note: 'ModBoss documents it as positive, but it is 0 for an empty request. With on_refusal="split", the parts of a rejected batch
       count as retries here, although each part starts with attempt 1'}
  objects_requested:
    {type: int, unit: "{object}", brief: "Registers, coils or inputs in the attempted batches, excluding gaps",
     attribute: modboss.object.count, examples: [24]}
  addresses_read:
    {type: int, unit: "{address}", brief: "Addresses in the attempted batches, including gaps but not retries", attribute: modboss.address.count,
     examples: [30]}
  gap_addresses_read: {type: int, unit: "{address}", brief: Gap addresses read and discarded, attribute: modboss.gap.address.count, examples: [6]}
  largest_gap: {type: int, unit: "{address}", brief: Largest single gap bridged, attribute: modboss.gap.largest, examples: [4]}

  # --- the device and its transport: set by a Device, but not by calls with plain functions ---
  server_address:
    {type: string, brief: "Host of the device or its gateway, or the name of the serial port", attribute: server.address,
     examples: [192.168.1.20, /dev/ttyUSB0]}
  server_port: {type: int, brief: Port of the device or its gateway; absent on a serial line, attribute: server.port, examples: [502]}
  network_transport:
    {type: string, brief: Transport that carries the frames, attribute: network.transport, values: [tcp, udp, serial]}
  network_protocol: {type: string, brief: "The protocol, always modbus", attribute: network.protocol.name, values: [modbus]}
  unit_id: {type: int, brief: "Modbus unit ID, from 0 to 255", attribute: modbus.unit.id, examples: [1]}
  function_code: {type: int, brief: Modbus function code of the request, attribute: modbus.function.code, examples: [3, 16]}
  function_name:
    {type: string, brief: Name of the Modbus function, attribute: modbus.function.name,
     values: [read_coils, read_discrete_inputs, read_holding_registers, read_input_registers, write_coil, write_register, write_coils,
              write_registers, mask_write_register]}
  exception_code: {type: int, brief: "Code of the exception response, from 1 to 255", attribute: modbus.exception.code, examples: [2]}

  client_address:
    {type: string, brief: Host of the client that sent the request; absent on a serial line, attribute: client.address, cardinality: high,
     examples: [192.168.1.7]}

  # --- undecodable and impossible values ---
  mapping: {type: string, brief: Name of the mapping, attribute: modboss.mapping, examples: [operating_state]}
  decode_failure:
    {key: failure, type: exception, brief: "The codec's exception, which names the mapping, its address and the registers"}
  impossible_value: {key: failure, type: exception, brief: "The error, which names the mapping and explains why its value is impossible"}
  missing_reason: {key: failure, type: exception, brief: "Why the value is missing: it was rejected, undecodable or impossible"}

  # --- links ---
  link: {type: string, brief: URL of the link, attribute: modboss.link.name, cardinality: high, examples: ["tcp://192.168.1.20:502"]}
  connect_time: {type: int, unit: ns, brief: Duration of the connection attempt, attribute: modboss.link.connect_time, examples: [1500000]}
  connected_time: {type: int, unit: ns, brief: How long the connection was open, attribute: modboss.link.connected_time, examples: [3600000000000]}
  tries: {type: int, unit: "{attempt}", brief: "Consecutive connection attempts, starting at 1", attribute: modboss.link.attempt, examples: [2]}
  end:
    type: string
    brief: >-
      Why the connection was closed: by this side (closed), by the peer (ended), by a reset (reset), after repeated timeouts (silence), or
      after an invalid or mismatched response (corrupt)
    attribute: modboss.link.end
    values: [closed, ended, reset, silence, corrupt]
  failure: {type: exception, brief: Why the connection attempt failed}
  queue_wait: {type: int, unit: ns, brief: Time spent queued behind other requests, attribute: modboss.link.queue_wait, examples: [250000]}
  pacing_wait: {type: int, unit: ns, brief: Time spent waiting for message spacing, attribute: modboss.link.pacing_wait, examples: [20000000]}
  response_time:
    {type: int, unit: ns, brief: Time from sending a request to receiving its response, attribute: modboss.link.response_time, examples: [8000000]}
  silent_time:
    {type: int, unit: ns, brief: Time since the unit's first unanswered request, attribute: modboss.unit.silent_time, examples: [90000000000]}
  request_error: {key: result, type: result, brief: "`Error(reason)`, where the reason is a word such as `timeout` or `illegal_data_address`"}

  # --- polling ---
  device: {type: string, brief: Name of the polled device, attribute: modboss.poll.device, examples: [boiler-3]}
  group: {type: string, brief: Name of the poll group, attribute: modboss.poll.group, examples: [fast]}
  lag: {type: int, unit: ns, brief: Delay between the cycle's scheduled and actual start, attribute: modboss.poll.lag, examples: [1200000]}
  cycle_time: {type: int, unit: ns, brief: Duration of the cycle, attribute: modboss.poll.cycle_time, examples: [2300000]}
  outcome: {type: result, brief: "`Ok(None)`, or `Error(reason)` if the cycle failed"}
  changes: {type: int, unit: "{value}", brief: Values that changed by more than their deadband, attribute: modboss.poll.changes, examples: [3]}
  misses: {type: int, unit: "{cycle}", brief: Cycles skipped while the previous one was running, attribute: modboss.poll.misses, examples: [1]}

# The first four are client spans. An operation represents the application's call to the device, and each callback is a child span that
# represents one Modbus request.
spans:
  modboss.read:
    brief: A read by mapping name, which may take several Modbus requests (original ModBoss span)
    kind: client
    metadata: [schema, names, context, "server_address?", "server_port?", "network_transport?", "network_protocol?", "unit_id?"]
    stop:
      measurements: [batches, total_attempts, objects_requested, addresses_read, gap_addresses_read, largest_gap]
      metadata: [result]
    note: Emitted only for valid calls, including empty ones, whose counts are all 0 (although ModBoss documents total_attempts as positive)
  modboss.write:
    brief: A write by mapping name, which may take several Modbus requests (original ModBoss span)
    kind: client
    metadata: [schema, names, context, "server_address?", "server_port?", "network_transport?", "network_protocol?", "unit_id?"]
    stop:
      measurements: [batches, total_attempts, objects_requested]
      metadata: [result]
    note: The span starts after encoding, so a value that cannot be encoded emits no event; all counts are 0 for an empty request
  modboss.read_callback:
    brief: One call of the read function, which sends one request for one batch (original ModBoss span)
    kind: client
    metadata:
      [schema, names, context, object_type, starting_address, address_count, attempt, max_attempts, "server_address?", "server_port?",
       "network_transport?", "network_protocol?", "unit_id?", "function_code?", "function_name?"]
    stop:
      measurements: [gap_addresses_read, largest_gap, "queue_wait?"]
      metadata: [result, "exception_code?"]
    note: "A response with the wrong number of values still emits stop, with the raw result; the operation then emits exception. Persistent failures
      fire `ModbusClientFailuresHigh` or `ModbossReadFailing`"
  modboss.write_callback:
    brief: One call of the write function, which sends one request for one batch (original ModBoss span)
    kind: client
    metadata:
      [schema, names, context, object_type, starting_address, address_count, attempt, max_attempts, "server_address?", "server_port?",
       "network_transport?", "network_protocol?", "unit_id?", "function_code?", "function_name?"]
    stop:
      measurements: ["queue_wait?"]
      metadata: [result, "exception_code?"]
    note: "object_type is documented with four values; only holding_register and coil can be written. Persistent failures fire
      `ModbusClientFailuresHigh` or `ModbossWriteFailing`"
  modboss.serve:
    brief: "One request handled by a pymodbus server, a simulator or a gateway"
    kind: server
    metadata:
      [object_type, starting_address, address_count, server_address, "server_port?", "client_address?", network_transport, network_protocol,
       unit_id, function_code, function_name]
    stop:
      metadata: [result, "exception_code?"]
    note: "The result is `Ok(None)`, or an error with the name of the exception response, or `unanswered` if the server sent no response. No alert:
      an exception response is the correct reply to an invalid request, and the client receives it"

events:
  # --- values ---
  # Such a value recurs on every read, so it is counted rather than logged. Polling reports when it goes missing and returns.
  modboss.value.undecoded:
    brief: A read omitted a value because its registers or bits could not be decoded
    metadata:
      [schema, mapping, object_type, starting_address, decode_failure, "server_address?", "server_port?", "network_transport?",
       "network_protocol?", "unit_id?"]
    severity: warn
    log: false
    note: "Emitted for reads with `on_decode_error=\"omit\"`, which is the default for polling; other reads raise"

  modboss.value.ignored:
    brief: "A read returned an impossible value, according to the schema or the gateway configuration"
    metadata: [schema, mapping, impossible_value, "server_address?", "server_port?", "network_transport?", "network_protocol?", "unit_id?"]
    severity: warn
    log: false

  # The write and its read-back both succeed, so no span reports this failure.
  modboss.verification.failed:
    brief: A device confirmed a write, but holds a different value
    metadata: [schema, mapping, "server_address?", "server_port?", "network_transport?", "network_protocol?", "unit_id?"]
    severity: warn
    note: "Emitted for each mapping that differs when a write with `verify=True` raises `VerifyError`. A read-back that fails is reported as a read"

  # --- links: the connections that carry the requests of one or more devices ---
  modboss.link.connected:
    brief: A link established a connection
    measurements: [connect_time, tries]
    metadata: [link, server_address, "server_port?", network_transport]
  modboss.link.disconnected:
    brief: A link's connection was closed
    measurements: [connected_time]
    metadata: [link, server_address, "server_port?", network_transport, end]
  modboss.link.reconnecting:
    brief: A link is reconnecting after a disconnect or a failed connection attempt
    measurements: [tries]
    metadata: [link, server_address, "server_port?", network_transport]
    log: false
  modboss.link.unreachable:
    brief: A link failed to connect
    measurements: [connect_time, tries]
    metadata: [link, server_address, "server_port?", network_transport, failure]
    severity: warn
  # Only delayed requests emit this, including those that are canceled in the queue.
  modboss.link.waited:
    brief: A request was delayed by earlier requests or by the link's message spacing
    measurements: [queue_wait, pacing_wait]
    metadata: [link, server_address, "server_port?", network_transport, unit_id]
    log: false

  # --- requests on the wire: unlike the callback spans, these exclude queueing, message spacing and connecting ---
  modboss.response.received:
    brief: A unit responded to a request on a link
    measurements: [response_time]
    metadata: [server_address, "server_port?", network_transport, unit_id]
    log: false
    note: "Includes exception responses, except for codes 10 and 11, which come from a gateway"
  modboss.request.failed:
    brief: A request got an exception response or no valid response
    metadata: [server_address, "server_port?", network_transport, "unit_id?", request_error]
    severity: warn
    log: false
    note: >-
      `unit_id` is absent if the connection failed (`lost` or `unreachable`), and for a unit's first two timeouts if they directly follow
      another unit's. A request that is canceled in the queue doesn't emit this, and a link's failed connection attempt emits `modboss.link.unreachable`

  # --- demotion: these aren't warnings, because many units are off every night ---
  modboss.unit.demoted:
    brief: A unit has stopped responding while others on its link respond, so it is polled less often
    metadata: [link, server_address, "server_port?", network_transport, unit_id]
    note: "`ModbusClientFailuresHigh` keeps firing for a polled unit while it is demoted"
  modboss.unit.restored:
    brief: A demoted unit has responded, so it is polled normally again
    measurements: [silent_time]
    metadata: [link, server_address, "server_port?", network_transport, unit_id]
  modboss.request.skipped:
    brief: A poll or another periodic read failed without being sent, because its unit is demoted
    metadata: [link, server_address, "server_port?", network_transport, unit_id, request_error]
    log: false
    note: "The result is that of the unit's latest request"

  # --- polling ---
  modboss.poll.cycle:
    brief: A poll group completed a cycle
    measurements: [lag, cycle_time, changes]
    metadata: [device, group, outcome]
    log: false
    note: "Persistent failures fire `ModbossReadFailing`"
  modboss.poll.missed:
    brief: A poll group skipped cycles because its previous cycle was still running
    measurements: [misses]
    metadata: [device, group]
    severity: warn
  modboss.poll.value_missing:
    brief: A value went missing from an otherwise successful poll
    metadata: [device, group, mapping, missing_reason]
    severity: warn
    note: "Emitted once when the value goes missing, not on every cycle. If it stays undecodable or impossible, `ModbossValuesUndecodedHigh` or
      `ModbossValuesIgnoredHigh` fires, and a new rejection fires `ModbossPollRejectionsHigh`"
  modboss.poll.value_rejected:
    brief: A poll lacks a value that the device used to provide, but has since rejected
    metadata: [device, group, mapping]
    severity: warn
    log: false
    note: "Emitted on every cycle, but not for registers that the device has rejected since the group's first poll"
  modboss.poll.value_returned:
    brief: A missing value of a poll group is available again
    metadata: [device, group, mapping]

metrics:
  # --- operations ---
  # Devices respond within milliseconds directly and within a second through a gateway, so the buckets add bounds below OpenTelemetry's 5 ms.
  modboss.read.duration:
    brief: Duration of a read by name, including all requests and retries
    instrument: histogram
    event: modboss.read
    measurement: duration
    unit: s
    tags: [schema, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert:
      - {above: 2.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: context}, summary: Reads by name have become slow,
         note: "Whole reads are slow, including their queueing and retries. Look for an alert that names a unit. If there is none, check how many
           batches each read needs."}
      - {when: failing, above: 0.1, for: 7m, drop: {error.type: [asyncio.exceptions.CancelledError, trio.Cancelled]}, labels: {alert_role: effect},
         summary: Reads keep failing,
         note: "Reads with this schema return errors. Check `error.type` in `modboss.read.duration`. For a `DecodeError`, a failed `modboss.read`
           span names the mapping."}
  modboss.write.duration:
    brief: Duration of a write by name, including all requests and retries
    instrument: histogram
    event: modboss.write
    measurement: duration
    unit: s
    tags: [schema, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert:
      - {above: 2.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: context},
         summary: Writes by name have become slow,
         note: "Whole writes are slow, including their queueing and retries. Look for an alert that names a unit, and check whether polling
           saturates the link."}
      - {when: failing, above: 0.1, for: 7m, drop: {error.type: [asyncio.exceptions.CancelledError, trio.Cancelled]}, summary: Writes keep failing,
         note: "Writes with this schema return errors, so a device may still have its old values. A failed `modboss.write` span has the unit, the
           names and the reason."}
  modboss.operation.exceptions:
    brief: "Reads and writes that were canceled, or raised because of a wrong value count, an oversized mapping, or a bug in a codec or callback"
    instrument: counter
    event: [modboss.read.exception, modboss.write.exception]
    unit: "{exception}"
    tags: [schema, error.type]
    # Device errors are reported as results and retried. Apart from cancellation, an exception indicates a bug, which persists until it is fixed.
    alert:
      {above: 0, over: 5m, drop: {error.type: [asyncio.exceptions.CancelledError, trio.Cancelled]}, severity: warning, labels: {alert_role: cause},
       summary: "Reads or writes raise exceptions; check the schema, its codecs and the device",
       note: "A codec or callback raised, or a device returned the wrong number of values. Read the exception on the failed span. Cancellations
         don't count."}

  modboss.values.undecoded:
    brief: Values omitted from reads because they could not be decoded
    instrument: counter
    event: modboss.value.undecoded
    unit: "{value}"
    tags: [schema, mapping]
    alert:
      {above: 0, over: 5m, for: 6m, summary: A value cannot be decoded; check its mapping,
       note: "The device responds, but reads omit this value. Compare its raw registers with the mapping's codec; an enum may lack an entry."}
  modboss.values.ignored:
    brief: Values omitted from reads because they are impossible
    instrument: counter
    event: modboss.value.ignored
    unit: "{value}"
    tags: [schema, mapping, server_address]
    # Occasional spikes are what the limits are for, so this needs about one impossible value per minute.
    alert:
      {above: 3, over: 5m, for: 10m, summary: A device keeps reporting an impossible value,
       note: "Reads keep omitting this value as impossible. Check the sensor, and then the mapping's `ignore_below`, `ignore_above` and `counter`."}
  modboss.verification.failures:
    brief: Written values that were read back differently
    instrument: counter
    event: modboss.verification.failed
    unit: "{value}"
    tags: [schema, mapping, server_address, server_port, unit_id]
    alert:
      {above: 1, over: 30m, summary: A device does not keep a written value,
       note: "The device confirms writes, but then reports another value. Check whether it is locked or in local mode, whether it limits the value,
         and whether another client writes it too."}

  # --- batching efficiency ---
  modboss.read.batches: {brief: Batches attempted by reads, instrument: sum, event: modboss.read.stop, measurement: batches, tags: [schema]}
  modboss.read.attempts:
    {brief: "Read requests sent, including retries", instrument: sum, event: modboss.read.stop, measurement: total_attempts, tags: [schema]}
  modboss.read.objects: {brief: Objects read by name, instrument: sum, event: modboss.read.stop, measurement: objects_requested, tags: [schema]}
  modboss.read.largest_gap:
    {brief: Largest gap that the latest read bridged, instrument: last_value, event: modboss.read.stop, measurement: largest_gap, tags: [schema]}
  modboss.write.batches: {brief: Batches attempted by writes, instrument: sum, event: modboss.write.stop, measurement: batches, tags: [schema]}
  modboss.write.attempts:
    {brief: "Write requests sent, including retries", instrument: sum, event: modboss.write.stop, measurement: total_attempts, tags: [schema]}
  modboss.write.objects:
    {brief: Objects written by name, instrument: sum, event: modboss.write.stop, measurement: objects_requested, tags: [schema]}

  # --- Modbus requests ---
  modbus.client.operation.duration:
    brief: Duration of a Modbus client request
    instrument: histogram
    event: [modboss.read_callback, modboss.write_callback]
    measurement: duration
    unit: s
    tags: [schema, object_type, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert:
      {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: effect},
       summary: "Requests are slow, including their time in the link's queue",
       note: "Either the device or the link's queue is slow. Compare `modbus.client.response.duration` with `modbus.client.queue.duration`."}
  # Every device has its own series, so this histogram has fewer buckets than the others.
  modbus.client.response.duration:
    brief: Response time of a unit without queueing
    instrument: histogram
    event: modboss.response.received
    measurement: response_time
    unit: s
    tags: [server_address, server_port, unit_id]
    buckets: [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]
    alert:
      {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: cause}, summary: A device responds slowly,
       note: "This unit takes long to respond, which delays the others on its link. Check its load, its other clients and the network."}
  modbus.client.failures:
    brief: Failed Modbus requests
    instrument: counter
    # Skipped reads count too. Otherwise, the alert would resolve between the rare requests to a demoted unit.
    event: [modboss.request.failed, modboss.request.skipped]
    unit: "{request}"
    tags: [server_address, server_port, unit_id, error.type]
    # One failure per minute is enough. `for` exceeds the window so that a single burst, such as the retries of one read, doesn't fire.
    alert:
      {above: 1, over: 3m, for: 5m, severity: warning, labels: {alert_role: cause}, summary: Requests to a device keep failing,
       note: "For `timeout`, check the unit's power, wiring and ID. For `corrupt`, check the serial settings and the termination. For an exception
         such as `illegal_data_address`, compare the schema with the device's manual."}
  modbus.client.requests:
    brief: Modbus requests started
    instrument: counter
    event: [modboss.read_callback.start, modboss.write_callback.start]
    unit: "{request}"
    tags: [schema, object_type]
  modbus.server.operation.duration:
    brief: Time a Modbus server took to handle a request
    instrument: histogram
    event: modboss.serve
    measurement: duration
    unit: s
    tags: [object_type, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
  modbus.server.requests:
    {brief: Requests received by a Modbus server, instrument: counter, event: modboss.serve.start, unit: "{request}", tags: [object_type]}
  modbus.client.retries:
    brief: Modbus requests that were retries
    instrument: counter
    event: [modboss.read_callback.start, modboss.write_callback.start]
    unit: "{retry}"
    tags: [schema, object_type]
    drop: {attempt: 1}
    alert:
      {above: 90, over: 15m, severity: warning, labels: {alert_role: context}, summary: Requests often need retries; check the link,
       note: "Many requests fail on their first attempt. `modbus.client.failures` shows the unit and the reason."}
  modbus.client.addresses:
    {brief: "Addresses read, including gaps", instrument: sum, event: modboss.read.stop, measurement: addresses_read, tags: [schema]}
  # Divide by the addresses read to get the share of traffic spent on bridging gaps.
  modbus.client.gap.addresses:
    {brief: Gap addresses read and discarded, instrument: sum, event: modboss.read.stop, measurement: gap_addresses_read, tags: [schema]}

  # --- links and polling ---
  modbus.client.queue.duration:
    brief: Time that delayed requests spent queued behind other requests on their link
    instrument: histogram
    event: modboss.link.waited
    measurement: queue_wait
    unit: s
    tags: [server_address, server_port]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert:
      {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: effect}, summary: A link is overloaded with requests,
       note: "Requests wait for others on the same link. Look for a unit that is slow or times out. If there is none, poll less often or read fewer
         values."}
  modbus.client.pacing.duration:
    brief: Time that delayed requests spent waiting for their link's message spacing
    instrument: histogram
    event: modboss.link.waited
    measurement: pacing_wait
    unit: s
    tags: [server_address, server_port]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
  modbus.client.connections.made:
    {brief: Connections established, instrument: counter, event: modboss.link.connected, unit: "{connection}", tags: [server_address, server_port]}
  modbus.client.connections.ended:
    brief: Connections lost or dropped, by reason
    instrument: counter
    event: modboss.link.disconnected
    unit: "{connection}"
    tags: [server_address, server_port, end]
    drop: {end: closed}
    alert:
      {above: 45, over: 15m, severity: warning, labels: {alert_role: context}, summary: A link keeps losing its connection,
       note: "This is harmless if the device closes idle connections and no request fails. Otherwise, check the device's connection limit and the
         network."}
  modbus.client.connections.retried:
    brief: Reconnection attempts
    instrument: counter
    event: modboss.link.reconnecting
    unit: "{attempt}"
    tags: [server_address, server_port]
  modbus.client.connections.failed:
    brief: Failed connection attempts
    instrument: counter
    event: modboss.link.unreachable
    unit: "{connection}"
    tags: [server_address, server_port]
    alert:
      {above: 0, over: 2m, for: 4m, severity: warning, labels: {alert_role: cause}, summary: A device cannot be reached,
       note: "Connections to this address keep failing. Check the device's power and the network, or the serial adapter. The log event
         `modboss.link.unreachable` has the operating system's error."}
  modboss.poll.lag:
    brief: Delay between the scheduled and actual start of poll cycles
    instrument: histogram
    event: modboss.poll.cycle
    measurement: lag
    unit: s
    tags: [group]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert:
      {above: 0.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: context},
       summary: Polling is late; the process or a link is overloaded,
       note: "Poll cycles start late. Check the event loop's lag and the process's CPU usage."}
  modboss.poll.cycles:
    brief: Completed poll cycles
    instrument: counter
    event: modboss.poll.cycle
    unit: "{cycle}"
    tags: [group, error.type]
    alert:
      {when: stalled, summary: Polling has stopped,
       note: "The process is running, but this group no longer completes any cycle, not even a failed one. Check whether the polling task has exited
         or is stuck. If you removed the group on purpose, silence the alert for a day."}
  modboss.poll.misses:
    brief: Poll cycles skipped because the previous one was still running
    instrument: sum
    event: modboss.poll.missed
    measurement: misses
    tags: [group]
    # `for` is longer than that of the latency alerts, which name the unit or link and mute this one.
    alert:
      {above: 3, over: 5m, for: 12m, severity: warning, labels: {alert_role: effect},
       summary: Poll groups miss cycles; their interval is too short for the device,
       note: "Cycles take longer than the group's interval, so its values are older than intended. Look for a slow unit on the link, or increase the
         interval."}
  modboss.poll.rejections:
    brief: Polls that lacked a value because the device has started to reject it
    instrument: counter
    event: modboss.poll.value_rejected
    unit: "{value}"
    tags: [device, mapping]
    alert:
      {above: 0, over: 5m, for: 6m, summary: A device no longer provides a value,
       note: "The device rejected this value's registers, so polls now skip them. Check whether its firmware or configuration has changed, and then
         call `device.refusals.forget()` or correct the schema."}
  modboss.poll.changes:
    {brief: Values that changed, instrument: sum, event: modboss.poll.cycle, measurement: changes, tags: [group]}
