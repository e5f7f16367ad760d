# SPDX-License-Identifier: Apache-2.0
"""Every link has text and a target, and every page is in an index."""

from __future__ import annotations

import os
import re
from functools import cache
from pathlib import Path

import pytest

from tests.docs.api_entries import list_entries, resolve_entry
from tests.support.processes import REPOSITORY

DOCS = REPOSITORY / "docs"
DIRECTORIES = (REPOSITORY, DOCS, REPOSITORY / "examples")
PAGES = sorted(
    {
        *REPOSITORY.glob("*.md"),
        REPOSITORY / "tests" / "README.md",
        *(path for directory in DIRECTORIES[1:] for path in directory.rglob("*.md")),
    }
    - set((DOCS / "_build").rglob("*"))
)
BLOCK = re.compile(r"(?ms)^(`{3,}).*?^\1$")
CODE = re.compile(r"`[^`\n]+`")
LINK = re.compile(r"(!?)\[((?:[^\[\]]|\[[^\]]*\])*)\]\(([^)\s]*)\)")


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


@pytest.mark.medium
def test_every_page_is_in_an_index():
    pages = {page for page in PAGES if page.is_relative_to(DOCS) and not is_placeholder(page)}
    indexed = {target for page in pages if page.name == "index.md" for target in linked_from(page)}

    missing = pages - indexed - {DOCS / "index.md"}

    assert missing == set(), "list them in the index.md of their section"


def test_api_links_need_an_entry_on_that_page(tmp_path):
    (tmp_path / "api.md").write_text(".. currentmodule:: heliograph\n.. autoclass:: Span\n")
    page = tmp_path / "page.md"
    page.write_text(
        "[class](api.md#heliograph.Span) [method](api.md#heliograph.Span.opened)\n"
        "[unlisted](api.md#heliograph.span) [gone](api.md#heliograph.Span.gone)\n"
    )

    assert find_broken_links(page) == [
        "api.md#heliograph.span: no such heading",
        "api.md#heliograph.Span.gone: no such heading",
    ]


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
        elif heading and heading not in anchors(path) and not is_api_entry(path, heading):
            problems.append(f"{target}: no such heading")
    return problems


def is_api_entry(page, name):
    """Return whether a page documents the named object, or the class that has it as a member."""
    entries = list_entries(page)
    owner, _, member = name.rpartition(".")
    return name in entries or (owner in entries and hasattr(resolve_entry(owner), member))


def is_placeholder(page):
    """Return whether the site replaces a page with a file from outside docs/."""
    return page.read_text(encoding="utf-8").endswith(" in place of this page.\n")


def prose(page):
    """Return a page's text without code blocks, and with a placeholder for inline code."""
    return CODE.sub("code", BLOCK.sub("", page.read_text(encoding="utf-8")))


def linked_from(page):
    """Return the other files that a page links to."""
    files = {target.partition("#")[0] for _, _, target in LINK.findall(prose(page))}
    return {Path(os.path.normpath(page.parent / file)) for file in files if file}


@cache
def anchors(page):
    """Return the anchors of a page's headings, and its explicit anchors."""
    text = BLOCK.sub("", page.read_text(encoding="utf-8"))
    headings = re.findall(r"(?m)^#+ (.+)$", text)
    return {
        *(re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings),
        *re.findall(r'<a id="([^"]+)"></a>', text),
    }
