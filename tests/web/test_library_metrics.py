# SPDX-License-Identifier: Apache-2.0
"""The metrics of OpenTelemetry's instrumentations are aggregated across all workers."""

from __future__ import annotations

import os
import re
import signal
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.ports import free_port
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http
from tests.support.waiting import wait_until
from tests.web.servers import (
    REQUEST_COUNT,
    ServerProcess,
    get_from_any_worker,
    shop_variables,
    sum_samples,
)

pytestmark = pytest.mark.slow

SERVERS = {
    "gunicorn, preloaded": (
        "gunicorn library_shop:app -k asgi -b 127.0.0.1:{port} -w 3 --max-requests 20 --preload"
    ),
    "uvicorn": "uvicorn library_shop:app --port {port} --workers 3 --limit-max-requests 20",
}
ROUTE = r'http_server_request_duration_seconds_count\{[^}]*http_route="/\{order\}"[^}]*\} (\d+)'

CPU = "shop_cpu_time_seconds_total"


def served(page: str) -> int:
    return sum(map(int, re.findall(ROUTE, page)))


def totals(receiver: ScriptedCollector, name: str) -> list[list[float]]:
    """Return the exported values of each of the order route's series, oldest first."""
    series = defaultdict(list)
    for metric in receiver.accepted("metrics"):
        if metric.name != name:
            continue
        for point in (*metric.histogram.data_points, *metric.sum.data_points):
            attributes = {attribute.key: attribute.value for attribute in point.attributes}
            route = attributes.get("http.route")
            if "express" in attributes or (route and route.string_value == "/{order}"):
                value = point.count if hasattr(point, "count") else point.as_double
                series[str(sorted(attributes.items()))].append(value)
    return list(series.values())


@pytest.mark.parametrize("kind", SERVERS)
def test_fastapi_metrics_are_aggregated_across_workers(kind: str, tmp_path: Path) -> None:
    port = free_port()
    command = SERVERS[kind].format(port=port).split()

    def scrape() -> str:
        return get_from_any_worker(port, "/ops/metrics")

    with serve_otlp_http() as receiver:
        variables = shop_variables(receiver.port, tmp_path / "metrics")
        variables["OTEL_SEMCONV_STABILITY_OPT_IN"] = "http"
        with ServerProcess(command, tmp_path / "log", **variables) as server:
            server.wait_for_port(port)
            workers: list[int] = []
            for number in range(REQUEST_COUNT):
                workers.append(int(get_from_any_worker(port, f"/{number}")))
                if number == REQUEST_COUNT // 2:
                    # The response may arrive before its duration is recorded.
                    wait_until(lambda: served(scrape()) == len(workers), process=server.process)
                    with suppress(ProcessLookupError):  # it has reached its request limit
                        os.kill(workers[-1], signal.SIGKILL)
            wait_until(lambda: served(scrape()) == REQUEST_COUNT, process=server.process)
            # A worker records one exemplar per series and second, so the orders' newest one may be
            # from the killed worker, whose spans are lost. A new series gets one from a survivor.
            get_from_any_worker(port, "/refund/0")
            # The values of callbacks only appear with the next export.
            wait_until(lambda: sum_samples(scrape(), CPU) > 0, process=server.process)
            pages = [scrape() for _ in range(12)]
            server.stop()
        durations = totals(receiver, "http.server.request.duration")
        orders = totals(receiver, "shop.orders")
        traces = {span.trace_id for span in receiver.accepted("traces")}
        exemplars = {
            exemplar.trace_id
            for metric in receiver.accepted("metrics")
            for point in metric.histogram.data_points
            if metric.name == "http.server.request.duration"
            for exemplar in point.exemplars
        }

    assert len(set(workers)) > 1
    assert {served(page) for page in pages} == {REQUEST_COUNT}, server.read_log()
    assert {sum_samples(page, "shop_orders_total") for page in pages} == {REQUEST_COUNT}
    assert all(sum_samples(page, CPU) > 0 for page in pages)
    for series in (durations, orders):
        assert series == [sorted(values) for values in series]
        assert sum(values[-1] for values in series) == REQUEST_COUNT, server.read_log()
    assert exemplars & traces


def test_counter_outlives_the_workers_that_created_it(tmp_path: Path) -> None:
    """A library may only create an instrument when a request first needs it."""
    port = free_port()
    command = f"gunicorn library_shop:app -k asgi -b 127.0.0.1:{port} -w 2".split()
    ready = "ASGI server listening"

    def refunds() -> float:
        return sum_samples(get_from_any_worker(port, "/ops/metrics"), "shop_refunds_total")

    with (
        serve_otlp_http() as receiver,
        ServerProcess(
            command, tmp_path / "log", **shop_variables(receiver.port, tmp_path / "metrics")
        ) as server,
    ):
        children = Path(f"/proc/{server.process.pid}/task/{server.process.pid}/children")
        # gunicorn waits 30 s for a worker that is asked to stop before it has started.
        server.wait_for_log(ready, count=2)
        get_from_any_worker(port, "/refund/1")
        assert refunds() == 1
        old_workers = set(children.read_text().split())
        server.process.send_signal(signal.SIGHUP)  # replaces all workers, as after a deployment
        server.wait_for_log(ready, count=4)
        wait_until(
            lambda: old_workers.isdisjoint(children.read_text().split()), process=server.process
        )

        assert {refunds() for _ in range(8)} == {1}
        get_from_any_worker(port, "/refund/2")
        assert {refunds() for _ in range(8)} == {2}
        server.stop()
