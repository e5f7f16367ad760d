# Start Prometheus with --web.enable-remote-write-receiver --enable-feature=native-histograms.
storage:
  tsdb:
    out_of_order_time_window: 1h  # so that late points don't get their whole batch rejected
rule_files: [alerts/*.yaml, built-in/*.yaml, notifications/rules.yaml]
alerting:
  alertmanagers:
    - static_configs: [{targets: ["127.0.0.1:9093"]}]
