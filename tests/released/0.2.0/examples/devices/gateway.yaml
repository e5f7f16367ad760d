# Five devices from five manufacturers. simulate.py serves their registers.
devices:
  roof: {address: tcp://127.0.0.1:1502, schema: sunspec}
  charger: {address: tcp://127.0.0.1:1503, schema: eastron/sdm630, unit: 11}
  garage: {address: tcp://127.0.0.1:1504, schema: goodwe/et}
  barn: {address: tcp://127.0.0.1:1505, schema: huawei/sun2000-l1, unit: 0}
  cellar: {address: tcp://127.0.0.1:1506, schema: sungrow/sh}
otlp: {metric_interval: 1}  # to http://localhost:4318, unless OTEL_EXPORTER_OTLP_ENDPOINT is set
health: 127.0.0.1:8080
