# yaml-language-server: $schema=../catalog.schema.json
# The events of Finch 0.23, the HTTP client that Req uses, as its documentation lists them: https://finch.hexdocs.pm/Finch.Telemetry.html
# A key `request__host` is the field `host` of the struct `request`; its headers and its body stay on the node.
catalog: finch
version: 1.1.1
brief: HTTP requests that an application makes with Finch or Req.
schema_url: https://heliograph.example/schemas/finch/1.1.1
stability: development
# Exception messages may quote the URL, including any token in it.
exceptions: frames

fields:
  name: {type: string, brief: The Finch instance, attribute: finch.name, examples: [Shop.Finch]}
  method: {key: request__method, type: string, brief: HTTP request method, attribute: http.request.method, examples: [GET]}
  request_host: {key: request__host, type: string, brief: Server hostname, attribute: server.address, examples: [bank.example]}
  request_port: {key: request__port, type: int, brief: Server port, attribute: server.port, examples: [443]}
  request_scheme: {key: request__scheme, type: string, brief: http or https, attribute: url.scheme, values: [http, https]}
  path: {key: request__path, type: string, brief: Request path, attribute: url.path, cardinality: high, sensitivity: sensitive}
  host: {type: string, brief: Server hostname, attribute: server.address, examples: [bank.example]}
  port: {type: int, brief: Server port, attribute: server.port, examples: [443]}
  scheme: {type: string, brief: http or https, attribute: url.scheme, values: [http, https]}
  status: {type: int, brief: HTTP response status code, attribute: http.response.status_code, examples: [200, 503]}
  # The result of a stream is the caller's accumulator, which may be any value.
  result_status:
    {key: result__status, type: int, brief: HTTP response status code, attribute: http.response.status_code, examples: [200, 503],
     erlang: {type: integer}}
  result: {type: result, brief: "`{:ok, response}` or `{:error, exception}`; the response stays on the node"}
  failure: {key: error, type: result, brief: Failure reason}
  idle_time: {type: int, unit: ns, brief: Time the connection was idle, attribute: finch.idle_time, examples: [900000000]}

spans:
  finch.request:
    brief: An HTTP request, from the call until the response is complete
    kind: client
    metadata: [name, method, request_scheme, request_host, request_port, "path?"]
    stop: {metadata: [result, "result_status?"]}
  finch.queue:
    brief: An HTTP/1 request waits for a pooled connection
    metadata: ["name?", request_host, request_port]
    stop: {measurements: ["idle_time?"]}
  finch.connect:
    brief: A new connection is established
    kind: client
    metadata: ["name?", scheme, host, port]
    stop: {metadata: ["failure?"]}
  # An HTTP/2 pool emits these two spans for all callers in its own process, and no recv.stop after a timeout.
  finch.send:
    brief: A request is sent
    metadata: [method, request_host, request_port]
    stop: {measurements: ["idle_time?"], metadata: ["failure?"]}
    erlang: {leaf: true}
  finch.recv:
    brief: A response is received
    metadata: ["name?", method, request_host, request_port]
    stop: {measurements: ["idle_time?"], metadata: ["status?", "failure?"]}
    erlang: {leaf: true}

events:
  finch.reused_connection:
    brief: An HTTP/1 connection was reused
    measurements: ["system_time?"]
    metadata: ["name?", scheme, host, port]
    log: false
  finch.conn_max_idle_time_exceeded:
    brief: An HTTP/1 connection was idle for too long and was closed
    measurements: ["system_time?", idle_time]
    metadata: [scheme, host, port]
    log: false
  finch.pool_max_idle_time_exceeded:
    brief: A pool was idle for too long and was stopped
    measurements: ["system_time?"]
    metadata: [scheme, host, port]

metrics:
  http.client.request.duration:
    brief: Request duration, until the response was complete
    instrument: histogram
    event: finch.request
    measurement: duration
    unit: s
    tags: [method, request_host, request_port, error.type]
    buckets: [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert:
      {above: 5, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: Requests to another service have become slow,
       note: "Check `finch.queue.duration` to rule out the connection pool, and then the remote service and the network."}
  finch.queue.duration:
    brief: Time requests spent waiting for a connection
    instrument: histogram
    event: finch.queue.stop
    measurement: duration
    unit: s
    tags: [request_host, request_port]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10]
    alert:
      {above: 0.5, quantile: 0.95, over: 5m, for: 10m, severity: warning, summary: Requests are waiting for connections; increase the pool size,
       note: "All connections to this host are busy. Check whether the host has become slow before you enlarge the pool."}
  finch.queue.exceptions:
    brief: "Requests that timed out waiting for a connection"
    instrument: counter
    event: finch.queue.exception
    unit: "{request}"
    tags: [request_host, request_port]
    alert:
      {above: 0, over: 5m, severity: warning, summary: Requests time out waiting for a pooled connection,
       note: "These requests were never sent, because the pool had no free connection. Check the host's latency and the pool's size."}
  finch.responses:
    {brief: Responses by status; one that fails before its status arrives has none, instrument: counter, event: finch.recv.stop,
     unit: "{response}", tags: [request_host, request_port, status]}
  finch.connections.reused:
    {brief: HTTP/1 connections that were reused, instrument: counter, event: finch.reused_connection, unit: "{connection}", tags: [host, port]}
  finch.connections.idle:
    {brief: HTTP/1 connections that were closed for being idle, instrument: counter, event: finch.conn_max_idle_time_exceeded, unit: "{connection}",
     tags: [host, port]}
