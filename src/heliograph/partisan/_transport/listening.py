# SPDX-License-Identifier: Apache-2.0
"""The listening sockets of a node."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import anyio
import anyio.lowlevel

from heliograph.erlang.errors import reason_of
from heliograph.partisan.errors import ListenError
from heliograph.partisan.wire import ListenAddr
lazy from heliograph.partisan._local.event_reporter import EventReporter
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.loops import Listener, Loop

_ACCEPT_LOOP_ITERATIONS: Final = 3
"""Loop iterations that it takes for an accepted socket to become a link."""


class Listeners:
    """The listeners of one node."""

    def __init__(self, node: str, reporter: EventReporter) -> None:
        self._node = node
        self._reporter = reporter
        self.opened: dict[str, tuple[Listener, int]] = {}

    async def open(
        self,
        loop: Loop,
        host: str,
        port: int,
        make_link: Callable[[], Link],
        context: ssl.SSLContext | None,
        handshake: float,
    ) -> list[ListenAddr]:
        """Bind an address without accepting connections yet, and return the bound addresses.

        Raises:
            ListenError: The address cannot be bound.
        """
        with self._as_listen_error(f"{host}:{port}"):
            listener = await loop.listen(host, port, make_link, context, handshake)
        bound = []
        for bound_host, bound_port in listener.addresses:
            address = ListenAddr(bound_host.partition("%")[0], bound_port)
            bound.append(address)
            self._reporter.opened(str(address), tls=context is not None)
            self.opened[str(address)] = (listener, time.monotonic_ns())
        return bound

    async def serve(self) -> None:
        """Start accepting connections."""
        for address, (listener, _) in self.opened.items():
            with self._as_listen_error(address):
                await listener.serve()

    @contextmanager
    def _as_listen_error(self, address: str) -> Iterator[None]:
        try:
            yield
        except (OSError, OverflowError) as error:
            reason = reason_of(error) if isinstance(error, OSError) else error
            raise ListenError(
                f"{self._node} cannot listen at {address}: {reason}; choose another one, or port 0"
            ) from error

    async def close(self) -> None:
        """Close the listeners, after already accepted connections have become links."""
        if not self.opened:
            return
        for listener, _ in self.opened.values():
            listener.pause()
        try:
            with anyio.CancelScope(shield=True):
                for _ in range(_ACCEPT_LOOP_ITERATIONS):
                    await anyio.lowlevel.checkpoint()
        finally:  # the shield doesn't stop `Task.cancel`
            for address, (listener, opened) in self.opened.items():
                listener.close()
                self._reporter.listener_closed(address, "shutdown", time.monotonic_ns() - opened)
            self.opened.clear()
