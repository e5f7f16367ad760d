# SPDX-License-Identifier: Apache-2.0
"""A service with a live page that calls its peer, and writes each of its requests to a ledger."""

from __future__ import annotations

import json
import logging
import os
from pathlib import Path

import requests
from fastapi import FastAPI, Request
from opentelemetry import trace

from heliograph import otel, web

DIRECTORY = Path(os.environ["DATA_DIRECTORY"])

otel.configure("none", auto_instrument=True)
app = FastAPI()
app.mount("/telemetry", web.asgi(page=web.Page(directory=DIRECTORY)))
log = logging.getLogger("relay")


@app.get("/orders/{number}")
def order(number: int, request: Request, peer: str, calls: int = 0) -> None:
    """Call the peer for further orders, and fail for every fourth order."""
    has_failed = number % 4 == 0
    is_sampled = trace.get_current_span().get_span_context().trace_flags.sampled
    with (DIRECTORY / "ledger").open("a", encoding="utf-8") as ledger:
        ledger.write(json.dumps({"number": number, "failed": has_failed, "sampled": is_sampled}))
        ledger.write("\n")
    log.warning("handling order %d", number)
    for index in range(calls):
        # Of several calls, the first comes back to this service.
        comes_back = index == 0 and calls > 1
        parameters = {"peer": str(request.base_url).rstrip("/"), "calls": int(comes_back)}
        requests.get(f"{peer}/orders/{10 * number + index}", params=parameters, timeout=60)
    if has_failed:
        raise LookupError(f"order {number} has no customer")
