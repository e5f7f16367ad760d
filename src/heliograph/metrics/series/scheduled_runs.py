# SPDX-License-Identifier: Apache-2.0
"""The measurement of a scheduled span's gauges, and the time that the process spends in one."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

from heliograph.spans import SPAN_CONTEXT, wall_clock


class ScheduledRuns:
    """A measurement function: the current time. Calling it twice for an event is harmless.

    It returns whole seconds, which every database stores exactly, so that rounding can't put a
    run's start after its end.
    """

    def __init__(self) -> None:
        self._started_ns: dict[object, int] = {}
        self._ended_runs_ns = 0

    def __call__(self, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> int:
        context = metadata.get(SPAN_CONTEXT)
        if "duration" not in measurements:
            self._started_ns[context] = time.monotonic_ns()
        elif (started_ns := self._started_ns.pop(context, None)) is not None:
            self._ended_runs_ns += time.monotonic_ns() - started_ns
        return wall_clock() // 10**9

    def total_ns(self) -> int:
        """Return the duration of all runs so far, including the unfinished ones."""
        now_ns = time.monotonic_ns()
        return self._ended_runs_ns + sum(now_ns - each for each in [*self._started_ns.values()])


SCHEDULED_RUNS: Final = ScheduledRuns()
