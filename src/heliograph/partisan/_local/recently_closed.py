# SPDX-License-Identifier: Apache-2.0
"""Remembers closed inboxes, because many applications close theirs shortly before they exit."""

from __future__ import annotations

import time
from typing import Final

_MAX_AGE_S: Final = 60.0
"""For how long the closing of an inbox counts as the start of a shutdown."""
_MAX_NAMES: Final = 10_000


class RecentlyClosed[T]:
    """A value for each name that was closed within the last minute."""

    def __init__(self) -> None:
        self._entries: dict[str, tuple[float, T]] = {}  # with their expiry, oldest first
        self._is_expiring = True

    def __contains__(self, name: str) -> bool:
        self._expire()
        return name in self._entries

    def add(self, name: str, value: T) -> None:
        """Remember a name, in place of any earlier entry."""
        self.discard(name)
        self._entries[name] = (time.monotonic() + _MAX_AGE_S, value)
        self._expire()

    def discard(self, name: str) -> None:
        """Forget a name."""
        self._entries.pop(name, None)

    def values(self) -> list[T]:
        """Return the values, oldest first."""
        self._expire()
        return [value for _, value in self._entries.values()]

    def stop_expiring(self) -> None:
        """Keep the current and future entries, because a shutdown may take over a minute."""
        self._expire()
        self._is_expiring = False

    def _expire(self) -> None:
        while self._is_expiring and self._entries:
            name, (expires_at, _) = next(iter(self._entries.items()))
            if expires_at > time.monotonic() and len(self._entries) <= _MAX_NAMES:
                return
            del self._entries[name]
