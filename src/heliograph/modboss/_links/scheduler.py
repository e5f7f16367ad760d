# SPDX-License-Identifier: Apache-2.0
"""Runs a link's jobs one at a time, independently of the callers that await them.

A job is a request, a read-modify-write, a connect or a disconnect. The invariants are:

*   Jobs start in FIFO order, except that a poll's request is followed by the oldest *call*, which
    is any other job. Otherwise, a write would wait for the timeouts of all queued polls.
*   After a poll's request has failed, calls go first for as long as it took, so that a read and the
    write that follows it don't wait for one timeout each. Polls never overtake any job.
*   During that time, *deferrable* calls wait for the others, since their units may be dead too.
*   A caller only awaits its job's result. Its cancellation never changes the state.
*   Every job that starts ends in `finish`, whether or not its caller is still waiting.
*   A request is only sent directly after `begin_request`, which stops a job that has no caller.
*   A job runs in a copy of its caller's context, and no task outlives its job.

    State       Next states                      If the caller is canceled
    IDLE        PREPARING
    HANDOVER    PREPARING, IDLE
    PREPARING   IN_FLIGHT, DELEGATED, finished   The current step completes, and nothing is sent.
    IN_FLIGHT   PREPARING, finished              The request completes, and is reported.
    DELEGATED   PREPARING, finished              The client's coroutine is canceled.

A finished job leads to HANDOVER if others are queued, and to IDLE otherwise.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar, copy_context
from enum import Enum, auto
from typing import Any, Final

from heliograph.modboss.faults import LinkError, LinkLostError


class State(Enum):
    """What a link is doing."""

    IDLE = auto()
    """No job is running or queued."""
    HANDOVER = auto()
    """The next job starts in the loop's next iteration, once all received bytes are processed."""
    PREPARING = auto()
    """The job is connecting, disconnecting, pacing or probing. Its request has not been sent."""
    IN_FLIGHT = auto()
    """The request has been sent, and the link is waiting for the response or the timeout."""
    DELEGATED = auto()
    """The application's client has the request. It may not have sent it, or never time out."""


# These save an attribute lookup on the path of every request.
IDLE: Final = State.IDLE
HANDOVER: Final = State.HANDOVER
PREPARING: Final = State.PREPARING
IN_FLIGHT: Final = State.IN_FLIGHT
DELEGATED: Final = State.DELEGATED

polling_task: Final = ContextVar[asyncio.Task[Any] | None]("heliograph_polling_task", default=None)
"""The task whose jobs are polls. A flag would also mark the tasks that its callbacks start."""
is_deferrable: Final = ContextVar("heliograph_is_deferrable", default=False)
"""Whether other calls may overtake those of the current context after a failed request."""


class Job:
    """One use of a link."""

    def __init__(
        self,
        start: Callable[[Job], None],
        result: asyncio.Future[Any],
        context: Context,
        is_poll: bool,
    ) -> None:
        self.start = start
        """Starts the work, which must lead to `Scheduler.finish` or `Scheduler.spawn`."""
        self.result = result
        """What the caller awaits. It is done early if the caller is canceled or the link closes."""
        self.context = context
        self.is_poll = is_poll
        self.queued_since_ns: int | None = None
        """When the job joined the queue, or None once it has started."""
        self.waited_ns = 0
        self.task: asyncio.Task[None] | None = None


class _ForwardingFuture(asyncio.Future[Any]):
    """Reports its cancellation immediately. By the time of a done callback, a write may be sent."""

    on_cancel: Callable[[asyncio.Future[Any]], None]

    def cancel(self, msg: Any = None) -> bool:
        if not self.done():
            self.on_cancel(self)
        return super().cancel(msg)


