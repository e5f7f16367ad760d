# Start Prometheus with --enable-feature=native-histograms.
storage:
  tsdb:
    out_of_order_time_window: 1h  # so that a release's last totals are accepted after an outage
scrape_configs:
  - job_name: collector
    honor_labels: true  # keeps each service's job and instance
    track_timestamps_staleness: true  # ends a release's old series; delete it for Prometheus 2.42
    scrape_interval: 15s
    static_configs: [{targets: ["127.0.0.1:8889"]}]
rule_files: [alerts/*.yaml, built-in/*.yaml, notifications/rules.yaml]
alerting:
  alertmanagers:
    - static_configs: [{targets: ["127.0.0.1:9093"]}]
