# SPDX-License-Identifier: Apache-2.0
"""A set of timers that are replaced and canceled by key."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from heliograph.partisan._transport.loops import Loop, Timer


class Timers[K]:
    """The pending timers, at most one per key. Iteration yields the keys, oldest first."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._pending: dict[K, Timer] = {}

    def __contains__(self, key: K) -> bool:
        return key in self._pending

    def __iter__(self) -> Iterator[K]:
        return iter(self._pending)

    def __len__(self) -> int:
        return len(self._pending)

    def set(self, key: K, deadline: float, call: Callable[[], object]) -> None:
        """Schedule a callback at a monotonic time in nanoseconds, replacing the key's timer."""
        self.cancel(key)
        self._pending[key] = self._loop.call_at(deadline, partial(self._fire, key, call))

    def cancel(self, key: K) -> None:
        """Cancel the key's timer, if it has one."""
        timer = self._pending.pop(key, None)
        if timer is not None:
            timer.cancel()

    def cancel_all(self) -> None:
        """Cancel every pending timer."""
        for key in list(self._pending):
            self.cancel(key)

    def _fire(self, key: K, call: Callable[[], object]) -> None:
        self._pending.pop(key, None)
        call()
