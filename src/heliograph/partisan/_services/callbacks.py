# SPDX-License-Identifier: Apache-2.0
"""Isolation of application callbacks, so that their exceptions can't stop the node.

A task that raises `CancelledError` or `SystemExit` would bring down the node's task group, so
exceptions from application code are converted to results.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import anyio

from heliograph import Error, Ok


async def call_guarded(
    function: Callable[..., Any], arguments: Iterable[Any], seconds: float
) -> Ok[Any] | Error[BaseException] | None:
    """Call a function, await its result if necessary, and return `Ok` or `Error`.

    Return None if the function did not finish within `seconds`.
    """
    wrapped: Ok[Any] | Error[BaseException]
    with anyio.move_on_after(seconds) as limit:
        try:
            result = function(*arguments)
            if inspect.isawaitable(result):
                result = await result
            wrapped = Ok(result)
        except BaseException as error:
            if _is_interruption(error):
                raise
            wrapped = Error(error)
        if not _is_canceled():
            await _uncancel_current_task()
    if limit.cancel_called or anyio.current_time() >= limit.deadline:
        return None
    return wrapped


def _is_interruption(error: BaseException) -> bool:
    """Return whether an exception came from outside, and is not a failure of the function."""
    if isinstance(error, KeyboardInterrupt):
        return threading.current_thread() is threading.main_thread()  # only it receives Ctrl-C
    if isinstance(error, GeneratorExit):
        # When a coroutine is closed, the traceback starts at its `await`, not in the function.
        return error.__traceback__ is None or error.__traceback__.tb_next is None
    return isinstance(error, anyio.get_cancelled_exc_class()) and _is_canceled()


def describe_error(error: BaseException) -> str:
    """Format an exception's type and message as encodable text, even if its `__str__` raises."""
    name = type(error).__name__
    try:
        # A file name that is not valid UTF-8 contains lone surrogates.
        return f"{name}: {error}".encode(errors="backslashreplace").decode()
    except BaseException:  # noqa: BLE001 - `__str__` is application code
        return f"{name}: <str() failed>"


def _is_canceled() -> bool:
    """Return whether an enclosing cancel scope has been canceled."""
    return anyio.current_effective_deadline() == float("-inf")


async def _uncancel_current_task() -> None:
    """Undo the cancellation if the function canceled its own task, which belongs to the node."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # not asyncio, and Trio's tasks can't be canceled directly
        return
    if task is not None and task.cancelling():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)  # the cancellation may still be pending
        while task.cancelling():
            task.uncancel()
