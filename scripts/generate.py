# SPDX-License-Identifier: Apache-2.0
"""Write the generated files that `heliograph catalog generate` doesn't cover.

Run `python -m scripts.generate` in the repository's root. With the argument `catalog-cache`, only
the cache of validated catalogs is written.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from heliograph import catalog
from heliograph._tools.generators import markdown, vmui
from heliograph.apps import gateway
from heliograph.catalog import load_document
from heliograph.catalog._document_cache import write_cache
from heliograph.modboss import profiles
from scripts.reference_pages import RENDERERS


def render_erlang_partisan_page() -> str:
    """Render the reference page of the observer's `partisan` catalog.

    pyproject.toml can't list that catalog, because it has the same name as the one for Python
    nodes. For the same reason, its page needs a different title and different link targets.
    """
    page = markdown.render(catalog.load_document("catalogs/beam/partisan.yaml"))
    page = page.replace("# Events of `partisan`", "# Events of Erlang's Partisan")
    # With its original header, `heliograph catalog generate` would report the page as stale.
    page = page.replace("`heliograph catalog markdown`", "`make generated`")
    return re.sub(r"\b(catalog|event|metric)-partisan\b", r"\1-erlang-partisan", page)


def write_files() -> None:
    """Write the reference pages, and the device dashboard in VictoriaMetrics' format."""
    dashboard = Path("catalogs/devices/dashboard.json").read_text(encoding="utf-8")
    contents = {
        "catalogs/devices/vmui.json": vmui.convert_dashboard(dashboard),
        "docs/reference/catalog-format.md": catalog.format_reference(),
        "docs/reference/events/erlang-partisan.md": render_erlang_partisan_page(),
        "docs/reference/gateway-file.md": gateway.format_reference(),
        "docs/reference/profiles.md": profiles.format_reference(),
    }
    contents |= {path: render() for path, render in RENDERERS.items()}
    for path, content in contents.items():
        Path(path).write_text(content, encoding="utf-8")


if __name__ == "__main__":
    write_cache(Path("catalogs"), load_document)
    if sys.argv[1:] != ["catalog-cache"]:
        write_files()
