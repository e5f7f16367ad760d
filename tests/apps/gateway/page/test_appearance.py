# SPDX-License-Identifier: Apache-2.0
"""The gateway's page fits its window and has enough contrast, even with long names."""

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
CONTAINERS = "header, .bar, main, .panel, .title, .tile, .rows > *, table"
LONG_NAME = "a-very-long-name-that-no-one-expected-" * 3

# Lists the elements whose text has a contrast ratio below 4.5, as defined by WCAG 2.2.
FIND_LOW_CONTRAST = """(() => {
    const channels = (text) => text.match(/[\\d.]+/g).map(Number);
    const blend = ([red, green, blue, alpha = 1], back) =>
        [red, green, blue].map((channel, index) => channel * alpha + back[index] * (1 - alpha));
    const background = (element) => {
        if (element === null) return [255, 255, 255];
        const color = getComputedStyle(element).backgroundColor;
        return blend(channels(color), background(element.parentElement));
    };
    const linear = (part) => part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    const luminance = (color) => {
        const [red, green, blue] = color.map((channel) => linear(channel / 255));
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
    };
    const failures = new Set();
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        const element = texts.currentNode.parentElement;
        if (!texts.currentNode.data.trim() || !element.checkVisibility()) continue;
        const back = background(element);
        let alpha = 1;
        for (let node = element; node; node = node.parentElement) {
            alpha *= getComputedStyle(node).opacity;
        }
        const color = blend(channels(getComputedStyle(element).color), back);
        const front = blend([...color, alpha], back);
        const [dark, bright] = [luminance(front), luminance(back)].sort((a, b) => a - b);
        const contrast = (bright + 0.05) / (dark + 0.05);
        if (contrast < 4.5) failures.add(`${element.className || element.tagName} ${contrast}`);
    }
    return [...failures];
})()"""


def view_scripts(page: Page) -> list[str]:
    """Wait for the page, and return the scripts that open its overview and a device's details."""
    page.wait("document.querySelector('#devices')")
    device = page.do("document.querySelector('#needs a[href^=\"#device\"]').hash")
    return ["location.hash = ''", f"location.hash = '{device}'"]


@pytest.mark.parametrize("devices", [3, 8, 30, 300])
def test_layout_does_not_overflow_and_text_is_legible(chromium: Browser, devices: int) -> None:
    with (
        serve_plant(with_cluster(sample_plant(devices, trouble=True))) as url,
        chromium.page(url) as page,
    ):
        for view in view_scripts(page):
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
                assert (view, dark, page.do(FIND_LOW_CONTRAST)) == (view, dark, [])
        assert page.errors == []


def test_disconnected_page_does_not_overflow_and_is_legible(chromium: Browser) -> None:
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
            assert (dark, page.do(FIND_LOW_CONTRAST)) == (dark, [])


def test_long_names_do_not_overflow(chromium: Browser) -> None:
    state = sample_plant(12, trouble=True)
    state["name"] = LONG_NAME
    for device in state["devices"]:
        device |= {
            "name": LONG_NAME + device["name"],
            "group": LONG_NAME,
            "schema": LONG_NAME,
            "by": LONG_NAME,
        }
        for value in device["values"]:
            value |= {"name": LONG_NAME + value["name"], "unit": value["unit"] and "m3/h"}
        device["values"][-1]["value"] = LONG_NAME
    make_unresponsive(state["devices"][0], state["now"], 300)
    state["devices"][0]["failure"] = LONG_NAME * 3
    state["alarms"][0] |= {"device": state["devices"][1]["name"], "value": LONG_NAME}
    state["gateways"] = [
        {"name": LONG_NAME + end, "state": "running", "devices": 6} for end in "ab"
    ]
    state["problems"] = [
        {"part": "mqtt", "about": LONG_NAME, "failure": LONG_NAME, "since": state["now"]}
    ]
    state["clients"][0] |= {"device": LONG_NAME, "as": LONG_NAME}
    state["writes"][0] |= {
        "device": LONG_NAME,
        "value": LONG_NAME,
        "reason": LONG_NAME,
        "new": LONG_NAME,
    }
    with serve_plant(state) as url, chromium.page(url) as page:
        for view in view_scripts(page):
            page.do(view)
            for width in (*WIDTHS, 320):
                page.resize(width, 800)
                page.wait(f"window.innerWidth === {width}")
                clipped = page.do(
                    f"""[...document.querySelectorAll("{CONTAINERS}")]
                        .filter((node) => node.scrollWidth > node.clientWidth + 1)
                        .map((node) => node.id || node.className || node.tagName)"""
                )
                assert (view, width, clipped) == (view, width, [])
                assert page.do("document.documentElement.scrollWidth") <= width
        assert page.errors == []
