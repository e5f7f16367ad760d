# SPDX-License-Identifier: Apache-2.0
"""Bound fields last for exactly one request or task, with any tracing settings."""

from __future__ import annotations

import asyncio
import contextvars
import json
from pathlib import Path

import pytest
from opentelemetry import baggage, context
from opentelemetry.trace import SpanKind

from heliograph import bind, bound
from heliograph.otel._auto_instrumentation.framework_scopes import _scope_asgi
from heliograph.otel._recording.bound_fields import is_request
from heliograph.otel._recording.handled_request import HandledRequest
from tests.support.exporting import run_script

WORKLOAD = Path(__file__).with_name("tenant_workload.py")
STEPS = (
    *("fastapi", "fastapi background", "fastapi block background"),
    *("fastapi mounted background", "django client"),
    *("starlette background", "asgi background", "flask", "flask body", "celery"),
    *("django asgi", "django asgi body", "django wsgi", "django wsgi body"),
    "flask test context",
)
# These steps also run for the third request, which has no tenant there.
LATE_STEPS = (
    *("fastapi middleware /ok", "fastapi middleware /error", "fastapi 500"),
    *("flask teardown", "flask close"),
)
LAST_CHUNK = {"type": "http.response.body"}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("signals", "variables"),
    [
        pytest.param(["traces"], {}, id="traced"),
        pytest.param(["traces"], {"OTEL_SEMCONV_STABILITY_OPT_IN": "http"}, id="native"),
        pytest.param(["traces"], {"OTEL_PYTHON_EXCLUDED_URLS": ".*"}, id="excluded"),
        pytest.param(["metrics"], {}, id="metrics"),
        pytest.param([], {"OTEL_SDK_DISABLED": "true"}, id="disabled", marks=pytest.mark.security),
    ],
)
def test_tenant_labels_all_of_its_request_and_nothing_else(signals, variables):
    completed = run_script(WORKLOAD, *signals, **variables)

    seen = json.loads(completed.stdout)
    assert set(seen.pop("afterward")) == {None}
    assert set(seen.pop("earlier task")) == {None}
    for step in LATE_STEPS:
        assert seen.pop(step) == ["acme", None, None, None], step
    for step in "django 404 log", "django finished":  # over WSGI and ASGI
        assert seen.pop(step) == ["acme", None, None, None] * 2, step
    assert seen == {step: ["acme", None, None] for step in STEPS}
    assert "did not bind" not in completed.stderr


MOUNTED_FLASK = """
import asyncio
import heliograph
from heliograph import otel

otel.configure(auto_instrument=True, exit_timeout=20)

import flask
from asgiref.wsgi import WsgiToAsgi
from fastapi import FastAPI

legacy = flask.Flask("legacy")

@legacy.get("/<tenant>")
def view(tenant):
    heliograph.bind(tenant=tenant)
    if tenant == "acme":
        legacy.test_client().get("/partner").close()
        assert heliograph.bound() == {"tenant": "acme"}
    return "sold"

app = FastAPI()
app.mount("/legacy", WsgiToAsgi(legacy))
messages = asyncio.Queue()
messages.put_nowait({"type": "http.request"})
scope = {"type": "http", "http_version": "1.1", "method": "GET", "path": "/legacy/acme"}
scope |= {"query_string": b"", "headers": []}
asyncio.run(app(scope, messages.get, asyncio.Queue().put))
"""


@pytest.mark.thorough
def test_span_around_a_mounted_wsgi_application_receives_its_fields(receiver):
    run_script(MOUNTED_FLASK, export_to=receiver)

    tenants = [
        attribute.value.string_value
        for span in receiver.accepted("traces")
        for attribute in span.attributes
        if attribute.key == "tenant"
    ]
    assert tenants == ["partner", "acme", "acme"]


def test_span_that_outlasts_its_framework_scope_still_owns_fields():
    def serve():
        span = HandledRequest()
        span.is_held = True
        span.release()
        bind(tenant="acme")
        assert bound() == {"tenant": "acme"}
        span.end()
        assert bound() == {}

    contextvars.copy_context().run(serve)


