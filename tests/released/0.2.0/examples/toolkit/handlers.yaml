# The handlers that remote_boiler.py attaches from a file. Patterns select events in the catalogs.
catalogs: [modboss, partisan]
handlers:
  - id: log
    events: [modboss.write.stop, partisan.membership.peer.up]
    handler: "heliograph.handlers:log_line"
    config: {level: info}
