# SPDX-License-Identifier: Apache-2.0
"""The commented starter template that `heliograph catalog new` writes."""

from __future__ import annotations

import os
from pathlib import Path
from string import Template
from typing import Final

from heliograph.catalog._inference.naming import validate_name

_TEMPLATE: Final = Template("""\
# The $name catalog: its events, their fields, and the metrics derived from them.
#
#   heliograph catalog check $name.yaml              validate this file
#   heliograph catalog show $name.checkout.stop $name.yaml
#   heliograph catalog python $name.yaml --output $name/events.py
#
# Replace the examples with your own entries, then run `check` again. It reports the line of each
# error and suggests a fix.
catalog: $yaml_name
version: 0.1.0
brief: Events emitted by $name

# The default stability of the entries: development, alpha, beta, release_candidate or stable.
# `heliograph catalog diff OLD NEW` detects breaking changes.
stability: development

# Declare each field once here, and refer to it by name below. Measurements are numbers with a UCUM
# unit, such as s, ns, By (bytes), or "{order}" for a count. All other fields are metadata.
fields:
  count: {type: int, unit: "{order}", brief: Number of orders, examples: [1]}
  lines: {type: int, unit: "{line}", brief: Number of order lines, examples: [3]}
  waiting: {type: int, unit: "{order}", brief: Orders waiting to be packed, examples: [17]}

  # By default, a field is exported as the OpenTelemetry attribute `$name.<key>`.
  # An ID has high cardinality: spans and log records may carry it, but it can't be a metric tag.
  order_id:
    type: string
    brief: Order ID
    attribute: $name.order.id
    cardinality: high
    examples: [A-1047]
  # A field with a small, fixed set of values makes a good metric tag.
  method: {type: string, brief: Payment method, values: [card, invoice]}
  # Handlers in this process see a sensitive field, but it is redacted from exports.
  customer: {type: string, brief: Customer name, sensitivity: sensitive, examples: [Ada]}
  # An operation's outcome, Ok(value) or Error(reason). Metrics derive `error.type` from it.
  result: {type: result, brief: "Outcome of the checkout, as Ok or Error"}

# Point-in-time events.
events:
  $name.order.placed:
    brief: A customer placed an order
    measurements: [count, lines]
    metadata: [order_id, method, "customer?"]      # ? marks an optional field

  # A renamed event. Handlers that select the old name through the catalog receive the new event.
  $name.order.created: {deprecated: {renamed_to: $name.order.placed}}

  # A poller emits this every few seconds. It feeds a metric but is too frequent to log.
  $name.queue.depth:
    brief: Current number of waiting orders
    measurements: [waiting]
    severity: debug
    log: false

# Operations with a duration. Each span declares three events: $name.checkout.start, .stop and
# .exception. The timestamps, the duration and the exception fields are added automatically.
spans:
  $name.checkout:
    brief: An order is checked and paid
    kind: internal                                 # or client, server, producer, consumer
    metadata: [order_id, method]                   # carried by all three events
    stop: {measurements: [lines], metadata: [result]}

# Values aggregated from events. Omit the unit and "total" from names, because exporters add them.
metrics:
  $name.orders:
    brief: Orders placed
    instrument: sum
    event: $name.order.placed
    measurement: count
    tags: [method]
  $name.queue.length:
    brief: Orders waiting to be packed
    instrument: last_value
    event: $name.queue.depth
    measurement: waiting
  $name.checkout.duration:
    brief: Checkout duration
    instrument: histogram
    event: $name.checkout                          # a span: both its .stop and .exception events
    measurement: duration
    unit: s                                        # measured in nanoseconds, exported in seconds
    tags: [method, error.type]
    buckets: [0.01, 0.05, 0.1, 0.5, 1, 5]
    # These become Prometheus alert rules: heliograph catalog alerts $name.yaml
    alert:
      - above: 1                                   # in the metric's unit
        quantile: 0.95
        over: 5m
        summary: The p95 checkout latency is above one second
      - when: failing                              # an exception or an Error result
        above: 0.05                                # more than 5% of the checkouts
        summary: Checkouts keep failing
""")


def render(name: str) -> str:
    """Return the starter catalog's YAML. An invalid name raises `ValueError`."""
    validate_name(name)
    yaml_name = f'"{name}"' if name in {"true", "false", "null"} else name
    return _TEMPLATE.substitute(name=name, yaml_name=yaml_name)


def write(name: str, folder: str | os.PathLike[str] = ".") -> Path:
    """Write the starter catalog to `NAME.yaml`, creating the directory if necessary.

    Raises:
        FileExistsError: The file already exists. It is never overwritten.
        ValueError: The name is invalid.
    """
    return write_new(name, render(name), folder)


def write_new(name: str, text: str, directory: str | os.PathLike[str] = ".") -> Path:
    """Write `text` to a new file `NAME.yaml`, raising `FileExistsError` if it exists."""
    path = Path(directory) / f"{name}.yaml"
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with path.open("x", encoding="utf-8") as file:
            file.write(text)
    except FileExistsError as error:
        msg = f"{path} already exists; remove it, or choose another name or directory"
        raise FileExistsError(msg) from error
    return path
