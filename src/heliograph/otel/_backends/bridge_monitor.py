# SPDX-License-Identifier: Apache-2.0
"""The self-monitoring that every bridge has, whichever backend it uses."""

from __future__ import annotations

import threading
import time
from collections import Counter

from heliograph._util.servers import master_age_ns
from heliograph.events import OTEL_RUNNING, OTEL_SCHEDULED, OTEL_SPANS, OTEL_UNUSABLE
from heliograph.metrics._series.scheduled_runs import scheduled_time_ns
from heliograph.otel._bridge_parts import BridgeParts


class BridgeMonitor:
    """Emits a bridge's uptime, its open spans and the number of items that it couldn't convert."""

    def __init__(self, parts: BridgeParts) -> None:
        self._parts = parts
        # Workers report their master's uptime, so that recycling doesn't look like a crash loop.
        self._started_ns = time.monotonic_ns() - master_age_ns()
        self.restart()

    def restart(self) -> None:
        """Leave the items that are counted so far to the parent process."""
        self._lock = threading.RLock()
        self._reported_unusable = Counter(self._parts.unusable())

    def report(self) -> None:
        # The generated handles belong to the default dispatcher, so only their names are used.
        execute = self._parts.telemetry.execute
        execute(OTEL_SPANS.name, {"open": self._parts.open_spans()})
        execute(OTEL_RUNNING.name, {"uptime": time.monotonic_ns() - self._started_ns})
        if (scheduled_ns := scheduled_time_ns()) is not None:
            execute(OTEL_SCHEDULED.name, {"scheduled_time": scheduled_ns})
        with self._lock:
            totals = Counter(self._parts.unusable())
            increases = totals - self._reported_unusable
            self._reported_unusable = totals
        for (signal, reason), count in increases.items():
            execute(OTEL_UNUSABLE.name, {"count": count}, {"signal": signal, "reason": reason})
