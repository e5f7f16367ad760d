# Run: prometheus --config.file=prometheus.yaml
scrape_configs:
  - job_name: heliograph-gateway
    scrape_interval: 15s
    static_configs:
      - targets: ["127.0.0.1:8080"]
rule_files:                     # generated from the catalogs; see docs/catalogs/generation.md
  - ../observability/alerts/*.yaml
