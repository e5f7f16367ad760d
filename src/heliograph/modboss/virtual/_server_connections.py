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
import ssl
import struct
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.frames import Frame, Frames, frames
from heliograph.modboss._links.ports_and_sockets import open_serial
from heliograph.modboss._links.request_pdus import (
    COIL_ON,
    ParsedRequest,
    exception_response,
    parse,
    read_response,
)
from heliograph.modboss._links.served_requests import serve_span
from heliograph.modboss._transports import Framing
from heliograph.modboss.virtual._injected_faults import (
    Close,
    Corrupt,
    Cut,
    Delay,
    Early,
    FaultPlan,
    Garbage,
    InjectedFault,
    Reset,
    Rule,
    Silence,
    WrongCount,
    WrongTransaction,
    WrongUnit,
)
from heliograph.modboss.virtual._request_log import FUNCTIONS
from heliograph.modboss.virtual._virtual_device import VirtualDevice

_log = logging.getLogger("heliograph.modboss.virtual.server_connections")

# Clients have few requests in flight per connection. Any excess is dropped, as on a serial line.
_MAX_QUEUED_REQUESTS: Final = 64

# Maximum amount of unparsed data kept per connection, enough for about fifty requests.
_MAX_BUFFER_BYTES: Final = 16_384

_MAX_RESPONSE_REGISTERS: Final = 127  # the byte count of a response is a single byte

_DIAGNOSTICS: Final = 8  # Diagnostics, for which the request is echoed

# An RTU frame has no length field, so even rejecting a request requires knowing its size. See the
# Modbus Application Protocol 1.1b3, section 6.
_REQUEST_PDU_BYTES: Final = {
    **dict.fromkeys(fc.READS | fc.SINGLE_WRITES, 5),
    7: 1,  # Read Exception Status
    _DIAGNOSTICS: 5,
    11: 1,  # Get Comm Event Counter
    12: 1,  # Get Comm Event Log
    17: 1,  # Report Server ID
    fc.MASK_WRITE_REGISTER: 7,
    24: 3,  # Read FIFO Queue
    fc.READ_DEVICE_IDENTIFICATION: 4,
}
_BYTE_COUNT_OFFSETS: Final = {
    fc.WRITE_MULTIPLE_COILS: 5,
    fc.WRITE_MULTIPLE_REGISTERS: 5,
    20: 1,  # Read File Record
    21: 1,  # Write File Record
    fc.READ_WRITE_MULTIPLE_REGISTERS: 9,
}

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
        self.has_broadcasts: bool = self.serial or (framing != "mbap" and 0 not in devices)
        """Whether unit ID 0 addresses all devices, as it does behind a serial device server."""
        self.has_connections: bool = network == "tcp"
        self.handlers: set[_ClientConnection] = set()
        self.event_metadata: dict[str, Any] | None = None
        """The server's event metadata, or None if events are disabled."""
        self.is_stopped = False
        """Whether the server has stopped, so that even half-accepted connections are aborted."""

    def drop(self) -> None:
        """Reset all connections."""
        for handler in tuple(self.handlers):
            handler.reset()


async def start(
    state: ServerState,
    *,
    network: str,
    address: tuple[str, int],
    context: ssl.SSLContext | None,
    line: Mapping[str, Any],
) -> Any:
    """Start listening, and return the asyncio server or transport."""
    loop = asyncio.get_running_loop()
    if network == "serial":
        return await open_serial(lambda: _ClientConnection(state), **line)
    if network == "udp":
        endpoint = await loop.create_datagram_endpoint(
            lambda: _ClientConnection(state), local_addr=address
        )
        return endpoint[0]
    return await loop.create_server(lambda: _ClientConnection(state), *address, ssl=context)


