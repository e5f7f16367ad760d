# SPDX-License-Identifier: Apache-2.0
"""Minimal Modbus TCP servers that run in a separate process.

    with serving(300) as ports:
        ...

A `VirtualDevice` spends more time on a request than a client does, so it would dominate both sides
of a ratio and hide the client's overhead. Pass `virtual=True` to use one anyway, which is closer to
a real device.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

__all__ = ["serving"]

# Each register holds its own address. Responses replace register 0 with a request counter, so that
# every poll sees a change.
REGISTERS = b"".join(address.to_bytes(2, "big") for address in range(0x1000))
WRITE_FUNCTIONS = (6, 16)


class Device(asyncio.Protocol):
    """Confirms register writes, and treats any other request as a read, without validation."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._request_count = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        if data[7] in WRITE_FUNCTIONS:
            self._transport.write(data[:4] + b"\0\6" + data[6:12])
            return
        self._request_count += 1
        start, count = int.from_bytes(data[8:10], "big"), int.from_bytes(data[10:12], "big")
        values = REGISTERS[2 * start : 2 * (start + count)]
        if not start:
            values = (self._request_count & 0xFFFF).to_bytes(2, "big") + values[2:]
        size = (3 + len(values)).to_bytes(2, "big")
        self._transport.write(data[:4] + size + data[6:8] + len(values).to_bytes(1, "big") + values)


@contextmanager
def serving(number: int = 1, *, virtual: bool = False) -> Iterator[list[int]]:
    """Start `number` minimal servers, or one `VirtualDevice`, and yield their ports."""
    process = subprocess.Popen(
        [sys.executable, __file__, "virtual" if virtual else str(number)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield [int(port) for port in process.stdout.readline().split()]
    finally:
        process.stdin.close()  # the server exits on EOF
        process.stdout.close()
        process.wait()


async def serve_virtual() -> None:
    """Serve a virtual device until standard input is closed."""
    from heliograph.modboss.virtual import VirtualDevice, VirtualServer

    device = VirtualDevice(raw={"holding_register": {0: list(range(200))}})
    async with VirtualServer(device) as server:
        print(server.port, flush=True)
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)


async def serve(number: int) -> None:
    """Run `number` minimal servers until standard input is closed."""
    loop = asyncio.get_running_loop()
    servers = [await loop.create_server(Device, "127.0.0.1", 0) for _ in range(number)]
    print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    await loop.run_in_executor(None, sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(serve_virtual() if sys.argv[1] == "virtual" else serve(int(sys.argv[1])))
