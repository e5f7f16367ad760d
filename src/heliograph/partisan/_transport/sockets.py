# SPDX-License-Identifier: Apache-2.0
"""Outgoing sockets that never close without having carried data.

If a connection closes before it has carried any data, an Erlang node's listener crashes, along with
all connections that it has accepted. Cancellation can cause this when the kernel has connected but
the event loop hasn't noticed yet, so a canceled connect sends an empty frame before it closes.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Final

import anyio
import anyio.abc
lazy from anyio.abc import ByteStream, SocketStream

from heliograph._util.forks.sockets import close_in_children

EMPTY_FRAME: Final = b"\0\0\0\0"
"""The smallest frame that a peer accepts. As the first frame, it means that the dialer gave up."""
CONNECTION_ERRORS: Final = (anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)
"""What an anyio stream raises if its connection fails. `ssl.SSLError` is an `OSError`."""


async def connected_socket(host: str, port: int) -> socket.socket:
    """Return a socket that is connected to an IP address."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    connection = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    close_in_children(connection, lambda sock: [sock.fileno()])
    try:
        connection.setblocking(False)
        # Links batch their own writes. asyncio would set this option, but anyio doesn't.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(BlockingIOError):
            connection.connect((host, port))
        await anyio.wait_writable(connection)
        failure = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if failure:
            raise OSError(failure, os.strerror(failure))
    except BaseException:
        with connection, suppress(OSError):  # if it isn't connected, the peer is unaffected
            connection.send(EMPTY_FRAME)
        raise
    return connection


async def connected_stream(host: str, port: int) -> SocketStream:
    """Return a stream that is connected to an IP address."""
    connection = await connected_socket(host, port)
    with anyio.CancelScope(shield=True):  # doesn't wait for the peer
        stream = await anyio.abc.SocketStream.from_socket(connection)
    return stream  # noqa: RET504 - mypy assumes that a cancel scope may swallow exceptions


async def close(stream: ByteStream, *, carried: bool) -> None:
    """Close a stream, even in a canceled task. Send an empty frame if it has carried no data."""
    with anyio.CancelScope(shield=True):
        if not carried:
            with suppress(anyio.EndOfStream, *CONNECTION_ERRORS):
                await stream.send(EMPTY_FRAME)
        await anyio.aclose_forcefully(stream)
