# SPDX-License-Identifier: Apache-2.0
"""When a poller's measurements are due, and the calls of its measuring functions."""

from __future__ import annotations

import asyncio
import contextvars
import math
import os
import threading
import time
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol, TypeAlias

from heliograph._core.validation import COROUTINE, code_flags
from heliograph.telemetry import EMPTY

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable

    from heliograph.telemetry import Event


class Clock(Protocol):
    """The clock of a poller. A test passes its own."""

    @abstractmethod
    def now(self) -> int:
        """Return the time in nanoseconds; it never goes back."""

    @abstractmethod
    async def wait(self, until: int | None, future: asyncio.Future[Any] | None = None) -> None:
        """Return at a time, or when a future is done, whichever is first.

        Args:
            until: The time in nanoseconds; None to wait for the future alone.
            future: Is neither cancelled nor asked for its result.
        """


class MonotonicClock:
    """The `Clock` of pollers by default: `time.monotonic_ns`, and the running loop's timers."""

    def now(self) -> int:
        """Return `time.monotonic_ns()`."""
        return time.monotonic_ns()

    async def wait(self, until: int | None, future: asyncio.Future[Any] | None = None) -> None:
        """Sleep until a time, or until a future is done, whichever is first."""
        delay = None if until is None else max(0, until - self.now()) / 1e9
        if future is not None:
            await asyncio.wait((future,), timeout=delay)
        elif delay is not None:
            await asyncio.sleep(delay)


