# SPDX-License-Identifier: Apache-2.0
"""Locate catalogs without loading them, which is left to `find`.

A catalog is built in, registered by an installed package, listed by the application, or embedded
in a generated module. Nothing here parses YAML, so the loader can use the registry to resolve
references between catalogs.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple
lazy from zipfile import Path as ZipPath

from heliograph._core.declared_catalogs import imported_catalogs
from heliograph._core.policy import declare_policy, record
from heliograph.catalog._discovery.installed_catalogs import (
    Installed,
    installed,
    is_path,
    not_installed_error,
)
from heliograph.catalog._discovery.project_settings import ProjectError, read_project
from heliograph.catalog._discovery.standalone_catalogs import Embedded, find_embedded
from heliograph.catalog.errors import UnknownCatalogError

type Source = Path | ZipPath | Embedded

CATALOGS_ENV_VAR: Final = "HELIOGRAPH_CATALOGS"
"""The environment variable that lists the application's own catalogs, separated by commas."""

_MAX_CACHED_NAMES: Final = 1000
_PROJECT_FILE: Final = "pyproject.toml"


class CatalogList(NamedTuple):
    """A list of the application's own catalogs."""

    source: str
    """`CATALOGS_ENV_VAR`, or the path of a pyproject.toml."""
    entries: Sequence[str]
    """The names and paths as they are listed. `resolve` returns what to load for each."""
    error: Exception | None = None
    """Why the list itself can't be read."""

    def remember(self, entry: str, file: str) -> None:
        """Record where an entry was read, so that it is found from any working directory."""
        locations = {entry: str(Path(file).absolute()) if is_path(entry) else entry}
        if self.source != CATALOGS_ENV_VAR:
            locations[_PROJECT_FILE] = self.source
        declare_policy({"locations": locations})


def resolve(entry: str) -> str:
    """Return a listed name or path, or the file that it meant before the directory changed."""
    location = record.policy.locations.get(entry, entry)
    with suppress(OSError):
        if Path(entry).samefile(location):
            return entry
    return location if os.path.isfile(location) else entry  # noqa: PTH113 - never raises


def listed_in_environment() -> list[str]:
    """Return the names and paths in `HELIOGRAPH_CATALOGS`."""
    names = os.environ.get(CATALOGS_ENV_VAR, "").split(",")
    return [name.strip() for name in names if name.strip()]


def catalog_lists(start: Path | None = None) -> Iterator[CatalogList]:
    """Yield the list in `HELIOGRAPH_CATALOGS` and then the project's, if they exist."""
    if names := listed_in_environment():
        yield CatalogList(CATALOGS_ENV_VAR, names)
    for file in _project_files(start):
        try:
            project = read_project(file)
        except (OSError, ProjectError) as error:
            yield CatalogList(str(file), (), error)
            return
        if project is not None:
            yield CatalogList(str(file), [str(settings.catalog) for settings in project.catalogs])
            return


def _project_files(start: Path | None) -> Iterator[Path]:
    """Yield the candidates for the project of `start`, or by default of the application.

    Services often start in another directory, such as /, or move there. Without the fallbacks to
    the main script and to the project that was read earlier, their events would be exported as
    undeclared.
    """
    for directory in _default_search_directories() if start is None else [start.absolute()]:
        yield from (parent / _PROJECT_FILE for parent in (directory, *directory.parents))
    if start is None and (earlier := record.policy.locations.get(_PROJECT_FILE)):
        yield Path(earlier)


def _default_search_directories() -> list[Path]:
    """Return the working directory, and those of the main script and of its symlink's target."""
    directories: list[Path] = []
    with suppress(OSError):  # the working directory was deleted, or is inaccessible
        directories.append(Path.cwd())
    if (file := getattr(sys.modules["__main__"], "__file__", None)) is not None:
        with suppress(OSError):  # a relative path also needs the working directory
            scripts = [Path(file).absolute(), Path(file).resolve()]
            directories += [script.parent for script in scripts if not _is_launcher(script)]
    return directories


def _is_launcher(script: Path) -> bool:
    """Return whether a script is an installed tool, whose location doesn't identify the project.

    A server such as uvicorn may be in another project's virtual environment, and heliograph's own
    command may be in its source tree.
    """
    directories = [Path(sys.prefix, name) for name in ("bin", "Scripts", "lib", "lib64")]
    directories.append(Path(__file__).parents[2])
    directories += [directory.resolve() for directory in directories]
    return any(script.is_relative_to(directory) for directory in directories)


def own_files(start: Path | None = None) -> list[Path]:
    """Return the existing catalog files in `HELIOGRAPH_CATALOGS` and in the project's settings."""
    entries = [resolve(entry) for listed in catalog_lists(start) for entry in listed.entries]
    return [Path(entry) for entry in filter(os.path.isfile, entries) if is_path(entry)]


def locate(name: str, start: Path | None = None) -> Installed | Path | Embedded:
    """Find a catalog by name: an installed one, the application's own, or a generated module's.

    Args:
        name: The name of a catalog, or of a package that contains a standalone module.
        start: A directory in the project. Defaults to the working directory.

    Raises:
        UnknownCatalogError: There is no such catalog.
    """
    if name in (registrations := installed()):
        return registrations[name]
    declaration = rf"""(?<!\w)catalog["']?\s*:\s*["']?{re.escape(name)}(?!\w)"""
    for file in own_files(start):
        if _contains(file, declaration):
            return file
    if (embedded := find_embedded(name)) is not None:
        return embedded
    raise UnknownCatalogError(
        [not_installed_error(name, [*{**registrations, **imported_catalogs()}])]
    )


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
    files += [entry.path for entry in installed().values() if entry.path is not None]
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
