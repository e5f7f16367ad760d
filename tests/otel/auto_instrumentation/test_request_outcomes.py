# SPDX-License-Identifier: Apache-2.0
"""A request's span reports its real outcome, and each database statement has one span."""

from __future__ import annotations

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import SpanKind, Status, StatusCode

from heliograph.otel._auto_instrumentation.request_outcomes import correct_outcome
from tests.support.exporting import run_script

PROGRAM = """
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc, sqlalchemy
from opentelemetry import trace
from heliograph import otel

bridge = otel.configure(service_name="till", auto_instrument=True)

with sqlalchemy.create_engine("sqlite://").connect() as connection:
    connection.execute(sqlalchemy.text("select 1"))
    with suppress(sqlalchemy.exc.OperationalError):
        connection.execute(sqlalchemy.text("delete from nowhere"))
with sqlite3.connect(":memory:") as connection:
    connection.cursor().execute("pragma user_version")
    assert connection.execute("values (?)", [1]).fetchall() == [(1,)]
    connection.execute("create table orders (number)")
    connection.executemany("insert into orders values (?)", [(1,), (2,)])
    connection.commit()  # SQLite waits for it
    with sqlite3.connect(":memory:") as copy:
        connection.backup(copy)
        connection.backup(target=copy, pages=1)
        assert copy.cursor().connection.execute("select * from orders").fetchall() == [(1,), (2,)]

def broken(request, context):
    raise ValueError("the key is lost")

def missing(request, context):
    context.abort(grpc.StatusCode.NOT_FOUND, "no such order")

def good(request, context):
    return b""

def recovered(request, context):
    try:
        raise TimeoutError("the cache is down")
    except TimeoutError as failure:
        trace.get_current_span().record_exception(failure)
    return b""

handlers = {
    handler.__name__: grpc.unary_unary_rpc_method_handler(handler)
    for handler in (broken, missing, good, recovered)
}
server = grpc.server(ThreadPoolExecutor(1))
server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("till", handlers),))
port = server.add_insecure_port("127.0.0.1:0")
server.start()
# Without a span of its own, which would have the same name.
from opentelemetry.instrumentation.utils import suppress_instrumentation
with suppress_instrumentation(), grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
    for name in handlers:
        with suppress(grpc.RpcError):
            channel.unary_unary(f"/till/{name}")(b"")
server.stop(60).wait()
bridge.shutdown(60)
"""


@pytest.mark.thorough
def test_statements_are_traced_once_and_only_failed_grpc_calls_are_errors(collector):
    run_script(PROGRAM, export_to=collector)
    spans = collector.spans

    scopes = [each.source.scope.name.rpartition("instrumentation.")[2] for each in spans]
    outcomes = [(each.name, each.status) for each in spans]
    assert [(name, *outcome) for name, outcome in zip(scopes, outcomes, strict=True)] == [
        ("sqlalchemy", "select", "unset"),
        ("sqlalchemy", "delete", "error"),
        ("sqlite3", "pragma", "unset"),
        ("sqlite3", "values", "unset"),
        ("sqlite3", "create", "unset"),
        ("sqlite3", "insert", "unset"),
        ("grpc", "/till/broken", "error"),
        ("grpc", "/till/missing", "unset"),
        ("grpc", "/till/good", "unset"),
        ("grpc", "/till/recovered", "unset"),
    ]
    assert spans[6].status_message == "ValueError: the key is lost"
    assert spans[6].attributes["rpc.grpc.status_code"] == 2


CONNECTS = """
from contextlib import suppress

from opentelemetry import trace
from heliograph import otel

bridge = otel.configure(service_name="till", auto_instrument=True)

import sqlalchemy

tracer = trace.get_tracer("till")
engine = sqlalchemy.create_engine("sqlite://")
sqlalchemy.event.listen(engine, "connect", lambda *_: tracer.start_span("log in").end())
with tracer.start_as_current_span("request"):
    engine.connect().close()
    with suppress(sqlalchemy.exc.OperationalError):
        sqlalchemy.create_engine("sqlite:///no/such/directory/till.db").connect()
bridge.shutdown(60)
"""


@pytest.mark.thorough
def test_connect_span_is_only_exported_if_it_fails_and_its_children_get_its_parent(collector):
    run_script(CONNECTS, export_to=collector)
    failed, child, request = sorted(collector.spans, key=lambda span: span.name)

    assert (child.name, child.parent_id) == ("log in", request.span_id)
    assert (failed.name, failed.kind, failed.parent_id) == ("connect", "client", request.span_id)
    assert failed.status_message.startswith("OperationalError: ")
    assert failed.attributes["db.system"] == "sqlite"
    assert [each.name for each in failed.events] == ["exception"]


CANCELLED = """
import asyncio
from contextlib import suppress

import grpc
from heliograph import otel

bridge = otel.configure(service_name="till", auto_instrument=True)


async def main():
    asked = asyncio.Event()

    async def slow(request, context):
        asked.set()
        await asyncio.sleep(3600)

    server = grpc.aio.server()
    handlers = {"slow": grpc.unary_unary_rpc_method_handler(slow)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("till", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:

        async def ask():
            await channel.unary_unary("/till/slow")(b"")

        task = asyncio.create_task(ask())
        await asked.wait()
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        # The handler never responds, so this deadline expires however slow the machine is.
        with suppress(grpc.aio.AioRpcError):
            await channel.unary_unary("/till/slow")(b"", timeout=0.1)
    await server.stop(0)


asyncio.run(main())
bridge.shutdown(60)
"""


