# SPDX-License-Identifier: Apache-2.0
"""What a request's span says of its outcome, and each statement to a database, is said once."""

from __future__ import annotations

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import SpanKind, Status, StatusCode

from heliograph.otel.libraries.request_outcomes import correct_outcome

PROGRAM = """
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc, sqlalchemy
from heliograph import otel

bridge = otel.configure(service_name="till", everything=True)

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

handlers = {
    each.__name__: grpc.unary_unary_rpc_method_handler(each) for each in (broken, missing, good)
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
def test_statements_come_once_and_a_handler_that_raises_has_failed(run):
    spans, _ = run(PROGRAM)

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
    ]
    assert spans[6].status_message == "ValueError: the key is lost"
    assert spans[6].attributes["rpc.grpc.status_code"] == 2


CONNECTS = """
from contextlib import suppress

from opentelemetry import trace
from heliograph import otel

bridge = otel.configure(service_name="till", everything=True)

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
def test_connect_span_is_only_exported_if_it_fails_and_its_children_get_its_parent(run):
    failed, child, request = sorted(run(CONNECTS)[0], key=lambda span: span.name)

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

bridge = otel.configure(service_name="till", everything=True)


async def main():
    asked = asyncio.Event()

    async def slow(request, context):
        asked.set()
        await asyncio.sleep(60)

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
        with suppress(grpc.aio.AioRpcError):
            await channel.unary_unary("/till/slow")(b"", timeout=0.1)
    await server.stop(0)


asyncio.run(main())
bridge.shutdown(60)
"""


@pytest.mark.thorough
def test_a_call_that_is_cancelled_has_its_span(run):
    spans, _ = run(CANCELLED)

    calls = [each for each in spans if each.kind == "client"]
    assert [each.status for each in calls] == ["error", "error"]
    assert calls[0].status_message.startswith("CancelledError")


@pytest.mark.parametrize(
    ("code", "description", "failed"),
    [
        (404, "LookupError: no such page", False),
        (500, "LookupError: no such page", True),
        (404, "the program says so", True),
        (None, "LookupError: no such page", True),
    ],
)
def test_only_what_an_exception_said_of_a_clients_mistake_is_taken_back(code, description, failed):
    span = TracerProvider().get_tracer("web").start_span("GET", kind=SpanKind.SERVER)
    span.record_exception(LookupError("no such page"))
    span.set_status(Status(StatusCode.ERROR, description))
    span.set_attributes({} if code is None else {"http.status_code": code})

    correct_outcome(span)

    assert (span.status.status_code is StatusCode.ERROR) == failed
