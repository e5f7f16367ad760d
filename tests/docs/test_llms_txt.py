# SPDX-License-Identifier: Apache-2.0
"""The built site's `llms.txt` points to the one-page summary and to the guides."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow

DOCS = REPOSITORY / "docs"
# Building the whole manual takes minutes, so the tests build a small one with the same settings.
PAGES = {
    "index.md": (
        "# heliograph\n\nA telemetry\ntoolkit.\n\n## Contents\n\n"
        "- [Summary](start/one-page.md)\n- [Limits](reference/limits.md)\n- [Core](core/index.md)\n"
    ),
    "core/index.md": "# Core\n\n- [Spans](spans.md)\n- [Events](events.md)\n",
    "core/events.md": "# Events and `execute`\n",
    "core/spans.md": "# Spans\n",
    "reference/limits.md": "# Limits\n",
    "start/one-page.md": (DOCS / "start" / "one-page.md").read_text(encoding="utf-8"),
}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    pytest.importorskip("sphinx")
    source = tmp_path_factory.mktemp("source")
    output = tmp_path_factory.mktemp("site")
    for name, text in PAGES.items():
        (source / name).parent.mkdir(exist_ok=True)
        (source / name).write_text(text, encoding="utf-8")
    command = [sys.executable, "-m", "sphinx", "-q", "-W", "-c", DOCS, source, output]
    subprocess.run(command, check=True)
    return output


@pytest.fixture(scope="module")
def index(site: Path) -> str:
    return (site / "llms.txt").read_text(encoding="utf-8")


def test_index_starts_with_the_project_and_the_home_page_summary(index: str) -> None:
    assert index.startswith("# heliograph\n\n> A telemetry toolkit.\n\n## ")


def test_index_lists_the_summary_then_the_guides_then_the_reference(index: str) -> None:
    assert re.findall(r"(?m)^## .+|^- \[.+?\]\(.+?\)", index) == [
        "## Start here",
        "- [heliograph on one page](start/one-page.md)",
        "## Guides",
        "- [Core](core/index.html)",
        "- [Spans](core/spans.html)",
        "- [Events and execute](core/events.html)",
        "## Optional",
        "- [Limits](reference/limits.html)",
    ]


def test_every_link_resolves_in_the_site(site: Path, index: str) -> None:
    targets = re.findall(r"\]\((.+?)\)", index)

    assert targets
    assert [target for target in targets if not (site / target).is_file()] == []


def test_site_serves_the_markdown_source_of_the_summary(site: Path) -> None:
    page = "start/one-page.md"

    assert (site / page).read_text(encoding="utf-8") == PAGES[page]
