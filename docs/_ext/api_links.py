# SPDX-License-Identifier: Apache-2.0
"""Add the links that Sphinx can't resolve by itself in an offline build."""

from __future__ import annotations

import builtins
import inspect
import sys

from docutils import nodes
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

import heliograph

# viewcode can't locate those that are the default dispatcher's methods or closures.
CORE_FUNCTIONS = {
    name: value
    for name in heliograph.__all__
    if inspect.isroutine(value := getattr(heliograph, name))
}
# The modules whose classes are on a page that is named after the module.
STANDARD_MODULES = {
    "collections",
    "collections.abc",
    "contextlib",
    "datetime",
    "decimal",
    "fractions",
    "ipaddress",
    "logging",
    "os",
    "pathlib",
    "random",
    "ssl",
    "typing",
}
BUILTIN_PAGES = {
    "None": "constants",
    **dict.fromkeys(["bool", "float", "int", "object", "type"], "functions"),
    **dict.fromkeys(["bytearray", "bytes", "memoryview", "str"], "stdtypes"),
    **dict.fromkeys(["dict", "frozenset", "list", "range", "set", "tuple"], "stdtypes"),
    **{name: "exceptions" for name in vars(builtins) if name.endswith(("Error", "Exception"))},
}


def require_exact_types(_app: Sphinx, doctree: nodes.document) -> None:
    """Keep a type from linking to an unrelated class or attribute that has the same name."""
    for reference in doctree.findall(pending_xref):
        if reference["reftype"] == "class":
            reference.delattr("refspecific")
        if reference["reftarget"] in BUILTIN_PAGES:
            for scope in ("py:module", "py:class"):
                reference.delattr(scope)


def qualify_exceptions(_app: Sphinx, doctree: nodes.document) -> None:
    """Look up a raised exception in the enclosing packages, since several have a `DecodeError`."""
    for reference in doctree.findall(pending_xref):
        package = reference.get("py:module") if reference["reftype"] == "exc" else None
        while package:
            module = sys.modules.get(f"{package}.errors", sys.modules[package])
            if error := getattr(module, reference["reftarget"], None):
                reference["reftarget"] = f"{error.__module__}.{error.__name__}"
                break
            package = package.rpartition(".")[0]


def link_standard_type(
    _app: Sphinx, _env: object, reference: pending_xref, text: nodes.Element
) -> nodes.reference | None:
    """Link to Python's documentation, for which intersphinx would download an inventory."""
    name = reference["reftarget"]
    module_name = name.rpartition(".")[0]
    page = module_name if module_name in STANDARD_MODULES else BUILTIN_PAGES.get(name)
    if page is None:
        return None
    url = f"https://docs.python.org/3/library/{page}.html#{name}"
    return nodes.reference("", "", text, refuri=url)


def find_core_module(_app: Sphinx, module_name: str, name: str) -> str | None:
    """Return the module that defines a core function."""
    if module_name == "heliograph" and name in CORE_FUNCTIONS:
        return CORE_FUNCTIONS[name].__globals__["__name__"]
    return None


def find_core_functions(app: Sphinx, module_name: str) -> tuple[str, dict[str, object]] | None:
    """Return a module's source and the lines of its definitions, if it has core functions."""
    tags = {}
    for name, function in CORE_FUNCTIONS.items():
        if find_core_module(app, "heliograph", name) == module_name:
            lines, start = inspect.getsourcelines(function)
            tags[name] = ("def", start, start + len(lines) - 1)
    if not tags:
        return None
    analyzer = ModuleAnalyzer.for_module(module_name)
    return analyzer.code, analyzer.find_tags() | tags


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("doctree-read", require_exact_types)
    app.connect("doctree-read", qualify_exceptions)
    app.connect("missing-reference", link_standard_type)
    app.connect("viewcode-follow-imported", find_core_module)
    app.connect("viewcode-find-source", find_core_functions)
