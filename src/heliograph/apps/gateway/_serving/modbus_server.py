# SPDX-License-Identifier: Apache-2.0
"""A Modbus/TCP server for concurrent clients."""

from __future__ import annotations

import asyncio
import socket
import struct
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Final, Literal, NamedTuple, Protocol

from heliograph._util.hosts import split_address
from heliograph.apps.gateway._events import (
    CLIENT_CONNECTED,
    CLIENT_DISCONNECTED,
    CLIENT_REFUSED,
    CLIENT_SERVED,
    ClientConnectedMetadata,
)
from heliograph.apps.gateway._exception_codes import (
    DEVICE_FAILURE,
    GATEWAY_TARGET_NO_RESPONSE,
    ILLEGAL_FUNCTION,
    RefusedError,
)
from heliograph.apps.gateway._fault_isolation import FaultIsolator
from heliograph.apps.gateway._writes.write_queue import Origin
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.request_pdus import exception_response
from heliograph.modboss._links.served_requests import serve_span
lazy from heliograph.apps.gateway._shared_link import Source

_HEADER: Final = struct.Struct(">HHHB")
_MAX_FRAME_LENGTH: Final = 254
"""The maximum length in a header, which covers the unit ID and the PDU."""
_MAX_CLIENTS: Final = 64
"""The maximum number of connections per listen address. Chosen to exceed what a site needs."""
_KEEPALIVE: Final = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""TCP keepalive: idle seconds before the first probe, seconds between probes, and their number.
The system default only sends the first probe after two hours."""
_IO_TIMEOUT_S: Final = 10.0
"""How long a client has to complete a request, or to accept a response."""
_MAX_TRACKED_REJECTIONS: Final = 1000
"""How many (client, reason) pairs are tracked for deduplication. Further ones go unreported."""
_MAX_READ_AHEAD: Final = 256
"""How many of a connection's requests are received while an earlier one is being handled."""


class _Request(NamedTuple):
    transaction_id: int
    unit: int
    pdu: bytes


class _Inbox:
    """Reads ahead on a connection, to find out when requests arrive and when the client leaves."""

    def __init__(self, reader: asyncio.StreamReader, client: str) -> None:
        self._reader = reader
        self._client = client
        self._has_ended = False
        self._queue: asyncio.Queue[tuple[_Request, Origin] | Exception] = asyncio.Queue(
            _MAX_READ_AHEAD
        )

    async def receive(self) -> None:
        """Queue requests until the connection closes or one is malformed."""
        received_at = time.monotonic()
        try:
            while True:
                request = await _read_request(self._reader)
                # Behind a full queue, a request may have been in the socket's buffer all along.
                if not self._queue.full():
                    received_at = time.monotonic()
                origin = Origin(self._client, received_at, lambda: self._has_ended)
                await self._queue.put((request, origin))
        except (OSError, EOFError, ValueError) as error:
            self._has_ended = True
            await self._queue.put(error)

    async def get(self) -> tuple[_Request, Origin]:
        """Return the next request. After the last one, raise the error that stopped `receive`."""
        item = await self._queue.get()
        if isinstance(item, Exception):
            raise item
        return item


async def _read_request(reader: asyncio.StreamReader) -> _Request:
    """Wait for a request, raising ValueError if it is malformed."""
    head = await reader.readexactly(1)
    try:
        async with asyncio.timeout(_IO_TIMEOUT_S):
            head += await reader.readexactly(_HEADER.size - 1)
            transaction_id, protocol, size, unit = _HEADER.unpack(head)
            if protocol or not 2 <= size <= _MAX_FRAME_LENGTH:
                # The framing is lost, so the next request can't be located.
                raise ValueError("it sent data that is not Modbus/TCP")
            return _Request(transaction_id, unit, await reader.readexactly(size - 1))
    except TimeoutError, EOFError:
        raise ValueError("it sent an incomplete request") from None


class Target(Protocol):
    """Handles the requests for one unit ID."""

    @property
    def device(self) -> str:
        """The device's name."""

    async def answer(self, pdu: bytes, origin: Origin) -> tuple[Source, bytes]:
        """Handle a request, and return the source of the response and the response PDU.

        Raises:
            RefusedError: The client should get an exception response.
        """


