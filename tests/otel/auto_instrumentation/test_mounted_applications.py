# SPDX-License-Identifier: Apache-2.0
"""A request to a mounted application is counted once."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

SERVICE = """
import asyncio
import re

from fastapi import FastAPI
from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware

from heliograph import otel, web

otel.configure("none", auto_instrument=True)

async def page(scope, receive, send):
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"sold"})

shop, orders, old = FastAPI(), FastAPI(), FastAPI()
for app in (shop, orders, old):
    app.get("/order/{number}")(lambda number: number)
shop.mount("/orders", orders)
shop.mount("/page", OpenTelemetryMiddleware(page))
orders.mount("/old", old)
orders.mount("/telemetry", web.asgi())

def get(path):
    scope = {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}
    scope |= {"server": ("127.0.0.1", 80), "client": ("127.0.0.1", 5), "http_version": "1.1"}
    answer = []

    async def receive():
        return {"type": "http.request", "body": b"", "more_body": False}

    async def send(message):
        answer.append(message)

    asyncio.run(shop(scope, receive, send))
    assert answer[0]["status"] == 200, path
    return b"".join(each.get("body", b"") for each in answer).decode()

for path in ("/order/1", "/orders/order/1", "/orders/old/order/1", "/page/"):
    get(path)
get("/orders/telemetry/metrics")
metrics = get("/orders/telemetry/metrics")
counts = re.findall(r"^http_server_(?:request_)?duration_\\w+_count.* (\\d+)$", metrics, re.M)
assert counts == ["1"] * 4, metrics
assert re.findall("^http_server_active_requests.* (.+)$", metrics, re.M) == ["0"], metrics
"""


@pytest.mark.medium
@pytest.mark.parametrize("names", ["", "http"])
def test_request_is_counted_by_the_outermost_application(collector, names):
    """With today's names, FastAPI observes its requests itself."""
    run_script(SERVICE, export_to=collector, OTEL_SEMCONV_STABILITY_OPT_IN=names)


FROZEN = """
import gc
import logging

from fastapi import FastAPI

from heliograph import otel

app = FastAPI()
gc.freeze()
warnings = []
logging.getLogger("heliograph.otel").addFilter(lambda record: warnings.append(record.getMessage()))
otel.configure(service_name="shop", auto_instrument=True)
assert any("before gc.freeze() are not instrumented" in each for each in warnings), warnings
"""


@pytest.mark.medium
def test_application_hidden_by_gc_freeze_is_reported(collector):
    run_script(FROZEN, export_to=collector)

    assert (collector.spans, collector.logs) == ([], [])
