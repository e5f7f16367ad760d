# SPDX-License-Identifier: Apache-2.0
"""Adapt docstrings for autodoc, so that the source needs no reStructuredText markup."""

from __future__ import annotations

import re
import sys
from typing import Any

from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

# An indented block after an unindented paragraph.
EXAMPLE = re.compile(r"(?m)^(\S.*\n\n)(?= {4})")
# Lowercase names aren't linked, because a parameter often has the same name as a function.
CLASS_OR_QUALIFIED_NAME = re.compile(r"(?<![\w`])`(?:[A-Z]|heliograph\.)[\w.]+`")


def find_constant_docstring(name: str, value: Any) -> list[str]:
    """Return the docstring of a constant, which autodoc misses if the constant is re-exported."""
    for module_name, module in list(sys.modules.items()):
        if module_name.startswith("heliograph") and vars(module).get(name) is value:
            docstrings = ModuleAnalyzer.for_module(module.__name__).find_attr_docs()
            if ("", name) in docstrings:
                return docstrings["", name]
    return []


def add_markup(
    _app: Sphinx, what: str, name: str, value: Any, _options: object, lines: list[str]
) -> None:
    """Mark indented examples as code blocks, and class names as links."""
    if what in {"data", "function"}:
        lines[:] = find_constant_docstring(name.rpartition(".")[2], value) or lines
    if what in {"attribute", "data", "property"} and lines and lines[0]:
        lines[0] = f": {lines[0]}"  # napoleon takes the text before the first colon for a type
    text = EXAMPLE.sub(r"\1::\n\n", "\n".join(lines))
    text = re.sub(r"(`\w+`)s\b", r"\1\\ s", text)  # markup can't end inside a plural
    lines[:] = CLASS_OR_QUALIFIED_NAME.sub(r":py:obj:\g<0>", text).split("\n")


def setup(app: Sphinx) -> None:
    """Register the hook to run before napoleon's."""
    app.connect("autodoc-process-docstring", add_markup, priority=400)
