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

# Lists the texts that extend beyond a box that contains them, and the numbers that span two lines.
FIND_CUT_TEXTS = """(() => {
    const failures = new Set();
    const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        const node = texts.currentNode;
        if (!node.data.trim() || !node.parentElement.checkVisibility()) continue;
        const range = new Range();
        range.selectNode(node);
        const text = range.getBoundingClientRect();
        for (let parent = node.parentElement; parent; parent = parent.parentElement) {
            if (["inline", "contents"].includes(getComputedStyle(parent).display)) continue;
            const box = parent.getBoundingClientRect();
            const overflow = Math.max(box.left - text.left, text.right - box.right);
            if (overflow > 1 || text.bottom - box.bottom > 4) failures.add(node.data);
        }
        const lines = new Set([...range.getClientRects()].map((line) => line.top));
        if (/^[\\d,.]+$/.test(node.data) && lines.size > 1) failures.add(node.data);
    }
    return [...failures];
})()"""
LONG_VALUES = [
    {"unit": "", "value": "Compressor running", "curve": []},
    {"unit": "W.h", "value": 123_456_700},
    {"unit": "", "value": "Waiting for the minimum off time after defrosting", "curve": []},
    {"unit": "m3/h", "value": 123_456_789_012_345},
    {"unit": "", "value": "low_water_pressure, flue_gas_overtemperature", "curve": []},
    {"unit": "kilograms per square meter", "value": -1234.5},
    {"unit": "", "value": "c0ffee" * 12, "curve": []},
]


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


@pytest.mark.parametrize("devices", [3, 8, 12, 70])
def test_values_states_and_units_are_never_cut_off(chromium: Browser, devices: int) -> None:
    state = sample_plant(devices, trouble=True)
    for number, device in enumerate(state["devices"]):
        for position, value in enumerate(device["values"]):
            value.update(LONG_VALUES[(number + position) % len(LONG_VALUES)])
    make_unresponsive(state["devices"][0], state["now"], 12 * 24 * 60)
    make_unresponsive(state["devices"][1], state["now"], 12 * 24 * 60, "silent")

    def assert_nothing_is_cut(page: Page) -> None:
        for width in (320, 390, 1400):
            page.resize(width, 800)
            page.wait(f"window.innerWidth === {width}")
            assert (width, page.do(FIND_CUT_TEXTS)) == (width, [])
            assert page.do("document.documentElement.scrollWidth") <= width

    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#devices')")
        page.do("document.querySelectorAll('summary').forEach((group) => group.click())")
        assert page.count("#devices a") == devices
        assert "was 123,456,700 Wh" in page.text("#devices")
        assert_nothing_is_cut(page)
        for device in (state["devices"][0], state["devices"][2]):
            page.do(f"location.hash = 'device={device['name']}'")
            page.wait(f"document.querySelector('#subject').textContent === '{device['name']}'")
            assert_nothing_is_cut(page)
        assert page.errors == []


@pytest.mark.parametrize("width", [320, 390, 1400])
def test_first_screen_shows_an_alarm_among_many_groups(chromium: Browser, width: int) -> None:
    state = sample_plant(70, trouble=True)
    for number, device in enumerate(state["devices"]):
        device["group"] = f"production-hall-{number // 2}"
    with serve_plant(state) as url, chromium.page(url, width=width, height=600) as page:
        page.wait("document.querySelector('#needs')")
        assert page.text(".need .what").startswith("boiler-2: flow_temp is 82.4 °C")
        assert page.do("document.querySelector('.need').getBoundingClientRect().bottom") < 600
        page.click("h1 a")
        page.wait("document.querySelector('#needs').getBoundingClientRect().top < 100")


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
