# yaml-language-server: $schema=./catalog.schema.json
# The events that Partisan 5 documents, the misspelt last line of its list included, and the heartbeats that it executes undocumented.
# The original leaves most measurements and metadata empty and executes three of these events; here each of them is executed and complete.
catalog: partisan
version: 0.1.1
brief: "A cluster node: membership, channels, connections, acknowledged delivery, broadcast trees."
schema_url: https://heliograph.example/schemas/partisan/0.1.1
stability: development

# Several nodes may live in one process, so every event says whose it is (`node`).
fields:
  # --- who ---
  # Node, peer and channel names are as many as the cluster has: bounded, hence fit for tags. A cluster larger than a metric's limit of series
  # shows in its overflow point.
  node: {type: string, brief: Name of the local node, attribute: partisan.node.name, examples: [py1@127.0.0.1]}
  peer: {type: string, brief: Name of the node at the other end, attribute: partisan.peer.name, examples: [n1@127.0.0.1]}
  # Membership events call the other node `name`, as the original does.
  peer_name: {key: name, type: string, brief: Name of the node concerned, attribute: partisan.peer.name, examples: [n1@127.0.0.1]}
  listen_addrs:
    {type: "string[]", brief: Addresses that node listens at, attribute: partisan.peer.listen_addrs, cardinality: high,
     examples: [["127.0.0.1:10200"]], note: "The original has maps of ip and port, here each is one text"}

  # --- channels ---
  channel:
    {type: string, brief: Name of the channel, attribute: partisan.channel.name, examples: [undefined, data, partisan_membership],
     note: "`undefined` is the default channel's name on the wire"}
  channel_name: {key: name, type: string, brief: Name of the channel, attribute: partisan.channel.name, examples: [data]}
  channel_config:
    {key: config, type: map, brief: "The channel's options: monotonic, compression, parallelism", attribute: partisan.channel.config,
     cardinality: high}
  parallelism: {type: int, brief: Connections the channel should have, attribute: partisan.channel.parallelism, examples: [4]}
  channel_sockets:
    {key: sockets, type: int, unit: "{socket}", brief: "Connections of the channel open now: its parallelism when up, 0 when down",
     attribute: partisan.channel.sockets, examples: [3]}

  # --- sockets ---
  listen_addr: {type: string, brief: Address listened at, attribute: partisan.socket.listen_addr, cardinality: high, examples: ["127.0.0.1:10200"]}
  peer_addr:
    {type: string, brief: Address of the other end, attribute: partisan.socket.peer_addr, cardinality: high, examples: ["127.0.0.1:43210"]}
  socket:
    {type: int, brief: "The connection's number, never used twice by one node", attribute: partisan.socket.id, cardinality: high, examples: [17]}
  tls: {type: bool, brief: Whether the connection is encrypted, attribute: partisan.socket.tls}
  # A Partisan connection carries data one way, from client to server; who dialled decides what may be seen on it.
  side:
    {type: string, brief: "This node's side of the socket: client if it connected, server if the peer connected, listener for the listening socket",
     attribute: partisan.socket.side, values: [client, server, listener]}
  connect_result:
    {key: result, type: result, brief: "`Ok(None)`, or `Error(reason)` if there is no connection", attribute: none, cardinality: high}
  direction: {type: string, brief: Whether the frame was sent or received, attribute: partisan.frame.direction, values: [sent, received]}
  # Peers choose tags; what the protocol does not know must not make a new series each.
  tag:
    {type: string, brief: "The tag of the protocol frame; `other` if the protocol does not know it", attribute: partisan.frame.tag,
     examples: [hello, state, ping, pong, ack, forward_message]}
  latency: {type: int, unit: ns, brief: Time from a ping to its pong, attribute: none, examples: [410000]}

  # --- why something ended: a word, not an exception; it shares its key with the standard field `reason`, not its type ---
  down_reason:
    {key: reason, type: string, brief: Why the last connection was closed, attribute: partisan.peer.down_reason,
     values: [leave, evicted, closed, failure, timeout, shutdown],
     note: "leave: the peer left or was removed; evicted: dropped from a partial view; closed: the peer closed the connection;
       failure: the connection broke; timeout: pings unanswered; shutdown: this node stops"}
  close_reason:
    {key: reason, type: string, brief: Why the socket was closed, attribute: partisan.socket.close_reason,
     values: [leave, evicted, closed, failure, timeout, protocol_error, refused, shutdown],
     note: "As for a peer that is down; protocol_error: the peer sent what cannot be understood; refused: not let in"}

  neighbor_down_reason:
    {key: reason, type: string, brief: Why a node is no longer a neighbor, attribute: partisan.neighbor.down_reason,
     values: [evicted, leave, failure, timeout, closed, refused, shutdown],
     note: "evicted: one of both had no room; leave: one of both left the cluster; failure: it could not be reached, or the connection broke;
       timeout: pings unanswered; closed: it closed the connection without a reason; refused: this node does not let it in;
       shutdown: this node stops"}

  # --- partial views ---
  view: {type: string, brief: "Which view: active has the neighbors, passive the nodes that can replace them",
     attribute: partisan.view.name, values: [active, passive]}
  view_size: {key: count, type: int, unit: "{node}", brief: Nodes in the view, attribute: none, examples: [5, 30]}
  promotion_outcome:
    {key: outcome, type: string, brief: "The request to be a neighbor was sent, accepted or rejected", attribute: partisan.promotion.outcome,
     values: [requested, accepted, rejected]}
  promotions: {key: count, type: int, unit: "{node}", brief: Nodes that were asked or have answered, attribute: none, examples: [1]}
  optimization_outcome:
    {key: outcome, type: string, brief: "The request to replace a far neighbor by a nearer node was sent, accepted or rejected",
     attribute: partisan.optimization.outcome, values: [requested, accepted, rejected]}
  optimizations: {key: count, type: int, unit: "{node}", brief: Nearer nodes that were asked or have answered, attribute: none, examples: [1]}

  # --- what peers do not agree on ---
  setting: {type: string, brief: Which setting differs, attribute: partisan.conflict.setting, values: [manager, channels, name]}
  own_value: {type: string, brief: Value of this node, attribute: partisan.conflict.own, cardinality: high, examples: [hyparview]}
  peer_value: {type: string, brief: Value of the peer, attribute: partisan.conflict.peer, cardinality: high, examples: [full_v1]}

  # --- frames of the protocol that come to nothing ---
  protocol:
    {type: string, brief: Part of the protocol that they belong to, attribute: partisan.protocol.name, values: [membership, broadcast, relay]}
  # Kinds of messages are a closed list; a user's own strategy adds few.
  protocol_message: {key: message, type: string, brief: Kind of the messages, attribute: partisan.protocol.message, examples: [forward_join]}
  ignore_reason:
    {key: reason, type: string, brief: Why they were ignored, attribute: partisan.protocol.ignore_reason,
     examples: [forged, malformed, unknown, ignored, failed, dropped, expired, crowded],
     note: "forged: it says another node sent it than did; malformed: what it says cannot be; unknown and ignored: there is no use for its kind;
       failed: the application's handler raised an exception; dropped: too many announcements were unanswered; expired: a relayed message came too
       far; crowded: this node talks to too many others already"}
  protocol_messages: {key: count, type: int, unit: "{message}", brief: Messages of the protocol, attribute: none, examples: [1]}

  # --- failure detection ---
  downs:
    {type: int, unit: "{occurrence}", brief: "How often this peer was down recently without having left, this time included", attribute: none,
     examples: [1, 4]}
  suspicion_timeout:
    {key: timeout, type: int, unit: ns, brief: Time until the peer is declared down if no other node confirms the suspicion, attribute: none,
     examples: [24000000000]}
  confirmations: {type: int, unit: "{node}", brief: "Number of other nodes that suspected the peer, too", attribute: none, examples: [0, 3]}
  suspicion_outcome:
    {key: outcome, type: string, brief: How the suspicion ended, attribute: partisan.suspicion.outcome, values: [alive, down, gone],
     note: "alive: the peer sent something; down: it was declared down; gone: its connections ended for another reason"}
  health_score:
    {key: score, type: int, unit: "1", brief: "The node's score of its own health: 0 is healthy, 7 is the worst by default", attribute: none,
     examples: [0, 2]}

  # --- messages ---
  target:
    {type: string, brief: "Name the message is for, or the text of a process", attribute: partisan.message.target, cardinality: high,
     examples: [orders, "<0.151.0>"]}
  causal_label:
    {key: label, type: string, brief: Label whose messages are delivered in causal order, attribute: partisan.causal.label, examples: [orders]}
  acknowledged: {type: bool, brief: Whether the receiver is asked to acknowledge it, attribute: partisan.message.acknowledged}
  drop_reason:
    {key: reason, type: string, brief: Why messages are lost, attribute: partisan.message.drop_reason,
     values: [unknown_name, inbox_full, superseded, disconnected, departed, undecodable, shutdown],
     note: "unknown_name: the name is not registered; inbox_full: the inbox drops messages by its overflow policy; superseded: newer ones came on a
       monotonic channel; disconnected: the connection ended before they were written; departed: the receiver has left before it
       acknowledged, or was being joined and never answered; undecodable: no term that is known; shutdown: this node stops before
       the receiver acknowledged"}

  # --- remote calls ---
  module: {type: string, brief: Module of the function called, attribute: partisan.rpc.module, examples: [orders]}
  function: {type: string, brief: Name of the function called, attribute: partisan.rpc.function, examples: [price]}
  rpc_result: {key: result, type: result, brief: "`Ok(None)`, or `Error(exception)`", attribute: none, cardinality: high}

  # --- discovery ---
  source:
    {type: string, brief: "Source of the addresses, written as on the command line", attribute: partisan.discovery.source,
     examples: ["dns:orders.example:10200", "file:/etc/orders/nodes"]}
  found: {type: int, unit: "{address}", brief: Addresses the source has, attribute: none, examples: [0, 3]}
  joined: {type: bool, brief: "Whether this node joined it; false if it is a member already, or this node itself",
     attribute: partisan.discovery.joined}
  save_failure: {key: failure, type: exception, brief: Why the membership could not be saved}
  discovery_result: {key: result, type: result, brief: "`Ok(None)`, or `Error(exception)`", attribute: none, cardinality: high}

  # --- how many; each is an event's `count` ---
  messages_forced: {key: count, type: int, unit: "{message}", brief: Messages delivered out of causal order, attribute: none, examples: [1]}
  messages_lost: {key: count, type: int, unit: "{message}", brief: Messages lost, attribute: none, examples: [1, 200]}
  occurrences: {key: count, type: int, unit: "{occurrence}", brief: "Occurrences this event stands for, always 1", attribute: none, examples: [1]}
  frames: {key: count, type: int, unit: "{frame}", brief: Frames written or read at once, attribute: none, examples: [1, 64]}
  frame_bytes: {key: bytes, type: int, unit: By, brief: "Bytes of these frames, their length prefixes included", attribute: none, examples: [3946]}
  connections: {key: count, type: int, unit: "{connection}", brief: Open connections, attribute: none, examples: [4]}
  monitors: {key: count, type: int, unit: "{monitor}", brief: Monitors held for nodes and processes elsewhere, attribute: none, examples: [2]}
  connections_opened:
    {key: count, type: int, unit: "{connection}", brief: Connections opened since the previous poll, attribute: none, examples: [0, 6]}
  dials: {key: count, type: int, unit: "{dial}", brief: Outgoing connections that are being made, attribute: none, examples: [1]}
  owners:
    {key: count, type: int, unit: "{connection}", brief: "Connections in both directions, with or without a finished handshake",
     attribute: none, examples: [8]}
  messages_waiting: {key: count, type: int, unit: "{message}", brief: Messages waiting now, attribute: none, examples: [12]}
  bytes_waiting: {key: bytes, type: int, unit: By, brief: Encoded size of the messages waiting now, attribute: none, examples: [1536]}
  messages_so_far: {key: count, type: int, unit: "{message}", brief: Messages since the node started, attribute: none, examples: [70421]}
  bytes_so_far: {key: bytes, type: int, unit: By, brief: Encoded size of the messages since the node started, attribute: none, examples: [9013888]}

  # --- broadcast trees ---
  root: {type: string, brief: Node whose broadcasts the tree carries, attribute: partisan.broadcast.root, examples: [n1@127.0.0.1]}
  set_size: {key: count, type: int, unit: "{node}", brief: Nodes in the set, attribute: none, examples: [3]}
  announcements: {key: count, type: int, unit: "{message}", brief: Announced messages not yet acknowledged, attribute: none, examples: [0, 14]}

# Of nodes that carry trace context: the receiver's span is the child of the sender's, on whichever node that is.
spans:
  partisan.message.send:
    brief: A message is sent; the span ends when the message is accepted for sending
    kind: producer
    metadata: [node, peer, channel, target, acknowledged]
    note: Only executed by a node that carries trace context
  partisan.message.process:
    brief: The application works on a message it has received
    kind: consumer
    metadata: [node, "peer?", target]
    note: Executed around `Inbox.processing`
  # What fails over there is a result; an exception is a mistake over here.
  partisan.rpc.call:
    brief: A function of another node is called
    kind: client
    metadata: [node, peer, module, function]
    stop: {metadata: [rpc_result]}
  partisan.rpc.serve:
    brief: Another node calls a function of this node
    kind: server
    metadata: [node, peer, module, function]
    stop: {metadata: [rpc_result]}
    note: A child of the caller's span, if both nodes carry trace context
  # What goes wrong is a result and gets tried again; an exception is the node's end meanwhile.
  partisan.discovery.attempt:
    brief: The node asks a source for addresses of other nodes
    kind: client
    metadata: [node, source]
    stop: {measurements: [found], metadata: [discovery_result]}
    note: Erlang's Partisan does not emit it
  partisan.discovery.contact:
    brief: "The node connects to an address that it found, reads the name of the node there, and joins it if it is new"
    kind: client
    metadata: [node, source, peer_addr]
    stop: {metadata: ["peer?", joined, discovery_result]}
    note: Erlang's Partisan does not emit it. Addresses of members do not count

events:
  # --- membership: who belongs to the cluster, and who can be reached ---
  partisan.membership.peer.join:
    {brief: A node joined the cluster, measurements: [occurrences], metadata: [node, peer_name, listen_addrs],
     note: Documented but never executed by the original}
  partisan.membership.peer.leave:
    {brief: A node left the cluster or was removed from it, measurements: [occurrences], metadata: [node, peer_name, listen_addrs],
     note: Documented but never executed by the original}
  partisan.membership.peer.up:
    brief: Every channel to a peer has all the connections it should have
    measurements: [occurrences]
    metadata: [node, peer_name, listen_addrs]
    note: Documented but never executed by the original
  partisan.membership.peer.down:
    brief: The last connection to a peer was closed
    measurements: [occurrences, downs]
    metadata: [node, peer_name, listen_addrs, down_reason]
    severity: warn
    note: "Documented without a reason, and never executed by the original"
  partisan.membership.peer.suspect:
    brief: A peer has missed a ping and is suspected to be down
    measurements: [occurrences, suspicion_timeout]
    metadata: [node, peer_name]
    severity: warn
    note: Only nodes with failure detection emit it; Erlang's Partisan does not
  partisan.membership.peer.judge:
    brief: "A suspicion has ended; the duration is how long it lasted"
    measurements: [occurrences, duration, confirmations]
    metadata: [node, peer_name, suspicion_outcome]
    note: Only nodes with failure detection emit it; Erlang's Partisan does not
  partisan.membership.peer.channel.up:
    brief: A channel to a peer has all the connections it should have
    measurements: [occurrences, channel_sockets]
    metadata: [node, peer, channel, parallelism]
    note: "Documented without metadata, and never executed by the original"
  partisan.membership.peer.channel.down:
    brief: The last connection of a channel to a peer was closed
    measurements: [occurrences, channel_sockets]
    metadata: [node, peer, channel, parallelism, down_reason]
    severity: warn
    note: "Documented with the sentence of channel.up, which is a slip, and with no contents; never executed by the original"

  partisan.membership.unsaved:
    brief: The membership could not be saved; the node keeps running and tries again
    measurements: [occurrences]
    metadata: [node, save_failure]
    severity: error
    note: Erlang's Partisan does not emit it. Once for each attempt; a node that restarts meanwhile knows what was kept before

  # --- partial views: whom the node is connected to, if that is not everybody; the original executes nothing of it ---
  partisan.membership.neighbor.up:
    {brief: A node became a neighbor, measurements: [occurrences], metadata: [node, peer_name, listen_addrs],
     note: Erlang's Partisan does not emit it}
  partisan.membership.neighbor.down:
    {brief: A node is no longer a neighbor, measurements: [occurrences], metadata: [node, peer_name, listen_addrs, neighbor_down_reason],
     note: Erlang's Partisan does not emit it}
  partisan.membership.shuffle:
    {brief: The node began to exchange passive nodes with another node, measurements: [occurrences], metadata: [node], severity: debug,
     note: Erlang's Partisan does not emit it}
  partisan.membership.promotion:
    {brief: "Passive nodes were asked to be neighbors, or answered", measurements: [promotions], metadata: [node, promotion_outcome],
     severity: debug, note: Erlang's Partisan does not emit it}
  partisan.membership.optimization:
    {brief: "Nearer nodes were asked to replace far neighbors, or answered", measurements: [optimizations],
     metadata: [node, optimization_outcome], severity: debug, note: Erlang's Partisan does not emit it}
  partisan.membership.conflict:
    {brief: "A setting of a peer differs, or another program has this node's name. They work together in part at most", measurements: [occurrences],
     metadata: [node, peer, setting, own_value, peer_value], severity: warn, note: Erlang's Partisan does not emit it}
  partisan.protocol.dropped:
    {brief: "Messages of the protocol were ignored, because they were useless or harmful", measurements: [protocol_messages],
     metadata: [node, "peer?", protocol, "protocol_message?", ignore_reason], severity: warn, note: Erlang's Partisan does not emit it}

  # --- broadcast trees: what changes their shape ---
  partisan.broadcast.graft:
    {brief: "The node missed a message. It asked a neighbor for it, and for all later messages of that root", measurements: [occurrences],
     metadata: [node, peer, root], severity: debug, note: Erlang's Partisan does not emit it}
  partisan.broadcast.prune:
    {brief: "A message came twice. From now on, the neighbor only announces messages of that root", measurements: [occurrences],
     metadata: [node, peer, root], severity: debug, note: Erlang's Partisan does not emit it}

  partisan.channel.configured:
    brief: "The node configured a channel"
    measurements: [occurrences]
    metadata: [node, channel_name, channel_config]
    note: "The original executes it with max (the parallelism), channel and channel_opts instead of what it documents"

  # --- sockets: documented without contents, and never executed by the original ---
  partisan.socket.open:
    brief: A listening socket was opened
    measurements: [occurrences]
    metadata: [node, listen_addr, tls]
    note: Documented without contents and never executed by the original
  partisan.socket.connect:
    brief: An outgoing connection was made, or failed; the duration ends with the peer's hello
    measurements: [occurrences, duration]
    metadata: [node, peer, channel, peer_addr, "socket?", tls, connect_result]
    note: "Documented without contents and never executed by the original; a dial that failed has no `socket`"
  partisan.socket.recv:
    brief: Frames were read from a connection
    measurements: [frames, frame_bytes]
    metadata: [node, "peer?", "channel?"]
    severity: trace
    log: false                              # as many as there are messages
    note: Documented without contents and never executed by the original; peer and channel are unknown until a dialling peer has said hello
  partisan.socket.send:
    brief: Frames were written to a connection
    measurements: [frames, frame_bytes]
    metadata: [node, "peer?", "channel?"]
    severity: trace
    log: false                              # as many as there are messages
    note: Documented without contents and never executed by the original; peer and channel are unknown until a dialling peer has said hello
  partisan.socket.close:
    brief: "A socket was closed; its duration is the socket's whole life"
    measurements: [occurrences, duration]
    metadata: [node, side, close_reason, "peer?", "channel?", "peer_addr?", "listen_addr?", "socket?"]
    note: "Documented without contents and never executed by the original; a listener has a listen_addr, a connection all the others"
  partisan.socket.tag_msg:
    brief: "A protocol frame, by its tag"
    measurements: [frames, frame_bytes]
    metadata: [node, "peer?", "channel?", tag, direction]
    severity: trace
    log: false                              # as many as there are messages
    note: Listed without contents and never executed by the original

  # --- messages that are accepted and never arrive: the original loses them silently ---
  partisan.message.dropped:
    brief: Messages were lost and will not be sent again
    measurements: [messages_lost]
    metadata: [node, "peer?", "channel?", "target?", drop_reason]
    severity: warn
    note: Erlang's Partisan does not emit it

  partisan.message.forced:
    brief: "Messages with a causal label were delivered although an earlier message never arrived"
    measurements: [messages_forced]
    metadata: [node, causal_label]
    severity: warn
    note: Erlang's Partisan does not emit it; it waits for ever

  # --- keep-alive pings: undocumented, yet executed by the original ---
  partisan.connection.client.heartbeat:
    brief: A peer answered a ping on a connection that this node opened
    measurements: [latency]
    metadata: [node, peer, channel, socket, listen_addr]
    severity: debug
    log: false
    note: "Undocumented; the original spells it hearbeat, measures in milliseconds and calls the peer peer_node"
  partisan.connection.server.heartbeat:
    brief: A peer answered a ping on a connection that the peer opened
    measurements: [latency]
    metadata: [node, peer, channel, socket]
    severity: debug
    log: false
    note: "Undocumented; the original spells it hearbeat, measures in milliseconds and calls the peer peer_node"
  # The names the original executes, for those who come with them in their dashboards.
  partisan.connection.client.hearbeat:
    brief: Misspelt name of partisan.connection.client.heartbeat
    deprecated: {renamed_to: partisan.connection.client.heartbeat, note: As the original spells it}
  partisan.connection.server.hearbeat:
    brief: Misspelt name of partisan.connection.server.heartbeat
    deprecated: {renamed_to: partisan.connection.server.heartbeat, note: As the original spells it}

  # --- polled: connections. Periodic values make metrics; as log events they would only repeat them ---
  partisan.connection.connections:
    brief: Connections open to one peer on one channel
    measurements: [connections]
    metadata: [node, peer, channel, side]
    severity: debug
    log: false
    note: Listed without contents and never executed by the original
  partisan.connection.monitors:
    {brief: Monitors the node holds, measurements: [monitors], metadata: [node], severity: debug, log: false,
     note: Listed without contents and never executed by the original}
  partisan.connection.new:
    {brief: "Connections opened since the previous poll, in either direction", measurements: [connections_opened], metadata: [node],
     severity: debug, log: false, note: Listed without contents and never executed by the original}
  partisan.connection.outstanding:
    {brief: Outgoing connections that are being made, measurements: [dials], metadata: [node], severity: debug, log: false,
     note: Listed without contents and never executed by the original}
  partisan.connection.owners:
    {brief: Connections in both directions, measurements: [owners], metadata: [node], severity: debug, log: false,
     note: Listed without contents and never executed by the original}

  partisan.detection.health:
    {brief: The node's score of its own health; 0 is healthy, measurements: [health_score], metadata: [node], severity: debug, log: false,
     note: Only nodes with failure detection emit it; Erlang's Partisan does not}

  # --- polled: acknowledged delivery, for each peer and channel. Waiting is a level, retransmitted and delivered are running totals ---
  partisan.queue.unacknowledged.count:
    {brief: Messages sent and not yet acknowledged, measurements: [messages_waiting], metadata: [node, peer, channel], severity: debug, log: false,
     note: Listed without contents and never executed by the original}
  partisan.queue.unacknowledged.bytes:
    {brief: Size of the messages sent and not yet acknowledged, measurements: [bytes_waiting], metadata: [node, peer, channel], severity: debug,
     log: false, note: Listed without contents and never executed by the original}
  partisan.queue.retransmitted.count:
    {brief: Messages sent again because no acknowledgement came, measurements: [messages_so_far], metadata: [node, peer, channel], severity: debug,
     log: false, note: Listed without contents and never executed by the original}
  partisan.queue.retransmitted.bytes:
    {brief: Size of the messages sent again, measurements: [bytes_so_far], metadata: [node, peer, channel], severity: debug, log: false,
     note: Listed without contents and never executed by the original}
  partisan.queue.undelivered.count:
    {brief: Messages accepted and not sent yet, measurements: [messages_waiting], metadata: [node, peer, channel], severity: debug,
     log: false, note: Listed without contents and never executed by the original}
  partisan.queue.undelivered.bytes:
    {brief: Size of the messages accepted and not sent yet, measurements: [bytes_waiting], metadata: [node, peer, channel],
     severity: debug, log: false, note: Listed without contents and never executed by the original}
  partisan.queue.delivered.count:
    {brief: Messages that their receivers acknowledged, measurements: [messages_so_far], metadata: [node, peer, channel], severity: debug,
     log: false, note: Listed without contents and never executed by the original}
  partisan.queue.delivered.bytes:
    {brief: Size of the messages that their receivers acknowledged, measurements: [bytes_so_far], metadata: [node, peer, channel], severity: debug,
     log: false, note: Listed without contents and never executed by the original}

  # --- polled: partial views ---
  partisan.membership.view:
    {brief: Nodes in a view, measurements: [view_size], metadata: [node, view], severity: debug, log: false, note: Erlang's Partisan does not emit it}

  # --- polled: broadcast trees ---
  partisan.plumtree_broadcast.outstanding:
    {brief: Lazily announced messages that wait for an answer, measurements: [announcements], metadata: [node], severity: debug, log: false,
     note: "The document misspells it plumbtree_broadcast oustanding, in its last line; never executed by the original"}
  partisan.plumtree_broadcast.neweagers:
    {brief: Peers that get the full message at once, measurements: [set_size], metadata: [node, "root?"], severity: debug, log: false,
     note: "Without `root` it is the set that new trees begin with; never executed by the original"}
  partisan.plumtree_broadcast.lazy_sets:
    {brief: Peers that get an announcement only, measurements: [set_size], metadata: [node, "root?"], severity: debug, log: false,
     note: "Without `root` it is the set that new trees begin with; never executed by the original"}
  partisan.plumtree_broadcast.all_members:
    {brief: Nodes that broadcasts should reach, measurements: [set_size], metadata: [node], severity: debug, log: false,
     note: "Documented as an ordered set, here its size; never executed by the original"}

metrics:
  # --- membership ---
  partisan.membership.peer.joins:
    {brief: Nodes that joined the cluster, instrument: counter, event: partisan.membership.peer.join, unit: "{node}", tags: [node]}
  partisan.membership.peer.leaves:
    {brief: Nodes that left the cluster, instrument: counter, event: partisan.membership.peer.leave, unit: "{node}", tags: [node]}
  partisan.membership.peer.downs:
    {brief: Peers that could no longer be reached, instrument: counter, event: partisan.membership.peer.down, unit: "{peer}",
     tags: [node, down_reason]}
  partisan.membership.peer.losses:
    brief: Peers lost without having left
    instrument: counter
    event: partisan.membership.peer.down
    unit: "{peer}"
    tags: [node, peer_name]
    keep: {down_reason: [closed, failure, timeout]}
    # A peer that stays away shows in partisan.connection.dial.count.
    alert: {above: 2, over: 15m, severity: warning, summary: A peer is lost again and again without having left the cluster}
  partisan.membership.peer.flaps:
    brief: How often a peer was down recently
    instrument: last_value
    event: partisan.membership.peer.down
    measurement: downs
    tags: [node, peer_name]
    drop: {down_reason: [leave, evicted, shutdown]}
  partisan.membership.peer.suspicions:
    {brief: Peers that missed a ping, instrument: counter, event: partisan.membership.peer.suspect, unit: "{peer}", tags: [node, peer_name]}
  partisan.membership.peer.suspicion.duration:
    brief: How long peers were suspected
    instrument: histogram
    event: partisan.membership.peer.judge
    measurement: duration
    unit: s
    tags: [node, suspicion_outcome]
    buckets: [0.1, 0.5, 1, 2.5, 5, 10, 25, 50, 100]
  partisan.detection.health:
    brief: The node's score of its own health; 0 is healthy
    instrument: last_value
    event: partisan.detection.health
    measurement: health_score
    tags: [node]
    alert: {above: 3, for: 5m, severity: warning, summary: "The node does its work late, or its pings fail; it may be overloaded"}
  partisan.membership.channel.sockets:
    brief: Connections a channel has
    instrument: last_value
    event: [partisan.membership.peer.channel.up, partisan.membership.peer.channel.down]
    measurement: channel_sockets
    tags: [node, peer, channel]

  partisan.membership.save.failures:
    brief: Times that the membership could not be saved
    instrument: counter
    event: partisan.membership.unsaved
    unit: "{failure}"
    tags: [node, error.type]
    alert: {above: 0, over: 5m, severity: warning, summary: A node cannot keep its membership on disk; look whether the disk is full}
  partisan.membership.neighbor.ups:
    {brief: Nodes that became neighbors, instrument: counter, event: partisan.membership.neighbor.up, unit: "{node}", tags: [node]}
  partisan.membership.neighbor.downs:
    {brief: Nodes that stopped being neighbors, instrument: counter, event: partisan.membership.neighbor.down, unit: "{node}",
     tags: [node, neighbor_down_reason]}
  partisan.membership.neighbor.count:
    brief: Nodes in the active view
    instrument: last_value
    event: partisan.membership.view
    measurement: view_size
    tags: [node]
    keep: {view: active}
    alert: {below: 1, for: 1m, severity: critical, summary: A node has no neighbor}
  partisan.membership.replacement.count:
    brief: Nodes in the passive view
    instrument: last_value
    event: partisan.membership.view
    measurement: view_size
    tags: [node]
    keep: {view: passive}
  partisan.membership.shuffles:
    {brief: Exchanges of passive nodes that this node began, instrument: counter, event: partisan.membership.shuffle, unit: "{shuffle}", tags: [node]}
  partisan.membership.promotions:
    brief: "Passive nodes asked to be neighbors, and their answers"
    instrument: sum
    event: partisan.membership.promotion
    measurement: promotions
    tags: [node, promotion_outcome]
  partisan.membership.optimizations:
    brief: "Nearer nodes asked to replace far neighbors, and their answers"
    instrument: sum
    event: partisan.membership.optimization
    measurement: optimizations
    tags: [node, optimization_outcome]
  partisan.membership.conflicts:
    brief: Connections to peers with other settings
    instrument: counter
    event: partisan.membership.conflict
    unit: "{conflict}"
    tags: [node, setting]
    alert: {above: 0, over: 15m, severity: warning, summary: Nodes of one cluster are configured differently}
  partisan.protocol.drops:
    brief: Messages of the protocol that were ignored
    instrument: sum
    event: partisan.protocol.dropped
    measurement: protocol_messages
    tags: [node, protocol, ignore_reason]
    alert: {above: 900, over: 15m, severity: warning, summary: A peer keeps sending what is of no use or means harm}

  # --- sockets ---
  partisan.socket.connect.duration:
    brief: "Time to connect, until the peer's hello"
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
    {brief: Frames received, instrument: sum, event: partisan.socket.recv, measurement: frames, tags: [node, peer, channel]}
  partisan.socket.recv.io: {brief: Data received, instrument: sum, event: partisan.socket.recv, measurement: frame_bytes, tags: [node, peer, channel]}
  partisan.socket.send.frames: {brief: Frames sent, instrument: sum, event: partisan.socket.send, measurement: frames, tags: [node, peer, channel]}
  partisan.socket.send.io: {brief: Data sent, instrument: sum, event: partisan.socket.send, measurement: frame_bytes, tags: [node, peer, channel]}
  # What the protocol itself costs beside the messages it carries.
  partisan.protocol.frames:
    {brief: Protocol frames by tag, instrument: sum, event: partisan.socket.tag_msg, measurement: frames, tags: [node, tag, direction]}
  partisan.protocol.io:
    {brief: Size of protocol frames by tag, instrument: sum, event: partisan.socket.tag_msg, measurement: frame_bytes, tags: [node, tag, direction]}

  # --- messages ---
  partisan.message.drops:
    brief: Messages lost
    instrument: sum
    event: partisan.message.dropped
    measurement: messages_lost
    tags: [node, drop_reason]
    alert: {above: 0, over: 15m, severity: warning, summary: Messages are lost}

  partisan.message.forces:
    {brief: Messages delivered out of causal order, instrument: sum, event: partisan.message.forced, measurement: messages_forced,
     tags: [node, causal_label]}

  # --- remote calls ---
  partisan.rpc.call.duration:
    brief: Time that remote calls took
    instrument: histogram
    event: partisan.rpc.call.stop
    measurement: duration
    unit: s
    tags: [node, module, function, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]
  partisan.rpc.serve.duration:
    brief: Time that calls of others took
    instrument: histogram
    event: partisan.rpc.serve.stop
    measurement: duration
    unit: s
    tags: [node, module, function, error.type]
    buckets: [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]

  # --- discovery ---
  partisan.discovery.attempt.duration:
    brief: Time that looking for nodes took
    instrument: histogram
    event: partisan.discovery.attempt.stop
    measurement: duration
    unit: s
    tags: [node, source, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]
  partisan.discovery.found.count:
    brief: Addresses that a source has
    instrument: last_value
    event: partisan.discovery.attempt.stop
    measurement: found
    tags: [node, source]
  partisan.discovery.contact.duration:
    brief: Time that asking and joining those found took
    instrument: histogram
    event: partisan.discovery.contact.stop
    measurement: duration
    unit: s
    tags: [node, source, joined, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5]

  # --- connections ---
  partisan.connection.latency:
    brief: Round trip of keep-alive pings
    instrument: histogram
    event: [partisan.connection.client.heartbeat, partisan.connection.server.heartbeat]
    measurement: latency
    unit: s
    tags: [node, peer, channel]
    buckets: [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]
    # Pings share a connection with data: a slow pong is a saturated link or a peer that does not keep up.
    alert: {above: 1, quantile: 0.99, over: 15m, for: 5m, severity: warning, summary: A peer answers pings slowly}
  partisan.connection.count:
    brief: Open connections
    instrument: last_value
    event: partisan.connection.connections
    measurement: connections
    tags: [node, peer, channel, side]
  partisan.connection.opened:
    {brief: Connections opened, instrument: sum, event: partisan.connection.new, measurement: connections_opened, tags: [node]}
  partisan.connection.monitor.count:
    {brief: Monitors held, instrument: last_value, event: partisan.connection.monitors, measurement: monitors, tags: [node]}
  partisan.connection.dial.count:
    brief: Outgoing connections that are being made
    instrument: last_value
    event: partisan.connection.outstanding
    measurement: dials
    tags: [node]
    alert: {above: 0, for: 15m, severity: warning, summary: The node keeps dialling a peer that does not answer}
  partisan.connection.owner.count:
    {brief: Connections in both directions, instrument: last_value, event: partisan.connection.owners, measurement: owners, tags: [node]}

  # --- acknowledged delivery; the running totals are exported as they are, a rate of them is what to look at ---
  partisan.queue.unacknowledged.count:
    brief: Messages sent and not yet acknowledged
    instrument: last_value
    event: partisan.queue.unacknowledged.count
    measurement: messages_waiting
    tags: [node, peer, channel]
    alert: {above: 10000, for: 5m, severity: warning, summary: A peer does not acknowledge what it is sent}
  partisan.queue.unacknowledged.size:
    brief: Size of the messages sent and not yet acknowledged
    instrument: last_value
    event: partisan.queue.unacknowledged.bytes
    measurement: bytes_waiting
    tags: [node, peer, channel]
    alert: {above: 268435456, for: 5m, severity: critical, summary: More than 256 MiB are kept for a peer that does not acknowledge}
  partisan.queue.retransmitted.count:
    brief: Messages sent again since the node started
    instrument: last_value
    event: partisan.queue.retransmitted.count
    measurement: messages_so_far
    tags: [node, peer, channel]
  partisan.queue.retransmitted.size:
    brief: Size of the messages sent again since the node started
    instrument: last_value
    event: partisan.queue.retransmitted.bytes
    measurement: bytes_so_far
    tags: [node, peer, channel]
  partisan.queue.undelivered.count:
    brief: Messages accepted and not yet sent
    instrument: last_value
    event: partisan.queue.undelivered.count
    measurement: messages_waiting
    tags: [node, peer, channel]
    alert: {above: 10000, for: 5m, severity: warning, summary: Messages pile up for a peer that cannot be reached}
  partisan.queue.undelivered.size:
    brief: Size of the messages accepted and not yet sent
    instrument: last_value
    event: partisan.queue.undelivered.bytes
    measurement: bytes_waiting
    tags: [node, peer, channel]
  partisan.queue.delivered.count:
    brief: Messages acknowledged since the node started
    instrument: last_value
    event: partisan.queue.delivered.count
    measurement: messages_so_far
    tags: [node, peer, channel]
  partisan.queue.delivered.size:
    brief: Size of the messages acknowledged since the node started
    instrument: last_value
    event: partisan.queue.delivered.bytes
    measurement: bytes_so_far
    tags: [node, peer, channel]

  # --- broadcast trees ---
  partisan.broadcast.grafts:
    {brief: Branches grafted on, instrument: counter, event: partisan.broadcast.graft, unit: "{branch}", tags: [node]}
  partisan.broadcast.prunes:
    {brief: Branches pruned, instrument: counter, event: partisan.broadcast.prune, unit: "{branch}", tags: [node]}
  partisan.broadcast.outstanding.count:
    brief: Announcements that wait for an answer
    instrument: last_value
    event: partisan.plumtree_broadcast.outstanding
    measurement: announcements
    tags: [node]
    alert: {above: 1000, for: 5m, severity: warning, summary: Broadcasts are announced and not answered; a part of the tree does not keep up}
  partisan.broadcast.eager.count:
    {brief: Peers that get the full message at once, instrument: last_value, event: partisan.plumtree_broadcast.neweagers, measurement: set_size,
     tags: [node, root]}
  partisan.broadcast.lazy.count:
    {brief: Peers that get an announcement only, instrument: last_value, event: partisan.plumtree_broadcast.lazy_sets, measurement: set_size,
     tags: [node, root]}
  partisan.broadcast.member.count:
    {brief: Nodes that broadcasts should reach, instrument: last_value, event: partisan.plumtree_broadcast.all_members, measurement: set_size,
     tags: [node]}
