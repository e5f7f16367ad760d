# SPDX-License-Identifier: Apache-2.0
"""Checks the number that `flush` returns against the messages that a node has dropped."""

import math
import time
from dataclasses import dataclass


@dataclass
class Flush:
    started_at: float
    ended_at: float = math.inf


class FlushOracle:
    """The flushes and the dropped `ack=True` messages of one incarnation."""

    def __init__(self, check):
        self._check = check
        self._flushes = []
        self._drop_times = []

    def on_drop(self):
        self._drop_times.append(time.monotonic())

    def on_start(self):
        self._flushes.append(Flush(time.monotonic()))
        return self._flushes[-1]

    def on_return(self, flush, result, missing_count, timeout):
        """Check a result, given the number of awaited messages that have not arrived."""
        flush.ended_at = time.monotonic()
        self._check(result >= missing_count, "flush-returns-early", f"{missing_count} missing")
        others = [other for other in self._flushes if other is not flush]
        # Of several concurrent flushes, any may report a drop.
        unreported_since = max((other.ended_at for other in others), default=0)
        earlier_drops = self._count_drops(unreported_since, flush.started_at)
        is_complete = result >= missing_count + earlier_drops
        self._check(is_complete, "flush-forgets-drops", f"{result} after {earlier_drops} drops")
        if flush.ended_at - flush.started_at < timeout:
            finished = [other for other in others if other.ended_at < flush.started_at]
            reported_until = max((other.started_at for other in finished), default=0)
            drops = self._count_drops(reported_until, flush.ended_at)
            self._check(result <= drops, "flush-overcounts", f"{result} after {drops} drops")

    def _count_drops(self, start, end):
        return sum(start < dropped_at < end for dropped_at in self._drop_times)
