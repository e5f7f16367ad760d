# SPDX-License-Identifier: Apache-2.0
"""Metrics of OpenTelemetry's own instrumentations are one true total over all workers."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.ports import free_port, is_listening
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until
from tests.web.test_servers import BIN, REQUESTS, environment, get, value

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


def totals(receiver: ScriptedCollector, name: str) -> list[Any]:
    """What each export said in all series of our route, in the order of the exports."""
    return [
        sum(getattr(point, "count", 0) or point.as_int for point in points)
        for metric in receiver.accepted("metrics")
        if metric.name == name
        and (
            points := [
                point
                for point in (*metric.histogram.data_points, *metric.sum.data_points)
                if any(
                    (each.key, each.value.string_value) == ("http.route", "/{order}")
                    or each.key == "express"
                    for each in point.attributes
                )
            ]
        )
    ]


@pytest.mark.parametrize("kind", SERVERS)
def test_fastapi_metrics_are_aggregated_across_workers(kind: str, tmp_path: Path) -> None:
    port, folder = free_port(), tmp_path / "metrics"
    program, *arguments = SERVERS[kind].format(port=port).split()
    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        server = subprocess.Popen(
            [BIN / program, *arguments],
            cwd=tmp_path,
            env={**environment(receiver, folder), "OTEL_SEMCONV_STABILITY_OPT_IN": "http"},
            stdout=log,
            stderr=log,
        )
        try:
            wait_until(lambda: is_listening(port), process=server)
            workers: list[int] = []
            for number in range(REQUESTS):
                workers.append(int(get(port, f"/{number}")))
                if number == REQUESTS // 2:
                    # The answer may come before its duration is recorded.
                    wait_until(
                        lambda: served(get(port, "/ops/metrics")) == len(workers), process=server
                    )
                    with suppress(ProcessLookupError):  # it has ended at its limit of requests
                        os.kill(workers[-1], signal.SIGKILL)
            wait_until(lambda: served(get(port, "/ops/metrics")) == REQUESTS, process=server)
            # What callbacks say comes with the next report.
            wait_until(lambda: value(get(port, "/ops/metrics"), CPU) > 0, process=server)
            pages = [get(port, "/ops/metrics") for _ in range(12)]
            server.terminate()
            server.wait(WAIT_TIMEOUT_S)
        finally:
            server.kill()
        said = (tmp_path / "log").read_text()
        durations = totals(receiver, "http.server.request.duration")
        orders = totals(receiver, "shop.orders")
        traces = {each.trace_id for each in receiver.accepted("traces")}
        exemplars = {
            exemplar.trace_id
            for metric in receiver.accepted("metrics")
            for point in metric.histogram.data_points
            if metric.name == "http.server.request.duration"
            for exemplar in point.exemplars
        }

    assert len(set(workers)) > 1
    assert {served(page) for page in pages} == {REQUESTS}, said
    assert {value(page, "shop_orders_total") for page in pages} == {REQUESTS}
    assert all(value(page, CPU) > 0 for page in pages)
    for exported in (durations, orders):
        assert exported == sorted(exported)
        assert exported[-1] == REQUESTS, said
    assert exemplars & traces  # those of the killed worker were never sent


def test_a_counter_outlives_all_workers_that_made_it(tmp_path: Path) -> None:
    """A library may make its instruments with the first request of a kind."""
    port = free_port()
    command = f"gunicorn library_shop:app -k asgi -b 127.0.0.1:{port} -w 2".split()
    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        server = subprocess.Popen(
            [BIN / command[0], *command[1:]],
            cwd=tmp_path,
            env=environment(receiver, tmp_path / "metrics"),
            stdout=log,
            stderr=log,
        )

        def workers() -> set[str]:
            return set(Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split())

        def started() -> int:
            # gunicorn waits 30 s for a worker that is to end before it has started.
            return (tmp_path / "log").read_bytes().count(b"ASGI server listening")

        def refunds() -> float:
            return value(get(port, "/ops/metrics"), "shop_refunds_total")

        try:
            wait_until(lambda: started() == 2, process=server)
            get(port, "/refund/1")
            assert refunds() == 1
            old = workers()
            server.send_signal(signal.SIGHUP)  # replaces all workers, as after a deployment
            wait_until(lambda: started() == 4 and not workers() & old, process=server)

            assert {refunds() for _ in range(8)} == {1}
            get(port, "/refund/2")
            assert {refunds() for _ in range(8)} == {2}
        finally:
            server.terminate()
            server.wait(WAIT_TIMEOUT_S)
