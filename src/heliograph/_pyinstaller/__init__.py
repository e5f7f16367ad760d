# SPDX-License-Identifier: Apache-2.0
"""The entry point through which PyInstaller finds heliograph's hook."""

from __future__ import annotations

from pathlib import Path

__all__ = ["hook_folders"]


def hook_folders() -> list[str]:
    """Return the directories that contain PyInstaller hooks."""
    return [str(Path(__file__).parent)]
