# SPDX-License-Identifier: Apache-2.0
"""Fields bound during a request are added to its span, but not to enclosing spans."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

FASTAPI = """
import asyncio, logging
import heliograph
from fastapi import Depends, FastAPI
from heliograph import otel
from opentelemetry import trace
from opentelemetry.trace import Link, SpanContext, SpanKind, TraceFlags

bridge = otel.configure(service_name="hotel", auto_instrument=True)
app, tracer = FastAPI(), trace.get_tracer("agency")

@app.middleware("http")
async def greet(request, call_next):
    with heliograph.bind(guest="unknown"):
        return await call_next(request)

def find_guest():
    heliograph.bind(guest="acme")

@app.get("/coroutine")
async def coroutine():
    heliograph.bind(guest="acme")
    logging.warning("coroutine")

@app.get("/function")
def function():
    heliograph.bind(guest="acme")
    logging.warning("function")

@app.get("/block")
def block():
    with heliograph.bind(guest="visitor"):
        logging.warning("block")

@app.get("/dependency")
async def dependency(_=Depends(find_guest)):
    logging.warning("dependency")

@app.get("/rooms")
async def rooms():
    async def clean(room):
        with heliograph.bind(room=room, hotel="Blue"):
            await asyncio.sleep(0)
    await asyncio.gather(*map(clean, range(3)))

async def get(path):
    # In the same task, where what it binds could stay.
    messages = [{"type": "http.request", "body": b"", "more_body": False}]
    async def receive():
        return messages.pop() if messages else await asyncio.sleep(60)
    async def send(message):
        assert message.get("status", 200) == 200
    scope = {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}
    await app(scope, receive, send)

async def work():
    with tracer.start_as_current_span("caller"):
        for path in ("/coroutine", "/function", "/dependency", "/block", "/rooms"):
            await get(path)
        assert heliograph.bound() == {}, heliograph.bound()

    orders = [SpanContext(number, 1, True, TraceFlags(1)) for number in (1, 2)]
    with tracer.start_as_current_span("batch", kind=SpanKind.CONSUMER, links=map(Link, orders)):
        for number, _ in enumerate(orders):
            with tracer.start_as_current_span(f"message {number}", kind=SpanKind.CONSUMER):
                heliograph.bind(guest=f"guest {number}")
        with heliograph.bind(vip=True):
            pass

asyncio.run(work())
bridge.shutdown(60)
"""

DJANGO = """
import logging
import heliograph
from heliograph import otel

import django
from django.conf import settings
from django.http import Http404, HttpResponse
from django.test import Client
from django.urls import path

def greet(get_response):
    def answer(request):
        with heliograph.bind(guest="acme"):
            return get_response(request)
    return answer

def room(request):
    heliograph.bind(room=7)
    logging.warning("room")
    return HttpResponse("free")

def missing(request):
    raise Http404

def broken(request):
    raise ValueError("the key is lost")

urlpatterns = [path("room", room), path("missing", missing), path("broken", broken)]
settings.configure(
    ROOT_URLCONF=__name__, MIDDLEWARE=[__name__ + ".greet"], ALLOWED_HOSTS=["*"], SECRET_KEY="x"
)
bridge = otel.configure(service_name="hotel", auto_instrument=True)
django.setup()
client = Client(raise_request_exception=False)
for path, status in ("/room", 200), ("/missing", 404), ("/broken", 500):
    assert client.get(path).status_code == status
