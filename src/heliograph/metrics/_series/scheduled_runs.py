# SPDX-License-Identifier: Apache-2.0
"""The gauges of a span's `schedule`, and the time that the process has spent on its jobs.

That time tells a job's own process from a worker. The former does little but run each of its jobs
once, so `HeliographServiceDown` ignores its exit. A worker idles or repeats its jobs, and only the
latest run of each job counts, so its uptime outgrows that time even if it is always busy.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from heliograph._core.spans import wall_clock
from heliograph._util.records import FrozenRecord
from heliograph.metrics._definitions import Definition


class _Run:
    def __init__(self, start_ns: int) -> None:
        self.start_ns = start_ns
        self.end_ns: int | None = None


# By span and `keep` values. The gauges' conditions limit these to the values in the catalogs.
_latest_runs: Final[dict[tuple[str, ...], _Run]] = {}


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class _RunTime(FrozenRecord):
    """A gauge's measurement function."""

    span: str
    keys: tuple[str, ...]
    is_start: bool

    def __call__(self, _measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> int:
        job = (self.span, *[str(metadata.get(key)) for key in self.keys])
        if self.is_start:
            _latest_runs[job] = _Run(time.monotonic_ns())
        elif run := _latest_runs.get(job):
            run.end_ns = time.monotonic_ns()
        # Every database stores whole seconds exactly, so rounding can't put a start after its end.
        return wall_clock() // 10**9


def record_run_times(definition: Definition, span: str, *, is_start: bool) -> Definition:
    """Return a copy of a schedule's gauge that records the current time, and tracks the runs."""
    keys = tuple(condition.key for condition in definition.keep)
    return replace(definition, measurement=_RunTime(span, keys, is_start))


def scheduled_time_ns() -> int | None:
    """Return the total duration of each job's latest run, or None if no job has started."""
    runs = _latest_runs.copy().values()
    if not runs:
        return None
    now_ns = time.monotonic_ns()
    return sum((run.end_ns or now_ns) - run.start_ns for run in runs)
