# SPDX-License-Identifier: Apache-2.0
"""Finds the metrics that are defined in code, but have been passed to no reporter."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from heliograph.metrics._definitions import Definition

_MAX_NAMES: Final = 10_000


class UnrecordedMetrics:
    """Tracks metrics by name, because a definition may be copied, or created more than once."""

    def __init__(self) -> None:
        self._events: dict[str, tuple[str, ...]] = {}
        """Each metric's events, or none once it has been recorded or reported."""

    def note_defined(self, definition: Definition) -> None:
        if len(self._events) < _MAX_NAMES:
            self._events.setdefault(definition.name, definition.events)

    def note_recorded(self, definitions: Iterable[Definition]) -> None:
        for definition in definitions:
            if definition.name in self._events or len(self._events) < _MAX_NAMES:
                self._events[definition.name] = ()

    def take(self, is_missed: Callable[[str], bool]) -> list[str]:
        """Return the metrics that have missed one of their events. Each is only returned once."""
        names = [
            name for name, events in self._events.copy().items() if any(map(is_missed, events))
        ]
        self._events.update(dict.fromkeys(names, ()))
        return names

    def clear(self) -> None:
        """Forget all metrics, as tests need to."""
        self._events.clear()


unrecorded: Final = UnrecordedMetrics()
