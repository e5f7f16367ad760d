# SPDX-License-Identifier: Apache-2.0
"""An HTTP/1.1 server for heliograph's own pages and endpoints.

It serves an ASGI application, so the same application can also be mounted in any ASGI framework:

    async def application(scope, receive, send):
        await respond(send, 200, {"Content-Type": "text/plain"}, b"hello")

    async with HttpServer(application, "127.0.0.1", 8080):
        ...

h11 parses requests and frames answers. This module moves the bytes and sets limits: for the number
of connections, for the size of a request's head, and for the time that a client may take. It
supports neither TLS nor WebSockets nor ASGI's lifespan events.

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
from typing import Any, Final, Self, TypeAlias
from urllib.parse import unquote

import h11

from heliograph._util.forks.sockets import keep_from_children

Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send: TypeAlias = Callable[[MutableMapping[str, Any]], Awaitable[None]]
Application: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]
Http2: TypeAlias = Callable[[bytes, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]

CONNECTIONS: Final = 64
"""Connections at a time, unless a server is made for more."""
_HEAD: Final = 16384
"""Bytes of a request's head. Browsers also send the cookies of other ports of this machine."""
_IDLE: Final = 75.0
"""Seconds between two requests of a connection; longer than Prometheus waits by default."""
_PATIENCE: Final = 10.0
"""Seconds for a request's head, and for each part of its body."""
_STALLED: Final = 30.0
"""Seconds in which a client must take what is sent."""
_CLOSING: Final = 1.0
"""Seconds for what is under way when a connection or the server closes."""
_PART: Final = 65536

_log: Final = logging.getLogger("heliograph")


async def respond(
    send: Send, status: int, headers: Mapping[str, str], body: bytes, *, more: bool = False
) -> None:
    """Send an answer with its Content-Length.

    With `more`, the application sends the rest of the body. The server leaves the body out of the
    answer to HEAD.
    """
    lines = [(name.lower().encode(), value.encode("latin-1")) for name, value in headers.items()]
    if not more:
        lines.append((b"content-length", str(len(body)).encode()))
    await send({"type": "http.response.start", "status": int(status), "headers": lines})
    await send({"type": "http.response.body", "body": body, "more_body": more})


