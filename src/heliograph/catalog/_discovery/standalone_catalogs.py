# SPDX-License-Identifier: Apache-2.0
"""Discovery of the catalogs that are embedded in generated modules.

A typed module declares its catalog on import, and a standalone one when it is first used. Before
that, the catalog is found among the imported modules, or read from the source of a package without
importing it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, Final
lazy import ast

from heliograph._core.declared_catalogs import imported_catalogs, is_catalog, is_pickled
from heliograph._core.module_policy import CATALOG_VARIABLE
from heliograph.catalog._discovery.installed_catalogs import package_directories

type Embedded = dict[str, Any]
"""The catalog data of a generated module."""

MAX_SEARCHED_FILES: Final = 5000
"""The maximum number of Python files of one package that are searched for a generated module."""

_STANDALONE_MARKER: Final = b"--standalone"
_HEADER_SIZE_BYTES: Final = 4096


def find_embedded(name: str) -> Embedded | None:
    """Return the imported catalog with this name, or else the catalog in the package `name`.

    The package's own version of a catalog takes precedence over a pickled one.
    """
    imported = imported_catalogs().get(name)
    if imported is not None and not is_pickled(imported):
        return imported
    first = None
    for data in _search_package(name):
        if data["catalog"] == name:
            return data
        first = first or data
    return imported or first


def _search_package(package: str) -> Iterator[Embedded]:
    if not all(part.isidentifier() for part in package.split(".")):
        return
    for directory in package_directories(package, modules=False) or ():
        for file in sorted(islice(Path(directory).rglob("*.py"), MAX_SEARCHED_FILES)):
            with suppress(OSError, SyntaxError, ValueError):  # not a module that heliograph wrote
                yield from _read_embedded(file, package)


def _read_embedded(file: Path, package: str) -> Iterator[Embedded]:
    # An application may have many typed modules, so its name only stands for its namesake.
    typed_marker = f"`heliograph catalog python` from the catalog {package} ".encode()
    with file.open("rb") as source:
        header = source.read(_HEADER_SIZE_BYTES)
        is_candidate = _STANDALONE_MARKER in header or typed_marker in header
        statements = ast.parse(header + source.read()).body if is_candidate else []
    for statement in statements:
        match statement:
            case (
                ast.AnnAssign(target=ast.Name(name), value=ast.Dict() as value)
                | ast.Assign(targets=[ast.Name(name)], value=ast.Dict() as value)
            ) if name == CATALOG_VARIABLE and is_catalog(data := ast.literal_eval(value)):
                yield data
            case ast.Expr(ast.Call(ast.Name("declare"), [ast.Dict() as value])) if is_catalog(
                data := ast.literal_eval(value)
            ):
                yield data
