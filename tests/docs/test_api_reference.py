# SPDX-License-Identifier: Apache-2.0
"""The generated API reference is complete and up to date."""

from __future__ import annotations

import importlib
import re
from pathlib import Path

import pytest

import heliograph
from scripts import api_reference, exception_reference
from scripts.api_pages import PAGES, Entry
from tests.support.processes import REPOSITORY

REFERENCE = REPOSITORY / "docs" / "reference"
ENTRIES = [entry for page in PAGES.values() for entry in page.entries]

# The modules that most users import from, and their released names that new code doesn't need.
UNLISTED = {
    "heliograph": set(),
    "heliograph.catalog": {"format_reference", "json_schema"},
    "heliograph.handlers": set(),
    "heliograph.metrics": set(),
    "heliograph.modboss": {"DEFAULT_RETRY", "Field", "Transport"},
    "heliograph.otel": set(),
    "heliograph.partisan": set(),
    "heliograph.testing": set(),
    "heliograph.web": set(),
}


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
    elsewhere.add("otel_context")  # an entry point, which an environment variable selects
    public = {
        f"heliograph.{path.stem}"
        for path in Path(heliograph.__file__).parent.iterdir()
        if not path.name.startswith("_")
        and (path.suffix == ".py" or (path / "__init__.py").exists())
        and path.stem not in elsewhere
    }

    documented = {".".join(entry.module.split(".")[:2]) for entry in ENTRIES}

    assert public <= documented


@pytest.mark.parametrize("module_name", UNLISTED)
def test_main_modules_export_only_documented_names(module_name):
    module = importlib.import_module(module_name)
    documented = [getattr(importlib.import_module(entry.module), entry.name) for entry in ENTRIES]

    unlisted = set()
    for name in module.__all__:
        value = getattr(module, name)
        is_exception = isinstance(value, type) and issubclass(value, Exception)
        if not is_exception and not any(value is other for other in documented):
            unlisted.add(name)

    assert unlisted == UNLISTED[module_name], "add new public names to scripts/api_pages.py"


def test_every_entry_has_a_description():
    # The first two blocks are the heading and the signature.
    assert [
        entry.name for entry in ENTRIES if len(list(api_reference._render_entry(entry))) < 3
    ] == []


def test_signatures_spell_out_type_aliases_that_have_no_entry():
    export = (REFERENCE / "api" / "otel.md").read_text("utf-8")

    assert "undeclared: Literal['export', 'drop'] | None" in export


def test_documented_module_needs_all():
    entry = Entry("heliograph.partisan.protocol.plumtree", "PlumtreeConfig")

    with pytest.raises(ValueError, match="__all__"):
        list(api_reference._render_entry(entry))


def test_reference_starts_with_the_core_and_omits_former_names():
    core = (REFERENCE / "api" / "core.md").read_text("utf-8")
    export = (REFERENCE / "api" / "otel.md").read_text("utf-8")

    assert re.findall(r"(?m)^### `(\w+)`", core)[:3] == ["execute", "span", "attach"]
    assert "auto_instrument: bool" in export
    assert "everything: bool" not in export


def test_docstring_sections_and_examples_become_markdown():
    docstring = (
        "Add two numbers.\n\n    add(1, 2)\n\n    add(3, 4)\n\n"
        "Args:\n    a: The first\n        number.\n    *b: More.\n\nReturns:\n    The sum."
    )

    assert list(api_reference._markdown(docstring)) == [
        "Add two numbers.",
        "```py\nadd(1, 2)\n\nadd(3, 4)\n```",
        "**Args:**\n\n- `a`: The first number.\n- `*b`: More.",
        "**Returns:** The sum.",
    ]
