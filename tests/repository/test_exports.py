# SPDX-License-Identifier: Apache-2.0
"""Exported names exist, are unique and have docstrings."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
from collections.abc import Iterator

import pytest

import heliograph

MODULE_INFOS = tuple(pkgutil.walk_packages(heliograph.__path__, "heliograph."))
MODULES = [
    "heliograph",
    *(info.name for info in MODULE_INFOS if not info.name.endswith("__main__")),
]
PACKAGES = ["heliograph", *(info.name for info in MODULE_INFOS if info.ispkg)]
PUBLIC = [name for name in MODULES if "._" not in name]


def public(name: str) -> dict[str, object]:
    module = importlib.import_module(name)
    return {symbol: getattr(module, symbol) for symbol in getattr(module, "__all__", ())}


def documented(name: str) -> Iterator[tuple[str, object]]:
    """Yield a module's exported classes and functions, and their public methods."""
    for symbol, value in public(name).items():
        if not (inspect.isclass(value) or inspect.isroutine(value)):
            continue
        yield symbol, value
        if inspect.isclass(value):
            for member, definition in vars(value).items():
                if not member.startswith("_") and (
                    inspect.isroutine(definition) or isinstance(definition, property | staticmethod)
                ):
                    yield f"{symbol}.{member}", getattr(value, member)


@pytest.mark.thorough
@pytest.mark.parametrize("name", MODULES)
def test_module_has_a_docstring(name: str) -> None:
    assert inspect.getdoc(importlib.import_module(name))


@pytest.mark.thorough
@pytest.mark.parametrize("name", MODULES)
def test_exported_names_exist_and_are_unique(name: str) -> None:
    exported = getattr(importlib.import_module(name), "__all__", ())

    assert sorted(set(exported)) == sorted(exported)
    assert set(public(name)) == set(exported)


@pytest.mark.parametrize("name", PACKAGES)
def test_package_with_public_names_defines_all(name: str) -> None:
    package = importlib.import_module(name)
    names = {
        symbol
        for symbol, value in vars(package).items()
        if not (symbol.startswith("_") or inspect.ismodule(value) or symbol == "annotations")
    }

    assert hasattr(package, "__all__") or names == set()


@pytest.mark.parametrize("name", PUBLIC)
def test_exported_classes_functions_and_methods_have_docstrings(name: str) -> None:
    assert [symbol for symbol, value in documented(name) if not inspect.getdoc(value)] == []
