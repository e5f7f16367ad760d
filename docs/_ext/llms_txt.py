# SPDX-License-Identifier: Apache-2.0
"""Write `llms.txt`, an index of the site for coding assistants, in the format of llmstxt.org.

The index follows the site's table of contents. Its links are relative, so that they work wherever
the site is hosted.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

ONE_PAGE = "start/one-page"
ONE_PAGE_NOTE = "Working examples of the whole toolkit, and the mistakes to avoid."
# The format reserves the heading "Optional" for links that a reader with little context can skip.
OPTIONAL_PREFIXES = ("changelog", "contributing/", "reference/")


def walk_contents(app: Sphinx, docname: str) -> Iterator[str]:
    """Yield the pages below `docname`, in the order of the sidebar."""
    for child in app.env.toctree_includes.get(docname, ()):
        yield child
        yield from walk_contents(app, child)


def format_link(app: Sphinx, docname: str) -> str:
    """Return the list item that links to a page."""
    return f"- [{app.env.titles[docname].astext()}]({app.builder.get_target_uri(docname)})"


def format_index(app: Sphinx) -> str:
    """Return the contents of `llms.txt`."""
    home_page = app.env.get_doctree(app.config.root_doc)
    summary = home_page.next_node(nodes.paragraph).astext().replace("\n", " ")
    pages = dict.fromkeys(walk_contents(app, app.config.root_doc))
    pages.pop(ONE_PAGE, None)
    lines = [
        f"# {app.config.project}",
        "",
        f"> {summary}",
        "",
        "## Start here",
        "",
        f"- [{app.env.titles[ONE_PAGE].astext()}]({ONE_PAGE}.md): {ONE_PAGE_NOTE}",
        "",
        "## Guides",
        "",
        *(format_link(app, page) for page in pages if not page.startswith(OPTIONAL_PREFIXES)),
        "",
        "## Optional",
        "",
        *(format_link(app, page) for page in pages if page.startswith(OPTIONAL_PREFIXES)),
    ]
    return "\n".join(lines) + "\n"


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Add `llms.txt` and the one-page summary's Markdown source to the built site."""
    # A partial build, such as one of the API reference, doesn't include the summary.
    if error is not None or app.builder.format != "html" or ONE_PAGE not in app.env.found_docs:
        return
    shutil.copyfile(app.env.doc2path(ONE_PAGE), Path(app.outdir, f"{ONE_PAGE}.md"))
    Path(app.outdir, "llms.txt").write_text(format_index(app), encoding="utf-8")


def setup(app: Sphinx) -> None:
    """Register the hook."""
    app.connect("build-finished", write_index)
