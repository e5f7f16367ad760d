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
    found: dict[type, str] = {}
    for module in _modules():
        exported = importlib.import_module(module)
        for name in getattr(exported, "__all__", ()):
            value = getattr(exported, name)
            if inspect.isclass(value) and issubclass(value, Exception):
                found.setdefault(value, module)
    parts: dict[str, list[str]] = {}
    for each in sorted(found, key=lambda each: each.__name__):
        if _parent(each, found) is None:
            parts.setdefault(found[each], []).extend(_tree(each, found, ""))
    sections = [f"\n## From `{module}`\n\n" + "\n".join(parts[module]) for module in sorted(parts)]
    return HEAD + "\n".join(sections) + "\n"


def _modules() -> list[str]:
    """Return the documented modules and their packages, outermost first."""
    named = {entry.module for page in PAGES.values() for entry in page.entries}
    packages = {each.rpartition(".")[0] for each in named} - {""}
    return sorted(named | packages, key=lambda each: (each.count("."), each))


def _parent(error: type, found: dict[type, str]) -> type | None:
    return next((base for base in error.__mro__[1:] if base in found), None)


def _tree(error: type, found: dict[type, str], indent: str) -> list[str]:
    built_in = next(base.__name__ for base in error.__mro__ if base.__module__ == "builtins")
    brief = inspect.cleandoc(error.__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    above = _parent(error, found)
    home = "" if above is None or found[above] == found[error] else f", from `{found[error]}`"
    lines = [f"{indent}- `{error.__name__}` (`{built_in}`{home}): {brief}"]
    below = sorted((e for e in found if _parent(e, found) is error), key=lambda e: e.__name__)
    return lines + [line for each in below for line in _tree(each, found, f"{indent}  ")]
