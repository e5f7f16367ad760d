# SPDX-License-Identifier: Apache-2.0
"""The trace list: its filters, its pause during interaction, and the escaping of markup."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from tests.apps.demo.browser import Browser, Page
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker

MARKUP = "<img src=x>"


@pytest.fixture
def received() -> Iterator[ReceivedPage]:
    with ReceivedPage(Address("127.0.0.1", 0)) as opened:
        spans = [
            build_span(
                "again", start=NOW_NS + 3 * 10**6, attributes={"http.request.resend_count": 1}
            ),
            build_span("slow", start=NOW_NS + 2 * 10**6, end=NOW_NS + 10**10),
            build_span(MARKUP, status="error", message=MARKUP),
        ]
        opened.history.write([(f"t{n}", span) for n, span in enumerate(spans)], [], build_worker())
        yield opened


@pytest.fixture
def page(received: ReceivedPage, chromium: Browser) -> Iterator[Page]:
    with chromium.page(received.url) as opened:
        opened.wait("document.querySelector('#waterfall .span.failed')")
        yield opened


def listed_names(page: Page) -> list[str]:
    script = "[...document.querySelectorAll('#trace-list .what')].map((e) => e.textContent)"
    return list(page.do(script))


@pytest.mark.slow
def test_trace_list_filters_and_pauses_during_interaction(
    page: Page, received: ReceivedPage
) -> None:
    kinds = {"errors": [MARKUP], "retries": ["again"], "kept": ["slow", MARKUP]}
    for kind, names in (kinds | {"": ["again", "slow", MARKUP]}).items():
        page.choose("#trace-kind", kind)
        assert listed_names(page) == names

    page.do("document.querySelector('#trace-name').focus()")
    page.press("Tab")
    page.wait("document.querySelector('#trace-list :focus-visible')")
    received.history.write([("t9", build_span("new", start=NOW_NS + 10**9))], [], build_worker())
    page.wait(
        "document.querySelector('#traces-status').textContent === '4 of 4 recent traces, paused'"
    )
    assert listed_names(page)[0] == "again"
    page.do("document.activeElement.blur()")
    page.wait("document.querySelector('#trace-list .what').textContent === 'new'")
    assert page.errors == []


@pytest.mark.thorough
def test_recorded_text_is_never_parsed_as_markup(page: Page) -> None:
    assert MARKUP in page.text("#waterfall")
    assert page.count("main img") == 0
    with pytest.raises(AssertionError, match="TrustedHTML"):
        page.do("document.body.innerHTML = '<p>text</p>'")
    added = "Object.assign(document.createElement('style'), {textContent: 'main {opacity: 0}'})"
    page.do(f"void document.head.append({added})")
    assert page.do("getComputedStyle(document.querySelector('main')).opacity") == "1"


@pytest.mark.slow
def test_unlisted_trace_that_failed_to_load_is_retried_on_the_next_click(chromium):
    show_trace = "document.querySelector('#event-list .about button').click()"
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([("t", build_span("order"))], [], build_worker())
        received.history.write([], [build_log(body="migrating", trace_id="query")], build_worker())
        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#event-list summary')")
            page.wait("document.querySelector('#waterfall .span')")
            page.do("document.querySelector('#event-list summary').click()")
            page.wait("document.querySelector('#event-list .about button')")
            page.do(show_trace)
            page.wait("document.querySelector('#waterfall .empty')")

            # A query outside of a request is stored, but not listed.
            query = build_span("migration", kind="client", attributes={"db.system": "sqlite"})
            received.history.write([("query", query)], [], build_worker())
            page.do(show_trace)

            page.wait("document.querySelector('#waterfall').textContent.includes('migration')")
