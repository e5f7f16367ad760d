# yaml-language-server: $schema=../catalog.schema.json
# The events of Phoenix 1.8 and Phoenix LiveView 1.2. Where they are documented:
#   phoenix.live_view.*, phoenix.live_component.*: https://phoenix-live-view.hexdocs.pm/telemetry.html
#   phoenix.controller.render: only in https://github.com/phoenixframework/phoenix/blob/main/lib/phoenix/controller.ex
#   all others: https://phoenix.hexdocs.pm/Phoenix.Logger.html
# A key `conn__status` is the field `status` of the struct `conn`; the rest of the struct stays on the node.
catalog: phoenix
version: 1.0.0
brief: Requests, sockets, channels and live views of a Phoenix application.
schema_url: https://heliograph.example/schemas/phoenix/1.0.0
stability: development
# An exception's text often quotes the parameters that caused it.
exceptions: class

fields:
  # --- requests ---
  method: {key: conn__method, type: string, brief: The request's method, attribute: http.request.method, examples: [GET, POST]}
  scheme: {key: conn__scheme, type: string, brief: http or https, attribute: url.scheme, values: [http, https]}
  # Clients choose the host that they name.
  host: {key: conn__host, type: string, brief: The host that was asked for, attribute: server.address, cardinality: high, examples: [shop.example]}
  port: {key: conn__port, type: int, brief: The port that was asked for, attribute: server.port, examples: [443]}
  # Paths hold names and tokens of customers; the route says what was asked for.
  path: {key: conn__request_path, type: string, brief: The request's path, attribute: url.path, cardinality: high, sensitivity: sensitive}
  status: {key: conn__status, type: int, brief: The response's status, attribute: http.response.status_code, examples: [200, 404]}
  error_status: {key: status, type: int, brief: The status that the error became, attribute: http.response.status_code, examples: [404, 500]}
  route: {type: string, brief: The matched route, attribute: http.route, examples: ["/orders/:id"]}
  plug: {type: string, brief: Module that handles the route, attribute: phoenix.plug, examples: [ShopWeb.OrderController]}
  action: {key: plug_opts, type: string, brief: Action of the controller, attribute: phoenix.action, examples: [show]}
  template: {type: string, brief: The template, attribute: phoenix.template, examples: [show]}
  format: {type: string, brief: Its format, attribute: phoenix.format, examples: [html, json]}
  error_kind: {key: kind, type: string, brief: How the error was raised, attribute: phoenix.error.kind, values: [error, exit, throw]}

  # --- sockets and channels ---
  endpoint: {type: string, brief: Module of the endpoint, attribute: phoenix.endpoint.module, examples: [ShopWeb.Endpoint]}
  started: {key: module, type: string, brief: Module of the endpoint, attribute: phoenix.endpoint.module, examples: [ShopWeb.Endpoint]}
  transport: {type: string, brief: What carries the socket, attribute: phoenix.transport, examples: [websocket, longpoll]}
  user_socket: {type: string, brief: Module of the socket, attribute: phoenix.socket.module, examples: [ShopWeb.UserSocket]}
  draining: {key: socket, type: string, brief: Module of the socket, attribute: phoenix.socket.module, examples: [ShopWeb.UserSocket]}
  channel: {key: socket__channel, type: string, brief: Module of the channel, attribute: phoenix.channel.module, examples: [ShopWeb.OrderChannel]}
  # A topic names the room of a customer.
  topic: {key: socket__topic, type: string, brief: The topic, attribute: phoenix.channel.topic, cardinality: high, sensitivity: sensitive}
  # Clients choose the names of what they send.
  event: {type: string, brief: Name of the message, attribute: phoenix.event, cardinality: high, examples: [new_order]}
  params: {type: map, brief: What the client sent, attribute: phoenix.params, cardinality: high, sensitivity: sensitive}
  result: {type: result, brief: "`ok` or `error`"}
  drained: {key: count, type: int, unit: "{socket}", brief: Sockets of this round, attribute: none, examples: [100]}
  sockets: {key: total, type: int, unit: "{socket}", brief: Sockets to be closed in all rounds, attribute: none, examples: [1000]}
  took: {key: duration, type: int, unit: ns, brief: Time it took, attribute: none, examples: [250000]}

  # --- live views ---
  view: {key: socket__view, type: string, brief: Module of the live view, attribute: phoenix.live_view.module, examples: [ShopWeb.CartLive]}
  component: {type: string, brief: Module of the live component, attribute: phoenix.live_component.module, examples: [ShopWeb.PriceComponent]}

spans:
  # Each span has a process's requests as its parent: the route is the endpoint's child.
  phoenix.endpoint:
    brief: One HTTP request, from the endpoint to the response
    kind: server
    metadata: [method, scheme, host, port, "path?"]
    stop: {metadata: [status]}
  phoenix.router_dispatch:
    brief: A matched route is handled
    metadata: [method, "route?", "plug?", "action?"]
  phoenix.controller.render:
    brief: A template is rendered
    metadata: ["template?", "format?"]
  phoenix.live_view.mount:
    brief: A live view is mounted
    metadata: [view, "params?"]
  phoenix.live_view.handle_params:
    brief: A live view takes the parameters of its address
    metadata: [view, "params?"]
  phoenix.live_view.handle_event:
    brief: A live view handles what a user did
    metadata: [view, event, "params?"]
  phoenix.live_view.render:
    brief: A live view, or a component of it, is rendered
    metadata: [view, "component?"]
  phoenix.live_component.update:
    brief: A live component gets new values
    metadata: [component]
  phoenix.live_component.handle_event:
    brief: A live component handles what a user did
    metadata: [component, event, "params?"]

events:
  phoenix.endpoint.init:
    brief: An endpoint has started
    measurements: ["system_time?"]
    metadata: [started]
  phoenix.error_rendered:
    brief: An error became a response
    measurements: ["system_time?", took]
    metadata: [method, error_status, error_kind]
    severity: error
  phoenix.socket_connected:
    brief: "A client connected to a socket, or was refused"
    measurements: ["system_time?", took]
    metadata: [endpoint, transport, user_socket, result, "params?"]
    log: false
  phoenix.socket_drain:
    brief: "The endpoint shuts down, and closes its sockets in rounds"
    measurements: ["system_time?", drained, sockets]
    metadata: [endpoint, draining]
  phoenix.channel_joined:
    brief: "A client joined a channel, or was refused"
    measurements: ["system_time?", took]
    metadata: [channel, "topic?", result, "params?"]
    log: false
  phoenix.channel_handled_in:
    brief: A channel handled a message of a client
    measurements: ["system_time?", took]
    metadata: [channel, "topic?", event, "params?"]
    log: false
  phoenix.live_component.destroyed:
    brief: "A live component has left the page; its process goes on"
    measurements: ["system_time?"]
    metadata: [component]
    log: false

metrics:
  http.server.request.duration:
    brief: Time until the response was sent
    instrument: histogram
    event: phoenix.endpoint.stop
    measurement: duration
    unit: s
    tags: [method, scheme, status]
    buckets: [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: One request in a hundred takes longer than a second}
  phoenix.route.duration:
    brief: Time a route took to be handled
    instrument: histogram
    event: phoenix.router_dispatch.stop
    measurement: duration
    unit: s
    tags: [method, route]
    buckets: [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
    alert: {above: 2.5, quantile: 0.99, over: 5m, for: 10m, severity: warning, summary: A route has become slow}
  phoenix.errors:
    brief: Errors that became responses
    instrument: counter
    event: phoenix.error_rendered
    unit: "{error}"
    tags: [method, error_status]
  phoenix.route.exceptions:
    brief: Routes that raised
    instrument: counter
    event: phoenix.router_dispatch.exception
    unit: "{exception}"
    tags: [error.type]
    alert: {above: 0, over: 5m, for: 5m, severity: warning, summary: Requests fail with exceptions}
  phoenix.socket.connects:
    {brief: Connections to sockets, instrument: counter, event: phoenix.socket_connected, unit: "{connection}", tags: [transport, error.type]}
  phoenix.channel.joins:
    {brief: Joins of channels, instrument: counter, event: phoenix.channel_joined, unit: "{join}", tags: [channel, error.type]}
  phoenix.channel.duration:
    brief: Time a channel took to handle a message
    instrument: histogram
    event: phoenix.channel_handled_in
    measurement: took
    unit: s
    tags: [channel]
    buckets: [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5]
  phoenix.live_view.duration:
    brief: Time a live view took to handle what a user did
    instrument: histogram
    event: phoenix.live_view.handle_event.stop
    measurement: duration
    unit: s
    tags: [view]
    buckets: [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5]
