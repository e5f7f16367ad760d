# SPDX-License-Identifier: Apache-2.0
"""Locate catalogs without loading them, which is left to `find`.

A catalog is built in, registered by an installed package, listed by the application, or embedded
in a standalone module. Nothing here parses YAML, so the loader can use the registry to resolve
references between catalogs.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from heliograph.catalog import project_settings
from heliograph.catalog.errors import UnknownCatalogError
from heliograph.catalog.installed_catalogs import installed, is_path, not_installed_error
from heliograph.catalog.standalone_catalogs import find_embedded, imported_catalogs

if TYPE_CHECKING:
    from collections.abc import Container, Iterator
    from zipfile import Path as ZipPath

    from heliograph.catalog.installed_catalogs import Installed
    from heliograph.catalog.project_settings import Project
    from heliograph.catalog.standalone_catalogs import Embedded

    Source: TypeAlias = Path | ZipPath | Embedded

CATALOGS_ENV_VAR: Final = "HELIOGRAPH_CATALOGS"
"""The environment variable that lists the application's own catalogs, separated by commas."""

_MAX_CACHED_NAMES: Final = 1000


def listed_in_environment() -> list[str]:
    """Return the names and paths in `HELIOGRAPH_CATALOGS`."""
    names = os.environ.get(CATALOGS_ENV_VAR, "").split(",")
    return [name.strip() for name in names if name.strip()]


def find_project(start: Path | None = None) -> Project | None:
    """Find the project of `start`, or by default of the working directory or the main script.

    Services often start in another directory, such as /. Without the fallback to the main script,
    their events would be exported as undeclared, including the fields that are marked as sensitive.

    Raises:
        ProjectError: The project's settings are invalid.
    """
    file = getattr(sys.modules["__main__"], "__file__", None)
    if (found := project_settings.find(start)) is not None or file is None or start is not None:
        return found
    # A launcher script such as uvicorn may be in another project's virtual environment, and
    # heliograph's own command may be in its source tree.
    launchers = (Path(sys.prefix), Path(__file__).parents[1])
    is_launcher = any(Path(file).is_relative_to(each) for each in launchers)
    return None if is_launcher else project_settings.find(Path(file).parent)


def own_files(start: Path | None = None) -> list[Path]:
    """Return the existing catalog files in `HELIOGRAPH_CATALOGS` and in the project's settings."""
    files = [Path(each) for each in listed_in_environment() if is_path(each)]
    with suppress(OSError, project_settings.ProjectError):  # reported when the project is loaded
        if (project := find_project(start)) is not None:
            files += [each.catalog for each in project.catalogs]
    return [file for file in files if file.is_file()]


def locate(name: str, start: Path | None = None) -> Installed | Path | Embedded:
    """Find a catalog by name: an installed one, the application's own, or a standalone module's.

    Args:
        name: The name of a catalog, or of a package that contains a standalone module.
        start: A directory in the project. Defaults to the working directory.

    Raises:
        UnknownCatalogError: There is no such catalog.
    """
    if name in (known := installed()):
        return known[name]
    declaration = rf"""(?<!\w)catalog["']?\s*:\s*["']?{re.escape(name)}(?!\w)"""
    for file in own_files(start):
        if _contains(file, declaration):
            return file
    if (embedded := find_embedded(name)) is not None:
        return embedded
    raise UnknownCatalogError([not_installed_error(name, [*{**known, **imported_catalogs()}])])


def sources_of_namespace(namespace: str, directory: Path | None = None) -> Iterator[Source]:
    """Yield the catalogs that may declare events whose first segment is `namespace`.

    Files are searched as text, which is much faster than loading them.

    Args:
        namespace: The first segment of an event name.
        directory: The directory of the catalog that refers to such an event, if there is one.
    """
    files: list[Path | ZipPath] = []
    if directory is not None:
        files += [*own_files(directory), directory / f"{namespace}.yaml"]
    files += [each.path for each in installed().values() if each.path is not None]
    declaration = rf"""(?<![\w.]){re.escape(namespace)}(\.[\w.]+)?["']?\s*:"""
    yield from (file for file in files if _contains(file, declaration))
    imported = imported_catalogs()
    for data in imported.values():
        if any(name.partition(".")[0] == namespace for name in (*data["events"], *data["spans"])):
            yield data
    if namespace not in imported and (embedded := find_embedded(namespace)) is not None:
        yield embedded


class OtherLibraries:
    """The names of the installed catalogs and standalone modules, which are looked up on demand."""

    def __init__(self, besides: Container[str]) -> None:
        self._besides = besides
        self._installed = installed()
        self._find_embedded = lru_cache(_MAX_CACHED_NAMES)(find_embedded)

    def __contains__(self, name: Any) -> bool:
        if name in self._besides:
            return False
        return name in self._installed or self._find_embedded(name) is not None


def _contains(file: Path | ZipPath, pattern: str) -> bool:
    try:
        return re.search(pattern, file.read_bytes().decode(errors="replace")) is not None
    except OSError:
        return False
