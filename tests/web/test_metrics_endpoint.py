# SPDX-License-Identifier: Apache-2.0
"""The content and format of `/metrics` responses."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as openmetrics
from prometheus_client.parser import text_string_to_metric_families as plain

import heliograph
from heliograph import metrics, web
from heliograph.web._metrics_endpoint import show_metrics
from heliograph.web._routes import WebRequest
from tests.support.exporting import running_app
from tests.support.http_client import http_request
from tests.support.processes import run_process
from tests.support.scraping import parse_samples


def test_endpoint_serves_process_metrics_in_both_formats() -> None:
    orders = metrics.counter("page.orders", event="page.order", description="Orders taken")
    with metrics.Aggregate([orders]):
        heliograph.execute("page.order", {}, {})
        plain = show_metrics(WebRequest("GET", "/metrics"))
        headers = {"accept": "application/openmetrics-text;version=1.0.0,text/plain;q=0.5"}
        openmetrics = show_metrics(WebRequest("GET", "/metrics", headers=headers))

    series = b'page_orders_total{otel_scope_name="heliograph.metrics"} 1\n'
    assert series in plain.body
    assert plain.content_type.startswith("text/plain")
    assert openmetrics.body.endswith(series + b"# EOF\n")
    assert openmetrics.content_type.startswith("application/openmetrics-text")


def test_scrape_returns_the_text_that_the_endpoint_serves() -> None:
    length = metrics.gauge("page.queue.length")
    with metrics.Aggregate([length]):
        heliograph.execute("page.queue", {"length": 4})
        text = web.scrape()

        assert text == show_metrics(WebRequest("GET", "/metrics")).body.decode()
    assert 'page_queue_length{otel_scope_name="heliograph.metrics"} 4\n' in text


@pytest.mark.medium
def test_process_without_metrics_responds_with_a_comment() -> None:
    program = (
        "from heliograph.web._metrics_endpoint import show_metrics\n"
        "from heliograph.web._routes import WebRequest\n"
        "print(show_metrics(WebRequest('GET', '/metrics')).body.decode())"
    )
    # Use a separate process, because other tests may have left metrics in this one.
    output = subprocess.check_output([sys.executable, "-c", program], text=True)

    assert output.startswith("# This process has no metrics to expose.")


PLAIN, OPEN = "text/plain", "application/openmetrics-text"


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        ("", PLAIN),
        ("*/*", PLAIN),
        ("text/html,application/xml;q=0.9,*/*;q=0.8", PLAIN),
        ("application/json", PLAIN),  # the fallback
        (f"{OPEN};version=1.0.0;q=0.6,{PLAIN};version=0.0.4;q=0.5,*/*;q=0.1", OPEN),
        (f"{PLAIN};version=0.0.4;q=0.6, {OPEN};version=1.0.0;q=0.5, */*;q=0.4", PLAIN),
        (f"{PLAIN}, {OPEN}", OPEN),
        (f"{OPEN};q=0", PLAIN),
        (f"{OPEN};q=0,*/*", PLAIN),
        (f"{PLAIN};q=0,*/*", OPEN),
        (f"{OPEN};version=2.0.0;q=0.9,{PLAIN};q=0.5", PLAIN),
        (f"{PLAIN};version=1.0.0;escaping=allow-utf-8;q=0.9,{OPEN};version=0.0.1;q=0.5", OPEN),
        (f"{OPEN};q=much,;;=,{PLAIN};q=0.1", PLAIN),
    ],
)
def test_format_follows_the_accept_header(accept: str, expected: str) -> None:
    response = show_metrics(WebRequest("GET", "/metrics", headers={"accept": accept}))

    assert response.content_type.startswith(f"{expected}; version=")


SCRAPE_SCRIPT = """
import sys
import heliograph
from heliograph import otel, web
from heliograph.web._metrics_endpoint import show_metrics
from heliograph.web._routes import WebRequest

