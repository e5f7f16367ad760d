# SPDX-License-Identifier: Apache-2.0
"""The generated API reference is complete and up to date."""

from __future__ import annotations

import re
from pathlib import Path

import heliograph
from scripts import api_reference, exception_reference
from scripts.api_pages import PAGES
from tests.support.processes import REPOSITORY

REFERENCE = REPOSITORY / "docs" / "reference"


def outline(page: str) -> list[str]:
    """Return the headings and parameter names, so that rewording a docstring fails no test."""
    signatures = "".join(re.findall(r"(?ms)^```py\n.*?^```", page))
    return re.findall(r"(?m)^#+ `.*", page) + re.findall(r"\w+(?=: )", signatures)


def test_api_pages_have_the_current_names_and_signatures():
    committed = {path.name: path.read_text("utf-8") for path in (REFERENCE / "api").iterdir()}
    current = api_reference.render_pages()

    assert committed.keys() == current.keys()
    for name, page in current.items():
        assert outline(committed[name]) == outline(page), "run make generated"


def test_exception_page_has_the_current_hierarchy():
    committed, current = (
        [line.partition("): ")[0] for line in page.splitlines() if line.lstrip().startswith("- ")]
        for page in (
            (REFERENCE / "exceptions.md").read_text("utf-8"),
            exception_reference.render_page(),
        )
    )

    assert committed == current, "run make generated"


def test_every_public_top_level_module_has_a_page():
    # These are re-exported by the core, or documented on the pages for events and commands.
    elsewhere = {"spans", "telemetry", "propagation", "values", "events", "cli", "plain"}
    public = {
        f"heliograph.{path.stem}"
        for path in Path(heliograph.__file__).parent.iterdir()
        if not path.name.startswith("_")
        and (path.suffix == ".py" or (path / "__init__.py").exists())
        and path.stem not in elsewhere
    }

    assert public <= {module for page in PAGES.values() for module in page.module_names}


def test_docstring_sections_and_examples_become_markdown():
    docstring = (
        "Add two numbers.\n\n    add(1, 2)\n\n    add(3, 4)\n\n"
        "Args:\n    a: The first\n        number.\n    *b: More.\n\nReturns:\n    The sum."
    )

    assert list(api_reference._markdown(docstring)) == [
        "Add two numbers.",
        "```text\nadd(1, 2)\n\nadd(3, 4)\n```",
        "**Args:**\n\n- `a`: The first number.\n- `*b`: More.",
        "**Returns:** The sum.",
    ]