class Scheduler:
    """The jobs of one link on one event loop.

    Args:
        loop: The event loop, or None for a link that has not been used yet.
        on_idle: Called whenever the last job has finished.
        delegates: Whether requests go through the application's client.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop | None,
        on_idle: Callable[[], None],
        *,
        delegates: bool,
    ) -> None:
        self.loop: asyncio.AbstractEventLoop | None = loop
        self.state: State = IDLE
        self._on_idle = on_idle
        self._delegates = delegates
        self._current: Job | None = None
        self._queue: deque[Job] = deque()
        self._calls: deque[Job] = deque()  # the jobs in `_queue` that aren't polls
        self._last_was_poll = False
        self._poll_started_at = 0.0
        self._calls_first_until = 0.0

    # -- Starting ---------------------------------------------------------------------------------

    def submit(self, start: Callable[[Job], None]) -> Job:
        """Create a job, and start it now if the link is idle."""
        result: asyncio.Future[Any]
        if self._delegates:
            result = _ForwardingFuture(loop=self.loop)
            result.on_cancel = self._cancel_client
        else:
            result = asyncio.Future(loop=self.loop)
        task = polling_task.get()
        is_poll = task is not None and task is asyncio.current_task()
        job = Job(start, result, copy_context(), is_poll)
        if self.state is IDLE:
            self._start(job)
        else:
            job.queued_since_ns = time.monotonic_ns()
            self._queue.append(job)
            if not is_poll:
                self._calls.append(job)
        return job

    def _start(self, job: Job) -> None:
        self.state = PREPARING
        self._current = job
        self._last_was_poll = job.is_poll
        if job.is_poll:
            self._poll_started_at = time.monotonic()
        self.call(job.start, job)

    def _start_next(self) -> None:
        while self._queue:
            job = self._select_next()
            self._dequeue(job)
            if not job.result.done():
                assert job.queued_since_ns is not None
                job.waited_ns = time.monotonic_ns() - job.queued_since_ns
                job.queued_since_ns = None
                self._start(job)
                return
        self.state = IDLE
        self._on_idle()

    def _select_next(self) -> Job:
        if self._calls and time.monotonic() < self._calls_first_until:
            return min(self._calls, key=lambda job: job.context.get(is_deferrable, False))
        return self._calls[0] if self._calls and self._last_was_poll else self._queue[0]

    def put_calls_first(self, failure_started_at: float) -> None:
        """Let calls go first for as long as a request has taken that has just failed."""
        now = time.monotonic()
        self._calls_first_until = now + (now - failure_started_at)

    def _dequeue(self, job: Job) -> None:
        self._queue.remove(job)
        if not job.is_poll:
            self._calls.remove(job)

    # -- The current job --------------------------------------------------------------------------

    def call(self, step: Callable[[Any], None], argument: object) -> None:
        """Run a synchronous step of the current job. An exception becomes the job's outcome."""
        job = self._current
        assert job is not None
        try:
            job.context.run(step, argument)
        except BaseException as error:
            if job is not self._current:
                raise
            self.finish(error)

    def spawn(self, work: Callable[[], Awaitable[Any]]) -> None:
        """Continue the current job in a task, and finish it with the outcome of `work`."""
        job = self._current
        assert job is not None
        # `create_task` would use the loop's task factory, and an eager one would reenter the link.
        job.task = asyncio.Task(
            self._run(job, work), loop=self.loop, name="heliograph.modboss.link"
        )
        # `_run` can't handle cancellation, because a task may be canceled before its first step.
        job.task.add_done_callback(self._finish_canceled)

    async def _run(self, job: Job, work: Callable[[], Awaitable[Any]]) -> None:
        try:
            outcome = await work()
        except asyncio.CancelledError, GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            outcome = error
        assert job.task is not None
        job.task.remove_done_callback(self._finish_canceled)
        self.finish(outcome)

    def _finish_canceled(self, _: asyncio.Task[None]) -> None:
        assert self._current is not None
        self._current.result.cancel()
        self.finish(None)

    def stop_if_canceled(self) -> None:
        """Raise `CancelledError` if no caller is waiting for the current job any more."""
        assert self._current is not None
        if self._current.result.done():
            raise asyncio.CancelledError

    def begin_request(self, state: State) -> None:
        """Enter IN_FLIGHT or DELEGATED, or stop the job if its caller was canceled."""
        self.stop_if_canceled()
        self.state = state

    def end_request(self) -> None:
        """Record that the request has an outcome. The job may go on to send another."""
        self.state = PREPARING

    def finish(self, outcome: Any) -> None:
        """Pass the current job's result or exception to its caller, and free the link."""
        assert self._current is not None
        result = self._current.result
        self._current = None
        if self._last_was_poll and isinstance(outcome, BaseException):
            self.put_calls_first(self._poll_started_at)
        has_caller = not result.done()
        if has_caller and isinstance(outcome, BaseException):
            result.set_exception(outcome)
        elif has_caller:
            result.set_result(outcome)
        if self._queue:
            self.state = HANDOVER
            result.get_loop().call_soon(self._start_next)
        else:
            self.state = IDLE
            self._on_idle()
        if not has_caller and isinstance(outcome, KeyboardInterrupt | SystemExit):
            raise outcome

    # -- Stopping ---------------------------------------------------------------------------------

    def _cancel_client(self, result: asyncio.Future[Any]) -> None:
        job = self._current
        if self.state is DELEGATED and job and job.task and job.result is result:
            job.task.cancel()

    def withdraw(self, job: Job) -> None:
        """Remove a job from the queue, which would otherwise grow while a client is stuck."""
        if job in self._queue:
            self._dequeue(job)

    def fail_queued(self, fault: LinkError) -> None:
        """Fail every job that has not started."""
        self._calls.clear()
        while self._queue:
            result = self._queue.popleft().result
            if not result.done():
                result.set_exception(fault.again())

    async def close(self, fault: LinkError, *, cancels_client: bool = False) -> None:
        """Fail the jobs whose request is unsent, and wait for the link's task to exit.

        `cancels_client` also cancels a delegated request, whose outcome is then unknown.
        """
        self.fail_queued(fault)
        job = self._current
        # In a forked child, the task belongs to the parent's loop and will never run.
        if job is None or job.task is None or self.loop is not asyncio.get_running_loop():
            return
        if self.state is PREPARING and not job.result.done():
            job.result.set_exception(fault)
        if self.state is DELEGATED and cancels_client and not job.result.done():
            job.result.set_exception(LinkLostError(f"{fault} before the response arrived"))
        if job.result.done():
            job.task.cancel()
        elif self._delegates:
            return  # the application's client stays open, and the caller is waiting for it
        await asyncio.wait([job.task])
