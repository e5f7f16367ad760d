# SPDX-License-Identifier: Apache-2.0
"""What is worse since the last deploy or restart of a service."""

from __future__ import annotations

import time
from typing import Any

import pytest

from heliograph.apps.collect.receiver import Address
from heliograph.apps.page import ReceivedPage
from heliograph.web.history import History, Worker
from heliograph.web.history.database import connected
from tests.apps.demo.browser import Browser
from tests.support.history_samples import NOW_NS, build_span
from tests.web.page.layout_checks import assert_no_overflow, assert_sufficient_contrast

MS = 1_000_000
HOUR = 3_600_000
BEGIN = time.time_ns() // MS


def serve(
    history: History, worker: Worker, name: str, count: int, took: int = 10, failure: str = ""
) -> None:
    """Answer so many requests, which take so many milliseconds."""
    told: dict[str, Any] = {"status": "error", "message": failure} if failure else {}
    spans = [
        (
            f"{worker.id}{name}{failure}{number}",
            build_span("a", name=name, end=NOW_NS + took * MS, **told),
        )
        for number in range(count)
    ]
    history.write(spans, [], worker)


def seen(history: History) -> list[tuple[str, str]]:
    (service,) = history.changes()
    return [(each["kind"], each["name"]) for each in service["changes"]]


def test_new_failures_and_worse_routes_since_a_deploy(history: History) -> None:
    old = Worker("a", "shop:one", BEGIN + 1000, version="2.13.0")
    for route in ("GET /a", "GET /b", "GET /c"):
        serve(history, old, route, 30)
    serve(history, old, "GET /a", 1, failure="KeyError: 17")
    assert history.changes() == []  # there is nothing to compare with

    new = Worker("b", "shop:two", BEGIN + 2000, version="2.14.0")
    serve(history, new, "GET /a", 30)
    serve(history, new, "GET /a", 1, failure="KeyError: 4711")  # the same, but for the number
    assert seen(history) == []
    serve(history, new, "GET /b", 30, took=90)
    serve(history, new, "GET /c", 20)
    serve(history, new, "GET /c", 10, failure="OutOfStock: nothing is left")
    serve(history, old, "GET /c", 1, failure="Late: of a worker that is replaced")
    (found,) = history.changes()
    assert (found["service"], found["version"], found["at"]) == ("shop", "2.14.0", BEGIN + 2000)
    assert seen(history) == [("new", "GET /c"), ("slower", "GET /b"), ("failing", "GET /c")]
    slower = found["changes"][1]
    assert slower["before"] == pytest.approx(10 * MS, rel=0.1)
    assert slower["now"] == pytest.approx(90 * MS, rel=0.1)


def test_a_restart_is_told_from_a_worker_more(history: History) -> None:
    first, second = Worker("a", "shop:one", BEGIN + 1000), Worker("b", "shop:two", BEGIN + 2000)
    serve(history, first, "GET /a", 1)
    serve(history, second, "GET /a", 1)
    assert history.changes() == []

    for each in (first, second):
        each.ended = True
        history.write([], [], each)
    serve(history, Worker("c", "shop:three", BEGIN + 3000), "GET /a", 1, failure="KeyError: 1")
    (found,) = history.changes()
    assert (found["version"], found["at"]) == ("", BEGIN + 3000)
    assert seen(history) == [("new", "GET /a")]


def test_a_failure_is_gone_if_the_requests_since_would_have_had_it(history: History) -> None:
    old = Worker("a", "shop:one", BEGIN, version="1")
    serve(history, old, "GET /a", 89)
    serve(history, old, "GET /a", 10, failure="Often")
    serve(history, old, "GET /a", 1, failure="Seldom")
    new = Worker("b", "shop:two", BEGIN, version="2")
    serve(history, new, "GET /a", 25)
    assert seen(history) == []
    serve(history, new, "GET /a", 25)
    (gone,) = history.changes()[0]["changes"]
    assert (gone["kind"], gone["text"], gone["before"]) == ("gone", "Often", 10)


@pytest.mark.medium
def test_after_a_day_without_a_restart_it_compares_with_yesterday(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    def after(hours: int) -> None:
        monkeypatch.setattr(time, "time_ns", lambda: (BEGIN + hours * HOUR) * MS)

    worker = Worker("a", "shop:one", BEGIN)
    after(0)
    serve(history, worker, "GET /a", 1, failure="Known")
    after(24)
    serve(history, worker, "GET /a", 30)
    serve(history, worker, "GET /b", 30, took=90)
    after(40)  # at night, all is quick
    serve(history, worker, "GET /b", 3000, took=1)
    serve(history, worker, "GET /c", 1, failure="At night")
    after(48)
    serve(history, worker, "GET /a", 30, took=90)
    serve(history, worker, "GET /b", 30, took=90)
    serve(history, worker, "GET /c", 1, failure="Known")
    history.prune()

    (found,) = history.changes()
    assert found["at"] is None
    assert seen(history) == [("new", "GET /c"), ("slower", "GET /a")]
    assert found["changes"][0]["text"] == "At night"
    with connected(history.file) as connection:
        hours = connection.execute("SELECT DISTINCT hour FROM tally WHERE hour ORDER BY 1")
        assert [hour - BEGIN // HOUR for (hour,) in hours] == [24, 40, 48]


def test_the_latest_deploys_are_kept(history: History) -> None:
    for number in range(15):
        worker = Worker(f"{number}", f"shop:{number}th", BEGIN + number, version=f"{number}")
        serve(history, worker, "GET /a", 1)
    history.prune()
    with connected(history.file) as connection:
        kept = connection.execute("SELECT count(DISTINCT deploy), min(deploy) FROM tally")
        assert kept.fetchone() == (10, 6)
    assert history.changes()[0]["version"] == "14"


@pytest.mark.slow
def test_the_page_says_what_is_worse(chromium: Browser) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        serve(page.history, Worker("a", "shop:one", BEGIN + 1000, version="2.13.0"), "GET /a", 30)
        new = Worker("b", "shop:two", BEGIN + 2000, version="2.14.0")
        serve(page.history, new, "GET /a", 30, took=90)
        serve(page.history, new, "GET /a", 9, failure="OutOfStock: nothing is left")
        with chromium.page(page.url) as opened:
            opened.wait("document.querySelectorAll('#change-list button').length === 3")
            said = opened.text("#changes")
            assert said.startswith("Since 2.14.0 was deployed at ")
            assert "OutOfStock: nothing is left" in said
            assert_no_overflow(opened)
            assert_sufficient_contrast(opened)
            opened.click("#change-list button")
            opened.wait("document.querySelector('#waterfall').innerText.includes('OutOfStock')")
            assert opened.errors == []


def test_higher_error_rate_links_to_a_failed_request(history):
    old = Worker("a", "shop:one", BEGIN, version="1")
    serve(history, old, "GET /a", 99)
    serve(history, old, "GET /a", 1, failure="Timeout")
    new = Worker("b", "shop:two", BEGIN, version="2")
    serve(history, new, "GET /a", 20)
    serve(history, new, "GET /a", 10, failure="Timeout")

    (change,) = history.changes()[0]["changes"]
    assert change["kind"] == "failing"
    assert history.trace(change["trace"])["failure"] == "Timeout"
