# SPDX-License-Identifier: Apache-2.0
"""Computes the deltas of protocol counters between polls."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter


class Tally:
    """Tracks how much a set of counters has changed since the last poll.

    Args:
        statistics: The object that holds the counters.
        names: The attributes to track. Missing attributes are ignored.
    """

    def __init__(self, statistics: object, names: tuple[str, ...]) -> None:
        self._statistics = statistics
        self._names = [name for name in names if hasattr(statistics, name)]
        self._read_counters: Callable[[object], tuple[int, ...]] | None = None
        if self._names:
            # Repeat the first name, because `attrgetter` only returns a tuple for two or more.
            self._read_counters = attrgetter(*self._names, self._names[0])
        self._previous_values: tuple[int, ...] = (
            () if self._read_counters is None else self._read_counters(statistics)
        )

    def changes(self) -> list[tuple[str, int]]:
        """Return the name and delta of each counter that changed since the previous call."""
        if self._read_counters is None:
            return []
        values = self._read_counters(self._statistics)
        previous_values = self._previous_values
        if values == previous_values:
            return []
        self._previous_values = values
        return [
            (name, value - previous)
            for name, previous, value in zip(self._names, previous_values, values, strict=False)
            if value != previous
        ]
