# Prometheus alert rules for meters, inverters and batteries from any manufacturer. Per-device limits belong under
# `alarms` in the gateway file. For a 110 V or 120 V grid, adjust the voltage thresholds.
# The rules select values by their standard names, and assume the standard units: V, Hz, °C and ratios up to 1.
# Each query starts with its condition. The lines from the comment on repeat it, so change a threshold in both places.
groups:
- name: devices
  rules:
  - alert: GridVoltageOutOfRange
    # Ignore unconnected phases, whose voltage is close to zero.
    expr: |-
      max without (instance, service_instance_id) (
        gateway_device_value{gateway_device_mapping=~"(grid_)?voltage(_l[123])?"} > 253
        or (gateway_device_value{gateway_device_mapping=~"(grid_)?voltage(_l[123])?"} < 207) > 150
      )
      # An alert that has fired keeps firing while its service is silent.
      or on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) -Inf * topk by (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) (1, max without (alertstate) (
        (ALERTS{alertname="GridVoltageOutOfRange", alertstate="firing", exported_cluster=""} or label_join(max without (cluster) (ALERTS{alertname="GridVoltageOutOfRange", alertstate="firing"}), "cluster", "", "exported_cluster"))
        and on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) last_over_time((max without (instance, service_instance_id) (   gateway_device_value{gateway_device_mapping=~"(grid_)?voltage(_l[123])?"} > 253   or (gateway_device_value{gateway_device_mapping=~"(grid_)?voltage(_l[123])?"} < 207) > 150 ))[1260s:120s])
        or (last_over_time(ALERTS{alertname="GridVoltageOutOfRange", alertstate="firing", exported_cluster=""}[12m]) or label_join(max without (cluster) (last_over_time(ALERTS{alertname="GridVoltageOutOfRange", alertstate="firing"}[12m])), "cluster", "", "exported_cluster"))
        unless on (cluster, namespace, job, service_name) sum by (cluster, namespace, job, service_name) (count_over_time(heliograph_service_uptime_seconds[900s] offset 120s)) > 1
      ))
      and on (cluster, namespace, job, service_name) (max_over_time(heliograph_service_uptime_seconds[1d]) > 3600 or max_over_time(heliograph_service_uptime_seconds[10m]) > 300)
      unless on (cluster, namespace, job, service_name) max by (namespace, job, service_name) (last_over_time(heliograph_service_uptime_seconds{cluster!=""}[1d]))
      unless on (cluster, namespace, job, service_name) (heliograph_service_uptime_seconds and last_over_time(heliograph_service_uptime_seconds[115s]) and on (cluster, namespace, job, service_name) last_over_time(heliograph_service_uptime_seconds[3m] offset 120s))
    for: 5m
    labels: {severity: warning, catalog: devices}
    annotations:
      summary: Grid voltage deviates by more than 10%
      subject: 'device={{ $labels.gateway_device_name }} mapping={{ $labels.gateway_device_mapping }} service={{ or $labels.job $labels.service_name }}'
      description: '{{ $labels.gateway_device_name }} {{ $labels.gateway_device_mapping }} {{ if eq (print $value) "-Inf" }}was still affected when the service last reported{{ else }}is {{ $value | humanize }} V{{ end }}'
  - alert: GridFrequencyOutOfRange
    expr: |-
      max without (instance, service_instance_id) (
        gateway_device_value{gateway_device_mapping=~"(grid_)?frequency"} > 0
        and abs(gateway_device_value{gateway_device_mapping=~"(grid_)?frequency"} - 50) > 0.5
        and abs(gateway_device_value{gateway_device_mapping=~"(grid_)?frequency"} - 60) > 0.5
      )
      # An alert that has fired keeps firing while its service is silent.
      or on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) -Inf * topk by (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) (1, max without (alertstate) (
        (ALERTS{alertname="GridFrequencyOutOfRange", alertstate="firing", exported_cluster=""} or label_join(max without (cluster) (ALERTS{alertname="GridFrequencyOutOfRange", alertstate="firing"}), "cluster", "", "exported_cluster"))
        and on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) last_over_time((max without (instance, service_instance_id) (   gateway_device_value{gateway_device_mapping=~"(grid_)?frequency"} > 0   and abs(gateway_device_value{gateway_device_mapping=~"(grid_)?frequency"} - 50) > 0.5   and abs(gateway_device_value{gateway_device_mapping=~"(grid_)?frequency"} - 60) > 0.5 ))[1140s:60s])
        or (last_over_time(ALERTS{alertname="GridFrequencyOutOfRange", alertstate="firing", exported_cluster=""}[12m]) or label_join(max without (cluster) (last_over_time(ALERTS{alertname="GridFrequencyOutOfRange", alertstate="firing"}[12m])), "cluster", "", "exported_cluster"))
        unless on (cluster, namespace, job, service_name) sum by (cluster, namespace, job, service_name) (count_over_time(heliograph_service_uptime_seconds[900s] offset 120s)) > 1
      ))
      and on (cluster, namespace, job, service_name) (max_over_time(heliograph_service_uptime_seconds[1d]) > 3600 or max_over_time(heliograph_service_uptime_seconds[10m]) > 300)
      unless on (cluster, namespace, job, service_name) max by (namespace, job, service_name) (last_over_time(heliograph_service_uptime_seconds{cluster!=""}[1d]))
      unless on (cluster, namespace, job, service_name) (heliograph_service_uptime_seconds and last_over_time(heliograph_service_uptime_seconds[115s]) and on (cluster, namespace, job, service_name) last_over_time(heliograph_service_uptime_seconds[3m] offset 120s))
    for: 1m
    labels: {severity: critical, catalog: devices}
    annotations:
      summary: Grid frequency deviates by more than 0.5 Hz
      subject: 'device={{ $labels.gateway_device_name }} mapping={{ $labels.gateway_device_mapping }} service={{ or $labels.job $labels.service_name }}'
      description: '{{ $labels.gateway_device_name }} {{ $labels.gateway_device_mapping }} {{ if eq (print $value) "-Inf" }}was still affected when the service last reported{{ else }}is {{ $value | humanize }} Hz{{ end }}'
  - alert: BatteryNearlyEmpty
    expr: |-
      max without (instance, service_instance_id) (gateway_device_value{gateway_device_mapping="battery_charge"} < 0.1)
      # An alert that has fired keeps firing while its service is silent.
      or on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) -Inf * topk by (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) (1, max without (alertstate) (
        (ALERTS{alertname="BatteryNearlyEmpty", alertstate="firing", exported_cluster=""} or label_join(max without (cluster) (ALERTS{alertname="BatteryNearlyEmpty", alertstate="firing"}), "cluster", "", "exported_cluster"))
        and on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) last_over_time((max without (instance, service_instance_id) (gateway_device_value{gateway_device_mapping="battery_charge"} < 0.1))[1260s:120s])
        or (last_over_time(ALERTS{alertname="BatteryNearlyEmpty", alertstate="firing", exported_cluster=""}[12m]) or label_join(max without (cluster) (last_over_time(ALERTS{alertname="BatteryNearlyEmpty", alertstate="firing"}[12m])), "cluster", "", "exported_cluster"))
        unless on (cluster, namespace, job, service_name) sum by (cluster, namespace, job, service_name) (count_over_time(heliograph_service_uptime_seconds[900s] offset 120s)) > 1
      ))
      and on (cluster, namespace, job, service_name) (max_over_time(heliograph_service_uptime_seconds[1d]) > 3600 or max_over_time(heliograph_service_uptime_seconds[10m]) > 300)
      unless on (cluster, namespace, job, service_name) max by (namespace, job, service_name) (last_over_time(heliograph_service_uptime_seconds{cluster!=""}[1d]))
      unless on (cluster, namespace, job, service_name) (heliograph_service_uptime_seconds and last_over_time(heliograph_service_uptime_seconds[115s]) and on (cluster, namespace, job, service_name) last_over_time(heliograph_service_uptime_seconds[3m] offset 120s))
    for: 10m
    labels: {severity: warning, catalog: devices}
    annotations:
      summary: A battery is nearly empty
      subject: 'device={{ $labels.gateway_device_name }} mapping={{ $labels.gateway_device_mapping }} service={{ or $labels.job $labels.service_name }}'
      description: '{{ $labels.gateway_device_name }} {{ if eq (print $value) "-Inf" }}was still affected when the service last reported{{ else }}is charged to {{ $value | humanizePercentage }}{{ end }}'
  - alert: DeviceHot
    expr: |-
      max without (instance, service_instance_id) (gateway_device_value{gateway_device_mapping="temperature"} > 80)
      # An alert that has fired keeps firing while its service is silent.
      or on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) -Inf * topk by (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) (1, max without (alertstate) (
        (ALERTS{alertname="DeviceHot", alertstate="firing", exported_cluster=""} or label_join(max without (cluster) (ALERTS{alertname="DeviceHot", alertstate="firing"}), "cluster", "", "exported_cluster"))
        and on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping) last_over_time((max without (instance, service_instance_id) (gateway_device_value{gateway_device_mapping="temperature"} > 80))[1260s:120s])
        or (last_over_time(ALERTS{alertname="DeviceHot", alertstate="firing", exported_cluster=""}[12m]) or label_join(max without (cluster) (last_over_time(ALERTS{alertname="DeviceHot", alertstate="firing"}[12m])), "cluster", "", "exported_cluster"))
        unless on (cluster, namespace, job, service_name) sum by (cluster, namespace, job, service_name) (count_over_time(heliograph_service_uptime_seconds[900s] offset 120s)) > 1
      ))
      and on (cluster, namespace, job, service_name) (max_over_time(heliograph_service_uptime_seconds[1d]) > 3600 or max_over_time(heliograph_service_uptime_seconds[10m]) > 300)
      unless on (cluster, namespace, job, service_name) max by (namespace, job, service_name) (last_over_time(heliograph_service_uptime_seconds{cluster!=""}[1d]))
      unless on (cluster, namespace, job, service_name) (heliograph_service_uptime_seconds and last_over_time(heliograph_service_uptime_seconds[115s]) and on (cluster, namespace, job, service_name) last_over_time(heliograph_service_uptime_seconds[3m] offset 120s))
    for: 10m
    labels: {severity: warning, catalog: devices}
    annotations:
      summary: A device is hot
      subject: 'device={{ $labels.gateway_device_name }} mapping={{ $labels.gateway_device_mapping }} service={{ or $labels.job $labels.service_name }}'
      description: '{{ $labels.gateway_device_name }} {{ if eq (print $value) "-Inf" }}was still affected when the service last reported{{ else }}is at {{ $value | humanize }} °C{{ end }}'
  - alert: DeviceAlarm
    # The two-minute window catches alarms that are shorter than the evaluation interval. After that, an alarm
    # lasts until an export omits it.
    expr: |-
      max without (instance, service_instance_id) (
        max_over_time(gateway_device_status{gateway_device_state_kind="alarm"}[2m]) > 0
        or gateway_device_status{gateway_device_state_kind="alarm"} > 0 and timestamp(gateway_device_status{gateway_device_state_kind="alarm"}) + 90
        > on (cluster, namespace, job, service_name) group_left () max by (cluster, namespace, job, service_name) (timestamp(heliograph_service_uptime_seconds))
      )
      # An alert that has fired keeps firing while its service is silent.
      or on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping, gateway_device_state) -Inf * topk by (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping, gateway_device_state) (1, max without (alertstate) (
        (ALERTS{alertname="DeviceAlarm", alertstate="firing", exported_cluster=""} or label_join(max without (cluster) (ALERTS{alertname="DeviceAlarm", alertstate="firing"}), "cluster", "", "exported_cluster"))
        and on (cluster, namespace, job, service_name, gateway_device_name, gateway_device_mapping, gateway_device_state) last_over_time((max without (instance, service_instance_id) (   max_over_time(gateway_device_status{gateway_device_state_kind="alarm"}[2m]) > 0   or gateway_device_status{gateway_device_state_kind="alarm"} > 0 and timestamp(gateway_device_status{gateway_device_state_kind="alarm"}) + 90   > on (cluster, namespace, job, service_name) group_left () max by (cluster, namespace, job, service_name) (timestamp(heliograph_service_uptime_seconds)) ))[1140s:60s])
        or (last_over_time(ALERTS{alertname="DeviceAlarm", alertstate="firing", exported_cluster=""}[12m]) or label_join(max without (cluster) (last_over_time(ALERTS{alertname="DeviceAlarm", alertstate="firing"}[12m])), "cluster", "", "exported_cluster"))
        unless on (cluster, namespace, job, service_name) sum by (cluster, namespace, job, service_name) (count_over_time(heliograph_service_uptime_seconds[900s] offset 120s)) > 1
      ))
      and on (cluster, namespace, job, service_name) (max_over_time(heliograph_service_uptime_seconds[1d]) > 3600 or max_over_time(heliograph_service_uptime_seconds[10m]) > 300)
      unless on (cluster, namespace, job, service_name) max by (namespace, job, service_name) (last_over_time(heliograph_service_uptime_seconds{cluster!=""}[1d]))
      unless on (cluster, namespace, job, service_name) (heliograph_service_uptime_seconds and last_over_time(heliograph_service_uptime_seconds[115s]) and on (cluster, namespace, job, service_name) last_over_time(heliograph_service_uptime_seconds[3m] offset 120s))
    for: 0s
    labels: {severity: critical, catalog: devices}
    annotations:
      summary: A device reports an alarm
      subject: 'device={{ $labels.gateway_device_name }} mapping={{ $labels.gateway_device_mapping }} service={{ or $labels.job $labels.service_name }}'
      description: '{{ $labels.gateway_device_name }} has set {{ $labels.gateway_device_state }} in {{ $labels.gateway_device_mapping }}'
