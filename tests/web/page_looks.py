# SPDX-License-Identifier: Apache-2.0
"""What a page in a browser must look like: nothing is cut off, and each text can be read.

`assert_fits(page)` and `assert_readable(page)` look at what the page shows at that moment.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from tests.apps.demo.browser import Page

__all__ = ["WIDTHS", "assert_fits", "assert_readable", "in_sight", "wait_across_reload"]

WIDTHS: Final = (390, 640, 1024, 1280)
"""Pixels of a phone, a tablet, a small window and a large one."""

# Elements whose content is wider than they are. A text that ends with "…" says that it goes on, and
# a menu may be pushed aside.
_WIDER: Final = """
[...document.querySelectorAll("body *")]
    .filter((each) => !each.closest("nav, svg, .skip, [aria-hidden=true], input"))
    .filter((each) => each.checkVisibility())
    .filter((each) => each.scrollWidth > each.clientWidth + 1 && each.clientWidth)
    .filter((each) => !["inline", "contents"].includes(getComputedStyle(each).display))
    .filter((each) => getComputedStyle(each).textOverflow !== "ellipsis")
    .map((each) => `${each.tagName} ${each.id || each.className}: ${each.innerText.slice(0, 40)}`)
"""

# Source of the formula: https://www.w3.org/TR/WCAG22/#dfn-contrast-ratio
_PALE: Final = """
(() => {
    const drawn = document.createElement("canvas").getContext("2d", {willReadFrequently: true});
    const known = new Map();
    const colour = (text) => {
        if (!known.has(text)) {
            drawn.clearRect(0, 0, 1, 1);
            drawn.fillStyle = text;
            drawn.fillRect(0, 0, 1, 1);
            const [red, green, blue, alpha] = drawn.getImageData(0, 0, 1, 1).data;
            known.set(text, [red, green, blue, alpha / 255]);
        }
        return known.get(text);
    };
    const over = ([...top], below) =>
        [0, 1, 2].map((part) => top[part] * top[3] + below[part] * (1 - top[3])).concat(1);
    const behind = (element) => {
        if (element === null) return colour("Canvas");
        const own = colour(getComputedStyle(element).backgroundColor);
        return own[3] === 1 ? own : over(own, behind(element.parentElement));
    };
    const opacity = (element) =>
        element === null ? 1 : getComputedStyle(element).opacity * opacity(element.parentElement);
    const light = (found) => {
        const [red, green, blue] = found.slice(0, 3).map((part) => {
            const share = part / 255;
            return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
        });
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
    };
    const contrast = (element, style) => {
        const back = behind(element);
        const [red, green, blue, alpha] = colour(element.closest("svg") ? style.fill : style.color);
        const text = over([red, green, blue, alpha * opacity(element)], back);
        const [dark, bright] = [light(text), light(back)].sort((a, b) => a - b);
        return (bright + 0.05) / (dark + 0.05);
    };
    const found = new Set();
    const look = (element, text, part) => {
        if (!text.trim() || !element.checkVisibility({visibilityProperty: true})) return;
        if (element.closest("[disabled], [aria-hidden=true], option, .skip")) return;
        const ratio = contrast(element, getComputedStyle(element, part));
        if (ratio < 4.5) found.add(`${ratio.toFixed(2)}: ${text.trim().slice(0, 40)}`);
    };
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) look(texts.currentNode.parentElement, texts.currentNode.data);
    for (const each of document.querySelectorAll("input")) {
        look(each, each.value);
        look(each, each.placeholder, "::placeholder");
    }
    return [...found];
})()
"""


def in_sight(selector: str, text: str) -> str:
    """The condition that an element with this text is on the screen, and nothing covers it."""
    return f"""[...document.querySelectorAll({selector!r})].some((each) => {{
        const box = each.getBoundingClientRect();
        const seen = document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2);
        return seen === each && each.textContent.includes({text!r});
    }})"""


def assert_fits(page: Page) -> None:
    """Nothing is wider than its place, in windows of each width."""
    for width in WIDTHS:
        page.resize(width, 800)
        page.wait(f"innerWidth === {width}")
        assert page.do("document.documentElement.scrollWidth") <= width
        assert (width, page.do(_WIDER)) == (width, [])


def assert_readable(page: Page) -> None:
    """Each text has a contrast of 4.5 or more, in light and in dark colours."""
    for dark in (False, True):
        page.prefer(dark=dark)
        page.wait(f"matchMedia('(prefers-color-scheme: dark)').matches === {str(dark).lower()}")
        assert (dark, page.do(_PALE)) == (dark, [])


def wait_across_reload(page, condition):
    """Wait for a condition across the reload that follows a login."""
    for _ in range(5):
        try:
            return page.wait(condition)
        except RuntimeError:  # the navigation destroyed the script's context
            continue
    return page.wait(condition)
