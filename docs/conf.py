# SPDX-License-Identifier: Apache-2.0
"""Sphinx configuration. The pages are plain Markdown, so that they also work on a code host."""

from __future__ import annotations

import re
from importlib.metadata import version as installed_version
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sphinx.application import Sphinx

project = "heliograph"
author = "The heliograph authors"
copyright = "The heliograph authors"
release = installed_version("heliograph")
version = release

extensions = ["myst_parser"]
source_suffix = {".md": "markdown"}
exclude_patterns = ["_build"]
root_doc = "index"

html_theme = "furo"
html_title = f"heliograph {release}"

myst_heading_anchors = 3


def convert_external_links(app: Sphinx, docname: str, source: list[str]) -> None:
    """Turn links to Markdown files outside the site, such as CONTRIBUTING.md, into downloads."""
    directory = (Path(app.srcdir) / docname).parent

    def convert(link: re.Match[str]) -> str:
        if (directory / link[2]).resolve().is_relative_to(app.srcdir):
            return link[0]
        return f"{{download}}`{link[1]} <{link[2]}>`"

    source[0] = re.sub(r"\[([^\]\n]+)\]\((\.\./[^)#\s]+\.md)\)", convert, source[0])


def add_navigation(_app: Sphinx, docname: str, source: list[str]) -> None:
    """Append a toctree to an index page for the links under each of its headings."""
    if not docname.endswith("index"):
        return
    for section in re.split(r"(?m)^(?=## )", source[0]):
        if pages := dict.fromkeys(re.findall(r"\]\((\w[\w./-]*)\.md\)", section)):
            heading = re.match(r"## (.+)", section)
            options = [":hidden:", *([f":caption: {heading[1]}"] if heading else [])]
            source[0] += "\n".join(["\n```{toctree}", *options, "", *pages, "```", ""])


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the hooks."""
    app.connect("source-read", convert_external_links)
    app.connect("source-read", add_navigation)
    return {"parallel_read_safe": True}
