# SPDX-License-Identifier: Apache-2.0
"""Write the page of all exceptions: `python -m tests.docs.exceptions`. `make generated` does so."""

from __future__ import annotations

import importlib
import inspect
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "reference" / "exceptions.md"
HEAD = """\
# Exceptions

All exceptions that heliograph raises, as a tree. `except` with one of them also catches those
below it. Parentheses name the built-in exception that each derives from: `except ValueError` and
`except TimeoutError` work, too.
"""


def page() -> str:
    """The page, made from the exceptions that the modules of the Python interface export."""
    found: dict[type, str] = {}
    for module in modules():
        exported = importlib.import_module(module)
        for name in getattr(exported, "__all__", ()):
            value = getattr(exported, name)
            if inspect.isclass(value) and issubclass(value, Exception):
                found.setdefault(value, module)
    parts: dict[str, list[str]] = {}
    for each in sorted(found, key=lambda each: each.__name__):
        if parent(each, found) is None:
            parts.setdefault(found[each], []).extend(tree(each, found, ""))
    sections = [f"\n## From `{module}`\n\n" + "\n".join(parts[module]) for module in sorted(parts)]
    return HEAD + "\n".join(sections) + "\n"


def modules() -> list[str]:
    """What the pages of the Python interface document, and the packages around it; those first."""
    pages = (ROOT / "docs" / "reference" / "api").glob("*.md")
    text = "\n".join(each.read_text(encoding="utf-8") for each in pages)
    named = set(re.findall(r"automodule:: ([\w.]+)", text))
    packages = {each.rpartition(".")[0] for each in named} - {""}
    return sorted(named | packages, key=lambda each: (each.count("."), each))


def parent(error: type, found: dict[type, str]) -> type | None:
    return next((base for base in error.__mro__[1:] if base in found), None)


def tree(error: type, found: dict[type, str], indent: str) -> list[str]:
    built_in = next(base.__name__ for base in error.__mro__ if base.__module__ == "builtins")
    brief = inspect.cleandoc(error.__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    above = parent(error, found)
    home = "" if above is None or found[above] == found[error] else f", from `{found[error]}`"
    lines = [f"{indent}- `{error.__name__}` (`{built_in}`{home}): {brief}"]
    below = sorted((e for e in found if parent(e, found) is error), key=lambda e: e.__name__)
    return lines + [line for each in below for line in tree(each, found, f"{indent}  ")]