assert heliograph.bound() == {}, heliograph.bound()
bridge.shutdown(60)
"""


def by_name(collector):
    return {span.name: span for span in collector.spans}, {log.body: log for log in collector.logs}


@pytest.mark.thorough
@pytest.mark.parametrize("sampler", ["always_on", "always_off"])
def test_fastapi_request_span_has_the_fields_bound_during_the_request(collector, sampler):
    run_script(FASTAPI, export_to=collector, OTEL_TRACES_SAMPLER=sampler)
    spans, logs = by_name(collector)

    handlers = ("coroutine", "function", "dependency")
    assert [logs[each].attributes["guest"] for each in handlers] == ["acme"] * 3
    if sampler == "always_off":
        return
    assert [spans[f"GET /{each}"].attributes["guest"] for each in handlers] == ["acme"] * 3
    assert logs["block"].attributes["guest"] == "visitor"
    assert spans["GET /block"].attributes["guest"] == "unknown"
    # What is bound for a part of it says nothing of the whole, unless all parts say the same.
    rooms = spans["GET /rooms"].attributes
    assert "room" not in rooms
    assert (rooms["guest"], rooms["hotel"]) == ("unknown", "Blue")
    assert {"guest", "hotel"}.isdisjoint(spans["caller"].attributes)
    assert [spans[f"message {number}"].attributes["guest"] for number in (0, 1)] == [
        "guest 0",
        "guest 1",
    ]
    assert {"guest", "vip"}.isdisjoint(spans["batch"].attributes)


@pytest.mark.thorough
def test_django_request_span_has_the_fields_bound_by_middleware(collector):
    run_script(DJANGO, export_to=collector)
    spans, logs = by_name(collector)

    assert logs["room"].attributes["room"] == 7
    assert spans["GET room"].attributes["room"] == 7
    for each in ("room", "missing", "broken"):
        assert spans[f"GET {each}"].attributes["guest"] == "acme"
    # A server is not to blame for what does not exist, whatever its framework raises.
    assert [spans[f"GET {each}"].status for each in ("missing", "broken")] == ["unset", "error"]


# The spans of confluent-kafka's instrumentation: that of a message lasts until the next poll.
POLLING = """
import logging
import heliograph
from heliograph import otel
from opentelemetry import trace

otel.configure(auto_instrument=True, exit_timeout=60)
tracer = trace.get_tracer("kafka")
heliograph.bind(hotel="Blue").keep()
for number, guest in enumerate(["acme", None, "initech", None]):
    with tracer.start_as_current_span("recv", kind=trace.SpanKind.CONSUMER):
        message = tracer.start_span(f"message {number}", kind=trace.SpanKind.CONSUMER)
    with trace.use_span(message, end_on_exit=True):
        if guest:
            heliograph.bind(guest=guest)
        logging.warning(f"message {number}")
"""


@pytest.mark.thorough
def test_polled_message_does_not_get_the_fields_of_an_earlier_one(collector):
    run_script(POLLING, export_to=collector)

    for items in by_name(collector):
        attributes = [items[f"message {number}"].attributes for number in range(4)]
        assert [fields.get("guest") for fields in attributes] == ["acme", None, "initech", None]
        assert {fields["hotel"] for fields in attributes} == {"Blue"}


DISPATCHING = """
import contextlib, contextvars, sys
from concurrent.futures import ThreadPoolExecutor
import heliograph
from heliograph import otel
from opentelemetry import trace

otel.configure(auto_instrument=True, exit_timeout=60)
tracer = trace.get_tracer("queue")

def handle(span):
    with trace.use_span(span, end_on_exit=True):
        heliograph.bind(room=span.name)

def receive(guest):
    with tracer.start_as_current_span("receive", kind=trace.SpanKind.CONSUMER):
        span = tracer.start_span(guest, kind=trace.SpanKind.CONSUMER)
    return contextvars.copy_context().run, handle, span

with ThreadPoolExecutor(1) as pool, heliograph.bind(), eval(sys.argv[1]):
    jobs = []
    for guest in "ann", "bob", "cy":
        heliograph.bind(guest=guest)
        jobs.append(receive(guest))
    with heliograph.bind(guest="housekeeping"):
        pass
    heliograph.bind(hotel="Blue")
    for job in jobs:
        pool.submit(*job).result()
    pool.submit(*receive("later")).result()
