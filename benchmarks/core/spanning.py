# SPDX-License-Identifier: Apache-2.0
"""Measure an empty `with span(...)` block, without handlers and with one no-op handler per event.

Without handlers, the baseline is an empty context manager between two clock reads. With handlers,
it is a hand-written context manager that emits the same events through the minimal dispatcher in
`executing`. All cases reuse prebuilt metadata.
"""

from __future__ import annotations

from itertools import count, repeat
from time import monotonic_ns, time_ns
from typing import TYPE_CHECKING, Any, Self

from benchmarks.core.executing import FLOOR_HANDLERS, floor, ignore
from benchmarks.harness import Baseline, Case
from heliograph import Telemetry

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from benchmarks.harness import Side

CONTEXT = "telemetry_span_context"


class EmptyContext:
    """A context manager that does nothing."""

    __slots__ = ()

    def __enter__(self) -> None:
        pass

    def __exit__(self, *exc: object) -> None:
        pass


def empty_context_loop(times: int) -> None:
    """Run the baseline for a span without handlers."""
    for _ in repeat(None, times):
        monotonic_ns()
        with EmptyContext():
            pass
        monotonic_ns()


next_context = count(1).__next__


class HandWrittenSpan:
    """A minimal context manager that implements one specific span.

    It emits the same events and payloads as `span()`, through the minimal dispatcher.
    """

    __slots__ = ("metadata", "started")
    started: int

    def __init__(self, metadata: Mapping[str, Any]) -> None:
        self.metadata = {**metadata, CONTEXT: next_context()}

    def __enter__(self) -> Self:
        self.started = monotonic_ns()
        floor(
            "benchmark.span.start",
            {"monotonic_time": self.started, "system_time": time_ns()},
            self.metadata,
        )
        return self

    def __exit__(self, exc_type: object, exc: object, traceback: object) -> None:
        ended = monotonic_ns()
        measurements = {"duration": ended - self.started, "monotonic_time": ended}
        if exc is None:
            floor("benchmark.span.stop", measurements, self.metadata)
        else:
            floor("benchmark.span.exception", measurements, {**self.metadata, "reason": exc})


def hand_written_loop(times: int) -> None:
    """Run the baseline for a span with a handler."""
    metadata = {"who": "x"}
    for _ in repeat(None, times):
        with HandWrittenSpan(metadata):
            pass


def span_loop(telemetry: Telemetry) -> Side:
    """Return a loop that opens and closes a span with prebuilt metadata."""
    span, metadata = telemetry.span, {"who": "x"}

    def side(times: int) -> None:
        for _ in repeat(None, times):
            with span("benchmark.span", metadata):
                pass

    return side


def cases() -> Iterator[Case]:
    """Yield the span cases."""
    yield Case(
        "with span(...), no handlers",
        span_loop(Telemetry()),
        [Baseline("empty context manager and two clock reads", empty_context_loop, 1.80)],
    )
    with_handlers = Telemetry()
    for end in ("start", "stop", "exception"):
        FLOOR_HANDLERS[f"benchmark.span.{end}"] = ((ignore, None),)
        with_handlers.attach(end, f"benchmark.span.{end}", ignore)
    yield Case(
        "with span(...), 1 handler",
        span_loop(with_handlers),
        [Baseline("hand-written context manager", hand_written_loop, 1.60)],
        times=10_000,
    )
