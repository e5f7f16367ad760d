# Bring a Modbus device to Prometheus and to a collector: with this file, boiler.yaml and prometheus.yaml.
# In three terminals, without hardware, in this folder:
#
#     pip install "heliograph[gateway,prometheus]"
#     heliograph modbus serve --schema boiler.yaml --set "flow_temp=sine(60, 10, 30)" --set pressure=1.5 --port 1502
#     heliograph collect                                # a collector; yours will do as well
#     heliograph gateway gateway.yaml                   # curl http://127.0.0.1:8080/metrics

devices:
  boiler:
    address: tcp://127.0.0.1:1502
    schema: boiler.yaml
    groups:
      all: {every: 1, dead_bands: {flow_temp: 0.1}}

prometheus: true                # answers /metrics, where health is asked for
health: 127.0.0.1:8080

otlp:                           # spans, metrics and log events
  endpoint: http://127.0.0.1:4318
  metric_interval: 10
