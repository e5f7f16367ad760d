# SPDX-License-Identifier: Apache-2.0
"""The API reference lists the public names, and no others."""

from __future__ import annotations

import importlib
import inspect
import re
from pathlib import Path

import pytest

import heliograph
from tests.docs.api_entries import API_PAGES, list_entries, resolve_entry

ENTRIES = list_entries(*API_PAGES)

# The modules that most users import from, and their exports that the reference omits.
UNLISTED = {
    "heliograph": set(),
    "heliograph.catalog": {"format_reference"},
    "heliograph.handlers": set(),
    "heliograph.metrics": set(),
    "heliograph.modboss": {"DEFAULT_RETRY", "Transport"},
    "heliograph.otel": set(),
    "heliograph.partisan": set(),
    "heliograph.testing": set(),
    "heliograph.web": set(),
}


def find_unlisted(module_name: str) -> dict[str, object]:
    """Return the exports that have no entry, under any of their names."""
    module = importlib.import_module(module_name)
    documented = {id(resolve_entry(entry)) for entry in ENTRIES}
    exports = {name: getattr(module, name) for name in getattr(module, "__all__", ())}
    return {name: value for name, value in exports.items() if id(value) not in documented}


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

    documented = {".".join(entry.split(".")[:2]) for entry in ENTRIES}

    assert public <= documented


@pytest.mark.parametrize("module_name", UNLISTED)
def test_main_modules_export_only_documented_names(module_name):
    unlisted = set(find_unlisted(module_name))

    assert unlisted == UNLISTED[module_name], "add new public names to docs/reference/api"


@pytest.mark.medium
def test_every_exception_of_a_documented_module_is_listed():
    unlisted = [
        name
        for module_name in {entry.rpartition(".")[0] for entry in ENTRIES}
        for name, value in find_unlisted(module_name).items()
        if isinstance(value, type) and issubclass(value, Exception)
    ]

    assert unlisted == [], "add them to docs/reference/exceptions.md"


def test_configure_documents_its_arguments_in_signature_order():
    configure = resolve_entry("heliograph.otel.configure")
    parameters = inspect.signature(configure).parameters
    current = list(parameters)

    documented = re.findall(r"(?m)^ {4}([a-z_]+): ", inspect.getdoc(configure))

    assert documented == current


def test_every_entry_is_exported_by_its_module():
    for entry in ENTRIES:
        module_name, _, name = entry.rpartition(".")
        assert name in importlib.import_module(module_name).__all__, entry
