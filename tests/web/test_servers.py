# SPDX-License-Identifier: Apache-2.0
"""All workers of real servers count as one, however they come and go."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.ports import free_port, is_listening
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
BIN = Path(sys.executable).parent
REQUESTS = int(os.environ.get("HELIOGRAPH_REQUESTS", "120"))

SERVERS = {
    "gunicorn": "gunicorn shop:wsgi -b 127.0.0.1:{port} -w 3 --max-requests 20",
    "gunicorn, preloaded": (
        "gunicorn shop:wsgi -b 127.0.0.1:{port} -w 3 --max-requests 20 --preload"
    ),
    "uvicorn": "uvicorn shop:asgi --port {port} --workers 3 --limit-max-requests 20",
    "uWSGI": (
        "uwsgi --http-socket 127.0.0.1:{port} --module shop:wsgi --master -p 3 --die-on-term"
        " --max-requests 20"
    ),
    "uWSGI, lazy": (
        "uwsgi --http-socket 127.0.0.1:{port} --module shop:wsgi --master -p 3 --die-on-term"
        " --lazy-apps"
    ),
}


def environment(receiver: ScriptedCollector, folder: Path) -> Mapping[str, str]:
    return {
        **{key: value for key, value in os.environ.items() if not key.startswith("OTEL_")},
        "COLLECTOR": f"http://127.0.0.1:{receiver.port}",
        "PYTHONPATH": str(HERE),
        "FOLDER": str(folder),
        "HOME": str(folder.parent),
    }


def get(port: int, path: str) -> str:
    """What a worker answers; asked again if the one that took the request was killed or ended."""
    for _ in range(100):
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{port}{path}", timeout=WAIT_TIMEOUT_S
            ) as found:
                return found.read().decode()
        except OSError:
            threading.Event().wait(0.1)
    raise AssertionError("no worker answers")


def value(text: str, name: str) -> float:
    return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith(name))


def exported_orders(receiver: ScriptedCollector) -> list[int]:
    return [
        point.as_int
        for each in receiver.accepted("metrics")
        if each.name == "shop.orders"
        for point in each.sum.data_points
    ]


@pytest.mark.parametrize("kind", SERVERS)
def test_every_worker_answers_with_the_totals_of_all(kind: str, tmp_path: Path) -> None:
    port, folder = free_port(), tmp_path / "metrics"
    program, *arguments = SERVERS[kind].format(port=port).split()
    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        server = subprocess.Popen(
            [BIN / program, *arguments],
            cwd=tmp_path,
            env=environment(receiver, folder),
            stdout=log,
            stderr=log,
        )
        try:
            wait_until(lambda: is_listening(port), process=server)
            if "lazy" in kind:  # uWSGI does not end workers that are still loading
                ready = b"WSGI app 0 (mountpoint='') ready"
                wait_until(
                    lambda: (tmp_path / "log").read_bytes().count(ready) == 3, process=server
                )
            served: list[int] = []
            for number in range(REQUESTS):
                served.append(int(get(port, f"/{number}")))
                if number == REQUESTS // 2:
                    os.kill(served[-1], signal.SIGKILL)
                if number % 10 == 0:
                    assert value(get(port, "/ops/metrics"), "shop_orders_total") == number + 1
            pages = [get(port, "/ops/metrics") for _ in range(12)]
            server.terminate()
            server.wait(WAIT_TIMEOUT_S)
        finally:
            server.kill()
        exported = exported_orders(receiver)

    assert len(set(served)) > 1
    assert {value(page, "shop_orders_total") for page in pages} == {REQUESTS}
    assert {value(page, "shop_checkout_duration_seconds_count") for page in pages} == {REQUESTS}
    said = (tmp_path / "log").read_text()
    # uWSGI kills a worker that takes a second to end. The service's next start exports the total.
    assert max(exported, default=0) == REQUESTS or "NO MERCY" in said, said
    assert len(list(folder.glob("*.cells"))) <= 6


def test_celery_counts_the_tasks_of_all_its_children(tmp_path: Path) -> None:
    (tmp_path / "broker").mkdir()
    folder = tmp_path / "metrics"
    order = f"import shop\nfor n in range({REQUESTS}): shop.order.delay(str(n))"
    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        variables = {**environment(receiver, folder), "BROKER": str(tmp_path / "broker")}
        subprocess.run([sys.executable, "-c", order], env=variables, check=True, cwd=tmp_path)
        command = [
            "celery",
            "-A",
            "shop",
            "worker",
            "-c",
            "2",
            "-l",
            "info",
            "--max-tasks-per-child",
            "20",
        ]
        worker = subprocess.Popen(
            [BIN / command[0], *command[1:]], env=variables, cwd=tmp_path, stdout=log, stderr=log
        )
        try:
            said = (tmp_path / "log").read_text
            wait_until(lambda: said().count("succeeded in") == REQUESTS, process=worker)
            worker.terminate()
            worker.wait(WAIT_TIMEOUT_S)
        finally:
            worker.kill()
        exported = exported_orders(receiver)

    assert max(exported) == REQUESTS, said()
    assert len(list(folder.glob("*.cells"))) <= 4


SCRAPES = """
global: {{scrape_interval: 1s}}
scrape_configs:
  - job_name: shop
    metrics_path: /ops/metrics
    static_configs: [{{targets: ["127.0.0.1:{port}"]}}]
