# SPDX-License-Identifier: Apache-2.0
"""The page of a service under development: one worker, restarts, and a development server."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.apps.demo.browser import Browser
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until
from tests.web.page.layout_checks import wait_across_reload, wait_for_text
from tests.web.page.page_server import PageServer

pytestmark = pytest.mark.slow


def run_uvicorn(directory: Path, port: int = 0, **variables: str) -> PageServer:
    command = ["uvicorn", "tests.web.page.till:asgi", "--port", str(port)]
    variables["OTEL_SEMCONV_STABILITY_OPT_IN"] = "http"
    return PageServer(directory, command, "startup", "/telemetry/", **variables)


def test_metrics_include_the_requests_just_before_a_restart(
    tmp_path: Path, chromium: Browser
) -> None:
    with run_uvicorn(tmp_path) as server:
        server.get("/sale")
        wait_until(lambda: server.latest("series"))  # the next snapshot is ten seconds away
        for _ in range(22):
            server.get("/sale")
        server.process.send_signal(signal.SIGINT)
        server.process.wait(WAIT_TIMEOUT_S)

    with run_uvicorn(tmp_path) as server, server.open_page(chromium) as page:
        wait_for_text(page, "#overview-title", "23 requests")
        page.click("nav a[href='#metrics']")
        page.write("#metric-name", "http.server.request.duration")
        assert "23 times" in page.text("#metric-list")


def test_failed_background_task_is_listed_once_under_its_request(
    tmp_path: Path, chromium: Browser
) -> None:
    with run_uvicorn(tmp_path) as server:
        server.get("/receipt")
        wait_until(lambda: "Exception in ASGI application" in server.get_from_page("latest"))
        wait_until(lambda: server.latest("trace"))
        with server.open_page(chromium) as page:
            wait_for_text(page, "#trouble-list", "LookupError")
            assert page.text("#trouble-list .more").endswith("send_receipt · GET /receipt")
            assert page.text("#trouble-list .count") == "1×"
            page.click("#trouble-list button")
            wait_for_text(page, "#waterfall", "GET /receipt")


def test_link_with_a_new_token_logs_the_open_tab_in(tmp_path: Path, chromium: Browser) -> None:
    port = free_port()
    with chromium.page("about:blank") as page:
        for token in ("the-first-secret-token", "the-second-secret-token"):
            with run_uvicorn(tmp_path, port, HELIOGRAPH_PAGE_TOKEN=token) as server:
                page.call("Page.navigate", {"url": f"{server.page_url}#token={token}"})
                wait_across_reload(page, "document.body.className === 'live'")
                assert page.do("location.hash") == ""
            page.wait("document.body.className === 'lost'")


def test_access_log_of_the_development_server_omits_the_page(
    tmp_path: Path, chromium: Browser
) -> None:
    command = ["flask", "--app", "tests.web.page.till:wsgi", "run", "--port", "0"]
    with (
        PageServer(tmp_path, command, "Running on|Press CTRL", "/telemetry/") as server,
        server.open_page(chromium, f"{server.page_url}#events") as page,
    ):
        server.wait_for_log("GET /telemetry/latest")
        server.get("/sale")
        wait_for_text(page, "#event-list", "GET /sale")
        assert "/telemetry" not in page.text("#event-list")
