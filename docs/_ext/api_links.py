# SPDX-License-Identifier: Apache-2.0
"""Add the links that Sphinx can't resolve by itself in an offline build."""

from __future__ import annotations

import builtins
import sys

from docutils import nodes
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

from heliograph import Telemetry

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


def unscope_builtins(_app: Sphinx, doctree: nodes.document) -> None:
    """Keep a built-in such as `type` from linking to an attribute with the same name."""
    for reference in doctree.findall(pending_xref):
        if reference["reftarget"] in BUILTIN_PAGES:
            for scope in ("refspecific", "py:module", "py:class"):
                reference.delattr(scope)


def qualify_exceptions(_app: Sphinx, doctree: nodes.document) -> None:
    """Look up a raised exception in the enclosing packages, since several have a `DecodeError`."""
    for reference in doctree.findall(pending_xref):
        package = reference.get("py:module") if reference["reftype"] == "exc" else None
        while package:
            if error := getattr(sys.modules[package], reference["reftarget"], None):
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


def find_core_functions(_app: Sphinx, module_name: str) -> tuple[str, dict[str, object]] | None:
    """Tell viewcode that functions such as `execute` are methods of the default dispatcher."""
    if module_name != Telemetry.__module__:
        return None
    analyzer = ModuleAnalyzer.for_module(module_name)
    tags = analyzer.find_tags()
    methods = {name.removeprefix("Telemetry."): lines for name, lines in tags.items()}
    return analyzer.code, methods | tags


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("doctree-read", unscope_builtins)
    app.connect("doctree-read", qualify_exceptions)
    app.connect("missing-reference", link_standard_type)
    app.connect("viewcode-find-source", find_core_functions)
