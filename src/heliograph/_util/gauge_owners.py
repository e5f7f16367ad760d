# SPDX-License-Identifier: Apache-2.0
"""Lets a source of events, such as a poll, end the gauge series whose latest value it has set."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Protocol
from weakref import WeakSet


class GaugeTable(Protocol):
    """Stores gauges, and notes the `current_owner` of each series."""

    def watch(self, event: str) -> None:
        """Make sure to notice who emits this event next."""

    def end_owned(self, owner: GaugeOwner) -> None:
        """Remove the series whose latest value is this owner's."""


gauge_tables: Final[WeakSet[GaugeTable]] = WeakSet()
_owner: Final[ContextVar[GaugeOwner | None]] = ContextVar("heliograph_gauge_owner", default=None)


class GaugeOwner:
    """Owns the gauge series that are set within `claiming`, until something else sets them."""

    is_claiming: bool = False

    @contextmanager
    def claiming(self, event: str) -> Iterator[None]:
        """Claim what this context sets. Only the series of `event` are taken over from others."""
        for table in gauge_tables:
            table.watch(event)
        _owner.set(self)
        self.is_claiming = True
        try:
            yield
        finally:
            self.is_claiming = False  # also for the tasks that have inherited the context

    def end_series(self) -> None:
        """Remove this owner's series. The next value recreates each one."""
        for table in gauge_tables:
            table.end_owned(self)


def current_owner() -> GaugeOwner | None:
    """Return the owner of a gauge series that is set now."""
    owner = _owner.get()
    return owner if owner is not None and owner.is_claiming else None
