# SPDX-License-Identifier: Apache-2.0
"""A TCP proxy that injects faults into the connections that peers open to one cluster node.

    async with FaultProxy() as proxy, make_node("b", **proxy.node_options) as b:
        ...
        proxy.blackhole()

It runs on asyncio and Trio, on real or virtual time.
"""

from __future__ import annotations

import random
import re
import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Self

import anyio

from tests.support.ports import free_port

_HOST = "127.0.0.1"
_NODE_NAME = re.compile(rb"[a-z0-9]+@127\.0\.0\.1")
_READ_SIZE = 65_536
_LENGTH_PREFIX_SIZE = 4
_TLS_HANDSHAKE_RECORD = b"\x16"
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


@dataclass(eq=False)
class _Connection:
    """A proxied connection. `peer` is the first node name that the connecting side has sent."""

    client: socket.socket
    server: socket.socket
    scope: anyio.CancelScope = field(default_factory=anyio.CancelScope)
    peer: str | None = None

    def reset(self) -> None:
        for end in (self.client, self.server):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self.scope.cancel()


class FaultProxy:
    """Forwards connections to a node, and delays, drops or resets them on request.

    Selecting peers by name and dropping single messages don't work with TLS.

    Args:
        seed: The seed of the random choices for `drop_rate`.

    Attributes:
        address: The address to which peers connect.
        node_address: The address on which the node must listen.
        delay_s: The delay of each chunk of data, in both directions.
        drop_rate: The fraction of application messages to drop. Protocol messages always pass.
        dropped_count: The number of messages that `drop_rate` has dropped.
    """

    def __init__(self, seed: int = 0) -> None:
        self.port = free_port()
        self.address = f"{_HOST}:{self.port}"
        self._node_port = free_port()
        self.node_address = f"{_HOST}:{self._node_port}"
        self.delay_s = 0.0
        self.drop_rate = 0.0
        self.dropped_count = 0
        self._random = random.Random(seed)
        self._blackholed_peers: set[str] | None = set()  # None stands for all peers
        self._truncate_next_chunk = False
        self._connections: set[_Connection] = set()

    @property
    def node_options(self) -> dict[str, str]:
        """The options that put a node behind this proxy."""
        return {"listen": self.node_address, "advertise": self.address}

    async def __aenter__(self) -> Self:
        self._listener = socket.create_server((_HOST, self.port))
        self._listener.setblocking(False)
        self._tasks = await anyio.create_task_group().__aenter__()
        self._tasks.start_soon(self._accept_connections)
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self.reset_connections()
        self._tasks.cancel_scope.cancel()
        with self._listener:
            # The task group would wrap the test's own exception in an ExceptionGroup.
            await self._tasks.__aexit__(None, None, None)

    def blackhole(self, peers: Iterable[str] | None = None) -> None:
        """Discard all data in both directions, for these peers or for all, without closing."""
        self._blackholed_peers = None if peers is None else set(peers)

    def heal(self) -> None:
        """Forward everything again, without delay."""
        self._blackholed_peers = set()
        self.delay_s = 0.0
        self.drop_rate = 0.0

    def reset_connections(self) -> None:
        """Reset all open connections. On virtual time, nodes may see an orderly close instead."""
        for connection in self._connections:
            connection.reset()

    def truncate_next_chunk(self) -> None:
        """Forward only a part of the next chunk of data, and then reset its connection."""
        self._truncate_next_chunk = True

    async def _accept_connections(self) -> None:
        while True:
            await anyio.wait_readable(self._listener)
            with suppress(BlockingIOError, ConnectionAbortedError):
                client, _ = self._listener.accept()
                self._tasks.start_soon(self._serve, client)

    async def _serve(self, client: socket.socket) -> None:
        with client, socket.socket() as server:
            # On the loopback interface, this doesn't wait for the node to accept the connection.
            if server.connect_ex((_HOST, self._node_port)):
                return
            for end in (client, server):
                end.setblocking(False)
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = _Connection(client, server)
            self._connections.add(connection)
            try:
                with connection.scope:
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(self._forward, connection, client, server)
                        tasks.start_soon(self._forward, connection, server, client)
            finally:
                self._connections.remove(connection)

    async def _forward(
        self, connection: _Connection, source: socket.socket, destination: socket.socket
    ) -> None:
        partial_frame = bytearray()
        try:
            while chunk := await _receive(source):
                if self.delay_s:
                    await anyio.sleep(self.delay_s)
                is_unidentified = source is connection.client and connection.peer is None
                if is_unidentified and (match := _NODE_NAME.search(chunk)):
                    connection.peer = match[0].decode()
                chunk = self._drop_messages(chunk, partial_frame)
                if self._blackholed_peers is None or connection.peer in self._blackholed_peers:
                    continue
                if self._truncate_next_chunk and len(chunk) > 2 * _LENGTH_PREFIX_SIZE:
                    self._truncate_next_chunk = False
                    await _send_all(destination, chunk[: len(chunk) // 2 + 3])
                    connection.reset()
                    return
                await _send_all(destination, chunk)
            destination.shutdown(socket.SHUT_WR)
        except OSError:
            connection.reset()

    def _drop_messages(self, chunk: bytes, partial_frame: bytearray) -> bytes:
        """Return `chunk` without the messages that `drop_rate` selects, and update `partial_frame`.

        `partial_frame` is the start of a frame that earlier chunks have left incomplete. It was
        already forwarded, so that frame is never dropped.
        """
        if partial_frame.startswith(_TLS_HANDSHAKE_RECORD):
            return chunk
        forwarded_size = len(partial_frame)
        data = partial_frame + chunk
        output = bytearray()
        start = 0
        while True:
            body_start = start + _LENGTH_PREFIX_SIZE
            end = body_start + int.from_bytes(data[start:body_start])
            if end > len(data):
                break
            frame = data[start:end]
            is_droppable = start >= forwarded_size and b"forward_message" in frame[:32]
            if is_droppable and self._random.random() < self.drop_rate:
                self.dropped_count += 1
            else:
                output += frame
            start = end
        partial_frame[:] = data[start:]
        return bytes((output + partial_frame)[forwarded_size:])


async def _receive(source: socket.socket) -> bytes:
    while True:
        await anyio.wait_readable(source)
        with suppress(BlockingIOError):
            return source.recv(_READ_SIZE)


async def _send_all(destination: socket.socket, data: bytes) -> None:
    while data:
        try:
            data = data[destination.send(data) :]
        except BlockingIOError:
            await anyio.wait_writable(destination)
