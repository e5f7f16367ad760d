# SPDX-License-Identifier: Apache-2.0
"""Latency, stalls, resets and crashes for the TCP connections of the in-memory network.

    with faulty_network(lambda: 0.01) as network:
        host = Host("a")
        task = host.run(asyncio.create_task, serve())
        network.stall("a", "b", seconds=3)
        network.crash(host)

It needs virtual time and asyncio. A socket belongs to the host in whose context it was created.
Connecting is instantaneous. Data and closes then travel through queues instead of the kernel, in
order, and the event loop's selector reports the state of those queues.
"""

from __future__ import annotations

import asyncio
import errno
import selectors
import socket
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import Any, TypeVar
from unittest.mock import patch

from tests.support.memory_network import MemorySocket

T = TypeVar("T")

WINDOW_BYTES = 65_536
"""How much data may be in flight or unread in one direction of a connection."""
_EOF = b""
_RESET = None


@dataclass(eq=False)
class Host:
    """One run of a process. After a crash, create a new host with the same name."""

    name: str
    crashed: bool = False

    def run(self, function: Callable[..., T], *args: Any) -> T:
        """Call a function on this host. The tasks and callbacks that it starts stay on the host."""
        context = copy_context()
        context.run(_current_host.set, self)
        return context.run(function, *args)


_current_host: ContextVar[Host] = ContextVar("current_host")


@dataclass(eq=False)
class Endpoint:
    """One end of a connection."""

    network: FaultyNetwork
    host: Host
    is_client: bool
    peer: Endpoint = field(init=False, repr=False)
    latency: float = field(init=False)
    """The seconds that its data takes to reach the peer."""
    closed: bool = False
    """Whether it was closed or reset. It then responds to data with a reset."""
    window: int = WINDOW_BYTES
    descriptor: int | None = None
    _in_flight: deque[tuple[float, bytes | None]] = field(default_factory=deque)
    _unread: bytearray = field(default_factory=bytearray)
    _at_eof: bool = False

    def __post_init__(self) -> None:
        self.latency = self.network.draw_latency()

    def write(self, data: bytes) -> int:
        self._raise_if_reset()
        if not self.window:
            raise BlockingIOError
        segment = bytes(data[: self.window])
        self.window -= len(segment)
        self._transmit(segment)
        return len(segment)

    def read(self, size: int) -> bytes:
        if not self._unread and not self._at_eof:
            self._raise_if_reset()
            raise BlockingIOError
        data = bytes(self._unread[:size])
        del self._unread[:size]
        self.peer.window += len(data)
        if not (self._unread or self._at_eof or self.closed):
            del self.network.readable[self]
        return data

    def write_eof(self) -> None:
        if not self.closed:
            self._transmit(_EOF)

    def close(self) -> None:
        if not self.closed:
            self._transmit(_RESET if self._unread else _EOF)
            self.closed = True

    def reset(self) -> None:
        """Break this end and lose what it has in flight. The peer finds out when it next writes."""
        self.closed = True
        self._in_flight.clear()
        self.network.readable[self] = None
        if not self.peer.window:  # TCP probes a closed window
            self._transmit(_RESET)

    def _raise_if_reset(self) -> None:
        if self.closed:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")

    def _transmit(self, segment: bytes | None) -> None:
        self._in_flight.append((self.network.loop.time() + self.latency, segment))
        if len(self._in_flight) == 1:
            self._deliver_due_segments()

    def _deliver_due_segments(self) -> None:
        loop = self.network.loop
        stalled_until = self.network.stalled_until[self.host.name, self.peer.host.name]
        while self._in_flight:
            due, segment = self._in_flight[0]
            due = max(due, stalled_until)
            if due > loop.time():
                loop.call_at(due, self._deliver_due_segments)
                return
            self._in_flight.popleft()
            self.peer._receive(segment)

    def _receive(self, segment: bytes | None) -> None:
        if self.closed:
            if segment is not _RESET:
                self._transmit(_RESET)
        elif segment is _RESET:
            self.reset()
        else:
            self._unread += segment
            self._at_eof = segment == _EOF
            self.network.readable[self] = None


