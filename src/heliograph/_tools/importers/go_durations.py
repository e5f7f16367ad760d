# SPDX-License-Identifier: Apache-2.0
"""Parses Go duration strings, such as `1m30s`."""

from __future__ import annotations

import re
from typing import Any, Final

_UNITS: Final = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 1e-3, "us": 1e-6, "µs": 1e-6, "ns": 1e-9}
_PART: Final = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(h|ms|m|s|us|µs|ns)")


def seconds_in(duration: Any) -> float | None:
    """Return a duration in seconds, or None if it is not a valid duration string."""
    if not isinstance(duration, str) or not re.fullmatch(f"(?:{_PART.pattern})+", duration):
        return None
    return sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(duration))
