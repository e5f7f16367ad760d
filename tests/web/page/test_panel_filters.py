# SPDX-License-Identifier: Apache-2.0
"""In a browser, the panels' filters apply to everything that the panels show."""

from __future__ import annotations

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import Series
from tests.support.history_samples import build_log, build_span, build_worker
from tests.web.page.layout_checks import wait_for_text

pytestmark = pytest.mark.slow


@pytest.fixture
def received():
    with ReceivedPage(Address("127.0.0.1", 0)) as received_page:
        yield received_page


def wait_for_count(page, selector, count):
    page.wait(f"document.querySelectorAll({selector!r}).length === {count}")


def write_request_per_service(received):
    for service in ("shop", "billing"):
        request = build_span("a", name="GET /orders", kind="server", sender=f"{service}:1")
        received.history.write([(service, request)], [], build_worker(f"{service}:1"))


def test_log_filter_matches_the_message_of_a_record_without_a_name(chromium, received):
    logs = [build_log(body="Payment declined"), build_log(body="Health check passed")]
    received.history.write([], logs, build_worker())
    with chromium.page(f"{received.url}#events") as page:
        wait_for_count(page, "#event-list details", 2)

        for text in ("payment", "-health"):
            page.write("#event-name", text)
            assert page.count("#event-list details") == 1
            assert page.text("#event-list .what") == "Payment declined"


def test_expanded_metric_counts_and_filters_all_of_its_series(chromium, received):
    metric = {"name": "stock", "from": "all", "unit": "1", "about": "", "kind": "gauge", "value": 1}
    series = [Series(metric | {"attributes": {"item": f"a{n:03}"}}, 1.0) for n in range(150)]
    received.history.write([], [], build_worker(), series)
    with chromium.page(f"{received.url}#metrics") as page:
        wait_for_count(page, "#metric-list details", 1)
        page.click("#metric-list summary")
        wait_for_count(page, "#metric-list tr", 60)
        assert "and 90 more series" in page.text("#metric-list")

        page.write("#metric-name", "a149")
        wait_for_count(page, "#metric-list tr", 1)
        assert "a149" in page.text("#metric-list tr")
        assert page.errors == []


def test_changing_a_request_filter_repeats_the_search(chromium, received):
    write_request_per_service(received)
    with chromium.page(received.url) as page:
        page.wait("document.querySelector('#filters select')")
        page.write("#search-text", "orders")
        page.wait("document.querySelector('#search-status').textContent.startsWith('2 traces')")

        page.choose("#filters select", "shop")

        page.wait("document.querySelector('#search-status').textContent.startsWith('1 trace')")


def test_filter_closes_another_services_trace_and_the_search_names_it(chromium, received):
    write_request_per_service(received)
    with chromium.page(f"{received.url}#trace=billing") as page:
        page.wait("document.querySelector('#filters select')")
        wait_for_text(page, "#waterfall", "from billing:1")

        page.choose("#filters select", "shop")
        wait_for_text(page, "#waterfall", "from shop:1")
        assert page.do("location.hash") == "#requests"

        page.write("#search-text", "billing")
        wait_for_text(page, "#search-status", "0 log events found (filtered by service=shop)")


def test_routes_follow_the_headline_although_their_refresh_is_throttled(chromium, received):
    write_request_per_service(received)
    with chromium.page(received.url) as page:
        wait_for_text(page, "#route-list", "GET /orders")
        page.do("performance.now = () => 0")  # the throttle's delay never ends

        failed = build_span("a", name="GET /cart", kind="server", status="error")
        received.history.write([("t", failed)], [], build_worker())

        wait_for_text(page, "#overview-title", "1 of 3 requests failed")
        wait_for_text(page, "#route-list", "GET /cart")


def test_panel_is_refreshed_within_a_minute_of_a_slow_response(chromium, received):
    script = """import("./poll.js").then(async ({ throttle }) => {
        let now = 0;
        let runs = 0;
        performance.now = () => now;
        const refresh = throttle(async () => { runs += 1; now += 20000; });
        refresh();
        await new Promise((resolve) => setTimeout(resolve));
        now += 60000;
        refresh();
        return runs;
    })"""
    with chromium.page(received.url) as page:
        assert page.do(script) == 2


def test_duration_below_a_microsecond_is_rounded(chromium, received):
    script = """import("./format.js").then(({ measured }) => measured(1.2345678e-7, "s"))"""
    with chromium.page(received.url) as page:
        assert page.do(script) == "123 ns"


def test_going_back_to_an_unfiltered_url_lists_all_requests(chromium, received):
    write_request_per_service(received)
    with chromium.page(received.url) as page:
        page.wait("document.querySelector('#filters select')")
        page.click("nav a[href='#events']")
        page.do("document.querySelector('#filters select').focus()")
        page.choose("#filters select", "shop")
        wait_for_count(page, "#trace-list button", 1)

        page.do("history.back()")

        wait_for_count(page, "#trace-list button", 2)
        page.wait("document.querySelector('#filters select').value === ''")


def test_clearing_a_search_in_progress_is_not_reported_as_a_failure(chromium, received):
    script = """(async () => {
        const input = document.querySelector("#search-text");
        for (const text of ["orders", ""]) {
            input.value = text;
            document.querySelector("#search").requestSubmit();
        }
        await fetch("latest");
        return document.querySelector("#search-status").textContent;
    })()"""
    write_request_per_service(received)
    with chromium.page(received.url) as page:
        page.wait("document.querySelector('#filters select')")
        assert page.do(script) == ""
