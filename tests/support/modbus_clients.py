# SPDX-License-Identifier: Apache-2.0
"""Every kind of Modbus client that a link accepts, on virtual time.

async with open_client("sync pymodbus", server.transport) as client, Link(client) as link:
    ...
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import Executor
from contextlib import asynccontextmanager, closing, contextmanager
from queue import SimpleQueue
from typing import Any
from unittest.mock import patch

import anyio
import pymodbus.client
from pymodbus import FramerType

from heliograph.modboss import Transport
from heliograph.modboss._engine.attempts import run_without_loop
from heliograph.modboss._links import pymodbus_client
from tests.support.timeouts import WAIT_TIMEOUT_S

PYMODBUS_CLIENTS = ("async pymodbus", "sync pymodbus")
CLIENTS = ("built-in", *PYMODBUS_CLIENTS)

_FRAMERS = {"mbap": FramerType.SOCKET, "rtu": FramerType.RTU, "ascii": FramerType.ASCII}


@asynccontextmanager
async def open_client(kind: str, transport: Transport, retries: int = 0) -> AsyncIterator[Any]:
    """Yield the argument of `Link` for one of `CLIENTS`. For pymodbus, TLS is not supported."""
    if kind == "built-in":
        yield transport
        return
    host, port = transport.address
    options = {
        "framer": _FRAMERS[transport.framing],
        "timeout": transport.timeout,
        "retries": retries,
    }
    if port is not None:
        options["port"] = port
    class_name = f"Modbus{transport.network.title()}Client"
    if kind == "async pymodbus":
        client_class = getattr(pymodbus.client, f"Async{class_name}")
        async with client_class(host, reconnect_delay_max=1, **options) as client:
            yield client
    else:
        client = getattr(pymodbus.client, class_name)(host, **options)
        lockstep = _Lockstep()
        with closing(client), _blocking_on_virtual_time(client, lockstep):
            try:
                yield client
            finally:
                await asyncio.gather(*lockstep.tasks, return_exceptions=True)


class _Lockstep:
    """Runs a thread and the event loop in turns, which makes their order deterministic."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._waits: SimpleQueue[Awaitable[Any] | None] = SimpleQueue()
        self._results: SimpleQueue[Any] = SimpleQueue()
        self.tasks: list[asyncio.Task[Any]] = []

    def start(self, call: Callable[[], Any], executor: Executor) -> asyncio.Task[Any]:
        """Run `call` in the executor, and block the event loop except during `wait`."""
        self.tasks.append(asyncio.create_task(self._run(call, executor)))
        return self.tasks[-1]

    def wait(self, awaitable: Awaitable[Any]) -> Any:
        """Block the thread until the event loop has awaited `awaitable`."""
        self._waits.put(awaitable)
        return self._results.get(timeout=WAIT_TIMEOUT_S)

    async def _run(self, call: Callable[[], Any], executor: Executor) -> Any:
        async with self._lock:
            future = executor.submit(call)
            future.add_done_callback(lambda _: self._waits.put(None))
            while awaitable := self._waits.get(timeout=WAIT_TIMEOUT_S):
                self._results.put(await awaitable)
            return future.result()


class _SharedLoop:
    """Replaces the private event loop that a synchronous network client has since pymodbus 3.17."""

    def __init__(self, lockstep: _Lockstep) -> None:
        self._lockstep = lockstep

    def run(self, coroutine: Any) -> Any:
        if not _is_client_thread():  # the test closes the client, which never suspends
            return run_without_loop(coroutine)
        return self._lockstep.wait(self._finish(coroutine)).result()

    def stop(self) -> None:
        """Do nothing, because the loop belongs to the test."""

    async def _finish(self, coroutine: Any) -> asyncio.Task[Any]:
        task = asyncio.create_task(coroutine)
        await asyncio.wait([task])
        return task


def _is_client_thread() -> bool:
    return threading.current_thread().name.startswith("heliograph.pymodbus")


@contextmanager
def _blocking_on_virtual_time(client: Any, lockstep: _Lockstep) -> Iterator[None]:
    """Move a synchronous client's waits to the event loop, because a thread stops the clock."""
    receive = client.recv

    async def becomes_readable() -> bool:
        with anyio.move_on_after(client.comm_params.timeout_connect):
            await anyio.wait_readable(client.socket)
            return True
        return False

    def receive_when_readable(size: int | None) -> bytes:
        return receive(size) if lockstep.wait(becomes_readable()) else b""

    real_sleep = time.sleep

    def sleep(seconds: float) -> None:
        if _is_client_thread():
            lockstep.wait(asyncio.sleep(seconds))
        else:
            real_sleep(seconds)

    with (
        patch.object(client, "recv", receive_when_readable),
        patch("pymodbus.client.base._LoopThread", lambda: _SharedLoop(lockstep), create=True),
        patch.object(time, "sleep", sleep),
        patch.object(pymodbus_client, "start_blocking", lockstep.start),
    ):
        yield
