# SPDX-License-Identifier: Apache-2.0
"""Byte-level peers for testing links. They share no framing code with heliograph."""

from __future__ import annotations

import asyncio
import os
import struct
import time
import tty
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

from pymodbus.framer import FramerRTU

from heliograph.modboss import RtuOverTcp, Serial, Tcp, Transport, Udp
from heliograph.modboss._links import function_codes as fc
from tests.modboss.support import stream_server
from tests.support.modbus import tls_server_context, tls_transport
from tests.support.pymodbus_versions import encode_frame
from tests.support.timeouts import WAIT_TIMEOUT_S

ROUTES = (
    "rtu",
    "ascii",
    "rtu+tcp",
    "ascii+tcp",
    "rtu+udp",
    "tcp, ID 0",
    "tcp, latest ID",
    "tls, latest ID",
    "udp, ID 0",
    "tcp",
)
"""The ways to reach a `FakeBusDevice`: a transport, and the transaction ID that its gateway puts on
responses if that isn't the request's."""

DROP = -1.0
"""In place of a delay, drops the request."""

_READ_SIZE_BYTES = 512

Responder = Callable[[bytes], list[bytes]]
"""Takes a request frame, and returns the chunks to send in response."""


@asynccontextmanager
async def raw_server(*responders: Responder) -> AsyncIterator[int]:
    """Use one responder for each request and the last one from then on, and yield the TCP port."""
    remaining = list(responders)

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await reader.read(_READ_SIZE_BYTES):
            respond = remaining.pop(0) if len(remaining) > 1 else remaining[0]
            for chunk in respond(request):
                writer.write(chunk)
                await writer.drain()
                await asyncio.sleep(0.001)

    async with stream_server(handle) as port:
        yield port


def mbap_frame(request: bytes, pdu: bytes, unit: int = 1) -> bytes:
    """Build a Modbus/TCP frame with the transaction ID of `request`."""
    return request[:4] + (len(pdu) + 1).to_bytes(2, "big") + bytes([unit]) + pdu


def rtu_frame(pdu: bytes, unit: int = 1) -> bytes:
    """Build an RTU frame."""
    frame = bytes([unit]) + pdu
    return frame + FramerRTU.compute_CRC(frame).to_bytes(2, "big")


class BusRequest(NamedTuple):
    """A request that a `FakeBusDevice` has received."""

    transaction_id: int
    unit: int
    pdu: bytes
    received_at: float

    @property
    def function(self) -> int:
        return self.pdu[0]


