# SPDX-License-Identifier: Apache-2.0
"""What `auto_instrument=True` exports of a service: what its requests did, and little else."""

from __future__ import annotations

import json

import pytest

from tests.support.exporting import run_script

SERVICE = """
import threading
import time
import urllib.request
from contextlib import suppress

import sqlalchemy
import uvicorn
from fastapi import FastAPI

engine = sqlalchemy.create_engine("sqlite://")  # above `configure`, as in a module of its own
app = FastAPI()

from heliograph import otel, web

bridge = otel.configure(service_name="shop")
app.mount("/telemetry", web.asgi())

def ask():
    with engine.connect() as connection:
        return connection.execute(sqlalchemy.text("select 1")).scalar()

@app.get("/order")
def order():
    return ask()

@app.get("/healthz")
def health(ill: bool = False):
    ask()
    if ill:
        raise ValueError("ill")

server = uvicorn.Server(uvicorn.Config(app, port=0, log_level="critical"))
thread = threading.Thread(target=server.run)
thread.start()
while not server.started:
    time.sleep(0.01)
port = server.servers[0].sockets[0].getsockname()[1]
for path in ("order", "telemetry/metrics", "healthz", "healthz?ill=true"):
    with suppress(urllib.error.HTTPError), urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}"):
        pass
server.should_exit = True
thread.join()
whole = bridge._parts.pipeline._whole_traces  # it waits for the end of all that it saw begin
assert whole is None or not any(each.open_roots for each in whole._traces.values())
bridge.shutdown(60)
"""


def run_service(collector, **variables):
    """Run the service, and return the sorted names of its spans, and its stderr."""
    completed = run_script(
        SERVICE, export_to=collector, HELIOGRAPH_AUTO_INSTRUMENT="true", **variables
    )
    return sorted(span.name for span in collector.spans), completed.stderr


@pytest.mark.thorough
def test_requests_and_statements_arrive_and_no_transport(collector):
    found, _ = run_service(collector, HELIOGRAPH_HEALTH_CHECKS="/healthz, /readyz")

    assert found == ["GET /healthz", "GET /order", "select", "select"]


@pytest.mark.slow
def test_a_variable_brings_all_spans_back(collector):
    found, _ = run_service(collector, HELIOGRAPH_TRANSPORT_SPANS="true")

    assert found.count("connect") == 3
    assert any(name.startswith("GET /telemetry") for name in found), json.dumps(found)
    assert any(name.endswith("http send") for name in found)


@pytest.mark.thorough
def test_an_exporter_that_fastapi_adds_sends_nothing_twice(collector):
    found, said = run_service(collector, FASTAPI_OTEL_AUTO_CONFIGURE="true")

    assert found.count("GET /order") == 1
    assert "unset FASTAPI_OTEL_AUTO_CONFIGURE" in said
