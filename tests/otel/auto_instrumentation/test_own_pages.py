# SPDX-License-Identifier: Apache-2.0
"""Requests for heliograph's pages are excluded from a service's metrics and traces."""

from __future__ import annotations

import asyncio
from typing import Any
from wsgiref.util import setup_testing_defaults

import pytest
from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware
from opentelemetry.instrumentation.wsgi import OpenTelemetryMiddleware as OpenTelemetryWsgi
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import use_span
from starlette.applications import Starlette
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route

from heliograph import web
from heliograph.metrics import Aggregate
from heliograph.otel._auto_instrumentation.shared_instruments import Meters
from tests.web.asgi_client import call_asgi, http_scope


async def respond(_scope: Any, _receive: Any, send: Any) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"sold"})


@pytest.mark.parametrize("is_read", [False, True])
def test_scrapes_are_excluded_from_request_metrics(is_read: bool) -> None:
    aggregate, meters, active, own = Aggregate([]), Meters(Resource({})), [], web.asgi()
    meters.instruments.share(aggregate)
    reader = InMemoryMetricReader()
    if is_read:  # by the application as well
        meters.add_metric_reader(reader)

    def counted() -> dict[str, float]:
        return {
            each.name: sum(getattr(point, "count", 0) or point.value for point in each.points)
            for each in aggregate.collect()
        }

    async def app(scope: Any, receive: Any, send: Any) -> None:
        async def look(message: Any) -> None:
            if message["type"] == "http.response.start":
                active.append(counted()["http.server.active_requests"])
            await send(message)

        await (own if scope["path"] == "/metrics" else respond)(scope, receive, look)

    async def get(path: str) -> None:
        async def receive() -> Any:
            return {"type": "http.request", "body": b"", "more_body": False}

        async def send(_message: Any) -> None:
            pass

        scope = {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}
        server = {"server": ("127.0.0.1", 80), "client": ("127.0.0.1", 5), "http_version": "1.1"}
        await OpenTelemetryMiddleware(app, meter_provider=meters)(scope | server, receive, send)

    async def serve() -> None:
        for path in ("/order", "/metrics", "/order", "/metrics"):
            await asyncio.create_task(get(path))

    asyncio.run(serve())
    assert active == [1, 0, 1, 0]
    assert counted()["http.server.duration"] == 2
    assert counted()["http.server.active_requests"] == 0
    if is_read:
        (resource,) = reader.get_metrics_data().resource_metrics
        metrics = {each.name: each for scope in resource.scope_metrics for each in scope.metrics}
        assert [each.count for each in metrics["http.server.duration"].data.data_points] == [2]


def test_page_logs_no_warning_if_the_request_span_has_ended(caplog) -> None:
    """Tornado's `WSGIContainer` calls the page after the handler of the request has finished."""
    span = TracerProvider(shutdown_on_exit=False).get_tracer("server").start_span("GET /metrics")
    span.end()
    environ: dict[str, Any] = {"PATH_INFO": "/metrics"}
    setup_testing_defaults(environ)
    with use_span(span):
        list(web.wsgi()(environ, lambda *_answer: None))
    assert not caplog.messages


def test_uninstrumented_page_does_not_revert_an_earlier_request() -> None:
    """A thread of gunicorn answers them one after the other, and the page has no middleware."""
    aggregate, meters, own = Aggregate([]), Meters(Resource({})), web.wsgi()
    meters.instruments.share(aggregate)

    def sell(_environ: Any, start_response: Any) -> list[bytes]:
        start_response("200 OK", [])
        return [b"sold"]

    shop = OpenTelemetryWsgi(sell, meter_provider=meters)
    for app, path in ((shop, "/order"), (own, "/metrics"), (shop, "/order"), (own, "/metrics")):
        environ: dict[str, Any] = {"PATH_INFO": path}
        setup_testing_defaults(environ)
        list(app(environ, lambda *_answer: None))
    values = {each.name: each.points for each in aggregate.collect()}
    assert [each.value for each in values["http.server.active_requests"]] == [0]
    assert [each.count for each in values["http.server.duration"]] == [2]


@pytest.mark.parametrize(("path", "count"), [("/metrics", 0), ("/orders", 1)])
def test_only_the_redirect_to_a_mounted_page_is_excluded(monkeypatch, path, count) -> None:
    monkeypatch.setattr(RedirectResponse, "__call__", Response.__call__)  # restores it afterward
    aggregate = Aggregate([])
    meters = Meters(Resource({}))
    meters.instruments.share(aggregate)
    routes = [Mount("/metrics", web.asgi()), Route("/orders/", Response())]
    app = OpenTelemetryMiddleware(Starlette(routes=routes), meter_provider=meters)

    status, _, _ = call_asgi(app, http_scope(path))

    assert status == 307
    assert sum(metric.name.endswith("duration") for metric in aggregate.collect()) == count
