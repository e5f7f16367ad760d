# SPDX-License-Identifier: Apache-2.0
"""Polls for conditions that have no event to wait for."""

from __future__ import annotations

import inspect
import subprocess
import time
from collections.abc import Awaitable, Callable
from typing import Any

import anyio

from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import is_virtual

VIRTUAL_WAIT_TIMEOUT_S = 300.0
"""The default timeout on virtual time, where the machine's speed doesn't matter."""


def wait_until[T](
    condition: Callable[[], T],
    *,
    timeout: float = WAIT_TIMEOUT_S,
    interval: float = 0.02,
    process: subprocess.Popen[Any] | None = None,
    describe: Callable[[], object] | None = None,
) -> T:
    """Call `condition` until it returns a true value, and return that value.

    Args:
        condition: The function to poll.
        timeout: The seconds after which the test fails.
        interval: The seconds between calls.
        process: A process that the condition depends on. If it exits, the test fails immediately.
        describe: Returns the state to show if the test fails, such as a log.
    """
    deadline = time.monotonic() + timeout
    while True:
        # Check this first, because the process may satisfy the condition just before it exits.
        has_exited = process is not None and process.poll() is not None
        if result := condition():
            return result
        if has_exited:
            raise _failure(f"the process exited with code {process.returncode}", describe)
        if time.monotonic() > deadline:
            raise _failure(f"the condition is still false after {timeout:g} s", describe)
        time.sleep(interval)


async def async_wait_until[T](
    condition: Callable[[], T | Awaitable[T]],
    *,
    timeout: float | None = None,  # noqa: ASYNC109 - it fails the test with a description
    interval: float = 0.005,
    describe: Callable[[], object] | None = None,
) -> T:
    """Like `wait_until`, for asyncio and Trio on real or virtual time. `condition` may be async."""
    if timeout is None:
        timeout = VIRTUAL_WAIT_TIMEOUT_S if is_virtual() else WAIT_TIMEOUT_S
    with anyio.move_on_after(timeout):
        while True:
            result = condition()
            if inspect.iscoroutine(result):
                result = await result
            if result:
                return result
            await anyio.sleep(interval)
    raise _failure(f"the condition is still false after {timeout:g} s", describe)


def _failure(message: str, describe: Callable[[], object] | None) -> AssertionError:
    return AssertionError(message if describe is None else f"{message}: {describe()}")
