# SPDX-License-Identifier: Apache-2.0
"""A page that stays open follows data that arrives late or expires, and respects the selection."""

from __future__ import annotations

import time

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import Series
from heliograph.web._history import history as history_module
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker
from tests.web.page.layout_checks import wait_for_text

pytestmark = pytest.mark.slow

TWO_HOURS_MS = 2 * 3_600_000


@pytest.fixture
def received():
    with ReceivedPage(Address("127.0.0.1", 0)) as received_page:
        yield received_page


def write_request(history, trace_id, name, start=NOW_NS):
    span = build_span("a", name=name, kind="server", start=start, end=start + 1000)
    history.write([(trace_id, span)], [], build_worker())


def test_open_trace_shows_a_log_record_that_arrives_after_its_spans(chromium, received):
    write_request(received.history, "t1", "GET /orders")
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall", "GET /orders")

        record = build_log(body="Payment declined", trace_id="t1", span_id="a")
        received.history.write([], [record], build_worker())

        wait_for_text(page, "#waterfall", "Payment declined")


def test_expired_requests_and_series_leave_the_page(chromium, received, monkeypatch):
    history = received.history
    gauge = {"name": "queue", "unit": "1", "about": "", "kind": "gauge", "attributes": {}}
    write_request(history, "t1", "GET /orders")
    history.write([], [], build_worker(), [Series(gauge | {"from": "1", "value": 900}, 900)])
    with chromium.page(received.url) as page:
        wait_for_text(page, "#metric-list", "900")

        later_ms = time.time_ns() // 1_000_000 + TWO_HOURS_MS
        monkeypatch.setattr(history_module, "_now_ms", lambda: later_ms)
        history.prune()
        history.write([], [], build_worker(), [Series(gauge | {"from": "2", "value": 7}, 7)])
        page.do(f"void (Date.now = () => {later_ms})")

        page.wait("document.querySelector('#metric-list .number')?.textContent === '7'")
        wait_for_text(page, "#traces-status", "0 of 0")


def test_further_search_results_do_not_change_the_selection(chromium, received):
    write_request(received.history, "t1", "GET /orders/old")
    write_request(received.history, "t2", "GET /orders/new", start=NOW_NS + 10**9)
    # The first response is incomplete, as in a large database, and the second waits for the test.
    slow_search = """{
        const realFetch = fetch;
        const resumed = new Promise((resolve) => { window.resume = resolve; });
        window.fetch = async (url, options) => {
            if (url.searchParams?.get("rest")) await resumed;
            const response = await realFetch(url, options);
            if (url.searchParams?.get("rest") !== "") return response;
            return Response.json({ ...(await response.json()), rest: "1-1" });
        };
    }"""
    with chromium.page(received.url) as page:
        wait_for_text(page, "#traces-status", "2 of 2")
        page.do(f"void (() => {slow_search})()")
        page.write("#search-text", "orders")
        wait_for_text(page, "#search-status", "so far")
        page.click("#trace-list [data-id=t1]")
        wait_for_text(page, "#waterfall", "/orders/old")

        page.do("resume()")

        wait_for_text(page, "#search-status", "found")
        assert page.do("location.hash") == "#trace=t1"
