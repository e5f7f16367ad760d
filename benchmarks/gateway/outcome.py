# SPDX-License-Identifier: Apache-2.0
"""The results of a soak test.

`soak` fills them in from process samples and logs, and `report` compares them with the thresholds.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from benchmarks.gateway.judging import Fault, MessageStats, ReadingStats, Run
from benchmarks.gateway.watching import Sample

__all__ = ["SoakResult"]


@dataclass
class SoakResult:
    """The measurements of one soak test, before any threshold is applied."""

    seconds: float
    seed: int
    period: float
    """Polling interval, in seconds."""
    faults: list[Fault] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)
    crashes: list[str] = field(default_factory=list)
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    idle_samples: list[tuple[float, int, int]] = field(default_factory=list)
    """`(time, file descriptors, asyncio tasks)` of the stable gateway, sampled between faults."""
    emitted: Counter[str] = field(default_factory=Counter)
    """Spans and log events that should have been exported by runs that were not killed, by kind."""
    delivered: Counter[str] = field(default_factory=Counter)
    """How many of `emitted` reached the collector, by kind."""
    undelivered: Counter[str] = field(default_factory=Counter)
    """How many of `emitted` did not reach the collector, by span or event name."""
    lost_to_kill: Counter[str] = field(default_factory=Counter)
    """Spans and log events of killed runs that did not reach the collector, by kind."""
    events: Counter[str] = field(default_factory=Counter)
    dropped: int = 0
    messages: MessageStats = field(default_factory=MessageStats)
    values: ReadingStats = field(default_factory=ReadingStats)
    alarms: tuple[int, int] = (0, 0)
    """Expected and actual alarm deliveries."""
    others: float | None = None
    """Fraction of total CPU capacity used by other processes, or None if unknown."""
    longest_stall: float = 0.0
    """Maximum wake-up latency of an idle thread, in seconds."""
    stalled: int = 0
    """Unexplained missed readings that coincided with a late wake-up of the idle thread."""
