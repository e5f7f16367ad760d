# SPDX-License-Identifier: Apache-2.0
"""Compares the versions of an embedded catalog that meet in one process."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import groupby
from typing import Any, Final

_SECTIONS: Final = ("fields", "events", "spans", "metrics")


def is_newer(catalog: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Return whether a catalog has a higher version, or the same one with additional names.

    During development, a catalog often grows without getting a new version.
    """
    version = _precedence(catalog["version"])
    other_version = _precedence(other["version"])
    if version != other_version:
        return version > other_version
    return any(catalog[section].keys() - other[section].keys() for section in _SECTIONS)


def sensitive_keys(catalog: Mapping[str, Any]) -> set[str]:
    """Return the keys of a catalog's sensitive fields, except those of public context fields."""
    sensitive: set[str] = set()
    public_context: set[str] = set()
    for name, field in catalog["fields"].items():
        if field.get("sensitivity") == "sensitive":
            sensitive.add(field.get("key", name))
        elif field.get("context"):
            public_context.add(field.get("key", name))
    return sensitive - public_context


def _precedence(version: object) -> tuple[list[int], bool, list[tuple[int, int, str]]]:
    """Return the sort key of a semantic version. It never raises, even for an invalid one."""
    release, _, prerelease = str(version).partition("+")[0].partition("-")
    identifiers = [
        (0, int(part), "") if part.isdecimal() else (1, 0, part) for part in prerelease.split(".")
    ]
    runs = groupby(release, str.isdecimal)  # `re` would slow down the core's import
    numbers = [int("".join(digits)) for is_number, digits in runs if is_number]
    return numbers, not prerelease, identifiers
