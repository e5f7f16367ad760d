# SPDX-License-Identifier: Apache-2.0
"""A minimal ASGI HTTP/1.1 server for heliograph's own pages and endpoints.

The applications that it serves can also be mounted in any ASGI framework:

    async def application(scope, receive, send):
        await respond(send, 200, {"Content-Type": "text/plain"}, b"hello")

    async with HttpServer(application, "127.0.0.1", 8080):
        ...

h11 parses requests and frames responses. This module does the I/O and enforces timeouts and limits
on the number of connections and the size of request headers. It doesn't support TLS, WebSockets or
ASGI lifespan events.

Sources: RFC 9112 (HTTP/1.1) and the ASGI specification, "HTTP & WebSocket ASGI Message Format" 2.4.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping, MutableMapping
from contextlib import contextmanager, suppress
from email.utils import formatdate
from http import HTTPStatus
from typing import Any, Final, Self
from urllib.parse import unquote

import h11

from heliograph._util.forks.sockets import close_in_children

type Scope = MutableMapping[str, Any]
type Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
type Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
type Application = Callable[[Scope, Receive, Send], Awaitable[None]]
type Http2 = Callable[[bytes, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]

DEFAULT_MAX_CONNECTIONS: Final = 64
_MAX_HEADER_BYTES: Final = 16384
"""Generous, because browsers also send the cookies set by other ports of the same host."""
_KEEPALIVE_TIMEOUT_S: Final = 75.0
"""Longer than Prometheus's default scrape interval, so that it can reuse its connection."""
_READ_TIMEOUT_S: Final = 10.0
"""Applies to a request's headers, and to each chunk of its body."""
_WRITE_TIMEOUT_S: Final = 30.0
_CLOSE_TIMEOUT_S: Final = 1.0
"""The grace period for in-flight data when a connection or the server closes."""
_READ_CHUNK_BYTES: Final = 65536

_log: Final = logging.getLogger("heliograph")


async def respond(
    send: Send, status: int, headers: Mapping[str, str], body: bytes, *, more: bool = False
) -> None:
    """Send a complete response with its Content-Length.

    With `more`, the length is omitted and the caller sends the rest of the body. The server drops
    the body of a response to a HEAD request.
    """
    lines = [(name.lower().encode(), value.encode("latin-1")) for name, value in headers.items()]
    if not more:
        lines.append((b"content-length", str(len(body)).encode()))
    await send({"type": "http.response.start", "status": int(status), "headers": lines})
    await send({"type": "http.response.body", "body": body, "more_body": more})