web.wsgi(page=web.Page(directory=sys.argv[3]))
attributes = {"cloud.zones": ["a", "b"], "half": "\\udcff"}
options = {"catalogs": "heliograph", "multiprocess_dir": sys.argv[1] or None}
with otel.configure("none", service_name="shop", resource_attributes=attributes, **options):
    heliograph.execute("heliograph.catalog.violation", {"count": 1}, {"event_name": "x"})
    page = show_metrics(WebRequest("GET", "/metrics", headers={"accept": sys.argv[2]}))
    sys.stdout.buffer.write(page.body)
"""


@pytest.mark.thorough
@pytest.mark.parametrize(("accept", "parse"), [(PLAIN, plain), (OPEN, openmetrics)])
@pytest.mark.parametrize("shared", [False, True])
def test_target_info_has_one_sample_with_the_resource(
    accept: str, parse: object, shared: bool, tmp_path: Path
) -> None:
    directory = str(tmp_path / "workers") if shared else ""
    completed = run_process(
        sys.executable, "-c", SCRAPE_SCRIPT, directory, accept, tmp_path / "page"
    )
    assert completed.returncode == 0, completed.stderr
    families = list(parse(completed.stdout))

    [target] = families[0].samples
    assert (target.name, target.value) == ("target_info", 1)
    assert families[0].type == ("info" if accept == OPEN else "gauge")
    assert target.labels["service_name"] == "shop"
    assert not any("scope" in label for label in target.labels)
    assert target.labels["cloud_zones"] == '["a", "b"]'
    assert target.labels["half"] == "\\udcff"
    if shared:  # all workers report the same instance
        written = json.loads((tmp_path / "workers" / "service.json").read_text())
        assert target.labels["service_instance_id"] == written["instance"]


SERVICE = """
from heliograph import otel, web

otel.configure("none", service_name="shop", catalogs="heliograph").flush()
wsgi = web.wsgi()
asgi = web.asgi()
"""


GUNICORN = "gunicorn service:wsgi --bind 127.0.0.1:{port} --workers 2"
OWN_AGGREGATE = """
from heliograph import metrics
own = metrics.Aggregate([metrics.counter("shop.own", event="shop.order")])
own.attach()
"""


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform == "win32", reason="running_app requires POSIX")
@pytest.mark.parametrize(
    ("command", "directory", "extra", "fix"),
    [
        (GUNICORN, "", "", "HELIOGRAPH_MULTIPROCESS_DIR"),
        (GUNICORN, "shared", "", None),
        (GUNICORN, "service.py/unusable", "", "HELIOGRAPH_MULTIPROCESS_DIR"),
        (GUNICORN, "shared", OWN_AGGREGATE, "metrics="),
        ("uvicorn service:asgi --port {port} --workers 2", "", "", "HELIOGRAPH_MULTIPROCESS_DIR"),
        ("uvicorn service:asgi --port {port}", "", "", None),
    ],
    ids=["gunicorn", "shared", "unusable", "own aggregate", "uvicorn", "one worker"],
)
def test_scrape_of_part_of_a_total_is_refused_with_the_fix(
    command, directory, extra, fix, tmp_path
):
    (tmp_path / "service.py").write_text(SERVICE + extra, "utf-8")
    with running_app(command, cwd=tmp_path, HELIOGRAPH_MULTIPROCESS_DIR=directory) as app:
        response = http_request(f"http://127.0.0.1:{app.port}/metrics")

        assert response.status == (200 if fix is None else 503)
        if fix is not None:
            assert fix in response.body.decode()
            assert fix in app.output()


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="the master's age is read from /proc")
def test_recycled_workers_report_their_masters_uptime(tmp_path):
    (tmp_path / "service.py").write_text(SERVICE, "utf-8")
    command = "gunicorn service:wsgi --bind 127.0.0.1:{port} --max-requests 1"
    with running_app(command, cwd=tmp_path) as app:
        app.request("/metrics")
        started_before = time.monotonic()
        app.request("/metrics")
        minimum_s = time.monotonic() - started_before

        (uptime_s,) = parse_samples(app.request("/metrics"), "heliograph_service_uptime").values()

    assert uptime_s > minimum_s
