# SPDX-License-Identifier: Apache-2.0
"""Locates the state files that a gateway keeps across restarts."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final

_MACHINE_ID_FILE: Final = Path("/etc/machine-id")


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
    state_directory = os.environ.get("STATE_DIRECTORY", "").partition(":")[0]
    # Unlike `Path.exists`, this doesn't raise if a parent directory is inaccessible.
    if not state_directory or os.path.exists(default_path):  # noqa: PTH110
        return default_path
    return Path(state_directory) / name
