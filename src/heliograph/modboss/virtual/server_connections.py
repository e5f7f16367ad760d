# SPDX-License-Identifier: Apache-2.0
"""A virtual server's connection handling: parses requests and frames responses.

Requests on a connection are processed strictly in order. Each is dispatched to its device, and
injected faults are then applied to the response.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import struct
import time
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.links.frames import frames
from heliograph.modboss.links.ports_and_sockets import open_serial
from heliograph.modboss.links.request_pdus import (
    COIL_ON,
    ParsedRequest,
    exception_response,
    parse,
    read_response,
)
from heliograph.modboss.links.served_requests import serve_span
from heliograph.modboss.virtual.injected_faults import (
    Close,
    Corrupt,
    Cut,
    Delay,
    Early,
    Garbage,
    Reset,
    Silence,
    WrongCount,
    WrongTransaction,
    WrongUnit,
)
from heliograph.modboss.virtual.request_log import FUNCTIONS

if TYPE_CHECKING:
    import ssl
    from collections.abc import Mapping, Sequence

    from heliograph.modboss.links.frames import Frame, Frames
    from heliograph.modboss.transports import Framing
    from heliograph.modboss.virtual.injected_faults import Fault, FaultPlan
    from heliograph.modboss.virtual.virtual_device import VirtualDevice

_log = logging.getLogger(__name__)

# Clients have few requests in flight per connection. Any excess is dropped, as on a serial line.
_MAX_QUEUED_REQUESTS: Final = 64

# Maximum amount of unparsed data kept per connection, enough for about fifty requests.
_MAX_BUFFER_BYTES: Final = 16_384

_DIAGNOSTICS: Final = 8  # Diagnostics, for which the request is echoed

_ILLEGAL_FUNCTION: Final = 1
_ILLEGAL_VALUE: Final = 3
_DEVICE_FAILURE: Final = 4
_GATEWAY_TARGET_FAILED: Final = 11


class ServerState:
    """State shared by all connections of one server."""

    def __init__(
        self, devices: Mapping[int, VirtualDevice], plan: FaultPlan, network: str, framing: Framing
    ) -> None:
        self.devices = devices
        self.framing: Framing = framing
        self.plan = plan
        self.serial: bool = network == "serial"
        self.connected: bool = network == "tcp"
        self.handlers: set[_ClientConnection] = set()
        self.place: dict[str, Any] | None = None
        """The server's event metadata, or None if events are disabled."""
        self.ended = False
        """Whether the server has stopped, so that even half-accepted connections are aborted."""

    def drop(self) -> None:
        """Reset all connections."""
        for handler in tuple(self.handlers):
            handler.reset()


async def start(
    served: ServerState,
    *,
    network: str,
    address: tuple[str, int],
    context: ssl.SSLContext | None,
    line: Mapping[str, Any],
) -> Any:
    """Start listening, and return the asyncio server or transport."""
    loop = asyncio.get_running_loop()
    if network == "serial":
        return await open_serial(lambda: _ClientConnection(served), **line)
    if network == "udp":
        endpoint = await loop.create_datagram_endpoint(
            lambda: _ClientConnection(served), local_addr=address
        )
        return endpoint[0]
    return await loop.create_server(lambda: _ClientConnection(served), *address, ssl=context)


