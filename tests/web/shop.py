# SPDX-License-Identifier: Apache-2.0
"""A sample application whose workers share their metrics. Each request places one order."""

from __future__ import annotations

import os
from pathlib import Path

import heliograph
from heliograph import otel, web

otel.configure(
    os.environ["COLLECTOR_ENDPOINT"],
    service_name="shop",
    catalogs=Path(__file__).with_name("shop.yaml"),
    multiprocess_dir=os.environ["DATA_DIRECTORY"],
    metric_interval=600,
    exit_timeout=120,
)
metrics_wsgi = web.wsgi()
metrics_asgi = web.asgi()


def place_order(order: str) -> None:
    """Emit the span and the event of one order."""
    with heliograph.span("shop.checkout", {"order": order}):
        heliograph.execute("shop.order.placed", {"count": 1}, {"order": order})


def wsgi(environ, start_response):
    """Serve the metrics below /ops. Otherwise, place an order and return the worker's PID."""
    path = environ["PATH_INFO"]
    if path.startswith("/ops"):
        mounted = {**environ, "SCRIPT_NAME": "/ops", "PATH_INFO": path.removeprefix("/ops")}
        return metrics_wsgi(mounted, start_response)
    place_order(path)
    start_response("200 OK", [("content-type", "text/plain")])
    return [str(os.getpid()).encode()]


async def asgi(scope, receive, send):
    """Behave like `wsgi`, as an ASGI application."""
    if scope["type"] == "lifespan" or scope["path"].startswith("/ops"):
        await metrics_asgi({**scope, "root_path": "/ops"}, receive, send)
        return
    place_order(scope["path"])
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": str(os.getpid()).encode()})


if "BROKER_DIRECTORY" in os.environ:
    from celery import Celery

    app = Celery("shop", broker="filesystem://")
    app.conf.broker_transport_options = {
        "data_folder_in": os.environ["BROKER_DIRECTORY"],
        "data_folder_out": os.environ["BROKER_DIRECTORY"],
        "control_folder": f"{os.environ['BROKER_DIRECTORY']}.control",
    }
    order = app.task(place_order, name="order")
