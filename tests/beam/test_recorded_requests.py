# SPDX-License-Identifier: Apache-2.0
"""What a collector receives for the recorded events of Phoenix, Ecto, Oban and Finch."""

from __future__ import annotations

from collections import Counter

import pytest

from heliograph.apps.collect import Span
from heliograph.testing import capture
from tests.beam.recordings import exporting, replay
from tests.support.collectors import FakeCollector

pytestmark = [pytest.mark.anyio, pytest.mark.medium]

CATALOGS = "phoenix", "ecto", "oban", "finch"
METHOD = "http.request.method"
ROUTE = "http.route"
STATUS = "http.response.status_code"
ERROR = "error.type"

# The method, route, status and error of each request, in order. A 4xx isn't a server's failure.
REQUESTS = {
    "phoenix": [
        ("GET", "/orders/:id", 200, None),
        ("GET", "/orders/:id", 500, "Ecto.NoResultsError"),
        ("GET", "/orders/:id", 500, "Ecto.Query.CastError"),
        ("GET", None, 404, None),
        ("GET", "/status/:n", 503, "503"),
        ("GET", "/boom", 500, "RuntimeError"),
        ("GET", "/match", 500, "badmatch"),
        ("GET", "/exits", 500, "timeout"),
        ("GET", "/linked", 500, "RuntimeError"),
        ("GET", "/slow", 200, None),
        ("GET", "/stream", 200, None),
        ("GET", "/bg", 200, None),
        ("GET", "/admin", 401, None),
        ("GET", "/pipe", 500, "RuntimeError"),
        ("GET", "/status/:n", 200, None),  # forwarded from /api
        ("GET", "/hook", 200, None),
        ("GET", "/hook2", 200, None),
        ("GET", "/out/:n", 200, None),
        ("GET", "/status/:n", 200, None),
        ("GET", "/out/:n", 200, None),
        ("GET", "/status/:n", 503, "503"),
        ("GET", "/out/:n", 200, None),
        ("POST", "/signup", 200, None),
        ("POST", None, 400, None),
        ("POST", "/csrf", 403, None),
        ("GET", "/status/:n", 200, None),  # Plug.Head has rewritten the method
        ("PROPFINDX", None, 404, None),
        ("GET", "/status/:n", 406, None),
        ("GET", "/status/:n", 200, None),  # this and the next three share a process
        ("GET", None, 404, None),
        ("GET", "/status/:n", 201, None),
        ("POST", None, 400, None),
        ("GET", "/status/:n", 203, None),
        *[("GET", "/job/:n", 200, None)] * 7,
        ("GET", "/ws", 101, None),
        ("GET", "/cart", 200, None),
    ],
    "clients": [
        ("GET", "/status/:n", 200, None),
        *[("GET", "/stream", 200, None)] * 2,
        ("GET", "/slow", 200, None),
        ("GET", "/status/:n", 503, "503"),
        *[("GET", "/slow", 200, None)] * 3,
        ("GET", "/status/:n", 201, None),
        *[("GET", "/slow", 200, None)] * 2,
        ("GET", "/slow", 200, None),  # its client has left, so a second stop event has a 500
        ("GET", "/status/:n", 202, None),
    ],
}


async def export(node, recording: str, *scenarios: str, **options) -> FakeCollector:
    async with exporting(node, *CATALOGS, **options) as collector:
        replay(node, recording, *scenarios)
    return collector


def find_spans(collector: FakeCollector, name: str) -> list[Span]:
    spans = [span for span in collector.spans if span.name == name]
    return sorted(spans, key=lambda span: span.start)


def attributes_of(items, *keys: str) -> list[tuple]:
    return [tuple(map(item.attributes.get, keys)) for item in items]


def count_by(collector: FakeCollector, metric: str, *keys: str) -> Counter[tuple]:
    """Return the number of events in a histogram or a counter, grouped by these attributes."""
    counts: Counter[tuple] = Counter()
    for point in collector.metric(metric).points:
        counts[tuple(map(point.attributes.get, keys))] += getattr(point, "count", 0) or point.value
    return counts


def parent_names(collector: FakeCollector) -> set[tuple[str, str | None]]:
    names = {span.span_id: span.name for span in collector.spans}
    return {(span.name, names.get(span.parent_id)) for span in collector.spans}


@pytest.mark.parametrize("recording", REQUESTS)
async def test_each_request_has_one_server_span_and_is_counted_once(shop, recording) -> None:
    requests = REQUESTS[recording]

    collector = await export(shop, recording)

    spans = find_spans(collector, "phoenix.endpoint")
    assert attributes_of(spans, METHOD, ROUTE, STATUS, ERROR) == requests
    assert [span.status == "error" for span in spans] == [bool(error) for *_, error in requests]
    assert not [span for span in collector.spans if "heliograph.orphan" in span.attributes]
    assert count_by(collector, "http.server.request.duration", METHOD, STATUS) == Counter(
        (method, status) for method, _, status, _ in requests
    )
    assert count_by(collector, "phoenix.server_errors", ROUTE, STATUS) == Counter(
        (route, status) for _, route, status, _ in requests if status >= 500
    )
    routes = count_by(collector, "phoenix.route.duration", METHOD, ROUTE)
    del routes["GET", "/api"]  # both routers measure a forwarded request
    assert routes == Counter((method, route) for method, route, *_ in requests if route)


async def test_request_metrics_have_only_their_released_tags(shop) -> None:
    collector = await export(shop, "phoenix", "GET /exits", "GET /pipe", "GET /out/503")

    for name, tags in {
        "http.server.request.duration": {METHOD, "url.scheme", STATUS},
        "phoenix.route.duration": {METHOD, ROUTE},
        "phoenix.errors": {METHOD, STATUS},
        "http.client.request.duration": {METHOD, "server.address", "server.port", ERROR},
    }.items():
        assert {frozenset(point.attributes) for point in collector.metric(name).points} == {
            frozenset(tags)
        }


