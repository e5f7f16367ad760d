# Prometheus scrapes the Collector. Use it with prometheus-scrape.yaml.
receivers:
  otlp:
    protocols:
      http: {endpoint: "127.0.0.1:4318"}
processors:
  memory_limiter: {check_interval: 1s, limit_mib: 512}
  batch:
exporters:
  prometheus:
    endpoint: 127.0.0.1:8889
    send_timestamps: true  # so that an exited process doesn't look alive for five minutes
  debug:  # replace with your backend for traces and logs
service:
  pipelines:
    metrics:
      receivers: [otlp]
      processors: [memory_limiter, batch]
      exporters: [prometheus]
    traces: {receivers: [otlp], processors: [memory_limiter, batch], exporters: [debug]}
    logs: {receivers: [otlp], processors: [memory_limiter, batch], exporters: [debug]}
