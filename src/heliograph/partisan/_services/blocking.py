# SPDX-License-Identifier: Apache-2.0
"""The background event loop thread that lets synchronous code use a node."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from functools import partial
from inspect import isawaitable
from types import TracebackType
from typing import Any, Self, overload

from anyio.from_thread import start_blocking_portal

from heliograph import Error, Ok
from heliograph._util.greenlet_loop import new_event_loop
from heliograph._util.public_classes import set_module
from heliograph.partisan._limits import check_seconds
from heliograph.partisan._local.inbox import Inbox, ThreadedReader, Traced
from heliograph.partisan._services.processes import Request
from heliograph.partisan.errors import InboxClosedError, InboxEmpty, NodeClosedError


class _Call:
    """One call into the event loop, whose caller waits on `finished`.

    A portal would take two round trips for this, and a `Future` would add a third of the time.
    """

    __slots__ = ("finished", "function", "outcome", "task")

    def __init__(self, function: Callable[[], Any]) -> None:
        self.function = function
        self.finished = threading.Lock()
        self.finished.acquire()
        self.outcome: Ok[Any] | Error[BaseException] | None = None
        self.task: asyncio.Task[None] | None = None

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self.task = asyncio.Task(self._run(), loop=loop, eager_start=True)

    async def _run(self) -> None:
        try:
            result = self.function()
            self.outcome = Ok(await result if isawaitable(result) else result)
        except asyncio.CancelledError:
            self.outcome = Error(CancelledError())
        except BaseException as error:  # noqa: BLE001 - raised again in the calling thread
            self.outcome = Error(error)
        self.finished.release()

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()


class LoopThread:
    """Runs an async context manager in a background event loop that any thread can call into."""

    def __init__(self, context_manager: AbstractAsyncContextManager[object]) -> None:
        self._context_manager = context_manager
        self._loop: asyncio.AbstractEventLoop
        self._loop_thread_id = 0
        self._pending_calls: set[_Call] = set()
        self._owner_pid = os.getpid()
        self._stack = ExitStack()
        self.has_ended: bool = False

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(self._release_pending_calls)
            options = {"loop_factory": new_event_loop}
            portal = stack.enter_context(start_blocking_portal(backend_options=options))
            self._loop = portal.call(asyncio.get_running_loop)
            self._loop_thread_id = portal.call(threading.get_ident)
            stack.callback(setattr, self, "has_ended", True)
            stack.enter_context(portal.wrap_async_context_manager(self._context_manager))
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        failure: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._owner_pid == os.getpid():  # after a fork, the node belongs to the parent
            self._stack.__exit__(kind, failure, trace)

    def _release_pending_calls(self) -> None:
        """Release the callers whose task never started. The loop's exit has canceled the others."""
        self.has_ended = True
        for call in self._pending_calls.copy():
            if call.outcome is None:
                call.outcome = Error(CancelledError())
                call.finished.release()

    @overload
    def run[**P, T](
        self, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    def run[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def run(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function or coroutine function in the event loop, and wait for its result.

        Raises:
            NodeClosedError: The node stopped before the call completed, or this process is a
                forked child of the one that runs the node.
        """
        if threading.get_ident() == self._loop_thread_id:
            self.check_running()  # another thread may have the ID of one that has exited
            raise RuntimeError("this would block the node's own event loop: await `.node` instead")
        call = _Call(partial(function, *args, **kwargs))
        try:
            self._pending_calls.add(call)  # before the check, so that an exit can't miss it
            self.check_running()
            self._loop.call_soon_threadsafe(call.start, self._loop)
            call.finished.acquire()
        except RuntimeError:
            self.check_running()  # the loop may have closed since the first check
            raise
        finally:
            self._pending_calls.discard(call)
            if call.outcome is None and self._owner_pid == os.getpid():
                with suppress(RuntimeError):  # the loop has closed
                    self._loop.call_soon_threadsafe(call.cancel)  # such as after Ctrl-C
        if isinstance(call.outcome, Ok):
            return call.outcome.value
        assert call.outcome is not None
        if isinstance(call.outcome.reason, CancelledError):
            self.check_running()
        raise call.outcome.reason

    def check_running(self) -> None:
        """Raise `NodeClosedError` if the node has stopped, or runs in the parent process."""
        if self._owner_pid != os.getpid():
            raise NodeClosedError(
                "the node belongs to the parent process: create a node in each worker,"
                " after the fork"
            )
        if self.has_ended:
            raise NodeClosedError("the node has stopped: create a new Node") from None


@set_module("heliograph.partisan")
class BlockingInbox:
    """A thread-safe, blocking `Inbox` that supports `for message in inbox`."""

    def __init__(self, thread: LoopThread, inbox: Inbox) -> None:
        self._thread = thread
        self._inbox = inbox
        self._reader = ThreadedReader(inbox, self._run_unless_stopped)

    @property
    def dropped(self) -> int:
        """The number of messages that were dropped on overflow or missed; see `Inbox`."""
        return self._inbox.dropped

    @property
    def skipped(self) -> int:
        """The number of canceled requests, or of broadcasts that were ignored; see `Inbox`."""
        return self._inbox.skipped

    def receive(self, *, timeout: float | None = None) -> Any:
        """Block until the next message arrives and return it.

        Raises:
            InboxClosedError: The inbox is closed and empty, or the node has stopped.
            TimeoutError: No message arrived within `timeout` seconds.
        """
        item = self._next_item(timeout)
        return self._make_blocking(item.message if type(item) is Traced else item)

    @contextmanager
    def processing(self, *, timeout: float | None = None) -> Iterator[Any]:
        """Receive the next message and process it within the sender's trace.

            with inbox.processing() as message:
                ...

        See `Inbox.processing` for the span, and `receive` for the timeout and the exceptions.
        """
        reader = self._reader
        with reader.consuming(), reader.process_span(self._next_item(timeout)) as message:
            yield self._make_blocking(message)

    def _next_item(self, timeout: float | None) -> Any:
        """Take the next item. Only waiting for one requires a call into the node's thread."""
        deadline = time.monotonic() + check_seconds("timeout", timeout)
        try:
            while True:
                # Senders redeliver what is unread at shutdown, so it must not be received later.
                self._thread.check_running()
                with suppress(InboxEmpty):
                    return self._reader.take()
                self._thread.run(self._reader.wait, deadline - time.monotonic())
        except InboxClosedError:
            self._reader.finish()
            raise
        except NodeClosedError:
            if self._thread.has_ended:
                raise InboxClosedError("the inbox is closed: its node has stopped") from None
            raise

    def _run_unless_stopped(self, function: Callable[[], None]) -> None:
        with suppress(NodeClosedError):
            self._thread.run(function)

    def _make_blocking(self, message: Any) -> Any:
        """Let a request be replied to from any thread."""
        if isinstance(message, Request):
            message._reply = partial(self._reply, message._reply)
        return message

    def _reply(self, reply: Callable[..., bool], *arguments: object) -> bool:
        try:
            return self._thread.run(reply, *arguments)
        except NodeClosedError:
            if self._thread.has_ended:
                return False
            raise

    def __iter__(self) -> Iterator[Any]:
        with self._reader.consuming(), suppress(InboxClosedError):
            while True:
                yield self.receive()

    def close(self) -> None:
        """Stop accepting messages and release the name. Buffered messages can still be received."""
        self._run_unless_stopped(self._inbox.close)
