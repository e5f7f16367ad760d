# yaml-language-server: $schema=./catalog.schema.json
# The events of Python nodes. beam/partisan.yaml describes Erlang's; the `erlang` keys here keep heartbeats correct if this catalog is used instead.
# It has the events that Partisan 5 documents, the heartbeats that it emits without documenting them, and heliograph's own.
# Partisan's are marked in their briefs. docs/start/components.md lists the differences, so the notes here only describe what heliograph does.
catalog: partisan
version: 0.1.9
brief: "A cluster node: membership, channels, connections, acknowledged delivery, broadcast trees."
schema_url: https://heliograph.example/schemas/partisan/0.1.9
stability: development
subject: [peer]

# Several nodes can run in one process, so every event identifies its node (`node`).
fields:
  # --- node identity ---
  # Node, peer and channel names are bounded by the size of the cluster, because former peers expire, so they are safe as tags. A cluster that
  # exceeds a metric's cardinality limit is aggregated in its overflow series.
  node: {type: string, brief: Name of the local node, attribute: partisan.node.name, examples: [py1@127.0.0.1]}
  peer: {type: string, brief: Name of the remote node, attribute: partisan.peer.name, examples: [n1@127.0.0.1], erlang: {key: peer_node}}
  # Membership events call the other node `name`, as Partisan does.
  peer_name: {key: name, type: string, brief: Name of the affected peer, attribute: partisan.peer.name, examples: [n1@127.0.0.1]}
  expired_name: {key: name, type: string, brief: Name of the former peer, attribute: none, examples: [n1@127.0.0.1]}
  listen_addrs:
    {type: "string[]", brief: Listen addresses of the peer, attribute: partisan.peer.listen_addrs, cardinality: high,
     examples: [["127.0.0.1:10200"]], note: "Each address is a string of the form `host:port`"}

  # --- channels ---
  channel:
    {type: string, brief: Name of the channel, attribute: partisan.channel.name, examples: [undefined, data, partisan_membership],
     note: "`undefined` is the default channel's name on the wire", erlang: {nullable: false}}
  channel_name: {key: name, type: string, brief: Name of the channel, attribute: partisan.channel.name, examples: [data]}
  channel_config:
    {key: config, type: map, brief: "The channel's options: monotonic, compression, parallelism", attribute: partisan.channel.config,
     cardinality: high}
  parallelism: {type: int, brief: Configured number of connections, attribute: partisan.channel.parallelism, examples: [4]}
  channel_sockets:
    {key: sockets, type: int, unit: "{socket}", brief: "Open connections of the channel: its parallelism when up, 0 when down",
     attribute: partisan.channel.sockets, examples: [3]}

  # --- sockets ---
  listen_addr: {type: string, brief: Listen address, attribute: partisan.socket.listen_addr, cardinality: high, examples: ["127.0.0.1:10200"]}
  peer_addr:
    {type: string, brief: Remote address, attribute: partisan.socket.peer_addr, cardinality: high, examples: ["127.0.0.1:43210"]}
  socket:
    {type: int, brief: "Connection ID, which a node never reuses", attribute: partisan.socket.id, cardinality: high, examples: [17]}
  tls: {type: bool, brief: Whether the connection is encrypted, attribute: partisan.socket.tls}
  # A Partisan connection carries application data in one direction only, from client to server.
  side:
    {type: string, brief: "This node's side of the socket: client if it connected, server if the peer connected, listener for the listening socket",
     attribute: partisan.socket.side, values: [client, server, listener]}
  connect_result:
    {key: result, type: result, brief: "`Ok(None)`, or `Error(reason)` if the connection failed", cardinality: high}
  direction: {type: string, brief: Whether the frame was sent or received, attribute: partisan.frame.direction, values: [sent, received]}
  # Peers control the tags, so unknown ones are grouped to bound the cardinality.
  tag:
    {type: string, brief: "The tag of the protocol frame; `other` if it is unknown", attribute: partisan.frame.tag,
     examples: [hello, state, ping, pong, ack, forward_message]}
  latency: {type: int, unit: ns, brief: Round-trip time of a heartbeat, attribute: none, examples: [410000], erlang: {unit: ms}}

  # --- close reasons: these share the key of the standard field `reason`, but are strings rather than exceptions ---
  down_reason:
    {key: reason, type: string, brief: Why the last connection was closed, attribute: partisan.peer.down_reason,
     values: [leave, evicted, closed, failure, timeout, shutdown],
     note: "leave: either node left or was removed; evicted: dropped from a partial view; closed: the peer closed the connection;
       failure: the connection broke; timeout: heartbeats timed out; shutdown: this node stopped"}
  close_reason:
    {key: reason, type: string, brief: Why the socket was closed, attribute: partisan.socket.close_reason,
     values: [leave, evicted, closed, failure, timeout, protocol_error, refused, shutdown],
     note: "The reasons of a peer going down, plus protocol_error: the peer sent invalid data; refused: the peer was not admitted"}

  neighbor_down_reason:
    {key: reason, type: string, brief: Why a node is no longer a neighbor, attribute: partisan.neighbor.down_reason,
     values: [evicted, leave, failure, timeout, closed, refused, shutdown],
     note: "evicted: either node's view was full; leave: either node left the cluster; failure: it was unreachable, or the connection broke;
       timeout: heartbeats timed out; closed: it closed the connection without a reason; refused: this node did not admit it;
       shutdown: this node stopped"}

  member_state:
    {key: state, type: string, brief: "Whether all, some or none of the connections to a member are open; the node itself is up",
     attribute: partisan.member.state, values: [up, partial, down]}
  member_count: {key: count, type: int, unit: "{node}", brief: Members in this state, attribute: none, examples: [0, 3]}
  unreachable: {type: int, unit: "{peer}", brief: "1 if no connection to the peer is open, otherwise 0", attribute: none, examples: [0, 1]}

  # --- partial views ---
  view: {type: string, brief: "The partial view: active holds the neighbors, passive holds their replacements",
     attribute: partisan.view.name, values: [active, passive]}
  view_size: {key: count, type: int, unit: "{node}", brief: Nodes in the view, attribute: none, examples: [5, 30]}
  promotion_outcome:
    {key: outcome, type: string, brief: "Whether the neighbor request was sent, accepted or rejected", attribute: partisan.promotion.outcome,
     values: [requested, accepted, rejected]}
  promotions: {key: count, type: int, unit: "{node}", brief: Number of neighbor requests or responses, attribute: none, examples: [1]}
  optimization_outcome:
    {key: outcome, type: string, brief: "Whether the X-BOT request to replace a distant neighbor was sent, accepted or rejected",
     attribute: partisan.optimization.outcome, values: [requested, accepted, rejected]}
  optimizations: {key: count, type: int, unit: "{node}", brief: Number of X-BOT requests or responses, attribute: none, examples: [1]}

  # --- configuration conflicts ---
  setting: {type: string, brief: Which setting differs, attribute: partisan.conflict.setting, values: [manager, channels, name]}
  own_value: {type: string, brief: Value on this node, attribute: partisan.conflict.own, cardinality: high, examples: [hyparview]}
  peer_value: {type: string, brief: Value on the peer, attribute: partisan.conflict.peer, cardinality: high, examples: [full_v1]}

  # --- dropped control messages ---
  protocol:
    {type: string, brief: Subprotocol of the messages, attribute: partisan.protocol.name, values: [membership, broadcast, relay]}
  # Message types are a fixed set, to which a custom strategy adds only a few.
  protocol_message: {key: message, type: string, brief: Message type, attribute: partisan.protocol.message, examples: [forward_join]}
  ignore_reason:
    {key: reason, type: string, brief: Why the messages were dropped, attribute: partisan.protocol.ignore_reason,
     examples: [forged, malformed, unknown, ignored, failed, dropped, expired, crowded],
     note: "forged: the claimed sender is false; malformed: the content is invalid; unknown and ignored: the message type is not handled;
       failed: the application's handler raised an exception; dropped: too many announcements were unacknowledged; expired: a copy of a relayed
       message ran out of hops, although another copy may have arrived; crowded: this node already has too many peers"}
  protocol_messages: {key: count, type: int, unit: "{message}", brief: Number of control messages, attribute: none, examples: [1]}

  # --- failure detection ---
  downs:
    {type: int, unit: "{occurrence}", brief: "Number of recent unexpected disconnects of this peer", attribute: none,
     examples: [1, 4]}
  suspicion_timeout:
    {key: timeout, type: int, unit: ns, brief: Time until the peer is declared down if no other node confirms the suspicion, attribute: none,
     examples: [24000000000]}
  confirmations: {type: int, unit: "{node}", brief: "Number of other nodes that confirmed the suspicion", attribute: none, examples: [0, 3]}
  suspicion_outcome:
    {key: outcome, type: string, brief: How the suspicion ended, attribute: partisan.suspicion.outcome, values: [alive, down, gone],
     note: "alive: the peer responded; down: it was declared down; gone: its connections closed for another reason"}
  health_score:
    {key: score, type: int, unit: "1", brief: "Local health score of the failure detector: 0 is healthy, and the default maximum is 7",
     attribute: none,
     examples: [0, 2]}

  # --- messages ---
  target:
    {type: string, brief: "Destination: a registered name or a PID", attribute: partisan.message.target, cardinality: high,
     examples: [orders, "<0.151.0>"]}
  causal_label:
    {key: label, type: string, brief: Label whose messages are delivered in causal order, attribute: partisan.causal.label, examples: [orders]}
  acknowledged: {type: bool, brief: Whether the message requests an acknowledgment, attribute: partisan.message.acknowledged}
  drop_reason:
    {key: reason, type: string, brief: Why the messages were dropped, attribute: partisan.message.drop_reason,
     values: [unknown_name, inbox_full, superseded, disconnected, departed, undecodable, shutdown, before_hello, closed, unread],
     note: "unknown_name: the name is not registered; inbox_full: the inbox's overflow policy applied; superseded: replaced by newer ones on a
       monotonic channel; disconnected: the connection closed before they were written; departed: the receiver left before it
       acknowledged, was removed while down with unread messages, or never responded to a join; undecodable: not a valid term;
       shutdown: this node stopped before the receiver acknowledged, or while it was down with unread messages;
       before_hello: a peer that needs admission sent more than 64 before its name; closed: a message without acknowledgment arrived
       within a minute after its inbox was closed, as in a shutdown; unread: this node stopped before the application read an acknowledged
       message that no connected sender retains"}

  # --- inboxes ---
  inbox:
    {type: string, brief: Registered name or broadcast topic of an inbox, attribute: partisan.inbox.name, examples: [orders],
     note: "An inbox has series from its first report with unread messages until it is closed"}
  idle_time:
    {type: int, unit: ns, brief: Time for which an inbox has had unread messages without any being removed, attribute: none, examples: [30000000000]}

  # --- remote calls ---
  module: {type: string, brief: Module of the called function, attribute: partisan.rpc.module, examples: [orders]}
  function: {type: string, brief: Name of the called function, attribute: partisan.rpc.function, examples: [price]}
  rpc_result: {key: result, type: result, brief: "The outcome, without the return value", cardinality: high}

  # --- discovery ---
  source:
    {type: string, brief: "Discovery source, in command-line syntax", attribute: partisan.discovery.source,
     examples: ["dns:orders.example:10200", "file:/etc/orders/nodes"]}
  found: {type: int, unit: "{address}", brief: Number of addresses that the source returned, attribute: none, examples: [0, 3]}
  joined: {type: bool, brief: "Whether the discovered node was joined; false for an existing member or this node itself",
     attribute: partisan.discovery.joined}
  save_failure: {key: failure, type: exception, brief: Why the membership could not be saved}
  discovery_result: {key: result, type: result, brief: "`Ok(None)`, or `Error(exception)`", cardinality: high}

  # --- counts and sizes ---
  messages_forced: {key: count, type: int, unit: "{message}", brief: Messages delivered out of causal order, attribute: none, examples: [1]}
  messages_unread: {key: count, type: int, unit: "{message}", brief: Unread messages, attribute: none, examples: [1, 200]}
  messages_lost: {key: count, type: int, unit: "{message}", brief: Dropped messages, attribute: none, examples: [1, 200]}
  occurrences: {key: count, type: int, unit: "{occurrence}", brief: "Number of occurrences, always 1", attribute: none, examples: [1]}
  frames: {key: count, type: int, unit: "{frame}", brief: Frames in one write or read, attribute: none, examples: [1, 64]}
  frame_bytes: {key: bytes, type: int, unit: By, brief: "Size of the frames, including length prefixes", attribute: none, examples: [3946]}
  connections: {key: count, type: int, unit: "{connection}", brief: Open connections, attribute: none, examples: [4]}
  connections_paused: {key: count, type: int, unit: "{connection}", brief: Paused connections, attribute: none, examples: [1]}
  monitors: {key: count, type: int, unit: "{monitor}", brief: Monitors held for remote nodes and processes, attribute: none, examples: [2]}
  connections_opened:
    {key: count, type: int, unit: "{connection}", brief: Connections opened since the previous poll, attribute: none, examples: [0, 6]}
  dials: {key: count, type: int, unit: "{dial}", brief: Outgoing connection attempts in progress, attribute: none, examples: [1]}
  owners:
    {key: count, type: int, unit: "{connection}", brief: "Incoming and outgoing connections, including those still in the handshake",
     attribute: none, examples: [8]}
  messages_waiting: {key: count, type: int, unit: "{message}", brief: Messages currently queued, attribute: none, examples: [12]}
  bytes_waiting: {key: bytes, type: int, unit: By, brief: Encoded size of the queued messages, attribute: none, examples: [1536]}
  messages_so_far: {key: count, type: int, unit: "{message}", brief: Total messages since the node started, attribute: none, examples: [70421]}
  bytes_so_far: {key: bytes, type: int, unit: By, brief: Total encoded size of the messages since the node started,
    attribute: none, examples: [9013888]}

  # --- broadcast trees ---
  root: {type: string, brief: Root node of the broadcast tree, attribute: partisan.broadcast.root, examples: [n1@127.0.0.1]}
  topic: {type: string, brief: Broadcast topic, attribute: partisan.broadcast.topic, cardinality: high, examples: [news]}
  messages_missed: {key: count, type: int, unit: "{message}", brief: Minimum number of missed messages, attribute: none, examples: [1, 200]}
  set_size: {key: count, type: int, unit: "{node}", brief: Nodes in the set, attribute: none, examples: [3]}
  announcements: {key: count, type: int, unit: "{message}", brief: Announced messages not yet acknowledged, attribute: none, examples: [0, 14]}

# Between nodes with tracing enabled, the receiver's span is a child of the sender's span.
spans:
  partisan.message.send:
    brief: Sends a message; the span ends when the message is queued
    kind: producer
    metadata: [node, peer, channel, target, acknowledged]
    note: "Only emitted by nodes with tracing enabled. The caller receives any exception. If the peer is the cause,
      `PartisanMembershipPeerUnreachableHigh` or `PartisanQueueUndeliveredCountStalled` fires"
  partisan.broadcast.send:
    brief: Publishes a broadcast; the span ends when the message is queued
    kind: producer
    metadata: [node, topic]
    note: "Only emitted by nodes with tracing enabled. No alert: the caller receives the exception, and nothing was sent"
  partisan.message.process:
    brief: Processes a received message in the application
    kind: consumer
    metadata: [node, "peer?", target]
    note: Emitted by `Inbox.processing`
  partisan.request:
    brief: Sends a request and waits for the reply
    kind: client
    metadata: [node, peer, target]
    note: A request that fails, times out or is canceled emits `exception` instead of `stop`
  partisan.rpc.call:
    brief: Calls a function on another node
    kind: client
    metadata: [node, peer, module, function]
    stop: {metadata: [rpc_result]}
    note: "A call that fails on either node, times out or is canceled emits `exception`, so the result of `stop` is always `Ok(None)`. Persistent
      failures fire `PartisanRpcCallFailuresHigh`"
  partisan.rpc.serve:
    brief: Serves a remote call from another node
    kind: server
    metadata: [node, peer, module, function]
    stop: {metadata: [rpc_result]}
    note: "A function that raises or times out emits `stop` with the result `Error(exception)` instead of `Ok(None)`. The span is a child of the
      caller's span, if both nodes have tracing enabled. Persistent failures fire `PartisanRpcCallFailuresHigh` on the caller"
  # A failure is reported as a result and retried. An exception means that the node stopped during the attempt.
  partisan.discovery.attempt:
    brief: Polls a discovery source for node addresses
    kind: client
    metadata: [node, source]
    stop: {measurements: [found], metadata: [discovery_result]}
  partisan.discovery.contact:
    brief: "Connects to a discovered address, reads the node's name, and joins the node if it is new"
    kind: client
    metadata: [node, source, peer_addr]
    stop: {metadata: ["peer?", joined, discovery_result]}
    note: "Addresses of known members are skipped. Failures fire `PartisanDiscoveryIsolationsHigh` only while the node is alone, because a stale
      seed is harmless"

events:
  partisan.discovery.isolated:
    {brief: A node that is alone failed to join a discovered address, metadata: [node, source], log: false}

  # --- membership and reachability ---
  partisan.membership.peer.join:
    {brief: A node joined the cluster (original Partisan event), measurements: [occurrences], metadata: [node, peer_name, listen_addrs]}
  partisan.membership.peer.leave:
    {brief: A node left the cluster or was removed from it (original Partisan event), measurements: [occurrences],
     metadata: [node, peer_name, listen_addrs],
     note: A departing node emits it only for itself}
  partisan.membership.peer.up:
    brief: All connections of every channel to a peer are established (original Partisan event)
    measurements: [occurrences]
    metadata: [node, peer_name, listen_addrs]
  partisan.membership.peer.down:
    brief: The last connection to a peer was closed (original Partisan event)
    measurements: [occurrences, downs]
    metadata: [node, peer_name, listen_addrs, down_reason]
    severity: warn
  partisan.membership.peer.suspect:
    brief: A peer missed a heartbeat, and the failure detector suspects that it is down
    measurements: [occurrences, suspicion_timeout]
    metadata: [node, peer_name]
    severity: warn
    note: "Only nodes with failure detection emit it. If the peer is down, `PartisanMembershipPeerUnreachableHigh` fires"
  partisan.membership.peer.judge:
    brief: "A suspicion was resolved; the duration is how long the peer was suspected"
    measurements: [occurrences, duration, confirmations]
    metadata: [node, peer_name, suspicion_outcome]
    note: Only nodes with failure detection emit it
  partisan.membership.peer.channel.up:
    brief: All connections of one channel to a peer are established (original Partisan event)
    measurements: [occurrences, channel_sockets]
    metadata: [node, peer, channel, parallelism]
  partisan.membership.peer.channel.down:
    brief: The last connection of a channel to a peer was closed (original Partisan event)
    measurements: [occurrences, channel_sockets]
    metadata: [node, peer, channel, parallelism, down_reason]
    severity: warn
    note: "If the channel stays down, `PartisanMembershipPeerUnreachableHigh` or `PartisanQueueUndeliveredCountStalled` fires"

  partisan.membership.unsaved:
    brief: The membership could not be saved; the node keeps running and retries
    measurements: [occurrences]
    metadata: [node, save_failure]
    severity: error
    note: Emitted for each failed attempt. A node that restarts in the meantime loads the last saved state

  # --- partial views, for topologies other than a full mesh ---
  partisan.membership.neighbor.up:
    {brief: A node became a neighbor, measurements: [occurrences], metadata: [node, peer_name, listen_addrs]}
  partisan.membership.neighbor.down:
    {brief: A node is no longer a neighbor, measurements: [occurrences], metadata: [node, peer_name, listen_addrs, neighbor_down_reason]}
  partisan.membership.shuffle:
    {brief: The node started a shuffle to exchange passive view entries, measurements: [occurrences], metadata: [node], severity: debug}
  partisan.membership.promotion:
    {brief: "Neighbor requests were sent to passive nodes, or were answered", measurements: [promotions], metadata: [node, promotion_outcome],
     severity: debug}
  partisan.membership.optimization:
    {brief: "X-BOT requests to replace distant neighbors were sent or answered", measurements: [optimizations],
     metadata: [node, optimization_outcome], severity: debug}
  partisan.membership.conflict:
    {brief: "A peer's configuration differs, or another process uses this node's name; the two may not interoperate", measurements: [occurrences],
     metadata: [node, peer, setting, own_value, peer_value], severity: warn}
  partisan.protocol.dropped:
    {brief: "Control messages were dropped because they were invalid or could not be handled", measurements: [protocol_messages],
     metadata: [node, "peer?", protocol, "protocol_message?", ignore_reason], severity: warn}

  # --- broadcast trees: Plumtree repair and optimization ---
  partisan.broadcast.graft:
    {brief: "The node missed a broadcast and grafted a neighbor, which now pushes that root's messages eagerly", measurements: [occurrences],
     metadata: [node, peer, root], severity: debug}
  partisan.broadcast.prune:
    {brief: "The node received a duplicate and pruned a neighbor, which now only announces that root's messages", measurements: [occurrences],
     metadata: [node, peer, root], severity: debug}
  partisan.broadcast.gap:
    {brief: "The node missed broadcasts on a subscribed topic, and could not fetch them from its neighbors", measurements: [messages_missed],
     metadata: [node, topic], severity: warn}

  partisan.channel.configured:
    brief: "The node configured a channel (original Partisan event)"
    measurements: [occurrences]
    metadata: [node, channel_name, channel_config]
    note: Emitted once for each channel when the node starts

  # --- sockets ---
  partisan.socket.open:
    brief: A listening socket was opened (original Partisan event)
    measurements: [occurrences]
    metadata: [node, listen_addr, tls]
  partisan.socket.connect:
    brief: An outgoing connection was established or failed; the duration includes the handshake (original Partisan event)
    measurements: [occurrences, duration]
    metadata: [node, peer, channel, peer_addr, "socket?", tls, connect_result]
    note: "A failed attempt has no `socket`. Persistent failures fire `PartisanMembershipPeerUnreachableHigh` or
      `PartisanQueueUndeliveredCountStalled`"
  partisan.socket.recv:
    brief: Frames were read from a connection (original Partisan event)
    measurements: [frames, frame_bytes]
    metadata: [node, "peer?", "channel?"]
    severity: trace
    log: false                              # as frequent as messages
    note: The peer and the channel are unknown until the peer's hello arrives
  partisan.socket.send:
    brief: Frames were written to a connection (original Partisan event)
    measurements: [frames, frame_bytes]
    metadata: [node, "peer?", "channel?"]
    severity: trace
    log: false                              # as frequent as messages
    note: The peer and the channel are unknown until the peer's hello arrives
  partisan.socket.close:
    brief: "A socket was closed; the duration is its lifetime (original Partisan event)"
    measurements: [occurrences, duration]
    metadata: [node, side, close_reason, "peer?", "channel?", "peer_addr?", "listen_addr?", "socket?"]
    note: "A listener only has `listen_addr`, and a connection has the other optional fields"
  partisan.socket.tag_msg:
    brief: "Frames were sent or received, grouped by tag (original Partisan event)"
    measurements: [frames, frame_bytes]
    metadata: [node, "peer?", "channel?", tag, direction]
    severity: trace
    log: false                              # as frequent as messages

  # --- messages that were queued but never delivered ---
  partisan.message.dropped:
    brief: Messages were dropped and will not be retransmitted
    measurements: [messages_lost]
    metadata: [node, "peer?", "channel?", "target?", drop_reason]
    severity: warn

  partisan.message.unread:
    brief: A node stopped before its application had read acknowledged messages
    measurements: [messages_unread]
    metadata: [node, target]
    severity: warn
    note: "Connected senders redeliver them to the node's replacement. The others also count as dropped, so `PartisanMessageDropsHigh` fires"

  # Not a dropped message, because the caller has already seen its request fail.
  partisan.reply.late:
    brief: A reply was discarded because its request or call had already ended
    measurements: [occurrences]
    metadata: [node, "peer?"]

  partisan.message.forced:
    brief: "Messages with a causal label were delivered although an earlier message never arrived"
    measurements: [messages_forced]
    metadata: [node, causal_label]
    severity: warn

  # --- heartbeats, which Partisan emits but doesn't document ---
  partisan.connection.client.heartbeat:
    brief: A peer responded to a heartbeat on an outgoing connection (original Partisan event)
    measurements: [latency]
    metadata: [node, peer, channel, socket, listen_addr]
    severity: debug
    log: false
  partisan.connection.server.heartbeat:
    brief: A peer responded to a heartbeat on an incoming connection (original Partisan event)
    measurements: [latency]
    metadata: [node, peer, channel, socket]
    severity: debug
    log: false
  # The misspelled names that Partisan emits, for users who migrate existing dashboards.
  partisan.connection.client.hearbeat:
    brief: Misspelled name of partisan.connection.client.heartbeat
    deprecated: {renamed_to: partisan.connection.client.heartbeat, note: Partisan's spelling}
  partisan.connection.server.hearbeat:
    brief: Misspelled name of partisan.connection.server.heartbeat
    deprecated: {renamed_to: partisan.connection.server.heartbeat, note: Partisan's spelling}

  # --- gauges: connections. Gauges feed metrics, and would be redundant as log records ---
  partisan.connection.connections:
    {brief: Connections open to one peer on one channel (original Partisan event), measurements: [connections], metadata: [node, peer, channel, side],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.connection.paused:
    {brief: Connections from one peer on one channel that are not read because an inbox is full, measurements: [connections_paused],
     metadata: [node, peer, channel], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.connection.monitors:
    {brief: Monitors the node holds (original Partisan event), measurements: [monitors], metadata: [node], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.connection.new:
    {brief: "Connections opened since the previous poll, in either direction (original Partisan event)", measurements: [connections_opened],
     metadata: [node], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.connection.outstanding:
    {brief: Outgoing connection attempts in progress (original Partisan event), measurements: [dials], metadata: [node], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.connection.owners:
    {brief: Incoming and outgoing connections (original Partisan event), measurements: [owners], metadata: [node], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}

  partisan.detection.health:
    {brief: Local health score of the failure detector; 0 is healthy, measurements: [health_score], metadata: [node], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. Only nodes with failure
       detection emit it"}

  # --- gauges: acknowledged delivery, for each peer and channel. Retransmitted and delivered are cumulative; the others are current levels ---
  partisan.queue.unacknowledged.count:
    {brief: Messages sent and not yet acknowledged (original Partisan event), measurements: [messages_waiting], metadata: [node, peer, channel],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.queue.unacknowledged.bytes:
    {brief: Size of the messages sent and not yet acknowledged (original Partisan event), measurements: [bytes_waiting],
     metadata: [node, peer, channel], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.queue.retransmitted.count:
    {brief: Messages retransmitted for lack of an acknowledgment (original Partisan event), measurements: [messages_so_far],
     metadata: [node, peer, channel], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.queue.retransmitted.bytes:
    {brief: Size of the messages retransmitted (original Partisan event), measurements: [bytes_so_far], metadata: [node, peer, channel],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.queue.undelivered.count:
    {brief: Messages queued and not yet sent (original Partisan event), measurements: [messages_waiting], metadata: [node, peer, channel],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. It only covers
       messages sent with `ack=True`"}
  partisan.queue.undelivered.bytes:
    {brief: Size of the messages queued and not yet sent (original Partisan event), measurements: [bytes_waiting], metadata: [node, peer, channel],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. It only covers
       messages sent with `ack=True`"}
  partisan.queue.delivered.count:
    {brief: Messages that their receivers acknowledged (original Partisan event), measurements: [messages_so_far], metadata: [node, peer, channel],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.queue.delivered.bytes:
    {brief: Size of the messages that their receivers acknowledged (original Partisan event), measurements: [bytes_so_far],
     metadata: [node, peer, channel], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}

  # --- gauges: inboxes ---
  partisan.inbox.depth:
    {brief: Unread messages in an inbox, measurements: [messages_waiting], metadata: [node, inbox], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. If several inboxes have
       the same name, the fullest one is reported"}
  partisan.inbox.idle:
    {brief: Time for which nothing was read from an inbox with unread messages, measurements: [idle_time], metadata: [node, inbox], severity: debug,
     log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. It is measured between
       polls. If several inboxes have the same name, the maximum is reported"}
  partisan.inbox.ended:
    {brief: An inbox whose gauges were reported has been closed, measurements: [occurrences], metadata: [node, inbox], severity: debug, log: false,
     note: "Emitted with the node's next gauges, to end the inbox's series"}

  # --- gauges: members ---
  partisan.membership.members:
    {brief: Number of members in a given state, measurements: [member_count], metadata: [node, member_state], severity: debug, log: false,
     note: "Emitted when a member changes, and at each poll after `node.poll_with(poller)`"}
  partisan.membership.peer.reachability:
    {brief: Whether a peer that should be connected is unreachable, measurements: [unreachable], metadata: [node, peer_name], severity: debug,
     log: false,
     note: "Emitted when the value changes, and at each poll after `node.poll_with(poller)`. It covers the members of a full mesh, and static peers
       and a client's servers once they have connected, but not neighbors that an overlay replaces"}
  partisan.membership.peer.recent_downs:
    {brief: Unexpected disconnects of a peer within the flap window, measurements: [downs], metadata: [node, peer_name, "down_reason?"],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. The reason is never set;
       it is declared only because the flaps metric filters on it"}
  partisan.peer.expired:
    {brief: A former peer has been gone for five minutes, measurements: [occurrences], metadata: [node, peer, expired_name, root], severity: debug,
     log: false, note: "It ends the peer's series, which is why `peer`, `name` and `root` all hold its name. A member that is down doesn't expire"}

  # --- gauges: partial views ---
  partisan.membership.view:
    {brief: Nodes in a view, measurements: [view_size], metadata: [node, view], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. Only nodes in an overlay
       emit it. Web workers and the servers of `ClientServer` always need the poller, because they may be alone"}

  # --- gauges: broadcast trees ---
  partisan.plumtree_broadcast.outstanding:
    {brief: Lazy push announcements that await acknowledgment (original Partisan event), measurements: [announcements], metadata: [node],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}
  partisan.plumtree_broadcast.neweagers:
    {brief: Eager push peers that receive the full message (original Partisan event), measurements: [set_size], metadata: [node, "root?"],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. Without `root` it is the
       initial set of new trees"}
  partisan.plumtree_broadcast.lazy_sets:
    {brief: Lazy push peers that only receive announcements (original Partisan event), measurements: [set_size], metadata: [node, "root?"],
     severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`. Without `root` it is the
       initial set of new trees"}
  partisan.plumtree_broadcast.all_members:
    {brief: Nodes that broadcasts should reach (original Partisan event), measurements: [set_size], metadata: [node], severity: debug, log: false,
     note: "Emitted every 10 seconds while a metric records it. If you only attach handlers, call `node.poll_with(poller)`"}

# Every gauge has `workers: max`, so that it ends with its process. By default, a shared directory would keep an exited worker's last value.
metrics:
  # --- membership ---
  partisan.membership.member.count:
    {brief: Members by state, instrument: last_value, event: partisan.membership.members, measurement: member_count, tags: [node, member_state],
     workers: max}
  partisan.membership.down.count:
    brief: Members that are down
    instrument: last_value
    event: partisan.membership.members
    measurement: member_count
    tags: [node]
    keep: {member_state: down}
    workers: max
    alert:
      {above: 0, for: 6m, severity: warning, labels: {alert_role: effect}, summary: A node sees another member as down,
       note: "The node in this alert is the observer, and is probably healthy. `partisan.membership.peer.unreachable` names the member that is
         down."}
  # A removed peer stays at 0 until it expires. With `ended_by`, a backend that gets no staleness markers would keep returning its last 1.
  partisan.membership.peer.unreachable:
    brief: Unreachable peers
    instrument: last_value
    event: partisan.membership.peer.reachability
    measurement: unreachable
    tags: [node, peer_name]
    expired_by: partisan.peer.expired
    workers: max
    # `over` is shorter than `for`, so that the last value of a process that has exited can't fire the alert.
    alert:
      {above: 0, over: 2m, for: 3m, severity: warning, labels: {alert_role: cause},
       summary: A peer is unreachable; check its process and the network,
       note: "The observer has no connection to the peer. If all observers name one peer, check its process and host. If nodes name each other,
         check the network. The observer's log reports a wrong secret, certificate or advertised address. Remove a retired peer from the cluster."}
  partisan.membership.peer.joins:
    {brief: Nodes that joined the cluster, instrument: counter, event: partisan.membership.peer.join, unit: "{node}", tags: [node]}
  partisan.membership.peer.leaves:
    {brief: Nodes that left the cluster, instrument: counter, event: partisan.membership.peer.leave, unit: "{node}", tags: [node]}
  partisan.membership.peer.downs:
    {brief: Times that a node lost its last connection to a peer, instrument: counter, event: partisan.membership.peer.down, unit: "{peer}",
     tags: [node, down_reason]}
  partisan.membership.peer.losses:
    brief: Peers that disconnected without leaving the cluster
    instrument: counter
    event: partisan.membership.peer.down
    unit: "{peer}"
    tags: [node, peer_name]
    expired_by: partisan.peer.expired
    keep: {down_reason: [closed, failure, timeout]}
    # A peer that stays down counts only once, and so does each deployment. The window holds four restarts of a slow crash loop.
    alert:
      {above: 3, over: 25m, severity: warning, labels: {alert_role: cause}, summary: A peer keeps disconnecting without leaving the cluster,
       note: "The observer has lost this peer repeatedly. Check the reason in the log event `partisan.membership.peer.down`: `closed` suggests
         restarts, and `timeout` a blocked event loop or packet loss."}
  partisan.membership.peer.flaps:
    brief: Recent unexpected disconnects of a peer
    instrument: last_value
    workers: max
    event: [partisan.membership.peer.down, partisan.membership.peer.recent_downs]
    measurement: downs
    tags: [node, peer_name]
    expired_by: partisan.peer.expired
    drop: {down_reason: [leave, evicted, shutdown]}
  partisan.membership.peer.suspicions:
    {brief: Peers suspected after a missed heartbeat, instrument: counter, event: partisan.membership.peer.suspect, unit: "{peer}",
     tags: [node, peer_name], expired_by: partisan.peer.expired}
  partisan.membership.peer.suspicion.duration:
    brief: How long peers were suspected
    instrument: histogram
    event: partisan.membership.peer.judge
    measurement: duration
    unit: s
    tags: [node, suspicion_outcome]
    buckets: [0.1, 0.5, 1, 2.5, 5, 10, 25, 50, 100]
  partisan.detection.health:
    brief: Local health score of the failure detector; 0 is healthy
    instrument: last_value
    workers: max
    event: partisan.detection.health
    measurement: health_score
    tags: [node]
    alert:
      {above: 3, for: 5m, severity: warning, summary: The node is lagging or its heartbeats are failing; it may be overloaded,
       note: "This node misses heartbeats, and suspects that it is at fault itself. Check its CPU usage, its event loop's lag and its network."}
  partisan.membership.channel.sockets:
    brief: Open connections of a channel
    instrument: last_value
    workers: max
    event: [partisan.membership.peer.channel.up, partisan.membership.peer.channel.down]
    measurement: channel_sockets
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired

  partisan.membership.save.failures:
    brief: Failed attempts to save the membership
    instrument: counter
    event: partisan.membership.unsaved
    unit: "{failure}"
    tags: [node, error.type]
    alert:
      {above: 0, over: 5m, severity: warning, summary: A node cannot save its membership; check whether the disk is full,
       note: "After a restart, this node would load an outdated membership. Check the free space and the permissions of its state directory."}
  partisan.membership.neighbor.ups:
    {brief: Nodes that became neighbors, instrument: counter, event: partisan.membership.neighbor.up, unit: "{node}", tags: [node]}
  partisan.membership.neighbor.downs:
    {brief: Nodes that stopped being neighbors, instrument: counter, event: partisan.membership.neighbor.down, unit: "{node}",
     tags: [node, neighbor_down_reason]}
  partisan.membership.neighbor.count:
    brief: Nodes in the active view
    instrument: last_value
    workers: max
    event: partisan.membership.view
    measurement: view_size
    tags: [node]
    keep: {view: active}
    alert:
      {below: 1, over: 2m, for: 3m, severity: critical, summary: A node has no neighbor,
       note: "This node is cut off from its overlay. Check its network, its seeds and its secret. If the alert names no node, all of the service's
         nodes have stopped reporting."}
  partisan.membership.replacement.count:
    brief: Nodes in the passive view
    instrument: last_value
    workers: max
    event: partisan.membership.view
    measurement: view_size
    tags: [node]
    keep: {view: passive}
  partisan.membership.shuffles:
    {brief: Passive view shuffles started by this node, instrument: counter, event: partisan.membership.shuffle, unit: "{shuffle}", tags: [node]}
  partisan.membership.promotions:
    brief: "Neighbor requests to passive nodes, and their responses"
    instrument: sum
    event: partisan.membership.promotion
    measurement: promotions
    tags: [node, promotion_outcome]
  partisan.membership.optimizations:
    brief: "X-BOT requests to replace distant neighbors, and their responses"
    instrument: sum
    event: partisan.membership.optimization
    measurement: optimizations
    tags: [node, optimization_outcome]
  partisan.membership.conflicts:
    brief: Configuration conflicts with peers
    instrument: counter
    event: partisan.membership.conflict
    unit: "{conflict}"
    tags: [node, setting]
    alert:
      {above: 0, over: 15m, severity: warning, summary: A node reports a conflicting setting or a duplicate name,
       note: "This node has met a peer with another manager or other channels, or two processes use one name. The log event
         `partisan.membership.conflict` has the peer and both values."}
  partisan.protocol.drops:
    brief: Dropped control messages
    instrument: sum
    event: partisan.protocol.dropped
    measurement: protocol_messages
    tags: [node, protocol, ignore_reason]
    alert:
      {above: 900, over: 15m, drop: {ignore_reason: expired}, severity: warning,
       summary: A node keeps receiving invalid or unexpected control messages,
       note: "The node in this alert is the receiver. The log event `partisan.protocol.dropped` names the sender; compare its version and manager
         with this node's."}

  # --- sockets ---
  partisan.socket.connect.duration:
    brief: "Time to connect, including the handshake"
    instrument: histogram
    event: partisan.socket.connect
    measurement: duration
    unit: s
    tags: [node, channel, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5]
  partisan.socket.connection.duration:
    brief: Lifetime of connections
    instrument: histogram
    event: partisan.socket.close
    measurement: duration
    unit: s
    tags: [node, channel, side, close_reason]
    drop: {side: listener}                  # a listener lives as long as its node
    buckets: [0.01, 0.1, 1, 10, 60, 300, 1800, 3600, 21600, 86400]
  partisan.socket.recv.frames:
    {brief: Frames received, instrument: sum, event: partisan.socket.recv, measurement: frames, tags: [node, peer, channel],
     expired_by: partisan.peer.expired}
  partisan.socket.recv.io:
    {brief: Data received, instrument: sum, event: partisan.socket.recv, measurement: frame_bytes, tags: [node, peer, channel],
     expired_by: partisan.peer.expired}
  partisan.socket.send.frames:
    {brief: Frames sent, instrument: sum, event: partisan.socket.send, measurement: frames, tags: [node, peer, channel],
     expired_by: partisan.peer.expired}
  partisan.socket.send.io:
    {brief: Data sent, instrument: sum, event: partisan.socket.send, measurement: frame_bytes, tags: [node, peer, channel],
     expired_by: partisan.peer.expired}
  # The overhead of the protocol, relative to the application messages that it carries.
  partisan.protocol.frames:
    {brief: Protocol frames by tag, instrument: sum, event: partisan.socket.tag_msg, measurement: frames, tags: [node, tag, direction]}
  partisan.protocol.io:
    {brief: Size of protocol frames by tag, instrument: sum, event: partisan.socket.tag_msg, measurement: frame_bytes, tags: [node, tag, direction]}

  # --- messages ---
  partisan.message.drops:
    brief: Dropped messages, including those that a monotonic channel supersedes
    instrument: sum
    event: partisan.message.dropped
    measurement: messages_lost
    tags: [node, drop_reason]
    alert:
      {above: 0, over: 15m, drop: {drop_reason: [superseded, closed]}, severity: warning, summary: Messages are being dropped,
       note: "This node has dropped messages, which won't be retransmitted. The log event `partisan.message.dropped` has their peer and target. For
         `unknown_name`, check the inbox's name, and for `inbox_full` and `unread`, its consumer. Superseded messages don't count, nor do those
         without acknowledgment for an inbox that has just been closed."}
  partisan.message.unread:
    {brief: Acknowledged messages that were unread when their node stopped, instrument: sum, event: partisan.message.unread,
     measurement: messages_unread, tags: [node]}

  partisan.message.forces:
    brief: Messages delivered out of causal order
    instrument: sum
    event: partisan.message.forced
    measurement: messages_forced
    tags: [node, causal_label]
    alert:
      {above: 0, over: 15m, summary: "A message never arrived, so causal order was broken",
       note: "This node stopped waiting for an earlier message with this label, and delivered later ones. Check whether a sender crashed or dropped
         messages, and whether the application must resynchronize."}
  partisan.message.process.failures:
    brief: Messages whose processing raised an exception or was canceled
    instrument: counter
    event: partisan.message.process.exception
    unit: "{failure}"
    tags: [node, error.type]
    # A restart's burst of failures can span two exports, and so stays in the window for up to three minutes. `for` outlasts three
    # such bursts in a row. The alerts for requests, calls and joins use the same durations.
    alert:
      {above: 1, over: 2m, for: 9m, drop: {error.type: [asyncio.exceptions.CancelledError, trio.Cancelled]},
       summary: A consumer keeps raising exceptions,
       note: "The application raises inside `Inbox.processing`. A failed `partisan.message.process` span has the inbox, the sender and the
         exception."}

  # --- requests and remote calls. Cancellations count as failures, because that is how a caller's own timeout ends them ---
  partisan.request.duration:
    brief: Duration of outgoing requests
    instrument: histogram
    event: partisan.request
    measurement: duration
    unit: s
    tags: [node, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]
  partisan.request.failures:
    brief: Requests that failed, timed out or were canceled
    instrument: counter
    event: partisan.request.exception
    unit: "{failure}"
    tags: [node, peer, error.type]
    expired_by: partisan.peer.expired
    alert:
      {above: 1, over: 2m, for: 9m, severity: warning, labels: {alert_role: effect}, summary: Requests to a peer keep failing or timing out,
       note: "The observer's requests to this peer fail. For `NoReplyError` or a cancellation by the caller's own timeout, check that the peer reads
         its inbox and replies. A failed `partisan.request` span names the inbox."}
  partisan.reply.late:
    {brief: Replies that arrived after their request or call had ended, instrument: counter, event: partisan.reply.late, unit: "{reply}",
     tags: [node, peer], expired_by: partisan.peer.expired}
  partisan.rpc.call.failures:
    brief: Remote calls that failed, timed out or were canceled
    instrument: counter
    event: partisan.rpc.call.exception
    unit: "{failure}"
    tags: [node, peer, error.type]
    expired_by: partisan.peer.expired
    alert:
      {above: 1, over: 2m, for: 9m, severity: warning, labels: {alert_role: effect}, summary: Remote calls to a peer keep failing or timing out,
       note: "The observer's calls to this peer fail. For `CallError`, read the exception on the peer's `partisan.rpc.serve` span. Otherwise, check
         how long the function takes."}
  partisan.rpc.call.duration:
    brief: Duration of outgoing remote calls
    instrument: histogram
    event: partisan.rpc.call
    measurement: duration
    unit: s
    tags: [node, module, function, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]
  partisan.rpc.serve.duration:
    brief: Duration of served remote calls
    instrument: histogram
    event: partisan.rpc.serve
    measurement: duration
    unit: s
    tags: [node, module, function, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]

  # --- discovery ---
  partisan.discovery.attempt.duration:
    brief: Duration of discovery polls
    instrument: histogram
    event: partisan.discovery.attempt
    measurement: duration
    unit: s
    tags: [node, source, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]
    alert:
      {when: failing, above: 0.9, for: 6m, drop: {error.type: [asyncio.exceptions.CancelledError, trio.Cancelled]},
       summary: A discovery source keeps failing,
       note: "This node can't query the source, so it finds no new peers there. Check the DNS name, the file or the permissions. A failed
         `partisan.discovery.attempt` span has the error."}
  partisan.discovery.found.count:
    brief: Addresses returned by the latest poll of a discovery source; 0 if it failed
    instrument: last_value
    workers: max
    event: partisan.discovery.attempt.stop
    measurement: found
    tags: [node, source]
  partisan.discovery.isolations:
    brief: Failed joins of a node that is alone
    instrument: counter
    event: partisan.discovery.isolated
    unit: "{attempt}"
    tags: [node, source]
    alert:
      {above: 0, over: 2m, for: 9m, summary: A node cannot join its cluster,
       note: "This node is alone, and fails to join the addresses that it discovers. Check the seeds, the secret and the certificates. A failed
         `partisan.discovery.contact` span has the error."}
  partisan.discovery.contact.duration:
    brief: Time to identify and join a discovered node
    instrument: histogram
    event: partisan.discovery.contact
    measurement: duration
    unit: s
    tags: [node, source, joined, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]

  # --- connections ---
  partisan.connection.latency:
    brief: Round-trip latency of heartbeats
    instrument: histogram
    event: [partisan.connection.client.heartbeat, partisan.connection.server.heartbeat]
    measurement: latency
    unit: s
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
    buckets: [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]
    # Heartbeats share a connection with data, so high latency indicates a saturated link or an overloaded peer.
    # With so few samples, the quantile is the maximum. `for` outlasts the window, so that one slow heartbeat can't fire the alert.
    alert:
      {above: 1, quantile: 0.99, over: 5m, for: 10m, severity: warning, labels: {alert_role: effect}, summary: A peer's heartbeat latency is high,
       note: "Heartbeats share a connection with data. Check whether the channel is saturated, and then the event loop lag of the peer and the
         observer."}
  partisan.connection.count:
    brief: Open connections
    instrument: last_value
    workers: max
    event: partisan.connection.connections
    measurement: connections
    tags: [node, peer, channel, side]
    expired_by: partisan.peer.expired
  partisan.connection.paused.count:
    brief: Connections that are not read because an inbox is full
    instrument: last_value
    workers: max
    event: partisan.connection.paused
    measurement: connections_paused
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
    alert:
      {above: 0, for: 5m, severity: warning, labels: {alert_role: effect}, summary: A full inbox on the observer is blocking a channel,
       note: "The observer has stopped reading from the peer, because one of the observer's own inboxes is full. Find it in `partisan.inbox.depth`,
         and check its consumer. Bursts that recur at the export interval can look like one long block."}
  partisan.connection.opened:
    {brief: Connections opened, instrument: sum, event: partisan.connection.new, measurement: connections_opened, tags: [node]}
  partisan.connection.monitor.count:
    {brief: Monitors held, instrument: last_value, workers: max, event: partisan.connection.monitors, measurement: monitors, tags: [node]}
  partisan.connection.dial.count:
    brief: Outgoing connection attempts in progress
    instrument: last_value
    workers: max
    event: partisan.connection.outstanding
    measurement: dials
    tags: [node]
    alert:
      {above: 0, for: 15m, severity: warning, labels: {alert_role: effect}, summary: The node keeps trying to connect to an unresponsive peer,
       note: "The node in this alert is the observer. Its failed `partisan.socket.connect` log events name the peer and the channel; check that
         address and any firewall in between."}
  partisan.connection.owner.count:
    {brief: Incoming and outgoing connections, instrument: last_value, workers: max, event: partisan.connection.owners, measurement: owners,
     tags: [node]}

  # --- inboxes ---
  partisan.inbox.depth:
    {brief: Unread messages in an inbox, instrument: last_value, workers: max, event: partisan.inbox.depth, measurement: messages_waiting,
     tags: [node, inbox], ended_by: partisan.inbox.ended}
  partisan.inbox.idle_time:
    brief: Time for which nothing was read from an inbox with unread messages
    instrument: last_value
    workers: max
    event: partisan.inbox.idle
    measurement: idle_time
    unit: s
    tags: [node, inbox]
    ended_by: partisan.inbox.ended
    alert:
      {above: 300, for: 0s, summary: A consumer has stopped reading its inbox,
       note: "This inbox has unread messages, and nothing reads them. Check whether its consumer has exited, or is stuck on one message."}

  # --- acknowledged delivery; the cumulative totals are exported as gauges, so chart their rate ---
  partisan.queue.unacknowledged.count:
    brief: Messages sent and not yet acknowledged
    instrument: last_value
    workers: max
    event: partisan.queue.unacknowledged.count
    measurement: messages_waiting
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
    alert:
      {above: 10000, for: 5m, severity: warning, labels: {alert_role: effect}, summary: A peer is not acknowledging messages,
       note: "The observer has sent many messages that the peer hasn't confirmed. Check the peer's inboxes and the network."}
  partisan.queue.unacknowledged.size:
    brief: Size of the messages sent and not yet acknowledged
    instrument: last_value
    workers: max
    event: partisan.queue.unacknowledged.bytes
    measurement: bytes_waiting
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
    alert:
      {above: 268435456, for: 5m, severity: critical, summary: More than 256 MiB of unacknowledged messages are queued for a peer,
       note: "The observer keeps these messages in memory until the peer confirms them. Check the observer's memory, and then the peer's inboxes and
         the network."}
  partisan.queue.retransmitted.count:
    brief: Messages retransmitted since the node started
    instrument: last_value
    workers: max
    event: partisan.queue.retransmitted.count
    measurement: messages_so_far
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
  partisan.queue.retransmitted.size:
    brief: Size of the messages retransmitted since the node started
    instrument: last_value
    workers: max
    event: partisan.queue.retransmitted.bytes
    measurement: bytes_so_far
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
  partisan.queue.undelivered.count:
    brief: Messages queued and not yet sent
    instrument: last_value
    workers: max
    event: partisan.queue.undelivered.count
    measurement: messages_waiting
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
    alert:
      - {above: 10000, for: 5m, severity: warning, labels: {alert_role: effect},
         summary: Messages are accumulating for a peer that is unreachable or has stopped reading,
         note: "The observer queues messages faster than the peer accepts them. Check that the peer is reachable, and then its
           `partisan.inbox.depth`."}
      - {when: stalled, labels: {alert_role: effect}, summary: A peer is not accepting messages,
         note: "The observer's queue for this peer and channel isn't shrinking. Check that the peer has registered the inbox under the same name,
           and that its consumer keeps up."}
  partisan.queue.undelivered.size:
    brief: Size of the messages queued and not yet sent
    instrument: last_value
    workers: max
    event: partisan.queue.undelivered.bytes
    measurement: bytes_waiting
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
  partisan.queue.delivered.count:
    brief: Messages acknowledged since the node started
    instrument: last_value
    workers: max
    event: partisan.queue.delivered.count
    measurement: messages_so_far
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired
  partisan.queue.delivered.size:
    brief: Size of the messages acknowledged since the node started
    instrument: last_value
    workers: max
    event: partisan.queue.delivered.bytes
    measurement: bytes_so_far
    tags: [node, peer, channel]
    expired_by: partisan.peer.expired

  # --- broadcast trees ---
  partisan.broadcast.grafts:
    {brief: Branches grafted, instrument: counter, event: partisan.broadcast.graft, unit: "{branch}", tags: [node]}
  partisan.broadcast.prunes:
    {brief: Branches pruned, instrument: counter, event: partisan.broadcast.prune, unit: "{branch}", tags: [node]}
  partisan.broadcast.missed:
    brief: Broadcasts that subscribers missed
    instrument: sum
    event: partisan.broadcast.gap
    measurement: messages_missed
    tags: [node]
    alert:
      {above: 0, over: 15m, severity: warning, summary: Subscribers are missing broadcasts,
       note: "This node missed broadcasts that its neighbors could no longer supply. The log event `partisan.broadcast.gap` names the topic. Check
         whether the node was disconnected, and whether the application must resynchronize."}
  partisan.broadcast.outstanding.count:
    brief: Lazy push announcements that await acknowledgment
    instrument: last_value
    workers: max
    event: partisan.plumtree_broadcast.outstanding
    measurement: announcements
    tags: [node]
    alert:
      {above: 1000, for: 5m, severity: warning, summary: Broadcast announcements are not being acknowledged; part of the tree is lagging,
       note: "The node in this alert is the sender. Look for a slow neighbor in its `partisan.connection.latency`."}
  partisan.broadcast.eager.count:
    {brief: Eager push peers that receive the full message, instrument: last_value, workers: max, event: partisan.plumtree_broadcast.neweagers,
     measurement: set_size, tags: [node, root], expired_by: partisan.peer.expired}
  partisan.broadcast.lazy.count:
    {brief: Lazy push peers that only receive announcements, instrument: last_value, workers: max, event: partisan.plumtree_broadcast.lazy_sets,
     measurement: set_size, tags: [node, root], expired_by: partisan.peer.expired}
  partisan.broadcast.member.count:
    {brief: Nodes that broadcasts should reach, instrument: last_value, workers: max, event: partisan.plumtree_broadcast.all_members,
     measurement: set_size, tags: [node]}