@contextmanager
def in_thread(server: HttpServer, name: str) -> Iterator[asyncio.AbstractEventLoop]:
    """Serve in a thread with an event loop of its own, until the block is left."""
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
    """Serves an ASGI application in the event loop, from entering it until it is left.

    If the application's `send` raises OSError, the client is gone. Beyond `connections`, a new one
    takes the place of the one that has been idle for longest. `http2` gets the connections that
    speak HTTP/2, with the bytes that were read. `refused` is called with the status, the request
    and the reason when the server, not the application, refuses something.
    """

    def __init__(
        self,
        application: Application,
        host: str,
        port: int,
        *,
        connections: int = CONNECTIONS,
        http2: Http2 | None = None,
        refused: Callable[[int, str, str], None] = lambda _status, _request, _reason: None,
    ) -> None:
        self._application = application
        self._host = host
        self._port = port
        self._connections = connections
        self._http2 = http2
        self._refused = refused
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._idle: dict[asyncio.Task[None], None] = {}

    @property
    def port(self) -> int | None:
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
        """Listen from now on, if it does not yet."""
        if self._server is not None:
            return
        try:
            if self._host == "::":  # asyncio would take IPv6 alone there
                at: dict[str, Any] = {"sock": _at_all_addresses(self._port)}
            else:
                at = {"host": self._host, "port": self._port}
            self._server = await asyncio.start_server(self._connected, **at)
            keep_from_children(self._server, lambda it: [each.fileno() for each in it.sockets])
        except OSError as error:
            # asyncio names the address too, and so do the callers.
            code = error.errno or 0
            known = code in errno.errorcode
            raise OSError(code, os.strerror(code) if known else error.strerror) from error

    async def close(self) -> None:
        """Stop listening. Give the answers under way a second, then close all connections."""
        server, self._server = self._server, None
        if server is None:
            return
        # A connection that asyncio has accepted but not set up when the server closes would stay
        # open.
        loop = asyncio.get_running_loop()
        with suppress(NotImplementedError):  # Windows' loop has none
            for listener in server.sockets:
                loop.remove_reader(listener.fileno())
        await asyncio.sleep(0)
        server.close()
        for each in self._idle:
            each.cancel()
        if self._tasks:
            _, late = await asyncio.wait(self._tasks, timeout=_CLOSING)
            for each in late:
                each.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    async def wait_for_clients(self) -> None:
        while self._tasks:
            await asyncio.wait(self._tasks)

    def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # This is no coroutine, so every connection is registered before anything else runs.
        if self._server is None:
            writer.transport.abort()
            return
        keep_from_children(writer.transport)
        if len(self._tasks) >= self._connections:
            if not self._idle:
                full = f"there are {self._connections} connections already"
                self._refused(HTTPStatus.SERVICE_UNAVAILABLE, "a connection", full)
                writer.write(_FULL)
                writer.close()
                return
            oldest = next(iter(self._idle))
            oldest.cancel()
            self._forget(oldest)
        task = asyncio.create_task(self._serve(reader, writer))
        self._tasks.add(task)
        self._idle[task] = None
        task.add_done_callback(self._forget)
        # A task that is cancelled before its first step runs nothing of its own.
        task.add_done_callback(lambda _: writer.transport.abort())

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._idle.pop(task, None)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None, "this runs as a task"
        connection = _HttpConnection(reader, writer, self._refused)
        with suppress(OSError):  # the client is gone, or was silent for too long
            while begun := await connection.wait():
                del self._idle[task]
                if self._http2 is not None and begun.startswith(_HTTP2):
                    await self._http2(begun, reader, writer)
                    break
                if not await connection.answer(self._application) or self._server is None:
                    break
                self._idle[task] = None


def _at_all_addresses(port: int) -> socket.socket:
    return socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)


_HTTP2: Final = b"PRI"
"""How each connection of HTTP/2 begins, and no request of HTTP/1 (RFC 9113, section 3.4)."""
_FULL: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\n"
    b"Retry-After: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
)

_FRAMING: Final = {b"content-length", b"transfer-encoding"}
"""The headers of a request that has a body (RFC 9112, section 6)."""


