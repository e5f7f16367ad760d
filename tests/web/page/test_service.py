# SPDX-License-Identifier: Apache-2.0
"""The live page of a service with two workers, in a browser."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import heliograph
from tests.apps.demo.browser import Browser
from tests.docs.page_runner import CODE_BLOCK, PageRunner
from tests.support.http_client import http_get
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until
from tests.web.page.layout_checks import text_is_visible, wait_across_reload
from tests.web.page.page_server import PageServer

for_each_width = pytest.mark.parametrize("width", [1280, 390])
MIN_REQUEST_COUNT = 30
# A search also finds longer numbers, so these exceed all others that the tests request.
FAILING_ORDER = 700_000
SEARCHED_ORDER = 700_001
COPIED_ORDER = 700_002


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageServer]:
    command = ["uvicorn", "tests.web.page.shop:app", "--workers", "2", "--port", "0"]
    directory = tmp_path_factory.mktemp("uvicorn")
    with PageServer(
        directory, command, "Application startup complete", "/ops/telemetry/"
    ) as server:
        yield server


@pytest.fixture(scope="module")
def kiosk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageServer]:
    """A service on gunicorn's default workers, which handle one request at a time."""
    command = ["gunicorn", "tests.web.page.kiosk:app", "-b", "127.0.0.1:0", "-w", "2", "--preload"]
    directory = tmp_path_factory.mktemp("gunicorn")
    with PageServer(directory, command, "Booting worker", "/page/") as server:
        yield server


def contains_text(selector: str, text: str) -> str:
    """Return a JavaScript condition: the first element that matches has this text."""
    return f"document.querySelector({selector!r}).innerText.includes({text!r})"


def request_until_both_workers_respond(service: PageServer) -> int:
    """Request orders until both workers have responded, and return the number of requests."""
    seen: set[int] = set()
    number = 0
    while len(seen) < 2 or number < MIN_REQUEST_COUNT:
        number += 1
        body = service.get(f"/orders/{number}")
        if number % 7:
            seen.add(json.loads(body)["worker"])
    return number


def request_and_wait_until_stored(service: PageServer, path: str) -> None:
    """Send a request, and wait for its trace, because a page only searches and selects once."""
    service.get(path)
    wait_until(lambda: json.loads(service.get_from_page(f"search?text={path}"))["traces"])


@for_each_width
@pytest.mark.thorough
def test_page_shows_both_workers(service: PageServer, chromium: Browser, width: int) -> None:
    count = request_until_both_workers_respond(service)
    path = f"/orders/{SEARCHED_ORDER}"
    request_and_wait_until_stored(service, f"/orders/{FAILING_ORDER}")
    request_and_wait_until_stored(service, path)
    with service.open_page(chromium, width=width, height=900) as page:
        # The latest failure is selected first, with its cause, spans and log events.
        page.wait("document.querySelector('#waterfall .span.failed')")
        page.wait(contains_text("#waterfall .whole", "LookupError: order"))
        page.wait(f"document.querySelectorAll('#trace-list button').length >= {min(count, 150)}")
        senders = "[...document.querySelectorAll('#event-list .who')].map((e) => e.textContent)"
        page.wait(f"new Set({senders}).size >= 2")
        page.wait(
            "document.querySelector('#recording-status').textContent.startsWith('2 processes')"
        )

        # Routes are listed with their failure counts.
        page.wait("document.querySelector('#route-list b')")
        assert "/orders/{number}" in page.text("#route-list")

        # Searching for an order's ID finds its request, and a click shows its spans.
        page.write("#search-text", path)
        page.wait("document.querySelector('#search-status').textContent.includes('found')")
        page.click("#trace-list button")
        page.wait(contains_text("#waterfall .whole", path))
        page.wait("document.querySelector('#waterfall .event.warn')")
        assert f"order {SEARCHED_ORDER} was requested" in page.text("#waterfall .event.warn")

        # The metrics of the framework's instrumentation are listed too.
        page.wait("document.querySelectorAll('#metric-list details').length > 2")
        page.click("nav [href='#metrics']")
        page.wait("document.querySelector('#metrics').checkVisibility()")
        page.write("#metric-name", "http.server.duration")
        page.wait("document.querySelectorAll('#metric-list summary').length === 1")
        page.click("#metric-list summary")
        page.wait("document.querySelector('#metric-list tbody .spark')")
        assert page.do("document.documentElement.scrollWidth") <= width
        assert page.errors == []


@pytest.mark.thorough
def test_request_can_be_copied_as_text_and_as_a_link(
    service: PageServer, chromium: Browser
) -> None:
    path = f"/orders/{COPIED_ORDER}"
    request_and_wait_until_stored(service, f"/orders/{FAILING_ORDER}")
    request_and_wait_until_stored(service, path)
    with service.open_page(chromium) as page:
        page.wait("document.querySelector('#waterfall .span.failed')")
        page.write("#search-text", path)
        page.wait("document.querySelector('#search-status').textContent.includes('found')")
        page.click("#trace-list button")
        page.wait(contains_text("#waterfall .whole", path))
        address = page.do("location.href")

        # Capture the text that goes to the clipboard.
        page.do("addEventListener('copy', (event) => { window.copied = event.target.value; })")
        page.do("document.querySelectorAll('#waterfall .links button')[1].click()")
        text = page.do("window.copied")
        assert f"order {COPIED_ORDER} was requested" in text
        assert text.count("```") == 2
        page.do("document.querySelector('#waterfall .links button').click()")
        assert page.do("window.copied") == address
        assert "Only this machine can open the link." in page.text("#waterfall .links")

    with chromium.page(address) as page:
        page.wait(contains_text("#waterfall .whole", path))
        page.wait("document.querySelector('#trace-list button')")
        page.do("document.querySelector('#trace-list button').focus()")
        page.press("Tab")
        assert page.do("document.activeElement.textContent") == "Copy link"
        page.do("location.hash = '#trace=0000'")
        page.wait("document.querySelector('#waterfall').innerText.includes('may have expired')")