@contextmanager
def in_thread(server: HttpServer, name: str) -> Iterator[asyncio.AbstractEventLoop]:
    """Run a server on its own event loop in a dedicated thread, until the context exits."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name=name, daemon=True)
    thread.start()
    try:
        asyncio.run_coroutine_threadsafe(server.listen(), loop).result()
        yield loop
    finally:
        asyncio.run_coroutine_threadsafe(server.close(), loop).result()
        asyncio.run_coroutine_threadsafe(loop.shutdown_default_executor(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


class HttpServer:
    """An async context manager that serves an ASGI application on the running event loop.

    The application's `send` raises `OSError` if the client has disconnected.

    Args:
        application: The ASGI application.
        host: The address to listen on. `::` includes IPv4.
        port: The port to listen on, or 0 for a free one.
        connections: The maximum number of connections. At the limit, a new connection replaces the
            one that has been idle the longest, or gets a 503 response if none is idle.
        http2: Takes over HTTP/2 connections. It also receives the bytes that were already read.
        refused: Called with the status, a description of the request and the reason whenever the
            server itself rejects a request or connection.
    """

    def __init__(
        self,
        application: Application,
        host: str,
        port: int,
        *,
        connections: int = DEFAULT_MAX_CONNECTIONS,
        http2: Http2 | None = None,
        refused: Callable[[int, str, str], None] = lambda _status, _request, _reason: None,
    ) -> None:
        self._application = application
        self._host = host
        self._port = port
        self._max_connections = connections
        self._http2 = http2
        self._on_rejected = refused
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._idle: dict[asyncio.Task[None], None] = {}

    @property
    def port(self) -> int | None:
        """The bound port, or None if the server isn't listening."""
        if self._server is None:
            return None
        port: int = self._server.sockets[0].getsockname()[1]
        return port

    async def __aenter__(self) -> Self:
        await self.listen()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def listen(self) -> None:
        """Start listening, unless already started."""
        if self._server is not None:
            return
        try:
            if self._host == "::":  # asyncio would only accept IPv6 connections
                bind_options: dict[str, Any] = {"sock": _dual_stack_socket(self._port)}
            else:
                bind_options = {"host": self._host, "port": self._port}
            self._server = await asyncio.start_server(self._on_connection, **bind_options)
            close_in_children(
                self._server, lambda server: [listener.fileno() for listener in server.sockets]
            )
        except OSError as error:
            # Strip the address from asyncio's message, because callers add it themselves.
            code = error.errno or 0
            is_system_error = code in errno.errorcode
            raise OSError(code, os.strerror(code) if is_system_error else error.strerror) from error

    async def close(self) -> None:
        """Stop listening, wait up to a second for in-flight responses, and close connections."""
        server, self._server = self._server, None
        if server is None:
            return
        # Stop accepting first. A connection that asyncio has accepted but not yet set up when the
        # server closes would otherwise stay open.
        loop = asyncio.get_running_loop()
        with suppress(NotImplementedError):  # Windows' proactor loop has no readers
            for listener in server.sockets:
                loop.remove_reader(listener.fileno())
        await asyncio.sleep(0)
        server.close()
        for task in self._idle:
            task.cancel()
        if self._tasks:
            _, unfinished = await asyncio.wait(self._tasks, timeout=_CLOSE_TIMEOUT_S)
            for task in unfinished:
                task.cancel()
            await asyncio.gather(*unfinished, return_exceptions=True)

    async def wait_for_clients(self) -> None:
        """Wait until no connection is open."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    def _on_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Not a coroutine, so that each connection is registered before any other code runs.
        if self._server is None:
            writer.transport.abort()
            return
        close_in_children(writer.transport)
        if len(self._tasks) >= self._max_connections:
            if not self._idle:
                reason = f"the limit of {self._max_connections} connections has been reached"
                self._on_rejected(HTTPStatus.SERVICE_UNAVAILABLE, "a connection", reason)
                writer.write(_OVERLOADED_RESPONSE)
                writer.close()
                return
            oldest = next(iter(self._idle))
            oldest.cancel()
            self._unregister(oldest)
        task = asyncio.create_task(self._serve(reader, writer))
        self._tasks.add(task)
        self._idle[task] = None
        task.add_done_callback(self._unregister)
        # A task that is canceled before it starts never runs, so it can't close the connection.
        task.add_done_callback(lambda _: writer.transport.abort())

    def _unregister(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._idle.pop(task, None)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None, "this runs as a task"
        connection = _HttpConnection(reader, writer, self._on_rejected)
        with suppress(OSError):  # the client disconnected or timed out
            while first_bytes := await connection.wait():
                del self._idle[task]
                if self._http2 is not None and first_bytes.startswith(_HTTP2_PREFACE):
                    await self._http2(first_bytes, reader, writer)
                    break
                if not await connection.handle_request(self._application) or self._server is None:
                    break
                self._idle[task] = None


def _dual_stack_socket(port: int) -> socket.socket:
    return socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)


_HTTP2_PREFACE: Final = b"PRI"
"""The start of the HTTP/2 connection preface (RFC 9113, section 3.4). No HTTP/1 request has it."""
_OVERLOADED_RESPONSE: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\n"
    b"Retry-After: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
)

_BODY_HEADERS: Final = {b"content-length", b"transfer-encoding"}
"""The headers that indicate a request body (RFC 9112, section 6)."""


class _HttpConnection:
    """One HTTP/1.1 connection, joining h11's state machine to asyncio streams."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        refused: Callable[[int, str, str], None],
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._on_rejected = refused
        # Each write waits until the kernel has accepted all of it, so the buffer can't grow.
        writer.transport.set_write_buffer_limits(high=0)
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=_MAX_HEADER_BYTES)
        self._pending_start: MutableMapping[str, Any] | None = None
        self._sends_body = True
        self._has_unread_body = False

    async def wait(self) -> bytes:
        """Wait for the next request and return its first bytes, or b"" if the client closes."""
        if not self._http.trailing_data[0]:
            async with asyncio.timeout(_KEEPALIVE_TIMEOUT_S):
                self._http.receive_data(await self._reader.read(_READ_CHUNK_BYTES))
        return self._http.trailing_data[0]

    async def handle_request(self, application: Application) -> bool:
        """Handle one request, and return whether the connection can be reused."""
        self._pending_start = None
        self._sends_body = True
        try:
            request = await self._next_event()
            if not isinstance(request, h11.Request):
                return False  # the client disconnected in the middle of the request
            self._sends_body = request.method != b"HEAD"
            self._has_unread_body = any(name in _BODY_HEADERS for name, _ in request.headers)
            await application(self._scope(request), self._receive, self._send)
            if self._has_unread_body and self._reader.at_eof():
                return False
            if self._http.our_state not in {h11.DONE, h11.MUST_CLOSE}:
                raise RuntimeError("the application returned without completing its response")
            if self._http.their_state is h11.SEND_BODY:
                self._http.next_event()  # consume the end of a request whose body wasn't read
        except h11.RemoteProtocolError as error:
            return await self._reject(error.error_status_hint, f"{error}")
        except Exception:  # noqa: BLE001 - an application may raise anything
            if self._writer.transport.is_closing():
                return False
            _log.exception("Unhandled exception while serving an HTTP request")
            return await self._reject(HTTPStatus.INTERNAL_SERVER_ERROR, "see the server's log")
        if self._http.their_state is h11.SEND_BODY:
            await self._linger()
            return False
        if self._http.our_state is not h11.DONE:
            return False
        self._http.start_next_cycle()
        return True

    def _scope(self, request: h11.Request) -> Scope:
        path, _, query = request.target.partition(b"?")
        if not path.startswith(b"/"):
            raise h11.RemoteProtocolError("the request's target must be a path")
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "http_version": request.http_version.decode(),
            "method": request.method.decode(),
            "scheme": "http",
            "path": unquote(path.decode()),
            "raw_path": path,
            "query_string": query,
            "root_path": "",
            "headers": list(request.headers),
            "client": self._writer.get_extra_info("peername")[:2],
            "server": self._writer.get_extra_info("sockname")[:2],
        }

    async def _next_event(self) -> object:
        """Return the next h11 event, or `ConnectionClosed` if the client closes mid-request."""
        event = self._http.next_event()
        if event is not h11.NEED_DATA:
            return event
        try:
            async with asyncio.timeout(_READ_TIMEOUT_S):
                while event is h11.NEED_DATA:
                    if not (data := await self._reader.read(_READ_CHUNK_BYTES)):
                        return h11.ConnectionClosed()
                    self._http.receive_data(data)
                    event = self._http.next_event()
        except TimeoutError:
            reason = f"the request did not arrive within {_READ_TIMEOUT_S:g} s"
            raise h11.RemoteProtocolError(reason, HTTPStatus.REQUEST_TIMEOUT) from None
        return event

    # -- ASGI callbacks ---------------------------------------------------------------------------

    async def _receive(self) -> MutableMapping[str, Any]:
        if self._http.their_state is not h11.SEND_BODY:
            with suppress(OSError):
                await self._writer.wait_closed()
            return {"type": "http.disconnect"}
        if self._http.they_are_waiting_for_100_continue:
            await self._write(h11.InformationalResponse(status_code=100, headers=[]))
        event = await self._next_event()
        if isinstance(event, h11.Data):
            return {"type": "http.request", "body": bytes(event.data), "more_body": True}
        if isinstance(event, h11.ConnectionClosed):
            return {"type": "http.disconnect"}
        self._has_unread_body = False
        return {"type": "http.request", "body": b"", "more_body": False}

    async def _send(self, message: MutableMapping[str, Any]) -> None:
        if message["type"] == "http.response.start":
            # Deferred, so that an error can replace it until the body starts.
            self._pending_start = message
            return
        events: list[h11.Event] = []
        if self._pending_start is not None:
            headers = [*self._pending_start.get("headers", ())]
            if self._has_unread_body:  # the unread request body prevents reusing the connection
                headers.append((b"connection", b"close"))
            events.append(_response_head(self._pending_start["status"], headers))
            self._pending_start = None
        if self._sends_body and (body := message.get("body")):
            events.append(h11.Data(data=body))
        if not message.get("more_body"):
            events.append(h11.EndOfMessage())
        await self._write(*events)

    async def _write(self, *events: h11.Event) -> None:
        self._writer.write(b"".join(self._http.send(event) or b"" for event in events))
        try:
            async with asyncio.timeout(_WRITE_TIMEOUT_S):
                await self._writer.drain()
        except TimeoutError:
            self._writer.transport.abort()
            raise

    # -- Errors and closing -----------------------------------------------------------------------

    async def _reject(self, status: int, reason: str) -> bool:
        self._on_rejected(status, "a request", reason)
        if self._http.our_state not in {h11.IDLE, h11.SEND_RESPONSE}:
            return False  # the response has started, so only closing can signal the error
        body = f"{reason}\n".encode()
        headers = [
            (b"content-type", b"text/plain; charset=utf-8"),
            (b"content-length", str(len(body)).encode()),
            (b"connection", b"close"),
        ]
        await self._write(
            _response_head(status, headers),
            *([h11.Data(data=body)] if self._sends_body else []),
            h11.EndOfMessage(),
        )
        await self._linger()
        return False

    async def _linger(self) -> None:
        # Closing while the client is still sending causes a TCP reset, which can lose the response.
        self._writer.write_eof()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                while await self._reader.read(_READ_CHUNK_BYTES):
                    pass


def _response_head(status: int, headers: Any) -> h11.Response:
    return h11.Response(
        status_code=status,
        reason=HTTPStatus(status).phrase,
        headers=[(b"date", formatdate(usegmt=True).encode()), *headers],
    )
