# SPDX-License-Identifier: Apache-2.0
"""Every kind of Modbus client that a link accepts, on virtual time.

async with open_client("sync pymodbus", server.transport) as client, Link(client) as link:
    ...
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from typing import Any
from unittest.mock import patch

import anyio
import pymodbus.client
from pymodbus import FramerType

from heliograph.modboss import Transport
from tests.support.virtual_time import wait_from_thread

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
        with closing(client), _blocking_on_virtual_time(client):
            yield client


@contextmanager
def _blocking_on_virtual_time(client: Any) -> Iterator[None]:
    """Move a synchronous client's waits to the event loop, because a thread stops the clock."""
    loop = asyncio.get_running_loop()
    receive = client.recv

    async def becomes_readable() -> bool:
        with anyio.move_on_after(client.comm_params.timeout_connect):
            await anyio.wait_readable(client.socket)
            return True
        return False

    def receive_when_readable(size: int | None) -> bytes:
        return receive(size) if wait_from_thread(loop, becomes_readable()) else b""

    real_sleep = time.sleep

    def sleep(seconds: float) -> None:
        if threading.current_thread().name.startswith("heliograph.pymodbus"):
            wait_from_thread(loop, asyncio.sleep(seconds))
        else:
            real_sleep(seconds)

    with patch.object(client, "recv", receive_when_readable), patch.object(time, "sleep", sleep):
        yield
