# SPDX-License-Identifier: Apache-2.0
"""The `Poller`, which schedules and runs periodic measurements.

Each measurement has its own task, so that a slow one can't delay the others. The task sleeps until
the next deadline, calls the measurement function, and waits for it to return or time out.

Coroutine functions run in a task, and all other functions in a daemon thread. A thread can't be
canceled, so its measurement stays `busy` until it returns, even after the timeout. This ensures
that calls of one measurement never overlap.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import threading
from collections.abc import Mapping
from contextvars import Context
from typing import Any, Final, Literal, Self

from heliograph import EMPTY, Event, Telemetry, default
from heliograph._argument_checks import EventHandle, accepts_arguments, check_name, resolve_event
from heliograph._core.policy import record
from heliograph._core.spans import stacktrace
from heliograph._util.forks.threads import BackgroundThread
from heliograph._util.gauge_owners import GaugeOwner
from heliograph._util.greenlet_loop import new_event_loop
from heliograph._util.public_classes import set_module
from heliograph.events import (
    POLLER_FAILURE,
    POLLER_MEASUREMENT,
    PollerFailureMeasurements,
    PollerFailureMetadata,
    PollerMeasurementMeasurements,
    PollerMeasurementMetadata,
)
from heliograph.poller._fork_guard import begin_run
from heliograph.poller._measurements import (
    FAILURES_UNTIL_STALE,
    Measure,
    Measurement,
    MeasurementInfo,
    OnFailure,
    ResultFuture,
)
from heliograph.poller._per_process import PerProcess
from heliograph.poller._schedule import MIN_RUN_GAP_NS, Clock, MonotonicClock, Schedule
from heliograph.poller._session import THREAD_NAME, Session, run_and_close

_DEFAULT_GRACE_S: Final = 2.0

type Outcome = Literal["ok", "error", "timeout", "overrun"]
"""The outcome of one run. `"overrun"` means that it succeeded, but took longer than the period."""

_log: Final = logging.getLogger("heliograph")


@set_module("heliograph.poller")
class Poller:
    """Takes named measurements periodically, and emits their results as events.

    A poller runs either in asyncio (`async with poller`, or `await poller.run()`) or in a dedicated
    thread (`with poller`, or `start` and `stop`). Measurements can be added and removed at any
    time and from any thread. Regular functions are called in daemon threads, and coroutine
    functions in the poller's event loop.

    Every run emits `heliograph.poller.measurement`. A run that raises, returns an invalid result or
    times out also emits `heliograph.poller.failure`. The exception is a run that is in progress
    when the poller stops: a coroutine is canceled, a function's result is discarded, and nothing
    is emitted.

    After three consecutive failures, the gauge series that a measurement has set end, until it
    succeeds again. A run that is skipped because a call still hangs counts as a failure. A series
    also ends when its value is None or not a finite number, but not when a result omits it.

    A fork waits up to 2.5 seconds for the runs that are in progress in other threads, because the
    child could never acquire a lock that one of them holds. The poller doesn't run in the child.

    Args:
        period: Default interval between the runs of a measurement, in seconds.
        jitter: Maximum random delay of a run, as a fraction of the period (`0 <= jitter < 1`). It
            keeps measurements and processes from all running at the same moment.
        telemetry: The dispatcher to emit through, or None for the default one.
        rng: Random number generator for the jitter. Seed it for reproducible schedules.
        clock: The time source, which tests can replace.
        grace: Seconds to wait, when the poller stops, for canceled coroutines to clean up and for
            functions in threads to return. Those that take longer are logged and abandoned.

    Raises:
        ValueError: A number is out of range.
        TypeError: A numeric argument is not a number.
    """

    __slots__ = (
        "_clock",
        "_failure_event",
        "_grace_s",
        "_jitter",
        "_measurement_event",
        "_measurements",
        "_period_ns",
        "_rng",
        "_session",
        "_task",
        "_telemetry",
    )

    def __init__(
        self,
        period: float = 5.0,
        *,
        jitter: float = 0.1,
        telemetry: Telemetry | None = None,
        rng: random.Random | None = None,
        clock: Clock | None = None,
        grace: float = _DEFAULT_GRACE_S,
    ) -> None:
        self._period_ns = _seconds_to_ns("period", period)
        self._jitter = _check_number("jitter", jitter)
        if not 0 <= jitter < 1:
            raise ValueError(f"jitter is {jitter}; it must be at least 0 and less than 1")
        self._grace_s = _seconds_to_ns("grace", grace) / 1e9
        self._telemetry = default() if telemetry is None else telemetry
        # Forked workers would inherit the state of a `Random`, and all have the same jitter.
        self._rng: random.Random = random.SystemRandom() if rng is None else rng
        self._clock: Clock = MonotonicClock() if clock is None else clock
        self._measurements: dict[str, Measurement] = {}
        self._measurement_event: Event[PollerMeasurementMeasurements, PollerMeasurementMetadata]
        self._measurement_event = self._telemetry.event(POLLER_MEASUREMENT)
        self._failure_event: Event[PollerFailureMeasurements, PollerFailureMetadata]
        self._failure_event = self._telemetry.event(POLLER_FAILURE)
        self._session: PerProcess[Session] = PerProcess()
        self._task: asyncio.Task[None] | None = None

    def add(
        self,
        name: str | EventHandle,
        measure: Measure,
        *,
        event: str | EventHandle | None = None,
        metadata: Mapping[str, Any] = EMPTY,
        period: float | None = None,
        timeout: float | None = None,
        on_failure: OnFailure = "keep",
    ) -> None:
        """Add a measurement.

        The function can return a mapping of measurements, a `(measurements, metadata)` pair, or a
        list of either to emit several events. It returns None if it emits its own events. A regular
        function runs in a thread. A coroutine function runs in the poller's event loop, so it must
        not block or call `sys.exit`, which stops that loop. Both run in a copy of the poller's
        context, and don't inherit that of the caller.

        Args:
            name: A dotted name or an event's handle, which must be unique within this poller.
            measure: A function or coroutine function that takes no arguments.
            event: Name or handle of the event to emit with the result. Defaults to `name`.
            metadata: Metadata to add to each event.
            period: Interval between runs in seconds. Defaults to the poller's period.
            timeout: Seconds after which a run fails, or `math.inf` for no limit. Defaults to the
                period. A coroutine that times out is canceled. A thread can't be, so further runs
                are skipped until it returns.
            on_failure: `"keep"` runs the measurement again on schedule, and `"remove"` removes it.

        Raises:
            EventNameError: `name` or `event` is malformed.
            TypeError: `measure` is not callable, or `period` or `timeout` is not a number.
            ValueError: The name is already in use, `period` or `timeout` is not positive, or
                `on_failure` is invalid.
        """
        name = check_name(name, "measurement name")
        if not callable(measure):
            raise TypeError(f"measurement {name!r} is not callable: {measure!r}")
        if not accepts_arguments(measure, 0):
            raise TypeError(
                f"measurement {name!r} must be callable without arguments: {measure!r}; "
                "bind them with functools.partial"
            )
        if on_failure not in ("keep", "remove"):
            raise ValueError(
                f"measurement {name!r}: on_failure is {on_failure!r}; it must be 'keep' or 'remove'"
            )
        period_ns = self._period_ns
        if period is not None:
            period_ns = _seconds_to_ns(f"period of {name!r}", period)
        if timeout is None:
            timeout_ns = period_ns
        elif timeout == math.inf:
            timeout_ns = None
        else:
            timeout_ns = _seconds_to_ns(f"timeout of {name!r}", timeout)
        measurement = Measurement(
            name=name,
            event=self._telemetry.event(name if event is None else event),
            measure=measure,
            metadata=dict(metadata or EMPTY),
            period_ns=period_ns,
            timeout_ns=timeout_ns,
            on_failure=on_failure,
        )
        if self._measurements.setdefault(name, measurement) is not measurement:
            raise ValueError(
                f"measurement {name!r} already exists; remove it first or choose another name"
            )
        session = self._session.get()
        if session is not None:
            session.call_in_loop(self._start_task, session, measurement)

    def remove(self, name: str | EventHandle) -> None:
        """Remove a measurement, and end the gauge series that it has set.

        A running coroutine is canceled, and the result of a running thread is discarded.

        Raises:
            LookupError: No measurement has this name.
        """
        removed = self._measurements.pop(resolve_event(name), None)
        if removed is None:
            names = ", ".join(sorted(self._measurements)) or "none"
            raise LookupError(f"no measurement {name!r}; known measurements: {names}")
        session = self._session.get()
        if session is not None:
            session.call_in_loop(session.cancel_measurement, removed)
        removed.end_gauges()

    def measurements(self) -> list[MeasurementInfo]:
        """List the measurements in the order they were added."""
        return [measurement.describe() for measurement in list(self._measurements.values())]

    @property
    def running(self) -> bool:
        """Whether the poller is running in the current process."""
        return self._session.get() is not None

    async def run(self) -> None:
        """Take measurements until the task is canceled or `stop` is called.

        Raises:
            RuntimeError: The poller is already running.
        """
        await self._serve(self._open_session(asyncio.get_running_loop()))

    async def __aenter__(self) -> Self:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            raise RuntimeError(
                "no asyncio loop is running here; use `with poller:`, which starts a thread"
            ) from None
        session = self._open_session(loop)
        self._task = loop.create_task(self._serve(session), name=THREAD_NAME)
        # A task that is canceled before its first step never runs its `finally` clause.
        self._task.add_done_callback(lambda _: self._session.release(session))
        return self

    async def __aexit__(self, *exc: object) -> None:
        task, self._task = self._task, None
        assert task is not None, "created by __aenter__"
        self.stop()
        await task

    def start(self) -> None:
        """Start taking measurements in a daemon thread with its own asyncio event loop.

        The measurements run in an empty context, without the caller's span or bound fields.

        Raises:
            RuntimeError: The poller is already running.
        """
        loop = new_event_loop()
        try:
            session = Context().run(self._open_session, loop)
        except RuntimeError:
            loop.close()
            raise
        session.thread = BackgroundThread(
            target=lambda: run_and_close(loop, self._serve(session), self._grace_s),
            name=THREAD_NAME,
            daemon=True,
        )
        try:
            # On free-threaded builds, a thread inherits the context, including the current span.
            Context().run(session.thread.start)
        except RuntimeError:  # the thread limit is reached
            self._session.clear()
            loop.close()
            raise

    def stop(self) -> None:
        """Stop taking measurements. This has no effect if the poller is not running.

        If the poller runs in asyncio, this returns immediately, and `run` returns soon afterward.
        If it runs in a thread, this waits up to twice `grace` for the thread to exit.
        """
        session = self._session.get()
        if session is None:
            return
        session.finish()
        thread = session.thread
        if thread is None or thread is threading.current_thread():
            return
        # The thread itself waits up to `grace`, so if it takes much longer, its loop is blocked.
        thread.join(2 * self._grace_s)
        if thread.is_alive():
            _log.warning(
                "a measurement is blocking the poller's event loop; abandoning the poller's thread"
            )

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self.stop()

    async def poll_async(self) -> dict[str, Outcome]:
        """Take all measurements once, concurrently, whether or not the poller is running.

        The `on_failure` policies apply as usual.

        Returns:
            The outcomes by measurement name. Measurements that are already in progress, or are
            removed meanwhile, are omitted.
        """
        loop = asyncio.get_running_loop()
        session = Session(loop)
        try:
            measurements = list(self._measurements.values())
            outcomes = await asyncio.gather(
                *[self._run_once(measurement, session) for measurement in measurements]
            )
            return {
                measurement.name: outcome
                for measurement, outcome in zip(measurements, outcomes, strict=True)
                if outcome is not None
            }
        finally:
            await self._shut_down(session)

    def poll(self) -> dict[str, Outcome]:
        """Take all measurements once. This is the blocking version of `poll_async`.

        Raises:
            RuntimeError: An asyncio event loop is running in this thread.
        """
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(
                "poll() would block the running loop; use `await poller.poll_async()`"
            )
        outcomes: dict[str, Outcome] = {}

        async def poll() -> None:
            outcomes.update(await self.poll_async())

        run_and_close(new_event_loop(), poll(), self._grace_s)
        return outcomes

    def _open_session(self, loop: asyncio.AbstractEventLoop) -> Session:
        session = Session(loop)
        if not self._session.claim(session):
            raise RuntimeError("the poller is already running; stop it first, or create another")
        return session

    async def _serve(self, session: Session) -> None:
        try:
            for measurement in list(self._measurements.values()):
                self._start_task(session, measurement)
            await session.finished.wait()
        finally:
            self._session.clear()
            await self._shut_down(session)
        if session.failure is not None:
            raise session.failure

    async def _shut_down(self, session: Session) -> None:
        """Cancel all tasks, and wait up to `grace` for them and for running threads."""
        session.finished.set()
        for task in session.tasks.values():
            task.cancel()
        for call in session.calls.values():
            call.cancel()
        pending: set[asyncio.Future[Any]] = {*session.tasks.values(), *session.calls}
        if pending:
            _, pending = await asyncio.wait(pending, timeout=self._grace_s)
        abandoned = [call for future, call in session.calls.items() if future in pending]
        for call in abandoned:
            call.abandon()
        if abandoned:
            _log.warning(
                "measurements still running after %g s: %s",
                self._grace_s,
                ", ".join(call.name for call in abandoned),
            )

    def _start_task(self, session: Session, measurement: Measurement) -> None:
        # `add` and `_serve` can both get here for the same measurement, even after its removal.
        if (
            session.finished.is_set()
            or measurement in session.tasks
            or not self._is_registered(measurement)
        ):
            return
        task = session.loop.create_task(
            self._run_on_schedule(measurement, session),
            name=f"{THREAD_NAME}:{measurement.name}",
            context=session.context.copy(),  # otherwise, it would inherit from the caller of `add`
        )
        session.tasks[measurement] = task

        def on_done(task: asyncio.Task[None]) -> None:
            del session.tasks[measurement]
            failure = None if task.cancelled() else task.exception()
            if failure is not None:
                session.failure = failure
                session.finished.set()

        task.add_done_callback(on_done)

    def _is_registered(self, measurement: Measurement) -> bool:
        return self._measurements.get(measurement.name) is measurement

    async def _run_on_schedule(self, measurement: Measurement, session: Session) -> None:
        clock = self._clock
        spread_ns = int(measurement.period_ns * self._jitter)
        schedule = Schedule(clock.now(), measurement.period_ns, spread_ns, self._rng.random)
        due = schedule.next(schedule.start)
        while self._is_registered(measurement):
            await clock.wait(due)
            await self._run_once(measurement, session)
            result_future = measurement.busy.get()
            if result_future in session.calls:  # the call timed out but is still running
                await self._wait_for_overdue_call(measurement, result_future)
            ready = clock.now() + MIN_RUN_GAP_NS
            due = max(ready, schedule.next(ready))

    async def _wait_for_overdue_call(self, measurement: Measurement, call: ResultFuture) -> None:
        """Wait for a call that has timed out. The runs that are skipped meanwhile are failures."""
        while 0 < measurement.consecutive_failures < FAILURES_UNTIL_STALE:
            await self._clock.wait(self._clock.now() + measurement.period_ns, call)
            if call.done():
                return
            measurement.count_failure()
        await self._clock.wait(None, call)

    async def _run_once(self, measurement: Measurement, session: Session) -> Outcome | None:
        """Run a measurement and return the outcome, or None if it was busy or was removed."""
        clock = self._clock
        result_future: ResultFuture = session.loop.create_future()
        run = await begin_run(measurement.name, is_async=measurement.is_async)
        if not measurement.busy.claim(result_future):
            run.end()
            if measurement.consecutive_failures:  # the call that timed out is still running
                measurement.count_failure()
            return None
        started = clock.now()
        timeout_ns = measurement.timeout_ns
        gauge_owner = GaugeOwner()
        deadline = None if timeout_ns is None else started + timeout_ns
        try:
            with gauge_owner.claiming(measurement.event.name):
                call = session.start_call(measurement, result_future, run)
                await clock.wait(deadline, result_future)
        finally:
            if not self._is_registered(measurement):
                gauge_owner.end_series()
        duration = clock.now() - started
        if not self._is_registered(measurement):
            call.cancel()
            return None
        outcome: Outcome
        failure: BaseException | None
        if result_future.done():
            result, failure = result_future.result()
            if failure is None:
                failure = measurement.emit_result(result)
            if failure is not None:
                outcome = "error"
            else:
                outcome = "overrun" if duration > measurement.period_ns else "ok"
        else:
            call.cancel()
            outcome = "timeout"
            timeout_s = measurement.describe().timeout
            failure = TimeoutError(
                f"measurement {measurement.name!r} took longer than {timeout_s:g} s"
            )
        if self._measurement_event.handlers:
            self._measurement_event.execute(
                {"duration": duration}, {"name": measurement.name, "outcome": outcome}
            )
        if failure is None:
            measurement.consecutive_failures = 0
            measurement.last_success = gauge_owner
            if not self._is_registered(measurement):  # removed while its result was being emitted
                measurement.end_gauges()
        else:
            self._handle_failure(measurement, failure)
            measurement.count_failure()
        return outcome

    def _handle_failure(self, measurement: Measurement, failure: BaseException) -> None:
        """Apply the failure policy, emit `heliograph.poller.failure`, and log the error."""
        policy = measurement.on_failure
        if policy == "remove" and self._is_registered(measurement):
            del self._measurements[measurement.name]
        event = measurement.event.name
        if self._failure_event.handlers:
            metadata: PollerFailureMetadata = {
                "name": measurement.name,
                "kind": _exception_kind(failure),
                "reason": failure,
                "stacktrace": stacktrace(failure),
                "policy": policy,
            }
            if event != measurement.name:  # the event's catalog decides what is redacted
                metadata["event_name"] = event
            self._failure_event.execute({"count": 1}, metadata)
        # Only the first of several consecutive failures is logged.
        if policy == "remove" or not measurement.consecutive_failures:
            redacted = event in self._telemetry.class_only or record.policy.hides_messages(event)
            _log.error(
                "measurement %r failed%s; %s",
                measurement.name,
                f": {type(failure).__name__}" if redacted else "",
                "it was removed" if policy == "remove" else "it will run again on schedule",
                exc_info=None if redacted else failure,
            )


def _exception_kind(failure: BaseException) -> Literal["error", "exit", "cancelled"]:
    if isinstance(failure, Exception):
        return "error"
    return "cancelled" if isinstance(failure, asyncio.CancelledError) else "exit"


def _check_number(label: str, value: float) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{label} {value!r} is not a number")
    return value


def _seconds_to_ns(label: str, value: float) -> int:
    """Validate a duration in seconds, and convert it to nanoseconds."""
    if not 0 < _check_number(label, value) < math.inf:
        raise ValueError(f"{label} is {value}; it must be a positive number of seconds")
    return max(1, round(value * 1e9))
