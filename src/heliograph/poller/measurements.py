# SPDX-License-Identifier: Apache-2.0
"""The state of a poller's measurements, and the tasks and threads that call their functions."""

from __future__ import annotations

import asyncio
import contextvars
import math
import os
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from heliograph._core.validation import COROUTINE, code_flags
from heliograph.telemetry import EMPTY

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable

    from heliograph.telemetry import Event

THREAD_NAME: Final = "heliograph-poller"
"""The prefix of the names of the poller's threads."""

_Pair: TypeAlias = tuple[Mapping[str, Any], Mapping[str, Any]]
Measured: TypeAlias = "Mapping[str, Any] | _Pair | Sequence[Mapping[str, Any] | _Pair] | None"
"""The result of a measurement function: a mapping of measurements, a `(measurements, metadata)`
pair, a list of either for several events, or None if the function emits its own events."""

Measure: TypeAlias = Callable[[], Measured] | Callable[[], Awaitable[Measured]]
"""A measurement function, which may be a coroutine function."""

OnFailure: TypeAlias = Literal["keep", "remove"]
"""What the poller does with a measurement that failed."""

_Result: TypeAlias = tuple[Any, BaseException | None]
ResultFuture: TypeAlias = "asyncio.Future[_Result]"
"""Completes when the measurement function returns, even if that is after the timeout."""


class PerProcess:
    """Holds at most one object per process, so that a forked child starts out empty.

    There is no lock, because a child could inherit it in the locked state.
    """

    __slots__ = ("_by_pid",)

    def __init__(self) -> None:
        self._by_pid: dict[int, Any] = {}

    def claim(self, value: object) -> bool:
        return self._by_pid.setdefault(os.getpid(), value) is value

    def get(self) -> Any:
        return self._by_pid.get(os.getpid())

    def clear(self) -> None:
        self._by_pid.pop(os.getpid(), None)

    def release(self, value: object) -> None:
        """Clear the slot if it still holds `value`."""
        if self.get() is value:
            self.clear()


@dataclass(frozen=True, slots=True)
class MeasurementInfo:
    """A snapshot of one measurement, as returned by `Poller.measurements`.

    Attributes:
        name: The name, which is unique within the poller.
        event: Name of the event that is emitted with the result.
        measure: The measurement function.
        metadata: The metadata that is added to each event.
        period: Interval between runs in seconds.
        timeout: Maximum duration of a run in seconds, or `math.inf`.
        on_failure: `"keep"` or `"remove"`.
        running: Whether a run is in progress.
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
    """A registered measurement. Its `period` and `timeout` are in nanoseconds."""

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
        self.name: str = name
        self.event: Event[Any, Any] = event
        self.measure: Callable[[], Any] = measure
        self.metadata: Mapping[str, Any] = metadata
        self.period: int = period
        self.timeout: int | None = timeout
        self.on_failure: OnFailure = on_failure
        self.is_async: bool = bool(code_flags(measure) & COROUTINE)
        self.busy: PerProcess = PerProcess()
        self.failing: bool = False  # whether the last run failed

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


class Session:
    """The event loop of a running poller, and the tasks and calls to cancel when it stops."""

    __slots__ = ("calls", "context", "failure", "finished", "loop", "tasks", "thread")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop: asyncio.AbstractEventLoop = loop
        self.context: contextvars.Context = contextvars.copy_context()
        self.finished: asyncio.Event = asyncio.Event()
        self.failure: BaseException | None = None
        self.tasks: dict[Measurement, asyncio.Task[None]] = {}
        self.calls: dict[ResultFuture, Call] = {}
        self.thread: threading.Thread | None = None

    def finish(self) -> None:
        self.call_in_loop(self.finished.set)

    def call_in_loop(self, function: Callable[..., object], *args: object) -> None:
        """Schedule a call in the event loop from any thread. Do nothing if the loop is closed."""
        with suppress(RuntimeError):
            self.loop.call_soon_threadsafe(function, *args)


class Call:
    """A call of a measurement function that is in progress."""

    __slots__ = ("name", "task")

    def __init__(self, name: str, task: asyncio.Task[_Result] | None) -> None:
        self.name: str = name
        self.task: asyncio.Task[_Result] | None = task

    def cancel(self) -> None:
        """Cancel the call if it runs in a task. Threads can't be canceled."""
        if self.task is not None:
            self.task.cancel()


def start_call(measurement: Measurement, returned: ResultFuture, session: Session) -> Call:
    """Call the measurement function in a task or thread, and store the result in `returned`."""
    busy = measurement.busy
    task: asyncio.Task[_Result] | None = None
    if measurement.is_async:

        def on_done(task: asyncio.Task[_Result]) -> None:
            busy.clear()
            if task.cancelled():
                returned.set_result((None, asyncio.CancelledError("the measurement was cancelled")))
            else:
                failure = task.exception()
                returned.set_result(task.result() if failure is None else (None, failure))

        task = session.loop.create_task(_call_async(measurement.measure))
        task.add_done_callback(on_done)
    else:

        def work() -> None:
            try:
                result = _call_measure(measurement.measure)
            finally:
                busy.clear()
            session.call_in_loop(returned.set_result, result)

        context = contextvars.copy_context()
        name = f"{THREAD_NAME}:{measurement.name}"
        try:
            threading.Thread(target=context.run, args=(work,), name=name, daemon=True).start()
        except RuntimeError as failure:  # the thread limit is reached
            busy.clear()
            returned.set_result((None, failure))
    call = Call(measurement.name, task)
    session.calls[returned] = call
    returned.add_done_callback(lambda _: session.calls.pop(returned, None))
    return call


def _call_measure(measure: Callable[[], Any]) -> _Result:
    try:
        return measure(), None
    except BaseException as failure:  # noqa: BLE001 - even SystemExit only fails this run
        return None, failure


async def _call_async(measure: Callable[[], Coroutine[Any, Any, Any]]) -> _Result:
    try:
        return await measure(), None
    except Exception as failure:  # noqa: BLE001 - reported by the poller
        return None, failure


def emit_result(measurement: Measurement, result: object) -> TypeError | None:
    """Emit the events for a measurement's result. If it is invalid, return the error instead."""
    try:
        pairs = list(_iter_event_data(measurement.name, result))
    except TypeError as failure:
        return failure
    for measurements, metadata in pairs:
        merged = {**measurement.metadata, **metadata} if metadata else measurement.metadata
        measurement.event.execute(measurements, merged)
    return None


def _iter_event_data(name: str, result: object) -> Iterable[_Pair]:
    """Yield `(measurements, metadata)` for each event in a result."""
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


def cancel_measurement(session: Session, measurement: Measurement) -> None:
    """Cancel a measurement's scheduling task and its current call."""
    task = session.tasks.get(measurement)
    if task is not None:
        task.cancel()
    call = session.calls.get(measurement.busy.get())
    if call is not None:
        call.cancel()


def run_and_close(
    loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, None], grace: float
) -> None:
    """Run a coroutine and close the loop. Unlike `asyncio.run`, this can't hang on stuck tasks.

    Remaining tasks are canceled, and get `grace` seconds to finish.
    """
    try:
        try:
            loop.run_until_complete(main)
        finally:
            remaining = asyncio.all_tasks(loop)
            for task in remaining:
                task.cancel()
            if remaining:
                loop.run_until_complete(asyncio.wait(remaining, timeout=grace))
            loop.run_until_complete(loop.shutdown_asyncgens())
    finally:
        loop.close()
