# yaml-language-server: $schema=./catalog.schema.json
# heliograph's self-telemetry: failures, dropped data and the health of the process.
catalog: heliograph
version: 0.1.4
brief: "heliograph's own events: handler failures, dropped data, catalog violations and periodic measurements."
schema_url: https://heliograph.example/schemas/heliograph/0.1.4
stability: development

fields:
  # --- failing handlers ---
  event_name: {type: string, brief: Name of the affected event, attribute: heliograph.event.name, examples: [shop.order.placed]}
  # An ID can be any hashable value, including an address or UUID, so it must not become a metric tag.
  handler_id: {type: any, brief: ID that the handler was attached with, attribute: heliograph.handler.id, cardinality: high, examples: [slow-reads]}
  # Configs often contain credentials and live objects, so they are passed to handlers but never exported.
  handler_config: {type: any, brief: Config that the handler was attached with, attribute: none, cardinality: high, sensitivity: sensitive}
  handler_events:
    {key: events, type: "string[]", brief: All events that the handler was attached to, attribute: heliograph.handler.events,
     cardinality: high, examples: [[shop.order.placed, shop.order.shipped]]}
  # The original event may have sensitive fields. Its catalog is not consulted here, so none of its fields are exported.
  failed_measurements:
    {key: measurements, type: map, brief: Measurements of the event that the handler failed on, attribute: none, cardinality: high,
     sensitivity: sensitive}
  failed_metadata:
    {key: metadata, type: map, brief: Metadata of the event that the handler failed on, attribute: none, cardinality: high, sensitivity: sensitive}
  on_failure:
    {type: string, brief: Failure policy that was applied to the handler,
     attribute: heliograph.handler.on_failure, values: [detach, keep, quarantine]}

  # --- dropped data ---
  stream: {type: string, brief: Name of the stream, attribute: heliograph.stream.name, examples: [events-1]}
  stream_events:
    {key: events, type: "string[]", brief: Events that the stream subscribes to, attribute: heliograph.stream.events, cardinality: high,
     examples: [[modboss.read.stop, modboss.write.stop]]}
  snapshots_dropped:
    {key: count, type: int, unit: "{snapshot}", brief: Snapshots dropped since the previous overflow event of this stream,
     attribute: heliograph.stream.dropped, examples: [1, 250]}
  capacity: {type: int, unit: "{snapshot}", brief: Capacity of the stream's buffer, attribute: heliograph.stream.capacity, examples: [1024]}
  lines_dropped:
    {key: count, type: int, unit: "{line}", brief: Lines dropped since the previous report, attribute: heliograph.jsonlines.dropped,
     examples: [1]}
  path:
    {type: string, brief: Path of the output file, attribute: heliograph.jsonlines.path, cardinality: high,
     examples: [events.jsonl]}
  # This shares its key with the standard field `reason`, but is a string rather than an exception.
  drop_reason:
    {key: reason, type: string, brief: Why lines were dropped, attribute: heliograph.jsonlines.reason,
     values: [oversize, unencodable, write_failed, closed]}

  # --- contract violations ---
  problem_count:
    {key: count, type: int, unit: "{problem}", brief: Problems found in one event, attribute: heliograph.catalog.problem.count, examples: [1]}
  problems:
    {type: "string[]", brief: Description of each violation, attribute: heliograph.catalog.problems, cardinality: high,
     examples: [["measurements.count: expected int, got str"]]}
  catalog: {type: string, brief: Catalog that declares the event, attribute: heliograph.catalog.name, examples: [shop]}

  # --- the poller ---
  measurement_name:
    {key: name, type: string, brief: Name of the periodic measurement, attribute: heliograph.poller.measurement.name,
     examples: [heliograph.process.memory]}
  outcome:
    {type: string, brief: Outcome of the run, attribute: heliograph.poller.outcome, values: [ok, error, timeout, overrun],
     note: "overrun: the run succeeded, but took longer than its period, so later runs were skipped"}
  failure_count: {key: count, type: int, unit: "{failure}", brief: "Failures reported by this event, always 1", attribute: none, examples: [1]}
  policy: {type: string, brief: Failure policy that was applied to the measurement, attribute: heliograph.poller.policy, values: [keep, remove]}

  # --- the process ---
  # Values that are only exported as metrics don't need an attribute name.
  rss: {type: int, unit: By, brief: Resident set size, attribute: none, examples: [48234496]}
  cpu_time: {type: int, unit: ns, brief: CPU time used since the previous measurement, attribute: none, examples: [1200000]}
  open_files: {key: open, type: int, unit: "{file}", brief: Open file descriptors, attribute: none, examples: [23]}
  file_limit: {key: limit, type: int, unit: "{file}", brief: Soft limit on open file descriptors, attribute: none, examples: [1024]}
  thread_count: {key: count, type: int, unit: "{thread}", brief: Number of live threads, attribute: none, examples: [4]}
  # These are deltas rather than running totals, so their sum stays monotonic when a process restarts.
  collections: {type: int, unit: "{collection}", brief: Collections since the previous measurement, attribute: none, examples: [3]}
  collected: {type: int, unit: "{object}", brief: Objects collected since the previous measurement, attribute: none, examples: [412]}
  uncollectable: {type: int, unit: "{object}", brief: Objects found uncollectable since the previous measurement, attribute: none, examples: [0]}
  generation: {type: int, brief: Generation of the garbage collector, attribute: heliograph.process.gc.generation, values: [0, 1, 2]}
  latency: {type: int, unit: ns, brief: Delay before the event loop ran a callback that was due, attribute: none, examples: [350000]}

  # --- the OpenTelemetry bridge ---
  signal: {type: string, brief: OpenTelemetry signal, attribute: heliograph.otel.signal, values: [traces, metrics, logs]}
  items_exported:
    {key: count, type: int, unit: "{item}", brief: "Spans, data points or log records in the export attempt", attribute: none, examples: [512]}
  export_result:
    {key: result, type: result, brief: "Ok, or an Error with a code such as timeout or http_503"}
  items_dropped:
    {key: count, type: int, unit: "{item}", brief: "Spans, data points or log records dropped since the previous report",
     attribute: heliograph.otel.dropped, examples: [40]}
  export_drop_reason:
    {key: reason, type: string, brief: Why the items were dropped, attribute: heliograph.otel.drop.reason,
     values: [queue_full, rejected, refused, unencodable, shutdown, store_full, disk_full, too_old, damaged, withheld],
     note: "rejected: the collector only accepted part of the batch; refused: it returned a non-retryable error for the whole batch.
       For the disk buffer, store_full and too_old: its size or age limit was reached; disk_full: both disk and memory were full;
       damaged: a file was corrupt. withheld: a processor or logging filter that may scrub the item failed, or a spawned worker lacks it"}
  queue_size: {key: size, type: int, unit: "{item}", brief: Items in the export queue, attribute: none, examples: [17]}
  queue_capacity: {key: capacity, type: int, unit: "{item}", brief: Capacity of the export queue, attribute: none, examples: [20000]}
  kept_items: {key: items, type: int, unit: "{item}", brief: Undelivered items in the disk buffer, attribute: none, examples: [4000]}
  kept_size: {key: size, type: int, unit: By, brief: Size of the undelivered data in the disk buffer, attribute: none, examples: [46000]}
  kept_age: {key: age, type: int, unit: ns, brief: Age of the oldest undelivered item, attribute: none, examples: [3600000000000]}
  kept_failing: {key: failing, type: int, unit: "1", brief: "1 if writes to the disk buffer are failing, otherwise 0", attribute: none, examples: [0]}
  uptime: {type: int, unit: ns, brief: Time since the bridge started; a forked process inherits it, attribute: none, examples: [3600000000000]}
  scheduled_time: {type: int, unit: ns, brief: Total duration of the latest run of each scheduled job, attribute: none, examples: [30000000000]}
  open_spans: {key: open, type: int, unit: "{span}", brief: Spans in progress, attribute: none, examples: [3]}
  items_unusable:
    {key: count, type: int, unit: "{item}", brief: Items affected since the previous report, attribute: none, examples: [1]}
  unusable_reason:
    {key: reason, type: string, brief: Why the items could not be exported as declared, attribute: heliograph.otel.unusable.reason,
     examples: [orphan, unmatched, missing],
     note: "Spans: orphan, unmatched, unreadable. Data points: missing, not_finite and others. Log records: unreadable.
       Events without a catalog: undeclared_name, undeclared_value."}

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
    brief: A stream dropped snapshots because its reader is too slow and its buffer is full
    measurements: [snapshots_dropped, capacity]
    metadata: [stream, stream_events]
    severity: warn
    note: "Emitted when an overflow starts, and again with the remaining count when the reader catches up or the stream closes. No alert: a stream
      is a live view that skips ahead by design, and exported telemetry is not affected"
  heliograph.jsonlines.dropped:
    brief: The JSON Lines handler dropped lines
    measurements: [lines_dropped]
    metadata: [path, drop_reason]
    severity: warn

  heliograph.catalog.violation:
    brief: An event is undeclared or does not conform to its catalog
    measurements: [problem_count]
    metadata: [event_name, problems, "catalog?"]
    severity: warn
    note: "`catalog` is omitted if no catalog declares the event"

  heliograph.poller.measurement:
    brief: A periodic measurement ran
    measurements: [duration]
    metadata: [measurement_name, outcome]
    severity: debug
    log: false                              # too frequent for a log record
  heliograph.poller.failure:
    brief: A periodic measurement raised an exception or timed out
    measurements: [failure_count]
    metadata: [measurement_name, kind, reason, stacktrace, policy, "event_name?"]
    severity: error
    note: "`event_name` is only present if the measurement's event has another name than the measurement"

  # Periodic values are exported as metrics, so log records would only duplicate them.
  heliograph.process.memory: {brief: Memory of the process, measurements: [rss], severity: debug, log: false}
  heliograph.process.files: {brief: File descriptors of the process, measurements: [open_files, "file_limit?"], severity: debug, log: false}
  heliograph.process.threads: {brief: Threads of the process, measurements: [thread_count], severity: debug, log: false}
  heliograph.process.gc:
    brief: Garbage collector activity in one generation since the previous measurement
    measurements: [collections, collected, uncollectable]
    metadata: [generation]
    severity: debug
    log: false
    note: Each poll emits one event per generation. The first poll counts from the start of the process
  heliograph.process.loop_lag: {brief: Event loop lag, measurements: [latency], severity: debug, log: false}
  heliograph.worker.cpu:
    brief: CPU time of a worker process
    measurements: [cpu_time]
    severity: debug
    log: false
    note: Only emitted with multiprocess metrics

  # These are exported as metrics only, because exporting a log record for each export would create a feedback loop.
  heliograph.otel.export:
    {brief: An attempt to export a batch finished, measurements: [items_exported, duration], metadata: [signal, export_result],
     severity: debug, log: false}
  heliograph.otel.dropped:
    brief: Spans, data points or log records were dropped and will never be exported
    measurements: [items_dropped]
    metadata: [signal, export_drop_reason]
    severity: warn
    note: Emitted at most every 30 seconds per signal and reason, so that the reports don't cause further drops
  heliograph.otel.queue:
    {brief: Utilization of an export queue, measurements: [queue_size, queue_capacity], metadata: [signal], severity: debug, log: false}
  heliograph.otel.kept:
    brief: State of the disk buffer
    measurements: [kept_items, kept_size, kept_age, kept_failing]
    metadata: [signal]
    severity: debug
    log: false
  heliograph.otel.spans: {brief: Spans that are in progress in the bridge, measurements: [open_spans], severity: debug, log: false}
  heliograph.otel.running: {brief: The bridge is running, measurements: [uptime], severity: debug, log: false}
  heliograph.otel.scheduled: {brief: The process has run a span with a schedule, measurements: [scheduled_time], severity: debug, log: false}
  heliograph.otel.unusable:
    brief: Events could not be fully exported as their catalog declares
    measurements: [items_unusable]
    metadata: [signal, unusable_reason]
    severity: debug
    log: false

metrics:
  heliograph.handler.failures:
    brief: Exceptions raised by handlers
    instrument: counter
    event: telemetry.handler.failure
    unit: "{failure}"
    tags: [event_name, on_failure, error.type]
    # A detached handler never fails again, so the alert has to fire on the first failure.
    alert:
      {above: 0, over: 15m, severity: warning, summary: "A telemetry handler raised an exception; by default, it is now detached",
       note: "The log event `telemetry.handler.failure` has the handler's ID and the stack trace. A detached handler stays detached after this alert
         resolves, so fix it and restart the process."}
  heliograph.stream.dropped_snapshots:
    brief: Snapshots that streams dropped because their readers were too slow
    instrument: sum
    event: heliograph.stream.overflow
    measurement: snapshots_dropped
    tags: [stream]
  heliograph.jsonlines.dropped_lines:
    brief: Lines that the JSON Lines handler could not write
    instrument: sum
    event: heliograph.jsonlines.dropped
    measurement: lines_dropped
    tags: [drop_reason]
    alert:
      {above: 0, over: 5m, severity: warning, summary: Event lines are being dropped; check the disk and the line size limit,
       note: "The JSON Lines file is missing events. For `write_failed`, check the disk and the permissions. For `oversize`, raise the line size
         limit."}
  heliograph.catalog.violations:
    brief: Emitted events that do not conform to their catalog
    instrument: counter
    event: heliograph.catalog.violation
    unit: "{violation}"
    tags: [event_name]
    alert:
      {above: 0, over: 10m, severity: info, summary: A component emits events that do not conform to its catalog,
       note: "The event's metrics may be incomplete. The log event `heliograph.catalog.violation` lists the problems; correct the code or the
         catalog."}
  heliograph.poller.measurement.duration:
    brief: Duration of a periodic measurement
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
    alert:
      {above: 0, over: 10m, severity: warning, summary: "A periodic measurement is failing, so its metrics are stale",
       note: "The measurement raised or timed out. The log event `heliograph.poller.failure` has the stack trace, and shows whether the measurement
         was removed."}
  heliograph.process.memory.usage:
    brief: Resident memory of the process
    instrument: last_value
    event: heliograph.process.memory
    measurement: rss
    workers: sum
  heliograph.process.cpu.time:
    {brief: CPU time used, instrument: sum, event: heliograph.worker.cpu, measurement: cpu_time, unit: s}
  heliograph.process.file.count:
    {brief: Open file descriptors, instrument: last_value, event: heliograph.process.files, measurement: open_files, workers: sum}
  heliograph.process.file.limit:
    {brief: Soft limit on open file descriptors, instrument: last_value, event: heliograph.process.files, measurement: file_limit}
  heliograph.process.thread.count:
    {brief: Number of live threads, instrument: last_value, event: heliograph.process.threads, measurement: thread_count, workers: sum}
  heliograph.process.gc.collections:
    {brief: Garbage collections, instrument: sum, event: heliograph.process.gc, measurement: collections, tags: [generation]}
  heliograph.process.gc.collected_objects:
    {brief: Objects the garbage collector freed, instrument: sum, event: heliograph.process.gc, measurement: collected, tags: [generation]}
  heliograph.process.gc.uncollectable_objects:
    {brief: Objects the garbage collector could not free, instrument: sum, event: heliograph.process.gc, measurement: uncollectable,
     tags: [generation]}
  heliograph.process.loop.lag:
    brief: Event loop lag
    instrument: histogram
    event: heliograph.process.loop_lag
    measurement: latency
    unit: s
    buckets: [0.0001, 0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5]
    alert:
      - {above: 0.25, quantile: 0.99, over: 5m, for: 5m, severity: warning,
         summary: "The event loop is being blocked, which delays timers, heartbeats and timeouts",
         note: "Check the process's CPU usage and limit. If those are fine, look for a blocking call in async code, for example with asyncio's debug
           mode."}
      - {when: stalled, for: 1m, summary: The event loop is hung,
         note: "The process still exports, but its event loop no longer runs the lag measurement, so its gauges repeat old values. Take a stack
           dump, for example with `py-spy dump`, and restart it. A poller that was stopped looks the same."}
  heliograph.otel.export.duration:
    brief: Duration of an export attempt
    instrument: histogram
    event: heliograph.otel.export
    measurement: duration
    unit: s
    tags: [signal, error.type]
    alert:
      - {above: 5, quantile: 0.95, over: 10m, for: 10m, severity: warning, labels: {alert_role: context},
         summary: The collector is slow or unreachable; queues may overflow,
         note: "Exports take so long that the queues may fill up. Check the collector's load and the network."}
      - {when: failing, above: 0.9, for: 6m, summary: Exports keep failing,
         note: "The collector is unreachable, or rejects this signal. The process logs the reason to the logger `heliograph.otel`. Check the
           endpoint and the token before the buffer fills up."}
  heliograph.otel.exported_items:
    brief: Items in all export attempts; attempts without error.type succeeded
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
    alert:
      {above: 0, over: 5m, severity: warning, summary: Telemetry is being dropped; check the collector and the queue size,
       note: "These items are lost. For `refused` or `rejected`, the process logs the collector's response. For `queue_full`, `store_full` or
         `too_old`, check that the collector is reachable and keeps up. For `withheld`, the process logs which scrubber failed or is missing."}
  heliograph.otel.queue.size:
    {brief: Items in the export queue, instrument: last_value, event: heliograph.otel.queue, measurement: queue_size, tags: [signal], workers: sum}
  heliograph.otel.queue.capacity:
    {brief: Capacity of the export queue, instrument: last_value, event: heliograph.otel.queue, measurement: queue_capacity, tags: [signal],
     workers: sum}
  heliograph.otel.kept.items:
    {brief: Undelivered items in the disk buffer, instrument: last_value, event: heliograph.otel.kept, measurement: kept_items,
     tags: [signal], workers: sum}
  heliograph.otel.kept.size:
    {brief: Size of the undelivered data in the disk buffer, instrument: last_value, event: heliograph.otel.kept, measurement: kept_size,
     tags: [signal], workers: sum}
  heliograph.otel.kept.age:
    brief: Age of the oldest undelivered item in the disk buffer
    instrument: last_value
    event: heliograph.otel.kept
    measurement: kept_age
    unit: s
    tags: [signal]
    workers: max
    alert:
      {above: 3600, for: 5m, severity: warning,
       summary: Buffered data has been undelivered for over an hour; it will be dropped when the buffer's size or age limit is reached,
       note: "The disk buffer has a backlog, which is normal for a while after an outage. If `heliograph.otel.kept.items` isn't falling, check the
         process's log for the collector's response."}
  heliograph.otel.kept.failing:
    brief: Whether writes to the disk buffer are failing
    instrument: last_value
    event: heliograph.otel.kept
    measurement: kept_failing
    tags: [signal]
    workers: max
    alert:
      {above: 0, for: 1m, severity: warning, summary: Writes to the disk buffer are failing; check the free disk space,
       note: "New data is only buffered in memory, so a restart would lose it. Check the free space and the permissions of the buffer's directory."}
  heliograph.otel.span.open:
    {brief: Spans that are in progress in the bridge, instrument: last_value, event: heliograph.otel.spans, measurement: open_spans, workers: sum}
  heliograph.service.uptime:
    brief: Time since the service started exporting
    instrument: last_value
    event: heliograph.otel.running
    measurement: uptime
    unit: s
    workers: max
    alert:
      {when: down, summary: "A service is down, keeps restarting or cannot export",
       note: "Check the service's processes and their restart counts, and then their connection to the collector. If many services are affected,
         start with the collector. A host whose clock is minutes off looks silent too, and its exporter logs a warning if its clock differs from
         the collector's by over a minute. The alert resolves after a day even without a repair, so silence it for a day when you retire a service."}
  heliograph.service.scheduled_time:
    brief: Time that the process has spent on the latest run of each scheduled job
    note: "`HeliographServiceDown` subtracts this from the uptime, so a process that exits after a long job doesn't count as a service."
    instrument: last_value
    event: heliograph.otel.scheduled
    measurement: scheduled_time
    unit: s
    workers: max
  heliograph.otel.unusable_items:
    brief: Spans, data points and log records that could not be exported as their catalog declares
    instrument: sum
    event: heliograph.otel.unusable
    measurement: items_unusable
    tags: [signal, unusable_reason]