"""


def test_prometheus_sees_what_was_served_by_workers_of_any_age(
    tmp_path: Path, foreign_tool: Callable[[str, str], Path]
) -> None:
    """`increase()` of workers that each answer for themselves is many times too high."""
    port, asked, folder = free_port(), free_port(), tmp_path / "metrics"
    (tmp_path / "prometheus.yml").write_text(SCRAPES.format(port=port))
    web = f"http://127.0.0.1:{asked}/api/v1/query?query="

    def query(expression: str) -> float:
        with urllib.request.urlopen(web + quote(expression), timeout=WAIT_TIMEOUT_S) as answer:
            found = json.load(answer)["data"]["result"]
        return float(found[0]["value"][1]) if found else 0.0

    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        serve = f"gunicorn shop:wsgi -b 127.0.0.1:{port} -w 3 --max-requests 50".split()
        scrape = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        scrape.append(f"--web.listen-address=127.0.0.1:{asked}")
        started = [
            subprocess.Popen(
                command,
                cwd=tmp_path,
                env={**environment(receiver, folder), "PATH": f"{BIN}:{os.environ['PATH']}"},
                stdout=log,
                stderr=log,
            )
            for command in (serve, scrape)
        ]
        server, prometheus = started
        try:
            wait_until(lambda: is_listening(port) and is_listening(asked), process=server)
            for number in range(300):  # the workers are of some age
                get(port, f"/{number}")
            wait_until(lambda: query("shop_orders_total") == 300, process=prometheus)
            began = query("timestamp(shop_orders_total)")
            for number in range(REQUESTS):
                get(port, f"/{number}")
            wait_until(lambda: query("shop_orders_total") == 300 + REQUESTS, process=prometheus)
            increased = query(f"shop_orders_total - shop_orders_total @ {began}")
            resets = query("resets(shop_orders_total[10m])")
        finally:
            for each in started:
                each.kill()
                each.wait()

    assert resets == 0
    assert increased == REQUESTS


def test_the_program_of_the_guide(tmp_path: Path) -> None:
    page = HERE.parents[1] / "docs" / "opentelemetry" / "multiprocess.md"
    for name, text in re.findall(
        r"(?ms)^```\w+\n# (shop\.\w+)\n(.*?)^```", page.read_text("utf-8")
    ):
        (tmp_path / name).write_text(text, "utf-8")
    port = free_port()
    server = subprocess.Popen(
        [BIN / "gunicorn", "shop:app", "--workers", "4", "--bind", f"127.0.0.1:{port}"],
        cwd=tmp_path,
        env={**os.environ, "HELIOGRAPH_WORKERS": str(tmp_path / "shared")},
    )
    try:
        wait_until(lambda: is_listening(port), process=server)
        assert {get(port, "/") for _ in range(20)} == {"Thank you\n"}
        assert {value(get(port, "/metrics"), "shop_orders_total") for _ in range(9)} == {20}
    finally:
        server.terminate()
        server.wait(WAIT_TIMEOUT_S)
