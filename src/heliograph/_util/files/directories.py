# SPDX-License-Identifier: Apache-2.0
"""Recursive search for a project's own files, skipping dependencies and build output."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Final
lazy from pathlib import Path

_DEPENDENCIES_AND_CACHES: Final = frozenset({"__pycache__", "node_modules", "site-packages"})
_BUILD_OUTPUT: Final = frozenset({"build", "dist"})
_ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")


def files_below(directory: Path, pattern: str) -> Iterator[Path]:
    """Yield the files under a directory whose names match a glob pattern, sorted by path.

    Hidden files and directories, virtual environments, and installed or built packages are skipped.
    """
    for path in sorted(directory.iterdir()):
        if path.name.startswith("."):
            continue
        if path.is_dir():
            if _is_source_directory(path):
                yield from files_below(path, pattern)
        elif fnmatchcase(path.name, pattern):
            yield path


def _is_source_directory(path: Path) -> bool:
    if path.name in _BUILD_OUTPUT:  # unless it is a package, or part of one
        return (path / "__init__.py").exists() or (path.parent / "__init__.py").exists()
    if path.name in _DEPENDENCIES_AND_CACHES:
        return False
    return not any((path / marker).exists() for marker in _ENVIRONMENT_MARKERS)