@pytest.mark.thorough
def test_canceled_grpc_call_is_exported(collector):
    run_script(CANCELLED, export_to=collector)
    spans = collector.spans

    calls = [each for each in spans if each.kind == "client"]
    assert [each.status for each in calls] == ["error", "error"]
    assert calls[0].status_message.startswith("CancelledError")


STREAMS = """
import asyncio
import os
from contextlib import suppress

from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor
import heliograph
from heliograph import otel, web

os.environ["OTEL_SEMCONV_STABILITY_OPT_IN"] = "http"  # selects FastAPI's built-in telemetry
bridge = otel.configure(service_name="till", auto_instrument=True)

from fastapi import FastAPI
from fastapi.responses import StreamingResponse

app = FastAPI()


async def events(is_broken):
    heliograph.bind(tenant="miller")
    yield "data: first"
    if is_broken:
        raise ConnectionError("the broker is unreachable")
    await asyncio.Event().wait()


app.get("/closed")(lambda: StreamingResponse(events(False)))
app.get("/broken")(lambda: StreamingResponse(events(True)))


async def request(path, spec_version):
    disconnected = asyncio.Event()

    async def receive():
        await disconnected.wait()
        return {"type": "http.disconnect"}

    async def send(message):
        if path == "/closed" and message["type"] == "http.response.body":
            disconnected.set()
            if spec_version == "2.4":  # since this version, `send` reports the disconnect
                raise OSError

    scope = {"type": "http", "method": "GET", "path": path, "headers": [], "query_string": b""}
    with suppress(Exception):
        await app(scope | {"asgi": {"spec_version": spec_version}}, receive, send)


for _ in range(2):
    for arguments in (("/closed", "2.3"), ("/closed", "2.4"), ("/broken", "2.3")):
        asyncio.run(request(*arguments))
    trace.get_tracer_provider().add_span_processor(SpanProcessor())  # switches to SDK spans

scrape = {"REQUEST_METHOD": "GET", "PATH_INFO": "/metrics"}
lines = b"".join(web.wsgi()(scrape, lambda *_: None)).decode().splitlines()
counts = [each for each in lines if each.startswith("http_server_request_duration_seconds_count")]
found = {("/broken" in each, "error_type" in each, float(each.split()[-1])) for each in counts}
assert found == {(False, False, 4), (True, True, 2)}, counts
bridge.shutdown(60)
"""


@pytest.mark.thorough
def test_fastapi_stream_only_fails_if_its_body_raises(collector):
    run_script(STREAMS, export_to=collector)
    spans = collector.spans

    outcomes = [(each.name, each.status, each.attributes.get("error.type")) for each in spans]
    closed, broken = ("GET /closed", "unset", None), ("GET /broken", "error", "ConnectionError")
    assert sorted(outcomes) == [broken] * 2 + [closed] * 4
    assert [each.attributes.get("tenant") for each in spans] == ["miller"] * 6


@pytest.mark.parametrize(
    ("code", "description", "failed"),
    [
        (404, "LookupError: no such page", False),
        (500, "LookupError: no such page", True),
        (404, "the program says so", True),
        (None, "LookupError: no such page", True),
    ],
)
def test_error_status_is_only_cleared_for_an_exception_with_a_4xx_response(
    code, description, failed
):
    span = TracerProvider().get_tracer("web").start_span("GET", kind=SpanKind.SERVER)
    span.record_exception(LookupError("no such page"))
    span.set_status(Status(StatusCode.ERROR, description))
    span.set_attributes({} if code is None else {"http.status_code": code})

    correct_outcome(span)

    assert (span.status.status_code is StatusCode.ERROR) == failed


FAILING_FASTAPI_APP = """
import asyncio, contextlib, sys
from heliograph import otel

bridge = otel.configure(auto_instrument=True, signals=sys.argv[1:])
import fastapi

app = fastapi.FastAPI()

@app.get("/order")
def order():
    raise ValueError("no such tariff")

async def receive():
    return {"type": "http.request", "body": b""}

async def send(message):
    pass

scope = {"type": "http", "method": "GET", "path": "/order", "query_string": b"", "headers": []}
with contextlib.suppress(ValueError):
    asyncio.run(app(scope, receive, send))
assert bridge.shutdown(60)
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("signals", "disabled"), [(["traces"], ""), (["traces"], "fastapi"), (["traces", "logs"], "")]
)
def test_fastapi_exception_is_recorded_on_the_span_once(signals, disabled, collector):
    run_script(
        FAILING_FASTAPI_APP,
        *signals,
        export_to=collector,
        OTEL_SEMCONV_STABILITY_OPT_IN="http",
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS=disabled,
    )

    [event] = collector.span("GET /order").events
    assert event.attributes["exception.message"] == "no such tariff"
    assert "in order" in event.attributes["exception.stacktrace"]


def test_client_span_with_a_4xx_response_stays_failed():
    tracer = TracerProvider(shutdown_on_exit=False).get_tracer("library")
    span = tracer.start_span("GET", kind=SpanKind.CLIENT, attributes={"http.status_code": 404})
    span.record_exception(LookupError("not found"))
    span.set_status(Status(StatusCode.ERROR, "LookupError: not found"))

    correct_outcome(span)

    assert span.status.status_code is StatusCode.ERROR
