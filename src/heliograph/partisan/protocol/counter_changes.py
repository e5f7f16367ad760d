# SPDX-License-Identifier: Apache-2.0
"""Computes the deltas of protocol counters between polls."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class Tally:
    """Tracks how much a set of counters has changed since the last poll.

    Args:
        statistics: The object that holds the counters.
        names: The attributes to track. Missing attributes are ignored.
    """

    def __init__(self, statistics: object, names: tuple[str, ...]) -> None:
        found = [name for name in names if hasattr(statistics, name)]
        self._statistics = statistics
        self._names = found
        # Repeat the first name, because `attrgetter` only returns a tuple for two or more.
        self._get: Callable[[object], tuple[int, ...]] | None
        self._get = attrgetter(*found, found[0]) if found else None
        self._before: tuple[int, ...] = () if self._get is None else self._get(statistics)

    def changes(self) -> list[tuple[str, int]]:
        """Return the name and delta of each counter that changed since the previous call."""
        if self._get is None:
            return []
        now = self._get(self._statistics)
        if now == self._before:
            return []
        before, self._before = self._before, now
        return [
            (name, after - was)
            for name, was, after in zip(self._names, before, now, strict=False)
            if after != was
        ]
