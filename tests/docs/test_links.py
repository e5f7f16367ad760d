# SPDX-License-Identifier: Apache-2.0
"""Pages are plain Markdown: every link has text and a target, and every page is in an index."""

from __future__ import annotations

import os
import re
from functools import cache
from pathlib import Path

import pytest

from tests.support.processes import REPOSITORY

DIRECTORIES = (REPOSITORY, REPOSITORY / "docs", REPOSITORY / "examples")
PAGES = sorted(
    {
        *REPOSITORY.glob("*.md"),
        *(path for directory in DIRECTORIES[1:] for path in directory.rglob("*.md")),
    }
    - set((REPOSITORY / "docs" / "_build").rglob("*"))
)
BLOCK = re.compile(r"(?ms)^(`{3,}).*?^\1$")
CODE = re.compile(r"`[^`\n]+`")
LINK = re.compile(r"(!?)\[((?:[^\[\]]|\[[^\]]*\])*)\]\(([^)\s]*)\)")
# Sphinx directives don't render on a code host.
DIRECTIVE = re.compile(r"(?m)^(?:`{3,}|:{3,})\{\w")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(REPOSITORY)))
def test_links_have_text_and_a_target(page):
    assert find_broken_links(page) == []


def test_broken_links_are_found(tmp_path):
    (tmp_path / "other.md").write_text("# One heading: `code`\n\n```text\n# no heading\n```\n")
    page = tmp_path / "page.md"
    page.write_text(
        "[good](other.md#one-heading-code) `[code](nothing.md)` [far](https://example.org)\n"
        "[](other.md) [gone](gone.md) [lost](other.md#no-heading) ![](other.md)\n"
    )

    assert find_broken_links(page) == [
        "other.md: no text",
        "gone.md: no such file",
        "other.md#no-heading: no such heading",
        "other.md: no text",
    ]


def test_every_page_is_in_an_index():
    missing = [
        str(page.relative_to(REPOSITORY))
        for page in PAGES
        if page.is_relative_to(REPOSITORY / "docs")
        and page != REPOSITORY / "docs" / "index.md"
        and page not in listed(index_of(page))
    ]

    assert missing == [], "link them in docs/index.md"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(REPOSITORY)))
def test_pages_use_no_sphinx_directives(page):
    assert DIRECTIVE.findall(page.read_text(encoding="utf-8")) == [], "write it in plain Markdown"


def find_broken_links(page):
    """Return a description of each broken link."""
    problems = []
    for _, text, target in LINK.findall(prose(page)):
        file, _, heading = target.partition("#")
        path = page.parent / file if file else page
        if not text.strip():
            problems.append(f"{target}: no text")
        elif "://" in target:
            continue
        elif not path.exists():
            problems.append(f"{target}: no such file")
        elif heading and heading not in anchors(path):
            problems.append(f"{target}: no such heading")
    return problems


def prose(page):
    """Return a page's text without code blocks, and with a placeholder for inline code."""
    return CODE.sub("code", BLOCK.sub("", page.read_text(encoding="utf-8")))


def index_of(page):
    """Return the index in the page's directory if there is one, or else the manual's."""
    local = page.parent / "index.md"
    return local if local != page and local.exists() else REPOSITORY / "docs" / "index.md"


def listed(index):
    links = LINK.findall(index.read_text(encoding="utf-8"))
    return {Path(os.path.normpath(index.parent / target)) for _, _, target in links}


@cache
def anchors(page):
    """Return the anchors of a page's headings, and its explicit anchors."""
    text = BLOCK.sub("", page.read_text(encoding="utf-8"))
    headings = re.findall(r"(?m)^#+ (.+)$", text)
    return {
        *(re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings),
        *re.findall(r'<a id="([^"]+)"></a>', text),
    }