@dataclass(slots=True)
class Schedule:
    """The deadlines of one measurement. It reads no clock: the time is an argument.

    Deadlines lie on a grid of whole periods from `start`, each moved by a random part of `spread`.
    So neither slow runs nor jitter make them drift. Deadlines that pass during a long run are
    skipped.

    Attributes:
        start: Beginning of the grid, nanoseconds.
        period: Distance of its lines, nanoseconds.
        spread: How far after its line a deadline may be, nanoseconds, less than the period.
        random: Gives a number from 0 up to but not including 1.
    """

    start: int
    period: int
    spread: int
    random: Callable[[], float]
    _line: int = -1

    def next(self, now: int) -> int:
        """Return the next deadline. `now` may be later than it by at most the spread."""
        # The first line after the last one whose deadline may still be ahead, rounding up.
        ahead = -((self.start + self.spread - now) // self.period)
        self._line = max(self._line + 1, ahead)
        return self.start + self._line * self.period + int(self.random() * self.spread)


THREAD_NAME: Final = "heliograph-poller"
"""What the names of the poller's threads begin with."""

_Pair: TypeAlias = tuple[Mapping[str, Any], Mapping[str, Any]]
Measured: TypeAlias = "Mapping[str, Any] | _Pair | Sequence[Mapping[str, Any] | _Pair] | None"
"""What a measuring function returns: measurements; or a pair of measurements and metadata; or a
list of either, an event for each; or None if it has executed events itself."""

Measure: TypeAlias = Callable[[], Measured] | Callable[[], Awaitable[Measured]]
"""A measuring function, plain or async."""

OnFailure: TypeAlias = Literal["keep", "remove"]
"""What the poller does with a measurement that failed."""

_Result: TypeAlias = tuple[Any, BaseException | None]
Returned: TypeAlias = "asyncio.Future[_Result]"
"""Done when the measuring function has returned, even if that is after the timeout."""


class PerProcess:
    """A place for one object in each process. A forked child finds it empty.

    It has no lock: a thread of the parent might hold one during the fork.
    """

    __slots__ = ("_things",)

    def __init__(self) -> None:
        self._things: dict[int, Any] = {}

    def take(self, thing: object) -> bool:
        return self._things.setdefault(os.getpid(), thing) is thing

    def get(self) -> Any:
        return self._things.get(os.getpid())

    def clear(self) -> None:
        self._things.pop(os.getpid(), None)


@dataclass(frozen=True, slots=True)
class MeasurementInfo:
    """One measurement in the list `Poller.measurements`.

    Attributes:
        name: Its name, unique in the poller.
        event: The event that is executed with what it measures.
        measure: The measuring function.
        metadata: What each of its events carries.
        period: Seconds between two runs.
        timeout: Seconds a run may take, `math.inf` without limit.
        on_failure: `"keep"` or `"remove"`.
        running: Whether a run is under way.
    """

    name: str
    event: str
    measure: Measure
    metadata: Mapping[str, Any]
    period: float
    timeout: float
    on_failure: OnFailure
    running: bool


class Measurement:
    """One measurement, whether or not the poller runs."""

    __slots__ = (
        "busy",
        "event",
        "failing",
        "is_async",
        "measure",
        "metadata",
        "name",
        "on_failure",
        "period",
        "timeout",
    )

    def __init__(
        self,
        name: str,
        event: Event[Any, Any],
        measure: Measure,
        metadata: Mapping[str, Any],
        period: int,
        timeout: int | None,
        on_failure: OnFailure,
    ) -> None:
        self.name = name
        self.event = event
        self.measure: Callable[[], Any] = measure
        self.metadata = metadata
        self.period = period
        self.timeout = timeout
        self.on_failure: OnFailure = on_failure
        self.is_async = bool(code_flags(measure) & COROUTINE)
        self.busy = PerProcess()
        self.failing = False  # whether its last run failed; a kept one is logged when that begins

    def describe(self) -> MeasurementInfo:
        return MeasurementInfo(
            self.name,
            self.event.name,
            self.measure,
            self.metadata,
            self.period / 1e9,
            math.inf if self.timeout is None else self.timeout / 1e9,
            self.on_failure,
            self.busy.get() is not None,
        )


class PollerRun:
    """The poller while it runs: its loop, and the tasks and calls to be ended with it."""

    __slots__ = ("calls", "failure", "finished", "loop", "tasks", "thread")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.finished = asyncio.Event()
        self.failure: BaseException | None = None
        self.tasks: dict[Measurement, asyncio.Task[None]] = {}
        self.calls: dict[Returned, Call] = {}
        self.thread: threading.Thread | None = None

    def finish(self) -> None:
        self.call_in_loop(self.finished.set)

    def call_in_loop(self, function: Callable[..., object], *args: object) -> None:
        """Call a function in the loop's thread, from any thread, unless the loop has ended."""
        with suppress(RuntimeError):
            self.loop.call_soon_threadsafe(function, *args)


class Call:
    """One call of a measuring function that is under way."""

    __slots__ = ("name", "task")

    def __init__(self, name: str, task: asyncio.Task[_Result] | None) -> None:
        self.name = name
        self.task = task

    def cancel(self) -> None:
        """Cancel it if it is a task. A thread can't be cancelled."""
        if self.task is not None:
            self.task.cancel()


def start_call(measurement: Measurement, returned: Returned, session: PollerRun) -> Call:
    """Call the measuring function in a task or a thread; `returned` gets its result."""
    busy = measurement.busy
    task: asyncio.Task[_Result] | None = None
    if measurement.is_async:

        def end(task: asyncio.Task[_Result]) -> None:
            busy.clear()
            if task.cancelled():
                returned.set_result((None, asyncio.CancelledError("the measurement was cancelled")))
            else:
                failure = task.exception()
                returned.set_result(task.result() if failure is None else (None, failure))

        task = session.loop.create_task(_call_async(measurement.measure))
        task.add_done_callback(end)
    else:

        def work() -> None:
            try:
                result = _call(measurement.measure)
            finally:
                busy.clear()
            session.call_in_loop(returned.set_result, result)

        context = contextvars.copy_context()
        name = f"{THREAD_NAME}:{measurement.name}"
        try:
            threading.Thread(target=context.run, args=(work,), name=name, daemon=True).start()
        except RuntimeError as failure:  # the system allows no more threads
            busy.clear()
            returned.set_result((None, failure))
    call = Call(measurement.name, task)
    session.calls[returned] = call
    returned.add_done_callback(lambda _: session.calls.pop(returned, None))
    return call


def _call(measure: Callable[[], Any]) -> _Result:
    try:
        return measure(), None
    except BaseException as failure:  # noqa: BLE001 - SystemExit ends a run, not the program
        return None, failure


async def _call_async(measure: Callable[[], Coroutine[Any, Any, Any]]) -> _Result:
    try:
        return await measure(), None
    except Exception as failure:  # noqa: BLE001 - handed over, and reported as what it is
        return None, failure


def execute(measurement: Measurement, result: object) -> TypeError | None:
    """Execute the measurement's event with what it returned, or return why that fails."""
    try:
        pairs = list(_pairs(measurement.name, result))
    except TypeError as failure:
        return failure
    for measurements, metadata in pairs:
        joined = {**measurement.metadata, **metadata} if metadata else measurement.metadata
        measurement.event.execute(measurements, joined)
    return None


def _pairs(name: str, result: object) -> Iterable[_Pair]:
    """Yield measurements and metadata of each event that a result stands for."""
    for item in result if isinstance(result, list) else () if result is None else (result,):
        match item:
            case Mapping():
                yield item, EMPTY
            case (Mapping() as measurements, Mapping() as metadata):
                yield measurements, metadata
            case CoroutineType():
                item.close()
                raise TypeError(
                    f"measurement {name!r} returned a coroutine; add the coroutine function itself"
                )
            case _:
                raise TypeError(
                    f"measurement {name!r} returned {type(item).__name__}; return a mapping of "
                    "measurements, a pair of measurements and metadata, a list of these, or None"
                )


def end_taking(session: PollerRun, measurement: Measurement) -> None:
    """Cancel a measurement's task, and what can be cancelled of its call."""
    task = session.tasks.get(measurement)
    if task is not None:
        task.cancel()
    call = session.calls.get(measurement.busy.get())
    if call is not None:
        call.cancel()


def run_in(loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, None], grace: float) -> None:
    """Run a coroutine in its own loop. Closing the loop does not wait for tasks that are stuck.

    The other tasks get `grace` seconds to end if an exit or interrupt breaks the loop.
    """
    try:
        try:
            loop.run_until_complete(main)
        finally:
            left = asyncio.all_tasks(loop)
            for task in left:
                task.cancel()
            if left:
                loop.run_until_complete(asyncio.wait(left, timeout=grace))
            loop.run_until_complete(loop.shutdown_asyncgens())
    finally:
        loop.close()