class _ClientConnection(asyncio.Protocol, asyncio.DatagramProtocol):
    """One TCP connection, or the single endpoint of a UDP or serial server."""

    def __init__(self, state: ServerState) -> None:
        self._state = state
        self._transport: Any = None
        self._frames: Frames = frames(state.framing, _request_size)
        self._buffer = b""  # the incomplete start of the next request
        self._responses: list[bytes] = []  # the responses sent for the current request
        self._connected_at = 0.0  # when the connection was established
        self._queue: asyncio.Queue[tuple[Frame, Any]] = asyncio.Queue(_MAX_QUEUED_REQUESTS)
        self._worker: asyncio.Task[None] | None = None

    # asyncio protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the connection, unless the server has stopped in the meantime."""
        self._transport = transport
        self._connected_at = time.monotonic()
        if self._state.is_stopped:
            self._transport.abort()
            return
        # Starting the worker any earlier would leak it, because asyncio calls neither this method
        # nor `connection_lost` if a TLS handshake fails.
        self._worker = asyncio.create_task(self._process_requests(), name="modbus-connection")
        self._state.handlers.add(self)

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
            if self._state.framing == "mbap" and not _is_header(data):
                # There is no way to find the start of the next frame.
                if self._state.has_connections:
                    self._transport.close()
                return b""
            consumed, frame = self._frames.decode(data, None)
            if frame is not None:
                with contextlib.suppress(asyncio.QueueFull):
                    self._queue.put_nowait((frame, addr))
            if not consumed:
                break
            data = data[consumed:]
        return data

    def _unregister(self) -> None:
        if self._worker is not None:
            self._worker.cancel()
        self._state.handlers.discard(self)

    # Called by the server.

    def reset(self) -> None:
        """Abort the connection, as a crashing device would."""
        if self._transport is not None and self._state.has_connections:
            # A linger time of zero discards unsent data and sends a TCP RST.
            linger = struct.pack("ii", 1, 0)
            sock = self._transport.get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            self._transport.abort()

    async def close(self) -> None:
        """Close the connection and wait for its worker to stop."""
        self._unregister()
        if self._worker is not None:
            # A graceful TLS shutdown would wait for the client, which may not be reading.
            self._transport.abort()
            await asyncio.wait([self._worker])

    # Request processing.

    async def _process_requests(self) -> None:
        while True:
            frame, addr = await self._queue.get()
            metadata = self._state.event_metadata
            if metadata and (peer := addr or self._transport.get_extra_info("peername")):
                metadata = {**metadata, "client_address": peer[0]}
            try:
                with serve_span(metadata, frame.unit, frame.pdu) as self._responses:
                    await self._respond(frame, addr)
            except Exception as error:  # noqa: BLE001 - keep serving later requests
                _log.error("failed to handle a request: %r", error)
                if (device := self._state.devices.get(frame.unit)) is not None:
                    device.failures.append(error)
                self._send(frame, exception_response(frame.pdu, _DEVICE_FAILURE), addr)

    async def _respond(self, frame: Frame, addr: Any) -> None:
        if frame.unit == 0 and self._state.has_broadcasts:
            # A broadcast: every device executes it, and none responds.
            for recipient in self._state.devices.values():
                self._execute_on_device(frame.pdu, recipient)
            return
        device = self._state.devices.get(frame.unit)
        if device is None:
            if not self._state.serial:
                self._send(frame, exception_response(frame.pdu, _GATEWAY_TARGET_FAILED), addr)
            return
        response, faults = self._execute_on_device(frame.pdu, device)
        faults_by_type = {type(fault): fault for fault in faults}
        if isinstance(delay := faults_by_type.get(Delay), Delay):
            await asyncio.sleep(delay.seconds)
        if Silence in faults_by_type:
            return
        close = faults_by_type.get(Close)
        early = faults_by_type.get(Early)
        connection_age_s = time.monotonic() - self._connected_at
        if (
            isinstance(early, Early)
            and self._state.has_connections
            and connection_age_s < early.seconds
        ):
            close = faults_by_type[Close] = Close()
        closes_connection = close == Close() or Reset in faults_by_type
        if not closes_connection or Cut in faults_by_type or Garbage in faults_by_type:
            self._send(frame, response, addr, faults_by_type)
        if Reset in faults_by_type:
            self.reset()
        elif Close in faults_by_type and self._state.has_connections:
            self._transport.close()

    def _execute_on_device(
        self, pdu: bytes, device: VirtualDevice
    ) -> tuple[bytes, tuple[InjectedFault, ...]]:
        """Execute a request on a device, and return the response PDU and the faults to inject."""
        try:
            parsed = parse(pdu) if pdu[0] in FUNCTIONS else ParsedRequest()
        except ValueError:
            return exception_response(pdu, _ILLEGAL_VALUE), ()
        request, faults, write_rules = device.admit(
            pdu[0],
            parsed.address,
            parsed.size,
            parsed.values,
            also_read=parsed.read,
            plan=self._state.plan,
        )
        if request.refused is not None:
            return exception_response(pdu, request.refused), faults
        if pdu[0] == _DIAGNOSTICS:
            return pdu, faults
        if pdu[0] not in FUNCTIONS:
            return exception_response(pdu, _ILLEGAL_FUNCTION), faults
        if any(isinstance(fault, Silence) and fault.skip_execution for fault in faults):
            return b"", faults
        lengths = [fault.count for fault in faults if isinstance(fault, WrongCount)]
        return _execute(pdu, parsed, device, lengths, write_rules), faults

    def _send(
        self,
        request: Frame,
        response: bytes,
        addr: Any,
        faults: Mapping[type[InjectedFault], InjectedFault] | None = None,
    ) -> None:
        faults = faults or {}
        unit = request.unit
        transaction_id = request.transaction_id
        if isinstance(wrong_unit := faults.get(WrongUnit), WrongUnit):
            unit = (unit + 1) % 248 if wrong_unit.unit is None else wrong_unit.unit
        if isinstance(wrong_transaction := faults.get(WrongTransaction), WrongTransaction):
            transaction_id = (
                (transaction_id + wrong_transaction.offset) % 0x10000
                if wrong_transaction.number is None
                else wrong_transaction.number
            )
        frame = bytearray(self._frames.encode(unit, transaction_id, response))
        if isinstance(garbage := faults.get(Garbage), Garbage):
            frame = bytearray(garbage.data)
        if isinstance(corrupt := faults.get(Corrupt), Corrupt):
            index = max(-len(frame), min(corrupt.index, len(frame) - 1))
            frame[index] ^= 0xFF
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
    offset = _BYTE_COUNT_OFFSETS.get(pdu[0])
    if offset is None:
        return _REQUEST_PDU_BYTES.get(pdu[0], 0)
    byte_count = pdu[offset] if len(pdu) > offset else 0xFF
    return offset + 1 + byte_count


