# SPDX-License-Identifier: Apache-2.0
"""Recursive search for a project's own files, skipping dependencies and build output."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_SKIPPED: Final = frozenset({"__pycache__", "node_modules", "site-packages", "build", "dist"})


def files_below(folder: Path, ending: str) -> Iterator[Path]:
    """Yield the files under a directory whose names have the given suffix, sorted by path.

    Hidden directories, virtual environments, and installed or built packages are skipped.
    """
    for entry in sorted(folder.iterdir()):
        if entry.is_dir():
            hidden = entry.name.startswith(".") or entry.name in _SKIPPED
            if not hidden and not (entry / "pyvenv.cfg").exists():
                yield from files_below(entry, ending)
        elif entry.name.endswith(ending):
            yield entry
