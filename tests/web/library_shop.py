# SPDX-License-Identifier: Apache-2.0
"""A FastAPI service whose metrics all come from the OpenTelemetry API."""

from __future__ import annotations

import os
import time

from fastapi import FastAPI
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from heliograph import otel, web

# Created before there is a provider, as libraries do when they are imported.
orders = metrics.get_meter("shop", "2.1").create_counter("shop.orders", "{order}", "Orders placed")

otel.configure(
    os.environ["COLLECTOR_ENDPOINT"],
    service_name="shop",
    catalogs="heliograph",
    auto_instrument=True,
    multiprocess_dir=os.environ["DATA_DIRECTORY"],
    metric_interval=0.5,
    exit_timeout=30,
)


def observe_cpu_time(_options: CallbackOptions) -> list[Observation]:
    """Report this worker's CPU time."""
    return [Observation(time.process_time(), {"cpu.mode": "user"})]


metrics.get_meter("shop").create_observable_counter("shop.cpu.time", [observe_cpu_time], "s")

app = FastAPI()
app.mount("/ops", web.asgi())


@app.get("/refund/{order}")
def refund(order: str) -> int:
    """Count a refund with an instrument that is only created on first use."""
    metrics.get_meter("shop").create_counter("shop.refunds").add(1)
    return os.getpid()


@app.get("/{order}")
def place_order(order: str) -> int:
    """Count an order, and return the worker's PID."""
    orders.add(1, {"express": int(order) % 2 == 0})
    return os.getpid()
