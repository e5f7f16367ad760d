# SPDX-License-Identifier: Apache-2.0
"""Connect to a node over Erlang distribution."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import anyio

from heliograph import Telemetry
from heliograph.beam._distribution.cookies import Cookie, find_cookie
from heliograph.beam._distribution.distribution_connection import open_link
from heliograph.beam._node import Node, open_node
from heliograph.beam.errors import RefusedError, UnreachableError

__all__ = ["connect"]

_CONNECT_TIMEOUT_S: Final = 10.0


@asynccontextmanager
async def connect(
    node: str,
    *,
    cookie_file: str | os.PathLike[str] | None = None,
    cookie: str | None = None,
    port: int | None = None,
    epmd_port: int | None = None,
    tls: ssl.SSLContext | None = None,
    timeout: float = _CONNECT_TIMEOUT_S,
    telemetry: Telemetry | None = None,
) -> AsyncGenerator[Node]:
    """Connect to a node for the duration of an `async with` block.

    The client joins as a hidden node. If the connection is lost, the block is canceled and
    `UnreachableError` is raised.

    Args:
        node: The node name, such as `shop@127.0.0.1`.
        cookie_file: Path to the cookie file, which must not be readable by other users. Defaults
            to the environment variable HELIOGRAPH_BEAM_COOKIE, then to `~/.erlang.cookie`.
        cookie: The cookie itself, instead of a file.
        port: The node's distribution port. By default, it is looked up in EPMD.
        epmd_port: EPMD's port. Defaults to the environment variable ERL_EPMD_PORT, then to 4369.
        tls: An SSL context with the trusted CA and the client certificate, for nodes started with
            `-proto_dist inet_tls`.
        timeout: Connect timeout in seconds.
        telemetry: The dispatcher on which to emit the node's events. Defaults to a new one.

    Raises:
        CookieError: No cookie was found, or other users can read the cookie file.
        UnreachableError: The node is unreachable or has disconnected.
        RefusedError: The node rejected the cookie or the certificate.
        ValueError: The node name is invalid.
    """
    name, _, host = node.partition("@")
    if not name or not host or "@" in host:
        raise ValueError(f"invalid node name {node!r}: expected name@host")
    secret = find_cookie(cookie_file) if cookie is None else Cookie(cookie)
    open_with = partial(open_link, node, port=port, epmd_port=epmd_port, tls=tls)
    try:
        with anyio.fail_after(timeout):
            try:
                link = await open_with(secret)
            except RefusedError:
                # The encoding of a non-ASCII cookie depends on the node's locale.
                latin1_secret = secret.in_latin1()
                if latin1_secret is None:
                    raise
                link = await open_with(latin1_secret)
    except TimeoutError:
        raise UnreachableError(f"{node} did not respond within {timeout:g} s") from None
    try:
        async with open_node(link, link.run, telemetry) as connected:
            await link.adjust_idle_timeout()
            yield connected
    finally:
        await link.close()
