# SPDX-License-Identifier: Apache-2.0
"""Measure the CPU use of other processes during a benchmark, on Linux.

The load average describes the previous minute and includes waiting processes, so it is not used.
Instead, the CPU time of this process and its children is subtracted from the total in `/proc/stat`.
"""

from __future__ import annotations

import ctypes
import os
import resource
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

__all__ = ["QUIET", "Bystander", "Others", "adopt_orphans", "percent"]

QUIET = 0.05
"""The fraction of all CPUs that other processes may use before a run counts as noisy."""

# The columns are user, nice, system, idle, iowait, irq, softirq and steal. All except idle and
# iowait count, so time stolen by the hypervisor is attributed to other processes.
_BUSY = (0, 1, 2, 5, 6, 7)
_TICKS = os.sysconf("SC_CLK_TCK")
_PR_SET_CHILD_SUBREAPER = 36
_ORPHAN_TIMEOUT_S = 2.0


def _busy() -> float | None:
    """Return the busy seconds of all CPUs since boot, or `None` if unknown."""
    try:
        numbers = Path("/proc/stat").read_text("ascii").partition("\n")[0].split()[1:]
    except OSError:
        return None
    return sum(int(numbers[at]) for at in _BUSY) / _TICKS


def _ours() -> float:
    """Return the CPU seconds of this process and of its children that have exited."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(each.ru_utime + each.ru_stime for each in used)


@contextmanager
def adopt_orphans() -> Iterator[None]:
    """Count descendants that outlive their parent, such as Chromium's renderers, as our own.

    The kernel only attributes a process's CPU time to the ancestor that waits for it. On exit, this
    therefore reaps all children, so the block must not leave any whose exit status is needed.
    """
    if sys.platform != "linux":
        yield
        return
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        deadline = time.monotonic() + _ORPHAN_TIMEOUT_S
        with suppress(ChildProcessError):  # no child is left
            while time.monotonic() < deadline:
                if not os.waitpid(-1, os.WNOHANG)[0]:
                    time.sleep(0.01)
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


class Others:
    """The CPU use of other processes since this object was created."""

    def __init__(self) -> None:
        self._began, self._busy, self._ours = time.monotonic(), _busy(), _ours()

    def share(self) -> float | None:
        """Return the fraction of all CPUs that other processes used, or `None` if unknown.

        Children that are still running count as other processes.
        """
        busy = _busy()
        if busy is None or self._busy is None:
            return None
        took = (busy - self._busy) - (_ours() - self._ours)
        # The total is counted in ticks and is less precise, so the difference can be negative.
        return max(0.0, took / ((time.monotonic() - self._began) * (os.cpu_count() or 1)))


def percent(share: float | None) -> str:
    """Format a fraction as a percentage."""
    return "unknown" if share is None else f"{100 * share:.1f} %"


@dataclass
class Bystander:
    """A thread that detects stalls of the machine by recording its late wake-ups.

    The thread only sleeps, so a late wake-up means that it was not scheduled. The same stall may
    explain other delays at that time.

    Args:
        late: The delay in seconds above which a wake-up counts as a stall.

    Attributes:
        longest: The longest delay, in seconds.
        stalls: The due time and the actual time of each late wake-up, on the monotonic clock.
    """

    late: float
    longest: float = 0.0
    stalls: list[tuple[float, float]] = field(default_factory=list)
    _ended: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def __enter__(self) -> Self:
        self._thread = threading.Thread(target=self._sleep, daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._ended.set()
        assert self._thread is not None
        self._thread.join()

    def _sleep(self) -> None:
        nap = min(0.1, self.late)
        due = time.monotonic() + nap
        while not self._ended.wait(max(0.0, due - time.monotonic())):
            now = time.monotonic()
            self.longest = max(self.longest, now - due)
            if now - due > self.late:
                self.stalls.append((due, now))
            due = now + nap

    def stalled(self, began: float, ended: float) -> bool:
        """Return whether a stall overlaps the given interval."""
        return any(due <= ended and woken >= began for due, woken in self.stalls)
