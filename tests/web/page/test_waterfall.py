# SPDX-License-Identifier: Apache-2.0
"""The waterfall shows the failed span and its line of code without scrolling."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from tests.apps.demo.browser import Browser, Page
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker
from tests.web.page.layout_checks import (
    assert_no_overflow,
    assert_sufficient_contrast,
    text_is_visible,
)

FAILED_LINE = "price = prices[order.article]"
STACK = f"""Traceback (most recent call last):
  File "/srv/lib/python3.11/site-packages/fastapi/routing.py", line 301, in run_endpoint_function
    return await dependant.call(**values)
  File "/srv/shop/prices.py", line 17, in put
    {FAILED_LINE}
KeyError: 'A-17'
"""
FAILED_LINE_IS_VISIBLE = text_is_visible("#waterfall .stack .code", FAILED_LINE)


@pytest.fixture(scope="module")
def received() -> Iterator[ReceivedPage]:
    """A job of 5,001 spans with one failure, followed by a hundred successful requests."""
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        raised = {"exception.type": "KeyError", "exception.message": "'A-17'"}
        raised["exception.stacktrace"] = STACK
        # Like a framework's span, it has many attributes and repeats the stack trace.
        job: dict[str, Any] = {"attributes": {f"http.header.{n}": n for n in range(14)}}
        job |= {"status": "error", "events": [(NOW_NS + 5 * 10**9, "exception", raised)]}
        spans = [build_span("job", name="put prices", kind="server", end=NOW_NS + 5 * 10**9, **job)]
        for number in range(5000):
            failed: dict[str, Any] = {}
            if number == 4000:
                failed = {"status": "error", "events": [(NOW_NS + 4 * 10**9, "exception", raised)]}
            start_ns = NOW_NS + number * 10**6
            spans.append(
                build_span(
                    f"s{number}",
                    "job",
                    name="price.put",
                    start=start_ns,
                    end=start_ns + 900_000,
                    attributes={"tenant": "nordwind"},
                    **failed,
                )
            )
        log = build_log(name="shop.price.refused", severity=17, trace_id="failed", span_id="s4000")
        page.history.write([("failed", span) for span in spans], [log], build_worker())
        successful = [
            (f"t{n}", build_span("a", name="GET /", start=NOW_NS + 10**10, end=NOW_NS + 10**10 + 1))
            for n in range(100)
        ]
        page.history.write(successful, [], build_worker())
        yield page


@pytest.fixture
def page(received: ReceivedPage, chromium: Browser) -> Iterator[Page]:
    with chromium.page(received.url) as opened:
        opened.wait("document.querySelector('#waterfall .span.failed')")
        opened.wait("document.querySelector('#trouble-list button')")
        yield opened
        assert opened.errors == []


@pytest.mark.slow
def test_failed_span_among_5001_is_visible_without_scrolling(page: Page) -> None:
    page.wait(FAILED_LINE_IS_VISIBLE)
    page.wait(text_is_visible("#waterfall .span.failed .label", "price.put"))
    labels = page.do("[...document.querySelectorAll('#waterfall .label')].map((e) => e.innerText)")
    assert labels == ["put prices", "4000 × price.put", "price.put", "999 × price.put"]
    page.do("document.querySelectorAll('#waterfall .span')[1].open = true")
    page.wait("document.querySelectorAll('#waterfall .span .span').length === 99")
    assert "3901 more are not shown" in page.text("#waterfall")


@pytest.mark.slow
def test_different_spans_and_log_events_do_not_hide_the_failed_span(chromium: Browser) -> None:
    spans = [build_span(f"step {n}", "job", start=NOW_NS + n) for n in range(60)]
    spans += [build_span("job"), build_span("pay", "job", start=NOW_NS + 60, status="error")]
    logs = [build_log(body="begun", trace_id="t", span_id="job")] * 30
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([("t", span) for span in spans], logs, build_worker())
        with chromium.page(received.url) as page:
            page.wait(text_is_visible("#waterfall .span.failed .label", "pay"))
            assert "60 spans, 30 log events" in page.text("#waterfall")
            page.do("document.querySelectorAll('#waterfall .span')[1].open = true")
            page.wait("document.querySelectorAll('#waterfall details details').length === 90")


@pytest.mark.slow
def test_failed_line_is_reachable_by_mouse_and_by_keyboard(page: Page) -> None:
    page.press("Tab", "Enter")  # skips the menu
    keys = 3
    while not page.do("document.activeElement.closest('#trouble-list') !== null"):
        page.press("Tab")
        keys += 1
    page.press("Enter")
    page.wait("location.hash === '#trace=failed'")
    page.wait(FAILED_LINE_IS_VISIBLE)
    assert keys < 12

    page.do("document.querySelector('#trace-list button').click()")
    page.wait("document.querySelector('#waterfall .whole').innerText.startsWith('GET /')")
    page.resize(390, 800)
    page.click("#trouble-list button")
    page.wait(FAILED_LINE_IS_VISIBLE)


@pytest.mark.slow
def test_text_is_readable_and_fits_every_window(page: Page) -> None:
    page.wait("document.querySelectorAll('#entry-list button').length > 50")
    page.wait("document.querySelector('#route-list button')")
    page.do("document.querySelectorAll('details').forEach((node) => { node.open = true; })")
    # Show the sections of all views together.
    page.do("document.querySelectorAll('.elsewhere').forEach((node) => { node.className = ''; })")
    assert_no_overflow(page)
    assert_sufficient_contrast(page)


@pytest.mark.slow
def test_copied_text_has_attributes_events_logs_and_one_stack_trace(chromium: Browser) -> None:
    raised = {"exception.type": "KeyError", "exception.stacktrace": STACK}
    outer = {**raised, "exception.stacktrace": STACK.replace("fastapi", "starlette")}
    about = {"http.target": "/prices/A-17", "http.status_code": 500, "tenant": "nordwind"}
    events = [(NOW_NS, "price.looked_up", {"article": "A-17"}), (NOW_NS, "exception", raised)]
    common: dict[str, Any] = {"status": "error"}
    spans = [
        build_span("a", name="PUT /prices/{id}", kind="server", attributes=about, **common,
             events=[(NOW_NS, "exception", outer)]),
        build_span("b", "a", name="price.put", events=events, **common),
    ]  # fmt: skip
    log = build_log(name="shop.failed", trace_id="t", span_id="b", attributes=raised)
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.history.write([("t", span) for span in spans], [log], build_worker())
        with chromium.page(page.url) as opened:
            opened.wait("document.querySelector('#waterfall .span.failed')")
            opened.do(
                "addEventListener('copy', (event) => { window.copied = event.target.value; })"
            )
            opened.do("document.querySelectorAll('#waterfall .links button')[1].click()")
            text = opened.do("copied")
    for expected in ("PUT /prices/{id}", "http.status_code: 500", "tenant: nordwind",
                 "price.looked_up at 0 ns", "article: A-17", "shop.failed"):  # fmt: skip
        assert expected in text
    assert text.count(FAILED_LINE) == 1
