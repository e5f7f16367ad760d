# SPDX-License-Identifier: Apache-2.0
"""Multiprocess metrics stay exact on real servers while workers are recycled or killed."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.http_client import http_get
from tests.support.omitted_packages import require_module
from tests.support.ports import free_port
from tests.support.processes import REPOSITORY, run_python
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
    "gunicorn": "gunicorn shop:wsgi -b 127.0.0.1:{port} -w 3 --max-requests 20",
    "gunicorn, preloaded": (
        "gunicorn shop:wsgi -b 127.0.0.1:{port} -w 3 --max-requests 20 --preload"
    ),
    "uvicorn": "uvicorn shop:asgi --port {port} --workers 3 --limit-max-requests 20",
    "uWSGI": (
        "uwsgi --http-socket 127.0.0.1:{port} --module shop:wsgi --master -p 3 --die-on-term"
        " --py-call-uwsgi-fork-hooks --max-requests 20"
    ),
    "uWSGI, lazy": (
        "uwsgi --http-socket 127.0.0.1:{port} --module shop:wsgi --master -p 3 --die-on-term"
        " --lazy-apps --hook-accepting print:worker-is-ready"
    ),
}


def exported_orders(receiver: ScriptedCollector) -> list[int]:
    return [
        point.as_int
        for metric in receiver.accepted("metrics")
        if metric.name == "shop.orders"
        for point in metric.sum.data_points
    ]


@pytest.mark.parametrize("kind", SERVERS)
def test_every_worker_serves_the_totals_of_all_workers(kind: str, tmp_path: Path) -> None:
    port = free_port()
    data_directory = tmp_path / "metrics"
    command = SERVERS[kind].format(port=port).split()
    if command[0] == "uwsgi":
        require_module("pyuwsgi")
    with serve_otlp_http() as receiver:
        variables = shop_variables(receiver.port, data_directory)
        with ServerProcess(command, tmp_path / "log", **variables) as server:
            server.wait_for_port(port)
            if "lazy" in kind:
                server.wait_for_log("(?m)^worker-is-ready", count=3)
            served: list[int] = []
            for number in range(REQUEST_COUNT):
                served.append(int(get_from_any_worker(port, f"/{number}")))
                if number == REQUEST_COUNT // 2:
                    with suppress(ProcessLookupError):  # it has reached its request limit
                        os.kill(served[-1], signal.SIGKILL)
                if number % 10 == 0:
                    page = get_from_any_worker(port, "/ops/metrics")
                    assert sum_samples(page, "shop_orders_total") == number + 1
            pages = [get_from_any_worker(port, "/ops/metrics?final") for _ in range(12)]
            if "lazy" in kind:
                # Only the workers export here. One that is still loading, like the replacement,
                # misses SIGTERM, and one that hasn't logged its request skips its exit handlers.
                server.wait_for_log("(?m)^worker-is-ready", count=4)
                server.wait_for_log(r"GET /ops/metrics\?final", count=len(pages))
            server.stop()
        exported = exported_orders(receiver)

    assert len(set(served)) > 1
    assert {sum_samples(page, "shop_orders_total") for page in pages} == {REQUEST_COUNT}
    assert {sum_samples(page, "shop_checkout_duration_seconds_count") for page in pages} == {
        REQUEST_COUNT
    }
    log = server.read_log()
    # uWSGI kills a worker that takes a second to exit. The service's next start exports the total.
    assert max(exported, default=0) == REQUEST_COUNT or "NO MERCY" in log, log
    assert len(list(data_directory.glob("*.cells"))) <= 6


def test_celery_counts_the_tasks_of_all_its_children(tmp_path: Path) -> None:
    (tmp_path / "broker").mkdir()
    data_directory = tmp_path / "metrics"
    order = f"import shop\nfor n in range({REQUEST_COUNT}): shop.order.delay(str(n))"
    command = ["celery", "-A", "shop", "worker", "-c2", "-linfo", "--max-tasks-per-child=20"]
    with serve_otlp_http() as receiver:
        variables = shop_variables(receiver.port, data_directory)
        variables["BROKER_DIRECTORY"] = str(tmp_path / "broker")
        run_python("-c", order, cwd=tmp_path, PYTHONWARNINGS="", **variables)
        with ServerProcess(command, tmp_path / "log", **variables) as worker:
            worker.wait_for_log("succeeded in", count=REQUEST_COUNT)
            worker.stop()
        exported = exported_orders(receiver)

    assert max(exported) == REQUEST_COUNT, worker.read_log()
    assert len(list(data_directory.glob("*.cells"))) <= 4


PROMETHEUS_CONFIG = """
global: {{scrape_interval: 1s}}
scrape_configs:
  - job_name: shop
    metrics_path: /ops/metrics
    static_configs: [{{targets: ["127.0.0.1:{port}"]}}]
