# SPDX-License-Identifier: Apache-2.0
"""The tap balances spans in situations that the recordings don't contain."""

from __future__ import annotations

import pytest

from heliograph import Error
from heliograph.testing import capture
from tests.beam.recordings import exporting

pytestmark = pytest.mark.anyio

CONN = '#{method => <<"GET">>, scheme => http}'
START = f"telemetry:execute([phoenix, endpoint, start], #{{}}, #{{conn => {CONN}}})"
DISPATCH = 'telemetry:execute([phoenix, router_dispatch, start], #{}, #{route => <<"/a">>})'
STOP = "telemetry:execute([phoenix, endpoint, stop], #{duration => 1}, #{conn => #{status => 503}})"
TIMEOUT = """telemetry:execute([phoenix, error_rendered], #{duration => 1},
    #{status => 500, kind => exit, reason => {timeout, call}})"""


def run_process(node, *steps: str) -> None:
    """Evaluate the steps in a new process, and wait for it to exit normally."""
    reason = node.evaluate(f"""
        {{_, Monitor}} = spawn_monitor(fun() -> {", ".join(steps)} end),
        receive {{'DOWN', Monitor, _, _, Reason}} -> Reason end
    """)
    assert reason == "normal"


async def observe_stops(shop, *steps: str, **options) -> list:
    async with shop.connect() as node:
        with capture("phoenix.endpoint.stop", telemetry=node.telemetry) as events:
            async with node.events("phoenix", **options):
                run_process(shop, *steps)
    return list(events)


async def test_timeout_ends_a_request_whose_process_exits_normally(shop) -> None:
    """This is how the process of an HTTP/2 stream exits."""
    [stop] = await observe_stops(shop, START, DISPATCH, "timer:sleep(5)", TIMEOUT)

    assert stop.metadata["conn__status"] == 500
    assert stop.metadata["error"] == Error("timeout")
    assert stop.measurements["duration"] >= 5_000_000


@pytest.mark.medium
async def test_pipeline_exception_with_its_own_5xx_status_is_the_cause(shop) -> None:
    [stop] = await observe_stops(shop, START, DISPATCH, STOP, TIMEOUT.replace("500", "503"))

    assert stop.metadata["conn__status"] == 503
    assert stop.metadata["error"] == Error("timeout")


@pytest.mark.medium
async def test_renamed_span_is_balanced(shop) -> None:
    names = {f"shop.endpoint.{stage}": f"phoenix.endpoint.{stage}" for stage in ("start", "stop")}

    [stop] = await observe_stops(shop, START.replace("phoenix", "shop"), TIMEOUT, names=names)

    assert stop.metadata["conn__status"] == 500


@pytest.mark.medium
@pytest.mark.parametrize("steps", [(STOP,), (START, STOP)], ids=["unseen start", "not routed"])
async def test_error_response_without_an_inner_span_is_not_held(shop, steps) -> None:
    [stop] = await observe_stops(shop, *steps)

    assert stop.metadata["conn__status"] == 503


@pytest.mark.medium
async def test_two_observers_both_get_the_end_event(shop) -> None:
    async with shop.connect() as node:
        with capture("phoenix.endpoint.stop", telemetry=node.telemetry) as events:
            async with node.events("phoenix"):
                others = await observe_stops(shop, START, TIMEOUT)

    assert len(list(events)) == len(others) == 1


@pytest.mark.medium
async def test_malformed_metadata_does_not_detach_the_handler(shop) -> None:
    malformed = """
        [telemetry:execute([phoenix | Name], #{}, maps:from_keys([conn, route, status, reason, stacktrace], Value))
         || Value <- [nil, {}, 500, [a | b], {ok, #{}}, [{m, f, x, [{file, [a]}, {line, x} | y]}]],
            Name <- [[endpoint, start], [router_dispatch, start], [error_rendered], [router_dispatch, stop]]]
    """

    stops = await observe_stops(shop, malformed, START, STOP)

    assert len(stops) == 7


@pytest.mark.medium
async def test_spans_that_never_end_use_bounded_memory(shop) -> None:
    starts = f"[{START} || _ <- lists:seq(1, 20)]"
    same_size = "Size = erts_debug:flat_size(get())"

    assert await observe_stops(shop, starts, same_size, starts, same_size, STOP)


@pytest.mark.medium
async def test_request_that_is_killed_while_responding_is_counted_and_has_its_route(shop) -> None:
    async with exporting(shop, "phoenix") as collector:
        steps = f"{START}, {DISPATCH}, {STOP}, await:monitored(), exit(killed)"
        shop.evaluate(f"await:exit_reported(spawn(fun() -> {steps} end))")

    attributes = collector.span("phoenix.endpoint").attributes
    assert (attributes["http.route"], attributes["error.type"]) == ("/a", "killed")
    [point] = collector.metric("http.server.request.duration").points
    assert point.count == 1


@pytest.mark.medium
async def test_request_that_is_killed_before_responding_is_counted_without_a_status(shop) -> None:
    async with exporting(shop, "phoenix") as collector:
        steps = f"{START}, {DISPATCH}, timer:sleep(5), await:monitored(), exit(killed)"
        shop.evaluate(f"await:exit_reported(spawn(fun() -> {steps} end))")

    [point] = collector.metric("http.server.request.duration").points
    assert point.attributes == {"http.request.method": "GET", "url.scheme": "http"}
    assert point.count == 1
    assert point.sum >= 0.005
    assert "phoenix.route.exceptions" not in {metric.name for metric in collector.metrics}


@pytest.mark.medium
async def test_request_whose_route_returns_without_a_response_has_its_route(shop) -> None:
    returned = "telemetry:execute([phoenix, router_dispatch, stop], #{duration => 1}, #{})"
    async with exporting(shop, "phoenix") as collector:
        steps = f"{START}, {DISPATCH}, {returned}, await:monitored(), exit(shutdown)"
        shop.evaluate(f"await:exit_reported(spawn(fun() -> {steps} end))")

    assert collector.span("phoenix.endpoint").attributes["http.route"] == "/a"


@pytest.mark.medium
async def test_stream_accumulator_is_not_taken_for_a_status(shop) -> None:
    async with shop.connect() as node:
        with capture("finch.request.stop", telemetry=node.telemetry) as events:
            async with node.events("finch"):
                result = '#{result => {ok, #{status => <<"SECRET">>}}}'
                run_process(shop, f"telemetry:execute([finch, request, stop], #{{}}, {result})")

    [stop] = events
    assert "result__status" not in stop.metadata
