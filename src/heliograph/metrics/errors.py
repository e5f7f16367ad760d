# SPDX-License-Identifier: Apache-2.0
"""Exceptions for invalid metric definitions and for directories that workers can't share."""

from __future__ import annotations

__all__ = [
    "DefinitionError",
]


class DefinitionError(ValueError):
    """A metric definition is invalid. The message names the metric, the problem and the fix."""


class DirectoryError(Exception):
    """The directory can't be shared. The message names it, the problem and the fix."""
