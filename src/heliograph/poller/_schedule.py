# SPDX-License-Identifier: Apache-2.0
"""Drift-free periodic scheduling with jitter, and the clock that a poller waits on."""

from __future__ import annotations

import asyncio
import time
from abc import abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from heliograph._util.public_classes import set_module

MIN_RUN_GAP_NS: Final = 3_000_000
"""Minimum gap between two runs in nanoseconds. Many time series databases only store one sample per
millisecond, and timers can fire up to 1.5 ms early."""


@set_module("heliograph.poller")
class Clock(Protocol):
    """The time source of a poller, which tests can replace."""

    @abstractmethod
    def now(self) -> int:
        """Return the monotonic time in nanoseconds."""

    @abstractmethod
    async def wait(self, until: int | None, future: asyncio.Future[Any] | None = None) -> None:
        """Wait until a deadline passes or a future is done, whichever happens first.

        Args:
            until: The deadline in nanoseconds, or None to only wait for the future.
            future: The future. This method must neither cancel it nor retrieve its result.
        """


@set_module("heliograph.poller")
class MonotonicClock:
    """The default `Clock`, which uses `time.monotonic_ns` and the running loop's timers."""

    def now(self) -> int:
        """Return `time.monotonic_ns()`."""
        return time.monotonic_ns()

    async def wait(self, until: int | None, future: asyncio.Future[Any] | None = None) -> None:
        """Wait until a deadline passes or a future is done, whichever happens first."""
        delay = None if until is None else max(0, until - self.now()) / 1e9
        if future is not None:
            await asyncio.wait((future,), timeout=delay)
        elif delay is not None:
            await asyncio.sleep(delay)


@set_module("heliograph.poller")
@dataclass(slots=True)
class Schedule:
    """Computes the deadlines of one measurement, without reading a clock.

    Each deadline is a whole number of periods after `start`, plus random jitter. Slow runs and
    jitter therefore don't accumulate as drift. Deadlines that pass during a long run are skipped.

    Attributes:
        start: The time of the first tick in nanoseconds.
        period: The interval between ticks in nanoseconds.
        spread: The maximum jitter in nanoseconds, which must be less than `period`.
        random: Returns a random number in the range [0, 1).
    """

    start: int
    period: int
    spread: int
    random: Callable[[], float]
    _line: int = -1  # index of the last tick that was scheduled

    def next(self, now: int) -> int:
        """Return the next deadline, which may be up to `spread` before `now`."""
        # The first tick whose jitter window is still open. The double negation rounds up.
        first_open = -((self.start + self.spread - now) // self.period)
        self._line = max(self._line + 1, first_open)
        return self.start + self._line * self.period + int(self.random() * self.spread)
