# SPDX-License-Identifier: Apache-2.0
"""A fake clock that advances only when a test tells it to, with sequential span contexts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from threading import Lock
from typing import Final

from heliograph._core.spans import set_sources
from heliograph._util.public_classes import set_module

NEW_YEAR_2026_NS: Final = 1_767_225_600_000_000_000
"""2026-01-01T00:00:00Z in nanoseconds since the epoch, which is easy to recognize in output."""


@set_module("heliograph.testing")
class FrozenClock:
    """A manually advanced monotonic clock and wall clock. `frozen_clock` installs one.

    It is thread-safe.

    Attributes:
        step_ns: How far both clocks advance after each read of the monotonic clock. With 0, only
            `advance` moves them.
    """

    step_ns: int

    def __init__(
        self, *, monotonic_ns: int = 0, time_ns: int = NEW_YEAR_2026_NS, step_ns: int = 0
    ) -> None:
        if step_ns < 0:
            raise ValueError(f"step_ns is {step_ns}; a monotonic clock can't go back")
        self.step_ns = step_ns
        self._monotonic_ns = monotonic_ns
        self._time_ns = time_ns
        self._lock = Lock()

    def monotonic_ns(self) -> int:
        """Return the fake `time.monotonic_ns`, and then advance by `step_ns`."""
        with self._lock:
            reading = self._monotonic_ns
            self._monotonic_ns += self.step_ns
            self._time_ns += self.step_ns
            return reading

    def time_ns(self) -> int:
        """Return the fake `time.time_ns`, in nanoseconds since the epoch."""
        return self._time_ns

    def advance(self, seconds: float = 0, *, ns: int = 0) -> None:
        """Advance both clocks by `seconds` plus `ns` nanoseconds.

        Raises:
            ValueError: The total is negative.
        """
        delta_ns = round(seconds * 1_000_000_000) + ns
        if delta_ns < 0:
            raise ValueError(f"can't advance by {delta_ns} ns: a monotonic clock can't go back")
        with self._lock:
            self._monotonic_ns += delta_ns
            self._time_ns += delta_ns

    def __repr__(self) -> str:
        return f"<frozen clock at {self._monotonic_ns} ns>"


@contextmanager
def frozen_clock(
    *, monotonic_ns: int = 0, time_ns: int = NEW_YEAR_2026_NS, step_ns: int = 0
) -> Iterator[FrozenClock]:
    """Freeze the clocks that heliograph reads, and number span contexts 1, 2, 3 and so on.

        with frozen_clock() as clock, capture() as events:
            with heliograph.span("shop.checkout"):
                clock.advance(0.25)

        assert events.one("shop.checkout.stop").measurements["duration"] == 250_000_000

    It applies to every dispatcher and thread in the process, and affects the timestamps of spans
    and failure events, and the backoff of quarantined handlers. Python's own clocks and timeouts
    are not affected. A nested call installs a new clock, and restores the outer one on exit.
    A span that is open when the block starts or ends, in any thread, gets a meaningless duration.

    Args:
        monotonic_ns: The initial value of the monotonic clock, in nanoseconds.
        time_ns: The initial value of the wall clock, in nanoseconds since the epoch.
        step_ns: How far each read of the monotonic clock advances both clocks. A span in which
            nothing else reads the clock has exactly this duration.

    Raises:
        ValueError: `step_ns` is negative.
    """
    clock = FrozenClock(monotonic_ns=monotonic_ns, time_ns=time_ns, step_ns=step_ns)
    before = set_sources(clock.monotonic_ns, clock.time_ns, count(1).__next__)
    try:
        yield clock
    finally:
        set_sources(*before)
