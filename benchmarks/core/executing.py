# SPDX-License-Identifier: Apache-2.0
"""Measure `execute()` with 0, 1 and 10 handlers, and the `if event.handlers` guard.

The dispatch cases reuse one payload and call no-op handlers, so they measure only the dispatch.
Their baselines are a minimal hand-written dispatcher and a blinker signal with the same number of
receivers. If blinker is not installed, its rows are reported as not measured.

The guard case emits an event that has no handlers. It compares checking `event.handlers` first,
which skips building the payload, with building the payload and calling `execute()` unconditionally.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib.util import find_spec
from itertools import repeat
from typing import TYPE_CHECKING, Any

from benchmarks.harness import Baseline, Case, Row, measure
from heliograph import EMPTY, Telemetry

if TYPE_CHECKING:
    from collections.abc import Iterator

    from blinker import Signal

    from benchmarks.harness import Effort, Side

Payload = Mapping[str, Any]


def ignore(event: str, measurements: Payload, metadata: Payload, config: Any) -> None:
    """Handle an event by doing nothing."""


FLOOR_HANDLERS: dict[str, tuple[tuple[Callable[..., object], Any], ...]] = {}


def floor(event: str, measurements: Payload, metadata: Payload = EMPTY) -> None:
    """Dispatch an event with minimal work: one lookup, and one call in a `try` per handler."""
    handlers = FLOOR_HANDLERS.get(event)
    if handlers:
        for handler, config in handlers:
            try:
                handler(event, measurements, metadata, config)
            except Exception:
                pass


def execute_loop(execute: Callable[..., None], event: str) -> Side:
    """Return a loop that calls `execute` with a prebuilt payload."""
    measurements, metadata = {"count": 1}, {"who": "x"}

    def side(times: int) -> None:
        for _ in repeat(None, times):
            execute(event, measurements, metadata)

    return side


def blinker_loop(signal: Signal) -> Side:
    """Return a loop that sends the same payload through blinker, without a sender."""
    measurements, metadata = {"count": 1}, {"who": "x"}
    send = signal.send

    def side(times: int) -> None:
        for _ in repeat(None, times):
            send(measurements=measurements, metadata=metadata)

    return side


def create_signal(receivers: int) -> Signal:
    """Create a blinker signal with the given number of no-op receivers."""
    import blinker

    signal = blinker.Signal()
    for _ in range(receivers):

        def receive(sender: object, **payload: object) -> None:
            """Do nothing. Each receiver is a new function, because blinker ignores duplicates."""

        signal.connect(receive, weak=False)
    return signal


class Socket:
    """The connection state from which the guard case builds its payload."""

    def __init__(self) -> None:
        self.node = "sender@127.0.0.1"
        self.peer = "receiver@127.0.0.1"
        self.channel = "default"
        self.frame = b"frame" * 20


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the dispatch cases and the guard case."""
    has_blinker = find_spec("blinker") is not None
    telemetry = Telemetry()
    for count, threshold, blinker_threshold in ((0, 1.60, 0.38), (1, 1.50, 0.12), (10, 1.50, 0.09)):
        event = f"benchmark.handlers{count}"
        for number in range(count):
            telemetry.attach((event, number), event, ignore)
        if count:
            FLOOR_HANDLERS[event] = ((ignore, None),) * count
        plural = "" if count == 1 else "s"
        name = f"execute(), {count or 'no'} handler{plural}"
        blinker_name = f"blinker, {count or 'no'} receiver{plural}"
        baselines = [Baseline("floor (minimal dispatcher)", execute_loop(floor, event), threshold)]
        if has_blinker:
            send = blinker_loop(create_signal(count))
            baselines.append(Baseline(blinker_name, send, blinker_threshold))
        ours = execute_loop(telemetry.execute, event)
        measured = list(measure(Case(name, ours, baselines, times=80_000 // (1 + count)), effort))
        yield from measured
        if not has_blinker:
            yield Row(name, measured[0].ours, blinker_name, None, None, blinker_threshold)

    sent = telemetry.event("partisan.socket.send")
    socket = Socket()
    execute = telemetry.execute

    def guarded(times: int) -> None:
        for _ in repeat(None, times):
            if sent.handlers:
                sent.execute(
                    {"count": 1, "bytes": len(socket.frame)},
                    {"node": socket.node, "peer": socket.peer, "channel": socket.channel},
                )

    def unguarded(times: int) -> None:
        for _ in repeat(None, times):
            execute(
                "partisan.socket.send",
                {"count": 1, "bytes": len(socket.frame)},
                {"node": socket.node, "peer": socket.peer, "channel": socket.channel},
            )

    case = Case(
        "event skipped by an `if event.handlers` guard",
        guarded,
        [Baseline("build the payload and call execute()", unguarded, 0.10)],
        times=40_000,
    )
    yield from measure(case, effort)