async def call(handle, kind="http"):
    """Call a patched ASGI application that passes its `send` function to `handle`."""

    async def application(self, scope, receive, send):
        await handle(send)

    async def send(message):
        pass

    await _scope_asgi(application)(None, {"type": kind}, None, send)


async def read_fields():
    """Return the fields and the baggage that a new request starts with."""
    seen = []

    async def handle(send):
        seen.append({**bound(), **baggage.get_all()})

    await call(handle)
    return seen[0]


def test_fields_outlast_a_span_that_ends_with_the_response():
    async def handle(send):
        span = HandledRequest()
        bind(tenant="acme")
        await send(LAST_CHUNK)
        span.end()
        bind(job="mail")
        assert bound() == {"tenant": "acme", "job": "mail"}

    async def serve():
        await call(handle)
        assert bound() == {}

    asyncio.run(serve())


@pytest.mark.security
def test_message_span_in_a_background_task_still_ends_its_fields():
    async def handle(send):
        await send(LAST_CHUNK)
        message = HandledRequest()
        bind(tenant="acme")
        message.end()
        assert bound() == {}

    asyncio.run(call(handle))


@pytest.mark.security
@pytest.mark.parametrize("is_traced", [True, False])
def test_next_request_on_a_connection_inherits_nothing_during_a_background_task(is_traced):
    async def behind_middleware():
        with bind(request_id=2):
            return await read_fields()

    async def upload(send):
        if is_traced:
            HandledRequest()
        bind(tenant="acme")
        context.attach(baggage.set_baggage("user", "ada"))
        with bind(step="upload"):
            connection = contextvars.copy_context()
            await send(LAST_CHUNK)
            inherited = await asyncio.create_task(behind_middleware(), context=connection)
        assert inherited == {"request_id": 2}

    asyncio.run(call(upload))


@pytest.mark.security
def test_only_a_server_span_discards_the_fields_of_a_request_that_has_been_answered():
    def start_span(kind):
        HandledRequest(kind)
        return bound()

    async def upload(send):
        bind(tenant="acme")
        await send(LAST_CHUNK)
        assert contextvars.copy_context().run(start_span, SpanKind.SERVER) == {}
        assert contextvars.copy_context().run(start_span, SpanKind.CONSUMER) == {"tenant": "acme"}

    asyncio.run(call(upload))


def test_request_that_an_application_sends_to_itself_inherits_its_fields():
    async def handle(send):
        bind(tenant="acme")
        await send({**LAST_CHUNK, "more_body": True})
        assert await read_fields() == {"tenant": "acme"}

    asyncio.run(call(handle))


def test_enclosing_span_receives_the_fields_that_last_until_the_end():
    async def handle(send):
        bind(tenant="acme")
        with bind(tenant="partner"):
            assert span.bound() == {}

    span = HandledRequest()
    asyncio.run(call(handle))
    span.end()

    assert span.bound() == {"tenant": "acme"}


def test_span_of_a_mounted_application_continues_the_request():
    attributes = {"http.request.method": "GET"}

    async def mounted(self, scope, receive, send):
        assert not is_request(SpanKind.INTERNAL, None, attributes)
        await call(request_to_itself)

    async def request_to_itself(send):
        assert is_request(SpanKind.INTERNAL, None, attributes)

    async def application(self, scope, receive, send):
        HandledRequest(SpanKind.SERVER)
        assert is_request(SpanKind.INTERNAL, None, attributes)
        await _scope_asgi(mounted)(None, scope, receive, send)

    asyncio.run(_scope_asgi(application)(None, {"type": "http"}, None, None))


@pytest.mark.security
def test_lifespan_is_not_an_owner(caplog):
    async def start(send):
        bind(tenant="acme")
        assert bound() == {}

    asyncio.run(call(start, "lifespan"))

    assert "only while traces are enabled" in caplog.text
