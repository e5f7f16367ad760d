# SPDX-License-Identifier: Apache-2.0
"""A small catalog with one metric, whose instrument and alerts a test chooses."""

COUNTER = "instrument: counter, tags: [method, lane, trial, error.type]"
HISTOGRAM = "instrument: histogram, measurement: duration, unit: s, tags: [error.type]"
GAUGE = "instrument: last_value, measurement: duration"
UPTIME = f"{GAUGE}, unit: s"
UP_DOWN_COUNTER = "instrument: sum, measurement: under_way"

_HEADER = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  method: {type: string, brief: Payment method, values: [card, invoice]}
  lane: {type: int, brief: Checkout lane, examples: [1]}
  trial: {type: bool, brief: Whether the payment is a test}
spans:
  shop.pay: {brief: A payment, metadata: [method, lane, trial]}
metrics:
"""


def alert_catalog(metric: str, *alerts: str, event: str = "shop.pay") -> str:
    """Return YAML with the metric `shop.pay.duration`, and each of its alerts on its own line."""
    lines = [
        f"  shop.pay.duration: {{brief: Payments, event: {event}, {metric}, alert: [",
        *[f"    {{{alert}}}," for alert in alerts],
        "    ]}",
    ]
    return _HEADER + "\n".join(lines) + "\n"
