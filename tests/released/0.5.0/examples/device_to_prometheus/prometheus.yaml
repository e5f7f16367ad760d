# Run: prometheus --config.file=prometheus.yaml
scrape_configs:
  - job_name: heliograph-gateway
    scrape_interval: 15s
    static_configs:
      - targets: ["127.0.0.1:8080"]
# The rules are generated from the catalogs; see docs/catalogs/generation.md. Those of modboss are
# omitted, because they would fire during a device's `silent_hours`. The gateway's rules respect
# those hours, and report a failing device by its name.
rule_files:
  - ../observability/alerts/gateway.yaml
  - ../observability/alerts/heliograph.yaml
