# SPDX-License-Identifier: Apache-2.0
"""If its directory or disk fails, the page reports the reason and recovers automatically."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web import Page
from heliograph.web._history import History, database
from heliograph.web._page.live_page import live_page
from heliograph.web._page.page_routes import page_routes
from heliograph.web._routes import Response, Routes, WebRequest
from tests.apps.demo.browser import Browser
from tests.support.history_samples import build_span, build_worker
from tests.web.page.layout_checks import assert_no_overflow, text_is_visible

DATA_ROUTES = ("latest", "routes", "changes", "choices", "search", "trace", "metric")


def get(routes: Routes, name: str) -> Response:
    return routes[name](WebRequest("GET", f"/{name}", query={"text": "order"}))


@pytest.mark.medium
def test_file_in_place_of_the_directory_gets_503_until_it_is_removed(tmp_path: Path) -> None:
    directory = tmp_path / "page"
    routes = live_page(Page(directory=directory, authenticated=True))
    assert get(routes, "latest").status == 200

    shutil.rmtree(directory)
    directory.touch()
    for name in ("", *DATA_ROUTES):
        response = get(routes, name)
        assert (response.status, response.headers["Refresh"]) == (503, "5")
        assert response.body.decode().startswith("The live page is off: ")
        assert str(directory) in response.body.decode()

    directory.unlink()
    assert get(routes, "latest").status == 200


def test_corrupt_database_is_reset_by_a_read(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    history.file.write_bytes(b"no database" * 1000)
    routes = page_routes(history, dict)

    assert b"page.sqlite was corrupt and has been reset" in get(routes, "latest").body
    assert get(routes, "latest").status == 200


def test_full_disk_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    history = History(tmp_path / "page.sqlite")
    history.file.mkdir()  # SQLite can't open it, as on a disk with no space for its log
    routes = page_routes(history, dict)
    monkeypatch.setattr(database, "_MIN_FREE_BYTES", 0)
    assert b"page.sqlite: unable to open database file" in get(routes, "latest").body

    monkeypatch.setattr(database, "_MIN_FREE_BYTES", 2**80)
    for name in DATA_ROUTES:
        message = get(routes, name).body.decode()
        assert message == f"The live page is off: the disk of {tmp_path} is full\n"


@pytest.mark.slow
def test_open_page_shows_a_storage_error_until_it_is_resolved(
    chromium: Browser, tmp_path: Path
) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as received, chromium.page(received.url) as page:
        page.wait(text_is_visible("#overview-title", "Waiting for a request"))
        assert "Send data to the address" in page.text("#checklist")
        assert "0 processes" not in page.text("header")
        received.history.write([("t1", build_span("a", status="error"))], [], build_worker())
        page.wait("document.querySelector('#trouble-list button')")
        page.do("document.querySelector('#trouble-list button').focus()")

        file, received.history._file = received.history._file, tmp_path  # not a valid database
        page.wait(text_is_visible("#error-banner", "The live page is off: "))
        assert page.text("#stream").startswith("off since ")
        assert page.do("document.querySelector('#recording-status').hidden")
        assert_no_overflow(page)

        received.history._file = file
        received.history.write([("t2", build_span("a", status="error"))], [], build_worker())
        page.wait("document.querySelector('#trouble-list').innerText.includes('2×')")
        assert page.do("document.querySelector('#error-banner').hidden")
        assert not page.do("document.querySelector('#recording-status').hidden")
        # The keyboard focus stays in the list, although its row was replaced.
        assert page.do("document.activeElement.closest('#trouble-list') !== null")

        received.history.trouble = "the disk is full"  # it can be read, but not written
        page.wait(
            text_is_visible("#error-banner", "New requests aren't being recorded: the disk is full")
        )
