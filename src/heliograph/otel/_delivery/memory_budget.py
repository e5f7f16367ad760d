# SPDX-License-Identifier: Apache-2.0
"""Limits the memory of a queue of spans or log records while its sender is stalled.

The threads that add items also measure them, because a collector that hangs blocks the sender's
thread. Nothing is measured while the export works.
"""

from __future__ import annotations

from _thread import RLock
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from heliograph.otel._delivery.item_sizes import measure_item

# The items that were queued before an outage are measured in steps of a few milliseconds, so that
# no single call holds up an event loop.
_MAX_ITEMS_PER_CHECK: Final = 256


class MemoryBudget:
    """Tracks the sizes of the items at the front of a queue, measuring each of them once.

    The sender removes items without a lock, so that it never waits for the application. If it does
    so during a check, a few items are charged the size of a later one until they leave the queue.

    Args:
        items: The queue's items, oldest first, including those in flight.
        max_bytes: The total size at which the queue is full.
    """

    def __init__(self, items: Sequence[Any], max_bytes: int) -> None:
        self._items = items
        self._max_bytes = max_bytes
        self._sizes: deque[int] = deque()
        self._total_bytes = 0
        self._removed = 0
        # The lock is reentrant because a signal handler or a finalizer may end a span mid-check.
        self._lock = RLock()

    def is_exhausted(self, removed: int) -> bool:
        """Return whether the queued items have used up the budget.

        Args:
            removed: The total number of items that have left the front of the queue.
        """
        with self._lock, suppress(IndexError):  # the sender has removed the remaining items
            self._forget_removed(removed)
            self._measure_new()
        return self._total_bytes >= self._max_bytes

    def _forget_removed(self, removed: int) -> None:
        if removed > self._removed:
            count = min(removed - self._removed, len(self._sizes))
            self._removed = removed
            for _ in range(count):
                self._total_bytes -= self._sizes.popleft()

    def _measure_new(self) -> None:
        for _ in range(min(len(self._items) - len(self._sizes), _MAX_ITEMS_PER_CHECK)):
            size = measure_item(self._items[len(self._sizes)])
            self._sizes.append(size)
            self._total_bytes += size