class _ClientConnection(asyncio.Protocol, asyncio.DatagramProtocol):
    """One TCP connection, or the single endpoint of a UDP or serial server."""

    def __init__(self, served: ServerState) -> None:
        self._served = served
        self._transport: Any = None
        self._frames: Frames = frames(served.framing, _request_size)
        self._buffer = b""  # the incomplete start of the next request
        self._responses: list[bytes] = []  # the responses sent for the current request
        self._connected_at = 0.0  # when the connection was established
        self._queue: asyncio.Queue[tuple[Frame, Any]] = asyncio.Queue(_MAX_QUEUED_REQUESTS)
        self._worker = asyncio.create_task(self._process_requests(), name="modbus-connection")
        served.handlers.add(self)

    # asyncio protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the connection, unless the server has stopped in the meantime."""
        self._transport = transport
        self._connected_at = time.monotonic()
        if self._served.ended:
            self._transport.abort()

    def connection_lost(self, _: Exception | None) -> None:
        self._unregister()

    def data_received(self, data: bytes) -> None:
        self._buffer = self._queue_requests(self._buffer + data, None)[-_MAX_BUFFER_BYTES:]

    def datagram_received(self, data: bytes, addr: Any) -> None:
        """Process a datagram, which must contain complete requests."""
        self._queue_requests(data, addr)

    def _queue_requests(self, data: bytes, addr: Any) -> bytes:
        """Queue all complete requests in `data`, and return the remainder."""
        while data:
            if self._served.framing == "mbap" and not _is_header(data):
                # There is no way to find the start of the next frame.
                if self._served.connected:
                    self._transport.close()
                return b""
            used, frame = self._frames.decode(data, None)
            if frame is not None:
                with contextlib.suppress(asyncio.QueueFull):
                    self._queue.put_nowait((frame, addr))
            if not used:
                break
            data = data[used:]
        return data

    def _unregister(self) -> None:
        self._worker.cancel()
        self._served.handlers.discard(self)

    # Called by the server.

    def reset(self) -> None:
        """Abort the connection, as a crashing device would."""
        if self._transport is not None and self._served.connected:
            # A linger time of zero discards unsent data and sends a TCP RST.
            linger = struct.pack("ii", 1, 0)
            sock = self._transport.get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            self._transport.abort()

    async def ended(self) -> None:
        """Close the connection and wait for its worker to stop."""
        self._unregister()
        if self._transport is not None:
            self._transport.close()
        await asyncio.wait([self._worker])

    # Request processing.

    async def _process_requests(self) -> None:
        while True:
            frame, addr = await self._queue.get()
            place = self._served.place
            if place and (peer := addr or self._transport.get_extra_info("peername")):
                place = {**place, "client_address": peer[0]}
            try:
                with serve_span(place, frame.unit, frame.pdu) as self._responses:
                    await self._respond(frame, addr)
            except Exception as error:  # noqa: BLE001 - keep serving later requests
                _log.error("failed to handle a request: %r", error)
                if (device := self._served.devices.get(frame.unit)) is not None:
                    device.failures.append(error)
                self._send(frame, exception_response(frame.pdu, _DEVICE_FAILURE), addr)

    async def _respond(self, frame: Frame, addr: Any) -> None:
        if frame.unit == 0 and self._served.serial:
            # A broadcast: every device executes it, and none responds.
            for each in self._served.devices.values():
                self._execute_on_device(frame.pdu, each)
            return
        device = self._served.devices.get(frame.unit)
        if device is None:
            if not self._served.serial:
                self._send(frame, exception_response(frame.pdu, _GATEWAY_TARGET_FAILED), addr)
            return
        response, faults = self._execute_on_device(frame.pdu, device)
        kinds = {type(fault): fault for fault in faults}
        if isinstance(delay := kinds.get(Delay), Delay):
            await asyncio.sleep(delay.seconds)
        if Silence in kinds:
            return
        close, early = kinds.get(Close), kinds.get(Early)
        connected = time.monotonic() - self._connected_at
        if isinstance(early, Early) and self._served.connected and connected < early.seconds:
            close = kinds[Close] = Close()
        closes_connection = close == Close() or Reset in kinds
        if not closes_connection or Cut in kinds or Garbage in kinds:
            self._send(frame, response, addr, kinds)
        if Reset in kinds:
            self.reset()
        elif Close in kinds and self._served.connected:
            self._transport.close()

    def _execute_on_device(
        self, pdu: bytes, device: VirtualDevice
    ) -> tuple[bytes, tuple[Fault, ...]]:
        """Execute a request on a device, and return the response PDU and the faults to inject."""
        try:
            parsed = parse(pdu) if pdu[0] in FUNCTIONS else ParsedRequest()
        except ValueError:
            return exception_response(pdu, _ILLEGAL_VALUE), ()
        request, faults = device.admit(
            pdu[0],
            parsed.address,
            parsed.size,
            parsed.values,
            also_read=parsed.read,
            plan=self._served.plan,
        )
        if request.refused is not None:
            return exception_response(pdu, request.refused), faults
        if pdu[0] not in FUNCTIONS:
            return pdu if pdu[0] == _DIAGNOSTICS else exception_response(
                pdu, _ILLEGAL_FUNCTION
            ), faults
        if any(isinstance(each, Silence) and each.skip_execution for each in faults):
            return b"", faults
        lengths = [each.count for each in faults if isinstance(each, WrongCount)]
        return _execute(pdu, parsed, device, lengths), faults

    def _send(
        self,
        request: Frame,
        response: bytes,
        addr: Any,
        faults: Mapping[type[Fault], Fault] | None = None,
    ) -> None:
        faults = faults or {}
        unit, number, _ = request
        if isinstance(wrong_unit := faults.get(WrongUnit), WrongUnit):
            unit = (unit + 1) % 248 if wrong_unit.unit is None else wrong_unit.unit
        if isinstance(other := faults.get(WrongTransaction), WrongTransaction):
            number = (number + other.offset) % 0x10000 if other.number is None else other.number
        frame = bytearray(self._frames.encode(unit, number, response))
        if isinstance(garbage := faults.get(Garbage), Garbage):
            frame = bytearray(garbage.data)
        if isinstance(corrupt := faults.get(Corrupt), Corrupt):
            place = max(-len(frame), min(corrupt.index, len(frame) - 1))
            frame[place] ^= 0xFF
        if isinstance(truncation := faults.get(Cut), Cut):
            frame = frame[: truncation.keep]
        if not frame:
            return
        self._responses.append(response)
        if addr is not None:
            self._transport.sendto(bytes(frame), addr)
        else:
            self._transport.write(bytes(frame))


