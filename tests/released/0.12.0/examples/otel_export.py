# SPDX-License-Identifier: Apache-2.0
"""Export a shop's spans, metrics and log events.

    heliograph collect -- python otel_export.py     # shows them
    python otel_export.py http://localhost:4318     # sends them to your collector

The shop's code and its catalog are in the `shop` directory.
"""

from __future__ import annotations

import random
import sys
from pathlib import Path

from opentelemetry import trace

from heliograph import otel
from shop.counter import Order, Shop

SHOP_CATALOG = Path(__file__).with_name("shop") / "shop.yaml"
CATALOGS = (SHOP_CATALOG, "modboss", "partisan", "heliograph")
ORDERS = (
    Order("A-1047", "Ada", lines=2),
    Order("A-1048", "Grace", lines=1, failure="declined"),
    Order("A-1049", "Barbara", lines=0, method="invoice"),
)


def serve(shop: Shop) -> None:
    """Take the orders and pack them."""
    for order in ORDERS:
        shop.check_out(order)
    while not shop.queue.empty():
        shop.pack(shop.queue.get())


def add_till_attribute(*_event: object) -> None:
    """Add an attribute to the current span through OpenTelemetry's API."""
    trace.get_current_span().set_attribute("shop.till", "front")


with otel.configure(*sys.argv[1:2], service_name="shop", catalogs=CATALOGS) as bridge:
    bridge.catalog.attach("till", "shop.checkout.start", add_till_attribute)
    serve(Shop(random.Random(7)))
    result = bridge.flush(timeout=5.0)
    print(result.status, *(f"{signal}={count}" for signal, count in result.exported.items()))
    sys.exit(not result)
