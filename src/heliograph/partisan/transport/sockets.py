# SPDX-License-Identifier: Apache-2.0
"""Connections to peers that never close without data.

If a connection closes before it has carried any data, an Erlang node ends its listener, and all
connections that it has accepted. A cancelled task can do that unseen: the system has connected, but
the event loop has not noticed yet. So a cancelled connect sends an empty frame before it closes.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio
import anyio.abc

from heliograph._util.forks.sockets import keep_from_children

if TYPE_CHECKING:
    from anyio.abc import ByteStream, SocketStream

_EMPTY_FRAME: Final = b"\0\0\0\0"
"""The shortest data that a peer accepts."""


async def connected_socket(host: str, port: int) -> socket.socket:
    """Return a socket that is connected to an IP address."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    connection = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    keep_from_children(connection, lambda it: [it.fileno()])
    try:
        connection.setblocking(False)
        with suppress(BlockingIOError):
            connection.connect((host, port))
        await anyio.wait_writable(connection)
        failure = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if failure:
            raise OSError(failure, os.strerror(failure))
    except BaseException:
        with connection, suppress(OSError):  # it is not connected: then the peer accepts nothing
            connection.send(_EMPTY_FRAME)
        raise
    return connection


async def connected_stream(host: str, port: int) -> SocketStream:
    """Return a stream that is connected to an IP address."""
    connection = await connected_socket(host, port)
    with anyio.CancelScope(shield=True):  # waits for the event loop alone
        stream = await anyio.abc.SocketStream.from_socket(connection)
    return stream  # noqa: RET504 - mypy takes a scope for one that may swallow exceptions


async def close(stream: ByteStream, *, carried: bool) -> None:
    """Close a connection, also in a cancelled task. One without data carries some first."""
    with anyio.CancelScope(shield=True):
        if not carried:
            with suppress(anyio.BrokenResourceError, anyio.EndOfStream):
                await stream.send(_EMPTY_FRAME)
        await anyio.aclose_forcefully(stream)
