# SPDX-License-Identifier: Apache-2.0
"""Runs a scenario on virtual time, and checks the invariants that apply to every component.

Every call ends, no task outlives the scenario, every span that starts also ends, and no exception
is logged or escapes unless the harness expects it.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import time
import traceback
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import heliograph
from tests.scenarios.scenario import Scenario, Violations
from tests.support.seeds import seeded
from tests.support.virtual_time import run_in_virtual_time, stall_loop

MAX_CPU_TIME_S = 30
MAX_VIRTUAL_TIME_S = 20_000
# The start is fixed, because polls align to the clock and it affects the rounding of deadlines.
START_MONOTONIC_NS = 10**12
START_TIME_NS = 18 * 10**17


class BusyLoop(KeyboardInterrupt):
    """A scenario has exceeded its CPU time. Event loops let this base class propagate."""


class Simulation:
    """One run of a scenario.

    A subclass defines `main`, which calls `run_steps`, and a coroutine `do_ACTION` for each action.
    Any step can be delayed with the options `wait` (in seconds) and `turns` (of the event loop).
    The setting `tick` is the clock's resolution in seconds.
    """

    def __init__(self, scenario: Scenario) -> None:
        self.settings = scenario.settings
        self.steps = scenario.steps
        self.violations: Violations = {}
        self._open_spans: dict[object, str] = {}
        self._calls: list[asyncio.Task[Any]] = []

    async def main(self) -> None:
        raise NotImplementedError

    def on_event(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        """Receive every telemetry event."""

    def run(self) -> Violations:
        handler = logging.Handler()
        handler.emit = self._check_log_record
        try:
            with (
                patch.multiple(
                    time, monotonic_ns=lambda: START_MONOTONIC_NS, time_ns=lambda: START_TIME_NS
                ),
                patch.object(logging.root, "handlers", [handler]),
                heliograph.observe(self._check_event),
                seeded(),
                _limited_cpu_time(),
            ):
                run_in_virtual_time(
                    self._run_and_check_leaks,
                    timeout=MAX_VIRTUAL_TIME_S,
                    tick=self.settings.get("tick", 1e-6),
                )
        except (Exception, asyncio.CancelledError, BusyLoop) as error:  # noqa: BLE001 - a result
            self.report_exception(error)
        return self.violations

    def check(self, holds: object, invariant: str, example: object = "") -> None:
        """Record a violation unless `holds` is true. The scenario continues either way."""
        if not holds:
            self.trace("VIOLATION", invariant, example)
            self.violations.setdefault(invariant, str(example)[:500])

    def report_exception(self, error: BaseException) -> None:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        frames = traceback.extract_tb(error.__traceback__)[-4:]
        locations = [f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames]
        self.check(False, f"unexpected-{type(error).__name__}", f"{error} at {locations}")

    def trace(self, *values: object) -> None:
        print(f"{(time.monotonic_ns() - START_MONOTONIC_NS) / 1e9:9.3f}", *values)

    async def run_steps(self) -> None:
        for step in self.steps:
            options = dict(step.options)
            await pause(options.pop("wait", 0), options.pop("turns", 0))
            self.trace(step)
            await self.run_step(step.action, options)

    async def run_step(self, action: str, options: dict[str, Any]) -> None:
        await getattr(self, f"do_{action}")(**options)

    async def do_stall(self, seconds: float = 0.5) -> None:
        """Block the event loop, so that timers and data become ready together."""
        stall_loop(seconds)

    def start_call(self, call: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a coroutine in the background. `finish_calls` checks its outcome."""
        task = asyncio.create_task(call, name=call.__qualname__)
        self._calls.append(task)
        return task

    async def finish_calls(self, seconds: float) -> None:
        """Check that all calls end within `seconds`, without an exception."""
        calls = self._calls
        self._calls = []
        if calls:
            await asyncio.wait(calls, timeout=seconds)
        for task in calls:
            if not task.done():
                self.check(False, "call-never-ends", task.get_name())
                task.cancel()
            elif task.cancelled():
                self.check(task.cancelling(), "spurious-cancellation", task.get_name())
            elif error := task.exception():
                self.report_exception(error)

    async def _run_and_check_leaks(self) -> None:
        await self.main()
        await asyncio.sleep(10)
        leaked = asyncio.all_tasks() - {asyncio.current_task()}
        self.check(not leaked, "task-leaked", leaked)
        self.check(not self._open_spans, "span-never-ends", set(self._open_spans.values()))

    def _check_event(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        span = metadata.get("telemetry_span_context")
        if event.endswith(".start"):
            self._open_spans[span] = event
        elif span is not None:
            self.check(self._open_spans.pop(span, None), "span-never-started", event)
        try:
            self.on_event(event, measurements, metadata)
        except Exception as error:  # noqa: BLE001 - the dispatcher would detach the observer
            self.report_exception(error)

    def _check_log_record(self, record: logging.LogRecord) -> None:
        self.trace("log:", record.getMessage())
        if record.exc_info and not record.name.startswith("pymodbus"):
            self.report_exception(record.exc_info[1])


async def pause(seconds: float, turns: int = 0) -> None:
    """Wait for `seconds`, and then for some turns of the event loop."""
    if seconds:
        await asyncio.sleep(seconds)
    for _ in range(turns):
        await asyncio.sleep(0)


@contextmanager
def _limited_cpu_time() -> Iterator[None]:
    """Interrupt a busy loop, in which virtual time stands still and no timeout expires."""

    def interrupt(*_: object) -> None:
        raise BusyLoop

    previous_handler = signal.signal(signal.SIGPROF, interrupt)
    # The signal repeats, because the cleanup may be stuck too.
    signal.setitimer(signal.ITIMER_PROF, MAX_CPU_TIME_S, 2)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, previous_handler)
