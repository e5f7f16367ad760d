# yaml-language-server: $schema=../catalog.schema.json
# The events of Ecto 3.14, as its documentation lists them: https://ecto.hexdocs.pm/Ecto.Repo.html#module-telemetry-events
# A repository names its query event after its module: Shop.Repo emits `shop.repo.query`. heliograph detects these names on the node.
catalog: ecto
version: 1.1.1
brief: Ecto repository queries.
schema_url: https://heliograph.example/schemas/ecto/1.1.1
stability: development
# Database error messages quote the rejected values.
exceptions: class

fields:
  repo: {type: string, brief: Repository module, attribute: ecto.repo, examples: [Shop.Repo]}
  source: {type: string, brief: "Table name, if the query has one", attribute: db.collection.name, examples: [orders]}
  # Parameters appear as placeholders, but fragments and raw SQL may contain values.
  query:
    {type: string, brief: Query text, attribute: db.query.text, cardinality: high, examples: ["SELECT o0.id FROM orders AS o0 WHERE o0.id = $1"],
     note: "Parameters appear as placeholders, unless the application interpolates values into the text"}
  params: {type: any, brief: Query parameters, attribute: ecto.params, cardinality: high, sensitivity: sensitive}
  result: {type: result, brief: "`{:ok, result}` or `{:error, exception}`; the rows stay on the node unless you request sensitive data"}
  queue_time: {type: int, unit: ns, brief: Time spent waiting for a connection, attribute: ecto.queue_time, examples: [12000]}
  query_time: {type: int, unit: ns, brief: Time spent executing the query, attribute: ecto.query_time, examples: [800000]}
  decode_time: {type: int, unit: ns, brief: Time spent decoding the result, attribute: ecto.decode_time, examples: [30000]}
  idle_time: {type: int, unit: ns, brief: Time the connection was idle before the query, attribute: ecto.idle_time, examples: [900000000]}

spans:
  # Ecto reports a query on completion, so heliograph.beam emits its start and stop events together.
  ecto.query:
    brief: A repository query
    kind: client
    metadata: [repo, "source?", query, "params?"]
    stop:
      measurements: ["queue_time?", "query_time?", "decode_time?", "idle_time?"]
      metadata: [result]
    note: The duration is Ecto's total_time

events:
  ecto.repo.init:
    brief: A repository has started
    measurements: ["system_time?"]
    metadata: [repo]

metrics:
  db.client.operation.duration:
    brief: Query duration, including the wait for a connection
    instrument: histogram
    event: ecto.query
    measurement: duration
    unit: s
    tags: [repo, source, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10]
    alert:
      {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: Queries have become slow,
       note: "Check `ecto.queue_time` to rule out the connection pool, and then the database's locks and query plans for this source."}
  ecto.queue_time:
    brief: Time queries spent waiting for a connection
    instrument: histogram
    event: ecto.query.stop
    measurement: queue_time
    unit: s
    tags: [repo]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10]
    alert:
      {above: 0.1, quantile: 0.95, over: 5m, for: 10m, severity: warning,
       summary: "Queries are waiting for connections; increase the pool size, or check for long transactions",
       note: "All of the repo's connections are busy. Look for slow queries and long transactions before you raise `pool_size`."}
