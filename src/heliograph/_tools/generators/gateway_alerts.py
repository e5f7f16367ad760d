# SPDX-License-Identifier: Apache-2.0
"""The gateway's alert that compares two metrics, which a catalog can't declare.

Independent gateways may share a service name, so the service is up while any of them is. A gateway
that has stopped only matters if no other has taken over its devices. Gateways that were copied from
one file also share their devices' names, so the rule counts each device's reporters.
"""

from __future__ import annotations

from typing import Any, Final

from heliograph._tools.generators.alert_conditions import PROCESS_LABELS, SERVICE_LABELS

DEVICE_METRIC: Final = "gateway.device.failing"
"""A gateway has a series of this metric for each poll group of the devices that it polls."""

_SERVICE: Final = ", ".join(SERVICE_LABELS)
_DEVICE: Final = f"{_SERVICE}, gateway_device_name"
_PROCESS: Final = ", ".join(PROCESS_LABELS)
_REPORTERS: Final = f"group by ({_DEVICE}, {_PROCESS}) (gateway_device_failing)"
_PAST_REPORTERS: Final = f"last_over_time({_REPORTERS}[1d:5m])"
_ALIVE: Final = f"on ({_SERVICE}, {_PROCESS}) gateway_living_count"

_CONDITION: Final = f"""\
# Take the gateways that have polled a device within a day, and have gone silent.
({_PAST_REPORTERS} unless {_ALIVE})
# `GatewayLivingCountLow` covers a service whose gateways are all silent.
and on ({_SERVICE}) gateway_living_count
and on ({_DEVICE}) (
  # Count the gateways that polled the device at the same time, for longer than a handover takes.
  max_over_time(count by ({_DEVICE}) ({_REPORTERS}
    and group by ({_DEVICE}, {_PROCESS}) (gateway_device_failing offset 10m))[1d:5m])
  # Subtract the live ones that poll it, or have given it up on purpose.
  - (count by ({_DEVICE}) (({_REPORTERS} or {_PAST_REPORTERS}) and {_ALIVE})
    or 0 * count by ({_DEVICE}) ({_PAST_REPORTERS}))
  > 0)"""

_SUBJECT: Final = (
    "device={{ $labels.gateway_device_name }} "
    "gateway={{ or $labels.instance $labels.service_instance_id }} "
    "service={{ or $labels.job $labels.service_name }}"
)

UNREPORTED_DEVICE_RULE: Final[dict[str, Any]] = {
    "alert": "GatewayDeviceUnreported",
    "expr": _CONDITION,
    "for": "5m",
    "labels": {"severity": "critical", "catalog": "gateway"},
    "annotations": {
        "summary": "No gateway reports a device anymore",
        "subject": _SUBJECT,
        "description": f"The gateway is silent, and no other has taken over ({_SUBJECT})",
        "runbook": "Check the gateway's power, uplink, process and clock. If you have retired the "
        "gateway or the device, silence this alert for a day.",
        "metric": DEVICE_METRIC,
    },
}
