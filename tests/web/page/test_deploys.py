# SPDX-License-Identifier: Apache-2.0
"""Regressions since the last deploy or restart of a service."""

from __future__ import annotations

import time
from typing import Any

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import History, Worker
from heliograph.web._history.database import connected
from tests.apps.demo.browser import Browser
from tests.support.history_samples import NOW_NS, build_span
from tests.web.page.layout_checks import assert_no_overflow, assert_sufficient_contrast

NS_PER_MS = 1_000_000
MS_PER_HOUR = 3_600_000
START_MS = time.time_ns() // NS_PER_MS


def serve(
    history: History,
    worker: Worker,
    name: str,
    count: int,
    duration_ms: int = 10,
    failure: str = "",
) -> None:
    """Record `count` requests for a route, which fail if `failure` is set."""
    status: dict[str, Any] = {"status": "error", "message": failure} if failure else {}
    spans = [
        (
            f"{worker.id}{name}{failure}{number}",
            build_span("a", name=name, end=NOW_NS + duration_ms * NS_PER_MS, **status),
        )
        for number in range(count)
    ]
    history.write(spans, [], worker)


def list_changes(history: History) -> list[tuple[str, str]]:
    (service,) = history.changes()
    return [(change["kind"], change["name"]) for change in service["changes"]]


@pytest.mark.medium
def test_deploy_reports_new_failures_and_regressed_routes(history: History) -> None:
    old = Worker("a", "shop:one", START_MS + 1000, version="2.13.0")
    for route in ("GET /a", "GET /b", "GET /c"):
        serve(history, old, route, 30)
    serve(history, old, "GET /a", 1, failure="KeyError: 17")
    assert history.changes() == []  # there is nothing to compare with

    new = Worker("b", "shop:two", START_MS + 2000, version="2.14.0")
    serve(history, new, "GET /a", 30)
    serve(history, new, "GET /a", 1, failure="KeyError: 4711")  # only the number differs
    assert list_changes(history) == []
    serve(history, new, "GET /b", 30, duration_ms=90)
    serve(history, new, "GET /c", 20)
    serve(history, new, "GET /c", 10, failure="OutOfStock: nothing is left")
    serve(history, old, "GET /c", 1, failure="Late: of a worker that is replaced")
    (service,) = history.changes()
    assert (service["service"], service["version"], service["at"]) == (
        "shop",
        "2.14.0",
        START_MS + 2000,
    )
    assert list_changes(history) == [("new", "GET /c"), ("slower", "GET /b"), ("failing", "GET /c")]
    slower = service["changes"][1]
    assert slower["before"] == pytest.approx(10 * NS_PER_MS, rel=0.1)
    assert slower["now"] == pytest.approx(90 * NS_PER_MS, rel=0.1)


def test_restart_is_a_deploy_but_an_additional_worker_is_not(history: History) -> None:
    first, second = (
        Worker("a", "shop:one", START_MS + 1000),
        Worker("b", "shop:two", START_MS + 2000),
    )
    serve(history, first, "GET /a", 1)
    serve(history, second, "GET /a", 1)
    assert history.changes() == []

    for worker in (first, second):
        worker.ended = True
        history.write([], [], worker)
    serve(history, Worker("c", "shop:three", START_MS + 3000), "GET /a", 1, failure="KeyError: 1")
    (service,) = history.changes()
    assert (service["version"], service["at"]) == ("", START_MS + 3000)
    assert list_changes(history) == [("new", "GET /a")]


@pytest.mark.medium
def test_failure_is_resolved_once_it_should_have_recurred(history: History) -> None:
    old = Worker("a", "shop:one", START_MS, version="1")
    serve(history, old, "GET /a", 89)
    serve(history, old, "GET /a", 10, failure="Often")
    serve(history, old, "GET /a", 1, failure="Seldom")
    new = Worker("b", "shop:two", START_MS, version="2")
    serve(history, new, "GET /a", 25)
    assert list_changes(history) == []
    serve(history, new, "GET /a", 25)
    (gone,) = history.changes()[0]["changes"]
    assert (gone["kind"], gone["text"], gone["before"]) == ("gone", "Often", 10)


