# SPDX-License-Identifier: Apache-2.0
"""A shop that only uses OpenTelemetry's API and `logging`, apart from calling `configure`."""

from __future__ import annotations

import logging
import os

from opentelemetry import metrics, trace

from heliograph import otel

otel.configure(
    os.environ["COLLECTOR"],
    catalogs="heliograph",
    auto_instrument=True,
    delay=600,
    metric_interval=600,
    exit_timeout=120,
)
tracer = trace.get_tracer("shop")
orders = metrics.get_meter("shop").create_counter("shop.orders")


def wsgi(environ, start_response):
    """Emit a span, a measurement and a log record for each request."""
    with tracer.start_as_current_span("order"):
        orders.add(1)
        logging.getLogger("shop").warning("sold")
    start_response("200 OK", [("content-type", "text/plain")])
    return [b"sold"]