class FaultyNetwork:
    """The connections between hosts, and the faults that a test can inject."""

    def __init__(self, draw_latency: Callable[[], float]) -> None:
        self.loop = asyncio.get_running_loop()
        self.draw_latency = draw_latency
        self.stalled_until: defaultdict[tuple[str, str], float] = defaultdict(float)
        self.listeners: dict[int, _Socket] = {}
        """By port."""
        self.endpoints: dict[int, Endpoint] = {}
        """By file descriptor."""
        self.readable: dict[Endpoint, None] = {}
        """An ordered set, so that runs are repeatable."""

    def connections(self, client: str, server: str) -> list[Endpoint]:
        """Return the client ends of the open connections from one host to another, oldest first."""
        return [
            end
            for end in self.endpoints.values()
            if end.is_client and not end.closed
            if (end.host.name, end.peer.host.name) == (client, server)
        ]

    def stall(self, source: str, destination: str, seconds: float) -> None:
        """Hold the traffic in one direction, without closing any connection."""
        path = (source, destination)
        self.stalled_until[path] = max(self.stalled_until[path], self.loop.time() + seconds)

    def crash(self, host: Host, *, silently: bool = False) -> None:
        """Cut a host off for good, as if its process were killed or, silently, had lost power.

        Its tasks keep running until the caller stops them, but can't affect any other host.
        """
        host.crashed = True
        for end in self.endpoints.values():
            if end.host is host:
                if silently:
                    end.reset()
                else:
                    end.close()

    def ready_events(self, selector: selectors.BaseSelector, polled: list[Any]) -> list[Any]:
        """Replace the kernel's readiness of connections with that of their queues."""
        events = []
        for key, mask in polled:
            end = self.endpoints.get(key.fd)
            if end is None:
                events.append((key, mask))
            elif mask & selectors.EVENT_WRITE and (end.window or end.closed):
                events.append((key, selectors.EVENT_WRITE))
        for end in self.readable:
            if end.descriptor is not None:
                key = selector.get_map().get(end.descriptor)
                if key is not None and key.events & selectors.EVENT_READ:
                    events.append((key, selectors.EVENT_READ))
        return events


class _Socket(MemorySocket):
    """A TCP socket that only uses the kernel to connect."""

    network: FaultyNetwork
    _end: Endpoint | None = None
    _backlog: deque[Endpoint] | tuple[()] = ()

    def listen(self, backlog: int = 128) -> None:
        super().listen(backlog)
        self._host = _current_host.get()
        self._backlog = deque()
        self.network.listeners[self.getsockname()[1]] = self

    def connect(self, address: Any) -> None:
        host = _current_host.get()
        listener = self.network.listeners.get(address[1])
        if listener is None or listener._host.crashed or host.crashed:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        super().connect(address)
        client = Endpoint(self.network, host, is_client=True)
        server = Endpoint(self.network, listener._host, is_client=False)
        client.peer = server
        server.peer = client
        listener._backlog.append(server)
        self._attach(client)

    def accept(self) -> tuple[socket.socket, Any]:
        connection, address = super().accept()
        connection._attach(self._backlog.popleft())
        if self._host.crashed:
            connection._end.close()
        return connection, address

    def _attach(self, end: Endpoint) -> None:
        self._end = end
        end.descriptor = self.fileno()
        self.network.endpoints[end.descriptor] = end

    def send(self, data: bytes, flags: int = 0) -> int:
        return super().send(data, flags) if self._end is None else self._end.write(data)

    def sendmsg(self, buffers: Iterable[bytes]) -> int:
        return self.send(b"".join(buffers))

    def recv(self, size: int) -> bytes:
        return self._end.read(size)

    def recv_into(self, buffer: memoryview) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def shutdown(self, _how: int) -> None:
        self._end.write_eof()

    def close(self) -> None:
        for unaccepted in self._backlog:
            unaccepted.close()
        if end := self.network.endpoints.pop(self.fileno(), None):
            end.close()
            end.descriptor = None
            self.network.readable.pop(end, None)
        super().close()


@contextmanager
def faulty_network(draw_latency: Callable[[], float] = lambda: 0) -> Iterator[FaultyNetwork]:
    """Control the TCP sockets created inside the block.

    `draw_latency` is called for each direction of each connection, and returns seconds.
    """
    controlled = FaultyNetwork(draw_latency)
    poll = selectors.PollSelector.select

    class Socket(_Socket):
        network = controlled

    def select(selector: selectors.PollSelector, timeout: float | None = None) -> list[Any]:
        return controlled.ready_events(selector, poll(selector, timeout))

    with patch("socket.socket", Socket), patch.object(selectors.PollSelector, "select", select):
        yield controlled
