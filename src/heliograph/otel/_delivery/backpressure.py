# SPDX-License-Identifier: Apache-2.0
"""Bounded backpressure for threads that emit events faster than the exporter can encode them."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

_STALL_TIMEOUT_S: Final = 2.0
_MAX_WAIT_BUDGET_S: Final = 10.0
_BUDGET_REFILL_RATIO: Final = 0.01
# Blocked threads poll because `threading.Event` and `threading.Condition` use a lock. A signal
# handler that emits an event would deadlock if the thread it interrupted held that lock.
_POLL_INTERVAL_S: Final = 0.001


class WaitBudget:
    """The time for which all queues of a pipeline together may block emitting threads.

    Args:
        total_released: Returns the number of items that have left any of the queues.

    Attributes:
        total_at_stall: That number at the start of the last stall. While it is still the same, the
            collector hangs for every signal, so no other queue has to find that out by waiting.
    """

    def __init__(self, total_released: Callable[[], int]) -> None:
        self.total_released: Callable[[], int] = total_released
        self.total_at_stall: int = -1
        self.remaining_s: float = _MAX_WAIT_BUDGET_S
        self._accounted_until = time.monotonic()  # earlier time is already reflected in the budget

    def refill(self, now: float) -> None:
        """Account for the time until `now`, in which no thread has waited."""
        refilled_s = self.remaining_s + self._claim_elapsed(now) * _BUDGET_REFILL_RATIO
        self.remaining_s = min(_MAX_WAIT_BUDGET_S, refilled_s)

    def charge(self, now: float) -> None:
        """Account for the time until `now`, in which a thread has waited."""
        self.remaining_s -= self._claim_elapsed(now)

    def _claim_elapsed(self, now: float) -> float:
        """Return the seconds elapsed since any thread last called this method.

        There is no lock, because a forked child could inherit it in the locked state. At worst, two
        threads account for the same millisecond.
        """
        previous, self._accounted_until = self._accounted_until, now
        return max(0.0, now - previous)


class Backpressure:
    """Blocks emitting threads briefly so that the exporter can drain a full queue.

    A tight loop creates spans three times as fast as they can be encoded, so it eventually fills a
    queue of any size. Putting the emitting thread to sleep releases the GIL, which the exporter
    needs to catch up. Threads only block while the exporter is delivering, and within these limits:

    *   A wait times out if no item leaves the queue for two seconds. Further waits are skipped
        until the queue moves again. The other queues skip theirs until any queue moves, so an
        unresponsive collector costs two seconds in total.
    *   The waits of all queues share a budget of ten seconds, which refills at 1% of the time not
        spent waiting. A service that constantly emits more than its collector accepts therefore
        loses data rather than throughput. Time during which several threads wait is charged once.
    *   A thread that runs an event loop never blocks, because that would stall all of the loop's
        connections, timers and heartbeats.

    Args:
        is_delivering: Returns whether the exporter is currently able to drain the queue.
        budget: The budget that this queue shares with others.
    """

    def __init__(self, is_delivering: Callable[[], bool], budget: WaitBudget) -> None:
        self._is_delivering = is_delivering
        self._budget = budget
        self._released_at_stall = -1

    def wait(self, is_full: Callable[[], bool], released: Callable[[], int]) -> bool:
        """Block until a full queue has free capacity or one of the limits is reached.

        Args:
            is_full: Returns whether the queue is still full.
            released: Returns the total number of items that have left the queue.

        Returns:
            True if the queue has free capacity, False if the wait was skipped or abandoned.
        """
        budget = self._budget
        last_count = released()
        if last_count == self._released_at_stall or not self._is_delivering() or _in_event_loop():
            return False
        last_total = budget.total_released()
        if last_total == budget.total_at_stall:
            return False
        progress_at = now = time.monotonic()
        budget.refill(now)
        while is_full():
            if budget.remaining_s <= 0 or not self._is_delivering():
                return False
            if now - progress_at >= _STALL_TIMEOUT_S:
                self._released_at_stall = last_count
                budget.total_at_stall = last_total
                return False
            time.sleep(_POLL_INTERVAL_S)
            now = time.monotonic()
            budget.charge(now)
            if (count := released()) != last_count:
                last_count = count
                last_total = budget.total_released()
                progress_at = now
        return True


def _in_event_loop() -> bool:
    """Return whether the current thread is running an asyncio or Trio event loop."""
    # A library that has not been imported can't be running a loop, so there is no need to load it.
    trio: Any = sys.modules.get("trio")
    asyncio: Any = sys.modules.get("asyncio")
    # The modules may be partially initialized if another thread is still importing them.
    if hasattr(trio, "lowlevel"):
        with suppress(RuntimeError):  # outside a loop; `in_trio_run` would need Trio 0.29
            trio.lowlevel.current_trio_token()
            return True
    return hasattr(asyncio, "_get_running_loop") and asyncio._get_running_loop() is not None
