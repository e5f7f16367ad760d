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

LONG_NAME = "a.very.long.name.that.no.one.expected." * 5
CHECKED_ELEMENTS = "header, h1, form, #waterfall, .title, .list, .entry, #minutes"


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
