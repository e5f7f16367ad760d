# SPDX-License-Identifier: Apache-2.0
"""The event loop abstraction (clock, timers, listening, connecting) and its asyncio adapter.

On asyncio and uvloop, a link is the protocol of a native transport. Other event loops use
`heliograph.partisan._transport.anyio_loop`, which also works on asyncio, for comparison.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Protocol

import anyio

from heliograph.partisan._transport.dial_failures import Stage
from heliograph.partisan._transport.sockets import connected_socket
lazy from heliograph.partisan._local.inbox import Event
lazy from heliograph.partisan._transport.link import Link

_LISTEN_BACKLOG: Final = 1024
"""The listen backlog. It is large because all peers may reconnect at once after a restart."""


class Timer(Protocol):
    """A handle for a scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback."""


class Listener(Protocol):
    """Accepts connections."""

    addresses: list[tuple[str, int]]
    file_numbers: list[int]
    """The file descriptors of the listening sockets."""

    async def serve(self) -> None:
        """Start accepting. Until then, connection attempts wait in the backlog or are refused."""

    def pause(self) -> None:
        """Stop accepting, but let already accepted connections become links."""

    def close(self) -> None:
        """Stop accepting and release the address."""


class Loop(Protocol):
    """The event loop operations that a node depends on."""

    @property
    def call_soon(self) -> Callable[[Callable[[], object]], object]:
        """Schedules a callback for the next loop iteration."""

    event: Callable[[], Event]
    """Creates an event for a single waiter."""

    def now(self) -> int:
        """Return the monotonic time in nanoseconds."""

    async def checkpoint(self) -> None:
        """Yield to the event loop."""

    def call_at(self, when: float, call: Callable[[], object]) -> Timer:
        """Schedule a callback at a monotonic time in nanoseconds."""

    async def listen(
        self,
        host: str,
        port: int,
        make_link: Callable[[], Link],
        context: ssl.SSLContext | None,
        handshake: float,
    ) -> Listener:
        """Bind an address. Once serving, the listener creates a link for each connection."""

    async def connect(
        self, host: str, port: int, link: Link, context: ssl.SSLContext | None
    ) -> None:
        """Connect, with the link as the connection's protocol. The caller sets the timeout."""


class _AsyncioListener:
    def __init__(self, server: asyncio.Server, addresses: list[tuple[str, int]]) -> None:
        self._server = server
        self.addresses = addresses
        self.file_numbers = [sock.fileno() for sock in server.sockets]

    async def serve(self) -> None:
        await self._server.start_serving()

    def pause(self) -> None:
        # asyncio leaks an accepted socket if the server closes before the socket has a transport.
        # uvloop doesn't.
        loop = self._server.get_loop()
        if isinstance(loop, asyncio.SelectorEventLoop):
            for sock in self._server.sockets:
                loop.remove_reader(sock.fileno())

    def close(self) -> None:
        self._server.close()


class _AsyncioEvent:
    """A single-waiter event backed by a future, which is cheaper than `asyncio.Event`."""

    __slots__ = ("_future",)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._future: asyncio.Future[None] = loop.create_future()

    def set(self) -> None:
        if not self._future.done():
            self._future.set_result(None)

    def wait(self) -> Awaitable[None]:
        return self._future


class AsyncioLoop:
    """An implementation of `Loop` for asyncio and uvloop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.call_soon: Callable[[Callable[[], object]], object] = loop.call_soon
        self.now: Callable[[], int] = time.monotonic_ns
        self.event: Callable[[], Event] = partial(_AsyncioEvent, loop)

    async def checkpoint(self) -> None:
        await asyncio.sleep(0)

    def call_at(self, when: float, call: Callable[[], object]) -> Timer:
        # Use a relative delay, because the loop may have a different clock.
        return self._loop.call_later(max(0, when - time.monotonic_ns()) / 1e9, call)

    async def listen(
        self,
        host: str,
        port: int,
        make_link: Callable[[], Link],
        context: ssl.SSLContext | None,
        handshake: float,
    ) -> Listener:
        server = await self._loop.create_server(
            make_link,
            host,
            port,
            ssl=context,
            ssl_handshake_timeout=handshake if context else None,
            backlog=_LISTEN_BACKLOG,
            start_serving=False,
        )
        return _AsyncioListener(server, [sock.getsockname()[:2] for sock in server.sockets])

    async def connect(
        self, host: str, port: int, link: Link, context: ssl.SSLContext | None
    ) -> None:
        connection = await connected_socket(host, port)
        if context is not None:
            link.stage = Stage.TLS
        # Without TLS, this step doesn't wait for the peer, so shield it to avoid closing an unused
        # connection. The TLS handshake sends data immediately, which makes it safe to cancel.
        with anyio.CancelScope(shield=context is None):
            await self._loop.create_connection(
                lambda: link,
                sock=connection,
                ssl=context,
                server_hostname=None if context is None else host,
            )
