# SPDX-License-Identifier: Apache-2.0
"""A request's span covers the whole request and nothing else, for each framework and server."""

from __future__ import annotations

import contextvars
import http.client
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import heliograph
from heliograph.apps import collect
from heliograph.otel._auto_instrumentation import request_boundaries
from heliograph.otel._auto_instrumentation.streamed_bodies import SyncBody
from heliograph.otel._process import hooks
from heliograph.otel._recording.handled_request import HandledRequest
from tests.support.exporting import running_app
from tests.support.timeouts import WAIT_TIMEOUT_S

APPS = Path(__file__).with_name("boundary_apps")
# Only asyncio's own event loop passes a request's context to its connection.
UVICORN = "uvicorn --port {port} --loop asyncio --http h11 --timeout-keep-alive 600 --lifespan off"
GUNICORN = "gunicorn -b 127.0.0.1:{port} --threads 1 -k gthread --keep-alive 600"
CONFIGURE = {"SHOP_CONFIGURES": "1"}
COLLECT = {"PYTHONPATH": str(Path(collect.__file__).with_name("_started_program"))}
SETUPS = {
    "fastapi-uvicorn-collect": (f"{UVICORN} fastapi_shop:app", COLLECT),
    "fastapi-uvicorn-native": (
        f"{UVICORN} fastapi_shop:app",
        CONFIGURE | {"OTEL_SEMCONV_STABILITY_OPT_IN": "http"},
    ),
    "flask-gunicorn": (f"{GUNICORN} flask_shop:app", CONFIGURE),
    "flask-run-collect": ("flask --app flask_shop run --port {port}", COLLECT),
    "django-gunicorn": (f"{GUNICORN} django_shop:wsgi()", CONFIGURE),
    "django-uvicorn": (f"{UVICORN} --factory django_shop:asgi", CONFIGURE),
    "django-runserver-collect": ("django_shop runserver --noreload {port}", COLLECT),
}
TRACE_ID, PARENT_ID = "1" * 32, "2" * 16


class Shop:
    """A client of the application, and the telemetry that has arrived from it."""

    def __init__(self, port, collector):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_TIMEOUT_S)
        self.collector = collector

    def wait_until_no_request_is_active(self):
        def totals():
            return [
                sum(point.value for point in metric.points)
                for metric in self.collector.metrics
                if metric.name == "http.server.active_requests"
            ]

        earlier = len(totals())
        self.collector.wait_until(lambda: 0 in totals()[earlier:])

    def span(self, name):
        return self.collector.wait_until(
            lambda: [each for each in self.collector.spans if each.name == name]
        )[-1]

    def log(self, body):
        return self.collector.wait_until(
            lambda: [each for each in self.collector.logs if each.body == body]
        )[-1]

    def requests(self):
        return [each for each in self.collector.spans if each.kind == "server"]

    @contextmanager
    def one_request(self):
        """Yield a list that holds the request's span after the block."""
        before, result = len(self.requests()), []
        yield result
        (span,) = self.collector.wait_until(lambda: self.requests()[before:])
        result.append(span)

    def request(self, path, body=None, **headers):
        """Send a request on the persistent connection, and return its span."""
        with self.one_request() as result:
            self.connection.request("POST" if body else "GET", path, body, headers)
            response = self.connection.getresponse()
            with suppress(http.client.IncompleteRead):
                response.read()
            if response.status == 500 or path == "/stream/broken":
                self.connection.close()  # some servers close it after an exception
        assert status_of(result[0]) == response.status
        return result[0]

    def abandon(self, path, started):
        """Send a request, disconnect once it has logged `started`, and return its span."""
        with self.one_request() as result, closing(self.connection):
            self.connection.request("GET", path)
            self.log(started)
        return result[0]


def status_of(span):
    return span.attributes.get("http.status_code", span.attributes.get("http.response.status_code"))


def exceptions_of(span):
    return {each.attributes["exception.type"] for each in span.events}


@contextmanager
def serving(command, variables, collector):
    with running_app(
        f"python -m {command}",
        cwd=APPS,
        export_to=collector,
        OTEL_BSP_SCHEDULE_DELAY="10",
        OTEL_BLRP_SCHEDULE_DELAY="10",
        OTEL_METRIC_EXPORT_INTERVAL="200",
        **variables,
    ) as server:
        shop = Shop(server.port, collector)
        with closing(shop.connection):
            yield shop


def check_hooks(shop, framework):
    assert shop.request("/hook-responds").status == "unset"
    failed = shop.request("/hook-raises")
    assert (failed.status, exceptions_of(failed)) == ("error", {"LookupError"})
    if framework == "flask":
        failed = shop.request("/session-store-down")
        assert (failed.status, exceptions_of(failed)) == ("error", {"ConnectionError"})


