# SPDX-License-Identifier: Apache-2.0
"""Discovery of installed catalogs.

The built-in catalogs are in the `catalogs` directory, which is inside the package in a wheel and
at the root of the source tree in an editable install. Other packages register theirs as entry
points:

    [project.entry-points."heliograph.catalogs"]
    shop = "shop:catalog.yaml"

The value names a package and a file in that package's directory. Python rejects slashes and hyphens
in it. Discovery doesn't import the package.
"""

from __future__ import annotations

import importlib.util
import os
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Final, NamedTuple
lazy from zipfile import Path as ZipPath
lazy from zipfile import is_zipfile

from heliograph._util.distributions import distribution_name
from heliograph._util.files.problems import FileProblem, did_you_mean

OWN: Final = "heliograph"
"""The `origin` of the built-in catalogs."""

GROUP: Final = "heliograph.catalogs"
"""The entry-point group in which packages register their catalogs."""


class Installed(NamedTuple):
    """An installed catalog, or a broken registration of one."""

    name: str
    origin: str
    """Either `heliograph`, or the distribution's name and the entry point's value."""
    path: Path | ZipPath | None = None
    fault: FileProblem | None = None
    """The reason why the catalog can't be loaded by name, if any."""


def built_in_catalogs() -> dict[str, Installed]:
    """Return the catalogs that ship with heliograph, by name."""
    directory = resolve_zip_path(builtin_folder())
    built_in_files: list[Path | ZipPath] = [*directory.iterdir()] if directory.is_dir() else []
    return {
        path.stem: Installed(path.stem, OWN, path)
        for path in sorted(built_in_files, key=lambda path: path.name)
        if path.suffix == ".yaml"
    }


def installed() -> Mapping[str, Installed]:
    """Return all installed catalogs by name, built-in ones first, including broken ones."""
    by_name = built_in_catalogs()
    registered = sorted(entry_points(group=GROUP), key=lambda point: (point.name, point.value))
    for point in registered:
        entry = _resolve_entry_point(point)
        if point.name not in by_name:
            by_name[point.name] = entry
        elif by_name[point.name].fault is not None or by_name[point.name].path != entry.path:
            origin = by_name[point.name].origin
            # Keep the path of a built-in catalog, because heliograph still needs it internally.
            path = by_name[point.name].path if origin == OWN else None
            message = (
                f"two installed catalogs are named {point.name!r}: one from {origin} and one from"
            )
            fix = "uninstall one of them, or load them by their paths"
            problem = FileProblem(f"{message} {entry.origin}", None, fix)
            by_name[point.name] = Installed(point.name, origin, path, problem)
    return by_name


@cache  # a daemon that drops its privileges may no longer be able to read the installation
def builtin_folder(package: Path | None = None) -> Path:
    """Return the directory of the built-in catalogs, given the `heliograph` package directory."""
    if package is None:
        package = Path(__file__).parents[2]
    bundled_directory = package / "catalogs"
    if resolve_zip_path(bundled_directory).is_dir():
        return bundled_directory
    return package.parents[1] / "catalogs"


def resolve_zip_path(path: Path) -> Path | ZipPath:
    """Return `path`, or the equivalent `zipfile.Path` if it points into a zip archive (zipapp)."""
    if path.exists():
        return path
    archive = next((parent for parent in path.parents if parent.exists()), path)
    if not archive.is_file():
        return path
    if not is_zipfile(archive):
        return path
    inner = path.relative_to(archive).as_posix()
    directory = ZipPath(archive, f"{inner}/")
    return directory if directory.exists() else ZipPath(archive, inner)


def _resolve_entry_point(point: EntryPoint) -> Installed:
    distribution = distribution_name(point.dist) or "an unknown distribution"
    origin = f"{distribution} ({point.value})"

    def broken(message: str, fix: str) -> Installed:
        text = f"catalog {point.name!r} of {origin}: {message}"
        return Installed(point.name, origin, fault=FileProblem(text, None, fix))

    package = point.module
    name = point.attr
    if not name:
        return broken("not of the form package:file.yaml", "correct its entry point")
    directories = package_directories(package)
    if directories is None:
        return broken(f"no package named {package!r}", "reinstall or correct the distribution")
    for directory in directories:
        if (path := resolve_zip_path(Path(directory) / name)).is_file():
            return Installed(point.name, origin, path)
    return broken(
        f"file {name!r} not found in the package",
        "add it to the package data; setuptools excludes YAML files by default",
    )


def package_directories(package: str, *, modules: bool = True) -> Iterable[str] | None:
    """Return a package's directories without importing it, or None if it doesn't exist.

    With `modules`, the result for a module that is not a package is the directory that contains it.
    """
    top, *inner = package.split(".")
    spec: ModuleSpec | None
    try:
        spec = importlib.util.find_spec(top)
        for part in inner:
            if spec is None or spec.submodule_search_locations is None:
                return None
            # With its full name, a namespace package would need its parent to be imported.
            spec = PathFinder.find_spec(part, list(spec.submodule_search_locations))
    except ImportError, ValueError:  # not a valid module name
        return None
    if spec is None:
        return None
    if spec.submodule_search_locations is not None:
        return list(spec.submodule_search_locations)
    return [str(Path(spec.origin).parent)] if modules and spec.has_location and spec.origin else []


def is_path(name_or_path: str | os.PathLike[str]) -> bool:
    """Return whether `load` treats the argument as a path rather than a catalog name."""
    if not isinstance(name_or_path, str):
        return True
    separators = [separator for separator in (os.sep, os.altsep) if separator]
    return name_or_path.endswith((".yaml", ".yml")) or any(
        separator in name_or_path for separator in separators
    )


def not_installed_error(name: str, installed_names: Collection[str]) -> FileProblem:
    """Build the error for a catalog name that is not installed."""
    listed = (
        f"installed catalogs: {', '.join(installed_names)}"
        if installed_names
        else "no catalogs are installed"
    )
    fix = did_you_mean(
        name, installed_names, f"{listed}; a path must end in .yaml or contain a slash"
    )
    if os.path.isfile(f"{name}.yaml"):  # noqa: PTH113 - Path.is_file raises for a long name
        fix = f"to load the file, use {name}.yaml"
    return FileProblem(f"no catalog {name!r} is installed", None, fix)
