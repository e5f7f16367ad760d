# SPDX-License-Identifier: Apache-2.0
"""Log events and the catalog on the live page: pages of their own that lead to each other."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heliograph.apps.collect.receiver import Address
from heliograph.apps.page import ReceivedPage
from heliograph.web.history import Worker
from tests.apps.demo.browser import Browser, Page
from tests.support.history_samples import NOW_NS, build_log

pytestmark = pytest.mark.slow

SEVERITIES = {"gateway.alarm.raised": 17, "gateway.device.taken": 9, "partisan.socket.close": 13}


@pytest.fixture
def page(chromium: Browser) -> Iterator[Page]:
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        logs = [
            build_log(
                name=name, severity=severity, time=NOW_NS + at * 10**6, attributes={"big": 2**60}
            )
            for at, (name, severity) in enumerate(SEVERITIES.items())
        ]
        received.history.write([], logs, Worker("1", "shop:1", 0))
        with chromium.page(received.url) as made:
            made.wait("document.querySelectorAll('#event-list details').length === 3")
            made.wait("document.querySelectorAll('#entry-list button').length > 50")
            yield made
            assert made.errors == []


def names(page: Page, panel: str) -> list[str]:
    script = f"[...document.querySelectorAll('#{panel}-list .what')].map((e) => e.textContent)"
    return list(page.do(script))


def shown(page: Page) -> list[str]:
    sections = "[...document.querySelectorAll('section')].filter((e) => e.checkVisibility())"
    return list(page.do(f"{sections}.map((e) => e.id)"))


def go(page: Page, name: str) -> None:
    page.click(f"nav [href='#{name}']")
    page.wait(f"document.querySelector('nav [aria-current]').hash === '#{name}'")
    assert shown(page) == [name]


def test_an_event_is_found_and_leads_to_its_entry_in_the_catalog(page: Page) -> None:
    go(page, "events")
    page.choose("#event-severity", "13")
    assert names(page, "event") == ["partisan.socket.close", "gateway.alarm.raised"]
    page.choose("#event-severity", "0")
    page.write("#event-name", "GATEWAY -alarm")
    assert names(page, "event") == ["gateway.device.taken"]

    page.do("document.querySelector('#event-list summary').click()")
    page.wait("document.querySelector('#event-list .about button')")
    assert str(2**60) in page.text("#event-list .about")
    page.do("document.querySelector('#event-list .about button').click()")
    page.wait("document.querySelector('#entry h3').textContent === 'gateway.device.taken'")
    assert shown(page) == ["catalog"]
    page.do("history.back()")
    page.wait("document.querySelector('#events').checkVisibility()")

    go(page, "metrics")
    page.write("#search-text", "alarm")
    page.wait("document.querySelectorAll('#event-list details').length === 0")
    assert shown(page) == ["overview", "routes", "traces", "events"]


def test_the_catalog_is_searched_and_a_metric_leads_to_its_event(page: Page) -> None:
    go(page, "catalog")
    page.write("#catalog-search", "modbus.client.retries")
    page.do("document.querySelector('#entry-list button').click()")
    page.wait("document.querySelector('#entry h3').textContent === 'modbus.client.retries'")
    assert "counter in {retry}" in page.text("#entry")
    page.do("document.querySelector('#entry .links button').click()")
    page.wait("document.querySelector('#entry h3').textContent.startsWith('modboss.')")

    page.choose("#catalog-kind", "event")
    page.choose("#catalog-of", "gateway")
    page.write("#catalog-search", "gateway.alarm.limit")
    assert names(page, "entry") == ["gateway.alarm.raised", "gateway.alarm.cleared"]
