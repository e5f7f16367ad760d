# SPDX-License-Identifier: Apache-2.0
"""A shop with an ASGI application, a WSGI application and a Celery task, for real servers to run.

Like a typical application, it calls `configure` on import and has no shutdown code for telemetry.
"""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path

import heliograph
from heliograph import otel

CATALOG = Path(__file__).with_name("shop.yaml")

# Nothing is exported before shutdown, and the final export has enough time on a busy machine.
otel.configure(
    os.environ["COLLECTOR"],
    catalogs=CATALOG,
    delay=600,
    metric_interval=600,
    exit_timeout=float(os.environ.get("EXIT_TIMEOUT", "120")),
)


def sell(order: str) -> None:
    """Emit one span, one log event and one measurement."""
    with heliograph.span("shop.checkout", {"order": order}):
        heliograph.execute("shop.order.placed", {"count": 1}, {"order": order})


async def asgi(scope, receive, send):
    """Sell one order per request, and one more at shutdown. `/endless` never responds."""
    if scope["type"] == "lifespan":
        await receive()
        await send({"type": "lifespan.startup.complete"})
        await receive()
        sell("the last one")
        await send({"type": "lifespan.shutdown.complete"})
        return
    sell(scope["path"])
    if scope["path"] == "/endless":
        print("request is blocked", flush=True)
        await asyncio.Event().wait()
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"sold"})


def wsgi(environ, start_response):
    """Sell one order per request. `/endless` never responds."""
    sell(environ["PATH_INFO"])
    if environ["PATH_INFO"] == "/endless":
        print("request is blocked", flush=True)
        while True:  # under gunicorn, a signal wouldn't interrupt a wait for a lock
            time.sleep(0.1)
    start_response("200 OK", [("content-type", "text/plain")])
    return [b"sold"]


if "BROKER" in os.environ:
    from celery import Celery

    app = Celery("shop", broker="filesystem://")
    app.conf.broker_transport_options = {
        "data_folder_in": os.environ["BROKER"],
        "data_folder_out": os.environ["BROKER"],
        "control_folder": f"{os.environ['BROKER']}.control",
    }
    order = app.task(sell, name="order")
