# SPDX-License-Identifier: Apache-2.0
"""Read the metadata of installed distributions, skipping those that have none.

An interrupted installation or removal can leave a `.dist-info` directory without its `METADATA`.
Reading a field of it raises a `FileNotFoundError`.
"""

from __future__ import annotations

import re
from importlib.metadata import Distribution, distributions


def read_field(distribution: Distribution | None, field: str) -> list[str]:
    """Return the values of a metadata field, or an empty list if they can't be read."""
    if distribution is None:
        return []
    try:
        return distribution.metadata.get_all(field) or []
    except OSError, ValueError:  # the latter if the file isn't UTF-8
        return []


def distribution_name(distribution: Distribution | None) -> str | None:
    """Return a distribution's name, or None if it can't be read."""
    return next(iter(read_field(distribution, "Name")), None)


def installed_version(name: str) -> str | None:
    """Return a distribution's version, or None if it isn't installed."""
    for distribution in distributions(name=name):
        if versions := read_field(distribution, "Version"):
            return versions[0]
    return None


def normalize_name(requirement: str) -> str:
    """Return the normalized distribution name at the start of a requirement."""
    name = re.split(r"[^\w.-]", requirement, maxsplit=1)[0]
    return re.sub(r"[-_.]+", "-", name).lower()
