# SPDX-License-Identifier: Apache-2.0
"""A service with a live page, which the tests run in several workers."""

from __future__ import annotations

import logging
import os

from fastapi import FastAPI

from heliograph import otel, web

otel.configure(auto_instrument=True, service_name="shop")
app = FastAPI()
app.mount("/ops/telemetry", web.asgi(page=web.Page(directory=os.environ["DATA_DIRECTORY"])))


@app.get("/orders/{number}")
def order(number: int) -> dict[str, int]:
    """Return the order and the worker's PID, but fail for every seventh order."""
    logging.getLogger("shop").warning("order %d was requested", number)
    if number % 7 == 0:
        raise LookupError(f"order {number} has no customer")
    return {"order": number, "worker": os.getpid()}
