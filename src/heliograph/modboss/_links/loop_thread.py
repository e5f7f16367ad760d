# SPDX-License-Identifier: Apache-2.0
"""The background event loop thread that performs I/O for synchronous `Device`s and for Trio.

Using this instead of pymodbus's synchronous client means that links behave the same in both APIs.
They are shared by units, serialize requests, emit the same events, and stay consistent when a
caller is interrupted.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from heliograph._util.async_waiting import running, signal
from heliograph._util.greenlet_loop import GreenletLoop, new_event_loop
from heliograph.modboss.faults import LinkLostError

THREAD_NAME: Final = "heliograph.modboss"


def _run_forever(loop: asyncio.AbstractEventLoop) -> None:
    if isinstance(loop, GreenletLoop):
        loop.run_until_interrupted(on_closed=lambda: _thread.discard(loop))
        return
    while True:
        # asyncio stops the loop if an event handler raises one of these. Resuming it delivers the
        # exception to the caller, and keeps the other devices working.
        with suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()


class _LoopThread:
    """A lazily started daemon thread that runs an event loop."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._starting_threads: set[int] = set()
        self.waiters: set[threading.Lock] = set()
        """The locks that callers are waiting for."""

    def loop(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, starting the thread if necessary."""
        caller = threading.get_ident()
        if caller in self._starting_threads:
            raise RuntimeError("a signal handler can't use a Device while the first one starts")
        if self._loop is not None:
            return self._loop
        try:
            self._starting_threads.add(caller)
            return self._start()
        finally:
            self._starting_threads.discard(caller)

    def _start(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is not None:
                return self._loop
            loop = new_event_loop()
            self._loop = loop
        # Under gevent, `start` lets other greenlets run, which would deadlock on an unpatched lock.
        threading.Thread(target=_run_forever, args=(loop,), name=THREAD_NAME, daemon=True).start()
        return loop

    def discard(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wake the callers of a closed loop. The next call starts a new one."""
        if loop is not self._loop:
            return  # a forked child has inherited its greenlet
        self._loop = None
        for waiter in list(self.waiters):
            if waiter.locked():
                waiter.release()

    def reset_after_fork(self) -> None:  # pragma: no cover - runs in a forked child
        """Discard the loop in a forked child, which does not inherit the thread."""
        self._lock = threading.Lock()
        self._loop = None
        self._starting_threads.clear()
        self.waiters.clear()


_thread: Final = _LoopThread()
if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(after_in_child=_thread.reset_after_fork)


def is_asyncio_running() -> bool:
    """Return whether the current thread is running an asyncio event loop."""
    return asyncio._get_running_loop() is not None


def is_background_loop(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether this is the process's background loop, and not a forked parent's."""
    return loop is _thread._loop


def would_block_loop() -> bool:
    """Return whether this thread runs an event loop that a synchronous call must not block."""
    if asyncio._get_running_loop() is None:
        return False
    # A notebook's kernel runs every cell inside a loop. Blocking our own loop would deadlock.
    if "ipykernel" in sys.modules or "marimo" in sys.modules:
        return threading.current_thread().name == THREAD_NAME
    return True


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on the background loop and block until it returns.

    If the wait is interrupted, for example by `KeyboardInterrupt`, the coroutine is cancelled.
    """
    if would_block_loop():
        coroutine.close()
        raise RuntimeError(
            "a Device would block the running event loop; use an AsyncDevice, or call it in "
            "another thread with asyncio.to_thread"
        )
    task: asyncio.Task[T] | None = None
    # A `concurrent.futures.Future` has a lock that both threads need. If a signal handler used a
    # device while this thread held it, the loop and the handler would wait for each other.
    finished = threading.Lock()
    finished.acquire()

    def start() -> None:
        nonlocal task
        task = loop.create_task(coroutine)
        task.add_done_callback(lambda _: finished.release())

    def cancel() -> None:
        if task is not None:
            task.cancel()

    try:
        loop = _thread.loop()
    except BaseException:
        coroutine.close()
        raise
    try:
        _thread.waiters.add(finished)
        loop.call_soon_threadsafe(start)
        finished.acquire()
        if loop.is_closed():
            raise LinkLostError("the request was abandoned because the process was interrupted")
    except BaseException:
        if not loop.is_closed():
            loop.call_soon_threadsafe(cancel)
        elif inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            coroutine.close()
        raise
    finally:
        _thread.waiters.discard(finished)
    assert task is not None
    return task.result()


async def run_from_trio[T](
    function: Callable[..., Coroutine[Any, Any, T]], *args: Any, shield: bool = False
) -> T:
    """Run a coroutine function on the background loop, and wait for it in a Trio task.

    Unless `shield` is true, canceling the task cancels the coroutine.
    """
    _, trio = running()
    with trio.CancelScope(shield=shield):
        await trio.lowlevel.checkpoint_if_cancelled()
        wait, wake = signal()
        future = asyncio.run_coroutine_threadsafe(function(*args), _thread.loop())
        future.add_done_callback(lambda _: wake())
        try:
            await wait()
        except trio.Cancelled:
            future.cancel()
            # Wait until the other thread has processed the cancellation. Otherwise, it could still
            # send a queued write after the caller has moved on.
            await run_from_trio(asyncio.sleep, 0, shield=True)
            raise
        finally:
            future.cancel()  # for other interruptions, such as `KeyboardInterrupt`
    return future.result()
