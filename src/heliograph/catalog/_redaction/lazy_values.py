# SPDX-License-Identifier: Apache-2.0
"""Keep the reading of a lazy value from causing telemetry that reads it again.

Converting an ORM's object can run a query. That query's span and log records would convert the same
object, until the recursion limit, so they only get the values that can't be lazy.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

INERT_TYPES: Final = frozenset({str, bytes, int, float, bool})
"""The types whose conversion runs none of the application's code."""

_is_reading: Final = ContextVar("heliograph_is_reading_values", default=False)
is_reading: Final = _is_reading.get
"""Return whether the caller runs inside `read_guarded`."""


def read_guarded[T](read: Callable[..., T], *arguments: Any) -> T:
    """Call a function that converts the application's values."""
    with _is_reading.set(True):
        return read(*arguments)