"""


@pytest.mark.thorough
@pytest.mark.parametrize("around", ["contextlib.nullcontext()", "heliograph.span('hotel.shift')"])
def test_dispatched_message_and_its_loop_keep_their_own_fields(collector, around):
    run_script(DISPATCHING, around, export_to=collector)

    spans, _ = by_name(collector)
    for guest in "ann", "bob", "cy":
        assert spans[guest].attributes == {"guest": guest, "room": guest}
    assert spans["later"].attributes == {"guest": "cy", "hotel": "Blue", "room": "later"}


HANDLING_LATER = """
import heliograph
from heliograph import otel
from opentelemetry import trace

otel.configure(auto_instrument=True, exit_timeout=60)
tracer = trace.get_tracer("queue")

for name, guest in ("first", "ann"), ("second", None):
    with tracer.start_as_current_span("receive", kind=trace.SpanKind.CONSUMER):
        span = tracer.start_span(name, kind=trace.SpanKind.CONSUMER)
    heliograph.bind(hotel="Blue").keep()
    with heliograph.bind(step="decode"):
        pass
    with trace.use_span(span, end_on_exit=True):
        if guest:
            heliograph.bind(guest=guest)
"""


@pytest.mark.thorough
def test_message_that_becomes_current_after_a_binding_still_limits_its_fields(collector):
    run_script(HANDLING_LATER, export_to=collector)

    spans, _ = by_name(collector)
    assert spans["first"].attributes["guest"] == "ann"
    assert spans["second"].attributes == {"hotel": "Blue"}


POLLING_WITH_NESTED_CONTEXT = POLLING.replace(
    "heliograph.bind(guest=guest)",
    "with eval(sys.argv[1]): heliograph.bind(guest=guest)",
).replace("import logging", "import logging, sys")


@pytest.mark.thorough
@pytest.mark.parametrize(
    "nested", ["tracer.start_as_current_span('query')", "trace.use_span(trace.INVALID_SPAN)"]
)
def test_polled_message_gets_the_fields_bound_under_another_span(collector, nested):
    run_script(POLLING_WITH_NESTED_CONTEXT, nested, export_to=collector)

    spans, _ = by_name(collector)
    guests = [spans[f"message {number}"].attributes.get("guest") for number in range(4)]
    assert guests == ["acme", None, "initech", None]


LATE_RECEIVE = """
import contextlib, sys
import heliograph
from heliograph import otel
from opentelemetry import trace

otel.configure(auto_instrument=True)
tracer = trace.get_tracer("worker")

def process(name, guest):
    receive = tracer.start_span("receive", kind=trace.SpanKind.CONSUMER)
    with tracer.start_as_current_span(name, kind=trace.SpanKind.CONSUMER):
        in_child = sys.argv[1] != "message"
        with tracer.start_as_current_span("child") if in_child else contextlib.nullcontext():
            receive.end()
            if guest:
                heliograph.bind(guest=guest)

for name, guest in ("first", "acme"), ("second", None):
    with heliograph.bind() if sys.argv[1] == "child" else contextlib.nullcontext():
        process(name, guest)
"""


def test_field_ends_with_its_message_if_the_receive_span_ends_late(collector):
    run_script(LATE_RECEIVE, "message", export_to=collector)

    assert collector.span("first").attributes["guest"] == "acme"
    assert "guest" not in collector.span("second").attributes


def test_field_is_rejected_if_a_child_span_ends_the_receive_span_outside_a_block(collector):
    stderr = run_script(LATE_RECEIVE, "child without a block", export_to=collector).stderr

    assert "did not bind guest" in stderr
    assert "guest" not in collector.span("second").attributes


def test_bind_block_limits_a_field_if_a_child_span_ends_the_receive_span(collector):
    run_script(LATE_RECEIVE, "child", export_to=collector)

    children = [span for span in collector.spans if span.name == "child"]
    assert [span.attributes.get("guest") for span in children] == ["acme", None]
    assert "guest" not in collector.span("second").attributes
