# SPDX-License-Identifier: Apache-2.0
"""In a browser, the search and the filters find what the page displays, and open the best match."""

from __future__ import annotations

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import Series
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker
from tests.web.page.layout_checks import wait_for_text

pytestmark = pytest.mark.slow

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"


@pytest.fixture
def received():
    with ReceivedPage(Address("127.0.0.1", 0)) as received_page:
        yield received_page


def write_orders(history, orders_by_trace_id):
    """Write a request for each order, oldest first."""
    spans = []
    for index, (trace_id, order) in enumerate(orders_by_trace_id.items()):
        start = NOW_NS + index * 10**9
        attributes = {"http.target": f"/orders/{order}", "http.response.status_code": 200}
        span = build_span("a", kind="server", start=start, end=start + 1, attributes=attributes)
        spans.append((trace_id, span))
    history.write(spans, [], build_worker())


# The server responds with at most 100 matches at a time.
@pytest.mark.parametrize("newer_count", [1, 120])
def test_whole_word_match_is_listed_first_and_opened(chromium, received, newer_count):
    newer = {f"t{number}": f"4711{number}" for number in range(newer_count)}
    write_orders(received.history, {"wanted": 4711, **newer})
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall", "/orders/")
        page.write("#search-text", "4711")
        wait_for_text(page, "#search-status", f"{newer_count + 1} traces, 0 log events found")
        assert page.do("location.hash") == "#trace=wanted"
        assert "/orders/4711 200" in page.text("#trace-list button")
        wait_for_text(page, "#waterfall", "/orders/4711 200")


def test_whole_word_match_is_found_behind_a_full_list_of_longer_words(chromium, received):
    newer = {f"t{number}": f"4711{number}" for number in range(450)}
    write_orders(received.history, {"wanted": 4711, **newer})
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall", "/orders/")
        page.write("#search-text", "4711")
        wait_for_text(page, "#search-status", "201 traces, 0 log events and more")
        assert page.do("location.hash") == "#trace=wanted"


# With 450 of them, the other matches fill the list before the server reaches the wanted one.
@pytest.mark.parametrize("newer_count", [1, 450])
def test_match_in_the_path_ranks_above_a_client_port(chromium, received, newer_count):
    lines = {"wanted": '127.0.0.1:50000 - "GET /orders/45678 HTTP/1.1" 200'}
    lines |= {f"t{n}": '127.0.0.1:45678 - "GET /orders/3 HTTP/1.1" 200' for n in range(newer_count)}
    write_orders(received.history, dict.fromkeys(lines, 3) | {"wanted": 45678})
    logs = [
        build_log(body=line, trace_id=trace_id, time=NOW_NS + index * 10**9)
        for index, (trace_id, line) in enumerate(lines.items())
    ]
    received.history.write([], logs, build_worker())
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall", "/orders/")
        page.write("#search-text", "#45678")
        wait_for_text(page, "#waterfall .whole", "/orders/45678 200")
        wait_for_text(page, "#event-list .what", "/orders/45678")


def test_search_without_matches_closes_the_open_request(chromium, received):
    write_orders(received.history, {"t1": 4711})
    with chromium.page(f"{received.url}#trace=t1") as page:
        wait_for_text(page, "#traces-status", "1 of 1")
        page.write("#search-text", "zebra")
        wait_for_text(page, "#search-status", "0 traces")
        assert "4711" not in page.text("#waterfall")
        assert page.do("location.hash") == "#requests"

        page.write("#search-text", "")
        wait_for_text(page, "#waterfall", "/orders/4711")


def test_trace_is_found_by_the_start_of_its_id_in_any_case(chromium, received):
    write_orders(received.history, {TRACE_ID: 1, "t2": 2})
    with chromium.page(f"{received.url}#trace={TRACE_ID.upper()}") as page:
        wait_for_text(page, "#traces-status", "2 of 2")
        assert "/orders/1" in page.text("#waterfall")
        page.write("#trace-name", "4BF92F35")
        assert page.count("#trace-list button") == 1

        page.write("#search-text", "4BF92F35")
        wait_for_text(page, "#search-status", "found")
        assert page.text("#search-status").startswith("1 trace")


def test_log_filter_matches_the_attributes_in_a_row(chromium, received):
    failure = build_log(body="Unhandled", attributes={"exception.type": "LookupError"})
    received.history.write([], [failure, build_log(body="Started")], build_worker())
    with chromium.page(f"{received.url}#events") as page:
        wait_for_text(page, "#events-status", "2 of")
        page.write("#event-name", "LookupError")
        assert page.count("#event-list details") == 1


def test_metric_filter_matches_an_attribute_as_it_is_displayed(chromium, received):
    counter = {"name": "hits", "from": "all", "unit": "1", "about": "", "kind": "counter"}
    series = [
        Series(counter | {"attributes": {"http.route": route}, "value": value}, None)
        for route, value in (("/slow", 3), ("/fast", 40))
    ]
    received.history.write([], [], build_worker(), series)
    with chromium.page(f"{received.url}#metrics") as page:
        wait_for_text(page, "#metric-list", "43")
        page.write("#metric-name", "http.route=/slow")
        assert page.text("#metrics-status") == "1 metric, 1 series"
        assert page.text("#metric-list .number") == "3"
