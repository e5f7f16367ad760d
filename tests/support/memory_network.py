# SPDX-License-Identifier: Apache-2.0
"""An in-memory replacement for TCP and UDP, on which written data is readable immediately.

Virtual time needs that guarantee. The kernel may deliver a loopback packet after `send` has
returned, so an event loop can look idle while a response is in flight, and the clock would jump to
the response's timeout.

Inside `memory_network()`, each new IP socket is a Unix socket that reports IP addresses. Event
loops, TLS and the code under test work unchanged. The network is private: it can't reach real
ports, and other processes can't reach it. Closing a connection only resets it if data is unread.
"""

from __future__ import annotations

import errno
import itertools
import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

Address = tuple[str, int]

_IP_FAMILIES = (socket.AF_INET, socket.AF_INET6)
_LOOPBACK = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}
_WILDCARD = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}
# These are below the kernel's ephemeral range, so they differ from the ports of `free_port`.
_EPHEMERAL_PORTS = range(10_000, 30_000)


class _Network:
    """Maps IP addresses to the paths of Unix sockets."""

    def __init__(self, directory: Path) -> None:
        self.addresses: dict[str, Address] = {}
        """The IP address of each path."""
        self.servers: dict[tuple[int, Address], MemorySocket] = {}
        """Listening TCP sockets and bound UDP sockets, by socket type and address."""
        self.traffic: list[bytes] | None = None
        """The data that was sent, if it is being recorded."""
        self._paths = (str(directory / str(number)) for number in itertools.count())
        self._ports = itertools.cycle(_EPHEMERAL_PORTS)

    def allocate_path(self, host: str, port: int) -> str:
        """Return an unused path that stands for the address. Port 0 selects a free port."""
        path = next(self._paths)
        self.addresses[path] = (host, port or next(self._ports))
        return path

    def find_server(self, client: MemorySocket, address: Address) -> str | None:
        """Return the path of the open socket that serves `address`, if there is one."""
        host, port = address
        for candidate in (host, _WILDCARD[client.family]):
            server = self.servers.get((client.type, (candidate, port)))
            if server is not None and server.fileno() != -1:
                return server.path
        return None


_active_network: _Network | None = None


def _os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class MemorySocket(socket.socket):
    """An IP socket on the in-memory network. For other families, it is an ordinary socket."""

    def __init__(
        self,
        family: int = -1,
        type: int = -1,  # noqa: A002 - callers pass it by the standard library's keyword
        proto: int = -1,
        fileno: int | None = None,
    ) -> None:
        self._network = _active_network
        self._ip_family: socket.AddressFamily | None = None
        self._udp_peer: Address | None = None
        if self._network is None:
            super().__init__(family, type, proto, fileno)
        elif fileno is not None:
            super().__init__(fileno=fileno)
            if address := self._network.addresses.get(self.path):
                self._ip_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        elif family == -1 or family in _IP_FAMILIES:
            super().__init__(socket.AF_UNIX, socket.SOCK_STREAM if type == -1 else type)
            self._ip_family = socket.AF_INET6 if family == socket.AF_INET6 else socket.AF_INET
        else:
            super().__init__(family, type, proto)

    @property
    def family(self) -> socket.AddressFamily:
        return self._ip_family or super().family

    @property
    def path(self) -> str:
        """The name of the underlying Unix socket, which is empty until it is bound."""
        return super().getsockname()

    def setsockopt(self, level: int, option: int, *value: Any) -> None:
        is_ip_option = level != socket.SOL_SOCKET or option == socket.SO_REUSEPORT
        if not (self._ip_family and is_ip_option):
            super().setsockopt(level, option, *value)

    def bind(self, address: Any) -> None:
        if not self._ip_family:
            super().bind(address)
            return
        host, port = self._resolve(address)
        if self._network.find_server(self, (host, port)):
            raise _os_error(errno.EADDRINUSE)
        super().bind(self._network.allocate_path(host, port))
        if self.type == socket.SOCK_DGRAM:
            self._network.servers[self.type, self.getsockname()[:2]] = self

    def listen(self, backlog: int = 128) -> None:
        if self._ip_family:
            self._network.servers[self.type, self.getsockname()[:2]] = self
            # With a full backlog, a Unix socket fails to connect, whereas TCP would retry.
            backlog = socket.SOMAXCONN
        super().listen(backlog)

    def accept(self) -> tuple[socket.socket, Any]:
        connection, name = super().accept()
        return connection, self._to_address(name)

    def connect(self, address: Any) -> None:
        if not self._ip_family:
            super().connect(address)
            return
        self._bind_if_unbound()
        if self.type == socket.SOCK_DGRAM:
            self._udp_peer = self._resolve(address)
            return
        path = self._network.find_server(self, self._resolve(address))
        if path is None:
            raise _os_error(errno.ECONNREFUSED)
        super().connect(path)

    def connect_ex(self, address: Any) -> int:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno
        return 0

    def getsockname(self) -> Any:
        return self._to_address(self.path)

    def getpeername(self) -> Any:
        return self._udp_peer or self._to_address(super().getpeername())

    def send(self, data: bytes, flags: int = 0) -> int:
        if self._udp_peer is None:
            self._record(data)
            return super().send(data, flags)
        if self._network.find_server(self, self._udp_peer) is None:
            raise _os_error(errno.ECONNREFUSED)
        return self.sendto(data, self._udp_peer)

    def sendto(self, data: bytes, address: Any) -> int:
        if not self._ip_family:
            return super().sendto(data, address)
        self._bind_if_unbound()
        self._record(data)
        # Like UDP, drop the datagram if there is no receiver or its buffer is full.
        if path := self._network.find_server(self, self._resolve(address)):
            with suppress(BlockingIOError):
                super().sendto(data, path)
        return len(data)

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Any]:
        data, name = super().recvfrom(size, flags)
        return data, self._to_address(name)

    def _record(self, data: bytes) -> None:
        if self._ip_family and self._network.traffic is not None:
            self._network.traffic.append(bytes(data))

    def _bind_if_unbound(self) -> None:
        if not self.path:
            self.bind((_LOOPBACK[self.family], 0))

    def _resolve(self, address: Any) -> Address:
        host, port = address[:2]
        if host == "localhost":
            return _LOOPBACK[self.family], port
        return host or _WILDCARD[self.family], port

    def _to_address(self, name: Any) -> Any:
        """Convert the name of a Unix socket to the address that an IP socket would report."""
        if not self._ip_family:
            return name
        address = self._network.addresses.get(name, (_WILDCARD[self.family], 0))
        return (*address, 0, 0) if self.family == socket.AF_INET6 else address


def record_traffic() -> list[bytes]:
    """Return a list that receives the data of every later `send` and `sendto` on this network."""
    assert _active_network is not None, "record_traffic needs the in-memory network"
    _active_network.traffic = []
    return _active_network.traffic


@contextmanager
def memory_network() -> Iterator[None]:
    """Put the IP sockets that this process creates inside the block on a private network."""
    with (
        tempfile.TemporaryDirectory() as directory,
        patch(f"{__name__}._active_network", _Network(Path(directory))),
        patch("socket.socket", MemorySocket),
    ):
        yield
