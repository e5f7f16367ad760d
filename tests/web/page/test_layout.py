# SPDX-License-Identifier: Apache-2.0
"""The live page fits its window, even with very long names."""

from __future__ import annotations

import os
from typing import Any

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import Series, Worker
from tests.apps.demo.browser import Browser
from tests.support.history_samples import NOW_NS, build_log, build_span
from tests.web.page.layout_checks import wait_for_text

LONG_NAME = "a.very.long.name.that.no.one.expected." * 5
CHECKED_ELEMENTS = "header, h1, form, #waterfall, .title, .list, .entry, #minutes"
LONG_ROUTE = "POST /api/v2/organizations/{organization_id}/projects/{project_id}/invoices/{id}"
# Expands all rows, and lists the text that extends beyond the box of one of its ancestors. A log
# row's attributes and process are exempt, because its details repeat them.
FIND_CUT_TEXT_JS = """(() => {
    document.querySelectorAll("details").forEach((node) => { node.open = true; });
    const cut = [];
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    const exempt = "option, .skip, .axis, nav, #service, .event > summary :is(.words, .who)";
    while (texts.nextNode()) {
        const text = texts.currentNode;
        if (!text.data.trim() || !text.parentElement.checkVisibility()) continue;
        if (text.parentElement.closest(exempt)) continue;
        const range = document.createRange();
        range.selectNode(text);
        const { left, right } = range.getBoundingClientRect();
        for (let node = text.parentElement; node; node = node.parentElement) {
            const box = node.getBoundingClientRect();
            if (left < box.left - 1 || right > box.right + 4) cut.push(text.data.slice(0, 40));
        }
    }
    return [...new Set(cut)];
})()"""


@pytest.mark.slow
def test_layout_never_overflows_the_window(chromium: Browser) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        common: dict[str, Any] = {
            "attributes": {LONG_NAME: LONG_NAME},
            "sender": f"{LONG_NAME[:60]}:1",
        }
        failed = build_span(
            "a", name=LONG_NAME, status="error", message=LONG_NAME, end=NOW_NS + 10**10, **common
        )
        log = build_log(name=LONG_NAME, body=LONG_NAME, trace_id="t1", severity=17, **common)
        data = {
            "name": LONG_NAME,
            "from": "all",
            "scope": LONG_NAME[:80],
            "attributes": {LONG_NAME: LONG_NAME},
        }
        data |= {"unit": "{request}", "about": LONG_NAME, "kind": "histogram", "count": 10**9}
        data |= {"p50": 1234567.8, "p95": 1234567.8, "max": 1234567.8}
        # A running worker whose last write was in 1970.
        unresponsive = Worker("1", f"{LONG_NAME[:60]}:{os.getpid()}", 0, dropped=10**9)
        received.history.write([("t1", failed)] * 3, [log] * 3, unresponsive, [Series(data, 1.0)])

        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#waterfall .span')")
            page.wait("document.querySelectorAll('#entry-list button').length > 50")
            # Show the sections of all views together.
            page.do("document.querySelectorAll('.elsewhere').forEach((e) => { e.className = ''; })")
            page.do("document.querySelectorAll('details').forEach((node) => { node.open = true; })")
            page.wait("document.querySelector('#metric-list tbody tr')")
            page.do("document.querySelector('#entry-list button').click()")

            for width in (1280, 700, 420, 360, 320):
                page.resize(width, 800)
                page.wait(f"window.innerWidth === {width}")
                assert page.do("document.documentElement.scrollWidth") <= width
                clipped = page.do(
                    f"""[...document.querySelectorAll("{CHECKED_ELEMENTS}")]
                        .filter((node) => node.scrollWidth > node.clientWidth + 1)
                        .map((node) => node.id || node.className || node.tagName)"""
                )
                assert (width, clipped) == (width, [])
            assert page.errors == []


def write_long_values(history):
    sender = "billing-reconciliation-service:1234567"
    path = "/api/v2/organizations/nordwind-logistik/projects/5f0c1c9e-77aa/invoices/2027-000045678"
    message = "invoice 2027-000045678 exceeds the limit of 123,456,700.00 EUR of nordwind-logistik"
    request = build_span(
        "a",
        name=LONG_ROUTE,
        kind="server",
        sender=sender,
        status="error",
        message=message,
        end=NOW_NS + 3599 * 10**9,
        attributes={"url.path": path, "http.response.status_code": 503},
    )
    step = build_span("b", "a", name="billing.invoice.reconcile.with_the_general_ledger")
    statement = {"db.query.text": "SELECT 1"}
    queries = [build_span(f"q{n}", "a", kind="client", attributes=statement) for n in range(12)]
    spans = [(f"t{number}", span) for number in range(3) for span in (request, step, *queries)]
    log = build_log(body=message, trace_id="t0", span_id="b", sender=sender, severity=17)
    metric = {"from": sender, "about": "", "attributes": {"http.route": LONG_ROUTE}}
    energy = {"name": "billing.meter.energy.delivered", "kind": "gauge", "unit": "Wh"}
    latency = {"name": "http.server.request.duration", "kind": "histogram", "unit": "s"}
    series = [
        Series(metric | energy | {"value": 123_456_700}, 1.0),
        Series(metric | latency | {"count": 10**9, "p50": 0.1234, "p95": 12.34, "max": 3599}, 1.0),
    ]
    history.write(spans, [log], Worker("1", sender, 0, dropped=123_456), series)


@pytest.mark.slow
@pytest.mark.parametrize("width", [320, 390, 1400])
def test_no_value_is_cut_off(chromium: Browser, width: int) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        write_long_values(received.history)
        with chromium.page(f"{received.url}#trace=t0", width=width) as page:
            wait_for_text(page, "#route-list", "invoices")
            page.write("#search-text", "limit")
            wait_for_text(page, "#search-status", "found")
            page.wait("document.querySelector('#waterfall .span')")
            page.wait("document.querySelector('#metric-list details').open = true")
            page.wait("document.querySelector('#metric-list tbody tr')")
            for view in ("#requests", "#events", "#metrics"):
                page.click(f"nav a[href='{view}']")
                assert (view, page.do(FIND_CUT_TEXT_JS)) == (view, [])
            assert page.errors == []
