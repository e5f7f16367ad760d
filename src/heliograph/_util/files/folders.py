# SPDX-License-Identifier: Apache-2.0
"""Files in a folder and below it, without those that others have written."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_SKIPPED: Final = frozenset({"__pycache__", "node_modules", "site-packages", "build", "dist"})


def files_below(folder: Path, ending: str) -> Iterator[Path]:
    """Yield the files whose names end so, in the order of their paths.

    Hidden folders, virtual environments and folders of installed or built packages are left out.
    """
    for entry in sorted(folder.iterdir()):
        if entry.is_dir():
            hidden = entry.name.startswith(".") or entry.name in _SKIPPED
            if not hidden and not (entry / "pyvenv.cfg").exists():
                yield from files_below(entry, ending)
        elif entry.name.endswith(ending):
            yield entry
