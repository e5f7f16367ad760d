# yaml-language-server: $schema=./catalog.schema.json
# The toolkit's own events. They report everything that was lost, refused or broken.
catalog: heliograph
version: 0.1.0
brief: "The toolkit's own events: failing handlers, dropped data, contract violations, periodic measurements."
schema_url: https://heliograph.example/schemas/heliograph/0.1.0
stability: development

fields:
  # --- failing handlers ---
  event_name: {type: string, brief: Name of the event concerned, attribute: heliograph.event.name, examples: [shop.order.placed]}
  # An id is any hashable: often a fixed text, but it may hold an address or a uuid, so it must not become a metric's tag.
  handler_id: {type: any, brief: Id under which the handler was attached, attribute: heliograph.handler.id, cardinality: high, examples: [slow-reads]}
  # A configuration holds credentials and live objects as a rule: handlers see it, exporters do not.
  handler_config: {type: any, brief: Configuration given when the handler was attached, attribute: none, cardinality: high, sensitivity: sensitive}
  handler_events:
    {key: events, type: "string[]", brief: Every event the failing handler was attached to, attribute: heliograph.handler.events,
     cardinality: high, examples: [[shop.order.placed, shop.order.shipped]]}
  # The payload may hold what its own catalog calls sensitive. That catalog is not consulted here, so nothing of it is exported.
  failed_measurements:
    {key: measurements, type: map, brief: Measurements the handler failed on, attribute: none, cardinality: high, sensitivity: sensitive}
  failed_metadata: {key: metadata, type: map, brief: Metadata the handler failed on, attribute: none, cardinality: high, sensitivity: sensitive}
  on_failure:
    {type: string, brief: What heliograph did with the handler, attribute: heliograph.handler.on_failure, values: [detach, keep, quarantine]}

  # --- dropped data ---
  stream: {type: string, brief: Name of the stream, attribute: heliograph.stream.name, examples: [events-1]}
  stream_events:
    {key: events, type: "string[]", brief: Events of the stream, attribute: heliograph.stream.events, cardinality: high,
     examples: [[modboss.read.stop, modboss.write.stop]]}
  snapshots_dropped:
    {key: count, type: int, unit: "{snapshot}", brief: Snapshots dropped since the previous overflow event of this stream,
     attribute: heliograph.stream.dropped, examples: [1, 250]}
  capacity: {type: int, unit: "{snapshot}", brief: Snapshots the stream's buffer holds, attribute: heliograph.stream.capacity, examples: [1024]}
  lines_dropped:
    {key: count, type: int, unit: "{line}", brief: Lines that were not written since the previous such event, attribute: heliograph.jsonlines.dropped,
     examples: [1]}
  path:
    {type: string, brief: File that should have received the lines, attribute: heliograph.jsonlines.path, cardinality: high,
     examples: [events.jsonl]}
  # A word, not an exception: it shares its key with the standard field `reason`, not its type.
  drop_reason:
    {key: reason, type: string, brief: Why lines were dropped, attribute: heliograph.jsonlines.reason,
     values: [oversize, unencodable, write_failed, closed]}

  # --- contract violations ---
  problem_count:
    {key: count, type: int, unit: "{problem}", brief: Problems found in one event, attribute: heliograph.catalog.problem.count, examples: [1]}
  problems:
    {type: "string[]", brief: "What breaks the contract, one sentence each", attribute: heliograph.catalog.problems, cardinality: high,
     examples: [["measurements.count: expected int, got str"]]}
  catalog: {type: string, brief: Catalog that declares the event, attribute: heliograph.catalog.name, examples: [shop]}

  # --- the poller ---
  measurement_name:
    {key: name, type: string, brief: Name of the periodic measurement, attribute: heliograph.poller.measurement.name,
     examples: [heliograph.process.memory]}
  outcome:
    {type: string, brief: How one run of a measurement ended, attribute: heliograph.poller.outcome, values: [ok, error, timeout, overrun],
     note: "overrun: it ended well, but took longer than its period, so that runs were skipped"}
  failure_count: {key: count, type: int, unit: "{failure}", brief: "Failures reported by this event, always 1", attribute: none, examples: [1]}
  policy: {type: string, brief: What the poller does with a measurement that failed, attribute: heliograph.poller.policy, values: [keep, remove]}

  # --- the process ---
  # A number that only metrics carry needs no attribute name.
  rss: {type: int, unit: By, brief: Resident set size, attribute: none, examples: [48234496]}
  cpu_time: {type: int, unit: ns, brief: Processor time spent since the previous measurement, attribute: none, examples: [1200000]}
  open_files: {key: open, type: int, unit: "{file}", brief: Open file descriptors, attribute: none, examples: [23]}
  file_limit: {key: limit, type: int, unit: "{file}", brief: Descriptors the process may hold (soft limit), attribute: none, examples: [1024]}
  thread_count: {key: count, type: int, unit: "{thread}", brief: Living threads, attribute: none, examples: [4]}
  # Differences, not running totals: they add up to a true monotonic sum, whatever the backend does with restarts.
  collections: {type: int, unit: "{collection}", brief: Collections since the previous measurement, attribute: none, examples: [3]}
  collected: {type: int, unit: "{object}", brief: Objects collected since the previous measurement, attribute: none, examples: [412]}
  uncollectable: {type: int, unit: "{object}", brief: Objects found uncollectable since the previous measurement, attribute: none, examples: [0]}
  generation: {type: int, brief: Generation of the garbage collector, attribute: heliograph.process.gc.generation, values: [0, 1, 2]}
  latency: {type: int, unit: ns, brief: How late a due callback of the event loop ran, attribute: none, examples: [350000]}

  # --- the OpenTelemetry bridge ---
  signal: {type: string, brief: OpenTelemetry signal, attribute: heliograph.otel.signal, values: [traces, metrics, logs]}
  items_exported:
    {key: count, type: int, unit: "{item}", brief: "Spans, points or log events of one attempt", attribute: none, examples: [512]}
  export_result:
    {key: result, type: result, brief: "Ok, or an Error whose reason is a word such as timeout or http_503", attribute: none}
  items_dropped:
    {key: count, type: int, unit: "{item}", brief: "Spans, points or log events dropped since the previous such event",
     attribute: heliograph.otel.dropped, examples: [40]}
  export_drop_reason:
    {key: reason, type: string, brief: Why they were dropped, attribute: heliograph.otel.drop.reason,
     values: [queue_full, rejected, refused, unencodable, shutdown, store_full, disk_full, too_old, damaged],
     note: "rejected: the collector took the rest of the batch; refused: it will not take this batch, however often it is sent.
       Of data kept on the disk: store_full and too_old are your limits; disk_full: neither the disk nor memory had room; damaged: a file was"}
  queue_size: {key: size, type: int, unit: "{item}", brief: Items waiting to be exported, attribute: none, examples: [17]}
  queue_capacity: {key: capacity, type: int, unit: "{item}", brief: Items that may wait, attribute: none, examples: [20000]}
  kept_items: {key: items, type: int, unit: "{item}", brief: Items kept on the disk until the collector has them, attribute: none, examples: [4000]}
  kept_size: {key: size, type: int, unit: By, brief: Bytes that they take, attribute: none, examples: [46000]}
  kept_age: {key: age, type: int, unit: ns, brief: How long the oldest has waited, attribute: none, examples: [3600000000000]}
  kept_failing: {key: failing, type: int, unit: "1", brief: "1 if the disk takes nothing, else 0", attribute: none, examples: [0]}
  open_spans: {key: open, type: int, unit: "{span}", brief: Operations under way, attribute: none, examples: [3]}
  items_unusable:
    {key: count, type: int, unit: "{item}", brief: Items concerned since the previous such event, attribute: none, examples: [1]}
  unusable_reason:
    {key: reason, type: string, brief: What went wrong, attribute: heliograph.otel.unusable.reason,
     examples: [orphan, unmatched, missing],
     note: "Spans: orphan, unmatched, unreadable. Points: missing, not_finite and the like. Log events: unreadable."}

events:
  telemetry.handler.failure:
    brief: A handler raised an exception; the emitter and the other handlers were not affected
    measurements: [monotonic_time, system_time]
    metadata:
      - event_name
      - handler_id
      - handler_config
      - kind
      - reason
      - stacktrace
      - handler_events
      - failed_measurements
      - failed_metadata
      - on_failure
    severity: error

  heliograph.stream.overflow:
    brief: A stream's reader is too slow and its full buffer drops snapshots
    measurements: [snapshots_dropped, capacity]
    metadata: [stream, stream_events]
    severity: warn
    note: Executed when a buffer begins to drop, and once more when it has room again or closes, so that the counts add up
  heliograph.jsonlines.dropped:
    brief: The JSON lines handler could not write
    measurements: [lines_dropped]
    metadata: [path, drop_reason]
    severity: warn

  heliograph.catalog.violation:
    brief: An executed event is unknown or breaks its catalog's contract
    measurements: [problem_count]
    metadata: [event_name, problems, "catalog?"]
    severity: warn
    note: An event that no catalog declares has no `catalog`

  heliograph.poller.measurement:
    brief: A periodic measurement ran
    measurements: [duration]
    metadata: [measurement_name, outcome]
    severity: debug
    log: false                              # one per period and measurement: a metric, not a log
  heliograph.poller.failure:
    brief: A periodic measurement raised or took longer than its timeout
    measurements: [failure_count]
    metadata: [measurement_name, kind, reason, stacktrace, policy]
    severity: error

  # Periodic values make metrics; as log events they would only repeat them.
  heliograph.process.memory: {brief: Memory of the process, measurements: [rss], severity: debug, log: false}
  heliograph.process.files: {brief: File descriptors of the process, measurements: [open_files, "file_limit?"], severity: debug, log: false}
  heliograph.process.threads: {brief: Threads of the process, measurements: [thread_count], severity: debug, log: false}
  heliograph.process.gc:
    brief: Work of one generation of the garbage collector since the previous measurement
    measurements: [collections, collected, uncollectable]
    metadata: [generation]
    severity: debug
    log: false
    note: One event for each generation and poll; the first counts from the start of the process
  heliograph.process.loop_lag: {brief: Lateness of the event loop, measurements: [latency], severity: debug, log: false}
  heliograph.worker.cpu:
    brief: Processor time of a worker process
    measurements: [cpu_time]
    severity: debug
    log: false
    note: Executed by workers that share their metrics

  # Attempts and queues make metrics; a log event of each would be exported in its turn, and so on.
  heliograph.otel.export:
    {brief: One attempt to export a batch ended, measurements: [items_exported, duration], metadata: [signal, export_result],
     severity: debug, log: false}
  heliograph.otel.dropped:
    brief: Spans, points or log events were dropped and will never be exported
    measurements: [items_dropped]
    metadata: [signal, export_drop_reason]
    severity: warn
    note: Executed at most every half minute for each signal and reason while it goes on, so that the report does not cause further drops
  heliograph.otel.queue:
    {brief: How full a queue of the bridge is, measurements: [queue_size, queue_capacity], metadata: [signal], severity: debug, log: false}
  heliograph.otel.kept:
    brief: What is kept on the disk until the collector has it
    measurements: [kept_items, kept_size, kept_age, kept_failing]
    metadata: [signal]
    severity: debug
    log: false
  heliograph.otel.spans: {brief: Spans that the bridge has open, measurements: [open_spans], severity: debug, log: false}
  heliograph.otel.unusable:
    brief: Events could not be exported as their catalog says, or only in part
    measurements: [items_unusable]
    metadata: [signal, unusable_reason]
    severity: debug
    log: false

metrics:
  heliograph.handler.failures:
    brief: Handlers that raised
    instrument: counter
    event: telemetry.handler.failure
    unit: "{failure}"
    tags: [event_name, on_failure, error.type]
    # A detached handler is silent from then on: the first failure matters, and has to be seen at once.
    alert:
      {above: 0, over: 15m, for: 0s, severity: warning,
       summary: A telemetry handler raised; unless its owner chose otherwise it is detached}
  heliograph.stream.dropped_snapshots:
    brief: Snapshots that streams dropped because their readers were too slow
    instrument: sum
    event: heliograph.stream.overflow
    measurement: snapshots_dropped
    tags: [stream]
  heliograph.jsonlines.dropped_lines:
    brief: Lines that the JSON lines handler could not write
    instrument: sum
    event: heliograph.jsonlines.dropped
    measurement: lines_dropped
    tags: [drop_reason]
    alert: {above: 0, over: 5m, for: 5m, severity: warning, summary: Event lines are being lost; look at the disk and the line limit}
  heliograph.catalog.violations:
    brief: Events executed that break their contract
    instrument: counter
    event: heliograph.catalog.violation
    unit: "{violation}"
    tags: [event_name]
    alert: {above: 0, over: 10m, severity: info, summary: A component executes events that its catalog does not describe}
  heliograph.poller.measurement.duration:
    brief: Time one run of a periodic measurement took
    instrument: histogram
    event: heliograph.poller.measurement
    measurement: duration
    unit: s
    tags: [measurement_name, outcome]
    buckets: [0.0001, 0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]
  heliograph.poller.failures:
    brief: Periodic measurements that raised or timed out
    instrument: sum
    event: heliograph.poller.failure
    measurement: failure_count
    tags: [measurement_name, error.type]
    alert: {above: 0, over: 10m, for: 10m, severity: warning, summary: A periodic measurement keeps failing; its metrics stand still}
  heliograph.process.memory.usage:
    brief: Resident memory of the process
    instrument: last_value
    event: heliograph.process.memory
    measurement: rss
    workers: sum
  heliograph.process.cpu.time:
    {brief: Processor time spent, instrument: sum, event: heliograph.worker.cpu, measurement: cpu_time, unit: s}
  heliograph.process.file.count:
    {brief: Open file descriptors, instrument: last_value, event: heliograph.process.files, measurement: open_files, workers: sum}
  heliograph.process.file.limit:
    {brief: Descriptors the process may hold, instrument: last_value, event: heliograph.process.files, measurement: file_limit}
  heliograph.process.thread.count:
    {brief: Living threads, instrument: last_value, event: heliograph.process.threads, measurement: thread_count, workers: sum}
  heliograph.process.gc.collections:
    {brief: Garbage collections, instrument: sum, event: heliograph.process.gc, measurement: collections, tags: [generation]}
  heliograph.process.gc.collected_objects:
    {brief: Objects the garbage collector freed, instrument: sum, event: heliograph.process.gc, measurement: collected, tags: [generation]}
  heliograph.process.gc.uncollectable_objects:
    {brief: Objects the garbage collector could not free, instrument: sum, event: heliograph.process.gc, measurement: uncollectable,
     tags: [generation]}
  heliograph.process.loop.lag:
    brief: How late due callbacks of the event loop ran
    instrument: histogram
    event: heliograph.process.loop_lag
    measurement: latency
    unit: s
    buckets: [0.0001, 0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5]
    alert:
      {above: 0.25, quantile: 0.99, over: 5m, for: 5m, severity: warning,
       summary: "Something blocks the event loop; timers, pings and timeouts run late"}
  heliograph.otel.export.duration:
    brief: Time one attempt to export a batch took
    instrument: histogram
    event: heliograph.otel.export
    measurement: duration
    unit: s
    tags: [signal, error.type]
    alert:
      {above: 5, quantile: 0.95, over: 10m, for: 10m, severity: warning, summary: The collector is slow or away; queues fill up and then drop}
  heliograph.otel.exported_items:
    brief: Items of all attempts to export; those without error.type were taken
    instrument: sum
    event: heliograph.otel.export
    measurement: items_exported
    tags: [signal, error.type]
  heliograph.otel.dropped_items:
    brief: Items that were dropped and will never be exported
    instrument: sum
    event: heliograph.otel.dropped
    measurement: items_dropped
    tags: [signal, export_drop_reason]
    alert: {above: 0, over: 5m, for: 5m, severity: warning, summary: Telemetry is being lost; look at the collector and at the queue size}
  heliograph.otel.queue.size:
    {brief: Items waiting to be exported, instrument: last_value, event: heliograph.otel.queue, measurement: queue_size, tags: [signal], workers: sum}
  heliograph.otel.queue.capacity:
    {brief: Items that may wait, instrument: last_value, event: heliograph.otel.queue, measurement: queue_capacity, tags: [signal], workers: sum}
  heliograph.otel.kept.items:
    {brief: Items kept on the disk until the collector has them, instrument: last_value, event: heliograph.otel.kept, measurement: kept_items,
     tags: [signal], workers: sum}
  heliograph.otel.kept.size:
    {brief: Bytes kept on the disk until the collector has them, instrument: last_value, event: heliograph.otel.kept, measurement: kept_size,
     tags: [signal], workers: sum}
  heliograph.otel.kept.age:
    brief: How long the oldest of the data kept on the disk has waited
    instrument: last_value
    event: heliograph.otel.kept
    measurement: kept_age
    unit: s
    tags: [signal]
    workers: max
    alert: {above: 3600, for: 5m, severity: warning, summary: Data have waited for the collector for over an hour; at their limits they are dropped}
  heliograph.otel.kept.failing:
    brief: Whether the disk takes nothing that is to be kept
    instrument: last_value
    event: heliograph.otel.kept
    measurement: kept_failing
    tags: [signal]
    workers: max
    alert: {above: 0, for: 1m, severity: warning, summary: The disk takes no data that wait for the collector; look at its free space}
  heliograph.otel.span.open:
    {brief: Operations that the bridge has open, instrument: last_value, event: heliograph.otel.spans, measurement: open_spans, workers: sum}
  heliograph.otel.unusable_items:
    brief: Spans, points and log events that could not be exported as their catalog says
    instrument: sum
    event: heliograph.otel.unusable
    measurement: items_unusable
    tags: [signal, unusable_reason]
