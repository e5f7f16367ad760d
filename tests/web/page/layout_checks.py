# SPDX-License-Identifier: Apache-2.0
"""Checks the current state of a page in a browser for overflow, contrast and visibility."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from tests.apps.demo.browser import Page

VIEWPORT_WIDTHS_PX: Final = (390, 640, 1024, 1280)
"""The widths of a phone, a tablet, a small window and a large window."""

# Lists the elements whose content is wider than they are. Text that is truncated with an ellipsis
# and the scrollable menu are exempt.
_FIND_OVERFLOW_JS: Final = """
[...document.querySelectorAll("body *")]
    .filter((node) => !node.closest("nav, svg, .skip, [aria-hidden=true], input"))
    .filter((node) => node.checkVisibility())
    .filter((node) => node.scrollWidth > node.clientWidth + 1 && node.clientWidth)
    .filter((node) => !["inline", "contents"].includes(getComputedStyle(node).display))
    .filter((node) => getComputedStyle(node).textOverflow !== "ellipsis")
    .map((node) => `${node.tagName} ${node.id || node.className}: ${node.innerText.slice(0, 40)}`)
"""

# Lists the text with a contrast ratio below 4.5. The formula is from
# https://www.w3.org/TR/WCAG22/#dfn-contrast-ratio
_FIND_LOW_CONTRAST_JS: Final = """
(() => {
    const canvas = document.createElement("canvas").getContext("2d", {willReadFrequently: true});
    const cache = new Map();
    const parseColor = (text) => {
        if (!cache.has(text)) {
            canvas.clearRect(0, 0, 1, 1);
            canvas.fillStyle = text;
            canvas.fillRect(0, 0, 1, 1);
            const [red, green, blue, alpha] = canvas.getImageData(0, 0, 1, 1).data;
            cache.set(text, [red, green, blue, alpha / 255]);
        }
        return cache.get(text);
    };
    const blend = ([...top], below) =>
        [0, 1, 2].map((part) => top[part] * top[3] + below[part] * (1 - top[3])).concat(1);
    const background = (element) => {
        if (element === null) return parseColor("Canvas");
        const color = parseColor(getComputedStyle(element).backgroundColor);
        return color[3] === 1 ? color : blend(color, background(element.parentElement));
    };
    const opacity = (element) =>
        element === null ? 1 : getComputedStyle(element).opacity * opacity(element.parentElement);
    const luminance = (rgba) => {
        const [red, green, blue] = rgba.slice(0, 3).map((part) => {
            const fraction = part / 255;
            return fraction <= 0.04045 ? fraction / 12.92 : ((fraction + 0.055) / 1.055) ** 2.4;
        });
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
    };
    const contrast = (element, style) => {
        const back = background(element);
        const foreground = element.closest("svg") ? style.fill : style.color;
        const [red, green, blue, alpha] = parseColor(foreground);
        const text = blend([red, green, blue, alpha * opacity(element)], back);
        const [dark, bright] = [luminance(text), luminance(back)].sort((a, b) => a - b);
        return (bright + 0.05) / (dark + 0.05);
    };
    const failures = new Set();
    const check = (element, text, part) => {
        if (!text.trim() || !element.checkVisibility({visibilityProperty: true})) return;
        if (element.closest("[disabled], [aria-hidden=true], option, .skip")) return;
        const ratio = contrast(element, getComputedStyle(element, part));
        if (ratio < 4.5) failures.add(`${ratio.toFixed(2)}: ${text.trim().slice(0, 40)}`);
    };
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) check(texts.currentNode.parentElement, texts.currentNode.data);
    for (const node of document.querySelectorAll("input")) {
        check(node, node.value);
        check(node, node.placeholder, "::placeholder");
    }
    return [...failures];
})()
"""


def text_is_visible(selector: str, text: str) -> str:
    """Return a JavaScript condition: an element with this text is on screen and not covered."""
    return f"""[...document.querySelectorAll({selector!r})].some((node) => {{
        const box = node.getBoundingClientRect();
        const topmost = document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2);
        return topmost === node && node.textContent.includes({text!r});
    }})"""


def assert_no_overflow(page: Page) -> None:
    """Assert that no content overflows its element, at each of the viewport widths."""
    for width in VIEWPORT_WIDTHS_PX:
        page.resize(width, 800)
        page.wait(f"innerWidth === {width}")
        assert page.do("document.documentElement.scrollWidth") <= width
        assert (width, page.do(_FIND_OVERFLOW_JS)) == (width, [])


def assert_sufficient_contrast(page: Page) -> None:
    """Assert that all text has a contrast ratio of at least 4.5, in light and in dark mode."""
    for dark in (False, True):
        page.prefer(dark=dark)
        page.wait(f"matchMedia('(prefers-color-scheme: dark)').matches === {str(dark).lower()}")
        assert (dark, page.do(_FIND_LOW_CONTRAST_JS)) == (dark, [])


def wait_across_reload(page: Page, condition: str) -> Any:
    """Wait for a condition across the reload that follows a login."""
    for _ in range(5):
        try:
            return page.wait(condition)
        except RuntimeError:  # the navigation destroyed the script's context
            continue
    return page.wait(condition)


def wait_for_text(page: Page, selector: str, text: str) -> None:
    """Wait until the first element that matches `selector` contains `text`."""
    page.wait(f"document.querySelector({selector!r})?.textContent.includes({text!r})")
