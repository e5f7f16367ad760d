# SPDX-License-Identifier: Apache-2.0
"""Fake clients, a raw stream server, and helpers for polling and for interrupting calls.

For a device with scripted responses, see `tests.support.modbus`.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import ssl
import sys
import threading
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any

from heliograph.modboss import DeviceError, Polling, Update

# Reading the virtual clock advances it slightly, so tests stay this far away from due times.
_MARGIN_S = 0.0001


def write_file(directory: Path, name: str, content: str | bytes) -> Path:
    """Write a file without translating line endings, and return its path."""
    path = directory / name
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return path


@asynccontextmanager
async def stream_server(
    handle: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
    context: ssl.SSLContext | None = None,
) -> AsyncIterator[int]:
    """Call `handle` for each connection and yield the port. On exit, wait for all handlers."""
    handlers: list[asyncio.Task[None]] = []

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        handlers.append(task)
        with suppress(ConnectionError):
            await handle(reader, writer)
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()

    server = await asyncio.start_server(on_connection, "127.0.0.1", 0, ssl=context)
    async with server:
        yield server.sockets[0].getsockname()[1]
        # asyncio leaks a connection that it is still accepting when the server closes.
        for _ in range(10):
            await asyncio.sleep(0)
    # A connection that was accepted at the last moment may not have started its handler yet.
    for _ in range(10):
        await asyncio.sleep(0)
    await asyncio.gather(*handlers)


class FakeClient:
    """A client with the eight required methods, whose unit 1 has ten registers in memory."""

    def __init__(self) -> None:
        self.registers = list(range(10))

    async def read_coils(self, address: int, count: int, device_id: int) -> list[int]:
        return [1] * count

    read_discrete_inputs = read_coils

    async def read_holding_registers(self, address: int, count: int, device_id: int) -> list[int]:
        if device_id != 1:
            raise DeviceError("no such device")
        return self.registers[address : address + count]

    read_input_registers = read_holding_registers

    async def write_coil(self, address: int, value: int, device_id: int) -> None:
        pass

    async def write_register(self, address: int, value: int, device_id: int) -> None:
        self.registers[address] = value

    async def write_coils(self, address: int, values: Any, device_id: int) -> None:
        pass

    async def write_registers(self, address: int, values: Any, device_id: int) -> None:
        self.registers[address : address + len(values)] = values


class GatedClient:
    """A read-only client whose reads a test can block or fail.

    Attributes:
        registers: The holding registers by address.
        failure: The exception that every read raises, if any.
        gate: Reads block while this event is cleared.
        reads: The number of reads that have started.
    """

    def __init__(self) -> None:
        self.registers: dict[int, int] = {0: 50, 1: 40, 10: 4711}
        self.failure: Exception | None = None
        self.gate = asyncio.Event()
        self.gate.set()
        self.reads = 0

    async def read_holding_registers(self, address: int, count: int, device_id: int) -> list[int]:
        self.reads += 1
        await self.gate.wait()
        if self.failure is not None:
            raise self.failure
        return [self.registers[address + offset] for offset in range(count)]


async def aligned_polling(**options: Any) -> Polling:
    """Create a `Polling` just before a whole second of virtual time.

    Cycles are aligned to the monotonic clock, so the first one is then due immediately.
    """
    await asyncio.sleep(2 - time.monotonic() % 1 - _MARGIN_S / 2)
    return Polling(**options)


async def advance(seconds: float) -> None:
    """Let virtual time pass, including the cycles that are due exactly at its end."""
    await asyncio.sleep(seconds + _MARGIN_S)


@asynccontextmanager
async def collect_updates(polling: Polling) -> AsyncIterator[list[Update]]:
    """Consume `polling.updates()` in the background, and yield the growing list of updates."""
    updates: list[Update] = []

    async def consume() -> None:
        async for update in polling.updates():
            updates.append(update)  # noqa: PERF401 - the test reads the list meanwhile

    task = asyncio.create_task(consume())
    await asyncio.sleep(0)
    yield updates
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@contextmanager
def interrupted_at(point: int, handler: Callable[[], object]) -> Iterator[threading.Event]:
    """Call `handler` at a point in the block's `Device` calls at which Python runs signal handlers.

    These are the start of each Python function and the return from each C function, counted from
    0. The yielded event is set if the block has that many.
    """
    was_interrupted = threading.Event()
    points = itertools.count()

    def profile(frame: FrameType, event: str, _: object) -> None:
        if event not in {"call", "c_return"} or not _is_inside_device_call(frame):
            return
        if next(points) == point:
            was_interrupted.set()
            handler()

    previous = sys.getprofile()
    with paused_gc():
        sys.setprofile(profile)
        try:
            yield was_interrupted
        finally:
            sys.setprofile(previous)


@contextmanager
def paused_gc() -> Iterator[None]:
    """Keep the garbage collector from running finalizers, which can't propagate an interrupt."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _is_inside_device_call(frame: FrameType) -> bool:
    modules = (caller.f_globals.get("__name__") for caller, _ in traceback.walk_stack(frame))
    return "heliograph.modboss._device" in modules
