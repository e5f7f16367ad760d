# SPDX-License-Identifier: Apache-2.0
"""Grouping failures by exception and innermost application function, and navigating a group."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import History, Worker
from tests.apps.demo.browser import Browser
from tests.support.history_samples import NOW_NS, build_span, build_worker
from tests.web.page.layout_checks import assert_no_overflow, assert_sufficient_contrast

LIMITS = {"traces": 0, "kept": 0, "logs": 0, "series": 0}


def fail(
    history: History,
    trace_id: str,
    failure: str,
    frame: str = '"/srv/shop/orders.py", line 58, in describe',
    *,
    route: str = "GET /a",
    by: Worker | None = None,
) -> None:
    kind, _, message = failure.partition(": ")
    stack = f"""Traceback (most recent call last):
  File "/srv/shop/main.py", line 3, in read
    return describe(order)
  File {frame}
    customer = find(name)
  File "/srv/lib/python3.11/site-packages/sqlalchemy/orm.py", line 301, in one
    raise error
{failure}
"""
    raised = {"exception.type": kind, "exception.message": message, "exception.stacktrace": stack}
    span = build_span("a", name=route, status="error", events=[(NOW_NS, "exception", raised)],
                attributes={"tenant": message})  # fmt: skip
    history.write([(trace_id, span)], [], by or build_worker())


def fill(history: History) -> None:
    fail(history, "t1", "KeyError: ann")
    fail(history, "t2", "KeyError: bob", route="GET /b")
    fail(history, "other exception", "ValueError: ann")
    fail(history, "other function", "KeyError: ann", '"/srv/shop/orders.py", line 70, in pay')
    fail(history, "other file", "KeyError: ann", '"/srv/bank/orders.py", line 58, in describe')
    fail(history, "t3", "KeyError: ann", '"/srv/shop/orders.py", line 60, in describe')


@pytest.mark.medium
def test_failures_are_grouped_across_messages_and_routes(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    first, *others = history.latest(0, LIMITS)["overview"]["troubles"]
    assert (first["trace"], first["count"], first["routes"]) == ("t3", 3, 2)
    assert first["place"] == "shop/orders.py:60 in describe"
    assert [group["count"] for group in others] == [1, 1, 1]

    def neighbors(trace_id: str, **only: str) -> list[object]:
        position = history.among_equal(trace_id, only) or {}
        return [position.get(key) for key in ("older", "number", "count", "newer")]

    assert neighbors("t1") == [None, 1, 3, "t2"]
    assert neighbors("t2") == ["t1", 2, 3, "t3"]
    assert neighbors("t3", tenant="ann") == ["t1", 2, 2, None]
    assert history.among_equal("t2", {"tenant": "ann"}) is None


def test_failure_that_moves_to_another_line_is_not_new(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    old, new = (Worker(n, f"shop:{n}", time.time_ns() // 10**6, version=n) for n in "ab")
    fail(history, "t1", "KeyError: ann", '"/releases/41/app.py", line 5, in pay', by=old)
    fail(history, "t2", "KeyError: bob", '"/releases/42/app.py", line 9, in pay', by=new)
    fail(history, "t3", "KeyError: ann", by=new)
    (change,) = history.changes()[0]["changes"]
    assert change["text"] == "KeyError in describe (shop/orders.py)"


@pytest.mark.slow
def test_older_and_newer_buttons_navigate_the_group(chromium: Browser) -> None:
    def shows(number: int) -> str:
        return f"document.querySelector('#waterfall').innerText.includes('{number} of 3 since')"

    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        fill(received.history)
        with chromium.page(f"{received.url}#trace=t3") as page:
            page.wait(shows(3))
            page.wait("document.querySelector('#trouble-list button')")
            text = page.text("#trouble-list button")
            assert "shop/orders.py:60 in describe · GET /a and 1 more route" in text
            # Use the keyboard, because panels that are still loading may move the button.
            page.do("document.querySelector('[name=Older]').focus()")
            page.press("Enter")
            page.wait(shows(2))
            for number, trace_id in ((1, "t1"), (2, "t2")):  # at the end, Newer gets the focus
                page.press("Enter")
                page.wait(shows(number))
                assert page.do("location.hash") == f"#trace={trace_id}"
            assert_no_overflow(page)
            assert_sufficient_contrast(page)
            assert page.errors == []
