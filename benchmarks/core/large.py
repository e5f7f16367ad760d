# SPDX-License-Identifier: Apache-2.0
"""Measure how the dispatcher scales to 100,000 events and 10,000 handlers.

The first case executes an event with one handler on that large dispatcher, and on a dispatcher with
10 events and 10 handlers. The other two measure the total time to attach 10,000 handlers to a new
dispatcher, either to separate events or all to the same event.
"""

from __future__ import annotations

from statistics import median
from typing import TYPE_CHECKING

from benchmarks.core.executing import execute_loop, ignore
from benchmarks.harness import Baseline, Case, Row, measure, run
from heliograph import Telemetry

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort

EVENT_COUNT = 100_000
HANDLER_COUNT = 10_000


def create_dispatcher(events: int, handlers: int) -> Telemetry:
    """Create a dispatcher with `events` events, and assign `handlers` handlers round-robin."""
    telemetry = Telemetry()
    names = [f"benchmark.event{number}" for number in range(events)]
    for name in names:
        telemetry.event(name)
    for number in range(handlers):
        telemetry.attach(number, names[number % events], ignore)
    return telemetry


def rows(effort: Effort) -> Iterator[Row]:
    """Compare dispatch on a large and a small dispatcher, then measure `attach()`."""
    events, handlers = effort.times(EVENT_COUNT), effort.times(HANDLER_COUNT)
    # The executed event has one handler on both dispatchers.
    small, large = create_dispatcher(10, 10), create_dispatcher(events, handlers)
    yield from measure(
        Case(
            f"execute() with {events:,} events and {handlers:,} handlers registered",
            execute_loop(large.execute, "benchmark.event0"),
            [
                Baseline(
                    "10 events and 10 handlers",
                    execute_loop(small.execute, "benchmark.event0"),
                    1.60,
                )
            ],
            times=40_000,
        ),
        effort,
    )

    def attach(count: int) -> None:
        telemetry = Telemetry()
        for number in range(count):
            telemetry.attach(number, f"benchmark.event{number}", ignore)

    def attach_to_one(count: int) -> None:
        telemetry = Telemetry()
        for number in range(count):
            telemetry.attach(number, "benchmark.event", ignore)

    # These cases are slow, so they run for at most seven rounds.
    for side, target in ((attach, "separate events"), (attach_to_one, "the same event")):
        elapsed = median(run(side, handlers) for _ in range(min(effort.rounds, 7)))
        yield Row(f"attach {handlers:,} handlers to {target}", elapsed, None, None, None, None)
