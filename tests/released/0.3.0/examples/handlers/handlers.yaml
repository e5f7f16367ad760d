# Maps events to handlers. The application only loads this file.
catalogs: [modboss]
handlers:
  - id: journal                                   # one JSON object per line, in a file of limited size
    events: ["modboss.read.*", "modboss.write.*"]
    handler: "heliograph.handlers:json_line"
    config: {path: journal.jsonl, catalog: modboss}
    on_failure: quarantine                        # retry later, because a full disk may recover
  - id: attempts                                  # your own function
    events: modboss.read_callback.stop
    handler: "watch:print_failures"
    config: {from_attempt: 1}
  - id: links                                     # writes to the application's log
    events: "modboss.link.*"
    handler: "heliograph.handlers:log_line"
    config: {catalog: modboss}
