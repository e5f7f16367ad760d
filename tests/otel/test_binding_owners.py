# SPDX-License-Identifier: Apache-2.0
"""One user's bound fields never label the next request or message, with real servers and spans."""

from __future__ import annotations

import json
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON

from heliograph import bind, bound, otel
from heliograph.catalog import Catalog, load_text
from tests.support.exporting import exporting, running_app
from tests.support.timeouts import WAIT_TIMEOUT_S

QUEUE = """
catalog: queue
version: 1.0.0
brief: A queue
spans:
  queue.process: {brief: A message is handled, kind: consumer}
  queue.decode: {brief: Its body is decoded}
"""
HEADERS = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}


@pytest.fixture(params=["configure", "instrument"])
def setup_function(request):
    return request.param


@pytest.fixture(params=[ALWAYS_ON, ALWAYS_OFF], ids=["sampled", "unsampled"])
def bridge(request, setup_function, telemetry):
    options = {"catalogs": Catalog([load_text(QUEUE)]), "telemetry": telemetry}
    if setup_function == "configure":
        started = otel.configure("none", sampler=request.param, **options)
    else:
        provider = TracerProvider(request.param, shutdown_on_exit=False)
        started = otel.instrument(tracer_provider=provider, signals=["traces"], **options)
    with started:
        yield


@pytest.mark.usefixtures("bridge")
class TestSpans:
    def test_message_span_ends_a_field(self, telemetry):
        with telemetry.span("queue.process"):
            with telemetry.span("queue.decode"):
                bind(tenant="acme")
            assert bound() == {"tenant": "acme"}

        assert bound() == {}

    def test_other_root_span_is_not_an_owner(self, telemetry, caplog):
        with telemetry.span("queue.decode"):
            bind(tenant="acme")
            assert bound() == {}

        assert "did not bind tenant" in caplog.text

    @pytest.mark.parametrize("headers", [HEADERS, {}], ids=["traced", "untraced"])
    def test_extract_block_ends_a_field(self, telemetry, headers):
        with bind(worker=1):
            with telemetry.propagator.extract(headers):
                bind(tenant="acme")
                assert bound() == {"worker": 1, "tenant": "acme"}
            assert bound() == {"worker": 1}

    def test_spans_that_outlive_an_extract_block_still_end_their_fields(self, telemetry):
        with ExitStack() as request:
            with telemetry.propagator.extract(HEADERS):  # as in a "before request" hook
                request.enter_context(telemetry.span("queue.process"))
                request.enter_context(telemetry.span("queue.decode"))
                bind(tenant="acme")
            bind(user="ada")
            assert bound() == {"tenant": "acme", "user": "ada"}

        assert bound() == {}


@pytest.mark.medium
def test_span_has_the_field_that_its_extract_block_binds(collector):
    with exporting(collector, QUEUE) as app:
        for tenant in "acme", None:
            with app.telemetry.propagator.extract({}), app.telemetry.span("queue.decode"):
                if tenant:
                    bind(tenant=tenant)

    assert [span.attributes.get("tenant") for span in collector.spans] == ["acme", None]


FASTAPI = """
import os
import heliograph
from fastapi import FastAPI, Request
from heliograph import otel

otel.configure("none", auto_instrument=os.environ["OWNER"] == "span")
app = FastAPI()

@app.post("/")
async def upload(request: Request, tenant: str = ""):
    if tenant:
        heliograph.bind(tenant=tenant)
    await request.body()
    return dict(heliograph.bound())

if os.environ["OWNER"] == "block":
    @app.middleware("http")
    async def isolate(request, call_next):
        with heliograph.bind():
            return await call_next(request)
"""
FLASK = """
import os
import flask
import heliograph
from heliograph import otel

otel.configure("none", auto_instrument=os.environ["OWNER"] == "span")
app = flask.Flask("shop")

@app.post("/")
def upload():
    if tenant := flask.request.args.get("tenant"):
        heliograph.bind(tenant=tenant)
    flask.request.get_data()
    return dict(heliograph.bound())

if os.environ["OWNER"] == "block":
    def isolate(environ, start_response, inner=app.wsgi_app):
        with heliograph.bind():
            return inner(environ, start_response)

    app.wsgi_app = isolate
"""
SERVERS = {
    "fastapi": (FASTAPI, "uvicorn shop:app --port {port} --loop asyncio"),
    "flask": (FLASK, "gunicorn shop:app --bind 127.0.0.1:{port}"),
}
# asyncio only passes a request's context on to its connection if reading has to pause.
UPLOAD = b"x" * 2_000_000


@pytest.mark.thorough
@pytest.mark.parametrize("owner", ["span", "block", "none"])
@pytest.mark.parametrize("server", SERVERS)
def test_tenant_of_an_upload_does_not_label_the_connections_next_request(server, owner, tmp_path):
    source, command = SERVERS[server]
    (tmp_path / "shop.py").write_text(source)

    with (
        running_app(command, cwd=tmp_path, OWNER=owner) as app,
        closing(HTTPConnection("127.0.0.1", app.port, timeout=WAIT_TIMEOUT_S)) as connection,
    ):
        tenants = []
        for tenant in "acme", "", "ajax", "":
            connection.request("POST", f"/?tenant={tenant}", UPLOAD)
            tenants.append(json.load(connection.getresponse()).get("tenant"))
        error_count = app.output().count("did not bind tenant")

    assert tenants == ([None] * 4 if owner == "none" else ["acme", None, "ajax", None])
    assert error_count == (1 if owner == "none" else 0)
