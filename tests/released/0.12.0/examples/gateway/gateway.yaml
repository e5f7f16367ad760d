# One of two gateways in a fleet. The other gateway's file differs only in the `cluster` section.
# `heliograph gateway gateway.yaml --check` validates it. To try it, simulate devices in separate terminals:
#
#     heliograph modbus serve --schema boiler.yaml
#     heliograph modbus serve --schema boiler.yaml --port 1503 --unit 3

devices:                                  # the same for every gateway of the fleet
  boiler:
    address: tcp://127.0.0.1:1502
    schema: boiler.yaml
    groups:
      fast: {every: 1, names: [flow_temp, return_temp], dead_bands: {flow_temp: 0.2}}
      slow: {every: 60, names: [operating_hours]}
  heat-pump:
    address: tcp://127.0.0.1:1503
    unit: 3
    schema: boiler.yaml

cluster:
  name: g1@127.0.0.1                      # the other one: g2@127.0.0.1, listen at 7201, seed g1 at 7200
  listen: 127.0.0.1:7200
  seeds:
    g2@127.0.0.1: 127.0.0.1:7201
  state: members.state                    # persists the membership across restarts
  # To listen beyond loopback, set a secret or TLS:
  # secret_file: cluster.secret           # the same on all gateways, from `openssl rand -hex 32`
  # tls: {certificate: tls/gateway.pem, key: tls/gateway.key, ca_file: tls/ca.pem}

otlp:
  endpoint: http://127.0.0.1:4318
  metric_interval: 10
  quiet_spans: [modboss.read]             # exports a poll's spans only if it fails

handlers: handlers.yaml

health: 127.0.0.1:8080
