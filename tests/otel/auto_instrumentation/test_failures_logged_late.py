# SPDX-License-Identifier: Apache-2.0
"""A logged exception is correlated with its trace, even after the span has ended."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

SERVICE = """
import asyncio
import logging
import pickle

import uvicorn
from fastapi import FastAPI

import heliograph
from heliograph import otel

bridge = otel.configure(service_name="quay", auto_instrument=True, exit_timeout=120)
app = FastAPI()

@app.get("/berth")
def berth():
    raise LookupError("taken")

async def ask():
    server = uvicorn.Server(uvicorn.Config(app, port=0))
    serving = asyncio.create_task(server.serve())
    while not server.started:
        await asyncio.sleep(0.01)
    port = server.servers[0].sockets[0].getsockname()[1]
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /berth HTTP/1.1\\r\\nhost: quay\\r\\nconnection: close\\r\\n\\r\\n")
    assert b"500" in await reader.readline()
    server.should_exit = True
    await serving

asyncio.run(ask())
try:
    with heliograph.span("quay.moor"):
        raise LookupError("no rope")
except LookupError as failure:
    logging.exception("not moored")
    pickle.loads(pickle.dumps(failure))
"""


@pytest.mark.medium
def test_exception_logged_after_its_span_is_correlated(collector):
    run_script(SERVICE, export_to=collector)

    failed = {
        each.name: (each.trace_id, each.span_id)
        for each in collector.spans
        if each.status == "error"
    }
    late = {
        each.attributes["exception.message"]: (each.trace_id, each.span_id)
        for each in collector.logs
        if "exception.message" in each.attributes
    }
    assert late == {"taken": failed["GET /berth"], "no rope": failed["quay.moor"]}