"""


def test_prometheus_sees_no_resets_when_workers_are_recycled(
    tmp_path: Path, foreign_tool: Callable[[str, str], Path]
) -> None:
    """With per-worker metrics, `increase()` would be many times too high."""
    port = free_port()
    prometheus_port = free_port()
    (tmp_path / "prometheus.yml").write_text(PROMETHEUS_CONFIG.format(port=port))
    serve = f"gunicorn shop:wsgi -b 127.0.0.1:{port} -w 3 --max-requests 50".split()
    scrape = [
        foreign_tool("prometheus", "prometheus"),
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address=127.0.0.1:{prometheus_port}",
    ]

    def query(expression: str) -> float:
        url = f"http://127.0.0.1:{prometheus_port}/api/v1/query?query={quote(expression)}"
        result = json.loads(http_get(url))["data"]["result"]
        return float(result[0]["value"][1]) if result else 0.0

    with (
        serve_otlp_http() as receiver,
        ServerProcess(
            serve, tmp_path / "log", **shop_variables(receiver.port, tmp_path / "metrics")
        ) as server,
        ServerProcess(scrape, tmp_path / "prometheus.log") as prometheus,
    ):
        server.wait_for_port(port)
        prometheus.wait_for_log("Server is ready to receive web requests")
        for number in range(300):  # so that the workers differ in age
            get_from_any_worker(port, f"/{number}")
        wait_until(lambda: query("shop_orders_total") == 300, process=prometheus.process)
        # A scrape may time out while workers restart, which hides the series until the next one.
        started_at = wait_until(lambda: query("timestamp(shop_orders_total)"))
        for number in range(REQUEST_COUNT):
            get_from_any_worker(port, f"/{number}")
        total = 300 + REQUEST_COUNT
        wait_until(lambda: query("shop_orders_total") == total, process=prometheus.process)
        increased = wait_until(
            lambda: query(f"shop_orders_total - shop_orders_total @ {started_at}")
        )
        resets = query("resets(shop_orders_total[10m])")

    assert resets == 0
    assert increased == REQUEST_COUNT


def test_multiprocess_guide_example_serves_exact_totals(tmp_path: Path) -> None:
    page = REPOSITORY / "docs" / "opentelemetry" / "multiprocess.md"
    for name, text in re.findall(r"(?ms)^```\w+\n# (\w+\.\w+)\n(.*?)^```", page.read_text("utf-8")):
        (tmp_path / name).write_text(text, "utf-8")
    port = free_port()
    command = ["gunicorn", "shop:app", "--workers", "4", "--bind", f"127.0.0.1:{port}"]
    shared = str(tmp_path / "shared")
    with ServerProcess(command, tmp_path / "log", HELIOGRAPH_MULTIPROCESS_DIR=shared) as server:
        server.wait_for_port(port)
        assert {get_from_any_worker(port, "/") for _ in range(20)} == {"Thank you\n"}
        pages = [get_from_any_worker(port, "/metrics") for _ in range(9)]
        assert {sum_samples(page, "shop_orders_total") for page in pages} == {20}
        server.stop()
