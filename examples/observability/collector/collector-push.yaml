# The Collector writes metrics to Prometheus. Use it with prometheus-push.yaml.
receivers:
  otlp:
    protocols:
      http: {endpoint: "127.0.0.1:4318"}
processors:
  memory_limiter: {check_interval: 1s, limit_mib: 512}
  batch:
exporters:
  prometheus_remote_write:  # prometheusremotewrite in older Collectors
    endpoint: http://127.0.0.1:9090/api/v1/write
  debug:  # replace with your backend for traces and logs
service:
  pipelines:
    metrics:
      receivers: [otlp]
      processors: [memory_limiter, batch]
      exporters: [prometheus_remote_write]
    traces: {receivers: [otlp], processors: [memory_limiter, batch], exporters: [debug]}
    logs: {receivers: [otlp], processors: [memory_limiter, batch], exporters: [debug]}
