# SPDX-License-Identifier: Apache-2.0
"""The API reference lists the public names, and no others."""

from __future__ import annotations

import importlib
import inspect
import re

import pytest

from tests.docs.api_entries import API_PAGES, list_entries, list_public_modules, resolve_entry
from tests.support.processes import REPOSITORY

ENTRIES = list_entries(*API_PAGES)
MAX_PUBLIC_MODULES = 50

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


def test_reference_lists_exactly_the_modules_without_an_underscore():
    source = REPOSITORY / "src"
    paths = [file.relative_to(source).with_suffix("") for file in source.rglob("*.py")]
    modules = {".".join(path.parts).removesuffix(".__init__") for path in paths}
    public = [module for module in modules if "._" not in f".{module}"]

    assert sorted(list_public_modules()) == sorted(public)
    assert {entry.rpartition(".")[0] for entry in ENTRIES} <= set(public)
    assert len(public) <= MAX_PUBLIC_MODULES


def test_only_the_first_private_segment_has_an_underscore():
    source = REPOSITORY / "src"
    files = [file.relative_to(source).as_posix() for file in source.rglob("*.py")]

    assert [file for file in files if len(re.findall("/_[a-z]", file)) > 1] == []


@pytest.mark.medium
def test_guides_and_examples_only_import_public_modules():
    files = [REPOSITORY / "README.md", *(REPOSITORY / "examples").rglob("*.py")]
    files += (REPOSITORY / "docs").rglob("*.md")
    private_import = re.compile(r"(from|import) heliograph(\.\w+)*(\.| import )_[a-z]")

    assert [file for file in files if private_import.search(file.read_text("utf-8"))] == []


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
