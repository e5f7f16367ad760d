# SPDX-License-Identifier: Apache-2.0
"""Sample the resource usage of a process from `/proc` (Linux only).

CPU time and the thread count come from `stat`, the resident set size (RSS) from `statm`, and the
number of open file descriptors from `fd`. Child processes are not included.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

__all__ = ["Sample", "processor", "sample", "slope"]

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_SIZE = os.sysconf("SC_PAGE_SIZE")
_MIB = 2**20


@dataclass(frozen=True)
class Sample:
    """The resource usage of a process at one point in time.

    Attributes:
        at: Time of the sample, in seconds on the monotonic clock.
        processor: Cumulative CPU time (user and system), in seconds.
        memory: Resident set size, in MiB.
        files: Number of open file descriptors.
        threads: Number of threads.
    """

    at: float
    processor: float
    memory: float
    files: int
    threads: int


def sample(pid: int) -> Sample | None:
    """Sample a process, or return None if it doesn't exist."""
    directory = Path("/proc") / str(pid)
    try:
        # Skip the command name, which may itself contain spaces and parentheses.
        fields = (
            (directory / "stat").read_text(encoding="ascii", errors="replace").rpartition(")")[2]
        )
        pages = (directory / "statm").read_text(encoding="ascii").split()[1]
        files = sum(1 for _ in (directory / "fd").iterdir())
    except OSError:
        return None
    rest = fields.split()
    return Sample(
        at=time.monotonic(),
        processor=(int(rest[11]) + int(rest[12])) / _TICKS_PER_S,
        memory=int(pages) * _PAGE_SIZE / _MIB,
        files=files,
        threads=int(rest[17]),
    )


def slope(points: Sequence[tuple[float, float]]) -> float:
    """Return the least-squares slope of `(x, y)` points, or 0 if it is undefined."""
    if len(points) < 2:
        return 0.0
    mean_x = sum(x for x, _ in points) / len(points)
    mean_y = sum(y for _, y in points) / len(points)
    sum_of_squares = sum((x - mean_x) ** 2 for x, _ in points)
    if not sum_of_squares:
        return 0.0
    return sum((x - mean_x) * (y - mean_y) for x, y in points) / sum_of_squares


def processor(samples: Sequence[Sample]) -> float:
    """Return the mean CPU usage between the first and last sample, as a fraction of one core."""
    first, last = samples[0], samples[-1]
    return (last.processor - first.processor) / (last.at - first.at)
