# SPDX-License-Identifier: Apache-2.0
"""Render the exception hierarchy for the reference."""

from __future__ import annotations

import importlib
import inspect

from scripts.api_pages import PAGES

HEAD = """\
# Exceptions

<!-- Generated from the docstrings by `make generated`. Do not edit. -->

The exceptions that heliograph raises, with subclasses listed under their base class. Parentheses
name the built-in base class, so that `except ValueError` or `except TimeoutError` also works.
"""


def render_page() -> str:
    """Return the page, with the exceptions that the documented modules export."""
    exported_from = _find_exceptions()
    lines_by_module: dict[str, list[str]] = {}
    for error in sorted(exported_from, key=lambda error: error.__name__):
        if _find_base(error, exported_from) is None:
            lines = lines_by_module.setdefault(exported_from[error], [])
            lines += _render_tree(error, exported_from, indent="")
    sections = [
        f"\n## From `{module}`\n\n" + "\n".join(lines)
        for module, lines in sorted(lines_by_module.items())
    ]
    return HEAD + "\n".join(sections) + "\n"


def _find_exceptions() -> dict[type, str]:
    """Map each exported exception to the outermost module that exports it."""
    exported_from: dict[type, str] = {}
    for module_name in _list_modules():
        module = importlib.import_module(module_name)
        for name in getattr(module, "__all__", ()):
            value = getattr(module, name)
            if inspect.isclass(value) and issubclass(value, Exception):
                exported_from.setdefault(value, module_name)
    return exported_from


def _list_modules() -> list[str]:
    """Return the documented modules and their packages, outermost first."""
    modules = {entry.module for page in PAGES.values() for entry in page.entries}
    packages = {module.rpartition(".")[0] for module in modules} - {""}
    return sorted(modules | packages, key=lambda module: (module.count("."), module))


def _find_base(error: type, exported_from: dict[type, str]) -> type | None:
    """Return the nearest base class that is exported too."""
    return next((base for base in error.__mro__[1:] if base in exported_from), None)


def _render_tree(error: type, exported_from: dict[type, str], indent: str) -> list[str]:
    """Return the list items of an exception and its subclasses."""
    built_in = next(base.__name__ for base in error.__mro__ if base.__module__ == "builtins")
    summary = inspect.cleandoc(error.__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    base = _find_base(error, exported_from)
    origin = ""
    if base is not None and exported_from[base] != exported_from[error]:
        origin = f", from `{exported_from[error]}`"
    lines = [f"{indent}- `{error.__name__}` (`{built_in}`{origin}): {summary}"]
    for subclass in sorted(exported_from, key=lambda subclass: subclass.__name__):
        if _find_base(subclass, exported_from) is error:
            lines += _render_tree(subclass, exported_from, f"{indent}  ")
    return lines
