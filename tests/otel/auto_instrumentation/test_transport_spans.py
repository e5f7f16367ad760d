# SPDX-License-Identifier: Apache-2.0
"""Auto-instrumentation omits low-level spans, and ignores duplicate exporters."""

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
whole = bridge._backend.pipeline._whole_traces  # it waits for the end of all that it saw begin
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
def test_transport_spans_are_omitted_by_default(collector):
    names, _ = run_service(collector, HELIOGRAPH_HEALTH_CHECKS="/healthz, /readyz")

    assert names == ["GET /healthz", "GET /order", "select", "select"]


@pytest.mark.slow
def test_environment_variable_restores_transport_spans(collector):
    names, _ = run_service(collector, HELIOGRAPH_TRANSPORT_SPANS="true")

    assert names.count("connect") == 3
    assert any(name.startswith("GET /telemetry") for name in names), json.dumps(names)
    assert any(name.endswith("http send") for name in names)


@pytest.mark.thorough
def test_duplicate_exporter_added_by_fastapi_is_ignored(collector):
    names, stderr = run_service(collector, FASTAPI_OTEL_AUTO_CONFIGURE="true")

    assert names.count("GET /order") == 1
    assert "unset FASTAPI_OTEL_AUTO_CONFIGURE" in stderr


METRICS_HANDED_OVER = """
import os
from opentelemetry import metrics
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from heliograph import otel

otel.configure(service_name="till", auto_instrument=True).shutdown(60)
otel.configure(service_name="till", auto_instrument=True, signals=["traces"])
exporter = OTLPMetricExporter(os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"] + "/v1/metrics")
reader = PeriodicExportingMetricReader(exporter)
metrics.get_meter_provider().add_metric_reader(reader)
metrics.get_meter("till").create_counter("orders").add(1)
reader.force_flush()
"""


@pytest.mark.thorough
def test_exporter_is_no_duplicate_once_the_bridge_has_stopped(collector):
    run_script(METRICS_HANDED_OVER, export_to=collector)

    assert "orders" in {metric.name for metric in collector.metrics}
