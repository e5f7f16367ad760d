# SPDX-License-Identifier: Apache-2.0
"""One running period of a poller: its event loop, and the tasks and threads that it starts."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from heliograph._util.forks.threads import ForkExit, GeventSafeThread
from heliograph.poller._fork_guard import GuardedRun
from heliograph.poller._measurements import CallResult, Measurement, ResultFuture

THREAD_NAME: Final = "heliograph-poller"
"""The prefix of the names of the poller's threads."""


@dataclass(slots=True)
class Call:
    """A call of a measurement function that is in progress."""

    name: str
    task: asyncio.Task[CallResult] | None
    """None if the function runs in a thread."""
    run: GuardedRun
    is_canceled: bool = False

    def cancel(self) -> None:
        """Cancel the call unless it is already canceled, which would interrupt its cleanup."""
        if not self.is_canceled:
            self.is_canceled = True
            self.interrupt()

    def interrupt(self) -> None:
        """Cancel the call's task, even if it is cleaning up. Threads can't be interrupted."""
        if self.task is not None:
            self.task.cancel()

    def abandon(self) -> None:
        """Interrupt the call for the last time. A task may never end, because its loop closes."""
        self.interrupt()
        if self.task is not None:
            self.run.end()


class Session:
    """The event loop of a running poller, and the tasks and calls to cancel when it stops.

    Attributes:
        context: The context in which the session was created. Each measurement runs in a copy.
        finished: Set when the poller should stop.
        failure: The exception that escaped from a scheduling task and stopped the poller.
        tasks: The scheduling task of each measurement.
        calls: The calls in progress, by the future that receives their result.
        thread: The thread that runs the loop, if the poller started one.
    """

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

    def start_call(
        self, measurement: Measurement, result_future: ResultFuture, run: GuardedRun
    ) -> Call:
        """Call the measurement function in a task or thread, which completes `result_future`."""
        if measurement.is_async:
            call = Call(measurement.name, self._call_in_task(measurement, result_future, run), run)
        else:
            self._call_in_thread(measurement, result_future, run)
            call = Call(measurement.name, None, run)
        self.calls[result_future] = call
        result_future.add_done_callback(lambda _: self.calls.pop(result_future, None))
        return call

    def cancel_measurement(self, measurement: Measurement) -> None:
        """Cancel a measurement's scheduling task and its current call."""
        if measurement in self.tasks:
            self.tasks[measurement].cancel()
        result_future = measurement.busy.get()
        if result_future in self.calls:
            self.calls[result_future].cancel()

    def _call_in_task(
        self, measurement: Measurement, result_future: ResultFuture, run: GuardedRun
    ) -> asyncio.Task[CallResult]:
        def on_done(task: asyncio.Task[CallResult]) -> None:
            run.end()
            measurement.busy.clear()
            if task.cancelled():
                result = CallResult(failure=asyncio.CancelledError("the measurement was cancelled"))
            elif task.exception() is not None:
                result = CallResult(failure=task.exception())
            else:
                result = task.result()
            result_future.set_result(result)

        task = self.loop.create_task(_call_async(measurement.measure, run))
        task.add_done_callback(on_done)
        return task

    def _call_in_thread(
        self, measurement: Measurement, result_future: ResultFuture, run: GuardedRun
    ) -> None:
        def work() -> None:
            run.enter()
            try:
                result = _call_sync(measurement.measure)
            finally:
                run.end()
                measurement.busy.clear()
            self.call_in_loop(result_future.set_result, result)

        context = contextvars.copy_context()
        name = f"{THREAD_NAME}:{measurement.name}"
        try:
            GeventSafeThread(target=context.run, args=(work,), name=name, daemon=True).start()
        except RuntimeError as failure:  # the thread limit is reached
            run.end()
            measurement.busy.clear()
            result_future.set_result(CallResult(failure=failure))


def _call_sync(measure: Callable[[], Any]) -> CallResult:
    try:
        return CallResult(measure())
    except BaseException as failure:  # noqa: BLE001 - even SystemExit only fails this run
        return CallResult(failure=failure)


async def _call_async(
    measure: Callable[[], Coroutine[Any, Any, Any]], run: GuardedRun
) -> CallResult:
    run.enter()
    try:
        return CallResult(await measure())
    except Exception as failure:  # noqa: BLE001 - reported by the poller
        return CallResult(failure=failure)


def run_and_close(
    loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, None], grace: float
) -> None:
    """Run a coroutine and close the loop. Unlike `asyncio.run`, this can't hang on stuck tasks.

    Remaining tasks are canceled, and get `grace` seconds to finish.
    """
    try:
        try:
            loop.run_until_complete(main)
        except ForkExit as fork:  # pragma: no cover - only raised in a forked child
            fork.abandon_thread()  # the cleanup would use the parent's sockets
        finally:
            remaining = asyncio.all_tasks(loop)
            for task in remaining:
                task.cancel()
            if remaining:
                loop.run_until_complete(asyncio.wait(remaining, timeout=grace))
            loop.run_until_complete(loop.shutdown_asyncgens())
    finally:
        loop.close()