@pytest.mark.parametrize("recording", REQUESTS)
async def test_secrets_are_not_exported(shop, recording) -> None:
    collector = await export(shop, recording)

    assert collector.spans
    assert "SECRET" not in repr(collector.batches)


@pytest.mark.parametrize("recording", REQUESTS)
async def test_handlers_get_one_stop_event_per_request_and_no_secrets(shop, recording) -> None:
    async with shop.connect() as node:
        with capture(telemetry=node.telemetry) as events:
            async with node.events(CATALOGS):
                replay(shop, recording)

    stops = [event.metadata for event in events if event.event == "phoenix.endpoint.stop"]
    assert Counter((stop.get("route"), stop["conn__status"]) for stop in stops) == Counter(
        (route, status) for _, route, status, _ in REQUESTS[recording]
    )
    assert "SECRET" not in repr([event.metadata for event in events])


async def test_request_continues_its_trace_through_the_router_and_its_tasks(shop) -> None:
    collector = await export(shop, "phoenix", "GET /orders/1")

    assert {span.trace_id for span in collector.spans} == {"a" * 28 + "0001"}
    assert parent_names(collector) == {
        ("phoenix.endpoint", None),
        ("phoenix.router_dispatch", "phoenix.endpoint"),
        ("ecto.query", "phoenix.router_dispatch"),
        ("phoenix.controller.render", "phoenix.router_dispatch"),
    }


async def test_action_is_only_exported_if_it_is_an_atom(shop) -> None:
    collector = await export(shop, "phoenix", "GET /orders/1", "GET /hook", "GET /hook2")

    spans = find_spans(collector, "phoenix.router_dispatch")
    assert attributes_of(spans, "phoenix.action") == [("show",), (None,), (None,)]


async def test_pipeline_exception_fails_the_route_unless_it_is_a_rejection(shop) -> None:
    collector = await export(shop, "phoenix", "GET /pipe", "POST /csrf")

    routes = find_spans(collector, "phoenix.router_dispatch")
    assert attributes_of(routes, ERROR) == [("RuntimeError",), (None,)]
    assert count_by(collector, "phoenix.route.exceptions", ERROR) == {("RuntimeError",): 1}
    [rejection] = [log for log in collector.logs if log.trace_id == routes[1].trace_id]
    assert rejection.attributes["exception.type"] == "Plug.CSRFProtection.InvalidCSRFTokenError"
    assert "shutdown" not in repr(collector.batches)


@pytest.mark.parametrize("sensitive", [False, True])
async def test_exceptions_have_frames_but_messages_only_on_request(shop, sensitive) -> None:
    collector = await export(shop, "phoenix", "GET /pipe", "GET /job/raise", sensitive=sensitive)

    for event, frame in {
        "phoenix.error_rendered": '"shop.ex", line 130, in ShopWeb.Router.crash/2',
        "phoenix.router_dispatch.exception": '"shop.ex", line 130, in ShopWeb.Router.crash/2',
        "oban.job.exception": '"shop.ex", line 38, in Shop.Job.perform/1',
    }.items():
        attributes = collector.log(event).attributes
        assert frame in attributes["exception.stacktrace"]
        assert ("exception.message" in attributes) == sensitive
    assert find_spans(collector, "phoenix.endpoint")[0].attributes[ERROR] == "RuntimeError"


async def test_request_is_counted_even_if_only_its_stop_event_is_selected(shop) -> None:
    collector = await export(shop, "phoenix", "GET /exits", events=("phoenix.endpoint.stop",))

    assert count_by(collector, "http.server.request.duration", METHOD, STATUS) == {("GET", 500): 1}
    assert not [log for log in collector.logs if log.event_name.startswith("phoenix")]


async def test_client_spans_and_metrics_have_the_status_or_the_error(shop) -> None:
    collector = await export(shop, "clients")

    outcomes = [
        (None, None),  # a stream's result has no status
        (None, "Finch.TransportError"),
        (None, None),
        (200, None),
        (None, "RuntimeError"),
        (None, "Finch.Error"),
        (503, "503"),
        *[(200, None)] * 3,
        (None, "Finch.Error"),
        (202, None),
    ]
    assert attributes_of(find_spans(collector, "finch.request"), STATUS, ERROR) == outcomes
    assert count_by(collector, "http.client.request.duration", ERROR) == Counter(
        (error,) for _, error in outcomes
    )


async def test_phases_of_http2_requests_are_counted_but_not_traced(shop) -> None:
    collector = await export(shop, "clients", "finch_http2_concurrent", "finch_http2_timeout")

    spans = [span for span in collector.spans if span.name.startswith("finch")]
    assert [span.name for span in spans] == ["finch.request"] * 5
    assert len({span.trace_id for span in spans}) == 5
    assert count_by(collector, "finch.responses", STATUS) == {(200,): 3, (202,): 1}


async def test_jobs_fail_with_their_exception_or_exit_reason(shop) -> None:
    collector = await export(shop, "phoenix")

    assert attributes_of(find_spans(collector, "oban.job"), "oban.job.state", ERROR) == [
        ("success", None),
        ("discard", "Oban.PerformError"),
        ("discard", "RuntimeError"),
        ("cancelled", None),
        ("snoozed", None),
        (None, "Oban.TimeoutError"),
        (None, "RuntimeError"),
    ]
    assert count_by(collector, "oban.job.duration") == {(): 7}
