# SPDX-License-Identifier: Apache-2.0
"""Runs blocking calls in an executor, or in a greenlet under gevent."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import Any, Final
lazy from concurrent.futures import Executor

from heliograph._util.greenlet_loop import are_threads_greenlets
from heliograph.modboss.faults import LinkLostError

_GREENLET_CHECK_INTERVAL_S: Final = 1.0


def start_blocking[T](call: Callable[[], T], executor: Executor | None = None) -> asyncio.Future[T]:
    """Run `call` in `executor` or the loop's default executor, and return its future result.

    Executors reject work once the main thread has returned, although other threads and `atexit`
    handlers may still use devices. From then on, the call blocks the event loop instead.
    """
    loop = asyncio.get_running_loop()
    if are_threads_greenlets():
        return _start_greenlet(call, loop)
    try:
        return loop.run_in_executor(executor, call)
    except RuntimeError as error:
        # If a thread couldn't be started instead, the call is queued and must not run twice.
        if "cannot schedule new futures" not in str(error):
            raise
    future = loop.create_future()
    future.set_result(call())
    return future


def _start_greenlet[T](call: Callable[[], T], loop: asyncio.AbstractEventLoop) -> asyncio.Future[T]:
    """Run `call` in a greenlet, from which gevent passes Ctrl-C on to the main one.

    An executor's worker would swallow it, and could die without completing its future.
    """
    future: asyncio.Future[T] = loop.create_future()

    def run() -> tuple[Any, BaseException | None]:
        try:
            return call(), None
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the future raises it
            return None, error

    def check() -> None:
        if future.done():
            return
        if not greenlet.dead:  # an interrupt can also prevent gevent's notification
            loop.call_later(_GREENLET_CHECK_INTERVAL_S, check)
            return
        if not greenlet.successful():
            future.set_exception(LinkLostError("the process was interrupted during the request"))
            return
        result, error = greenlet.value
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    greenlet = sys.modules["gevent"].spawn(run)
    greenlet.rawlink(lambda _: loop.is_closed() or loop.call_soon_threadsafe(check))
    check()
    return future
