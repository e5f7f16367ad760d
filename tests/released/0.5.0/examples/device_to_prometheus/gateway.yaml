# Exports a Modbus device's values to Prometheus and a collector, with boiler.yaml and prometheus.yaml.
# Requires the `gateway` extra. To try it without hardware, run these in three terminals in this directory:
#
#     heliograph modbus serve --schema boiler.yaml --set "flow_temp=sine(60, 10, 30)" --set pressure=1.5 --port 1502
#     heliograph collect                                # or your own collector
#     heliograph gateway gateway.yaml                   # curl http://127.0.0.1:8080/metrics

devices:
  boiler:
    address: tcp://127.0.0.1:1502
    schema: boiler.yaml
    groups:
      all: {every: 1, dead_bands: {flow_temp: 0.1}}

prometheus: true                # serves /metrics at the `health` address
health: 127.0.0.1:8080

otlp:                           # spans, metrics and log events
  endpoint: http://127.0.0.1:4318
  metric_interval: 10
  quiet_spans: [modboss.read]   # exports a poll's spans only if it fails
  staleness_markers: true       # ends a dead device's series, if the collector forwards to Prometheus
