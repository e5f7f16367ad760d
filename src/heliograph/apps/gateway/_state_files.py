# SPDX-License-Identifier: Apache-2.0
"""Locates the state files that a gateway keeps across restarts."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

_MACHINE_ID_FILE: Final = Path("/etc/machine-id")
_STATE_SUFFIXES: Final = frozenset({".alarms", ".hours", ".kept", ".writes"})
"""The state that is named after the gateway file, and that a gateway can't regenerate."""
_CONFIG_SUFFIXES: Final = frozenset({".json", ".yaml", ".yml"})


def location_digest(file: Path) -> str:
    """Return a 16-digit hash of a file's absolute path and the machine ID."""
    try:
        machine = _MACHINE_ID_FILE.read_bytes()
    except OSError:  # containers often have no machine ID
        machine = b""
    return hashlib.sha256(machine + str(file.absolute()).encode()).hexdigest()[:16]


def state_file_path(directory: Path, name: str) -> Path:
    """Return the path of the state file `name` for a gateway file in `directory`.

    The file goes next to the gateway file or, under systemd, into `STATE_DIRECTORY`, because other
    directories are read-only for the service. An existing file next to the gateway file wins.
    """
    default_path = directory / name
    state_directory = _state_directory()
    # Unlike `Path.exists`, this doesn't raise if a parent directory is inaccessible.
    if state_directory is None or os.path.exists(default_path):  # noqa: PTH110
        return default_path
    return state_directory / name


def find_orphaned_state(file: Path, in_use: Collection[Path]) -> list[Path]:
    """Return the state files that are named after no gateway file in the directory of `file`.

    Args:
        file: A gateway file.
        in_use: The state files that it refers to, which may have any name.
    """
    paths = _list_directory(file.parent)
    if (state_directory := _state_directory()) is not None:
        paths |= _list_directory(state_directory)
    paths -= {Path(os.path.realpath(path.parent), path.name) for path in in_use}
    return sorted(
        path
        for path in paths
        if path.suffix in _STATE_SUFFIXES and not _has_gateway_file(file, path.stem)
    )


def _has_gateway_file(file: Path, stem: str) -> bool:
    candidates = (file.parent / f"{stem}{suffix}" for suffix in _CONFIG_SUFFIXES | {file.suffix})
    return any(map(os.path.exists, candidates))


def _list_directory(directory: Path) -> set[Path]:
    try:
        return set(Path(os.path.realpath(directory)).iterdir())
    except OSError:  # it doesn't exist yet, or belongs to another user
        return set()


def _state_directory() -> Path | None:
    first = os.environ.get("STATE_DIRECTORY", "").partition(":")[0]
    return Path(first) if first else None
