# Additional event handlers that run in the gateway's process.
catalogs: [gateway]
handlers:
  - id: alarms
    events: gateway.alarm.*
    handler: "heliograph.handlers:json_line"
    config: {path: alarms.jsonl}