def check_ordinary_requests(shop, framework):
    continued = shop.request("/status/200", traceparent=f"00-{TRACE_ID}-{PARENT_ID}-01")
    assert (continued.trace_id, continued.parent_id) == (TRACE_ID, PARENT_ID)
    assert shop.span("status 200").trace_id == TRACE_ID
    if framework == "flask":
        assert shop.span("teardown").parent_id == continued.span_id
    outcomes = [shop.request(path).status for path in ("/missing", "/status/503", "/file")]
    assert outcomes == ["unset", "error", "unset"]
    if framework == "fastapi":
        assert shop.request("/background").trace_id == shop.span("background").trace_id


def check_nothing_is_inherited(shop, code):
    following = shop.request(f"/status/{code}")
    assert following.parent_id is None
    for each in (following, shop.span(f"status {code}"), shop.log(f"status {code}")):
        assert not each.attributes.keys() & {"tenant", "report"}


def check_stream(shop, request, name):
    body, row, line = shop.span(name), shop.span(f"{name} row"), shop.log(f"{name} row")
    assert (body.parent_id, row.parent_id) == (request.span_id, body.span_id)
    assert request.duration >= body.duration
    assert request.attributes["tenant"] == line.attributes["tenant"] == name
    assert line.attributes["report"] == name


@pytest.mark.slow
@pytest.mark.parametrize("setup", SETUPS)
def test_span_covers_exactly_its_request(setup, collector):
    framework = setup.partition("-")[0]
    with serving(*SETUPS[setup], collector) as shop:
        check_hooks(shop, framework)
        check_ordinary_requests(shop, framework)

        for code in (201, 202):
            assert shop.request("/upload", b"x" * 300_000).attributes["tenant"] == "miller"
            check_nothing_is_inherited(shop, code)

        for name in ("complete", "with-context", "synchronous"):
            request = shop.request(f"/stream/{name}")
            check_stream(shop, request, name)
            assert request.status == "unset"
        broken = shop.request("/stream/broken")
        check_stream(shop, broken, "broken")
        assert (broken.status, exceptions_of(broken)) == ("error", {"LookupError"})
        check_nothing_is_inherited(shop, 203)

        abandoned = shop.abandon("/stream/endless", "endless row")
        assert (abandoned.status, exceptions_of(abandoned)) == ("unset", set())
        if setup == "django-uvicorn":  # only Django cancels a view
            abandoned = shop.abandon("/wait", "waiting")
            assert (abandoned.status, status_of(abandoned)) == ("unset", 499)
        check_nothing_is_inherited(shop, 206)

        shop.wait_until_no_request_is_active()


@pytest.mark.slow
def test_aborted_django_request_records_the_exit(collector):
    with serving(*SETUPS["django-gunicorn"], collector) as shop, shop.one_request() as spans:
        shop.connection.request("GET", "/abort")

    assert (spans[0].status, exceptions_of(spans[0])) == ("error", {"SystemExit"})


@pytest.mark.security
def test_request_does_not_inherit_the_fields_of_one_that_ended_in_another_context():
    with heliograph.bind(region="north"):
        upload = HandledRequest()
        heliograph.bind(tenant="miller")
        connection = contextvars.copy_context()
        upload.end()

    assert connection.run(heliograph.bound) == {"region": "north", "tenant": "miller"}
    connection.run(HandledRequest)
    assert connection.run(heliograph.bound) == {"region": "north"}


class TestStreamedBody:
    @pytest.fixture
    def span(self):
        return TracerProvider(shutdown_on_exit=False).get_tracer("web").start_span("GET")

    @pytest.mark.security
    def test_span_and_fields_are_only_current_during_a_chunk(self, span):
        def chunks():
            yield trace.get_current_span(), dict(heliograph.bound())

        with heliograph.bind(tenant="miller"):
            body = SyncBody(span, chunks(), list)
        span.end()

        assert next(body) == (span, {"tenant": "miller"})
        assert (trace.get_current_span(), heliograph.bound()) == (trace.INVALID_SPAN, {})
        assert span.is_recording()
        assert list(body) == []
        assert not span.is_recording()

    def test_discarded_body_ends_the_span(self, span):
        body = SyncBody(span, iter([b""]), list)
        span.end()
        del body

        assert not span.is_recording()

    def test_instrumentation_may_end_the_span_during_the_last_chunk(self, span):
        def chunks():
            with trace.use_span(span, end_on_exit=True):
                yield None
                yield b"only"

        started = chunks()
        next(started)

        assert list(SyncBody(span, started, list)) == [b"only"]
        assert (span.is_recording(), trace.get_current_span()) == (False, trace.INVALID_SPAN)


@pytest.mark.medium
@pytest.mark.parametrize("disabled", ["", "request_boundaries"])
def test_unsupported_instrumentation_only_warns_unless_disabled(disabled, monkeypatch, caplog):
    monkeypatch.setattr(hooks, "_failed_features", set())
    monkeypatch.setenv(hooks.DISABLED_HOOKS_ENV_VAR, disabled)
    request_boundaries.cover_flask_requests(object())

    assert ("The request_boundaries hook is unavailable" in caplog.text) == (not disabled)
