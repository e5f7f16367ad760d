# SPDX-License-Identifier: Apache-2.0
"""The gateway's page fits its window and can be read, whatever a plant calls things."""

from __future__ import annotations

import pytest

from tests.apps.demo.browser import Browser, Page
from tests.apps.gateway.page.sample_plants import (
    make_unresponsive,
    sample_plant,
    serve_plant,
    with_cluster,
)

pytestmark = pytest.mark.slow

WIDTHS = (1280, 1024, 640, 390)
PARTS = "header, .bar, main, .panel, .title, .tile, .rows > *, table"
LONG = "a-very-long-name-that-no-one-expected-" * 3

# The texts whose contrast with what is behind them is below 4.5, after WCAG 2.2.
FAINT = """(() => {
    const channels = (text) => text.match(/[\\d.]+/g).map(Number);
    const over = ([red, green, blue, alpha = 1], back) =>
        [red, green, blue].map((each, at) => each * alpha + back[at] * (1 - alpha));
    const behind = (element) => {
        if (element === null) return [255, 255, 255];
        const colour = getComputedStyle(element).backgroundColor;
        return over(channels(colour), behind(element.parentElement));
    };
    const linear = (part) => part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    const light = (colour) => {
        const [red, green, blue] = colour.map((each) => linear(each / 255));
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
    };
    const found = new Set();
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        const element = texts.currentNode.parentElement;
        if (!texts.currentNode.data.trim() || !element.checkVisibility()) continue;
        const back = behind(element);
        let alpha = 1;
        for (let each = element; each; each = each.parentElement) {
            alpha *= getComputedStyle(each).opacity;
        }
        const front = over([...over(channels(getComputedStyle(element).color), back), alpha], back);
        const [dark, bright] = [light(front), light(back)].sort((a, b) => a - b);
        const contrast = (bright + 0.05) / (dark + 0.05);
        if (contrast < 4.5) found.add(`${element.className || element.tagName} ${contrast}`);
    }
    return [...found];
})()"""


def views(page: Page) -> list[str]:
    """Open the page of a plant, and return how each of its views is reached."""
    page.wait("document.querySelector('#devices')")
    device = page.do("document.querySelector('#needs a[href^=\"#device\"]').hash")
    return ["location.hash = ''", f"location.hash = '{device}'"]


@pytest.mark.parametrize("devices", [3, 8, 30, 300])
def test_layout_does_not_overflow_and_text_is_legible(chromium: Browser, devices: int) -> None:
    with (
        serve_plant(with_cluster(sample_plant(devices, trouble=True))) as url,
        chromium.page(url) as page,
    ):
        for view in views(page):
            page.do(view)
            page.wait(
                f"Boolean(document.querySelector('#back')) === {str('device' in view).lower()}"
            )
            page.do("document.querySelector('summary')?.click()")
            for width in WIDTHS:
                page.resize(width, 800)
                page.wait(f"window.innerWidth === {width}")
                assert page.do("document.documentElement.scrollWidth") <= width, (view, width)
            for dark in (False, True):
                page.prefer(dark=dark)
                assert (view, dark, page.do(FAINT)) == (view, dark, [])
        assert page.errors == []


def test_a_page_without_its_gateway_fits_and_can_be_read(chromium: Browser) -> None:
    with serve_plant(sample_plant(30, trouble=True)) as url:
        page = chromium.page(url)
        page.wait("document.querySelector('#needs')")
    with page:
        page.wait("document.querySelector('#lost')")
        page.resize(390, 800)
        page.wait("window.innerWidth === 390")
        assert page.do("document.documentElement.scrollWidth") <= 390
        for dark in (False, True):
            page.prefer(dark=dark)
            assert (dark, page.do(FAINT)) == (dark, [])


def test_long_names_stay_in_their_place(chromium: Browser) -> None:
    state = sample_plant(12, trouble=True)
    state["name"] = LONG
    for each in state["devices"]:
        each |= {"name": LONG + each["name"], "group": LONG, "schema": LONG, "by": LONG}
        for value in each["values"]:
            value |= {"name": LONG + value["name"], "unit": value["unit"] and "m3/h"}
        each["values"][-1]["value"] = LONG
    make_unresponsive(state["devices"][0], state["now"], 300)
    state["devices"][0]["failure"] = LONG * 3
    state["alarms"][0] |= {"device": state["devices"][1]["name"], "value": LONG}
    state["gateways"] = [{"name": LONG + each, "state": "running", "devices": 6} for each in "ab"]
    state["problems"] = [{"part": "mqtt", "about": LONG, "failure": LONG, "since": state["now"]}]
    state["clients"][0] |= {"device": LONG, "as": LONG}
    state["writes"][0] |= {"device": LONG, "value": LONG, "reason": LONG, "new": LONG}
    with serve_plant(state) as url, chromium.page(url) as page:
        for view in views(page):
            page.do(view)
            for width in (*WIDTHS, 320):
                page.resize(width, 800)
                page.wait(f"window.innerWidth === {width}")
                clipped = page.do(
                    f"""[...document.querySelectorAll("{PARTS}")]
                        .filter((each) => each.scrollWidth > each.clientWidth + 1)
                        .map((each) => each.id || each.className || each.tagName)"""
                )
                assert (view, width, clipped) == (view, width, [])
                assert page.do("document.documentElement.scrollWidth") <= width
        assert page.errors == []
