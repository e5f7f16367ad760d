# SPDX-License-Identifier: Apache-2.0
"""Let a task of asyncio or trio wait for another thread. This module imports neither library."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


def running() -> tuple[str, Any]:
    """Return the name and the module of the library whose task this is."""
    # A program that has not imported a library can't be running in it. Ask trio first: it can run
    # as a guest of asyncio, and then asyncio's loop is running, too.
    trio: Any = sys.modules.get("trio")
    if hasattr(trio, "lowlevel"):  # not while another thread imports it
        try:
            trio.lowlevel.current_task()
        except RuntimeError:
            pass
        else:
            return "trio", trio
    asyncio: Any = sys.modules.get("asyncio")
    if hasattr(asyncio, "_get_running_loop") and asyncio._get_running_loop() is not None:
        return "asyncio", asyncio
    raise RuntimeError("no asyncio or trio task is running here; call this from one")


async def pause() -> None:
    """Let other tasks run, and be cancelled if this one is."""
    name, library = running()
    await (library.lowlevel.checkpoint() if name == "trio" else library.sleep(0))


def signal() -> tuple[Callable[[], Awaitable[object]], Callable[[], None]]:
    """Return two functions: one waits in this task, the other ends the wait from any thread."""
    name, library = running()
    if name == "trio":
        event = library.Event()
        token = library.lowlevel.current_trio_token()

        def wake_trio() -> None:
            with suppress(library.RunFinishedError):  # the loop has ended
                token.run_sync_soon(event.set)

        return event.wait, wake_trio

    loop = library.get_running_loop()
    future = loop.create_future()

    def arrive() -> None:
        if not future.done():
            future.set_result(None)

    def wake_asyncio() -> None:
        with suppress(RuntimeError):  # the loop is closed, and the waiting task with it
            loop.call_soon_threadsafe(arrive)

    return lambda: future, wake_asyncio
