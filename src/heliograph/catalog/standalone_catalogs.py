# SPDX-License-Identifier: Apache-2.0
"""Discovery of the catalogs that are embedded in standalone modules.

A standalone module only declares its catalog when it is first used. Before that, the catalog is
found among the imported modules, or read from the source of a package without importing it.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from itertools import islice
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeGuard

from heliograph._core import declared_catalogs
from heliograph.catalog.installed_catalogs import package_directories

if TYPE_CHECKING:
    from collections.abc import Iterator

Embedded: TypeAlias = dict[str, Any]
"""The catalog data of a standalone module."""

MAX_SEARCHED_FILES: Final = 5000
"""The maximum number of Python files of one package that are searched for a standalone module."""

_VARIABLE: Final = "_CATALOG"
_KEYS: Final = frozenset({"catalog", "version", "fields", "events", "spans", "metrics"})
_MARKER: Final = b"--standalone"
_HEADER_SIZE_BYTES: Final = 4096


def imported_catalogs() -> dict[str, Embedded]:
    """Return the catalogs of the standalone modules that are already imported, by name."""
    catalogs = {name: dict(data) for name, data in declared_catalogs.declared.copy().items()}
    for module in sys.modules.copy().values():
        # Accessing an attribute of a subclass could trigger a lazy import.
        if type(module) is ModuleType and _is_catalog(data := vars(module).get(_VARIABLE)):
            catalogs.setdefault(data["catalog"], data)
    return catalogs


def register_imported() -> None:
    """Add the imported modules to the policy, including those imported before heliograph."""
    for catalog in imported_catalogs().values():
        declared_catalogs.register_embedded(catalog)


def find_embedded(name: str) -> Embedded | None:
    """Return the imported catalog with this name, or else the catalog in the package `name`."""
    if (imported := imported_catalogs().get(name)) is not None:
        return imported
    first = None
    for data in _search_package(name):
        if data["catalog"] == name:
            return data
        first = first or data
    return first


def _is_catalog(data: Any) -> TypeGuard[Embedded]:
    return type(data) is dict and data.keys() >= _KEYS and isinstance(data["catalog"], str)


def _search_package(package: str) -> Iterator[Embedded]:
    if not all(part.isidentifier() for part in package.split(".")):
        return
    for directory in package_directories(package, modules=False) or ():
        for file in sorted(islice(Path(directory).rglob("*.py"), MAX_SEARCHED_FILES)):
            with suppress(OSError, SyntaxError, ValueError):  # not a module that heliograph wrote
                yield from _read_embedded(file)


def _read_embedded(file: Path) -> Iterator[Embedded]:
    import ast  # slow to import

    with file.open("rb") as source:
        header = source.read(_HEADER_SIZE_BYTES)
        statements = ast.parse(header + source.read()).body if _MARKER in header else []
    for statement in statements:
        match statement:
            case (
                ast.AnnAssign(target=ast.Name(name), value=ast.Dict() as value)
                | ast.Assign(targets=[ast.Name(name)], value=ast.Dict() as value)
            ) if name == _VARIABLE and _is_catalog(data := ast.literal_eval(value)):
                yield data