class FakeBusDevice:
    """A device on a serial bus, reached directly or through a gateway. Register N holds N.

    Unlike a `VirtualServer`, it processes the requests of all connections in one queue, and sends
    each response to whichever client is connected at that time, as a serial device server does.

    Args:
        route: One of `ROUTES`.
        delays: The seconds that each request takes, in order. Later requests take no time.
        functions: The function codes that it supports.
        ignores_unsupported: Whether other function codes get no response instead of exception 1.
        echoes: Whether the line echoes requests, as two-wire RS-485 adapters may.

    Attributes:
        requests: The requests that it has started to process.
        frame_times: The `time.monotonic()` of each frame that it has received or sent.
    """

    def __init__(
        self,
        route: str,
        *delays: float,
        functions: tuple[int, ...] = (3, 6, 16),
        ignores_unsupported: bool = False,
        echoes: bool = False,
    ) -> None:
        self._scheme, _, self._id_quirk = route.partition(", ")
        self.framing = self._scheme.partition("+")[0]
        if self.framing not in {"rtu", "ascii"}:
            self.framing = "mbap"
        self.delays = list(delays)
        self.functions = functions
        self.ignores_unsupported = ignores_unsupported
        self.echoes = echoes
        self.requests: list[BusRequest] = []
        self.frame_times: list[float] = []
        self._written: dict[int, int] = {}
        self._send: Callable[[bytes], Any] = lambda _: None
        self._latest_transaction_id = 0
        self._queue: asyncio.Queue[BusRequest] = asyncio.Queue()

    @asynccontextmanager
    async def serve(self, timeout_s: float = WAIT_TIMEOUT_S) -> AsyncIterator[Transport]:
        """Serve the device, and yield a transport with this timeout."""
        if self._scheme in {"rtu", "ascii"}:
            serve = self._serve_serial
        elif self._scheme.endswith("udp"):
            serve = self._serve_udp
        else:
            serve = self._serve_tcp
        worker = asyncio.create_task(self._process_requests())
        try:
            async with serve(timeout_s) as transport:
                yield transport
        finally:
            worker.cancel()

    @asynccontextmanager
    async def _serve_serial(self, timeout_s: float) -> AsyncIterator[Transport]:
        master, slave = os.openpty()
        tty.setraw(slave)
        loop = asyncio.get_running_loop()
        loop.add_reader(master, lambda: self._receive(os.read(master, _READ_SIZE_BYTES)))
        self._send = lambda data: os.write(master, data)
        try:
            yield Serial(os.ttyname(slave), framing=self.framing, timeout=timeout_s)
        finally:
            loop.remove_reader(master)
            os.close(master)
            os.close(slave)

    @asynccontextmanager
    async def _serve_udp(self, timeout_s: float) -> AsyncIterator[Transport]:
        def on_datagram(data: bytes, address: Any) -> None:
            self._send = lambda response: endpoint.sendto(response, address)
            self._receive(data)

        class Protocol(asyncio.DatagramProtocol):
            datagram_received = staticmethod(on_datagram)

        loop = asyncio.get_running_loop()
        endpoint, _ = await loop.create_datagram_endpoint(Protocol, local_addr=("127.0.0.1", 0))
        try:
            yield Udp(*endpoint.get_extra_info("sockname"), timeout_s, self.framing)
        finally:
            endpoint.close()

    @asynccontextmanager
    async def _serve_tcp(self, timeout_s: float) -> AsyncIterator[Transport]:
        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._send = lambda data: None if writer.is_closing() else writer.write(data)
            while data := await reader.read(_READ_SIZE_BYTES):
                self._receive(data)

        context = tls_server_context() if self._scheme == "tls" else None
        async with stream_server(handle, context) as port:
            if self._scheme == "tls":
                yield tls_transport(port, timeout_s)
            elif self._scheme == "tcp":
                yield Tcp("127.0.0.1", port, timeout_s)
            else:
                yield RtuOverTcp("127.0.0.1", port, timeout_s, framing=self.framing)

    def _receive(self, data: bytes) -> None:
        """Queue the requests in `data`, which must consist of complete frames."""
        if self.echoes:
            self._send(data)
        now = time.monotonic()
        self.frame_times.append(now)
        if self.framing == "mbap":
            while data:
                transaction_id, _, length, unit = struct.unpack(">HHHB", data[:7])
                self._latest_transaction_id = transaction_id
                self._queue.put_nowait(BusRequest(transaction_id, unit, data[7 : 6 + length], now))
                data = data[6 + length :]
        elif self.framing == "rtu":
            self._queue.put_nowait(BusRequest(0, data[0], data[1:-2], now))
        else:
            frame = bytes.fromhex(data[1:-2].decode())
            self._queue.put_nowait(BusRequest(0, frame[0], frame[1:-1], now))

    async def _process_requests(self) -> None:
        while True:
            request = await self._queue.get()
            self.requests.append(request)
            delay = self.delays.pop(0) if self.delays else 0
            if delay == DROP:
                continue
            await asyncio.sleep(delay)
            response = self._execute(request.pdu)
            is_broadcast = request.unit == 0 and self.framing != "mbap"
            if response is not None and not is_broadcast:
                self.frame_times.append(time.monotonic())
                with suppress(OSError):
                    self._send(self._build_frame(request, response))

    def _execute(self, pdu: bytes) -> bytes | None:
        """Execute a request, and return the response PDU if there is one."""
        function, address, count = struct.unpack(">BHH", pdu[:5])
        addresses = range(address, address + count)
        if function not in self.functions:
            return None if self.ignores_unsupported else bytes([function | fc.EXCEPTION_BIT, 1])
        if function in fc.SINGLE_WRITES or function == fc.MASK_WRITE_REGISTER:
            self._written[address] = count  # these have the value in place of the count
            return pdu
        if function in {fc.WRITE_MULTIPLE_COILS, fc.WRITE_MULTIPLE_REGISTERS}:
            self._written.update(zip(addresses, pdu[7::2], strict=False))
            return pdu[:5]
        if function in fc.BIT_READS:
            size = (count + 7) // 8
            return bytes([function, size]) + bytes(size)
        values = [self._written.get(register, register) for register in addresses]
        return struct.pack(f">BB{count}H", function, 2 * count, *values)

    def _build_frame(self, request: BusRequest, pdu: bytes) -> bytes:
        if self.framing == "mbap":
            quirks = {"ID 0": 0, "latest ID": self._latest_transaction_id}
            transaction_id = quirks.get(self._id_quirk, request.transaction_id)
            return struct.pack(">HHHB", transaction_id, 0, len(pdu) + 1, request.unit) + pdu
        return encode_frame(self.framing, request.unit, 0, pdu)


class StrictBusDevice(FakeBusDevice):
    """A device that only supports certain reads of holding registers, and any write.

    Args:
        reads: The address and count of each supported read.
        ignores: Whether other reads get no response instead of exception 2.

    Attributes:
        last_write: The latest write that it has executed.
    """

    last_write: BusRequest

    def __init__(
        self, route: str, *delays: float, reads: list[tuple[int, int]], ignores: bool = True
    ) -> None:
        super().__init__(route, *delays, ignores_unsupported=ignores)
        self.reads = reads

    @property
    def log(self) -> list[tuple[int, ...]]:
        """The function code, the address and the count or value of each request."""
        return [struct.unpack(">BHH", request.pdu[:5]) for request in self.requests]

    def _execute(self, pdu: bytes) -> bytes | None:
        function, address, count = struct.unpack(">BHH", pdu[:5])
        if function not in fc.READS:
            self.last_write = self.requests[-1]
        elif function != fc.READ_HOLDING_REGISTERS or (address, count) not in self.reads:
            return None if self.ignores_unsupported else bytes([function | fc.EXCEPTION_BIT, 2])
        return super()._execute(pdu)
