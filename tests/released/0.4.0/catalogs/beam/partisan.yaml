# yaml-language-server: $schema=../catalog.schema.json
# The events that Erlang's Partisan emits. For an observed node, this catalog takes the place of ../partisan.yaml, which describes Python nodes.
# Both have the same name, so that a metric that measures the same thing has one instrumentation scope, dashboard panel and alert rule.
# Version 5.0.3 emits only channel.configured and the two heartbeats. The membership is polled.
# The rest follows version 6's source, which in places differs from its documentation.
catalog: partisan
version: 1.1.0
brief: "An Erlang node that runs Partisan 5 or 6. Version 6 is untested with a running node."
schema_url: https://heliograph.example/schemas/beam/partisan/1.1.0
stability: development
# An exit reason may quote the message that a connection was sending.
exceptions: class

fields:
  # --- identity ---
  node: {type: string, brief: Name of the local node, attribute: partisan.node.name, examples: [n1@127.0.0.1]}
  peer: {type: string, brief: Name of the remote node, attribute: partisan.peer.name, examples: [n2@127.0.0.1], erlang: {key: peer_node}}
  peer_name: {key: name, type: string, brief: Name of the affected peer, attribute: partisan.peer.name, examples: [n2@127.0.0.1]}
  # Partisan documents this `peer_node` as a name, but passes a node spec.
  neighbor:
    {key: peer, type: string, brief: Name of the remote node, attribute: partisan.peer.name, examples: [n2@127.0.0.1],
     erlang: {key: peer_node__name}}
  listen_addr: {type: map, brief: "The peer's `ip` and `port`", attribute: partisan.peer.listen_addr, cardinality: high}

  # --- channels ---
  channel:
    type: string
    brief: Name of the channel
    attribute: partisan.channel.name
    examples: [undefined, data, partisan_membership]
    note: "`undefined` is the default channel's name"
    erlang: {nullable: false}
  channel_opts:
    {type: map, brief: "The channel's options: monotonic, compression, parallelism", attribute: partisan.channel.config, cardinality: high}
  parallelism: {key: max, type: int, unit: "{socket}", brief: Configured number of connections, attribute: partisan.channel.parallelism}
  target_sockets: {key: target, type: int, unit: "{socket}", brief: Configured number of connections, attribute: partisan.channel.parallelism}
  channel_sockets: {key: size, type: int, unit: "{socket}", brief: Open connections of the channel, attribute: partisan.channel.sockets}

  # --- connections ---
  connections: {key: count, type: int, unit: "{connection}", brief: Open connections, attribute: none}
  side: {type: string, brief: "This node's side of the socket; Partisan only lists outgoing ones", attribute: partisan.socket.side, values: [client]}
  occurrences: {key: count, type: int, unit: "{occurrence}", brief: "Number of occurrences, always 1", attribute: none}
  latency: {type: int, unit: ns, brief: Round-trip time of a heartbeat, attribute: none, examples: [2000000], erlang: {unit: ms}}
  attempt_time: {key: latency, type: int, unit: ns, brief: Duration of the attempt, attribute: none, examples: [8000000], erlang: {unit: ms}}
  recv_cnt: {type: int, unit: "{packet}", brief: Total packets that the socket has received, attribute: none}
  recv_oct: {type: int, unit: By, brief: Total data that the socket has received, attribute: none}
  send_cnt: {type: int, unit: "{packet}", brief: Total packets that the socket has sent, attribute: none}
  send_oct: {type: int, unit: By, brief: Total data that the socket has sent, attribute: none}
  send_pend: {type: int, unit: By, brief: Data in the socket's send queue, attribute: none}
  connect_result: {key: result, type: result, brief: "`Ok(None)`, or `Error(None)` if the attempt failed", cardinality: high}
  outcome: {key: result, type: string, brief: Whether the attempt succeeded, attribute: partisan.connection.result, values: [ok, error]}
  failure: {key: reason, type: exception, brief: Why the attempt failed}
  exit_reason: {key: reason, type: exception, brief: "Exit reason of the connection's process, which is `normal` after a deliberate disconnect"}
  method: {type: string, brief: Authentication method, attribute: partisan.auth.method, examples: [hmac_secret, anonymous]}
  channel_binding:
    {type: string, brief: How the proof is bound to the TLS session, attribute: partisan.auth.channel_binding, examples: [none, tls_exporter]}

  # --- overload ---
  message_queue_len: {type: int, unit: "{message}", brief: Messages queued for the connection, attribute: partisan.connection.queue_length}
  high_watermark: {type: int, brief: Maximum number of queued messages, attribute: partisan.connection.high_watermark, examples: [1000]}
  inflight: {type: int, unit: "{call}", brief: Remote calls being served, attribute: partisan.rpc.in_flight}
  max_concurrency: {key: max, type: int, brief: Maximum number of concurrent calls, attribute: partisan.rpc.max_concurrency, examples: [10000]}

  # --- membership ---
  member_state:
    {key: state, type: string, brief: "Whether all, some or none of the connections to a member are open; the node itself is up",
     attribute: partisan.member.state, values: [up, partial, down]}
  member_count: {key: count, type: int, unit: "{node}", brief: Members in this state, attribute: none}
  unreachable: {type: int, unit: "{peer}", brief: "1 if no connection to the peer is open, otherwise 0", attribute: none}
  added: {type: int, unit: "{node}", brief: Members that were added, attribute: partisan.membership.added}
  removed: {type: int, unit: "{node}", brief: Members that were removed, attribute: partisan.membership.removed}
  total: {type: int, unit: "{node}", brief: Members after the change, attribute: partisan.membership.total}
  version: {type: int, brief: Version of the membership after the change, attribute: partisan.membership.version, cardinality: high}
  active: {type: int, unit: "{node}", brief: "Size of the active view, excluding the node itself", attribute: none}
  passive: {type: int, unit: "{node}", brief: Size of the passive view, attribute: none}

  # --- broadcasts and causal delivery ---
  interior_trees: {key: value, type: int, unit: "{tree}", brief: Broadcast trees in which the node forwards messages, attribute: none}
  group: {type: string, brief: Name of the broadcast group, attribute: partisan.broadcast.group, examples: [partisan_plumtree_broadcast]}
  engine: {type: string, brief: Module that builds the group's trees, attribute: partisan.broadcast.engine, examples: [partisan_thicket_engine]}
  label: {type: string, brief: Label whose messages are delivered in causal order, attribute: partisan.causal.label, examples: [orders]}
  buffered: {type: int, unit: "{message}", brief: Messages waiting for an earlier message, attribute: none}
  order_buffer_size: {type: int, unit: "{node}", brief: Peers whose causal clocks are tracked, attribute: none}
  max_attempts: {type: int, unit: "{attempt}", brief: Highest number of delivery attempts of a waiting message, attribute: none}

events:
  # --- polled by the observer ---
  partisan.membership.members:
    {brief: Number of members in a given state, measurements: [member_count], metadata: [node, member_state], severity: debug, log: false,
     note: Polled by the observer}
  partisan.membership.peer.reachability:
    {brief: Whether a member is unreachable, measurements: [unreachable], metadata: [node, peer_name], severity: debug, log: false,
     note: Polled by the observer}
  partisan.connection.connections:
    {brief: Connections open to one peer on one channel, measurements: [connections, channel_sockets], metadata: [node, peer, channel, side],
     severity: debug, log: false, note: Polled by the observer}
  partisan.membership.peer.expired:
    {brief: The observer stopped reporting a former member, metadata: [node, peer_name], severity: debug, log: false}
  partisan.connection.expired:
    {brief: The observer stopped reporting a channel without connections, metadata: [node, peer, channel, side], severity: debug, log: false}

  # --- versions 5 and 6 ---
  partisan.channel.configured:
    brief: The node configured a channel
    measurements: [parallelism]
    metadata: ["node?", channel, channel_opts]
    note: Version 5 omits `node`, and so does version 6 until its name is configured
  partisan.connection.client.heartbeat:
    brief: A peer responded to a heartbeat on an outgoing connection
    measurements: [latency, "recv_cnt?", "recv_oct?", "send_cnt?", "send_oct?", "send_pend?"]
    metadata: [node, peer, channel, listen_addr]
    severity: debug
    log: false
    note: Version 5 only measures the latency
  partisan.connection.server.heartbeat:
    brief: A peer responded to a heartbeat on an incoming connection
    measurements: [latency, "recv_cnt?", "recv_oct?", "send_cnt?", "send_oct?", "send_pend?"]
    metadata: [node, peer, channel]
    severity: debug
    log: false
    note: Version 5 only measures the latency
  partisan.connection.client.hearbeat:
    brief: Misspelled name of partisan.connection.client.heartbeat
    deprecated: {renamed_to: partisan.connection.client.heartbeat, note: Version 5's spelling}
  partisan.connection.server.hearbeat:
    brief: Misspelled name of partisan.connection.server.heartbeat
    deprecated: {renamed_to: partisan.connection.server.heartbeat, note: Version 5's spelling}

  # --- version 6: connections ---
  partisan.connection.client.connect:
    brief: An outgoing connection was established or failed; the latency includes the TLS handshake
    measurements: [attempt_time]
    metadata: [node, peer, channel, listen_addr, connect_result]
  partisan.socket.server.handshake:
    brief: The TLS handshake of an incoming connection completed or failed
    measurements: [attempt_time]
    metadata: [node, outcome, "failure?"]
  partisan.connection.server.auth:
    brief: The authentication of an incoming connection succeeded or failed
    measurements: [occurrences]
    metadata: [node, outcome, "method?", "channel_binding?", "failure?"]
  partisan.connection.up:
    brief: A connection to a peer became available for sending
    measurements: [occurrences]
    metadata: [node, peer, channel, listen_addr]
  partisan.connection.down:
    brief: A connection to a peer was closed
    measurements: [occurrences]
    metadata: [node, peer, channel, "exit_reason?"]
  partisan.channel.connections:
    brief: The number of a channel's connections to a peer changed
    measurements: [channel_sockets, "target_sockets?"]
    metadata: [node, peer, channel]
    severity: debug
    log: false

  # --- version 6: overload ---
  partisan.connection.overload:
    brief: A message was rejected because the connection's queue is full
    measurements: [message_queue_len]
    metadata: [node, channel, high_watermark]
    severity: warn
    log: false                              # as frequent as messages
  partisan.rpc.overload:
    brief: A remote call was rejected because too many calls are in flight
    measurements: [inflight]
    metadata: [node, max_concurrency]
    severity: warn
    log: false                              # as frequent as calls

  # --- version 6: membership ---
  partisan.membership.changed:
    brief: Members were added or removed
    measurements: [added, removed, total]
    metadata: [node, version]
    note: With HyParView, the members are the node itself and its active view, not the whole cluster
  partisan.hyparview.view.size:
    brief: The sizes of HyParView's views were polled
    measurements: [active, passive]
    metadata: [node]
    severity: debug
    log: false
  partisan.hyparview.active_view.peer_added:
    brief: A peer's neighbor message added it to the active view
    measurements: [occurrences]
    metadata: [node, neighbor]
    note: Partisan also emits it if the view is full and the peer is rejected

  # --- version 6: broadcasts and causal delivery ---
  partisan.broadcast.interior_load:
    brief: The forwarding load of a Thicket broadcast group was polled
    measurements: [interior_trees]
    metadata: [node, group, engine]
    severity: debug
    log: false
  partisan.causal.backlog:
    brief: The backlog of a causal label was polled
    measurements: [buffered, order_buffer_size, max_attempts]
    metadata: [node, label]
    severity: debug
    log: false

metrics:
  # --- shared with Python nodes: the units, attributes and buckets must match ../partisan.yaml, which has their alerts ---
  partisan.connection.latency:
    brief: Round-trip latency of heartbeats
    instrument: histogram
    event: [partisan.connection.client.heartbeat, partisan.connection.server.heartbeat]
    measurement: latency
    unit: s
    tags: [node, peer, channel]
    buckets: [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]
    note: Shared with Python nodes
  partisan.socket.connect.duration:
    brief: "Time to connect, including the handshake"
    instrument: histogram
    event: partisan.connection.client.connect
    measurement: attempt_time
    unit: s
    tags: [node, channel, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5]
    note: Shared with Python nodes. Erlang only measures the TCP and TLS handshakes, and doesn't report why an attempt failed
  # With `workers: max`, a restarted exporter doesn't restore the polled values of former members from its disk buffer.
  partisan.membership.channel.sockets:
    brief: Open connections of a channel
    instrument: last_value
    event: [partisan.channel.connections, partisan.connection.connections]
    measurement: channel_sockets
    tags: [node, peer, channel]
    ended_by: partisan.connection.expired
    workers: max
    note: Shared with Python nodes
  partisan.connection.count:
    brief: Open connections
    instrument: last_value
    event: partisan.connection.connections
    measurement: connections
    tags: [node, peer, channel, side]
    ended_by: partisan.connection.expired
    workers: max
    note: Shared with Python nodes
  partisan.membership.member.count:
    brief: Members by state
    instrument: last_value
    event: partisan.membership.members
    measurement: member_count
    tags: [node, member_state]
    workers: max
    note: Shared with Python nodes
  partisan.membership.down.count:
    brief: Members that are down
    instrument: last_value
    event: partisan.membership.members
    measurement: member_count
    tags: [node]
    keep: {member_state: down}
    workers: max
    note: Shared with Python nodes
  partisan.membership.peer.unreachable:
    brief: Unreachable peers
    instrument: last_value
    event: partisan.membership.peer.reachability
    measurement: unreachable
    tags: [node, peer_name]
    ended_by: partisan.membership.peer.expired
    workers: max
    note: Shared with Python nodes
  partisan.membership.peer.joins:
    brief: Nodes that joined the cluster
    instrument: sum
    event: partisan.membership.changed
    measurement: added
    tags: [node]
    note: Shared with Python nodes. With HyParView, Erlang counts changes of the active view instead
  partisan.membership.peer.leaves:
    brief: Nodes that left the cluster
    instrument: sum
    event: partisan.membership.changed
    measurement: removed
    tags: [node]
    note: Shared with Python nodes. With HyParView, Erlang counts changes of the active view instead
  partisan.membership.neighbor.count:
    brief: Nodes in the active view
    instrument: last_value
    event: partisan.hyparview.view.size
    measurement: active
    tags: [node]
    note: Shared with Python nodes
  partisan.membership.replacement.count:
    brief: Nodes in the passive view
    instrument: last_value
    event: partisan.hyparview.view.size
    measurement: passive
    tags: [node]
    note: Shared with Python nodes

  # --- Erlang only ---
  partisan.membership.size:
    {brief: "Members, whether or not they are reachable", instrument: last_value, event: partisan.membership.changed, measurement: total,
     tags: [node]}
  # Python's partisan.connection.opened also counts incoming connections.
  partisan.connection.ups:
    {brief: Outgoing connections opened, instrument: counter, event: partisan.connection.up, unit: "{connection}", tags: [node, peer, channel]}
  partisan.connection.downs:
    {brief: Outgoing connections closed, instrument: counter, event: partisan.connection.down, unit: "{connection}",
     tags: [node, peer, channel, error.type]}
  partisan.socket.handshake.duration:
    brief: Duration of the TLS handshakes of incoming connections
    instrument: histogram
    event: partisan.socket.server.handshake
    measurement: attempt_time
    unit: s
    tags: [node, error.type]
    buckets: [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5]
  partisan.connection.authentications:
    {brief: Authentication attempts of incoming connections, instrument: counter, event: partisan.connection.server.auth, unit: "{attempt}",
     tags: [node, method, error.type]}
  partisan.connection.rejections:
    {brief: Messages rejected because a connection's queue was full, instrument: counter, event: partisan.connection.overload, unit: "{message}",
     tags: [node, channel]}
  partisan.rpc.rejections:
    {brief: Remote calls rejected because too many were in flight, instrument: counter, event: partisan.rpc.overload, unit: "{call}", tags: [node]}
  partisan.broadcast.interior.count:
    {brief: Broadcast trees in which the node forwards messages, instrument: last_value, event: partisan.broadcast.interior_load,
     measurement: interior_trees, tags: [node, group]}
  partisan.causal.backlog.count:
    {brief: Messages waiting for an earlier message, instrument: last_value, event: partisan.causal.backlog, measurement: buffered,
     tags: [node, label]}
