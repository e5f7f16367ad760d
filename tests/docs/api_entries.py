# SPDX-License-Identifier: Apache-2.0
"""Read the entries of the API reference without building the site."""

from __future__ import annotations

import importlib
import re
from pathlib import Path

from tests.support.processes import REPOSITORY

REFERENCE = REPOSITORY / "docs" / "reference"
API_PAGES = [*sorted((REFERENCE / "api").glob("*.md")), REFERENCE / "exceptions.md"]


def list_entries(*pages: Path) -> list[str]:
    """Return the qualified names of the functions, classes and constants on these pages."""
    entries = []
    for page in pages:
        module_name = None
        for directive, name in re.findall(r"(?m)^\.\. (\w+):: ([\w.]+)", page.read_text("utf-8")):
            if directive.endswith("module"):
                module_name = name
            else:
                entries.append(f"{module_name}.{name}")
    return entries


def list_public_modules() -> list[str]:
    """Return the modules in the table on the reference's first page."""
    rows = re.findall(r"(?m)^\| (`.*?) \|", (REFERENCE / "api" / "index.md").read_text("utf-8"))
    return re.findall(r"`(heliograph[\w.]*)`", " ".join(rows))


def resolve_entry(entry: str) -> object:
    """Return the object that an entry documents."""
    module_name, _, name = entry.rpartition(".")
    return getattr(importlib.import_module(module_name), name)
