# SPDX-License-Identifier: Apache-2.0
"""The live page of a service with two workers, in a browser."""

from __future__ import annotations

import json
import os
import signal
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.apps.demo.browser import Browser
from tests.docs.page_runner import CODE_BLOCK, PageRunner
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until
from tests.web.page.layout_checks import text_is_visible, wait_across_reload
from tests.web.page.page_server import PageServer

SIZES = pytest.mark.parametrize("width", [1280, 390])
ORDERS = 30


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageServer]:
    command = ["uvicorn", "tests.web.page.shop:app", "--workers", "2", "--port", "0"]
    folder = tmp_path_factory.mktemp("uvicorn")
    with PageServer(folder, command, "Application startup complete", "/ops/telemetry/") as made:
        yield made


@pytest.fixture(scope="module")
def kiosk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageServer]:
    """The default workers of gunicorn answer one request at a time."""
    command = ["gunicorn", "tests.web.page.kiosk:app", "-b", "127.0.0.1:0", "-w", "2", "--preload"]
    folder = tmp_path_factory.mktemp("gunicorn")
    with PageServer(folder, command, "Booting worker", "/page/") as made:
        yield made


def order_until_both_have_answered(service: PageServer) -> int:
    """Ask for orders; return how many."""
    seen: set[int] = set()
    number = 0
    while len(seen) < 2 or number < ORDERS:
        number += 1
        answer = service.get(f"/orders/{number}")
        if number % 7:
            seen.add(json.loads(answer)["worker"])
    return number


@SIZES
@pytest.mark.thorough
def test_page_shows_both_workers(service: PageServer, chromium: Browser, width: int) -> None:
    count = order_until_both_have_answered(service)
    with chromium.page(service.page_url, width=width, height=900) as page:
        # What failed is seen first, with its reason, its spans and its log events.
        page.wait("document.querySelector('#waterfall .span.failed')")
        assert "LookupError: order" in page.text("#waterfall .whole")
        page.wait(f"document.querySelectorAll('#trace-list button').length >= {min(count, 150)}")
        senders = "[...document.querySelectorAll('#event-list .who')].map((e) => e.textContent)"
        page.wait(f"new Set({senders}).size >= 2")
        page.wait(
            "document.querySelector('#recording-status').textContent.startsWith('2 processes')"
        )

        # The routes, with how many of their requests failed.
        page.wait("document.querySelector('#route-list b')")
        assert "/orders/{number}" in page.text("#route-list")

        # An order's id leads to its request, one click to its spans.
        page.write("#search-text", "/orders/13")
        page.wait("document.querySelector('#search-status').textContent.includes('found')")
        page.click("#trace-list button")
        page.wait("document.querySelector('#waterfall .whole').innerText.includes('/orders/13')")
        page.wait("document.querySelector('#waterfall .event.warn')")
        assert "order 13 was requested" in page.text("#waterfall .event.warn")

        # What the framework's instrumentation measures is there as well.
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
def test_a_request_can_be_sent_to_a_colleague(service: PageServer, chromium: Browser) -> None:
    for number in (7, 8):
        service.get(f"/orders/{number}")
    with chromium.page(service.page_url) as page:
        page.wait("document.querySelector('#waterfall .span.failed')")
        page.write("#search-text", "/orders/8")
        page.wait("document.querySelector('#search-status').textContent.includes('found')")
        page.click("#trace-list button")
        page.wait("document.querySelector('#waterfall .whole').innerText.includes('/orders/8')")
        address = page.do("location.href")

        # What is copied is what another program pastes.
        page.do("addEventListener('copy', (event) => { window.copied = event.target.value; })")
        page.do("document.querySelectorAll('#waterfall .links button')[1].click()")
        text = page.do("window.copied")
        assert "order 8 was requested" in text
        assert text.count("```") == 2
        page.do("document.querySelector('#waterfall .links button').click()")
        assert page.do("window.copied") == address
        assert "Only this machine can open the link." in page.text("#waterfall .links")

    with chromium.page(address) as page:
        page.wait("document.querySelector('#waterfall .whole')?.innerText.includes('/orders/8')")
        page.wait("document.querySelector('#trace-list button')")
        page.do("document.querySelector('#trace-list button').focus()")
        page.press("Tab")
        assert page.do("document.activeElement.textContent") == "Copy link"
        page.do("location.hash = '#trace=0000'")
        page.wait("document.querySelector('#waterfall').innerText.includes('may have expired')")


