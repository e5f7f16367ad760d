# SPDX-License-Identifier: Apache-2.0
"""Wake an asyncio or Trio task from another thread, without importing either library."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any


def running() -> tuple[str, Any]:
    """Return the name and module of the async library that runs the current task."""
    # A library that has not been imported can't be running. Check Trio first, because in guest
    # mode it runs on top of an asyncio loop.
    trio: Any = sys.modules.get("trio")
    if hasattr(trio, "lowlevel"):  # missing while another thread is still importing it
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
    """Yield to the event loop, which lets other tasks run and delivers a pending cancellation."""
    name, library = running()
    await (library.lowlevel.checkpoint() if name == "trio" else library.sleep(0))


async def sleep(seconds: float) -> None:
    """Sleep with the async library that runs the current task."""
    _, library = running()
    await library.sleep(seconds)


def signal() -> tuple[Callable[[], Awaitable[object]], Callable[[], None]]:
    """Return a one-shot `(wait, wake)` pair. `wake` can be called from any thread."""
    name, library = running()
    if name == "trio":
        event = library.Event()
        token = library.lowlevel.current_trio_token()

        def wake_trio() -> None:
            with suppress(library.RunFinishedError):
                token.run_sync_soon(event.set)

        return event.wait, wake_trio

    loop = library.get_running_loop()
    future = loop.create_future()

    def resolve() -> None:
        if not future.done():
            future.set_result(None)

    def wake_asyncio() -> None:
        with suppress(RuntimeError):  # the loop is closed, so nothing is waiting anymore
            loop.call_soon_threadsafe(resolve)

    return lambda: future, wake_asyncio
