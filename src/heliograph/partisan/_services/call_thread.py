# SPDX-License-Identifier: Apache-2.0
"""A dedicated thread on which a blocking node runs its served functions or its callbacks."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from heliograph import Error, Ok
from heliograph._util.loss_logger import LossLogger
from heliograph.partisan._local.membership_changes import Change, check_callback
from heliograph.partisan.errors import NodeClosedError

_log: Final = logging.getLogger("heliograph.partisan")
_loss_log: Final = LossLogger("heliograph.partisan")
_MAX_COALESCED_CALLS: Final = 100_000
"""This allows ten callbacks for each node of the largest membership."""


class CallThread:
    """Runs functions one at a time, in order, outside the asyncio event loop.

    It is always the same thread, because libraries such as Django keep their database connections
    in thread-local storage. Unlike an executor's threads, it is a daemon, so a function that hangs
    can't prevent the process from exiting.
    """

    def __init__(self, name: str) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run_jobs, name=name, daemon=True)
        # Calls wait on this lock rather than in the queue, so a call that times out never runs.
        self._idle = asyncio.Lock()
        # The calls beyond a full queue, oldest first, by callback and peer.
        self._coalesced: dict[tuple[object, str], Callable[[], None]] = {}
        self._coalesced_lock = threading.Lock()

    async def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Call a function in the current context. Cancellation can't interrupt a running call."""
        loop = asyncio.get_running_loop()
        context = contextvars.copy_context()
        future: asyncio.Future[Ok[Any] | Error[BaseException]] = loop.create_future()

        def job() -> None:
            outcome: Ok[Any] | Error[BaseException]
            try:
                outcome = Ok(context.run(function, *arguments))
            except BaseException as error:  # noqa: BLE001 - raised again in the event loop
                outcome = Error(error)
            with suppress(RuntimeError):  # the event loop has closed
                loop.call_soon_threadsafe(partial(self._finish, future, outcome))

        await self._idle.acquire()
        self._submit(job)
        outcome = await future
        if isinstance(outcome, Error):
            raise outcome.reason
        return await outcome.value if inspect.isawaitable(outcome.value) else outcome.value

    def deferring(
        self, callback: Callable[[Change], object], capacity: int
    ) -> Callable[[Change], object]:
        """Return a function that queues a callback's calls.

        Once `capacity` calls are queued, only a callback's latest call for each peer is added. A
        slow application then misses intermediate states, but still learns each peer's final one.
        """
        check_callback(callback)

        def job(change: Change) -> None:
            try:
                callback(change)
            except NodeClosedError:  # the last changes are those of the node's own shutdown
                return
            except BaseException:  # noqa: BLE001 - the thread must run the remaining callbacks
                _log.exception("a callback failed on %r", change)

        def defer(change: Change) -> None:
            call = partial(contextvars.copy_context().run, job, change)
            with self._coalesced_lock:
                if not self._coalesced:
                    if self._jobs.qsize() < capacity:
                        self._submit(call)
                        return
                    self._submit(self._run_coalesced)
                key = (job, change.node)
                is_replaced = self._coalesced.pop(key, None) is not None
                has_capacity = len(self._coalesced) < _MAX_COALESCED_CALLS
                if has_capacity:
                    self._coalesced[key] = call
            if is_replaced or not has_capacity:
                _loss_log.warning(
                    "dropped a callback for %s, because too many are waiting", change.node
                )

        return defer

    def _run_coalesced(self) -> None:
        with self._coalesced_lock:
            calls = self._coalesced
            self._coalesced = {}
        for call in calls.values():
            call()

    def _submit(self, job: Callable[[], None]) -> None:
        if self._thread.ident is None:
            self._thread.start()
        self._jobs.put(job)

    def _finish(self, future: asyncio.Future[Any], outcome: object) -> None:
        self._idle.release()
        if not future.cancelled():
            future.set_result(outcome)

    def _run_jobs(self) -> None:
        for job in iter(self._jobs.get, None):
            job()

    def stop(self, seconds: float) -> None:
        """Stop the thread, and wait up to `seconds` for the function that it is running."""
        self._jobs.put(None)
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(min(seconds, threading.TIMEOUT_MAX))
