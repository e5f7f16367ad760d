# SPDX-License-Identifier: Apache-2.0
"""The "Next" links of the manual follow the reading path that its index lists."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path

from tests.support.processes import REPOSITORY

DOCS = (REPOSITORY / "docs").resolve()
# The wheel includes this page, where a link would break.
ONE_PAGE = DOCS / "start" / "one-page.md"


def find_linked_pages(text: str, directory: Path) -> list[Path]:
    return [(directory / link).resolve() for link in re.findall(r"\]\(([^)#]+\.md)\)", text)]


def read_steps() -> list[list[Path]]:
    """Return the steps of the index's reading path, each as a list of alternative pages."""
    index = (DOCS / "index.md").read_text(encoding="utf-8")
    section = index.partition("## Getting started\n")[2].partition("\n## ")[0]
    items = re.findall(r"(?m)^(?:-|\d+\.) (.+)$", section)
    return [find_linked_pages(item, DOCS) for item in items]


def read_next_pages(page: Path) -> list[Path]:
    """Return the pages that the first sentence of a page's "Next" line links to."""
    sentence = re.search(r"(?m)^\*\*Next:\*\* (.+?)\.(?: |$)", page.read_text(encoding="utf-8"))
    return find_linked_pages(sentence[1], page.parent) if sentence else []


def test_reading_path_leads_from_installation_to_the_backends() -> None:
    first, *_, last = read_steps()

    assert first == [DOCS / "start" / "install.md"]
    assert last == [DOCS / "production" / "backends.md"]


def test_next_links_follow_the_index() -> None:
    expected = {page: following for step, following in pairwise(read_steps()) for page in step}
    # The page before the one-page summary also names the page after it.
    expected[DOCS / "start" / "install.md"] += expected.pop(ONE_PAGE)

    actual = {
        page: next_pages
        for page in DOCS.rglob("*.md")
        if "_build" not in page.parts and (next_pages := read_next_pages(page))
    }

    assert actual == expected
