# SPDX-License-Identifier: Apache-2.0
"""The text and the link that the page copies for a request."""

from __future__ import annotations

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from tests.support.history_samples import build_log, build_span, build_worker

pytestmark = pytest.mark.slow


def copy(page, label):
    """Click a copy button, and return the copied text."""
    page.wait("document.querySelector('#waterfall .links button')")
    page.do("addEventListener('copy', (event) => { window.copied = event.target.value; })")
    buttons = "[...document.querySelectorAll('#waterfall .links button')]"
    page.do(f"{buttons}.find((button) => button.textContent === {label!r}).click()")
    return page.do("window.copied")


@pytest.fixture
def url_with_token():
    """The link to a page, which has the token in its path."""
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([("t", build_span("a"))], [], build_worker())
        yield received.url


def test_copied_text_omits_the_path_token(chromium, url_with_token):
    # The text never has a link to localhost, so this formats it for another host's URL.
    script = """import("./sharing.js").then(async ({ toMarkdown }) => {
        const trace = await (await fetch("trace?id=t")).json();
        const url = new URL(`http://collector.example${location.pathname}`);
        return toMarkdown(trace, [], url);
    })"""
    with chromium.page(url_with_token) as page:
        page.wait("document.querySelector('#waterfall .links button')")
        assert "http://collector.example/" in page.do(script).splitlines()


def test_copied_link_omits_the_path_token(chromium, url_with_token):
    root = url_with_token.rsplit("/", 2)[0]
    with chromium.page(url_with_token) as page:
        assert copy(page, "Copy link") == f"{root}/#trace=t"


def test_copied_text_includes_every_log_record_of_the_trace(chromium):
    logs = [
        build_log(trace_id="t", span_id="a", name="shop.refused", body="card expired"),
        build_log(trace_id="t", span_id="unfinished", body="worker timed out"),
    ]
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([("t", build_span("a"))], logs, build_worker())
        with chromium.page(received.url) as page:
            text = copy(page, "Copy as text")

    assert "shop.refused card expired" in text
    assert "worker timed out" in text
