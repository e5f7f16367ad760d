# SPDX-License-Identifier: Apache-2.0
"""Event loop adapter for Trio, which emulates asyncio's transports on anyio streams."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import logging
import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import anyio
import anyio.abc
import anyio.lowlevel
from anyio.streams.tls import TLSAttribute, TLSStream
lazy from anyio.abc import ByteStream, TaskGroup

from heliograph.partisan._transport.dial_failures import Stage
from heliograph.partisan._transport.sockets import CONNECTION_ERRORS, close, connected_stream
lazy from heliograph.partisan._local.inbox import Event
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.loops import Listener, Timer

_READ_SIZE: Final = 65_536
_SEND_SIZE: Final = 65_536
"""Maximum bytes per send, so that the write buffer shrinks while a large message is being sent."""
_ACCEPT_RETRY_DELAY_S: Final = 0.1
_log: Final = logging.getLogger("heliograph.partisan")


class _Timer:
    __slots__ = ("call",)

    def __init__(self, call: Callable[[], object]) -> None:
        self.call: Callable[[], object] | None = call

    def cancel(self) -> None:
        self.call = None

    def fire(self) -> None:
        """Run the callback, unless an earlier callback of this iteration has canceled it."""
        if self.call is not None:
            self.call()


class _ScheduledTimer(NamedTuple):
    """A heap entry. `order` keeps timers that are due at the same time in sequence."""

    due_at: float
    order: int
    timer: _Timer


class StreamLoop:
    """An implementation of `Loop` on top of an anyio task group."""

    def __init__(self, tasks: TaskGroup) -> None:
        self._tasks = tasks
        self._ready: deque[Callable[[], object]] = deque()
        self._timers: list[_ScheduledTimer] = []
        self._order = itertools.count()
        self._wake: anyio.Event | None = None
        self.event: Callable[[], Event] = anyio.Event
        tasks.start_soon(self._run, name="partisan timers")

    def now(self) -> int:
        return time.monotonic_ns()

    async def checkpoint(self) -> None:
        await anyio.lowlevel.checkpoint()

    def call_soon(self, call: Callable[[], object]) -> None:
        self._ready.append(call)
        if self._wake is not None:
            self._wake.set()

    def call_at(self, when: float, call: Callable[[], object]) -> Timer:
        timer = _Timer(call)
        heapq.heappush(self._timers, _ScheduledTimer(when, next(self._order), timer))
        if self._wake is not None:
            self._wake.set()
        return timer

    async def _run(self) -> None:
        ready = self._ready
        timers = self._timers
        while True:
            while timers and (timers[0].timer.call is None or timers[0].due_at <= self.now()):
                ready.append(heapq.heappop(timers).timer.fire)
            for _ in range(len(ready)):
                ready.popleft()()
            if ready:
                await anyio.lowlevel.checkpoint()
                continue
            self._wake = anyio.Event()
            delay = (timers[0].due_at - self.now()) / 1e9 if timers else float("inf")
            with anyio.move_on_after(max(0.0, delay)):
                await self._wake.wait()
            self._wake = None

    # -- Connections ------------------------------------------------------------------------------

    async def listen(
        self,
        host: str,
        port: int,
        make_link: Callable[[], Link],
        context: ssl.SSLContext | None,
        handshake: float,
    ) -> Listener:
        tcp = await anyio.create_tcp_listener(
            local_host=host, local_port=port, reuse_port=False, backlog=1024
        )
        sockets = [
            bound.extra(anyio.abc.SocketAttribute.raw_socket)  # noqa: S610 - not Django's `extra`
            for bound in tcp.listeners
        ]
        listener = _StreamListener(
            [sock.getsockname()[:2] for sock in sockets], [sock.fileno() for sock in sockets]
        )

        async def serve(stream: ByteStream) -> None:
            if context is not None:
                encrypted = await _accept_tls(stream, context, handshake)
                if encrypted is None:
                    return
                stream = encrypted
            transport = StreamTransport(stream, make_link(), self)
            transport.start()
            await transport.run()

        def start_serving(stream: ByteStream) -> None:
            self._tasks.start_soon(serve, stream)  # a connection outlives its listener

        async def accept() -> None:
            with listener.scope:
                async with tcp, anyio.create_task_group() as tasks:
                    await listener.started.wait()
                    for bound in tcp.listeners:
                        tasks.start_soon(_accept_forever, bound, start_serving)

        self._tasks.start_soon(accept, name=f"partisan listener {host}:{port}")
        return listener

    async def connect(
        self, host: str, port: int, link: Link, context: ssl.SSLContext | None
    ) -> None:
        stream: ByteStream = await connected_stream(host, port)
        if context is not None:
            link.stage = Stage.TLS
            tcp = stream
            try:
                stream = await TLSStream.wrap(
                    tcp, hostname=host, ssl_context=context, standard_compatible=False
                )
            except (anyio.BrokenResourceError, anyio.EndOfStream) as error:
                await anyio.aclose_forcefully(tcp)
                raise ConnectionResetError("it closed the connection") from error
            except BaseException:
                await close(tcp, carried=False)
                raise
        transport = StreamTransport(stream, link, self)
        transport.start()
        self._tasks.start_soon(transport.run, name=f"partisan connection to {host}:{port}")


async def _accept_forever(listener: Any, on_accepted: Callable[[ByteStream], object]) -> None:
    """Accept connections, and outlast errors such as a lack of file descriptors."""
    is_failing = False
    while True:
        try:
            stream = await listener.accept()
        except (anyio.BrokenResourceError, OSError) as error:
            if not is_failing:
                _log.warning("cannot accept a connection: %s; retrying", error.__cause__ or error)
            is_failing = True
            await anyio.sleep(_ACCEPT_RETRY_DELAY_S)
        else:
            is_failing = False
            on_accepted(stream)


async def _accept_tls(
    stream: ByteStream, context: ssl.SSLContext, seconds: float
) -> TLSStream | None:
    """Perform the server's TLS handshake. If it fails, close the stream and return None.

    As on asyncio, a failure is not logged, because every TCP health check would cause one.
    """
    encrypted = None
    try:
        with anyio.move_on_after(seconds), suppress(anyio.EndOfStream, *CONNECTION_ERRORS):
            encrypted = await TLSStream.wrap(
                stream, server_side=True, ssl_context=context, standard_compatible=False
            )
    finally:
        if encrypted is None:
            await anyio.aclose_forcefully(stream)
    return encrypted


class _StreamListener:
    def __init__(self, addresses: list[tuple[str, int]], file_numbers: list[int]) -> None:
        self.addresses = addresses
        self.file_numbers = file_numbers
        self.scope = anyio.CancelScope()
        self.started = anyio.Event()

    async def serve(self) -> None:
        self.started.set()

    def pause(self) -> None:
        pass  # every accepted connection already has a task

    def close(self) -> None:
        self.scope.cancel()


class StreamTransport(asyncio.Transport):
    """Emulates an asyncio transport for a link, on top of an anyio stream."""

    def __init__(self, stream: ByteStream, link: Link, loop: StreamLoop) -> None:
        super().__init__()
        self._stream = stream
        self._link = link
        self._loop = loop
        self._buffer: list[bytes | bytearray | memoryview] = []
        self._size = 0
        self._high_water = 4 * _READ_SIZE
        self._low_water = _READ_SIZE
        self._paused = False  # whether the link has been told to pause writing
        self._reading_paused = False
        self._eof_requested = False
        self._closing = False
        self._failure: BaseException | None = None
        self._carried_data = link.side == "server"  # only outgoing connections must carry data
        self._scope = anyio.CancelScope()
        self._write_wakeup: anyio.Event | None = None
        self._read_wakeup: anyio.Event | None = None

    def start(self) -> None:
        """Attach this transport to the link."""
        self._link.connection_made(self)

    async def run(self) -> None:
        """Read and write until either side closes the connection."""
        try:
            with self._scope:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._write_all)
                    await self._read_all()
                    self._scope.cancel()
        finally:
            await close(self._stream, carried=self._carried_data)
            self._closing = True
            self._link.connection_lost(self._failure)

    async def _read_all(self) -> None:
        try:
            while True:
                while self._reading_paused:
                    self._read_wakeup = anyio.Event()
                    await self._read_wakeup.wait()
                data = await self._stream.receive(_READ_SIZE)
                self._carried_data = True
                self._link.feed(data)
        except anyio.EndOfStream:
            pass
        except CONNECTION_ERRORS as failure:
            self._failure = failure

    async def _write_all(self) -> None:
        try:
            while True:
                while not self._buffer:
                    if self._closing:
                        self._scope.cancel()
                        return
                    if self._eof_requested:
                        await self._stream.send_eof()
                        return
                    self._write_wakeup = anyio.Event()
                    await self._write_wakeup.wait()
                data = b"".join(self._buffer)
                self._buffer.clear()
                for start in range(0, len(data), _SEND_SIZE):
                    await self._send(data[start : start + _SEND_SIZE])
        except anyio.EndOfStream:  # TLS: the peer has closed the connection
            self._scope.cancel()
        except CONNECTION_ERRORS as failure:
            self._failure = failure
            self._scope.cancel()

    async def _send(self, chunk: bytes) -> None:
        await self._stream.send(chunk)
        self._carried_data = True
        self._size -= len(chunk)
        if self._paused and self._size <= self._low_water:
            self._paused = False
            self._link.resume_writing()

    # -- asyncio.Transport ------------------------------------------------------------------------

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "peername":
            return self._stream.extra(anyio.abc.SocketAttribute.remote_address, default)  # noqa: S610
        if name == "peercert":
            return self._stream.extra(TLSAttribute.peer_certificate, default)  # noqa: S610
        if name == "socket":
            return self._stream.extra(anyio.abc.SocketAttribute.raw_socket, default)  # noqa: S610
        return default

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high_water = 4 * _READ_SIZE if high is None else high
        self._low_water = self._high_water // 4 if low is None else low
        if self._size > self._high_water and not self._paused:
            self._paused = True
            self._link.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._size

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._closing or self._eof_requested:
            return
        self._buffer.append(data)
        self._size += len(data)
        if self._write_wakeup is not None:
            self._write_wakeup.set()
        if self._size > self._high_water and not self._paused:
            self._paused = True
            self._link.pause_writing()

    def writelines(self, list_of_data: Any) -> None:
        for data in list_of_data:
            self.write(data)

    def pause_reading(self) -> None:
        self._reading_paused = True

    def resume_reading(self) -> None:
        self._reading_paused = False
        if self._read_wakeup is not None:
            self._read_wakeup.set()

    def can_write_eof(self) -> bool:
        return self._stream.extra(TLSAttribute.tls_version, None) is None  # noqa: S610

    def write_eof(self) -> None:
        self._eof_requested = True
        if self._write_wakeup is not None:
            self._write_wakeup.set()

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        self._closing = True
        if self._eof_requested:
            self._scope.cancel()  # everything has been written
        if self._write_wakeup is not None:
            self._write_wakeup.set()

    def abort(self) -> None:
        self._closing = True
        self._scope.cancel()
