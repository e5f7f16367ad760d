# SPDX-License-Identifier: Apache-2.0
"""The live page's log and catalog views, and the links between them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import Series, Worker
from heliograph.web._history.database import connected
from tests.apps.demo.browser import Browser, Page
from tests.support.history_samples import NOW_NS, build_log

pytestmark = pytest.mark.slow

SEVERITIES = {"gateway.alarm.raised": 17, "gateway.device.taken": 9, "partisan.socket.close": 13}


@pytest.fixture
def page(chromium: Browser) -> Iterator[Page]:
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        logs = [
            build_log(
                name=name,
                severity=severity,
                time=NOW_NS + offset_ms * 10**6,
                attributes={"big": 2**60},
            )
            for offset_ms, (name, severity) in enumerate(SEVERITIES.items())
        ]
        received.history.write([], logs, Worker("1", "shop:1", 0))
        with chromium.page(received.url) as opened:
            opened.wait("document.querySelectorAll('#event-list details').length === 3")
            opened.wait("document.querySelectorAll('#entry-list button').length > 50")
            yield opened
            assert opened.errors == []


def listed_names(page: Page, panel: str) -> list[str]:
    script = f"[...document.querySelectorAll('#{panel}-list .what')].map((e) => e.textContent)"
    return list(page.do(script))


def visible_sections(page: Page) -> list[str]:
    sections = "[...document.querySelectorAll('section')].filter((e) => e.checkVisibility())"
    return list(page.do(f"{sections}.map((e) => e.id)"))


def open_view(page: Page, name: str) -> None:
    page.click(f"nav [href='#{name}']")
    page.wait(f"document.querySelector('nav [aria-current]').hash === '#{name}'")
    assert visible_sections(page) == [name]


def test_log_event_can_be_filtered_and_links_to_its_catalog_entry(page: Page) -> None:
    open_view(page, "events")
    page.choose("#event-severity", "13")
    assert listed_names(page, "event") == ["partisan.socket.close", "gateway.alarm.raised"]
    page.choose("#event-severity", "0")
    page.write("#event-name", "GATEWAY -alarm")
    assert listed_names(page, "event") == ["gateway.device.taken"]

    page.do("document.querySelector('#event-list summary').click()")
    page.wait("document.querySelector('#event-list .about button')")
    assert str(2**60) in page.text("#event-list .about")
    page.do("document.querySelector('#event-list .about button').click()")
    page.wait("document.querySelector('#entry h3').textContent === 'gateway.device.taken'")
    assert visible_sections(page) == ["catalog"]
    page.do("history.back()")
    page.wait("document.querySelector('#events').checkVisibility()")

    open_view(page, "metrics")
    page.write("#search-text", "alarm")
    page.wait("document.querySelectorAll('#event-list details').length === 0")
    assert visible_sections(page) == ["overview", "routes", "traces", "events"]


def test_catalog_can_be_searched_and_links_a_metric_to_its_event(page: Page) -> None:
    open_view(page, "catalog")
    page.write("#catalog-search", "modbus.client.retries")
    page.do("document.querySelector('#entry-list button').click()")
    page.wait("document.querySelector('#entry h3').textContent === 'modbus.client.retries'")
    assert "counter in {retry}" in page.text("#entry")
    page.do("document.querySelector('#entry .links button').click()")
    page.wait("document.querySelector('#entry h3').textContent.startsWith('modboss.')")

    page.choose("#catalog-kind", "event")
    page.choose("#catalog-of", "gateway")
    page.write("#catalog-search", "gateway.alarm.limit")
    assert listed_names(page, "entry") == ["gateway.alarm.raised", "gateway.alarm.cleared"]


def test_catalog_finds_a_metric_by_an_alert_and_shows_all_of_them(page: Page) -> None:
    open_view(page, "catalog")
    page.write("#catalog-search", "ModbossWriteFailing")
    page.choose("#catalog-kind", "metric")
    page.do("document.querySelector('#entry-list button').click()")
    page.wait("document.querySelector('#entry h3').textContent === 'modboss.write.duration'")

    assert "ModbossWriteDurationHigh" in page.text("#entry")
    assert "failure ratio" in page.text("#entry")


def test_new_record_is_shown_after_all_earlier_ones_have_expired(chromium):
    worker = Worker("1", "shop:1", 0)
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([], [build_log(body="started")], worker)
        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#event-list').textContent.includes('started')")
            with connected(received.history.file) as connection:
                connection.execute("UPDATE log SET changed = 0")
            received.history.prune()
            record = build_log(body="disk full", time=NOW_NS + 7200 * 10**9)
            received.history.write([], [record], worker)

            page.wait("document.querySelector('#event-list').textContent.includes('disk full')")


def test_metric_links_to_its_own_entry_if_an_event_has_the_same_name(chromium):
    gauge = {"name": "hw.power", "kind": "gauge", "unit": "W", "from": "shop:1", "attributes": {}}
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([], [], Worker("1", "shop:1", 0), [Series(gauge | {"value": 5}, 5)])
        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#metric-list summary')")
            page.wait("document.querySelector('#entry-list button')")

            page.do("document.querySelector('#metric-list button').click()")

            assert page.text("#entry-list [aria-current] .tag").lower() == "metric"
