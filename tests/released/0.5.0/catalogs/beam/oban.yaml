# yaml-language-server: $schema=../catalog.schema.json
# The events of Oban 2.23, as its documentation lists them: https://oban.hexdocs.pm/Oban.Telemetry.html
# A key `job__queue` is the field `queue` of the struct `job`; its arguments stay on the node.
catalog: oban
version: 1.1.1
brief: Oban jobs and queues.
schema_url: https://heliograph.example/schemas/oban/1.1.1
stability: development
# Exception messages often quote the job's arguments.
exceptions: frames

fields:
  instance: {key: conf__name, type: string, brief: The Oban instance, attribute: oban.name, examples: [Oban]}
  queue: {key: job__queue, type: string, brief: The job's queue, attribute: oban.queue, examples: [mail]}
  worker: {key: job__worker, type: string, brief: Worker module, attribute: oban.worker, examples: [Shop.SendInvoice]}
  id: {key: job__id, type: int, brief: Job ID, attribute: oban.job.id, cardinality: high, examples: [4711]}
  attempt: {key: job__attempt, type: int, brief: "Attempt number, starting at 1", attribute: oban.job.attempt, examples: [1]}
  max_attempts: {key: job__max_attempts, type: int, brief: Maximum number of attempts, attribute: oban.job.max_attempts, examples: [20]}
  args: {key: job__args, type: map, brief: The job's arguments, attribute: oban.job.args, cardinality: high, sensitivity: sensitive}
  state: {type: string, brief: Outcome of the attempt, attribute: oban.job.state, examples: [success, cancelled, snoozed, failure, discard]}
  queue_time: {type: int, unit: ns, brief: Time between the job becoming due and starting, attribute: oban.job.queue_time, examples: [3000000]}
  memory: {type: int, unit: By, brief: Memory used by the job's process when the job finished, attribute: oban.job.memory, examples: [142000]}
  reductions: {type: int, unit: "{reduction}", brief: Reductions (units of BEAM work) used by the job's process, attribute: oban.job.reductions, examples: [9000]}

  plugin: {type: string, brief: Plugin module, attribute: oban.plugin, examples: [Oban.Plugins.Pruner]}
  plugin_failure: {key: error, type: result, brief: Why the plugin's run failed}
  leader: {type: bool, brief: Whether the node is the leader, attribute: oban.peer.leader}
  channel: {type: string, brief: Notification channel, attribute: oban.notifier.channel, examples: [insert, signal]}
  connectivity: {key: status, type: string, brief: The notifier's connectivity to other nodes, attribute: oban.notifier.status, values: [isolated, solitary, clustered]}
  mode: {type: string, brief: "Staging mode: polling (local) or notifications (global)", attribute: oban.stager.mode, values: [local, global]}
  closed_queue: {key: queue, type: string, brief: The queue, attribute: oban.queue, examples: [mail]}
  orphaned: {type: "int[]", brief: IDs of the jobs that were still running, attribute: oban.orphaned_jobs, cardinality: high, examples: [[4711]]}
  elapsed: {type: int, unit: ms, brief: Time the queue took to shut down, attribute: none, examples: [5000]}

spans:
  oban.job:
    brief: A job attempt
    kind: consumer
    metadata: [instance, queue, worker, id, attempt, max_attempts, "args?"]
    stop: {measurements: [queue_time, memory, reductions], metadata: [state]}
    exception: {measurements: [queue_time, memory, reductions], metadata: [state]}
    note: >-
      If the job's process is killed, as on a timeout, the span fails with the exit reason and has no state. Handlers then also receive Oban's
      own end event
  oban.plugin:
    brief: A plugin run
    metadata: [instance, plugin]
    stop: {metadata: ["plugin_failure?"]}
  oban.peer.election:
    brief: A leader election
    metadata: [instance, "leader?"]
  oban.notifier.notify:
    brief: A notification is sent
    metadata: [instance, channel]
  # The engine's database calls also appear as Ecto queries. These two spans show their purpose.
  oban.engine.fetch_jobs:
    brief: Jobs are fetched for a queue
    metadata: [instance]
  oban.engine.insert_job:
    brief: A job is inserted
    kind: producer
    metadata: [instance, "queue?", "worker?"]

events:
  oban.supervisor.init:
    brief: An Oban instance has started
    measurements: ["system_time?"]
    metadata: [instance]
  oban.notifier.switch:
    brief: The notifier's connectivity status changed
    measurements: ["system_time?"]
    metadata: [instance, connectivity]
    severity: warn
  oban.stager.switch:
    brief: The staging mode changed
    measurements: ["system_time?"]
    metadata: [instance, mode]
    severity: warn
  oban.queue.shutdown:
    brief: A queue has shut down
    measurements: ["system_time?", elapsed]
    metadata: [instance, closed_queue, orphaned]

metrics:
  oban.job.duration:
    brief: Duration of job attempts
    instrument: histogram
    event: oban.job
    measurement: duration
    unit: s
    tags: [queue, worker, state]
    buckets: [0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300, 1800]
    alert:
      {above: 300, quantile: 0.99, over: 15m, for: 15m, severity: warning, summary: Jobs have become slow,
       note: "This worker's jobs occupy their queue for a long time. Check the queries and services that they depend on."}
  oban.job.queue_time:
    brief: Time between jobs becoming due and starting
    instrument: histogram
    event: oban.job
    measurement: queue_time
    unit: s
    tags: [queue]
    buckets: [0.1, 0.5, 1, 5, 10, 30, 60, 300, 1800, 3600]
    alert:
      {above: 60, quantile: 0.95, over: 15m, for: 15m, severity: warning, summary: Jobs are starting late; raise the queue's limit or add nodes,
       note: "The queue has a backlog. Check whether it was paused, and whether slow jobs occupy all of its slots."}
  oban.job.failures:
    brief: Failed job attempts
    instrument: counter
    event: oban.job.exception
    unit: "{attempt}"
    tags: [queue, worker, error.type]
    alert:
      {above: 10, over: 15m, severity: warning, summary: Jobs are failing,
       note: "This worker's attempts fail. Read the `errors` of its jobs, and check whether any were discarded after their last attempt."}
