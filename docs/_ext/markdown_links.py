# SPDX-License-Identifier: Apache-2.0
"""Build the site's navigation and links from plain Markdown links, which work on a code host."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from docutils import nodes
from pygments.lexers import find_lexer_class_for_filename
from sphinx.addnodes import download_reference
from sphinx.application import Sphinx

DOCS = Path(__file__).resolve().parents[1]
REPOSITORY = DOCS.parent
# To put a Markdown file from outside docs/ on the site, add a page with only this sentence.
PLACEHOLDER = re.compile(r"The site shows \[.+\]\((.+)\) in place of this page\.\n")
PLACEHOLDERS = {
    (page.parent / match[1]).resolve(): page
    for page in DOCS.rglob("*.md")
    if (match := PLACEHOLDER.fullmatch(page.read_text(encoding="utf-8")))
}
LINKED_PATH = re.compile(r"(?<=\]\()[\w./-]+\.\w+(?=[#)])")
API_PAGE = re.compile(r"(?<=\]\()[\w./-]+\.md(?=#heliograph\.)")
# The entries of an index page. Its other links are cross-references, which the sidebar omits.
LIST_ENTRY = re.compile(r"(?m)^- \[(.+?)\]\(([\w./-]+)\.md\)")
SIBLING_PAGE = re.compile(r"\]\(([\w-]+)\.md\)")
# These indexes also list pages in tables, and a page may appear more than once.
REFERENCE_INDEXES = ("reference/api/index", "reference/events/index")
# An orphan needn't be in the navigation.
ORPHAN = "---\norphan: true\n---\n"


def convert_links(app: Sphinx, docname: str, source: list[str]) -> None:
    """Fill in a placeholder page, and point links at the site's pages and Python objects."""
    page = DOCS / f"{docname}.md"
    origin = next((file for file, placeholder in PLACEHOLDERS.items() if placeholder == page), page)
    if origin != page:
        app.env.note_dependency(origin)
        source[0] = ORPHAN + origin.read_text(encoding="utf-8")

    def relocate(link: re.Match[str]) -> str:
        target = (origin.parent / link[0]).resolve()
        target = PLACEHOLDERS.get(target, target)
        return Path(os.path.relpath(target, page.parent)).as_posix()

    # MyST only searches the Python objects for a link that names no page.
    source[0] = LINKED_PATH.sub(relocate, API_PAGE.sub("", source[0]))


def add_navigation(_app: Sphinx, docname: str, source: list[str]) -> None:
    """Append toctrees to an index page, so that the sidebar shows its entries below it."""
    if docname in REFERENCE_INDEXES:
        source[0] += format_toctree(dict.fromkeys(SIBLING_PAGE.findall(source[0])))
    elif docname == "index":
        for section in re.split(r"(?m)^(?=## )", source[0])[1:]:
            heading = section.partition("\n")[0].removeprefix("## ")
            source[0] += format_toctree(list_entries(section), caption=heading)
    elif docname.endswith("/index"):
        source[0] += format_toctree(list_entries(source[0]))


def list_entries(text: str) -> list[str]:
    """Return a toctree entry for each list item that starts with a link to a page."""
    # The link's text is the label, because a page's title may repeat its section's name. A label
    # can't contain markup.
    return [f"{label.replace('`', '')} <{page}>" for label, page in LIST_ENTRY.findall(text)]


def format_toctree(entries: Iterable[str], caption: str | None = None) -> str:
    """Return a toctree that only appears in the sidebar."""
    options = [":hidden:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(["\n```{toctree}", *options, "", *entries, "```", ""])


def listing_name(path: Path) -> str:
    """Return the name of the page that displays a file of the repository."""
    return f"_files/{path.resolve().relative_to(REPOSITORY).as_posix()}"


def link_to_listings(app: Sphinx, doctree: nodes.document, docname: str) -> None:
    """Make links to examples and other files open a page instead of starting a download."""
    for download in list(doctree.findall(download_reference)):
        path = (DOCS / docname).parent / download["reftarget"]
        url = app.builder.get_relative_uri(docname, listing_name(path))
        download.replace_self(nodes.reference("", "", *download.children, refuri=url))


def render_listings(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    """Yield a page with the highlighted contents of each linked file."""
    for file in app.env.dlfiles:
        path = DOCS / file
        lexer = find_lexer_class_for_filename(path.name)
        code = app.builder.highlighter.highlight_block(
            path.read_text(encoding="utf-8"), lexer.aliases[0] if lexer else "text", force=True
        )
        body = f'<h1>{path.name}</h1><div class="listing">{code}</div>'
        yield listing_name(path), {"title": path.name, "body": body}, "page.html"


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("source-read", convert_links)
    app.connect("source-read", add_navigation)
    app.connect("doctree-resolved", link_to_listings)
    app.connect("html-collect-pages", render_listings)