def _execute(
    pdu: bytes,
    request: ParsedRequest,
    device: VirtualDevice,
    lengths: Sequence[int],
    write_rules: Sequence[Rule],
) -> bytes:
    """Execute a request and build its response. `lengths` overrides the count of values read."""
    function = pdu[0]
    address, count, values, read = request
    object_type = FUNCTIONS[function].object_type
    if values is not None:
        if function == fc.MASK_WRITE_REGISTER:
            and_mask, or_mask = values
            previous = device.fetch_latest(object_type, address)
            values = [(previous & and_mask) | (or_mask & ~and_mask)]
        if write_rules:
            device.store_with_faults(object_type, address, values, write_rules)
        else:
            device.store(object_type, address, values)
        if function in fc.SINGLE_WRITES and not write_rules:
            # Echo the stored value, which differs from the request if a subclass has changed it.
            [stored] = device.fetch(object_type, address, 1)
            echo = stored * COIL_ON if function == fc.WRITE_SINGLE_COIL else stored
            return struct.pack(">BHH", function, address, echo)
        if read is None:
            return pdu if function == fc.MASK_WRITE_REGISTER else pdu[:5]
        address = read.start
        count = len(read)
    registers = device.fetch(object_type, address, count)
    for length in lengths:
        registers = [*registers, *length * [0]][:length]
    if function not in fc.BIT_READS:
        registers = registers[:_MAX_RESPONSE_REGISTERS]
    return read_response(function, registers)
