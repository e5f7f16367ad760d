# SPDX-License-Identifier: Apache-2.0
"""Secrets in URLs and sensitive fields, from a running application to the collector."""

import pytest

from heliograph._tools.generators import standalone
from heliograph.catalog import load_text
from tests.support.exporting import run_script
from tests.support.scripted_collector import serve_otlp_http

pytestmark = pytest.mark.slow

CATALOG = """
catalog: courier
version: 1.0.0
brief: A courier
fields:
  url: {type: string, brief: The URL, attribute: url.full, cardinality: high}
  route: {type: string, brief: The route, attribute: http.route}
  iban: {type: string, brief: The account, sensitivity: sensitive}
events:
  courier.paid: {brief: A payment, metadata: [url, route, iban]}
spans:
  courier.get: {brief: A request, metadata: [url], stop: {metadata: [route]}}
"""

SDK = """
from opentelemetry import trace
from opentelemetry.logs import set_logger_provider
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import SimpleLogRecordProcessor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
tracers, loggers = TracerProvider(), LoggerProvider()
tracers.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter()))
loggers.add_log_record_processor(SimpleLogRecordProcessor(OTLPLogExporter()))
trace.set_tracer_provider(tracers)
set_logger_provider(loggers)
"""
CONFIGURE = "from heliograph import otel; otel.configure(auto_instrument=True, exit_timeout=120)\n"
INSTRUMENT = f"""{SDK}
import logging
from heliograph import otel
from opentelemetry.instrumentation.logging.handler import LoggingHandler
logging.getLogger().addHandler(LoggingHandler())
otel.instrument(signals=["traces", "logs"])
"""
EMIT = """
from generated import GET, PAID
url = "https://ada:hunter2@depot.example/reset/hunter2?sig=hunter2&n=1"
with GET(url=url) as request:
    request.metadata["route"] = "/reset/{token}"
PAID.execute({}, {"url": url, "route": "/reset/{token}", "iban": "hunter2"})
"""

LOG = """
import logging, structlog, heliograph
from heliograph.handlers import LogLine, add_context
from generated import PAID
PAID.handlers  # declares the module's catalog, after the bridge has started
logging.getLogger().setLevel(logging.INFO)
heliograph.attach("log", "courier.paid", LogLine())
log = logging.getLogger("shop")
rendered = structlog.wrap_logger(log, [add_context, structlog.processors.KeyValueRenderer()])
with heliograph.bind(iban="hunter2"):
    log.warning("bound")
    rendered.warning("rendered")
    PAID.execute({}, {"url": "/?token=hunter2", "route": "/", "iban": "hunter2"})
"""

FLASK = """
import flask
app = flask.Flask("shop")
app.add_url_rule("/reset/<user>/<token>", "reset", lambda user, token: "")
app.test_client().get("/reset/17/hunter2?password=hunter2&n=1").close()
"""
DJANGO = """
import django
from django.conf import settings
settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], MIDDLEWARE=[], SECRET_KEY="x")
from heliograph import otel; otel.configure(auto_instrument=True, exit_timeout=120)
django.setup()
from django.http import HttpResponse
from django.test import Client
from django.urls import path
urlpatterns = [path("reset/<user>/<token>", lambda request, user, token: HttpResponse())]
Client().get("/reset/17/hunter2?password=hunter2&n=1")
"""


def exported(program, directory, signals=("traces", "logs")):
    """Run a program, and return what it exports for each signal, as text."""
    (directory / "generated.py").write_text(standalone.render(load_text(CATALOG)))
    with serve_otlp_http() as receiver:
        run_script(program, export_to=receiver, cwd=directory)
        return [str(receiver.accepted(signal)) for signal in signals]


@pytest.mark.parametrize(
    "setup",
    [
        pytest.param(SDK, marks=pytest.mark.security),
        pytest.param(CONFIGURE, marks=pytest.mark.security),
        INSTRUMENT,
    ],
    ids=["sdk", "own", "instrument"],
)
def test_declared_urls_are_redacted(setup, tmp_path):
    for signal in exported(setup + EMIT, tmp_path):
        assert "https://***@depot.example/reset/***?sig=***&n=1" in signal
        assert "hunter2" not in signal


@pytest.mark.parametrize("program", [CONFIGURE + FLASK, DJANGO], ids=["flask", "django"])
def test_urls_of_instrumented_frameworks_are_redacted(program, tmp_path):
    spans, _ = exported(program, tmp_path)
    assert "/reset/17/***?password=***&n=1" in spans
    assert "hunter2" not in spans


def test_django_metrics_omit_the_url_of_a_request_without_a_route(tmp_path):
    request = 'Client().get("/missing/hunter2", REQUEST_URI="/missing/hunter2?token=hunter2")'
    (metrics,) = exported(DJANGO + request, tmp_path, ["metrics"])
    assert "reset/<user>/<token>" in metrics
    assert "int_value: 404" in metrics
    assert "hunter2" not in metrics


@pytest.mark.parametrize("setup", [CONFIGURE, INSTRUMENT], ids=["own", "instrument"])
def test_sensitive_fields_are_not_exported_through_log_records(setup, tmp_path):
    _, logs = exported(setup + LOG, tmp_path)
    assert all(text in logs for text in ("bound", "rendered", "courier.paid url"))
    assert "hunter2" not in logs


def test_sensitive_fields_of_a_logging_call_are_not_exported(tmp_path):
    calls = "log.warning('extra', extra={'iban': 'hunter2'}); log.warning({'iban': 'hunter2'})"
    _, logs = exported(CONFIGURE + LOG + calls, tmp_path)
    assert "extra" in logs
    assert "hunter2" not in logs