class ModbusServer:
    """Serves Modbus clients at one address.

    Args:
        listens: The listen address, as `host:port`.

    Attributes:
        targets: The handler for each unit ID. The key None is the fallback for all other IDs.
        allowed: The networks whose clients may use each device, by its name. Empty allows all.
    """

    def __init__(self, listens: str) -> None:
        self.listens = listens
        self.targets: Mapping[int | None, Target] = {}
        self.allowed: Mapping[str, Collection[IPv4Network | IPv6Network]] = {}
        self._server: asyncio.Server | None = None
        self._closed = False
        self._faults = FaultIsolator()
        self._clients: dict[asyncio.Task[None], str] = {}
        """The connected clients, least recently active first."""
        self._reported: dict[tuple[str, str], None] = {}

    @property
    def clients(self) -> list[str]:
        """The addresses of the connected clients."""
        return sorted(self._clients.values())

    @property
    def port(self) -> int | None:
        """The bound port, or None if the server is not listening."""
        return None if self._server is None else self._server.sockets[0].getsockname()[1]

    async def listen(self) -> OSError | None:
        """Start listening unless already doing so or closed. Return the error if that fails."""
        if self._server is None and not self._closed:
            host, port = split_address(self.listens)
            try:
                self._server = await asyncio.start_server(self._serve, host, port)
            except OSError as failure:
                return failure
        if self._closed:  # possibly while the address was being resolved
            await self.close()
        return None

    async def close(self) -> None:
        """Stop listening and close all connections."""
        self._closed = True
        if self._server is not None:
            self._server.close()
            self._server = None
        for task in self._clients:
            task.cancel()
        await asyncio.gather(*self._clients, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        client, *_ = writer.get_extra_info("peername") or ("",)
        if self.allowed and not any(self._allows(client, device) for device in self.allowed):
            self._report_rejection(client, "its address is not in `allow`")
            writer.transport.abort()
            return
        if len(self._clients) >= _MAX_CLIENTS:
            # Evict the idlest client, since one on weak Wi-Fi can leave many dead connections.
            idlest = next(iter(self._clients))
            idlest.cancel()
            text = f"it was idle the longest when the limit of {_MAX_CLIENTS} clients was reached"
            self._report_rejection(self._clients.pop(idlest), text)
        connection = writer.get_extra_info("socket")
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, number in _KEEPALIVE.items():
            if (option := getattr(socket, name, None)) is not None:
                connection.setsockopt(socket.IPPROTO_TCP, option, number)
        self._clients[task] = client
        metadata: ClientConnectedMetadata = {"client": client, "listens_at": self.listens}
        CLIENT_CONNECTED.execute({}, metadata)
        inbox = _Inbox(reader, client)
        receiver = asyncio.create_task(inbox.receive())
        try:
            await self._handle_requests(inbox, writer, client, task)
        except ValueError as error:
            self._report_rejection(client, str(error))
        except OSError, EOFError, asyncio.CancelledError:
            pass  # the client disconnected, or the server is shutting down
        finally:
            receiver.cancel()
            self._clients.pop(task, None)
            writer.transport.abort()
            CLIENT_DISCONNECTED.execute({}, metadata)

    def _allows(self, client: str, device: str) -> bool:
        networks = self.allowed.get(device)
        return not networks or any(ip_address(client) in network for network in networks)

    def _report_rejection(self, client: str, reason: str) -> None:
        """Report why a client was rejected, but only once, because most keep retrying."""
        if (client, reason) not in self._reported and len(self._reported) < _MAX_TRACKED_REJECTIONS:
            self._reported[client, reason] = None
            CLIENT_REFUSED.execute(
                {}, {"client": client, "listens_at": self.listens, "reason": reason}
            )

    async def _handle_requests(
        self,
        inbox: _Inbox,
        writer: asyncio.StreamWriter,
        client: str,
        task: asyncio.Task[None],
    ) -> None:
        """Handle a client's requests in order, raising ValueError if one is malformed."""
        host, port, *_ = writer.get_extra_info("sockname")
        span_metadata = {
            "server_address": host,
            "server_port": port,
            "client_address": client,
            "network_transport": "tcp",
        }
        while True:
            (transaction_id, unit, pdu), origin = await inbox.get()
            if writer.is_closing() and pdu[0] in fc.READS:
                continue  # only writes still matter, and must be either executed or reported
            self._clients[task] = self._clients.pop(task)  # now the most recently active
            with serve_span(span_metadata, unit, pdu) as answers:
                answers.append(response := await self._answer(unit, pdu, origin))
            if not writer.is_closing():
                writer.write(_HEADER.pack(transaction_id, 0, len(response) + 1, unit) + response)
                with suppress(ConnectionError):
                    async with asyncio.timeout(_IO_TIMEOUT_S):
                        await writer.drain()
            # Yield, so that a client that pipelines thousands of requests can't starve the others.
            await asyncio.sleep(0)

    async def _answer(self, unit: int, pdu: bytes, origin: Origin) -> bytes:
        client = origin.client
        started_ns = time.monotonic_ns()
        target = self.targets.get(unit, self.targets.get(None))
        if target is None:
            return exception_response(pdu, GATEWAY_TARGET_NO_RESPONSE)
        if not self._allows(client, target.device):
            self._report_rejection(client, f"its address is not in `allow` of {target.device}")
            return exception_response(pdu, ILLEGAL_FUNCTION)
        source: Source | Literal["refused"]
        try:
            source, response = await target.answer(pdu, origin)
        except RefusedError as refusal:
            source = "refused"
            response = exception_response(pdu, refusal.code)
        except Exception as error:  # noqa: BLE001 - the connection may serve other devices too
            self._faults.log(target.device, "serving", error)
            source = "refused"
            response = exception_response(pdu, DEVICE_FAILURE)
        if CLIENT_SERVED.handlers:
            CLIENT_SERVED.execute(
                {"answer_time": time.monotonic_ns() - started_ns},
                {"device": target.device, "client": client, "source": source},
            )
        return response