@pytest.mark.medium
def test_the_page_leaves_its_own_requests_out(service: PageServer) -> None:
    service.get("/ops/telemetry/latest")
    service.get("/orders/1")

    def trace_names() -> list[str]:
        return [trace["about"] for trace in service.latest("trace")]

    wait_until(lambda: "/orders/1 200" in trace_names(), describe=trace_names)
    assert not [name for name in trace_names() if "telemetry/" in name]


@pytest.mark.thorough
def test_open_pages_hold_no_worker(kiosk: PageServer, chromium: Browser) -> None:
    """There are more pages than workers, and customers are served all the same."""
    with ExitStack() as opened:
        pages = [opened.enter_context(chromium.page(kiosk.page_url)) for _ in range(4)]
        for page in pages:
            page.wait("document.querySelector('#stream.live')")
        served = {kiosk.get(f"/order-{number}") for number in range(40)}
        assert len(served) <= 2
        for page in pages:
            page.wait("document.querySelectorAll('#trace-list button').length >= 40")
            assert page.errors == []


def test_a_killed_worker_leaves_what_it_did(kiosk: PageServer) -> None:
    killed = int(kiosk.get("/before"))

    def has_its_trace() -> bool:
        return any(trace["from"] == f"kiosk:{killed}" for trace in kiosk.latest("trace"))

    wait_until(has_its_trace)
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: int(kiosk.get("/after")) != killed)
    assert has_its_trace()


@pytest.mark.thorough
def test_an_address_without_the_slash_leads_to_the_page(
    kiosk: PageServer, service: PageServer
) -> None:
    assert b"<title>heliograph" in kiosk.get("/page")
    assert b"<title>heliograph" in service.get("/ops/telemetry")


@pytest.mark.medium
def test_an_address_may_have_a_user_and_a_password(service: PageServer, chromium: Browser) -> None:
    """Browsers refuse to fetch anything by such an address."""
    address = service.page_url.replace("http://", "http://ann:pass@")
    with chromium.page(address) as page:
        page.wait("document.querySelector('#stream.live')")
        page.wait("document.querySelectorAll('#entry-list button').length > 50")
        assert page.errors == []


@pytest.mark.slow
def test_the_program_of_the_guide(tmp_path: Path, chromium: Browser) -> None:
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
        HELIOGRAPH_PAGE_TOKEN="the-token-of-the-guide",
        TMPDIR=str(tmp_path),
    ) as service:
        service.get("/orders/7")
        with chromium.page(f"{service.page_url}#token=the-token-of-the-guide") as page:
            wait_across_reload(page, "document.querySelector('#waterfall .span.failed')")
            assert "LookupError: order 7 has no customer" in page.text("#trouble-list")
            page.wait(text_is_visible("#waterfall .stack .code", "raise LookupError"))
    assert list((tmp_path / "page-data").iterdir())


@pytest.mark.slow
def test_django_under_asgi_has_its_routes(tmp_path: Path, chromium: Browser) -> None:
    command = ["uvicorn", "tests.web.page.mounted_django:app", "--workers", "2", "--port", "0"]
    with (
        PageServer(tmp_path, command, "Application startup complete", "/telemetry/") as service,
        chromium.page(service.page_url) as page,
    ):
        page.wait(text_is_visible("#checklist li", "heliograph records the spans of libraries"))
        service.get("/orders/7")
        service.get("/observed/orders/1")
        page.wait(text_is_visible("#waterfall .stack .code", "raise LookupError"))
        for name in ("GET orders/<int:number>", "GET /orders/<int:number>"):
            page.wait(text_is_visible("#trace-list .what", name))


@pytest.fixture
def public() -> Iterator[Path]:
    """A folder in which every user can make others."""
    with tempfile.TemporaryDirectory() as made:
        Path(made).chmod(0o1777)
        yield Path(made)


@pytest.mark.thorough
def test_workers_of_another_user_than_the_server_have_a_page(public: Path, tmp_path: Path) -> None:
    """Root imports the application, and starts workers without its rights."""
    command = ["gunicorn", "tests.web.page.kiosk:app", "-b", "127.0.0.1:0", "-w", "2", "--preload"]
    user = 65534 if os.geteuid() == 0 else os.geteuid()
    command += ["--user", str(user)]
    kept = public / "page"
    with PageServer(
        tmp_path, command, "Booting worker", "/page/", DATA_DIRECTORY=str(kept)
    ) as service:
        assert service.get("/order/1").isdigit()
        wait_until(lambda: service.latest("trace"))

    assert {each.stat().st_uid for each in (kept, *kept.iterdir())} == {user}
    assert kept.stat().st_mode & 0o077 == 0
