# yaml-language-server: $schema=../catalog.schema.json
# Events that heliograph.beam emits about itself, on the observed node's dispatcher.
catalog: beam
version: 0.1.3
brief: Health of the connection to an observed Erlang or Elixir node.
schema_url: https://heliograph.example/schemas/beam/0.1.3
stability: development

fields:
  node: {type: string, brief: Name of the observed node, attribute: beam.node.name, cardinality: high, examples: ["shop@127.0.0.1"]}
  events: {type: int, unit: "{event}", brief: Number of events, attribute: beam.event.count, examples: [12]}
  failure: {type: exception, brief: Why the node is not observed}

events:
  beam.node.connected:
    brief: Observation of a node has started
    metadata: [node]
  beam.node.lost:
    brief: "The connection to a node was lost or could not be established; the exporter retries"
    metadata: [node, failure]
    severity: warn
    note: Emitted once per outage, not for each failed retry
  beam.node.unseen:
    brief: "Events were missed while heliograph's handlers were detached, for example because the node's telemetry application restarted"
    measurements: [duration]
    metadata: [node]
    severity: warn
  beam.events.dropped:
    brief: "The node dropped events because it emitted them faster than the observer could receive them"
    measurements: [events]
    metadata: [node]
    severity: warn
  beam.events.missed:
    brief: "An earlier observer lost events because it was killed before exporting them, or disconnected before handling them"
    measurements: [events]
    metadata: [node]
    severity: warn
  beam.events.unreadable:
    brief: Events from the node contained data that could not be decoded
    measurements: [events]
    metadata: [node]
    severity: warn

metrics:
  # The other metrics count failures, so only this one shows that a healthy observer is reporting.
  beam.connections: {brief: Connections to nodes, instrument: counter, event: beam.node.connected, unit: "{connection}"}
  beam.losses:
    brief: Times the connection to a node was lost or could not be established
    instrument: counter
    event: beam.node.lost
    unit: "{loss}"
    tags: [error.type]
    # A node that stays unreachable counts only once, so a single loss has to fire the alert.
    alert:
      {above: 0, over: 15m, severity: warning, summary: A node became unreachable; check that it is running and that its cookie matches,
       note: "The observer lost its connection to the node. Check the node, epmd and the cookie. The alert resolves after 15 minutes even if the
         node is still unreachable."}
  beam.events.lost:
    brief: "Events that the node dropped under load, or that a killed observer had not exported"
    instrument: sum
    event: [beam.events.dropped, beam.events.missed]
    measurement: events
    alert:
      {above: 0, over: 15m, severity: warning,
       summary: "A node's events are being lost; observe fewer events, or check whether the observer was killed",
       note: "The node's metrics and traces are incomplete. Check whether the observer was restarted or is short of CPU time."}
  beam.events.undecoded:
    brief: Events that could not be decoded
    instrument: sum
    event: beam.events.unreadable
    measurement: events
    alert:
      {above: 0, over: 15m, severity: warning, summary: A node sends events that this version cannot decode,
       note: "These events are missing from the node's telemetry. Check the observer's log, and whether the node was upgraded."}
