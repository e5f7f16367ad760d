# SPDX-License-Identifier: Apache-2.0
"""Tracks which top-level packages are application code.

A service that is installed with pip is in `site-packages`, so its paths look like a library's.
"""

from __future__ import annotations

import sys
from typing import Final

_NEVER_APPLICATION: Final = frozenset({"heliograph", "opentelemetry"})
packages: Final[set[str]] = set()
"""The packages that set up telemetry in this process, or that `heliograph collect` started."""


def register_caller() -> None:
    """Register the package of the calling function's caller as application code."""
    caller = sys._getframe(1).f_back  # `inspect` is slow to import
    names = {} if caller is None else caller.f_globals
    # Under `python -m`, the module's name is `__main__`.
    package = str(names.get("__package__") or names.get("__name__")).partition(".")[0]
    packages.update({package} - _NEVER_APPLICATION)