# -- Requests and responses -----------------------------------------------------------------------


def _is_header(data: bytes) -> bool:
    """Return whether `data` starts with a valid, possibly incomplete, MBAP header."""
    length = int.from_bytes(data[4:6], "big")
    return not any(data[2:4]) and (len(data) < 6 or 2 <= length <= 254)


def _request_size(pdu: bytes) -> int:
    """Return a request PDU's size in bytes from its start, or 0 for an unknown function code."""
    counted = {15: 5, 16: 5, 23: 9}.get(pdu[0])
    if counted is not None:
        return counted + 1 + (pdu[counted] if len(pdu) > counted else 0xFF)
    return 7 if pdu[0] == 22 else 5 if pdu[0] in FUNCTIONS or pdu[0] == _DIAGNOSTICS else 0


def _execute(
    pdu: bytes, request: ParsedRequest, device: VirtualDevice, lengths: Sequence[int]
) -> bytes:
    """Execute a request and build its response. `lengths` overrides the count of values read."""
    function, (address, count, values, read) = pdu[0], request
    kind = FUNCTIONS[function].object_type
    if values is not None:
        if function == 22:
            [old], (and_mask, or_mask) = device.fetch(kind, address, 1), values
            values = [old & and_mask | or_mask & ~and_mask]
        device.store(kind, address, values)
        if function in {5, 6}:  # echo the stored value, which may differ from the request
            [current] = device.fetch(kind, address, 1)
            return struct.pack(
                ">BHH", function, address, current * COIL_ON if function == 5 else current
            )
        if read is None:
            return pdu if function == 22 else pdu[:5]
        address, count = read.start, len(read)
    found = device.fetch(kind, address, count)
    for length in lengths:
        found = [*found, *length * [0]][:length]
    return read_response(function, found)
