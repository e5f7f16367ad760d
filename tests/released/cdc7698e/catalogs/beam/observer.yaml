# yaml-language-server: $schema=../catalog.schema.json
# What heliograph.beam says of its own work, on the dispatcher of the node that it observes.
catalog: beam
version: 0.1.0
brief: The observation of an Erlang or Elixir node.
schema_url: https://heliograph.example/schemas/beam/0.1.0
stability: development

fields:
  node: {type: string, brief: Name of the observed node, attribute: beam.node.name, cardinality: high, examples: ["shop@127.0.0.1"]}
  events: {type: int, unit: "{event}", brief: Events of the node, attribute: beam.event.count, examples: [12]}
  failure: {type: exception, brief: Why the node is not observed}

events:
  beam.node.connected:
    brief: A node is observed from now on
    metadata: [node]
  beam.node.lost:
    brief: "A node is no longer observed, or could not be; it is tried again"
    metadata: [node, failure]
    severity: warn
  beam.events.dropped:
    brief: "The node executed more events than fit into the connection, and dropped these"
    measurements: [events]
    metadata: [node]
    severity: warn
  beam.events.missed:
    brief: "An earlier observer of the same events was killed before it had exported these, or lost its connection before it had handled them"
    measurements: [events]
    metadata: [node]
    severity: warn
  beam.events.unreadable:
    brief: Events of the node held what cannot be decoded
    measurements: [events]
    metadata: [node]
    severity: warn

metrics:
  beam.losses:
    brief: How often the connection to a node ended or could not be made
    instrument: counter
    event: beam.node.lost
    unit: "{loss}"
    tags: [error.type]
    alert: {above: 3, over: 15m, for: 5m, severity: warning, summary: A node cannot be observed; look at its log and its cookie}
  beam.events.lost:
    brief: "Events that the node dropped for want of room, or that a killed observer had not exported"
    instrument: sum
    event: [beam.events.dropped, beam.events.missed]
    measurement: events
    alert: {above: 0, over: 15m, for: 5m, severity: warning, summary: "Events of a node are lost: observe fewer of them, give more credit, or see why the observer was killed"}
  beam.events.undecoded:
    brief: Events that cannot be decoded
    instrument: sum
    event: beam.events.unreadable
    measurement: events
    alert: {above: 0, over: 15m, for: 5m, severity: warning, summary: A node sends events that this version cannot decode}