class _HttpConnection:
    """One connection: h11 knows what the bytes mean, asyncio moves them."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        refused: Callable[[int, str, str], None],
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._refused = refused
        # Each write waits until the system has taken all of it, so that nothing piles up here.
        writer.transport.set_write_buffer_limits(high=0)
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=_HEAD)
        self._start: MutableMapping[str, Any] | None = None
        self._has_body = True
        self._unread = False

    async def wait(self) -> bytes:
        """Wait for the next request; return its first bytes, or none if the client closes."""
        if not self._http.trailing_data[0]:
            async with asyncio.timeout(_IDLE):
                self._http.receive_data(await self._reader.read(_PART))
        return self._http.trailing_data[0]

    async def answer(self, application: Application) -> bool:
        """Answer a request; return whether the connection can be used for another one."""
        self._start, self._has_body = None, True
        try:
            request = await self._event()
            if not isinstance(request, h11.Request):
                return False  # the client has closed in the middle of it
            self._has_body = request.method != b"HEAD"
            self._unread = any(name in _FRAMING for name, _ in request.headers)
            await application(self._scope(request), self._receive, self._send)
            if self._unread and self._reader.at_eof():
                return False
            if self._http.our_state not in {h11.DONE, h11.MUST_CLOSE}:
                raise RuntimeError("the application has not completed its answer")
            if self._http.their_state is h11.SEND_BODY:
                self._http.next_event()  # the end of a request whose body was not read
        except h11.RemoteProtocolError as error:
            return await self._refuse(error.error_status_hint, f"{error}")
        except Exception:  # noqa: BLE001 - an application may raise anything
            if self._writer.transport.is_closing():
                return False
            _log.exception("Cannot answer an HTTP request")
            return await self._refuse(HTTPStatus.INTERNAL_SERVER_ERROR, "see the server's log")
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

    async def _event(self) -> object:
        """Return the next event; `ConnectionClosed` if the client closes within a request."""
        event = self._http.next_event()
        if event is not h11.NEED_DATA:
            return event
        try:
            async with asyncio.timeout(_PATIENCE):
                while event is h11.NEED_DATA:
                    if not (data := await self._reader.read(_PART)):
                        return h11.ConnectionClosed()
                    self._http.receive_data(data)
                    event = self._http.next_event()
        except TimeoutError:
            late = f"the request did not arrive within {_PATIENCE:g} s"
            raise h11.RemoteProtocolError(late, HTTPStatus.REQUEST_TIMEOUT) from None
        return event

    # -- What an application calls ----------------------------------------------------------------

    async def _receive(self) -> MutableMapping[str, Any]:
        if self._http.their_state is not h11.SEND_BODY:
            with suppress(OSError):
                await self._writer.wait_closed()
            return {"type": "http.disconnect"}
        if self._http.they_are_waiting_for_100_continue:
            await self._write(h11.InformationalResponse(status_code=100, headers=[]))
        event = await self._event()
        if isinstance(event, h11.Data):
            return {"type": "http.request", "body": bytes(event.data), "more_body": True}
        if isinstance(event, h11.ConnectionClosed):
            return {"type": "http.disconnect"}
        self._unread = False
        return {"type": "http.request", "body": b"", "more_body": False}

    async def _send(self, message: MutableMapping[str, Any]) -> None:
        if message["type"] == "http.response.start":
            self._start = message  # until the body begins, the answer can still become an error
            return
        events: list[h11.Event] = []
        if self._start is not None:
            headers = [*self._start.get("headers", ())]
            if self._unread:  # the connection ends after this answer
                headers.append((b"connection", b"close"))
            events.append(_head(self._start["status"], headers))
            self._start = None
        if self._has_body and (body := message.get("body")):
            events.append(h11.Data(data=body))
        if not message.get("more_body"):
            events.append(h11.EndOfMessage())
        await self._write(*events)

    async def _write(self, *events: h11.Event) -> None:
        self._writer.write(b"".join(self._http.send(each) or b"" for each in events))
        try:
            async with asyncio.timeout(_STALLED):
                await self._writer.drain()
        except TimeoutError:
            self._writer.transport.abort()
            raise

    # -- The end ----------------------------------------------------------------------------------

    async def _refuse(self, status: int, reason: str) -> bool:
        self._refused(status, "a request", reason)
        if self._http.our_state not in {h11.IDLE, h11.SEND_RESPONSE}:
            return False  # half an answer is out: only the end of the connection marks it as broken
        body = f"{reason}\n".encode()
        headers = [
            (b"content-type", b"text/plain; charset=utf-8"),
            (b"content-length", str(len(body)).encode()),
            (b"connection", b"close"),
        ]
        await self._write(
            _head(status, headers),
            *([h11.Data(data=body)] if self._has_body else []),
            h11.EndOfMessage(),
        )
        await self._linger()
        return False

    async def _linger(self) -> None:
        # If the connection closed while the client is sending, its system could drop the answer.
        self._writer.write_eof()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSING):
                while await self._reader.read(_PART):
                    pass


def _head(status: int, headers: Any) -> h11.Response:
    return h11.Response(
        status_code=status,
        reason=HTTPStatus(status).phrase,
        headers=[(b"date", formatdate(usegmt=True).encode()), *headers],
    )
