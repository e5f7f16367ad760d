# SPDX-License-Identifier: Apache-2.0
"""Minimal Modbus TCP devices that respond immediately, with new values every time.

`python -m benchmarks.gateway.plant COUNT` starts the devices and prints their ports. For each line
on standard input, it prints the total number of registers served so far, and it exits when standard
input is closed. Each request to a device increments all of its registers by one.
"""

from __future__ import annotations

import asyncio
import sys

REGISTERS = b"".join((number & 0x7FFF).to_bytes(2, "big") for number in range(0x10000))
# The register values wrap around after this many requests.
WRAP_AFTER_REQUESTS = 0x7000


class Device(asyncio.Protocol):
    """A device that treats every request as a register read (function code 3 or 4)."""

    registers_served = 0  # total of all devices

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._requests = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        self._requests = (self._requests + 1) % WRAP_AFTER_REQUESTS
        start, count = int.from_bytes(data[8:10], "big"), int.from_bytes(data[10:12], "big")
        Device.registers_served += count
        begin = 2 * (start + self._requests)
        values = REGISTERS[begin : begin + 2 * count]
        size = (3 + len(values)).to_bytes(2, "big")
        self._transport.write(data[:4] + size + data[6:8] + len(values).to_bytes(1, "big") + values)


async def serve(number: int) -> None:
    """Run `number` devices until standard input is closed."""
    loop = asyncio.get_running_loop()
    servers = [await loop.create_server(Device, "127.0.0.1", 0) for _ in range(number)]
    print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    while await loop.run_in_executor(None, sys.stdin.readline):
        print(Device.registers_served, flush=True)


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
