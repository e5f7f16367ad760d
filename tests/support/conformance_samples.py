# SPDX-License-Identifier: Apache-2.0
"""A catalog, and batches of received telemetry to validate against it."""

from __future__ import annotations

from typing import Any

from heliograph.apps.collect import Batch, Scope, Source, SpanEvent
from tests.support.otlp_samples import (
    TRACE_ID,
    build_log,
    build_metric,
    build_number_point,
    build_span,
)

SHOP_CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  order: {type: string, brief: Order, attribute: shop.order.id, cardinality: high}
  lines: {type: int, unit: "{line}", brief: Lines of the order}
  weight: {type: float, unit: kg, brief: Weight of the parcel}
  method: {type: string, brief: How the customer pays, values: [card, invoice]}
  tags: {type: "string[]", brief: What the order is about}
  till: {type: int, brief: Number of the till, deprecated: {note: the order has it}}
  customer: {type: string, brief: Name of the customer, sensitivity: sensitive}
events:
  shop.order.placed: {brief: An order came in, measurements: [lines], metadata: [order, customer]}
  shop.order.made: {deprecated: {renamed_to: shop.order.placed}}
spans:
  shop.checkout:
    brief: An order is paid
    kind: server
    metadata: [order, "method?", "weight?", "tags?", "till?"]
metrics:
  shop.orders:
    brief: Orders
    instrument: counter
    event: shop.order.placed
    unit: "{order}"
    cardinality_limit: 3
"""

ORDER_ATTRIBUTES = {"shop.order.id": "A-1"}
"""The required attributes of the span `shop.checkout`."""
PLACED_ATTRIBUTES = ORDER_ATTRIBUTES | {"shop.lines": 3}
"""The required attributes of the event `shop.order.placed`."""


def build_source(service: str = "web", scope: str = "shop", instance: str = "1") -> Source:
    """Return the resource and instrumentation scope of a sender."""
    resource = {"service.name": service, "service.instance.id": instance}
    return Source(resource, "", Scope(scope, "", "", {}))


def span_batch(
    name: str,
    attributes: dict[str, Any] | None = None,
    *,
    kind: str = "server",
    events: tuple[SpanEvent, ...] = (),
    origin: Source | None = None,
) -> Batch:
    """Return a batch with one root span."""
    span = build_span(
        "b7ad6b7169203331",
        source=origin or build_source(),
        name=name,
        kind=kind,
        end=1,
        attributes=attributes or {},
        events=events,
    )
    return Batch(spans=(span,))


def counter_batch(
    name: str,
    *series: dict[str, Any],
    unit: str = "{order}",
    value: float = 1,
    monotonic: bool | None = True,
    kind: Any = "sum",
    origin: Source | None = None,
) -> Batch:
    """Return a batch with one metric, which has a point for each set of attributes in `series`."""
    points = [build_number_point(value, **attributes) for attributes in series]
    metric = build_metric(
        *points,
        source=origin or build_source(),
        name=name,
        unit=unit,
        description="",
        kind=kind,
        monotonic=monotonic,
    )
    return Batch(metrics=(metric,))


def log_batch(
    event: str, attributes: dict[str, Any] | None = None, *, origin: Source | None = None
) -> Batch:
    """Return a batch with the log record of one event."""
    record = build_log(
        source=origin or build_source(),
        event_name=event,
        time=1,
        observed=1,
        attributes=attributes or {},
        trace_id=TRACE_ID,
    )
    return Batch(logs=(record,))
