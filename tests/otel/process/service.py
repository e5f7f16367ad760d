# SPDX-License-Identifier: Apache-2.0
"""A typical service with FastAPI, SQLAlchemy, requests and `logging`, instrumented by one call.

The imports come first, as formatters sort them, so FastAPI's class is imported before that call.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path

import requests
from fastapi import FastAPI, Request
from opentelemetry import metrics
from sqlalchemy import create_engine, text

import heliograph
from heliograph import otel

otel.configure(
    os.environ["COLLECTOR"],
    service_name="shop",
    catalogs=Path(__file__).with_name("shop.yaml"),
    auto_instrument=True,
    delay=600,
    metric_interval=600,
    exit_timeout=120,
)

log = logging.getLogger("shop")
app = FastAPI()
engine = create_engine("sqlite://")
orders = metrics.get_meter("shop.page").create_counter("shop.page.orders")


@app.get("/order/{order}")
def place(order: str, request: Request) -> str:
    """Query the database, and request the stock from this same service."""
    with engine.connect() as connection:
        connection.execute(text("SELECT 1"))
    orders.add(1)
    response = requests.get(f"{request.base_url}stock/{order}", timeout=120)
    return str(response.json())


@app.get("/stock/{order}")
def sell(order: str) -> str:
    """Emit a span, an event and a log record."""
    with heliograph.span("shop.checkout", {"order": order}):
        heliograph.execute("shop.order.placed", {"count": 1}, {"order": order})
        log.warning("Only %d left", 3, extra={"shelf": "top"})
    return "sold"
