# SPDX-License-Identifier: Apache-2.0
"""A Modbus/TCP server for any number of clients."""

from __future__ import annotations

import asyncio
import socket
import struct
import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, Literal, Protocol

from heliograph.apps.gateway.events import (
    CLIENT_CONNECTED,
    CLIENT_DISCONNECTED,
    CLIENT_REFUSED,
    CLIENT_SERVED,
)
from heliograph.apps.gateway.exception_codes import DEVICE_FAILURE, NO_ANSWER, RefusedError
from heliograph.apps.gateway.fault_isolation import FaultIsolator
from heliograph.modboss.links.request_pdus import refuse
from heliograph.modboss.links.served_requests import reported

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from ipaddress import IPv4Network, IPv6Network

    from heliograph.apps.gateway.events import ClientConnectedMetadata
    from heliograph.apps.gateway.serving.shared_link import Source

_HEADER: Final = struct.Struct(">HHHB")
_CLIENTS: Final = 64
"""Connections to one address at a time; our choice, above what a site has."""
_KEEPALIVE: Final = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""Seconds of silence until the system asks whether a client is there, seconds between two such
questions, and how many of them. By default, the first comes after two hours."""
_PATIENCE: Final = 10.0
"""Seconds for the rest of a request, and until a client takes its answer."""
_REPORTED: Final = 1000
"""Clients and reasons of which it is known that they have been reported."""


class Target(Protocol):
    """What answers the requests to one unit id."""

    @property
    def device(self) -> str:
        """The name of the device."""

    async def answer(self, pdu: bytes, client: str) -> tuple[Source, bytes]:
        """Carry out a request; return where the answer comes from, and the answer.

        Raises:
            RefusedError: It gets an exception code.
        """


class ModbusServer:
    """Answers Modbus clients at one address.

    Args:
        listens: Where, as `host:port`.

    Attributes:
        targets: What answers, by unit id. None is for all ids that have no target of their own.
        allowed: The networks of clients; empty for all.
    """

    def __init__(self, listens: str) -> None:
        self.listens = listens
        self.targets: Mapping[int | None, Target] = {}
        self.allowed: Collection[IPv4Network | IPv6Network] = ()
        self._server: asyncio.Server | None = None
        self._faults = FaultIsolator()
        self._clients: dict[asyncio.Task[None], str] = {}
        """The one that was silent for longest comes first."""
        self._reported: dict[tuple[str, str], None] = {}

    @property
    def clients(self) -> list[str]:
        """The addresses of the clients that are connected."""
        return sorted(self._clients.values())

    @property
    def port(self) -> int | None:
        """The port that it listens at; None if it does not."""
        return None if self._server is None else self._server.sockets[0].getsockname()[1]

    async def listen(self) -> OSError | None:
        """Listen from now on, if it does not yet; return why it can't."""
        if self._server is None:
            host, _, port = self.listens.rpartition(":")
            try:
                self._server = await asyncio.start_server(self._serve, host.strip("[]"), int(port))
            except OSError as failure:
                return failure
        return None

    async def close(self) -> None:
        """End all connections, and listen no more."""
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
        if self.allowed and not any(ip_address(client) in each for each in self.allowed):
            self._refuse(client, "its address is not in `allow`")
            writer.transport.abort()
            return
        if len(self._clients) >= _CLIENTS:
            # A client with weak Wi-Fi may have vanished without a word, and again and again.
            longest = next(iter(self._clients))
            longest.cancel()
            text = f"it was silent for longest when {_CLIENTS} clients were connected"
            self._refuse(self._clients.pop(longest), text)
        connection = writer.get_extra_info("socket")
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, number in _KEEPALIVE.items():
            if (option := getattr(socket, name, None)) is not None:
                connection.setsockopt(socket.IPPROTO_TCP, option, number)
        self._clients[task] = client
        about: ClientConnectedMetadata = {"client": client, "listens_at": self.listens}
        CLIENT_CONNECTED.execute({}, about)
        try:
            await self._converse(reader, writer, client, task)
        except ValueError as error:
            self._refuse(client, str(error))
        except (OSError, EOFError, asyncio.CancelledError):
            pass  # the client has left, or the server ends
        finally:
            self._clients.pop(task, None)
            writer.transport.abort()
            CLIENT_DISCONNECTED.execute({}, about)

    def _refuse(self, client: str, reason: str) -> None:
        """Report why a client is disconnected: once, for most try again and again."""
        if (client, reason) not in self._reported and len(self._reported) < _REPORTED:
            self._reported[client, reason] = None
            CLIENT_REFUSED.execute(
                {}, {"client": client, "listens_at": self.listens, "reason": reason}
            )

    async def _converse(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        client: str,
        task: asyncio.Task[None],
    ) -> None:
        """Answer a client's requests in turn; a ValueError says what is wrong with them."""
        host, port, *_ = writer.get_extra_info("sockname")
        place = {
            "server_address": host,
            "server_port": port,
            "client_address": client,
            "network_transport": "tcp",
        }
        while True:
            head = await reader.readexactly(1)
            try:
                async with asyncio.timeout(_PATIENCE):
                    head += await reader.readexactly(_HEADER.size - 1)
                    number, protocol, size, unit = _HEADER.unpack(head)
                    if protocol or not 2 <= size <= 254:
                        # Nothing says where the next request begins.
                        raise ValueError("what it sends is no Modbus/TCP")
                    pdu = await reader.readexactly(size - 1)
            except (TimeoutError, EOFError):
                raise ValueError("it sent a part of a request only") from None
            self._clients[task] = self._clients.pop(task)  # the last one to make room for another
            with reported(place, unit, pdu) as answers:
                answers.append(answer := await self._answer(unit, pdu, client))
            writer.write(_HEADER.pack(number, 0, len(answer) + 1, unit) + answer)
            async with asyncio.timeout(_PATIENCE):
                await writer.drain()
            # Polls and other clients go on, also if this one has sent thousands of requests.
            await asyncio.sleep(0)

    async def _answer(self, unit: int, pdu: bytes, client: str) -> bytes:
        target, began = self.targets.get(unit, self.targets.get(None)), time.monotonic_ns()
        if target is None:
            return refuse(pdu, NO_ANSWER)
        source: Source | Literal["refused"]
        try:
            source, answer = await target.answer(pdu, client)
        except RefusedError as refusal:
            source, answer = "refused", refuse(pdu, refusal.code)
        except Exception as error:  # noqa: BLE001 - the connection may serve other devices too
            self._faults.log(target.device, "serving", error)
            source, answer = "refused", refuse(pdu, DEVICE_FAILURE)
        if CLIENT_SERVED.handlers:
            CLIENT_SERVED.execute(
                {"answer_time": time.monotonic_ns() - began},
                {"device": target.device, "client": client, "source": source},
            )
        return answer
