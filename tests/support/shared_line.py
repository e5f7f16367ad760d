# SPDX-License-Identifier: Apache-2.0
"""Modbus units that share one line, can be switched off, and record every request.

The line uses none of heliograph's code, so it measures every release in the same way.
"""

from __future__ import annotations

import asyncio
import os
import struct
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import NamedTuple

from pymodbus.framer import FramerRTU

READ_REGISTERS = 3
WRITE_REGISTER = 6
WRITE_REGISTERS = 16
ILLEGAL_FUNCTION = 1
PATH_UNAVAILABLE = 10
TARGET_FAILED = 11
EXCEPTION_FLAG = 0x80

_REQUEST = struct.Struct(">BBHH")
_TCP_HEADER = struct.Struct(">HHH")
_CRC_SIZE = 2


class Request(NamedTuple):
    """A request as the line received it."""

    at: float
    unit: int
    function: int
    address: int
    number: int
    """The value of a write, or the register count of a read."""
    is_executed: bool

    @property
    def is_write(self) -> bool:
        return self.function == WRITE_REGISTER


def initial_value(unit: int, address: int) -> int:
    """Return the value of a register that was never written, which identifies the register."""
    return 1000 * unit + address


class SharedLine:
    """Serves register reads and single writes for any unit ID, one at a time.

    Attributes:
        dead: The units that are switched off. They keep their values.
        unreadable: The units that ignore reads, but execute writes.
        ignored_addresses: The start addresses of requests that every unit ignores.
        registers: The written values, by unit and address.
        latency_s: How long a unit takes to respond.
        converter_timeout_s: If set, a request to a dead unit gets an exception after this time.
        converter_exception: The code of that exception.
        stray_byte: What a bus driver adds before and after each RTU response.
    """

    def __init__(self, latency_s: float = 0.03, converter_timeout_s: float | None = None) -> None:
        self.dead: set[int] = set()
        self.unreadable: set[int] = set()
        self.ignored_addresses: set[int] = set()
        self.registers: dict[tuple[int, int], int] = {}
        self.requests: list[Request] = []
        self.on_request: Callable[[Request], object] = lambda _request: None
        self.latency_s = latency_s
        self.converter_timeout_s = converter_timeout_s
        self.converter_exception = TARGET_FAILED
        self.stray_byte = b""

    def value(self, unit: int, address: int) -> int:
        return self.registers.get((unit, address), initial_value(unit, address))

    def executed(self, unit: int, function: int, address: int) -> list[Request]:
        """Return the matching requests that a unit received while it was on."""
        return [
            request
            for request in self.requests
            if request.is_executed
            and (request.unit, request.function, request.address) == (unit, function, address)
        ]

    @asynccontextmanager
    async def serve(self, over: str) -> AsyncIterator[str]:
        """Serve over `tcp`, or over `rtu` on a pseudo-terminal, and yield the URL."""
        if over == "tcp":
            async with await asyncio.start_server(self._serve_tcp, "127.0.0.1", 0) as server:
                yield f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            return
        controller, terminal = os.openpty()
        reader = asyncio.StreamReader()
        loop = asyncio.get_running_loop()
        loop.add_reader(controller, lambda: reader.feed_data(os.read(controller, 256)))
        task = asyncio.create_task(self._serve_rtu(reader, controller))
        try:
            yield f"rtu://{os.ttyname(terminal)}?baudrate=19200&parity=N"
        finally:
            task.cancel()
            loop.remove_reader(controller)
            os.close(controller)
            os.close(terminal)

    async def _serve_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(EOFError, ConnectionError):
            while True:
                transaction, request = await _read_tcp_frame(reader)
                if response := await self._respond(request):
                    writer.write(_TCP_HEADER.pack(transaction, 0, len(response)) + response)

    async def _serve_rtu(self, reader: asyncio.StreamReader, controller: int) -> None:
        while True:
            frame = await reader.readexactly(_REQUEST.size + _CRC_SIZE)
            if frame[1] == WRITE_REGISTERS:  # a byte count and the values follow
                frame += await reader.readexactly(1 + frame[_REQUEST.size])
            if response := await self._respond(frame[:-_CRC_SIZE]):
                crc = FramerRTU.compute_CRC(response).to_bytes(_CRC_SIZE)
                os.write(controller, self.stray_byte + response + crc + self.stray_byte)

    async def _respond(self, frame: bytes) -> bytes | None:
        unit, function, address, number = _REQUEST.unpack_from(frame)
        is_ignored = (
            unit in self.dead
            or address in self.ignored_addresses
            or (unit in self.unreadable and function != WRITE_REGISTER)
        )
        request = Request(time.monotonic(), unit, function, address, number, not is_ignored)
        self.requests.append(request)
        self.on_request(request)
        if not request.is_executed:
            if self.converter_timeout_s is None:
                return None
            await asyncio.sleep(self.converter_timeout_s)
            return bytes([unit, function | EXCEPTION_FLAG, self.converter_exception])
        if request.is_write:
            self.registers[unit, address] = number
            response = frame
        elif function == WRITE_REGISTERS:
            response = bytes([unit, function | EXCEPTION_FLAG, ILLEGAL_FUNCTION])
        else:
            values = [self.value(unit, address + offset) for offset in range(number)]
            response = struct.pack(f">BBB{number}H", unit, function, 2 * number, *values)
        await asyncio.sleep(self.latency_s)
        return response


async def _read_tcp_frame(reader: asyncio.StreamReader) -> tuple[int, bytes]:
    """Return a frame's transaction ID, and its contents from the unit ID on."""
    transaction, _, size = _TCP_HEADER.unpack(await reader.readexactly(_TCP_HEADER.size))
    return transaction, await reader.readexactly(size)


async def call_proxy(port: int, unit: int, function: int, address: int, number: int) -> int | None:
    """Send a request to a local proxy, and return the last register, or None for an exception."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        request = _REQUEST.pack(unit, function, address, number)
        writer.write(_TCP_HEADER.pack(1, 0, len(request)) + request)
        _, response = await _read_tcp_frame(reader)
    return None if response[1] & EXCEPTION_FLAG else int.from_bytes(response[-2:])
