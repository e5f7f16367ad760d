# SPDX-License-Identifier: Apache-2.0
"""Runs blocking calls in an executor, with a fallback for when executors have shut down."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from concurrent.futures import Executor


def start_blocking[T](call: Callable[[], T], executor: Executor | None = None) -> asyncio.Future[T]:
    """Run `call` in `executor` or the loop's default executor, and return its future result.

    Executors reject work once the main thread has returned, although other threads and `atexit`
    handlers may still use devices. From then on, the call blocks the event loop instead.
    """
    loop = asyncio.get_running_loop()
    try:
        return loop.run_in_executor(executor, call)
    except RuntimeError as error:
        # If a thread couldn't be started instead, the call is queued and must not run twice.
        if "cannot schedule new futures" not in str(error):
            raise
    future = loop.create_future()
    future.set_result(call())
    return future