@pytest.mark.medium
def test_requests_to_the_page_are_not_recorded(service: PageServer) -> None:
    service.get("/ops/telemetry/latest")
    service.get_from_page("latest")
    service.get("/orders/1")

    def trace_names() -> list[str]:
        return [trace["about"] for trace in service.latest("trace")]

    wait_until(lambda: "/orders/1 200" in trace_names(), describe=trace_names)
    assert not [name for name in trace_names() if "telemetry/" in name]


@pytest.mark.thorough
def test_open_pages_do_not_tie_up_workers(kiosk: PageServer, chromium: Browser) -> None:
    """Requests are still served although there are more open pages than workers."""
    with ExitStack() as opened:
        pages = [opened.enter_context(kiosk.open_page(chromium)) for _ in range(4)]
        for page in pages:
            page.wait("document.querySelector('#stream.live')")
        served = {kiosk.get(f"/order-{number}") for number in range(40)}
        assert len(served) <= 2
        for page in pages:
            page.wait("document.querySelectorAll('#trace-list button').length >= 40")
            assert page.errors == []


def test_traces_of_a_killed_worker_remain(kiosk: PageServer) -> None:
    killed = int(kiosk.get("/before"))

    def has_its_trace() -> bool:
        return any(trace["from"] == f"kiosk:{killed}" for trace in kiosk.latest("trace"))

    wait_until(has_its_trace)
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: int(kiosk.get("/after")) != killed)
    assert has_its_trace()


@pytest.mark.thorough
def test_url_without_a_trailing_slash_redirects_to_the_page(
    kiosk: PageServer, service: PageServer
) -> None:
    for server in (kiosk, service):
        assert "<title>heliograph" in http_get(server.page_url.rstrip("/"), headers=server.bearer)


@pytest.mark.medium
def test_page_works_with_credentials_in_its_url(service: PageServer, chromium: Browser) -> None:
    """`fetch` rejects a URL that contains credentials."""
    address = service.page_url.replace("http://", "http://ann:pass@")
    with service.open_page(chromium, address) as page:
        page.wait("document.querySelector('#stream.live')")
        page.wait("document.querySelectorAll('#entry-list button').length > 50")
        assert page.errors == []


@pytest.mark.slow
def test_example_of_the_guide_shows_its_failure(tmp_path: Path, chromium: Browser) -> None:
    guide = REPOSITORY / "docs" / "applications" / "live-page.md"
    runner = PageRunner(tmp_path)
    for language, block in CODE_BLOCK.findall(guide.read_text("utf-8")):
        if block.startswith("# shop.py\n"):
            runner.write("shop.py", block)
        elif language == "diff":
            runner.edit(block)
    command = ["uvicorn", "shop:app", "--workers", "2", "--port", "0"]
    with PageServer(
        tmp_path,
        command,
        "Application startup complete",
        "/telemetry/",
        cwd=tmp_path,
        TMPDIR=str(tmp_path),
    ) as service:
        service.get("/orders/7")
        with chromium.page(f"{service.page_url}#token={service.token}") as page:
            wait_across_reload(page, "document.querySelector('#waterfall .span.failed')")
            page.wait(contains_text("#trouble-list", "LookupError: order 7 has no customer"))
            page.wait(text_is_visible("#waterfall .stack .code", "raise LookupError"))
    assert list((tmp_path / "page-data").iterdir())


@pytest.mark.slow
def test_django_under_asgi_has_its_routes(tmp_path: Path, chromium: Browser) -> None:
    command = ["uvicorn", "tests.web.page.mounted_django:app", "--workers", "2", "--port", "0"]
    with (
        PageServer(tmp_path, command, "Application startup complete", "/telemetry/") as service,
        service.open_page(chromium) as page,
    ):
        page.wait(text_is_visible("#checklist li", "heliograph records the spans of libraries"))
        service.get("/orders/7")
        page.wait(text_is_visible("#waterfall .stack .code", "raise LookupError"))
        # The page keeps the first trace selected, and another worker might store this one earlier.
        service.get("/observed/orders/1")
        for name in ("GET orders/<int:number>", "GET /orders/<int:number>"):
            page.wait(text_is_visible("#trace-list .what", name))


@pytest.fixture
def shared_directory() -> Iterator[Path]:
    """A directory in which every user can create subdirectories."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o1777)
        yield Path(name)


@pytest.mark.thorough
def test_page_works_if_workers_run_as_another_user(shared_directory: Path, tmp_path: Path) -> None:
    """Root imports the application, and starts unprivileged workers."""
    command = ["gunicorn", "tests.web.page.kiosk:app", "-b", "127.0.0.1:0", "-w", "2", "--preload"]
    user = 65534 if os.geteuid() == 0 else os.geteuid()
    if subprocess.run(["test", "-r", heliograph.__file__], user=user, check=False).returncode:
        pytest.skip("the workers' user can't read heliograph's source")
    command += ["--user", str(user)]
    data_directory = shared_directory / "page"
    with PageServer(
        tmp_path, command, "Booting worker", "/page/", DATA_DIRECTORY=str(data_directory)
    ) as service:
        assert service.get("/order/1").isdigit()
        wait_until(lambda: service.latest("trace"))

    assert {path.stat().st_uid for path in (data_directory, *data_directory.iterdir())} == {user}
    assert data_directory.stat().st_mode & 0o077 == 0