@pytest.mark.medium
def test_day_old_deploy_is_compared_with_yesterday(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    def set_hour(hours: int) -> None:
        monkeypatch.setattr(time, "time_ns", lambda: (START_MS + hours * MS_PER_HOUR) * NS_PER_MS)

    worker = Worker("a", "shop:one", START_MS)
    set_hour(0)
    serve(history, worker, "GET /a", 1, failure="Known")
    set_hour(24)
    serve(history, worker, "GET /a", 30)
    serve(history, worker, "GET /b", 30, duration_ms=90)
    set_hour(40)  # requests are fast at night
    serve(history, worker, "GET /b", 3000, duration_ms=1)
    serve(history, worker, "GET /c", 1, failure="At night")
    set_hour(48)
    serve(history, worker, "GET /a", 30, duration_ms=90)
    serve(history, worker, "GET /b", 30, duration_ms=90)
    serve(history, worker, "GET /c", 1, failure="Known")
    history.prune()

    (service,) = history.changes()
    assert service["at"] is None
    assert list_changes(history) == [("new", "GET /c"), ("slower", "GET /a")]
    assert service["changes"][0]["text"] == "At night"
    with connected(history.file) as connection:
        hours = connection.execute("SELECT DISTINCT hour FROM tally WHERE hour ORDER BY 1")
        assert [hour - START_MS // MS_PER_HOUR for (hour,) in hours] == [24, 40, 48]


@pytest.mark.medium
def test_only_the_latest_ten_deploys_are_retained(history: History) -> None:
    for number in range(15):
        worker = Worker(f"{number}", f"shop:{number}th", START_MS + number, version=f"{number}")
        serve(history, worker, "GET /a", 1)
    history.prune()
    with connected(history.file) as connection:
        kept = connection.execute("SELECT count(DISTINCT deploy), min(deploy) FROM tally")
        assert kept.fetchone() == (10, 6)
    assert history.changes()[0]["version"] == "14"


@pytest.mark.slow
def test_page_lists_regressions_and_links_to_a_request(chromium: Browser) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        serve(
            page.history, Worker("a", "shop:one", START_MS + 1000, version="2.13.0"), "GET /a", 30
        )
        new = Worker("b", "shop:two", START_MS + 2000, version="2.14.0")
        serve(page.history, new, "GET /a", 30, duration_ms=90)
        serve(page.history, new, "GET /a", 9, failure="OutOfStock: nothing is left")
        with chromium.page(page.url) as opened:
            opened.wait("document.querySelectorAll('#change-list button').length === 3")
            text = opened.text("#changes")
            assert text.startswith("Since 2.14.0 was deployed at ")
            assert "OutOfStock: nothing is left" in text
            assert_no_overflow(opened)
            assert_sufficient_contrast(opened)
            opened.click("#change-list button")
            opened.wait("document.querySelector('#waterfall').innerText.includes('OutOfStock')")
            assert opened.errors == []


@pytest.mark.medium
def test_higher_error_rate_links_to_a_failed_request(history):
    old = Worker("a", "shop:one", START_MS, version="1")
    serve(history, old, "GET /a", 99)
    serve(history, old, "GET /a", 1, failure="Timeout")
    new = Worker("b", "shop:two", START_MS, version="2")
    serve(history, new, "GET /a", 20)
    serve(history, new, "GET /a", 10, failure="Timeout")

    (change,) = history.changes()[0]["changes"]
    assert change["kind"] == "failing"
    assert history.trace(change["trace"])["failure"] == "Timeout"


def test_two_failed_jobs_of_one_trace_count_as_different_failures(history):
    def failed_job(name, exception_type):
        stack = f'Traceback:\n  File "/srv/jobs.py", line 5, in {name}\n{exception_type}\n'
        exception = {"exception.type": exception_type, "exception.stacktrace": stack}
        events = [(NOW_NS, "exception", exception)]
        start = NOW_NS + len(name)
        return build_span(name, "a", kind="consumer", status="error", events=events, start=start)

    mail = failed_job("mail", "OSError")
    history.write([("t1", mail)], [], Worker("old", "shop:one", START_MS, version="1"))
    new = Worker("new", "shop:two", START_MS + 1000, version="2")
    history.write([("t2", mail), ("t2", failed_job("invoice", "KeyError"))], [], new)

    assert list_changes(history) == [("new", "invoice")]
