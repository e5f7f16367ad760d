# SPDX-License-Identifier: Apache-2.0
"""Reserves free TCP ports for subprocesses that need a fixed port, even across restarts."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def reserve_ports(count: int) -> Iterator[list[int]]:
    """Reserve `count` free ports on 127.0.0.1 for the duration of the context.

    Another process could take a free port at any time, for example as an ephemeral port, so each
    one is bound here without listening. On Linux, a server can still bind it explicitly with
    SO_REUSEADDR, but the kernel won't assign it automatically. Other systems don't let two sockets
    share a port, so there the ports are released immediately.
    """
    with ExitStack() as sockets:
        ports = []
        for _ in range(count):
            probe = sockets.enter_context(socket.socket())
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", 0))
            ports.append(int(probe.getsockname()[1]))
        if sys.platform != "linux":
            sockets.close()
        yield ports
